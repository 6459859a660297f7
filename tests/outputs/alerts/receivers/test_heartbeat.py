"""The URL of a heartbeat is requested while the agent judges, and only then."""

from functools import partial
from math import inf
from random import Random

import pytest
import trio
from msgspec.structs import replace

from canary.config import Destination, Secret
from canary.events import Aspect, Blind, Kind, Live, Outcome, Route, Stalled
from canary.outputs.alerts.attempt import AttemptResult, HttpRequest
from canary.outputs.alerts.receivers.heartbeat import (
    CHECK_S,
    AgentActivity,
    heartbeat_request,
    keep_requesting,
)
from tests.outputs.records import FAR, SENDER, alarm, heartbeat, labels, trial

URL = "https://ping.example.com"
DELIVERY = trial(None, aspect=Aspect.ARRIVAL)


def active(*events) -> AgentActivity:
    activity = AgentActivity()
    for event in events:
        activity.observe(event)
    return activity


def test_an_agent_judges_as_long_as_its_trials_are_recent():
    activity = active(DELIVERY)  # at 100.1
    assert activity.is_judging(101.0, within_s=60.0)
    assert not activity.is_judging(161.0, within_s=60.0)
    assert active(trial(Kind.LATE)).is_judging(101.0, 60.0)  # a shard that fails is judged too
    assert not active(alarm()).is_judging(105.0, 60.0)
    just_started = [active(), active(replace(DELIVERY, at=1.0))]  # the machine
    assert [activity.is_judging(1.0, 60.0) for activity in just_started] == [False, True]


@pytest.mark.parametrize(
    ("live", "is_judged"),
    [(Live.ARRIVED, True), (Live.MISSED, True), (Live.EXCUSED, False), (Live.EXPECTED, False)],
)
def test_a_message_is_judged_if_it_counts_for_or_against_the_shard(live: Live, is_judged: bool):
    outcome = Outcome(heartbeat().id, Route(SENDER, FAR), live, 100.0, 105.0, None, labels(FAR))
    assert active(outcome).is_judging(106.0, within_s=60.0) is is_judged


def test_successes_without_events_count_like_single_ones():
    """Nearly all results of a healthy shard are reported so."""
    activity = active()
    for at in (100.1, 50.0):
        activity.note_judged(at)
    assert [activity.is_judging(now, within_s=60.0) for now in (159.0, 161.0)] == [True, False]


def test_a_result_that_is_reported_late_does_not_hide_a_newer_one():
    assert active(DELIVERY, replace(DELIVERY, at=50.0)).is_judging(120.0, within_s=60.0)
    late = Outcome(heartbeat().id, Route(SENDER, FAR), Live.ARRIVED, 40.0, 50.0, None, labels(FAR))
    assert active(DELIVERY, late).is_judging(120.0, within_s=60.0)


def test_an_agent_that_stalls_or_is_blind_does_not_judge():
    stalled = active(DELIVERY, Stalled(101.0, 5.0))
    assert [stalled.is_judging(now, 60.0) for now in (110.0, 111.0)] == [False, True]
    blind = Blind(101.0, 41.0, "no network", over=False)
    assert not active(blind, DELIVERY).is_judging(120.0, 60.0)
    assert active(blind, DELIVERY, Blind(119.0, 41.0, "no network", over=True)).is_judging(120.0, 60.0)


def test_the_suffix_for_failures_belongs_to_the_path():
    url = Secret("https://ping.example.com/5bf6/slug?create=1")
    request = heartbeat_request(Destination("ping", "heartbeat", (url,)), "/fail")
    assert (request.method, request.url) == ("GET", "https://ping.example.com/5bf6/slug/fail?create=1")


class Service:
    """Takes the place of an `HttpSender`. It gives these answers, and then accepts every request."""

    def __init__(self, *answers: AttemptResult) -> None:
        self.requests: list[tuple[float, str]] = []
        """The time and the path of each."""
        self._answers = iter(answers)

    async def send(self, request: HttpRequest) -> AttemptResult:
        assert request.method == "GET"
        self.requests.append((trio.current_time(), request.url.removeprefix(URL)))
        return next(self._answers, AttemptResult())


async def request_for(
    duration_s: float, service: Service, activity: AgentActivity, say=print, **settings
) -> None:
    ping = Destination("ping", "heartbeat", (Secret(f"{URL}/id"),), **settings)
    with trio.move_on_after(duration_s):
        await keep_requesting(service, ping, activity, Random(1), say)


def always_judging(*events) -> AgentActivity:
    activity = active(*events)
    activity.note_judged(inf)
    return activity


async def test_the_url_is_requested_at_the_interval_and_not_while_the_agent_is_blind(autojump_clock, nursery):
    service, activity = Service(), AgentActivity()
    nursery.start_soon(partial(request_for, inf, service, activity, interval_s=60.0, fail="/fail"))
    await trio.sleep(100 - CHECK_S / 2)
    assert service.requests == []  # nothing was judged yet
    activity.note_judged(inf)
    await trio.sleep(150)
    activity.observe(Blind(1.0, 0.0, "no network", over=False))
    await trio.sleep(120)
    assert service.requests == [
        (100, "/id"),
        (160, "/id"),
        (220, "/id"),
        (280, "/id/fail"),
        (340, "/id/fail"),
    ]


async def test_the_url_is_requested_until_nothing_was_judged_for_two_intervals(autojump_clock):
    for ago_s, requests in ((1201.0, 0), (1199.0, 1)):
        service, activity = Service(), AgentActivity()
        activity.note_judged(trio.current_time() - ago_s)
        await request_for(700.0, service, activity, interval_s=600.0)
        assert len(service.requests) == requests


async def test_a_request_that_fails_is_repeated_before_the_next_interval(autojump_clock):
    service, complaints = Service(AttemptResult("retry", "HTTP 503")), []
    await request_for(10.0, service, always_judging(), complaints.append, interval_s=600.0)
    assert len(service.requests) == 2
    assert complaints[-1] == "alerts: ping accepts notifications again"


async def test_a_pause_that_the_service_asks_for_is_not_longer_than_the_interval(autojump_clock):
    service = Service(AttemptResult("retry", "HTTP 503", retry_after_s=600.0))
    await request_for(90.0, service, always_judging(), interval_s=60.0)
    assert service.requests == [(0, "/id"), (60, "/id")]


async def test_a_blind_agent_requests_nothing_if_no_path_for_failures_is_set(autojump_clock):
    service = Service()
    await request_for(
        200.0, service, always_judging(Blind(1.0, 0.0, "no network", over=False)), interval_s=60.0
    )
    assert service.requests == []

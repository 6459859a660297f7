"""The duration of an incident includes the failures that a rollback keeps from becoming trials."""

import pytest

from canary.events import Aspect, Attached, Canary, Detached, Kind, Tried
from canary.judge.record.failed_calls import FailedCalls
from canary.judge.timeline import Timeline
from tests.judge.incident.stories import OFFSET_S, Story, alone, as_events, passages
from tests.support.places import own_region_per_node

NODE = "us-2"


def story_with_sessions(now: float = 0.0) -> Story:
    places = own_region_per_node()
    canaries = tuple(
        Canary(route.receiver, labels.receiver.region, labels.shard, "http://x", True)
        for route, labels in alone(places, lambda _: "v1").items()
    )
    return Story(places, now=now, canaries=canaries)


def refusing_story(calls: list[tuple[float, str]], detached_at: float = 1e9) -> Story:
    """Renewals on one node fail as trials from 20 s to 29 s.

    `calls` are the times and errors of all renewals of its canary.
    """
    story = story_with_sessions()
    (canary,) = [
        route.receiver
        for route, labels in alone(story.places, story.builds).items()
        if labels.sender.node == NODE
    ]
    story.tries[Aspect.CONNECT] = lambda labels: (
        Kind.UNCONNECTABLE if labels.sender.node == NODE and story.now >= 20 else None
    )
    story.play(30)
    del story.tries[Aspect.CONNECT]
    facts = [Tried(canary, Aspect.CONNECT, at, at, error) for at, error in calls]
    facts += [Detached(canary, detached_at, "closed"), Attached(canary, detached_at + 5, NODE, "v1", "c")]
    for fact in sorted(facts, key=lambda fact: fact.at):
        (story.incidents.observe if isinstance(fact, Tried) else story.incidents.timeline.observe)(fact)
    story.now = 70
    story.page("us", onset_at=20, kind=Kind.UNCONNECTABLE)
    return story


def span_of(story: Story) -> tuple[float, float]:
    return story.incident.onset_wall - OFFSET_S, story.incident.last_failure_wall - OFFSET_S


def refused(*times: float) -> list[tuple[float, str]]:
    return [(at, "HTTP 503") for at in times]


def test_an_incident_lasts_from_the_first_to_the_last_call_that_has_failed_in_a_row():
    assert span_of(refusing_story(refused(10, 20, 29, 45, 59))) == (10, 59)


@pytest.mark.parametrize("calls", [[*refused(10), (15, ""), *refused(20, 29)], refused(-100, 20, 29)])
def test_an_earlier_failure_is_no_part_of_it_after_a_success_or_a_long_time(calls):
    assert span_of(refusing_story(calls)) == (20, 29)


def test_a_call_that_fails_after_a_success_continues_the_failure_before_it_is_a_trial():
    assert span_of(refusing_story([*refused(20, 29), (40, ""), *refused(55)]))[1] == 55


def test_the_calls_that_fail_while_the_node_restarts_are_no_part_of_it():
    assert span_of(refusing_story(refused(20, 29, 45, 52), detached_at=50)) == (20, 45)


@pytest.mark.parametrize(
    ("later", "last_at"),
    [
        pytest.param([(24, "refused"), (27, "refused")], 27, id="attempts that fail"),
        pytest.param([(24, "refused"), (27, "bug")], 24, id="a bug of the agent"),
        pytest.param([(24, "attached"), (27, "refused")], 21, id="another absence"),
        pytest.param([(24, "refused"), (50, "refused")], 24, id="an absence that the ledger leaves out"),
    ],
)
def test_lost_sessions_last_until_the_last_attempt_to_connect_that_has_failed(later, last_at):
    story = story_with_sessions(now=21)
    route, labels = next(iter(alone(story.places, story.builds).items()))
    story.incidents.timeline.observe(Detached(route.receiver, 20, "closed"))
    story.tell(Aspect.SESSION, Kind.DETACHED, route, labels)
    story.page("us", onset_at=20, kind=Kind.DETACHED)
    for at, what in later:
        attached = Attached(route.receiver, at, labels.receiver.node, "v1", "c")
        detached = Detached(route.receiver, at, what, bug=what == "bug")
        story.incidents.timeline.observe(attached if what == "attached" else detached)
    story.incidents.advance(51)
    story.changes += as_events(story.incidents.recount(120))
    assert span_of(story) == (20, last_at)


def test_a_stale_lookup_is_the_last_failure_unless_a_lookup_has_worked_before_it():
    story = Story(own_region_per_node())
    route, labels = next(iter(passages(story.places, story.builds).items()))
    story.now = 20
    for due_at in (5, 6, 7):
        story.tell(Aspect.LOOK, Kind.UNREPLAYED, route, labels, due_at)
    story.page("us", onset_at=5, kind=Kind.UNREPLAYED)
    for due_at, failed in ((17, Kind.STALE), (18, None), (19, Kind.STALE)):
        story.tell(Aspect.LOOK, failed, route, labels, due_at)
    story.play(2)
    (paged,) = as_events(story.incidents.recount(story.now + 60))
    assert paged.incident.last_failure_wall - OFFSET_S == 17


def test_a_call_that_began_during_an_incident_keeps_it_in_doubt_until_the_next_one_works():
    made = []
    calls = FailedCalls({("us", Aspect.READ): made}, Timeline((), 10.0, 0.0), unjudged_s=15.0)
    made.append(Tried("ann", Aspect.READ, 5.0, 10.0, "no answer"))
    assert calls.since("us", began_after=12.0, failed_after=2.0) == {Aspect.READ}
    made.append(Tried("ann", Aspect.READ, 14.0, 14.1))
    assert calls.since("us", began_after=12.0, failed_after=2.0) == set()

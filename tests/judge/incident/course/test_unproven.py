"""What has failed stays failed until the same test succeeds at the same place."""

from collections.abc import Collection, Mapping

import pytest
from msgspec.structs import replace

from canary.config import Detection
from canary.events import (
    Aspect,
    Attached,
    Canary,
    Change,
    Detached,
    End,
    Episode,
    ErrorClass,
    ErrorCode,
    Kind,
    Labels,
    Route,
    Shape,
    Stalled,
    Tried,
    Unobserved,
)
from canary.judge.incident.course.course import UNTESTED_S
from tests.judge.incident.stories import OFFSET_S, Story
from tests.support.places import Place

NODES = "abc"


class Clients(Story):
    """One canary on each node, which has the node's name. Only the given trials are made."""

    def __init__(self) -> None:
        canaries = tuple(Canary(node, "us", "us", f"http://{node}", True, node=node) for node in NODES)
        super().__init__([], detection=Detection(resolve_hold_s=20), canaries=canaries)
        for node in NODES:
            self.attach(node)

    def attach(self, node: str) -> None:
        self.incidents.timeline.observe(Attached(node, self.now, node, "v1", f"c{self.now}"))

    def trial(self, aspect: Aspect, node: str, failed: Kind | None, size: str = "small") -> None:
        end = End("us", node, "v1", node)
        self.tell(aspect, failed, Route(node, node), Labels("us", end, end, Shape(size=size)))

    def test(self, seconds: int, results: Mapping[Aspect, Mapping[str, Kind | None]]) -> None:
        for _ in range(seconds):
            for aspect, by_node in results.items():
                for node, failed in by_node.items():
                    self.trial(aspect, node, failed)
            self.play(1)

    @property
    def has_had_good_news(self) -> bool:
        return not all(change.incident.is_failing for change in self.changes)


def sends(refused: Collection[str], tested: Collection[str] = NODES) -> dict[Aspect, dict[str, Kind | None]]:
    return {Aspect.SEND: {node: Kind.REJECTED if node in refused else None for node in tested}}


def refused_at(nodes: str) -> Clients:
    clients = Clients()
    clients.test(10, sends(refused=nodes))
    clients.page("us", onset_at=0, kind=Kind.REJECTED)
    clients.test(5, sends(refused=nodes))
    return clients


@pytest.mark.parametrize("is_refused", [True, False], ids=["its sends fail", "it is only not tested"])
def test_a_repaired_node_waits_for_no_heartbeat_that_another_fault_prevents(is_refused):
    clients = Clients()
    clients.places = [Place(node, "us", "us", node, True) for node in NODES]
    clients.builds = lambda _: "v1"
    clients.loss = lambda labels: float(labels.nodes.count("b") == 1)
    clients.play(10)
    clients.page("us", onset_at=0)
    clients.play(10)
    clients.loss, clients.excused = lambda _: 0.0, lambda labels: labels.sender.node == "c"
    clients.test(40, sends(refused="c") if is_refused else {})
    assert ("of c have not worked" in clients.incident.course_reason) is not is_refused


def test_the_repair_of_one_node_shows_nothing_about_another_that_is_not_tested():
    clients = refused_at("ab")
    clients.test(120, sends(refused="", tested="ac"))
    assert not clients.has_had_good_news
    assert "the sends of b have not worked" in clients.incident.course_reason

    clients.test(2, sends(refused=""))
    assert (clients.changes[-1].change, clients.incident.unobserved) == (Change.RESOLVED, None)


def test_an_incident_is_closed_if_a_node_cannot_be_tested_again():
    clients = refused_at("ab")
    clients.test(int(UNTESTED_S) + 1, sends(refused="", tested="ac"))
    assert clients.incident.closed_in_doubt is Unobserved.UNTESTED
    assert not any(change.incident.recovering for change in clients.changes)


def test_short_messages_show_nothing_about_long_ones():
    clients = Clients()
    for _ in range(3):
        clients.trial(Aspect.SEND, "a", Kind.REJECTED, size="large")
        clients.test(1, sends(refused=""))
    clients.page("us", onset_at=0, kind=Kind.REJECTED)
    clients.test(40, sends(refused=""))
    assert not clients.has_had_good_news

    clients.trial(Aspect.SEND, "a", None, size="large")
    clients.play(1)
    assert clients.has_had_good_news


def test_the_repair_of_one_kind_shows_nothing_about_another():
    clients = refused_at("a")
    clients.test(3, sends(refused="a") | {Aspect.READ: {"a": Kind.UNREADABLE}})
    clients.page("us", onset_at=15, kind=Kind.UNREADABLE)
    clients.test(20, sends(refused="a"))
    clients.test(60, sends(refused=""))
    assert not clients.has_had_good_news

    clients.test(3, sends(refused="") | {Aspect.READ: {"a": None}})
    assert clients.incident.recovering


def test_waiting_for_a_rate_limit_shows_nothing_about_new_connections():
    clients = refused_at(NODES)
    code = ErrorCode(ErrorClass.RATE_LIMIT)
    clients.incidents.observe(Tried("a", Aspect.CONNECT, 15.0, 15.0, "HTTP 429", code=code))
    clients.test(60, sends(refused=""))
    assert not clients.has_had_good_news

    clients.incidents.observe(Tried("b", Aspect.CONNECT, clients.now, clients.now))
    clients.play(1)
    assert clients.has_had_good_news


@pytest.mark.parametrize(("ages_s", "limit_s"), [((30, 30, 30), 30), ((30, 17, 41), None)])
def test_connections_that_broke_at_one_age_must_outlive_it(ages_s, limit_s):
    clients, working = Clients(), {Aspect.SESSION: dict.fromkeys(NODES)}
    for age_s in ages_s:
        clients.test(age_s, working)
        for node in NODES:
            clients.incidents.timeline.observe(Detached(node, clients.now, "reset"))
            clients.attach(node)
            clients.trial(Aspect.SESSION, node, Kind.DETACHED)
    clients.page("us", onset_at=clients.now - 1, kind=Kind.DETACHED)
    clients.test(30, working)
    assert (clients.incident.session_age_s, clients.has_had_good_news) == (limit_s, limit_s is None)
    assert (clients.incident.onset_wall == OFFSET_S + ages_s[0]) is bool(limit_s)  # the first break

    clients.test(4, working)
    assert clients.has_had_good_news


def test_a_fault_that_flaps_keeps_its_first_and_its_last_failure():
    clients = refused_at("a")
    for _ in range(10):
        clients.test(12, sends(refused=""))
        clients.test(3, sends(refused="a"))
    last_wall = clients.now - 1 + OFFSET_S
    clients.test(60, sends(refused=""))

    ended = clients.incident
    assert (ended.onset_wall, ended.ended_wall) == (OFFSET_S, last_wall)
    assert (ended.episodes[0].begin_wall, ended.episodes[-1].last_wall) == (OFFSET_S, last_wall)


@pytest.mark.parametrize("stalled_s", [0.0, 30.0])
def test_a_stall_after_a_restart_may_hide_the_end(stalled_s):
    story = Story([], carried=(refused_at("a").incident,), now=100)
    story.incidents.observe(Stalled(story.now, stalled_s))
    for _ in range(200):
        for node in NODES:
            end = End("us", node, "v1", node)
            story.tell(Aspect.SEND, None, Route(node, node), Labels("us", end, end))
        story.play(1)
    assert (story.incident.has_stopped, story.incident.may_have_ended_later) == (True, stalled_s > 0)


def test_a_restart_does_not_continue_a_time_without_measurements_that_has_ended():
    left_open = refused_at("a").incident
    unmeasured = Episode(Kind.UNMEASURED, OFFSET_S, OFFSET_S + 5, is_present=False)
    story = Story([], carried=(replace(left_open, episodes=(unmeasured, *left_open.episodes)),), now=500)
    story.play(10)
    assert story.incidents.paging == {"us": {Kind.REJECTED}}
    assert not story.changes  # so its last failure has not moved

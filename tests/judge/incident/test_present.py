"""An open incident describes what fails now, and afterwards its past.

A whole fleet meets faults that turn into others.
"""

from dataclasses import replace
from itertools import count
from math import inf

import pytest
import trio

from canary.events import UNKNOWN, Aspect, Canary, Incident, Kind, Tried
from canary.functions import TEXT
from canary.judge.place.present import resumed_at
from canary.judge.place.suspects import is_down, scope_nodes
from canary.judge.record.rates import last_change
from canary.outputs.briefing.headline import failure_clause
from canary.outputs.news.differences import News
from canary.testing.memory import BORN_WALL, GOOD, Build
from tests.judge.incident.stories import Story, news
from tests.judge.probed_fleet import ProbedFleet, fails, plan_with
from tests.support.places import alone, one_region_per_node, only_shard_us, rollout
from tests.support.simulated import Simulation, one_shard, simulate, with_period

LOCAL, SLOW, REFUSING = Build(local_fanout=True), Build(delay_s=(2.0, 2.0)), Build(refused=1.0)
DOWN = None


def night(
    steps: dict[int, list[Build | None]], until: int, seed: int = 1, period_s: float = 2.0
) -> Simulation:
    """Give the three nodes these builds at these seconds. There must be one incident."""

    async def timeline(simulation: Simulation) -> None:
        for at, builds in steps.items():
            await trio.sleep_until(at)
            for node, build in zip(simulation.network.nodes.values(), builds, strict=True):
                node.up, node.build = build is not DOWN, build or GOOD
                for socket in [] if node.up else list(node.sockets):
                    await socket.end(None, "")
        await trio.sleep_until(until)

    config = with_period(one_shard(), period_s)
    config = replace(config, detection=replace(config.detection, resolve_hold_s=120.0))
    simulation = simulate(timeline, seed, config)
    assert len({change.incident.id for change in simulation.incidents()}) == 1
    return simulation


def state(simulation: Simulation, at: float) -> Incident:
    return [change.incident for change in simulation.incidents() if change.at <= at][-1]


def relapse(first: list[Build], again: list[Build]) -> list[Incident]:
    """Return the failing states of an incident from its relapse on."""
    played = night({3: first, 15: [GOOD] * 3, 45: again}, until=58)
    return [one.incident for one in played.incidents() if one.at > 45 and one.incident.is_failing]


def test_an_outage_inside_a_slowdown_pages_again_and_has_its_own_times():
    played = night({10: [SLOW] * 3, 40: [DOWN] * 3, 56: [GOOD] * 3}, until=75)
    slow, down, over = (state(played, at) for at in (39, 54, 75))
    assert (slow.kind, is_down(down), News.PAGES in news(slow, down)) == (Kind.LATE, True, True)
    assert down.since_wall == pytest.approx(BORN_WALL + 40, abs=1)
    assert ["as part of an incident" in failure_clause(one, 0.0) for one in (slow, down, over)] == [
        False,
        True,
        True,
    ]
    assert (over.escalations, over.is_failing, is_down(over)) == (1, False, False)
    assert [(one.kind, bool(one.down_shards)) for one in over.episodes][:2] == [
        (Kind.LATE, False),
        (Kind.DETACHED, True),
    ]


def test_a_node_that_returns_without_rejoining_is_neither_down_nor_a_recovery():
    played = night({3: [GOOD, DOWN, GOOD], 25: [LOCAL] * 3, 48: [GOOD] * 3}, until=62)
    split, over = state(played, 45), state(played, 62)
    assert (split.kind, split.also, split.outages, split.reason) == (Kind.UNDELIVERED, (), (), "")
    assert split.scope.places == ((("same_node", "no"),),)
    assert all(change.incident.is_failing for change in played.incidents() if change.at < 48)
    assert [one.kind for one in over.episodes] == [Kind.DETACHED, Kind.UNDELIVERED]


def test_a_returned_node_must_get_a_heartbeat_before_the_recovery():
    played = night({3: [GOOD, DOWN, GOOD], 33: [LOCAL] * 3}, until=45, period_s=5.0)
    assert all(change.incident.is_failing for change in played.incidents())


def test_nodes_that_fail_after_the_first_one_keep_the_incident_failing():
    played = night({3: [GOOD, GOOD, DOWN], 25: [DOWN] * 3, 35: [DOWN, DOWN, GOOD]}, until=55)
    assert all(change.incident.is_failing for change in played.incidents())
    assert state(played, 55).outages[0].down == ("us-east-1", "us-east-2")
    assert "us-east-3" not in scope_nodes(state(played, 55).scope)


def test_a_relapse_has_its_own_place_and_share_or_none():
    relapsed = relapse([LOCAL] * 3, [LOCAL] * 3)
    assert {len(scope_nodes(one.scope)) for one in relapsed} == {0}
    assert {round(one.current.share, 2) for one in relapsed if one.current.total} == {0.67}
    assert {rule.inside.share for one in relapsed for rule in one.scope.rules} == {1.0}
    assert relapsed[-1].escalations == 0


def test_a_failure_that_shrinks_names_the_node_that_is_left_and_pages_again_when_all_fails():
    played = night({3: [LOCAL] * 3, 25: [LOCAL, GOOD, GOOD], 45: [REFUSING] * 3}, until=65)
    shrunk, total = state(played, 44), state(played, 65)
    assert (scope_nodes(shrunk.scope), round(shrunk.current.share, 2)) == (["us-east-1"], 0.22)
    assert (total.kind, total.also, total.escalations) == (Kind.REJECTED, (), 1)


def test_of_two_kinds_that_end_together_the_last_is_no_news():
    story = Story()
    story.tries = {
        Aspect.SEND: lambda _: Kind.UNACKED if story.now < 10 else None,
        Aspect.READ: lambda _: Kind.UNREADABLE if story.now < 12 else None,
    }
    story.play(5)
    for kind in (Kind.UNACKED, Kind.UNREADABLE):
        story.page(story.places[0].shard, 0, kind=kind)
    assert {len(change.incident.also) for change in story.play(15)} == {1}


def hanging_sends(story: Story, seconds: int, every_s: int = 1) -> list[Incident]:
    """Play a time in which each send fails 5 s after it was due."""
    changes = []
    for second in range(seconds):
        for route, labels in {} if second % every_s else alone(story.places, story.builds).items():
            story.tell(Aspect.SEND, Kind.UNACKED, route, labels, due_at=story.now - 5)
        changes += story.play(1)
    return [change.incident for change in changes]


def test_hanging_sends_end_together_with_reads_that_fail_at_once():
    story = Story(now=10.0, tries={Aspect.READ: lambda _: Kind.UNREADABLE})
    hanging_sends(story, 10)
    for kind in (Kind.UNACKED, Kind.UNREADABLE):
        story.page(story.places[0].shard, 5, kind=kind)
    hanging_sends(story, 10)
    story.tries = {Aspect.SEND: lambda _: None}
    assert {change.incident.kind for change in story.play(15)} == {Kind.UNACKED}


def test_sessions_that_have_returned_are_no_pause_while_sends_still_time_out():
    story = Story(now=10.0, tries={Aspect.SESSION: lambda _: Kind.DETACHED if story.now < 25 else None})
    hanging_sends(story, 10)
    for kind in (Kind.UNACKED, Kind.DETACHED):
        story.page(story.places[0].shard, 5, kind=kind)
    assert not any(one.has_stopped for one in hanging_sends(story, 20, every_s=4))


@pytest.mark.parametrize(("of_seven", "places"), [(7, [()]), (6, [])])
def test_without_names_all_nodes_are_affected_only_if_nearly_all_calls_fail(of_seven, places):
    story = Story([place._replace(node=UNKNOWN) for place in one_region_per_node()])
    story.builds, numbers = lambda _: UNKNOWN, count()
    story.tries = {Aspect.READ: lambda _: Kind.UNREADABLE if next(numbers) % 7 < of_seven else None}
    story.play(14)
    incident = story.page(story.places[0].shard, 0, kind=Kind.UNREADABLE).incident
    assert list(incident.scope.places) == places


def test_of_two_equally_frequent_errors_the_later_is_quoted():
    story = Story(tries={Aspect.SESSION: lambda _: Kind.DETACHED})
    story.reason = lambda now: "the chat closed with 1001" if now < 2 else "no hello"
    story.play(4)
    assert story.page(story.places[0].shard, 0, kind=Kind.DETACHED).incident.reason == "no hello"


@pytest.mark.parametrize(
    ("before", "total"),
    [([REFUSING, GOOD, GOOD], REFUSING), ([LOCAL] * 3, Build(dropped=1.0))],
)
def test_a_total_failure_inside_an_incident_pages_at_most_5_s_later_than_alone(before, total):
    by_itself = night({15: [total] * 3}, until=32, period_s=5.0).incidents()[0]
    inside = night({5: before, 45: [total] * 3}, until=67, period_s=5.0).incidents()
    page = next(change for change in inside if change.incident.escalations)
    assert 0 < page.at - 45 <= by_itself.at - 15 + 5
    assert scope_nodes(page.incident.scope) == []


def test_a_relapse_of_all_nodes_does_not_name_the_one_that_failed_first():
    relapsed = relapse([LOCAL, GOOD, GOOD], [LOCAL] * 3)
    assert {len(scope_nodes(one.scope)) for one in relapsed} == {0}


def test_a_relapse_of_one_node_is_not_everywhere():
    relapsed = relapse([REFUSING] * 3, [GOOD, REFUSING, GOOD])
    assert not any(() in one.scope.places for one in relapsed)
    assert scope_nodes(relapsed[-1].scope) == ["us-east-2"]


def test_reads_that_go_on_failing_keep_an_incident_from_recovering():
    plan = plan_with([], period_s=2.0)
    fleet = ProbedFleet(plan, fails(TEXT, "lost", 3, 20, "sender.node=n1"))
    fleet.put(TEXT, Tried(plan.canaries[0].name, Aspect.READ, 23.0, 27.0, "HTTP 504"))
    held = fleet.run(40).changes[-1].incident
    assert (held.is_failing, held.has_paused, held.current.total) == (True, True, 0)
    assert fleet.run(45).changes[-1].incident.is_failing  # time alone shows nothing
    fleet.put(TEXT, Tried(plan.canaries[0].name, Aspect.READ, 46.0, 46.1))
    assert fleet.run(50).changes[-1].incident.recovering


@pytest.mark.parametrize(("node", "recovers_soon"), [("us-0", True), ("", False)])
def test_reads_behind_a_load_balancer_get_the_time_to_fail_again_before_the_recovery(node, recovers_soon):
    story = Story(only_shard_us(), canaries=(Canary("ann", "us", "us", "http://x", True, node=node),))
    story.tries[Aspect.READ] = lambda labels: Kind.UNREADABLE if story.now < 4 else None
    story.play(4)
    story.page("us", onset_at=0, kind=Kind.UNREADABLE)
    story.play(12)
    assert any(change.incident.recovering for change in story.changes) is recovers_soon
    story.play(8)
    assert story.incident.recovering


def test_a_node_that_is_slow_in_both_directions_is_not_everywhere():
    story = Story(only_shard_us())
    story.tries[Aspect.ARRIVAL] = lambda labels: (
        Kind.LATE if "us-1" in (labels.sender.node, labels.receiver.node) and story.now % 3 == 0 else None
    )
    story.play(10)
    story.page("us", onset_at=0, kind=Kind.LATE)
    story.play(2)
    assert () not in {place for change in story.changes for place in change.incident.scope.places}


def test_the_error_of_the_rollback_is_not_that_of_the_whole_incident():
    story = Story(only_shard_us())
    story.tries[Aspect.SESSION] = lambda labels: Kind.DETACHED if story.now < 5 else None
    story.reason = lambda now: "no hello" if now < 2 else "going away"
    story.play(2)
    story.page("us", onset_at=0, kind=Kind.DETACHED)
    story.play(12)
    assert (story.incident.is_failing, story.incident.reason) == (False, "no hello")


def test_the_successes_after_a_rollback_give_the_failure_no_new_place():
    story = Story(only_shard_us(), session="new")
    story.builds = rollout(9)
    story.play(1)
    story.session, story.loss = "old", lambda labels: 1.0
    story.play(8)
    story.page("us", onset_at=0)
    story.session, story.loss, story.builds = "new", lambda labels: 0.0, rollout(0)
    story.play(8)
    assert {place for change in story.changes for place in change.incident.scope.places} == {()}


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(2, 6))])
def test_an_overload_gets_no_invented_place(seed):
    busy = [Build(delay_s=(0.0, 9.0))] * 3
    played = night({30: busy, 42: [GOOD] * 3, 62: busy}, until=80, seed=seed)
    assert {place for change in played.incidents() for place in change.incident.scope.places} == {()}


@pytest.mark.parametrize(
    ("results", "first"),
    [("xxxxxxxx", 0), ("xxxx....", 4), ("x..x.x..xx.x..", 0), ("xxxxxxxx................xxxx", 24)],
)
def test_the_last_change_of_a_route_is_found(results, first):
    assert last_change([result == "x" for result in results])[0] == first


@pytest.mark.parametrize("seed", [1, 2])
def test_lookups_after_a_repair_do_not_lower_the_share_of_lost_messages(seed):
    played = night({3: [Build(unstored=1.0)] * 3, 43: [GOOD] * 3}, until=110, seed=seed)
    over = state(played, 110)
    assert over.has_stopped
    assert failure_clause(over, 0.0).startswith("100% of messages were accepted and then lost")


@pytest.mark.parametrize(
    ("gap_s", "pause_s", "has_paused"), [(1, 120, True), (1, 25, False), (20, 120, False)]
)
def test_the_present_begins_after_a_pause_that_the_earlier_rate_does_not_explain(gap_s, pause_s, has_paused):
    times = [*range(-20 * gap_s, 1, gap_s), pause_s, pause_s + 1]
    assert resumed_at(times) == (pause_s if has_paused else -inf)

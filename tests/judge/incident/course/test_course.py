"""The course of an incident through the whole judge: its shares, its recovery, a relapse, its duration, and a
second page.
"""

import re
from collections.abc import Mapping, Sequence
from functools import cache
from itertools import pairwise

import pytest
from msgspec.structs import replace

from canary.events import (
    UNKNOWN,
    Acked,
    Aspect,
    Attached,
    Change,
    Fact,
    Incident,
    IncidentChanged,
    Kind,
    Phase,
)
from canary.functions import TEXT
from canary.judge.incident import open_failure
from canary.judge.probes.results import Results
from canary.outputs.briefing import briefing
from canary.outputs.log.entries import LogBuilder
from canary.outputs.news.differences import News
from tests.judge.incident.stories import OFFSET_S, Story, news
from tests.judge.probed_fleet import Fault, ProbedFleet, fails, plan_with
from tests.support.places import only_shard_us, own_region_per_node

PLAN = plan_with([], period_s=2.0)


def any_of(*faults: Fault) -> Fault:
    return lambda *route: next(filter(None, (fault(*route) for fault in faults)), "")


def between_nodes(begin: float, end: float, senders: str = "n1 n2 n3") -> Fault:
    fault = fails(TEXT, "lost", begin, end, "same_node=no")
    return lambda function, sender, *rest: fault(function, sender, *rest) if sender in senders else ""


def state_at(changes: list[IncidentChanged], at: float) -> Incident:
    return [change.incident for change in changes if change.at <= at][-1]


def recoveries(changes: list[IncidentChanged]) -> int:
    return sum(one.incident.is_failing and bool(then.incident.recovering) for one, then in pairwise(changes))


def with_deploys(
    deploys: Mapping[str, Sequence[tuple[float, str]]], *faults: Fault, until: float, keep_sessions: str = ""
) -> list[IncidentChanged]:
    """Play these faults.

    `deploys` has the times at which each node gets a build; before the first it runs v1. The nodes in
    `keep_sessions` get theirs without a restart.
    """
    fleet = ProbedFleet(PLAN, any_of(*faults))
    put = fleet.put

    def put_with_build(function: str, fact: Fact, *more, **named) -> None:
        if isinstance(fact, Acked):
            builds = ["v1", *(build for at, build in deploys.get(fact.node, ()) if at <= fact.at)]
            fact = replace(fact, build=builds[-1])
        put(function, fact, *more, **named)

    fleet.put = put_with_build
    for canary in PLAN.canaries:
        for at, build in deploys.get(canary.node, ()) if canary.node not in keep_sessions else ():
            fleet.put(TEXT, Attached(canary.name, at, canary.node, build, "c"))
    return fleet.run(until).changes


@cache
def rollout_and_rollback(ends_at: float = 100, until: float = 225) -> list[IncidentChanged]:
    """One node gets a build and fails from 10 s, and all three from 40 s. It is rolled back at 100 s."""
    deploys = {node: ((at, "b7"), (100.0, "v1")) for node, at in (("n1", 9.9), ("n2", 39.9), ("n3", 39.9))}
    return with_deploys(deploys, between_nodes(10, ends_at, "n1"), between_nodes(40, ends_at), until=until)


def test_the_headline_has_the_share_that_fails_now():
    early, late = (state_at(rollout_and_rollback(), at) for at in (35, 70))
    assert briefing(early).headline == "chat: 22% of messages do not arrive, since 00:00:11 UTC"
    assert late.current.share == pytest.approx(2 / 3, abs=0.08)
    assert News.WORSE in news(early, late)
    assert News.WORSE not in news(late, early)


@pytest.mark.parametrize("period_s", [1.0, 5.0])
@pytest.mark.parametrize(("senders", "share"), [("n1", 2 / 9), ("n3", 2 / 9), ("n1 n2 n3", 2 / 3)])
def test_the_first_share_and_the_worst_one_give_each_sender_the_same_weight(period_s, senders, share):
    fleet = ProbedFleet(plan_with([], period_s=period_s), between_nodes(10, 100, senders)).run(40)
    assert fleet.opened[0].current.share == pytest.approx(share)
    assert fleet.changes[-1].incident.worst.share == pytest.approx(share)


def test_a_page_before_the_first_whole_period_has_the_share_of_the_single_heartbeats():
    class Hurried(ProbedFleet):
        """Each canary also sends once a second from 41 s on, as on a suspect shard."""

        def __init__(self) -> None:
            plan = plan_with([], period_s=30.0)
            super().__init__(plan, between_nodes(41, 100, "n2"))
            for canary in plan.canaries:
                self._repeat(TEXT, canary, plan.canaries, 1000, 41.5, 1.0)

    (paged, *_) = Hurried().run(55).opened
    assert briefing(paged).headline.startswith("chat: 22% of messages do not arrive")


def test_a_page_after_one_overdue_heartbeat_has_its_share_and_does_not_blame_all_nodes():
    story = Story(only_shard_us())
    story.play(20)
    story.loss = lambda labels: float(labels.sender.node == "us-0" != labels.receiver.node)
    story.excused = lambda labels: story.now < 22 and labels.sender.node != "us-0"
    story.play(3)
    brief = briefing(story.page("us", 20.0).incident)
    assert brief.headline.startswith("us: 22% of messages")
    assert brief.where == ""


def test_a_function_knows_of_a_deploy_that_its_own_users_have_not_shown():
    class WithoutBuilds(ProbedFleet):
        def put(self, function, fact, *more, **named) -> None:
            is_hidden = function != TEXT and isinstance(fact, Attached)
            super().put(function, replace(fact, build=UNKNOWN) if is_hidden else fact, *more, **named)

    fleet = WithoutBuilds(plan_with(["edit"], period_s=1e5), fails("edit", "lost", 30), silent=[TEXT])
    fleet.run(30).deploy("n2", "b7")
    assert briefing(fleet.run(150).opened[0]).next_step == "Next: roll back b7."


def test_one_session_on_a_node_without_a_name_does_not_show_the_build_of_the_probes():
    results = Results(plan_with(["edit"]).probes[0], 0.0)
    results.note_session(Attached("probe-n1", 0.0, UNKNOWN, "b7", "c"))
    assert (results.users_on(UNKNOWN), results.users_on("n2")) == ([], ["probe-n2"])


def test_within_20_s_of_a_rollback_it_is_recovering_and_gives_no_advice():
    incident = state_at(rollout_and_rollback(), 120)
    brief = briefing(incident)
    assert (incident.resolved_wall, brief.phase, brief.next_step) == (None, Phase.RECOVERING, "")
    assert brief.headline == (
        "chat: no failure of delivery at n1, n2 and n3 since 00:01:39 UTC; b7 is gone. "
        "Resolves at about 00:03:39 UTC if it stays so"
    )
    assert "do not arrive" not in brief.text


@cache
def idle_sessions_fixed(build_after_fix: str, where: str = "receiver.node=n2") -> list[IncidentChanged]:
    """Idle sessions fail from a deploy on n2 at 200 s until 700 s."""
    plan = plan_with(["idle_session"], period_s=1e5)
    fleet = ProbedFleet(plan, fails("idle_session", "lost", 200, 700, where), silent=[TEXT])
    fleet.run(199).deploy("n2", "b7")
    fleet.run(700).deploy("n2", build_after_fix)
    return fleet.run(1700).changes


def first_recovering(changes: list[IncidentChanged]) -> IncidentChanged:
    return next(change for change in changes if change.incident.recovering)


def test_rare_probes_need_fewer_successes_to_be_recovering_if_the_suspected_build_is_gone():
    rolled_back, healed = (first_recovering(idle_sessions_fixed(build)) for build in ("v1", "b7"))
    assert rolled_back.incident.recovering.gone_builds == ("b7",)
    assert 700 < rolled_back.at < healed.at


def test_after_a_rollback_two_rare_probes_end_a_total_failure():
    rolled_back, healed = (idle_sessions_fixed(build)[-1] for build in ("v1", "b7"))
    assert (rolled_back.change, healed.change) == (Change.RESOLVED, Change.RESOLVED)
    assert 700 + 120 < rolled_back.at < 700 + 2 * 120 + 5
    assert healed.at > 700 + 6 * 120


def test_the_end_of_rare_probes_that_come_together_is_announced_with_their_pace():
    changes = idle_sessions_fixed("b7", where="")
    announced = [one.incident.recovering.resolves_wall for one in changes if one.incident.recovering]
    assert announced[0] == pytest.approx(changes[-1].at, abs=20)
    assert len(set(announced)) <= 2


def test_from_a_rollback_until_the_next_test_the_step_is_to_wait_and_that_is_no_news():
    before, after = (state_at(idle_sessions_fixed("v1"), at) for at in (699, 702))
    assert briefing(before).next_step == "Next: roll back b7."
    assert after.is_failing
    assert briefing(after).changed.endswith("b7 is gone, and not tested since.")
    assert briefing(after).next_step.startswith("Next: wait for canary's next message")
    assert News.CHANGED not in news(before, after)


def test_a_rollback_that_has_not_helped_is_no_longer_advised():
    changes = rollout_and_rollback(ends_at=135, until=130)
    before, after = (state_at(changes, at) for at in (99, 130))
    assert briefing(before).next_step == "Next: roll back b7."
    assert briefing(after).next_step == "Next: check how the nodes pass messages to each other."
    assert briefing(after).changed.endswith("The failure goes on without b7.")
    assert News.CHANGED in news(before, after)


def test_a_build_is_not_gone_while_a_node_that_got_it_without_a_restart_accepts_messages():
    deploys = {"n1": ((9.9, "b7"), (40.0, "v1")), "n2": ((30.0, "b7"),)}
    faults = between_nodes(10, 40, "n1"), between_nodes(30, 100, "n2")
    changes = with_deploys(deploys, *faults, until=90, keep_sessions="n2")
    assert {(one.incident.withdrawn_builds, one.incident.cleared_builds) for one in changes} == {((), ())}


FORWARD_FIX = ((10.0, "b7"), (50.0, "b8"), (90.0, "v1"))
ON_ALL_NODES = dict.fromkeys(("n1", "n2", "n3"), FORWARD_FIX)


def test_a_fix_that_makes_it_worse_is_named_at_once_with_the_build_to_return_to():
    changes = with_deploys(ON_ALL_NODES, between_nodes(10, 50), fails(TEXT, "lost", 50, 90), until=115)
    brief = briefing(state_at(changes, 65))
    assert brief.next_step == "Next: roll back b8 to v1."
    assert "n1 got build b8 40 s later" in brief.changed
    assert state_at(changes, 115).recovering.gone_builds == ("b7", "b8")
    assert len({change.incident.id for change in changes}) == 1


def test_a_fix_that_changes_nothing_is_not_called_a_rollback():
    changes = with_deploys({"n1": FORWARD_FIX}, between_nodes(10, 90, "n1"), until=80)
    assert briefing(state_at(changes, 80)).next_step == "Next: roll back b8 to v1."


@pytest.mark.parametrize(("rolled_back_at", "incidents"), [(50.0, 1), (90.0, 2)])
def test_a_fix_that_fails_on_its_first_node_continues_the_incident_if_the_old_build_is_gone(
    rolled_back_at, incidents
):
    changes = with_deploys(
        {"n1": FORWARD_FIX, "n2": ((20.0, "b7"), (rolled_back_at, "v1"))},
        between_nodes(10, 50, "n1"),
        between_nodes(20, rolled_back_at, "n2"),
        fails(TEXT, "lost", 50, 90, "sender.node=n1"),
        until=105,
    )
    assert len({change.incident.id for change in changes}) == incidents
    assert any(briefing(change.incident).next_step.startswith("Next: roll back b8") for change in changes)


def test_a_fix_that_works_is_not_suspected():
    changes = with_deploys(ON_ALL_NODES, between_nodes(10, 50), until=105)
    assert {deploy.build for change in changes for deploy in change.incident.deploys} == {"b7"}


def test_it_resolves_as_announced_and_lasts_from_its_first_failure_to_its_last():
    changes = rollout_and_rollback()
    announced, resolved = state_at(changes, 120).recovering, changes[-1].incident
    assert resolved.resolved_wall == pytest.approx(announced.resolves_wall, abs=1.5)
    assert resolved.recovering is None
    assert briefing(resolved).headline == (
        "chat: up to 67% of messages did not arrive, from 00:00:11 UTC for 1 min 29 s"
    )


def test_a_relapse_continues_the_incident_and_is_no_news_beside_its_first_failure():
    changes = ProbedFleet(PLAN, any_of(between_nodes(10, 30), between_nodes(60, 80))).run(100).changes
    first, pause, relapse, after = (state_at(changes, at) for at in (29, 59, 66, 100))
    assert [one.is_failing for one in (first, pause, relapse, after)] == [True, False, True, False]
    assert len({change.incident.id for change in changes}) == 1
    assert News.WORSE not in news(first, relapse)
    assert News.CHANGED not in news(first, relapse)
    assert after.duration_s == pytest.approx(70, abs=4)


def test_a_failure_that_comes_and_goes_is_called_recovering_only_twice():
    fault = any_of(*(between_nodes(begin, begin + 10) for begin in range(10, 110, 30)))
    assert recoveries(ProbedFleet(PLAN, fault).run(135).changes) == 2


@pytest.mark.parametrize("returns", [False, True])
def test_a_restarted_agent_keeps_the_recovery_until_something_fails(returns):
    carried = state_at(rollout_and_rollback(), 120).shifted(-125)
    changes = ProbedFleet(PLAN, between_nodes(20, 40 if returns else 0), [carried]).run(170).changes
    assert any(change.incident.is_failing for change in changes) is returns
    assert changes[-1].change is Change.RESOLVED
    assert changes[-1].incident.last_failure_wall == pytest.approx(39 if returns else -25, abs=1)
    assert changes[-1].incident.worst == carried.worst or returns


@pytest.mark.parametrize(("later_s", "pages_again"), [(5, False), (40, True)])
def test_a_much_graver_kind_pages_again_unless_it_began_with_the_milder_one(later_s, pages_again):
    story = Story(only_shard_us(), tries={Aspect.ARRIVAL: lambda labels: Kind.DUPLICATED})
    story.play(4)
    mild = story.page("us", onset_at=0, kind=Kind.DUPLICATED).incident
    story.play(later_s - 4)
    story.loss = lambda labels: 1.0
    story.play(6)
    story.page("us", onset_at=later_s)
    story.play(5)
    assert story.incident.id == mild.id
    assert News.WORSE in news(mild, story.incident)
    assert (News.PAGES in news(mild, story.incident)) is pages_again


def test_late_arrivals_count_for_the_duration_if_they_have_widened_the_scope_only_afterwards():
    def is_late(labels) -> Kind | None:
        from_node = labels.sender.node == "us-0" and story.now < 10
        to_node = labels.receiver.node == "us-0" != labels.sender.node and 10 <= story.now < 16
        return Kind.LATE if from_node or to_node else None

    story = Story(tries={Aspect.ARRIVAL: is_late})
    story.play(6)
    story.page("us", onset_at=0, kind=Kind.LATE)
    story.play(9, evaluate_every=9)
    story.play(10)
    assert len(story.incident.scope.rules) == 2
    assert story.incident.last_failure_wall == OFFSET_S + 15


def test_the_onset_of_lost_sessions_is_the_first_heartbeat_that_they_missed():
    story = Story(own_region_per_node())
    story.play(10)
    story.excused = lambda labels: True
    story.play(4)
    story.tries[Aspect.SESSION] = lambda labels: Kind.DETACHED
    story.play(10)
    opened = story.page("us", onset_at=14, kind=Kind.DETACHED)
    assert opened.incident.onset_wall == OFFSET_S + 10


def test_the_log_has_the_growth_the_recovery_and_the_end_without_every_count():
    log = LogBuilder(0.0)
    entries = [entry for change in rollout_and_rollback() for entry in log.observe(change)]
    assert [entry.mark for entry in entries[-2:]] == ["recovery", "resolved"]
    assert any(re.match(r"now chat: 6\d% of messages", entry.text) for entry in entries)
    assert len(entries) < 10


def test_a_settled_incident_with_many_cells_is_evaluated_less_often_and_still_recovers_at_once(monkeypatch):
    def play() -> tuple[int, float]:
        story, counted = Story(only_shard_us()), set()
        story.loss = lambda labels: float(labels.sender.node == "us-0" and story.now < 60)
        story.play(6)
        story.page("us", onset_at=0)
        for _ in range(54):
            story.play(1)
            counted |= {one.record.counted_wall for one in story.incidents._open}
        return len(counted), next(change.at for change in story.play(20) if change.incident.recovering)

    evaluations, recovering_at = play()
    monkeypatch.setattr(open_failure, "CELLS_PER_S", 1)
    fewer_evaluations, same_recovering_at = play()
    assert fewer_evaluations < evaluations / 3
    assert same_recovering_at == recovering_at


def test_the_rate_inside_the_scope_decides_the_recovery_if_the_alarm_has_that_of_a_wider_place():
    story = Story(only_shard_us())
    story.loss = lambda labels: float(labels.sender.node == "us-1")
    story.play(10)
    story.loss = lambda labels: 0.0
    story.play(6)
    story.page("us", onset_at=0, loss=0.02)  # at this rate it would take 228 clean messages
    story.play(20)
    assert story.incident.recovering

"""The life of an incident: how it opens, which kind and scope it has during a rollout, and when it is
resolved.
"""

from collections.abc import Callable, Iterator
from itertools import count, pairwise
from typing import Any

import pytest
from msgspec.structs import replace

from canary.config import Detection
from canary.events import (
    ASPECTS,
    Aspect,
    Change,
    HeartbeatId,
    IncidentChanged,
    Kind,
    Labels,
    Live,
    Outcome,
    Rate,
    Rule,
    Scope,
    Trial,
)
from canary.judge.incident.symptoms.counts import CELLS_MAX, MISSING_MAX
from tests.judge.incident.stories import OFFSET_S, Story
from tests.support.golden import assert_golden
from tests.support.places import (
    NEW_BUILD_TO_OTHER_NODE,
    Place,
    alone,
    both_regions_per_node,
    local_fanout,
    only_shard_us,
    own_region_per_node,
    passages,
    rollout,
    said,
)

# --- the life of an incident --------------------------------------------------------------------------------


def a_rollout_begun(places: Callable[[], list[Place]] = both_regions_per_node) -> Story:
    """Simulate ten good seconds, then seven with the first node of each shard on a bad build, then a page."""
    story = Story(places())
    story.play(10)
    story.builds, story.loss = rollout(1), local_fanout
    story.play(7)
    story.page("us", onset_at=10)
    return story


def test_an_incident_opens_with_kind_scope_onset_routes_and_examples() -> None:
    story = a_rollout_begun()
    opened = story.changes[0]
    assert opened.change is Change.OPENED
    assert_golden("judge", "incident: opened", opened.reason)
    incident = opened.incident
    assert (incident.kind, incident.shards, incident.resolved_wall) == (Kind.UNDELIVERED, ("us",), None)
    assert incident.onset_wall == OFFSET_S + 10
    assert incident.opened_wall == OFFSET_S + 17
    assert NEW_BUILD_TO_OTHER_NODE in said(incident.scope)[0]
    assert incident.scope.rules[0].inside.share == 1.0
    assert incident.scope.outside.missed == 0
    assert incident.stored == Rate(0, incident.stored.total)
    assert incident.stored.total > 0
    assert {route.sender for route in incident.routes} == {"us-0-us", "sg-0-sg"}
    assert all(route.receiver[3] != "0" for route in incident.routes)
    assert incident.examples[0] == "1.us-0-us.10"
    assert len(incident.examples) == 5
    assert incident.examples[-1].endswith(".14")


def test_an_incident_states_the_time_of_its_counts_and_time_alone_is_no_update() -> None:
    story = a_rollout_begun(only_shard_us)
    assert story.changes[0].incident.counted_wall == OFFSET_S + 17
    story.play(20)
    for before, after in pairwise(story.changes):
        assert after.incident.counted_wall == after.at + OFFSET_S
        assert after.reason
        same = replace(after.incident, counted_wall=before.incident.counted_wall)
        assert same != before.incident
    assert len(story.changes) < 5


def test_a_second_shard_joins_the_open_incident() -> None:
    story = a_rollout_begun()
    joined = story.page("sg", onset_at=9)
    assert joined.change is Change.UPDATED
    assert joined.incident.id == story.changes[0].incident.id
    assert joined.incident.shards == ("us", "sg")
    assert joined.incident.onset_wall == OFFSET_S + 9


def test_good_trials_before_the_onset_do_not_lower_the_failure_rate() -> None:
    story = Story()
    story.play(30)
    story.loss = lambda labels: float(labels.receiver.node == "us-1")
    story.play(7)
    story.page("us", onset_at=30)
    (rule,) = story.incident.scope.rules
    assert (rule.conjunctions, rule.inside.share) == (((("receiver.node", "us-1"),),), 1.0)


def test_a_shard_that_failed_first_and_paged_second_is_counted_from_its_own_onset() -> None:
    story = Story()
    story.play(5)
    story.loss = lambda labels: float(labels.shard == "sg" or story.now >= 10)
    story.play(12)
    story.page("us", onset_at=10)
    story.page("sg", onset_at=5)
    # Overdue by 17: us from 10 to 14, sg from 5 to 14, 18 routes each.
    assert story.incident.scope.rules == (Rule(((),), Rate(15 * 18, 15 * 18)),)


def test_a_shard_that_fails_long_after_the_first_is_counted_from_its_own_onset() -> None:
    story = Story(own_region_per_node())
    story.loss = lambda labels: float(labels.shard == "us")
    story.play(6)
    story.page("us", onset_at=0)
    story.play(100, evaluate_every=20)
    story.loss = lambda labels: 1.0
    story.play(6)
    story.page("sg", onset_at=106)
    story.play(3)
    assert [(rule.conjunctions, rule.inside.share) for rule in story.incident.scope.rules] == [(((),), 1.0)]


def test_the_stages_of_a_rollout_become_earlier_scopes() -> None:
    story = a_rollout_begun(own_region_per_node)
    story.play(6)
    story.builds = rollout(2)
    story.play(10)
    assert said(story.incident.scope) == [{NEW_BUILD_TO_OTHER_NODE}]
    assert len(story.incident.earlier) == 1
    assert frozenset({"sender.build=B", "receiver.build=A"}) in said(story.incident.earlier[0])[0]
    assert "sender.build=B" in story.changes[-1].reason
    story.builds = rollout(3)
    story.play(10)
    assert said(story.incident.scope) == [{NEW_BUILD_TO_OTHER_NODE}]


def test_a_new_scope_must_be_found_twice_in_a_row() -> None:
    story = a_rollout_begun(own_region_per_node)
    story.builds = rollout(2)
    changed_at = [change.at for change in story.play(10) if change.incident.earlier]
    # The first misses of the second stage are overdue 3 s after it began.
    assert changed_at[0] == 17 + 3 + 1


def test_an_overdue_heartbeat_that_arrives_is_no_longer_counted_as_missing() -> None:
    story = Story()
    story.loss = lambda labels: 1.0
    story.play(4)
    story.page("us", onset_at=0)
    assert story.incident.scope.rules[0].inside == Rate(2 * 36, 2 * 36)  # due at 0 and 1
    for _, live, outcome in story.waiting:
        if live is Live.MISSED:
            story.incidents.observe(replace(outcome, live=Live.ARRIVED, at=4.0, latency_s=4.0))
    story.waiting, story.loss = [], lambda labels: 0.0
    (resolved,) = [
        change for change in story.play(140, evaluate_every=10) if change.change is Change.RESOLVED
    ]
    assert resolved.incident.examples == ()


@pytest.mark.parametrize(
    ("world", "kind"),
    [
        ({}, Kind.UNDELIVERED),
        ({"replayed": False}, Kind.UNREPLAYED),
        ({"stored": False, "replayed": False}, Kind.LOST),
        ({"late": True}, Kind.LATE),
    ],
)
def test_the_results_of_lookups_decide_the_kind_of_the_failure(world: dict[str, bool], kind: Kind) -> None:
    story = Story(**world)
    story.loss = lambda labels: float(labels.shard == "us")
    story.play(4)
    story.page("us", onset_at=0)
    assert story.incident.kind is Kind.UNDELIVERED
    story.play(8)
    assert story.incident.kind is kind
    assert story.incident.stored.share == float(not world.get("stored", True))
    assert story.incident.replayed.share == float(not world.get("replayed", True))


def test_a_single_late_heartbeat_does_not_change_the_kind() -> None:
    story = Story(late=True)
    story.loss = lambda labels: float(labels.sender.node == "us-0" and labels.receiver.node == "us-1")
    story.play(4)
    story.page("us", onset_at=0)
    story.play(1)
    story.late = False
    story.play(5)
    assert {change.incident.kind for change in story.changes} == {Kind.UNDELIVERED}


# --- other kinds of failure ---------------------------------------------------------------------------------


def where(scope: Scope) -> tuple[str, Rate, Rate]:
    (rule,) = scope.rules
    return " ".join(f"{name}={value}" for name, value in rule.conjunctions[0]), rule.inside, scope.outside


def from_us_0(kind: Kind) -> Callable[[Labels], Kind | None]:
    return lambda labels: kind if labels.sender.node == "us-0" else None


def test_refused_sends_open_an_incident_of_kind_rejected() -> None:
    story = Story(tries={Aspect.SEND: lambda labels: None})
    story.reason = lambda now: f"HTTP 429, code 9: wait {now:.0f} s"
    story.play(10)
    story.tries[Aspect.SEND] = from_us_0(Kind.REJECTED)
    story.play(3)
    opened = story.page("us", onset_at=10, kind=Kind.REJECTED)
    incident = opened.incident
    assert opened.change is Change.OPENED
    assert_golden("judge", "incident: opened by refusals", opened.reason)
    assert (incident.kind, incident.also, incident.reason) == (
        Kind.REJECTED,
        (),
        "HTTP 429, code 9: wait 10 s",
    )
    assert said(incident.scope) == [{frozenset({"sender.node=us-0"})}]
    assert incident.scope.rules[0].inside == Rate(6, 6)
    assert [route.sender for route in incident.routes] == ["us-0-sg", "us-0-us"]
    assert all(route.sender == route.receiver for route in incident.routes)
    assert incident.examples[0] == "1.us-0-us.10"
    assert (incident.stored, incident.replayed) == (Rate(0, 0), Rate(0, 0))


def test_a_trial_that_failed_in_another_way_counts_as_good() -> None:
    """One node refuses sends, another does not answer.

    A refusal is a good trial for `unacked`, and the other way round.
    """
    story = Story()
    answers = {"us-0": Kind.REJECTED, "us-1": Kind.UNACKED}
    story.tries = {Aspect.SEND: lambda labels: answers.get(labels.sender.node)}
    story.play(10)
    story.page("us", onset_at=0, kind=Kind.UNACKED)
    assert where(story.incident.scope) == ("sender.node=us-1", Rate(20, 20), Rate(0, 100))
    story.page("us", onset_at=0, kind=Kind.REJECTED)
    assert where(story.symptoms()[Kind.REJECTED].scope) == ("sender.node=us-0", Rate(20, 20), Rate(0, 100))


def test_failed_sessions_are_located_at_the_node_that_serves_them() -> None:
    story = Story(
        tries={Aspect.SESSION: lambda labels: Kind.DETACHED if labels.receiver.node == "us-0" else None}
    )
    story.reason = lambda now: "the chat closed with 1000 (OK)"
    story.play(5)
    incident = story.page("us", onset_at=0, kind=Kind.DETACHED).incident
    assert said(incident.scope) == [{frozenset({"receiver.node=us-0"})}]
    assert incident.reason == "the chat closed with 1000 (OK)"


@pytest.mark.parametrize("after", [False, True], ids=["said before it counts", "said after it counted"])
def test_an_altered_arrival_is_counted_once(after: bool) -> None:
    story = Story()
    route, labels = next(iter(passages(story.places, story.builds).items()))
    for number in range(4):
        heartbeat = HeartbeatId(f"1.{route.sender}.{number}")
        began = Outcome(heartbeat, route, Live.EXPECTED, number, number, None, labels)
        arrived = replace(began, live=Live.ARRIVED, latency_s=0.1)
        flag = Trial(Aspect.ARRIVAL, Kind.CORRUPTED, route, number, number, labels, heartbeat)
        for event in [began, arrived, flag, flag] if after else [began, flag, flag, arrived]:
            if event is not flag or number:
                story.incidents.observe(event)
    story.now = 4
    incident = story.page("us", onset_at=0, kind=Kind.CORRUPTED).incident
    assert incident.scope.rules == (Rule(((),), Rate(3, 4)),)
    assert incident.examples == tuple(f"1.{route.sender}.{number}" for number in (1, 2, 3))
    # The same holds while the incident is open.
    story.incidents.observe(replace(flag, failed=Kind.DUPLICATED))
    story.incidents.observe(replace(flag, heartbeat=HeartbeatId(f"1.{route.sender}.0")))
    story.now = 6
    story.incidents.advance(6.0)
    (case,) = story.incidents._open
    assert case.record.scope.rules == (Rule(((),), Rate(4, 4)),)


def test_a_heartbeat_that_arrives_on_a_new_session_is_counted_at_the_node_of_that_session() -> None:
    story = Story()
    route, labels = next(iter(passages(story.places, story.builds).items()))
    gone = replace(labels, receiver=replace(labels.receiver, node="unknown", build="unknown"))
    for number in range(40):
        heartbeat, at = HeartbeatId(f"1.{route.sender}.{number}"), float(number)
        began = Outcome(heartbeat, route, Live.EXPECTED, at, at, None, labels if number > 4 else gone)
        came = replace(began, live=Live.ARRIVED if number > 4 else Live.EXCUSED)
        for event in (began, came, Trial(Aspect.ARRIVAL, Kind.CORRUPTED, route, at, at, labels, heartbeat)):
            story.incidents.observe(event)
    story.now = 40
    story.page("us", onset_at=0, kind=Kind.CORRUPTED)
    assert story.counts(Kind.CORRUPTED).rates_by_labels() == {labels: Rate(40, 40)}


def test_a_missing_heartbeat_does_not_count_as_a_good_arrival() -> None:
    story = Story(tries={Aspect.ARRIVAL: from_us_0(Kind.DUPLICATED)})
    story.loss = lambda labels: float(labels.shard == "sg")
    story.play(8)
    scope = story.page("us", onset_at=0, kind=Kind.DUPLICATED).incident.scope
    assert where(scope) == ("sender.node=us-0", Rate(48, 48), Rate(0, 96))


def test_a_lookup_that_never_succeeds_counts_once_as_stale_and_once_as_lost() -> None:
    story = Story(tries={Aspect.LOOK: from_us_0(Kind.STALE)})
    story.play(10)
    for due_at in range(4):
        for route, labels in passages(story.places, story.builds).items():
            if labels.sender.node == "us-0":
                story.tell(Aspect.LOOK, Kind.LOST, route, labels, due_at)
    story.page("us", onset_at=0, kind=Kind.STALE)
    assert where(story.incident.scope) == ("sender.node=us-0", Rate(60, 60), Rate(0, 300))
    story.page("us", onset_at=0, kind=Kind.LOST)
    # A stale heartbeat may still turn out to be lost. Until then it is not counted.
    assert where(story.incident.scope) == ("sender.node=us-0", Rate(24, 24), Rate(0, 300))
    assert story.incident.kind is Kind.LOST
    assert story.incident.also == (), "no heartbeat has appeared late"


def test_lookups_by_any_canary_show_that_a_sender_has_recovered() -> None:
    """A missing heartbeat is looked up by the first receiver that misses it, one that arrived by any
    receiver.
    """
    story = Story(detection=Detection(resolve_hold_s=5))
    looks = {
        route: labels
        for route, labels in passages(story.places, story.builds).items()
        if labels.shard == "us"
    }
    *others, first = sorted({route.receiver for route in looks})
    for second in range(40):
        is_broken = second < 5
        for route, labels in looks.items():
            from_ill = labels.sender.node == "us-0"
            if route.receiver == (first if is_broken or not from_ill else others[second % len(others)]):
                story.tell(Aspect.LOOK, Kind.LOST if is_broken and from_ill else None, route, labels)
        story.play(1)
        if second == 4:
            story.page("us", onset_at=0, kind=Kind.LOST, loss=1.0)
    assert where(story.incident.scope) == ("sender.node=us-0", Rate(5, 5), Rate(0, 10))
    assert story.changes[-1].change is Change.RESOLVED
    assert_golden("judge", "incident: a loss is resolved", story.changes[-1].reason)


def test_an_incident_changes_its_kind_when_a_graver_one_pages() -> None:
    story = Story(tries={Aspect.LOOK: from_us_0(Kind.STALE), Aspect.SEND: from_us_0(Kind.UNACKED)})
    story.play(5)
    story.page("us", onset_at=0, kind=Kind.STALE)
    story.tries[Aspect.LOOK] = lambda labels: Kind.LOST if labels.receiver.node == "us-0" else None
    story.play(5)
    lost = story.page("us", onset_at=5, kind=Kind.LOST)
    assert lost.change is Change.UPDATED
    assert_golden("judge", "incident: a graver kind", lost.reason)
    assert said(lost.incident.scope) == [{frozenset({"receiver.node=us-0"})}]
    assert lost.incident.earlier == ()
    assert {route.receiver for route in lost.incident.routes} == {"us-0-us", "us-0-sg"}
    unacked = story.page("us", onset_at=0, kind=Kind.UNACKED)
    assert_golden("judge", "incident: a further kind", unacked.reason)
    assert unacked.incident.also == (Kind.UNACKED,)  # nothing is stale any more
    assert unacked.incident.scope == lost.incident.scope
    assert unacked.incident.shards == ("us",)


def test_a_less_grave_kind_joins_the_incident_and_leaves_its_scope_unchanged() -> None:
    story = a_rollout_begun()
    story.tries = {Aspect.SESSION: lambda labels: Kind.DETACHED}
    story.play(3)
    scope = story.incident.scope
    joined = story.page("us", onset_at=17, kind=Kind.DETACHED).incident
    assert (joined.kind, joined.also) == (Kind.UNDELIVERED, (Kind.DETACHED,))
    assert said(joined.scope) == said(scope)
    assert joined.reason == ""


def test_missing_heartbeats_outrank_earlier_pages_and_are_named_by_their_lookups() -> None:
    story = Story(stored=False, replayed=False, tries={Aspect.LOOK: from_us_0(Kind.LOST)})
    story.loss = lambda labels: float(labels.sender.node == "us-0")
    story.play(4)
    story.page("us", onset_at=0, kind=Kind.LOST)
    story.page("us", onset_at=0)
    assert (story.incident.kind, story.incident.also) == (Kind.LOST, (Kind.UNDELIVERED,))
    story.play(8)
    assert (story.incident.kind, story.incident.also) == (Kind.LOST, ())


def test_good_trials_before_the_onset_of_a_kind_do_not_lower_its_failure_rate() -> None:
    story = Story(tries={Aspect.SEND: lambda labels: None, Aspect.LEAK: from_us_0(Kind.MISDELIVERED)})
    story.play(20)
    story.page("us", onset_at=0, kind=Kind.MISDELIVERED)
    story.tries[Aspect.SEND] = from_us_0(Kind.REJECTED)
    story.tries[Aspect.LEAK] = lambda labels: None
    story.play(4)
    story.page("us", onset_at=20, kind=Kind.REJECTED)
    failures = story.symptoms()
    assert failures[Kind.REJECTED].scope.rules[0].inside == Rate(8, 8)
    assert failures[Kind.MISDELIVERED].scope.rules[0].inside == Rate(120, 120)


def test_a_second_shard_that_pages_for_another_kind_has_an_incident_of_its_own() -> None:
    story = Story(tries={Aspect.SEND: lambda labels: Kind.REJECTED if labels.shard == "us" else Kind.UNACKED})
    story.play(5)
    first = story.page("us", onset_at=0, kind=Kind.REJECTED)
    second = story.page("sg", onset_at=0, kind=Kind.UNACKED)
    assert second.change is Change.OPENED
    assert (second.incident.kind, second.incident.shards) == (Kind.UNACKED, ("sg",))
    assert frozenset({"shard=sg"}) in said(second.incident.scope)[0]
    assert second.incident.id != first.incident.id


def test_an_unmeasured_shard_is_located_by_its_excused_heartbeats() -> None:
    story = Story()
    story.excused = lambda labels: labels.shard == "us"
    story.play(30)
    incident = story.page("us", onset_at=0, kind=Kind.UNMEASURED).incident
    assert incident.kind is Kind.UNMEASURED
    assert frozenset({"shard=us"}) in said(incident.scope)[0]
    assert incident.scope.rules[0].inside.share == 1.0


def test_the_reason_is_the_most_frequent_error_text_regardless_of_its_numbers() -> None:
    story = Story(tries={Aspect.SEND: lambda labels: Kind.REJECTED})
    story.reason = lambda now: (
        "HTTP 503: down" if now < 3 else f"HTTP 400: a message with ID e1.us.{now:.0f} exists"
    )
    story.play(5)
    assert story.page("us", onset_at=0, kind=Kind.REJECTED).incident.reason == "HTTP 503: down"
    story.play(5)
    assert story.symptoms()[Kind.REJECTED].past.reason == "HTTP 400: a message with ID e1.us.3 exists"


# --- the end ------------------------------------------------------------------------------------------------


def resolution(changes: list[IncidentChanged]) -> IncidentChanged:
    (resolved,) = [change for change in changes if change.change is Change.RESOLVED]
    return resolved


def test_an_incident_is_resolved_after_the_hold_time_without_a_miss() -> None:
    story = a_rollout_begun()
    story.play(10)
    story.builds, story.loss = rollout(0), lambda labels: 0.0
    resolved = resolution(story.play(125))
    # The hold time begins when the last lost heartbeat was due, at 26.
    assert resolved.at == pytest.approx(26 + 120, abs=1.5)
    assert resolved.incident.resolved_wall == OFFSET_S + resolved.at
    assert_golden("judge", "incident: resolved", resolved.reason)
    assert resolved.incident.scope.rules[0].inside.share == 1.0
    assert story.incidents.next_deadline() is None


def test_a_shard_that_joins_late_must_recover_too() -> None:
    """When the second shard pages, the clean messages of the first one no longer count."""
    story = a_rollout_begun(own_region_per_node)
    story.play(10)
    story.builds, story.loss = rollout(0), lambda labels: 0.0
    story.play(100, evaluate_every=20)
    story.page("sg", onset_at=120)
    story.excused = lambda labels: True
    assert all(change.change is not Change.RESOLVED for change in story.play(200, evaluate_every=20))


def test_a_failure_that_returns_during_the_hold_time_keeps_the_incident_open() -> None:
    story = a_rollout_begun(only_shard_us)
    story.play(10)
    story.loss = lambda labels: 0.0
    story.play(117)
    story.loss = local_fanout
    resolved = resolution(story.play(2))
    story.page("us", onset_at=144)
    assert story.incident.id != resolved.incident.id
    story.play(10)
    story.loss = lambda labels: 0.0
    assert resolution(story.play(300, evaluate_every=20)).incident.id == story.incident.id


def test_a_small_loss_needs_more_clean_messages_to_resolve() -> None:
    story = Story(only_shard_us())
    story.loss = lambda labels: 0.03 * (labels.sender.node == "us-1")
    story.play(200, evaluate_every=5)
    story.page("us", onset_at=0, loss=0.03)
    began_at = story.now
    story.loss = lambda labels: 0.0
    changes = story.play(400)
    resolved = resolution(changes)
    # ln 100 / (0.03 / 2) = 305 clean messages of one sender at 1 Hz. The measured loss differs a little from
    # 3 %.
    assert 260 < resolved.at - began_at < 320
    announced = [one.incident.recovering.resolves_wall for one in changes if one.incident.recovering]
    assert announced[0] == pytest.approx(resolved.incident.resolved_wall, abs=10)


def test_excused_heartbeats_do_not_resolve_an_incident() -> None:
    story = a_rollout_begun(only_shard_us)
    story.excused = lambda labels: True
    assert all(change.change is not Change.RESOLVED for change in story.play(400, evaluate_every=20))
    story.excused, story.loss = (lambda labels: False), lambda labels: 0.0
    assert resolution(story.play(60))


def test_a_miss_resets_the_count_of_clean_messages() -> None:
    story = Story(only_shard_us())
    story.loss = lambda labels: 0.05 * (labels.sender.node == "us-1")
    story.play(200, evaluate_every=5)
    story.page("us", onset_at=0, loss=0.05)
    story.loss = lambda labels: 0.0
    story.play(130, evaluate_every=5)
    story.loss = lambda labels: float(labels.sender.node == "us-1")
    story.play(1)
    story.loss = lambda labels: 0.0
    resolved = resolution(story.play(650, evaluate_every=10))
    # After one miss in 130 messages the loss seems smaller, so the weights of the sequential test decide: 597
    # clean messages.
    assert 550 < resolved.at - 331 < 650


@pytest.mark.slow
def test_the_hold_time_doubles_each_time_a_failure_returns_up_to_32_times() -> None:
    story = Story(own_region_per_node(), detection=Detection(resolve_hold_s=4))
    quiet_s = []
    for _ in range(7):
        story.loss = lambda labels: float(labels.shard == "us")
        onset_at = story.now
        story.play(7)
        assert story.page("us", onset_at).change is Change.OPENED
        story.loss = lambda labels: 0.0
        began_at = story.now
        quiet_s.append(resolution(story.play(200)).at - began_at)
        story.play(1)
    assert quiet_s[2:] == pytest.approx([16, 32, 64, 128, 128], abs=1.5)
    assert len({change.incident.id for change in story.changes}) == 7


def test_an_incident_continues_after_a_restart_under_its_id_and_is_resolved() -> None:
    first = a_rollout_begun(only_shard_us)
    first.play(5)
    carried = first.incident
    story = Story(only_shard_us(), carried=(carried,), now=500)
    story.builds, story.loss = rollout(1), local_fanout
    story.play(10)
    story.builds = rollout(2)
    story.play(10)
    incident = story.incident
    assert (incident.id, incident.onset_wall, incident.shards) == (carried.id, carried.onset_wall, ("us",))
    assert incident.earlier == (carried.scope,) or said(incident.earlier[0]) == said(carried.scope)
    assert incident.examples[0] == carried.examples[0]
    assert incident.stored.total > carried.stored.total
    story.builds, story.loss = rollout(0), lambda labels: 0.0
    assert resolution(story.play(140, evaluate_every=5)).incident.id == carried.id


def test_an_incident_that_ended_during_a_restart_is_resolved_by_clean_messages() -> None:
    first = a_rollout_begun(only_shard_us)
    story = Story(only_shard_us(), carried=(first.incident,), now=500)
    resolved = resolution(story.play(140))
    assert resolved.at == pytest.approx(500 + 121, abs=1)
    assert resolved.incident.scope == first.incident.scope
    assert resolved.incident.kind is first.incident.kind


def test_a_continued_incident_without_a_failure_rate_is_resolved_as_soon_as_others() -> None:
    incident = a_rollout_begun(only_shard_us).incident
    rules = tuple(replace(rule, inside=Rate(0, 0)) for rule in incident.scope.rules)
    carried = replace(incident, scope=replace(incident.scope, rules=rules))
    story = Story(only_shard_us(), carried=(carried,), now=500)
    assert resolution(story.play(140)).at == pytest.approx(500 + 121, abs=1)


@pytest.mark.parametrize(("missing_s", "kind"), [(2, Kind.UNACKED), (35, Kind.UNDELIVERED)])
def test_a_graver_kind_renames_an_incident_only_if_it_lasts(missing_s: int, kind: Kind) -> None:
    """While a store recovers, a few messages do not arrive."""
    story = failing(Kind.UNACKED)
    story.play(100, evaluate_every=20)
    story.tries[Aspect.SEND] = lambda labels: None
    began_at = story.now
    story.loss = lambda labels: float(labels.sender.node == "us-0" and story.now < began_at + missing_s)
    story.play(7)
    story.page("us", onset_at=began_at)
    resolved = resolution(story.play(80)).incident
    assert (resolved.kind, {resolved.kind, *resolved.also}) == (kind, {Kind.UNACKED, Kind.UNDELIVERED})


def test_late_messages_stay_late_when_the_agent_is_restarted() -> None:
    first = Story(only_shard_us(), late=True)
    first.loss = lambda labels: float(labels.receiver.node == "us-0")
    first.play(10)
    first.page("us", onset_at=0)
    first.play(20)
    assert first.incident.kind is Kind.LATE
    # Until the first heartbeats of the new run arrive, their verdict is `undelivered`.
    second = Story(only_shard_us(), carried=(first.incident,), now=40.0)
    second.loss = first.loss
    second.play(9)
    second.late = True
    second.play(10)
    assert {change.incident.kind for change in second.changes} <= {Kind.LATE}
    second.late = False
    second.play(60, evaluate_every=5)
    assert second.incident.kind is Kind.UNDELIVERED


def failing(kind: Kind) -> Story:
    """Simulate a failure of this kind on everything at us-0 in a fleet with one shard, and the page."""
    story = Story(both_regions_per_node()[:6], detection=Detection(resolve_hold_s=20))
    story.tries = {ASPECTS[kind]: from_us_0(kind)}
    story.play(10)
    story.page("us", onset_at=0, kind=kind)
    story.play(3)
    return story


@pytest.mark.parametrize(
    "kind",
    [kind for kind in Kind if kind not in (Kind.UNDELIVERED, Kind.UNMEASURED)],
    ids=lambda kind: kind.value,
)
def test_each_kind_is_resolved_by_good_trials_of_its_own_after_the_hold_time(kind: Kind) -> None:
    story = failing(kind)
    story.tries[ASPECTS[kind]] = lambda labels: None
    resolved = resolution(story.play(25))
    # Two canaries send on us-0, one of them by plan; 25 good trials refute a quarter of what was lost.
    assert resolved.at == pytest.approx(12 + 20, abs=2)
    assert resolved.incident.kind is kind
    assert resolved.incident.scope.rules[0].inside.share == 1.0


@pytest.mark.parametrize("kind", [Kind.REJECTED, Kind.STALE, Kind.DETACHED, Kind.MISDELIVERED])
def test_an_incident_stays_open_without_further_trials(kind: Kind) -> None:
    story = failing(kind)
    del story.tries[ASPECTS[kind]]
    assert all(change.change is not Change.RESOLVED for change in story.play(200, evaluate_every=50))
    story.tries[ASPECTS[kind]] = lambda labels: None
    assert resolution(story.play(30, evaluate_every=5))


def test_good_trials_on_other_routes_do_not_resolve_an_incident() -> None:
    story = failing(Kind.REJECTED)
    places, story.tries = story.places, {}
    for _ in range(60):
        story.play(1)
        for route, labels in alone(places, story.builds).items():
            if labels.sender.node != "us-0":
                story.tell(Aspect.SEND, None, route, labels)
    assert story.symptoms()


def test_an_incident_is_resolved_when_the_last_of_its_kinds_is_over() -> None:
    story = failing(Kind.DETACHED)
    story.loss = lambda labels: float(labels.sender.node == "us-0")
    story.play(7)
    story.page("us", onset_at=13)
    story.tries[Aspect.SESSION] = lambda labels: None
    story.play(40, evaluate_every=5)
    assert story.symptoms()
    story.loss, ended_at = (lambda labels: 0.0), story.now
    story.tries[Aspect.SESSION] = from_us_0(Kind.DETACHED)
    story.play(40, evaluate_every=5)
    assert story.symptoms()
    story.tries[Aspect.SESSION] = lambda labels: None
    resolved = resolution(story.play(60))
    assert resolved.at == pytest.approx(ended_at + 40 + 20, abs=2)
    assert_golden("judge", "incident: two kinds are resolved", resolved.reason)
    assert (resolved.incident.kind, resolved.incident.also) == (Kind.UNDELIVERED, (Kind.DETACHED,))


def test_a_shard_that_is_late_as_rarely_as_in_health_has_recovered() -> None:
    """Two arrivals in three were late.

    Afterwards one in a hundred is, which is the normal share above q99.
    """
    story = Story(own_region_per_node(), detection=Detection(resolve_hold_s=20))
    share = 0.66
    story.tries = {Aspect.ARRIVAL: lambda labels: Kind.LATE if story.random.random() < share else None}
    story.play(60, evaluate_every=5)
    story.page("us", onset_at=0, kind=Kind.LATE, loss=0.66)
    story.play(60, evaluate_every=5)
    assert story.symptoms()
    share = 0.01
    assert resolution(story.play(60)).at == pytest.approx(120 + 20, abs=5)


def test_without_an_affected_route_the_whole_shard_must_recover() -> None:
    """Latency drifts within the learned q99: the detector pages, but no single trial failed."""
    story = Story(own_region_per_node(), detection=Detection(resolve_hold_s=20))
    story.play(5)
    opened = story.page("us", onset_at=0, kind=Kind.LATE)
    assert (opened.incident.scope.rules, opened.incident.routes) == ((), ())
    story.excused = lambda labels: labels.shard == "us"
    story.play(60)
    assert story.symptoms()
    story.excused = lambda labels: False
    assert resolution(story.play(60))


def test_an_unmeasured_shard_recovers_once_heartbeats_have_counted_for_the_hold_time() -> None:
    story = Story(only_shard_us(), detection=Detection(resolve_hold_s=20))
    story.excused = lambda labels: labels.shard == "us"
    story.play(60, evaluate_every=5)
    story.page("us", onset_at=0, kind=Kind.UNMEASURED)
    story.play(100, evaluate_every=10)
    story.excused = lambda labels: labels.shard == "us" and labels.receiver.node == "us-2"
    story.play(2)
    story.excused = lambda labels: labels.shard == "us"
    story.play(100, evaluate_every=10)
    assert story.symptoms()
    story.excused = lambda labels: labels.shard == "us" and labels.receiver.node == "us-2"
    assert resolution(story.play(60)).at == pytest.approx(262 + 20, abs=2)


def test_an_incident_keeps_its_kinds_and_its_reason_after_a_restart() -> None:
    first = failing(Kind.REJECTED)
    first.reason = lambda now: "HTTP 503: down"
    first.tries[Aspect.LOOK] = from_us_0(Kind.STALE)
    first.play(5)
    first.page("us", onset_at=13, kind=Kind.STALE)
    carried = first.incident
    assert (carried.kind, carried.also) == (Kind.REJECTED, (Kind.STALE,))
    story = Story(first.places, carried=(carried,), now=500, tries={Aspect.SEND: from_us_0(Kind.REJECTED)})
    assert story.incidents.paging == {"us": {Kind.REJECTED, Kind.STALE}}
    story.play(150, evaluate_every=10)
    (kept,) = {change.incident for change in story.changes} or {carried}
    assert (kept.kind, kept.also, kept.reason) == (Kind.REJECTED, (), "HTTP 503: down")
    assert kept.kinds == carried.kinds
    story.tries[Aspect.SEND] = lambda labels: None
    # A restart repairs nothing, and sends that work show nothing about the lookups.
    assert all(change.incident.is_failing for change in story.play(140, evaluate_every=10))
    story.tries[Aspect.LOOK] = lambda labels: None
    ended = resolution(story.play(20, evaluate_every=10)).incident
    assert ended.unobserved is None
    assert (ended.id, ended.kind, ended.also) == (carried.id, Kind.REJECTED, (Kind.STALE,))
    assert (ended.reason, ended.routes) == ("HTTP 503: down", carried.routes)


def test_after_a_restart_an_incident_of_kind_lost_is_resolved_by_heartbeats_that_arrive() -> None:
    first = Story(only_shard_us(), stored=False, replayed=False)
    first.loss = lambda labels: float(labels.shard == "us")
    first.play(4)
    first.page("us", onset_at=0)
    first.play(20)
    assert first.incident.kind is Kind.LOST
    story = Story(only_shard_us(), carried=(first.incident,), now=500)
    assert story.incidents.paging == {"us": {Kind.UNDELIVERED}}
    assert resolution(story.play(140, evaluate_every=5)).incident.kind is Kind.LOST
    assert story.incidents.paging == {}


def test_a_kind_that_pages_again_after_a_restart_gets_its_present_scope() -> None:
    first = failing(Kind.REJECTED)
    story = Story(carried=(first.incident,), now=500)
    story.tries = {Aspect.SEND: lambda labels: Kind.REJECTED if labels.sender.node == "us-1" else None}
    story.play(5)
    story.page("us", onset_at=500, kind=Kind.REJECTED)
    story.play(2)
    assert story.incident.shards == ("us",)
    assert where(story.incident.scope)[0] == "sender.node=us-1"
    assert [where(scope)[0] for scope in story.incident.earlier] == ["sender.node=us-0"]


def test_the_examples_of_a_single_route_are_in_the_order_of_their_loss() -> None:
    story = Story()
    story.loss = lambda labels: float(labels.sender.node == "us-0" and labels.receiver.canary == "us-1-sg")
    story.play(4)
    story.page("us", onset_at=0)
    story.play(2)
    story.page("sg", onset_at=0)
    assert story.incident.examples == tuple(f"1.us-0-us.{due_at}" for due_at in range(4))


def test_the_first_examples_are_kept_during_a_long_incident() -> None:
    story = a_rollout_begun()
    first = story.incident.examples[:4]
    route, labels = next(iter(passages(story.places, story.builds).items()))
    for number in range(MISSING_MAX):
        heartbeat = HeartbeatId(f"many.{number}")
        story.incidents.observe(Outcome(heartbeat, route, Live.MISSED, story.now, story.now, None, labels))
    story.page("sg", onset_at=10)
    assert story.symptoms()[Kind.UNDELIVERED].past.examples == (*first, heartbeat)
    assert len(story.counts(Kind.UNDELIVERED).missing) == MISSING_MAX


def test_a_shard_with_ever_new_node_names_does_not_fill_the_memory() -> None:
    story = a_rollout_begun()
    numbers: Iterator[int] = count()
    story.builds = lambda place: f"B{next(numbers)}"
    story.loss = lambda labels: 1.0
    story.play(120, evaluate_every=60)
    assert len(story.counts(Kind.UNDELIVERED)._cells) == CELLS_MAX


# --- a remote shard -----------------------------------------------------------------------------------------


def cut_off(kind: Kind, aspect: Aspect, **story: Any) -> Story:
    """Simulate the agent of the region `us`, for which every check of this aspect fails on the remote shard
    `sg`.
    """
    return Story(
        places=[place for place in both_regions_per_node() if place.region == "us"],
        tries={aspect: lambda labels: kind if labels.shard == "sg" else None},
        region_of={"sg": "us"},
        **story,
    )


def test_sessions_that_fail_on_a_whole_remote_shard_are_described_with_the_region_of_the_agent() -> None:
    first = cut_off(Kind.DETACHED, Aspect.SESSION)
    first.play(10)
    first.page("sg", onset_at=0, kind=Kind.DETACHED)
    first.play(10)
    pair, shard = (("receiver.region", "us"), ("shard", "sg")), (("shard", "sg"),)
    assert first.incident.scope.rules[0].conjunctions == (pair, shard)
    assert "receiver.region=us & shard=sg" in first.changes[0].reason

    second = cut_off(Kind.DETACHED, Aspect.SESSION, carried=(first.incident,), now=500)
    second.play(10)
    second.page("sg", onset_at=500, kind=Kind.DETACHED)
    second.play(10)
    assert second.incident.id == first.incident.id
    assert second.incident.scope.rules[0].conjunctions == (pair, shard)
    assert second.incident.earlier == ()


def test_other_failures_of_a_whole_remote_shard_are_described_without_the_region() -> None:
    story = cut_off(Kind.REJECTED, Aspect.SEND)
    story.play(10)
    story.page("sg", onset_at=0, kind=Kind.REJECTED)
    assert story.incident.scope.rules[0].conjunctions[0] == (("shard", "sg"),)

"""The current state of the chat. The tests of the live screen cover how it is shown."""

import pytest
from msgspec.structs import replace

from canary.events import (
    Acked,
    Aspect,
    Attached,
    Availability,
    Blind,
    Change,
    ClockWrong,
    Counted,
    DeliveryGroup,
    Detached,
    End,
    Live,
    Measured,
    Rate,
    Route,
    Sent,
    SentElsewhere,
    Tier,
    Tolerated,
    Verdict,
)
from canary.judge.batches import Successes
from canary.judge.spotcheck import MatrixPlace
from canary.outputs.live import FORGOTTEN_S, HEARTBEATS_KNOWN, HEARTBEATS_SHOWN, LATENCIES_MAX, LiveState
from tests.outputs.console.live_events import attached, canary, leak, outcome
from tests.outputs.records import (
    FAR,
    NEAR,
    SENDER,
    WALL_OFFSET_S,
    alarm,
    deliveries,
    heartbeat,
    incident,
    incident_changed,
    labels,
    maintenance,
    settled,
    with_counts,
)

CELL = MatrixPlace("us-east", "us-east-1", "us-east", "us-east-2")


def tier_of(state, shard):
    return Tier.PAGE if state.text_incidents(shard) else state.tiers.get(shard, Tier.OK)


def state_of(*events):
    state = LiveState("demo", WALL_OFFSET_S)
    for event in with_counts(*events):
        state.observe(event)
    return state


def test_a_rate_counts_the_missing_ones_among_the_last_heartbeats():
    state = state_of(*(outcome(seq, Live.MISSED if seq % 2 else Live.ARRIVED) for seq in range(11)))
    assert (state.rates(), state.cells()) == ({CELL: Rate(2, 5)}, {CELL: 0.6})


def test_a_receiver_that_moved_to_another_node_counts_only_there():
    moved = replace(
        outcome(2), labels=replace(outcome(2).labels, receiver=End("us-east", "us-east-3", "good-1"))
    )
    there = attached("us-east", 2, "us-east", at=1.5)
    state = state_of(outcome(1, Live.MISSED, at=1.0), replace(there, node="us-east-3"), moved)
    assert state.rates() == {CELL._replace(receiver_node="us-east-3"): Rate(0, 1)}


def test_a_sender_that_moved_to_another_node_counts_there_from_then_on():
    moved = replace(
        outcome(2), labels=replace(outcome(2).labels, sender=End("us-east", "us-east-3", "good-1"))
    )
    state = state_of(outcome(1, Live.MISSED), moved)
    assert state.rates() == {CELL: Rate(1, 1), CELL._replace(sender_node="us-east-3"): Rate(0, 1)}


def test_a_route_without_heartbeats_is_forgotten_after_two_minutes_and_counts_again_later():
    state = state_of(outcome(1, at=1.0), Sent(heartbeat(2, 121.0), 121.0))
    assert state.rates() == {CELL: Rate(0, 1)}
    state.observe(Sent(heartbeat(3, 121.1), 121.1))
    assert state.rates() == {}
    state.observe(outcome(200))
    assert state.rates() == {CELL: Rate(0, 1)}
    state.observe(outcome(199))  # an event that is reported late does not set the time back
    assert (state.now, state.wall) == (200.1, WALL_OFFSET_S + 200.1)


def test_the_last_node_of_a_canary_is_kept_when_its_session_ends():
    name = canary("us-east", 2, "us-east")
    state = state_of(
        outcome(1), Attached(name, 2.0, "us-east-2", "good-1", "c"), Detached(name, 3.0, "closed")
    )
    assert (state.sessions, state.last_nodes) == ({name: None}, {name: "us-east-2"})
    assert state.rates() == {CELL: None}


def test_the_latency_from_another_agent_counts_from_the_estimated_time_and_has_its_error():
    """The latency of an outcome counts from the latest time at which the heartbeat can have been due."""
    elsewhere = SentElsewhere(
        replace(heartbeat(1, 100.0), sender=outcome(1).route.sender), 100.1, 100.04, 0.04
    )
    exact = SentElsewhere(heartbeat(1, 100.0), 100.1, 100.0, 0.0)  # of a third agent
    state = state_of(elsewhere, exact, replace(outcome(1), latency_s=0.06))
    assert [*state.latencies["us-east", True]] == [pytest.approx(0.1)]
    assert state.latency_errors == {"us-east": 0.04}


def test_an_excused_heartbeat_leaves_the_reach_as_if_it_had_not_been_sent():
    """Most are excused before they count, and some after they were overdue."""
    excused = [outcome(2, Live.EXCUSED), outcome(3, Live.OVERDUE), outcome(3, Live.EXCUSED)]
    excused.append(outcome(4, Live.EXPECTED))  # nothing is known of this one yet
    state = state_of(outcome(1), *excused)
    assert (state.reach(), state.reach_trends["us-east"].ratio(state.now)) == (1.0, 1.0)
    assert state.rates() == {CELL: Rate(0, 1)}
    for live, missed in ((Live.OVERDUE, 1), (Live.ARRIVED, 0)):
        state.observe(outcome(5, live))
        assert state.rates() == {CELL: Rate(missed, 2)}


def test_a_heartbeat_that_was_sent_early_does_not_make_its_latency_shorter():
    elsewhere = SentElsewhere(heartbeat(1, 100.0), 100.1, 99.96, 0.04)
    state = state_of(elsewhere, replace(outcome(1), latency_s=0.06))
    assert [*state.latencies["us-east", True]] == [0.06]


@pytest.mark.parametrize("elsewhere", [[], [SentElsewhere(heartbeat(), 100.5, 100.125, 0.04)]])
def test_a_heartbeat_that_arrived_everywhere_counts_like_one_event_for_each_receiver(elsewhere):
    """The judge joins these events, so nearly all deliveries are counted in this way."""
    joined, separate = state_of(*elsewhere), state_of(*elsewhere)
    late = None
    for seq in range(1, 14):
        of = heartbeat(seq, 99.75)
        node = "us-east-2" if seq < 3 else "us-east-3"  # the receivers have moved before the third one
        away = replace(settled(of, FAR, latency_s=0.75), labels=labels(node, "singapore"))
        receivers = away, settled(of, latency_s=0.5), replace(away, route=Route(SENDER, SENDER))
        together = deliveries(of, *receivers, began_at=100.0)
        if seq == 5:
            late = together.arrivals.outcome(0)
            events, together = [replace(late, live=Live.OVERDUE)], replace(together, places=[2, 1])
        else:
            events = [late] if seq == 13 else []
        for event in events:
            joined.observe(event)
            separate.observe(event)
        joined.observe_deliveries(together)
        for one in together.events():
            separate.observe(one)
        assert joined.rates() == separate.rates()
        assert any(rate.missed for rate in joined.rates().values()) == (5 <= seq < 10)
    for part in ("now", "homes", "latencies", "latency_trends"):
        assert getattr(joined, part) == getattr(separate, part)
    assert [*joined.latencies["us-east", True]] == [0.375 if elsewhere else 0.25] * 13
    assert [*joined.latencies["us-east", False]] == [0.625 if elsewhere else 0.5] * 26


def test_successful_tests_count_like_one_event_for_each():
    joined, separate = state_of(leak(1, True)), state_of(leak(1, True))
    route = leak(1, True).route
    for aspect in (Aspect.LEAK, Aspect.SEND):
        others = Route(SENDER, NEAR), Route(SENDER, FAR)
        successes = Successes(aspect, 2.0, 2.5, None, others, (labels("us-east-2"),) * 2)
        joined.observe_successes(successes)
        for one in successes.events():
            separate.observe(one)
    assert joined == separate
    assert (joined.leaked("us-east"), joined.outsiders) == (
        pytest.approx(1 / 3),
        {"us-east": {route.receiver, NEAR, FAR}},
    )


def test_memory_is_bounded_on_a_route_that_never_changes():
    count = LATENCIES_MAX + 100
    state = state_of(*(replace(outcome(seq), latency_s=float(seq)) for seq in range(count)))
    (track,) = state._latest.values()
    assert len(track._arrived) == HEARTBEATS_SHOWN
    assert list(state.latencies["us-east", True]) == list(range(100, count))
    for seq in range(1000, 1200):
        state.observe(outcome(seq, Live.OVERDUE))
    assert len(track._arrived) == HEARTBEATS_KNOWN, "each is reported again at its deadline"


def test_memory_is_bounded_although_node_names_change_and_the_screen_is_not_drawn():
    state = state_of()
    for seq in range(0, 100_000, 20):
        one = outcome(seq)
        node = replace(one.labels.receiver, node=f"pod-{seq}")
        state.observe(replace(one, labels=replace(one.labels, receiver=node)))
        state.observe(Sent(heartbeat(seq, float(seq)), float(seq)))
    assert state.sent == 5000
    assert len(state._tracks) < 2 * FORGOTTEN_S / 20 + 200


def test_each_shard_has_a_state_a_reach_and_latencies_of_its_own():
    elsewhere = outcome(1, shard="eu")
    paris = replace(elsewhere.labels.sender, region="paris")
    state = state_of(
        replace(elsewhere, labels=replace(elsewhere.labels, sender=paris, receiver=paris)),
        outcome(1),
        outcome(1, region="singapore"),
        outcome(1, Live.MISSED, shard="singapore"),
        incident_changed(),
        replace(alarm(Tier.SUSPECT), shard="singapore"),
    )
    assert state.tier is state_of(incident_changed()).tier is Tier.PAGE
    shards = ("us-east", "singapore", "eu")
    assert [tier_of(state, shard) for shard in shards] == [Tier.PAGE, Tier.SUSPECT, Tier.OK]
    assert [state.reach_trends[shard].ratio(10.0) for shard in shards[:2]] == [1.0, 0.0]
    latencies = {key: list(found) for key, found in state.latencies.items()}
    assert latencies == {
        ("eu", True): [0.004],
        ("us-east", True): [0.004],
        ("us-east", False): [0.187],
        ("singapore", True): [],
    }
    assert state.homes == {"eu": "paris", "us-east": "us-east", "singapore": "singapore"}
    wider = incident_changed(Change.UPDATED)
    state.observe(replace(wider, incident=replace(wider.incident, shards=("us-east", "eu"))))
    assert tier_of(state, "eu") is Tier.PAGE
    second = replace(incident(name="i2"), shards=("singapore",))
    state.observe(replace(incident_changed(), incident=second))
    assert tier_of(state, "singapore") is Tier.PAGE
    state.observe(incident_changed(Change.RESOLVED))
    assert list(state.incidents) == ["i2"]
    state.observe(replace(incident_changed(Change.RESOLVED), incident=incident(resolved=True, name="i2")))
    assert (tier_of(state, "us-east"), state.tier) == (Tier.OK, Tier.SUSPECT)
    state.observe(alarm(Tier.OK, Tier.PAGE))
    assert state.tier is Tier.SUSPECT
    state.observe(replace(alarm(Tier.OK), shard="singapore"))
    assert state.tier is Tier.OK
    state.observe(alarm(Tier.SUSPECT))
    assert state.tier is Tier.SUSPECT


def test_builds_leaks_blindness_and_the_learned_loss_are_the_latest():
    blind = Blind(5.0, 1.0, "no network", over=False)
    state = state_of(
        attached("us-east", 1, "us-east", at=1.0, build="old"),
        Acked(heartbeat().id, 1.5, "us-east-2", "good-1"),
        attached("us-east", 1, "us-east", at=2.0, build="new"),
        attached("us-east", 1, "us-east", at=2.5, build="new"),
        Tolerated("us-east", 0.5, 1, 2, 2.9),
        Tolerated("us-east", 0.25, 1, 4, 3.0),
        *(leak(seq, failed) for seq, failed in ((1, True), (2, False), (3, False), (4, False))),
        blind,
    )
    assert state.builds == {"us-east-1": "new", "us-east-2": "good-1"}
    assert state.build_changed_at == {"us-east-1": 2.0}
    assert (state.tolerated, state.leaked("us-east"), state.blind) == ({"us-east": 0.25}, 0.25, blind)
    state.observe(maintenance(at=7.0))
    assert list(state.maintenance.values()) == [maintenance().window]
    wrong = ClockWrong(8.0, 1.0, "3 s ahead", over=False)
    state.observe(wrong)
    assert state.clock == wrong
    for event in (blind, wrong):
        state.observe(replace(event, at=9.0, over=True))
    assert (state.blind, state.clock) == (None, None)


def test_a_blind_agent_has_no_current_availability():
    group = DeliveryGroup(*["us-east"] * len(DeliveryGroup.__annotations__))
    state = state_of(Measured(5.0, 1.0, (Counted(4.0, group, Availability(arrived=9)),), ()))
    state.observe(Blind(5.0, 1.0, "the agent stalls", over=False))
    assert state.reach() is None
    state.observe(Blind(6.0, 1.0, "the agent stalls", over=True))
    assert state.reach() == 1


@pytest.mark.parametrize(
    ("verdict", "expected"), [(Verdict.REJECTED, [0.0]), (Verdict.UNACKED, [0.0]), (Verdict.VOID, [])]
)
def test_a_node_that_accepts_no_send_has_a_figure_unless_canary_is_at_fault(verdict, expected):
    state = state_of(*(settled(heartbeat(seq), FAR, verdict, None) for seq in range(3)))
    assert list(state.cells().values()) == expected

"""Each event returns the record of its trial before and after the event."""

import pytest

from canary.events import (
    Aspect,
    CanaryName,
    End,
    HeartbeatId,
    Kind,
    Labels,
    Live,
    Outcome,
    Route,
    Trial,
)
from canary.judge.record.history import TrialHistory
from canary.judge.record.trial_record import TrialRecord

ANN, BEN = CanaryName("ann"), CanaryName("ben")
ROUTE = Route(ANN, BEN)
HERE = Labels("s", End("us", "n1", "b1", ANN), End("us", "n2", "b1", BEN))
THERE = Labels("s", End("us", "n1", "b1", ANN), End("us", "n3", "b1", BEN))


def outcome(number: int, live: Live) -> Outcome:
    return Outcome(HeartbeatId(f"e.ann.{number}"), ROUTE, live, float(number), float(number), None, HERE)


def trial(number: int, aspect: Aspect, failed: Kind | None, labels: Labels = HERE, reason: str = "") -> Trial:
    at = float(number)
    return Trial(aspect, failed, ROUTE, at, at, labels, HeartbeatId(f"e.ann.{number}"), reason)


def test_each_change_of_a_heartbeat_comes_with_its_previous_record():
    past = TrialHistory()
    _, before, after = past.add(outcome(1, Live.EXPECTED))
    assert (before, after.over, after.shows(Kind.UNDELIVERED)) == (None, False, None)
    _, before, overdue = past.add(outcome(1, Live.OVERDUE))
    assert (before, overdue.over, overdue.shows(Kind.UNDELIVERED)) == (after, False, True)
    aspect, before, arrived = past.add(outcome(1, Live.ARRIVED))
    assert (aspect, before) == (Aspect.LIVE, overdue)
    assert (arrived.over, arrived.shows(Kind.UNDELIVERED)) == (True, False)
    assert list(past.of(Aspect.LIVE)) == [arrived]


@pytest.mark.parametrize("first", [True, False], ids=["fault first", "arrival first"])
def test_the_fault_of_an_arrival_is_added_to_the_record_of_its_heartbeat(first: bool):
    past = TrialHistory()
    past.add(outcome(1, Live.EXPECTED))
    events = [
        lambda: past.add(trial(1, Aspect.ARRIVAL, Kind.CORRUPTED, THERE)),
        lambda: past.add(outcome(1, Live.ARRIVED)),
    ]
    for add in events if first else reversed(events):
        add()
    (passage,) = past.of(Aspect.LIVE)
    assert (passage.shows(Kind.CORRUPTED), passage.shows(Kind.DUPLICATED)) == (True, False)
    assert passage.shows(Kind.UNDELIVERED) is False
    assert passage.labels == (HERE if first else THERE)


def test_a_heartbeat_that_did_not_arrive_is_no_evidence_about_late_arrivals():
    past = TrialHistory()
    _, _, missed = past.add(outcome(1, Live.MISSED))
    _, _, excused = past.add(outcome(2, Live.EXCUSED))
    assert missed.shows(Kind.LATE) is excused.shows(Kind.LATE) is None
    assert (missed.shows(Kind.UNMEASURED), excused.shows(Kind.UNMEASURED)) == (False, True)
    assert excused.shows(Kind.UNDELIVERED) is None


def test_a_lookup_that_is_stale_and_then_lost_has_one_record():
    past = TrialHistory()
    _, _, stale = past.add(trial(1, Aspect.LOOK, Kind.STALE))
    assert (stale.shows(Kind.STALE), stale.shows(Kind.LOST)) == (True, None)
    _, before, lost = past.add(trial(1, Aspect.LOOK, Kind.LOST, reason="not there"))
    assert (before, lost.failed[Kind.LOST]) == (stale, "not there")
    assert lost.shows(Kind.STALE) is lost.shows(Kind.LOST) is True
    _, before, fresh = past.add(trial(1, Aspect.LOOK, None))  # of the other oracle
    assert (before, fresh.shows(Kind.LOST)) == (None, False)


def test_each_send_has_a_record_of_its_own():
    past = TrialHistory()
    for _ in range(2):
        _, before, refused = past.add(trial(1, Aspect.SEND, Kind.REJECTED, reason="403"))
        assert (before, refused.failed) == (None, {Kind.REJECTED: "403"})
    assert len(list(past.of(Aspect.SEND))) == 2


def test_the_oldest_records_are_dropped_once_they_are_final():
    memory = TrialHistory(kept=3)
    for number in range(6):
        memory.add(outcome(number, Live.EXPECTED))
    assert len(list(memory.of(Aspect.LIVE))) == 6
    for number in range(6):
        memory.add(outcome(number, Live.ARRIVED))
    kept: list[TrialRecord] = list(memory.of(Aspect.LIVE))
    assert [tried.due_at for tried in kept] == [3.0, 4.0, 5.0]


def test_postponed_events_give_the_same_records():
    events = [
        outcome(1, Live.EXPECTED),
        outcome(2, Live.EXPECTED),
        trial(1, Aspect.SEND, None),
        trial(1, Aspect.ARRIVAL, Kind.CORRUPTED, THERE),
        outcome(1, Live.ARRIVED),
        trial(1, Aspect.LOOK, Kind.STALE),
        trial(1, Aspect.LOOK, Kind.LOST),
        outcome(2, Live.MISSED),
    ]
    for postponed in (0, 3, 4, len(events)):
        past = TrialHistory()
        for number, event in enumerate(events):
            if number < postponed:
                past.postpone(event)
            elif isinstance(event, Outcome):
                past.add(event)
            else:
                past.add(event)
        arrived, missed = past.of(Aspect.LIVE)
        assert (arrived.live, arrived.failed, arrived.labels) == (Live.ARRIVED, {Kind.CORRUPTED: ""}, HERE)
        assert (missed.live, missed.failed, missed.labels) == (Live.MISSED, {}, HERE)
        assert [one.live for one in past.of(Aspect.SEND)] == [None]
        assert [set(one.failed) for one in past.of(Aspect.LOOK)] == [{Kind.STALE, Kind.LOST}]


def test_recent_records_are_returned_in_order():
    memory = TrialHistory()
    for number in range(100):
        memory.add(outcome(number, Live.ARRIVED))
    assert [one.due_at for one in memory.since(Aspect.LIVE, 97.0)] == [97.0, 98.0, 99.0]
    assert memory.since(Aspect.SEND, 0.0) == []

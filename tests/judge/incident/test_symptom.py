"""The parts of a symptom: its recovery and the results of lookups.

Symptoms as a whole are tested in tests/judge/incident/test_incident.py.
"""

from collections.abc import Iterator
from itertools import count

import pytest
from msgspec.structs import replace

from canary.config import Detection
from canary.events import (
    Alarm,
    CanaryName,
    End,
    HeartbeatId,
    Incident,
    IncidentId,
    Kind,
    Labels,
    Live,
    Oracle,
    Rate,
    Route,
    Scope,
    Tier,
    Verdict,
)
from canary.judge.incident.symptoms.count import first_symptom
from canary.judge.incident.symptoms.counts import MISSING_MAX, Exclusion
from canary.judge.incident.symptoms.naming import LookupResults, SymptomSummary
from canary.judge.incident.symptoms.recovery import Recovery
from canary.judge.incident.symptoms.tally import DecidingTrials, new_tally
from canary.judge.record.trial_record import TrialRecord
from tests.outputs.records import heartbeat, settled

NOTHING = Rate(0, 0)
CARRIED = Incident(
    IncidentId("i"), Kind.UNDELIVERED, (), Scope((), NOTHING), (), 0.0, 0.0, None, NOTHING, NOTHING, (), ()
)
HOLD_S = 10.0


def recovery(loss: float, is_strict: bool = True) -> Recovery:
    return Recovery(0.001, loss, is_strict).after_alarm(
        Alarm("s", Tier.PAGE, Tier.SUSPECT, 100.0, 1e7, loss, 95.0, ())
    )


def once_over(one: Recovery, now: float) -> Recovery:
    """Add good trials until the failure is over."""
    for _ in range(10_000):
        one = one.after_success()
        if one.is_over(now, HOLD_S):
            return one
    raise AssertionError


# --- recovery -----------------------------------------------------------------------------------------------


def test_a_smaller_loss_needs_more_good_trials_to_be_refuted():
    assert [once_over(recovery(loss), 100.0 + HOLD_S).clean for loss in (0.9, 0.2, 0.02)] == [28, 138, 1722]


def test_half_a_minute_after_the_hold_time_fewer_good_trials_are_enough():
    assert [once_over(recovery(loss), 130.0 + HOLD_S).clean for loss in (1.0, 0.2, 0.02)] == [7, 44, 459]


def test_a_failure_is_not_over_before_the_hold_time_regardless_of_the_good_trials():
    assert not once_over(recovery(0.9), 100.0 + HOLD_S).is_over(100.0 + HOLD_S - 0.01, HOLD_S)


def test_a_failed_trial_resets_the_evidence_and_the_quiet_time():
    one = once_over(recovery(0.9), 100.0 + HOLD_S).after_failure().quiet_from(205.0)
    assert (one.clean, one.is_over(300.0, HOLD_S)) == (0, False)
    assert not once_over(one, 300.0).is_over(214.0, HOLD_S)


def test_without_strict_only_several_failed_trials_reset_the_quiet_time():
    one = once_over(recovery(0.9, is_strict=False), 100.0 + HOLD_S)
    one = once_over(one.after_failure().quiet_from(115.0), 120.0)
    assert one.clean < 28
    for _ in range(3):
        one = one.after_failure().quiet_from(212.0)
    assert not once_over(one, 213.0 + HOLD_S).is_over(213.0, HOLD_S)


def test_a_success_that_turns_out_to_fail_counts_once():
    one = recovery(0.9).after_success().after_success().after_failure(was_clean=True)
    assert (one.failures, one.trials, one.clean) == (1, 2, 0)


# --- lookups ------------------------------------------------------------------------------------------------


def names() -> Iterator[HeartbeatId]:
    return (HeartbeatId(f"e.ann.{number}") for number in count())


@pytest.mark.parametrize(
    ("stored", "replayed", "kind"),
    [
        ([False, False, True], [True, True, True], Kind.LOST),
        ([True, True, False], [False, False, True], Kind.UNREPLAYED),
        ([True, True, True], [True, True, True], Kind.UNDELIVERED),
        ([False, True], [False, True], Kind.UNDELIVERED),
    ],
)
def test_the_results_of_most_missing_heartbeats_decide_the_kind(
    stored: list[bool], replayed: list[bool], kind: Kind
):
    audit, missing = LookupResults(), dict[HeartbeatId, int]()
    for name, in_store, in_replay in zip(names(), stored, replayed, strict=False):
        missing[name] = 1
        audit.answer(name, Oracle.STORED, in_store)
        audit.answer(name, Oracle.REPLAYED, in_replay)
    audit.answer(HeartbeatId("e.ann.1000"), Oracle.STORED, False)  # this heartbeat is not missing
    said = audit.judge(missing, SymptomSummary(Kind.UNDELIVERED))
    assert said == (
        kind,
        Rate(stored.count(False), len(stored)),
        Rate(replayed.count(False), len(replayed)),
    )


def test_the_results_of_an_earlier_run_are_added():
    audit, name = LookupResults(), HeartbeatId("e.ann.1")
    carried = SymptomSummary(Kind.LOST, stored=Rate(5, 5))
    assert audit.judge({}, carried) == (Kind.LOST, Rate(5, 5), NOTHING)
    audit.answer(name, Oracle.STORED, True)
    assert audit.judge({name: 1}, carried)[1] == Rate(5, 6)


def test_if_most_missing_heartbeats_arrived_late_the_kind_is_late():
    audit, missing = LookupResults(), dict[HeartbeatId, int]()
    for number in range(3):
        beat = heartbeat(seq=number)
        missing[beat.id] = 1
        audit.settle(settled(beat, verdict=Verdict.LATE if number else Verdict.UNDELIVERED))
    audit.settle(settled(heartbeat(seq=9), verdict=Verdict.DETACHED))  # not a failure of the shard
    assert audit.judge(missing, SymptomSummary(Kind.UNDELIVERED))[0] is Kind.LATE


def test_the_oldest_results_are_forgotten_at_the_limit():
    audit = LookupResults()
    for name, _ in zip(names(), range(3 * MISSING_MAX), strict=False):
        audit.answer(name, Oracle.STORED, True)
    assert len(audit.answers) == 2 * MISSING_MAX


def test_a_symptom_starts_with_the_reason_of_an_earlier_run():
    symptom = first_symptom(new_tally(Kind.UNDELIVERED, Detection(), 0.0), replace(CARRIED, reason="reset"))
    assert symptom.present.reason == "reset"
    assert not symptom.recovery.quiet_from(0.0).is_over(1000.0, HOLD_S)  # there was no trial since


@pytest.mark.parametrize("expected_on", ["n1", "n2"])
def test_in_the_place_of_another_incident_only_successes_count_for_the_recovery(expected_on):
    """Otherwise two incidents in one place never end.

    The node that accepts a heartbeat may be known only with its result.
    """
    route = Route(CanaryName("ann"), CanaryName("ben"))
    tally = new_tally(Kind.UNDELIVERED, Detection(), 0.0)
    tally.deciding = DecidingTrials(routes=frozenset([route]))
    tally.counts.exclude(IncidentId("other"), Exclusion(((("sender.node", "n2"),),)), ())
    for name, live in zip(names(), (Live.ARRIVED, Live.MISSED, Live.ARRIVED), strict=False):
        expected, settled_on = (
            Labels("s", End("r", node, "b"), End("r", "n3", "b")) for node in (expected_on, "n2")
        )
        before = TrialRecord(name, route, 1.0, expected, Live.EXPECTED)
        tally.note(None, before)
        tally.note(before, replace(before, labels=settled_on, live=live))
    assert tally.recovery.clean == 2


@pytest.mark.parametrize(
    ("missing", "appeared", "kind"), [(3, 1, Kind.UNREPLAYED), (0, 1, Kind.STALE), (1, 3, Kind.STALE)]
)
def test_first_lookups_are_stale_if_most_of_their_heartbeats_appear_later(missing, appeared, kind):
    route, end = Route(CanaryName("ann"), CanaryName("ben")), End("r", "n1", "b")
    lookups, trials = LookupResults(), []
    for name, has_appeared in zip(names(), [False] * missing + [True] * appeared, strict=False):
        lookups.answer(name, Oracle.STORED, True)
        lookups.answer(name, Oracle.REPLAYED, has_appeared)
        failed = {Kind.STALE: ""} if has_appeared else {Kind.STALE: "", Kind.UNREPLAYED: ""}
        trials.append(TrialRecord(name, route, 1.0, Labels("s", end, end), None, failed))
    assert lookups.name_stale(trials) is kind


def test_the_lookups_of_one_message_do_not_show_that_a_failure_has_stopped():
    lookups = Recovery(0.001, 1.0, trials_per_message=2).after_success().after_success()
    assert not lookups.has_stopped
    assert lookups.after_success().has_stopped


@pytest.mark.parametrize(("gaps", "has_stopped"), [(1, True), (50, False)])
def test_a_long_gap_is_no_end_of_a_partial_loss_that_has_had_many_gaps(gaps, has_stopped):
    """At a loss of 10 %, one of 200 gaps has 50 clean trials."""
    one = replace(recovery(0.1), known_failures=50)
    for failed in ([False] * 9 + [True]) * gaps + [False] * 50:
        one = one.after_failure() if failed else one.after_success()
    assert one.has_stopped is has_stopped


@pytest.mark.parametrize(("failures", "has_stopped"), [(4, False), (100, True)])
def test_a_rate_from_few_failures_needs_more_clean_trials(failures, has_stopped):
    one = replace(recovery(1 / 3), known_failures=failures)
    for _ in range(13):
        one = one.after_success()
    assert one.has_stopped is has_stopped


@pytest.mark.parametrize("trials_per_s", [1, 2])
def test_the_first_clean_trials_already_predict_the_end(trials_per_s):
    one, estimates = Recovery(0.001, 1.0).after_failure().quiet_from(0).paced(now := 5, is_regular=False), []
    while not one.is_over(now, hold_s=10):
        for _ in range(trials_per_s):
            one = one.after_success()
        one = one.paced(now := now + 1, is_regular=False)
        estimates.append(one.over_at(now, hold_s=10, period_s=1))
    assert estimates[1] == pytest.approx(now, abs=1)


def test_failures_that_become_known_between_clean_trials_do_not_raise_their_pace():
    one = Recovery(0.001, 1.0).after_failure().quiet_from(0)
    for now in range(1, 8):  # the last heartbeats of the faulty build reach their deadline
        one = one.after_failure().after_failure() if now < 6 else one
        one = one.after_success().paced(now, is_regular=False)
    estimate = one.over_at(now, hold_s=10, period_s=1)
    while not one.is_over(now, hold_s=10):
        one, now = one.after_success(), now + 1
    assert estimate == pytest.approx(now, abs=1)


def test_a_burst_of_clean_trials_does_not_predict_that_the_others_come_at_once():
    one = Recovery(0.001, 1.0).after_failure().quiet_from(0).after_success().after_success()
    assert 61 < one.paced(60, is_regular=False).over_at(60, hold_s=10, period_s=1) < 90

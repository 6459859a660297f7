"""Follows the course of an open failure: its one begin, its one end, and its phase.

The begin is the first failure of any symptom, and the end is the last, also in an earlier run of the agent.
`follow` reads the `PhaseSigns` from the symptoms, and `phases.py` has the table that turns them into the
phase. A failure after the incident has begun to recover is a *relapse*.

A failed trial has up to three times: when it was *due*, when the agent *gave up* waiting for it, and when its
result became known. A lookup can make the last one half a minute later than the first.
"""

from collections.abc import Sequence
from math import inf
from typing import NamedTuple

from msgspec import Struct

from canary.events import Aspect, FailureRecord, Kind, Phase, Recovering, Unobserved
from canary.judge.incident.course.phases import (
    FAILING,
    PAUSED,
    RECOVERING,
    RESOLVED,
    PhaseSigns,
    next_phase,
    phase_of,
)
from canary.judge.incident.course.unproven import Unproven
from canary.judge.incident.suspects import Rollback
from canary.judge.incident.symptoms.count import Symptom, Symptoms, last_failure_at
from canary.judge.incident.symptoms.recovery import ODDS_TO_RESOLVE, SPARSE_WAIT_S, STOPPED_S
from canary.judge.incident.symptoms.tests import FailureTests
from canary.judge.record.outline import Outline
from canary.judge.record.stalls import hide_end, hide_onset
from canary.judge.timeline import absences

END_TOGETHER_S = 10.0
"""Kinds of failure whose last failures are within this time have ended together."""

OUTAGE_GRACE_S = STOPPED_S
"""After an outage, a failed trial is no relapse if it was due within this time after `Course.recovered_at`.

Canaries return one by one, and the check of an account can hold back their trials."""

ANNOUNCED_ERROR_S = 5.0
"""The announced time of a resolution stays while the estimate is within this time of it, or within a tenth
of the time left."""

RARE_S = 60.0
"""Trials are *rare* if their period is longer than this, or if they are samples. They may take a quarter of
an hour to show that a failure has stopped. So after a rollback, one clean trial is enough for that, and the
resolution needs fewer too."""

UNTESTED_S = 900.0
"""If only a test is lacking that canary has not been able to make for so long, the incident is closed."""


class Course(Struct, frozen=True, gc=False):
    """The answer of `follow`. The fields that `FailureRecord` has too are explained there."""

    phase: Phase = FAILING
    reason: str = ""
    """Why it is in this phase."""
    onset_wall: float = inf
    last_failure_wall: float = -inf
    recovering: Recovering | None = None
    resolved_wall: float | None = None
    unobserved: Unobserved | None = None
    unreached_nodes: tuple[str, ...] = ()
    recovered_at: float = -inf
    """The begin of the clean time on which the last recovery was based. -inf if there was none."""
    known_at: float | None = None
    """When the last failure became known. None before the first pass of this run."""
    pauses_s: tuple[float, ...] = ()
    """The two longest times without a failure that ended in a relapse, the shorter one first."""
    has_had_outage: bool = False

    @staticmethod
    def carried_in(failure: FailureRecord) -> Course:
        """Return the course with which an earlier run has left a failure open."""
        return Course(
            phase=phase_of(failure),
            reason=failure.course_reason,
            onset_wall=failure.onset_wall,
            last_failure_wall=failure.last_failure_wall or failure.counted_wall,
            recovering=failure.recovering,
            unobserved=failure.unobserved,
            unreached_nodes=failure.unreached_nodes,
            has_had_outage=bool(failure.outages),
        )

    @property
    def is_failing(self) -> bool:
        """True if it is neither recovering nor resolved. It may be paused."""
        return self.phase in (FAILING, PAUSED)

    def is_continued_by(self, due_at: float, wall_offset_s: float) -> bool:
        """Return True if a failure that was due at this time is later than all so far, and so counts."""
        grace_s = OUTAGE_GRACE_S if self.has_had_outage else 0.0
        if self.phase is RECOVERING and due_at < self.recovered_at + grace_s:
            return False  # a late verdict about the time before the recovery
        return due_at + wall_offset_s > self.last_failure_wall


class _Judged(NamedTuple):
    """What the trials of one symptom show about its end."""

    symptom: Symptom
    has_paused: bool
    has_stopped: bool
    is_over: bool
    over_at: float


def follow(
    tests: FailureTests,
    symptoms: Symptoms,
    unproven: Unproven,
    rollback: Rollback,
    before: Course,
    now: float,
) -> Course:
    """Return the course after one more pass."""
    offset_s, last_at = tests.wall_offset_s, last_failure_at(symptoms)
    begin_at = min(symptom.begin_at for symptom in symptoms.values())
    if unproven.age_limit:  # its first breaks are too far apart for an alarm
        begin_at = min(begin_at, unproven.age_limit.first_at)
    onset_wall = min(tests.first.onset_wall, begin_at + offset_s)
    last_wall = max(last_at + offset_s, tests.carried_failure_wall, onset_wall)
    has_failed = before.is_continued_by(last_at, offset_s)
    known_at = now if has_failed or before.known_at is None else before.known_at
    pauses_s = before.pauses_s
    if has_failed and before.recovering:
        pauses_s = tuple(sorted([*pauses_s, last_wall - before.recovering.since_wall])[-2:])

    # The quiet time counts from when the last failure became known, not from when it was due.
    quiet_s = now - max(known_at, *(symptom.given_up_at for symptom in symptoms.values()))
    judged = [_judge(tests, symptom, unproven, rollback, now) for symptom in symptoms.values()]
    are_over = all(one.is_over for one in judged) and not unproven.lacking
    is_untestable = not are_over and now + offset_s >= last_wall + UNTESTED_S and _lacks_only_tests(judged)
    has_stopped = quiet_s >= _wait_s(pauses_s) and all(one.has_stopped for one in judged)
    signs = PhaseSigns(
        has_failed=has_failed,
        is_quiet=unproven.is_unseen or _is_quiet(judged, quiet_s, before.recovered_at),
        is_proven=has_stopped and not unproven.lacking and not unproven.awaited,
        is_over=(are_over or is_untestable) and not unproven.is_under_test,
    )
    phase = next_phase(before.phase, signs)

    recovering = None
    if phase is RECOVERING:
        over_at = max(tests.retest_ends_at, *(one.over_at for one in judged))
        recovering = Recovering(last_wall, _announced_wall(before, over_at, now, offset_s), rollback.gone)
    has_recovered = phase is RECOVERING and before.phase is not RECOVERING
    unobserved, unreached_nodes = _doubt(unproven, before, phase, signs, is_untestable)
    return Course(
        phase=phase,
        reason=_reason(phase, judged, unproven, is_untestable, now),
        onset_wall=onset_wall,
        last_failure_wall=last_wall,
        recovering=recovering,
        resolved_wall=now + offset_s if phase is RESOLVED else None,
        unobserved=unobserved,
        unreached_nodes=unreached_nodes,
        recovered_at=now - STOPPED_S if has_recovered else before.recovered_at,
        known_at=known_at,
        pauses_s=pauses_s,
        has_had_outage=unproven.has_had_outage,
    )


def _judge(
    tests: FailureTests, symptom: Symptom, unproven: Unproven, rollback: Rollback, now: float
) -> _Judged:
    recovery = symptom.recovery.anew() if symptom.alarm in unproven.tested_elsewhere else symptom.recovery
    # A rollback explains the end of a failure, so it need not stay away for longer than usual.
    hold_s = tests.detection.resolve_hold_s * 2.0 ** (0 if rollback.gone else tests.doublings)
    period_s = tests.period_s
    is_lenient = rollback.explains_end and (symptom.source is Aspect.LOOK or period_s > RARE_S)

    over_at = recovery.over_at(now, hold_s, period_s, is_lenient)
    if period_s > SPARSE_WAIT_S and tests.shared.has_extra_trials():
        # With a long period, the first clean trials are extra ones. Their quick pace does not last, so the
        # estimate is at least the wait that applies when trials are few.
        over_at = max(over_at, min(recovery.quiet_from_at, now) + hold_s + SPARSE_WAIT_S)
    has_stopped = recovery.clean > 0 if is_lenient else recovery.has_stopped
    return _Judged(
        symptom, recovery.has_paused, has_stopped, recovery.is_over(now, hold_s, is_lenient), over_at
    )


def _is_quiet(judged: Sequence[_Judged], quiet_s: float, recovered_at: float) -> bool:
    """Return True if the kinds that failed last have not shown for longer than chance explains."""
    symptoms = [one.symptom for one in judged]
    if any(symptom.is_refused for symptom in symptoms):
        return False
    last_at = max(symptom.last_failure_at for symptom in symptoms)
    # What looked like a relapse may have become another incident. The first failed trials of that one may
    # lack its labels, such as a new build, and so stay here. Only a failure after its onset is an own one.
    if recovered_at > -inf and any(symptom.ceded_at >= max(recovered_at, last_at) for symptom in symptoms):
        return True
    latest = (one for one in judged if one.symptom.last_failure_at >= last_at - END_TOGETHER_S)
    return quiet_s >= STOPPED_S and any(one.has_paused for one in latest)


def _lacks_only_tests(judged: Sequence[_Judged]) -> bool:
    """Return True if some kind of failure is over, and the others have had no test since they failed."""
    left = [one.symptom for one in judged if not one.is_over]
    return len(left) < len(judged) and not any(symptom.recovery.clean for symptom in left)


def _wait_s(pauses_s: Sequence[float]) -> float:
    """Return for how long no trial must fail before the incident can be recovering."""
    if len(pauses_s) < 2:  # one relapse may be a fix that did not hold
        return STOPPED_S
    # After two relapses, the failure comes and goes. The wait is then twice its second longest pause: 40 s
    # after pauses of 20 and 90 s.
    return max(STOPPED_S, 2 * pauses_s[0])


def _announced_wall(before: Course, over_at: float, now: float, wall_offset_s: float) -> float:
    """Return the time of the resolution that messages state. See `ANNOUNCED_ERROR_S`."""
    over_wall = over_at + wall_offset_s
    if before.recovering is None or before.recovering.resolves_wall < now + wall_offset_s:
        return over_wall
    announced_wall = before.recovering.resolves_wall
    is_near = abs(over_wall - announced_wall) <= max(ANNOUNCED_ERROR_S, (over_at - now) / 10)
    return announced_wall if is_near else over_wall


def _doubt(
    unproven: Unproven, before: Course, phase: Phase, signs: PhaseSigns, is_untestable: bool
) -> tuple[Unobserved | None, tuple[str, ...]]:
    """Return why the failure may go on for users, and the nodes that are no longer tested."""
    witnessed = unproven.witnessed
    if phase is not RESOLVED and not witnessed.is_conclusive:
        # It may still be failing. If nothing has failed in this run, the doubt of the last run stays.
        return (None, ()) if witnessed.has_failed else (before.unobserved, before.unreached_nodes)
    nodes = witnessed.unreached_nodes
    stays_recovered = before.phase is RECOVERING and phase in (RECOVERING, RESOLVED)
    if witnessed.doubt is None and (stays_recovered or (phase is RESOLVED and signs.is_proven)):
        nodes |= witnessed.untested_nodes  # until then, the next test may still reach them
    is_closed_untested = phase is RESOLVED and is_untestable
    return witnessed.doubt or (Unobserved.UNTESTED if is_closed_untested else None), tuple(sorted(nodes))


def _reason(
    phase: Phase, judged: Sequence[_Judged], unproven: Unproven, is_untestable: bool, now: float
) -> str:
    """Return why the incident is in this phase. Only that of the end has figures."""
    if phase is RECOVERING:
        return "each test that failed works again, and must do so for the hold time"
    if phase is FAILING:
        return "tests fail"
    if phase is PAUSED:
        too_few = [f"too few {one.symptom.noun} have worked since" for one in judged if not one.has_stopped]
        return (
            "; ".join(dict.fromkeys([*unproven.lacking, *unproven.awaited, *too_few])) or "it may fail again"
        )
    reasons = [_proof_text(one.symptom, now) for one in judged if one.is_over]
    if is_untestable:
        reasons += [f"no {one.symptom.noun} were tested since" for one in judged if not one.is_over]
        reasons += unproven.lacking
    return "; ".join([*reasons, *(unproven.witnessed.reasons if unproven.witnessed.doubt else ())])


def _proof_text(symptom: Symptom, now: float) -> str:
    """Return the sentence that says why one kind of failure is over."""
    recovery = symptom.recovery
    is_of_messages = symptom.alarm is Kind.UNDELIVERED
    failed, noun = ("missed", "messages") if is_of_messages else (symptom.alarm.value, symptom.noun)
    text = f"nothing {failed} on {len(symptom.routes)} routes for {now - recovery.quiet_from_at:.0f} s"
    text += f"; {recovery.clean} clean {noun}"
    if recovery.is_refuted:
        text += f" refute a loss of {recovery.rate_to_refute:.1%} by {ODDS_TO_RESOLVE:.0f} to 1"
    return text


class HiddenTimes(NamedTuple):
    """Whether a failure may have lasted longer than its trials show, because nothing was tested then."""

    may_be_older: bool
    may_have_ended_later: bool


def hidden_times(tests: FailureTests, outline: Outline, course: Course, before: HiddenTimes) -> HiddenTimes:
    """Return both marks. They stay, because old stalls are forgotten. A relapse clears that of the end."""
    stalls, offset_s = tests.shared.history.stalls, tests.wall_offset_s
    may_be_older = (
        before.may_be_older
        or hide_onset(stalls, outline.onset_wall - offset_s)
        or absences.were_just_reached(tests.shared.timeline, outline, tests.period_s)
    )
    if outline.ended_wall is None:
        return HiddenTimes(may_be_older, False)
    deadline_s = tests.shared.heartbeats.slowest(outline.shards).deadline_s
    is_end_hidden = hide_end(stalls, outline.ended_wall - offset_s, course.known_at or -inf, deadline_s)
    return HiddenTimes(may_be_older, before.may_have_ended_later or is_end_hidden)

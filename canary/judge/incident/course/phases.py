"""The phases of an incident: the table of their transitions, and the only code that writes one into a record.

An incident begins as failing. Nothing follows its resolution: a further failure is a new incident.

Journals, JSON and peers store a phase in three fields: `has_paused`, `recovering` and `resolved_wall`.
`phase_of` reads them, and `phase_fields` always gives all three. The judges of accounts and of tickets have
simpler rules than the table, and use the `as_` functions.
"""

from collections.abc import Callable, Collection, Sequence
from typing import Any, NamedTuple

from msgspec.structs import replace

from canary.events import FailureRecord, Phase, Recovering

FAILING, PAUSED, RECOVERING, RESOLVED = Phase
OPEN = (FAILING, PAUSED, RECOVERING)


class PhaseSigns(NamedTuple):
    """What the tests show at one pass."""

    has_failed: bool
    """A further test has failed. A late verdict about the time before a recovery does not count."""
    is_quiet: bool
    """The failure no longer shows, for whatever reason."""
    is_proven: bool
    """Each kind of failure has stopped, and everything that has failed has passed the same test since."""
    is_over: bool
    """That has lasted for the hold time, or nothing is left that canary could test."""


TRANSITIONS: tuple[tuple[Collection[Phase], Callable[[PhaseSigns], bool], Phase], ...] = (
    (OPEN, lambda signs: signs.is_over, RESOLVED),
    ([RECOVERING], lambda signs: not signs.has_failed, RECOVERING),
    (OPEN, lambda signs: signs.is_proven and not signs.has_failed, RECOVERING),
    (OPEN, lambda signs: signs.is_quiet, PAUSED),
    ([PAUSED], lambda signs: not signs.has_failed, PAUSED),
    (OPEN, lambda signs: True, FAILING),
)
"""The phase before, a condition, and the phase after. The first row that applies decides."""

RELAPSE = "phase: failing"
"""The reason of an update with which a pause or a recovery ends."""


def next_phase(before: Phase, signs: PhaseSigns) -> Phase:
    return next(after for phases, applies, after in TRANSITIONS if before in phases and applies(signs))


def phase_of(failure: FailureRecord) -> Phase:
    if failure.resolved_wall is not None:
        return RESOLVED
    if failure.recovering is not None:
        return RECOVERING
    return PAUSED if failure.has_paused else FAILING


def as_failing[Record: FailureRecord](failure: Record) -> Record:
    """Record that a further test has failed. A late verdict from before a recovery does not count."""
    assert failure.resolved_wall is None
    return _in_phase(failure, FAILING)


def as_recovering[Record: FailureRecord](failure: Record, recovering: Recovering) -> Record:
    """Record that tests succeed where they failed last, and nothing else on the shard may be failing."""
    assert failure.resolved_wall is None
    return _in_phase(failure, RECOVERING, recovering)


def as_resolved[Record: FailureRecord](failure: Record, wall: float) -> Record:
    """Record that it has stayed away long enough, or cannot be continued. An earlier resolution stays."""
    resolved_wall = failure.resolved_wall or wall
    failure = replace(failure, last_failure_wall=failure.last_failure_wall or resolved_wall)
    return _in_phase(failure, RESOLVED, resolved_wall=resolved_wall)


def in_joint_phase[Record: FailureRecord](failure: Record, records: Sequence[FailureRecord]) -> Record:
    """Return `failure` in the earliest phase among the `records` of its functions or agents.

    So it is failing while any of them is, and resolved when all are.
    """
    phases_in_order = list(Phase)
    phase = min((phase_of(record) for record in records), key=phases_in_order.index)
    resolved_wall = max(record.resolved_wall or 0.0 for record in records)
    return _in_phase(failure, phase, _joint_recovery(records), resolved_wall)


def _joint_recovery(records: Sequence[FailureRecord]) -> Recovering | None:
    states = [record.recovering for record in records if record.recovering]
    if not states:
        return None
    last_wall = max(record.last_failure_wall or 0.0 for record in records)
    gone_builds: set[str] = set()
    for state in states:
        gone_builds.update(state.gone_builds)
    return Recovering(
        since_wall=max(last_wall, *(state.since_wall for state in states)),
        resolves_wall=max(state.resolves_wall for state in states),
        gone_builds=tuple(sorted(gone_builds)),
    )


def with_course[Record: FailureRecord](failure: Record, records: Sequence[FailureRecord]) -> Record:
    """Return `failure` with the joint phase of `records`, and their times from first to last.

    The records are those of one incident's functions, or of the agents that see it.
    """
    joint = in_joint_phase(failure, records)
    doubts = [record.unobserved for record in records if record.unobserved]
    # The record that has kept the incident in its phase, or that has ended last, gives the reason.
    deciding = max(
        records, key=lambda record: (phase_of(record) is phase_of(joint), record.resolved_wall or 0.0)
    )
    return replace(
        joint,
        unobserved=doubts[0] if doubts and joint.has_stopped else None,
        course_reason=deciding.course_reason,
        onset_wall=min(record.onset_wall for record in records),
        opened_wall=min(record.opened_wall for record in records),
        last_failure_wall=max(record.last_failure_wall or 0.0 for record in records) or None,
    )


def phase_fields(phase: Phase, recovering: Recovering | None, resolved_wall: float | None) -> dict[str, Any]:
    """Return the three fields of a record that store its phase."""
    return {
        "has_paused": phase is PAUSED,
        "recovering": recovering if phase is RECOVERING else None,
        "resolved_wall": resolved_wall if phase is RESOLVED else None,
    }


def _in_phase[Record: FailureRecord](
    failure: Record, phase: Phase, recovering: Recovering | None = None, resolved_wall: float | None = None
) -> Record:
    reason = failure.course_reason if phase is phase_of(failure) else ""
    return replace(failure, course_reason=reason, **phase_fields(phase, recovering, resolved_wall))

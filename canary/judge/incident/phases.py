"""The transitions between the phases of an incident, and the only code that writes a phase.

A judge passes what it has found, and `TRANSITIONS` decides what follows:

    incident = after_finding(incident, Unseen())    # a failing one is now paused; a recovering one stays so

Journals, JSON and the peers of released versions store a phase in three fields: `has_paused`, `recovering`
and `resolved_wall`. `phase_of` reads them, and `_in_phase` always writes all three.
"""

from collections.abc import Sequence

from msgspec import Struct
from msgspec.structs import replace

from canary.events import AnyRecord, FailureRecord, Phase, Recovering


class Failed(Struct, frozen=True):
    """A further test has failed. A late verdict about the time before a recovery does not count."""


class Unseen(Struct, frozen=True):
    """No test fails any more, but too few were made where it has failed, or something else may be failing."""


class Stopped(Struct, frozen=True):
    """Tests succeed where they failed last, and nothing else on the shard may be failing."""

    recovering: Recovering


class Ended(Struct, frozen=True):
    """The failure has stayed away long enough, or a restarted agent cannot continue the incident."""

    wall: float


Finding = Failed | Unseen | Stopped | Ended

TRANSITIONS: dict[tuple[Phase, type[Finding]], Phase] = {
    (Phase.FAILING, Failed): Phase.FAILING,
    (Phase.FAILING, Unseen): Phase.PAUSED,
    (Phase.FAILING, Stopped): Phase.RECOVERING,
    (Phase.FAILING, Ended): Phase.RESOLVED,
    (Phase.PAUSED, Failed): Phase.FAILING,
    (Phase.PAUSED, Unseen): Phase.PAUSED,
    (Phase.PAUSED, Stopped): Phase.RECOVERING,
    (Phase.PAUSED, Ended): Phase.RESOLVED,
    (Phase.RECOVERING, Failed): Phase.FAILING,
    (Phase.RECOVERING, Unseen): Phase.RECOVERING,
    (Phase.RECOVERING, Stopped): Phase.RECOVERING,
    (Phase.RECOVERING, Ended): Phase.RESOLVED,
}
"""An incident begins as failing. Nothing follows its resolution: a further failure is a new incident."""


def phase_of(failure: FailureRecord) -> Phase:
    if failure.resolved_wall is not None:
        return Phase.RESOLVED
    if failure.recovering is not None:
        return Phase.RECOVERING
    return Phase.PAUSED if failure.has_paused else Phase.FAILING


def after_finding(failure: AnyRecord, finding: Finding) -> AnyRecord:
    """Return `failure` in the phase that follows. Raises KeyError if `TRANSITIONS` has no such row."""
    phase = TRANSITIONS[phase_of(failure), type(finding)]
    recovering = finding.recovering if isinstance(finding, Stopped) else failure.recovering
    return _in_phase(failure, phase, recovering, finding.wall if isinstance(finding, Ended) else None)


def in_joint_phase(failure: AnyRecord, records: Sequence[FailureRecord]) -> AnyRecord:
    """Return `failure` in the earliest phase among the `records` of its functions or agents.

    So it is failing while any of them is, and resolved when all are.
    """
    phase = min(map(phase_of, records), key=list(Phase).index)
    resolved_wall = max(record.resolved_wall or 0.0 for record in records)
    return _in_phase(failure, phase, _joint_recovery(records), resolved_wall)


def _joint_recovery(records: Sequence[FailureRecord]) -> Recovering | None:
    states = [record.recovering for record in records if record.recovering]
    if not states:
        return None
    last_wall = max(record.last_failure_wall or 0.0 for record in records)
    return Recovering(
        since_wall=max(last_wall, *(state.since_wall for state in states)),
        resolves_wall=max(state.resolves_wall for state in states),
        gone_builds=tuple(sorted({build for state in states for build in state.gone_builds})),
    )


def _in_phase(
    failure: AnyRecord, phase: Phase, recovering: Recovering | None, resolved_wall: float | None
) -> AnyRecord:
    return replace(
        failure,
        has_paused=phase is Phase.PAUSED,
        recovering=recovering if phase is Phase.RECOVERING else None,
        resolved_wall=resolved_wall if phase is Phase.RESOLVED else None,
    )

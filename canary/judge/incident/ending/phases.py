"""The transitions between the phases of an incident, and the only code that writes a phase.

An incident begins as failing. Nothing follows its resolution: a further failure is a new incident.

Journals, JSON and peers store a phase in three fields: `has_paused`, `recovering`
and `resolved_wall`. `phase_of` reads them, and `_in_phase` always writes all three.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from canary.events import AnyRecord, FailureRecord, Phase, Recovering


def phase_of(failure: FailureRecord) -> Phase:
    if failure.resolved_wall is not None:
        return Phase.RESOLVED
    if failure.recovering is not None:
        return Phase.RECOVERING
    return Phase.PAUSED if failure.has_paused else Phase.FAILING


def as_failing(failure: AnyRecord) -> AnyRecord:
    """Record that a further test has failed. A late verdict from before a recovery does not count."""
    assert failure.resolved_wall is None
    return _in_phase(failure, Phase.FAILING)


def as_paused(failure: AnyRecord) -> AnyRecord:
    """Record that no test fails any more, although that shows no repair. A recovering one stays so."""
    return _in_phase(failure, Phase.PAUSED) if failure.is_failing else failure


def as_recovering(failure: AnyRecord, recovering: Recovering) -> AnyRecord:
    """Record that tests succeed where they failed last, and nothing else on the shard may be failing."""
    assert failure.resolved_wall is None
    return _in_phase(failure, Phase.RECOVERING, recovering)


def as_resolved(failure: AnyRecord, wall: float) -> AnyRecord:
    """Record that it has stayed away long enough, or cannot be continued. An earlier resolution stays."""
    resolved_wall = failure.resolved_wall or wall
    failure = replace(failure, last_failure_wall=failure.last_failure_wall or resolved_wall)
    return _in_phase(failure, Phase.RESOLVED, resolved_wall=resolved_wall)


def in_joint_phase(failure: AnyRecord, records: Sequence[FailureRecord]) -> AnyRecord:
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


def _in_phase(
    failure: AnyRecord, phase: Phase, recovering: Recovering | None = None, resolved_wall: float | None = None
) -> AnyRecord:
    return replace(
        failure,
        has_paused=phase is Phase.PAUSED,
        recovering=recovering if phase is Phase.RECOVERING else None,
        resolved_wall=resolved_wall if phase is Phase.RESOLVED else None,
    )

"""Scores the plays of the fault catalogue, and counts them in a confusion matrix.

The matrix has injected faults against reported ones.
This module is pure: the fleet's reports and the cluster's own log go in, scores come out. A page is false if
its incident opens while no fault is active (before the first effect of the fault, or after its healing), or
on a shard that the fault does not touch.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

import msgspec

from canary.events import Incident, IncidentChanged, IncidentId, Kind
from canary.rehearsal.catalogue import ExpectedIncident, InjectedFault
from canary.rehearsal.duration import duration_failures, reported_duration_s, true_duration_s
from canary.rehearsal.score import explanations
from canary.rehearsal.truth import GroundTruth

RESOLVED_WITHIN_S = 300.0
"""Maximum time from healing to the resolved incident.

To refute a loss of 5 % takes 550 delivered messages, which is three minutes on a shard with three senders. It
can take longer if the measured loss was by chance below the true one.
"""

NOTHING = "nothing"
"""Column of the confusion matrix: no incident was reported."""
HEALTHY = "healthy"
"""Row of the confusion matrix: the periods without an active fault."""


@dataclass(frozen=True, slots=True)
class PlayRecord:
    """The rehearsal of one fault: the time of each step, and the incidents that were reported.

    The times are Unix times, or None for a step that was not reached.
    """

    fault: InjectedFault
    began: float
    """The fleet was attached, and the period without a fault began."""
    broken: float | None
    """The first step of the fault was ordered."""
    healed: float | None
    """Healing was ordered. An incident that opens later is false."""
    ended: float
    changes: tuple[IncidentChanged, ...]
    heartbeats: int
    trouble: str = ""
    """Why the play could not be completed; empty if it was."""
    busy: str = ""
    """How a busy machine kept canary from working during the play; empty if it did not."""
    period_s: float = 1.0
    """That of the heartbeats."""


class FaultScore(msgspec.Struct, frozen=True):
    """The result of a test with one injected fault: what the agent reported, and what was expected.

    Fields that end in `_after_s` are seconds since the fault's first effect, except `resolved_after_s`, which
    counts from the end of the fault.
    """

    fault: str
    expected: str
    """The expected kind of incident, or `nothing`."""
    said: str
    """The reported kind of incident, or `nothing`."""
    also: list[str]
    """Further kinds of failure in the same incident."""
    scope_expected: str
    scope_said: list[str]
    reason: str
    flagged_after_s: float | None
    flagged_within_s: float | None
    """The limit for `flagged_after_s`."""
    resolved_after_s: float | None
    healthy_s: float
    """Time without an active fault and without an open incident."""
    false_pages: list[str]
    """One line for each false page, with its kind, shards and scope."""
    heartbeats: int
    took_s: float
    failures: list[str]
    """What was not as expected, one sentence each."""
    inconclusive: str = ""
    """Why the failures say nothing about canary: this machine was too busy.

    Empty if it was not, or if nothing failed.
    """
    beside: list[str] = []
    """Kinds of the further incidents that were open at the same time."""
    duration_s: float | None = None
    """The reported time from the first failure to the last.

    None if the play did not wait for the resolution.
    """
    true_duration_s: tuple[float, float] | None = None
    """The shortest and the longest time that the fault can have lasted, by the cluster's log.

    `duration_s` may be two periods outside.
    """

    @property
    def ok(self) -> bool:
        return not self.failures


class CatalogueScore(msgspec.Struct, frozen=True):
    """A rehearsed catalogue: one result for each fault, and a table of all kinds of failure.

    The table shows how often each injected kind was reported correctly or as another kind.
    """

    ok: bool
    took_s: float
    plays: list[FaultScore]
    matrix: dict[str, dict[str, int]]
    """Injected kind -> reported kind -> number of plays. The row `healthy` counts false pages by kind, and as
    `nothing` the plays without one.
    """
    healthy_s: float
    false_pages: int
    failures: list[str]
    inconclusive: str = ""
    """Why the failures say nothing about canary: this machine was too busy in every play that failed."""


def catalogue_score(plays: Sequence[FaultScore], took_s: float) -> CatalogueScore:
    """Combine the results of all injected faults into one score.

    `took_s` is the duration of the whole rehearsal.
    """
    failures = [f"{play.fault}: {failure}" for play in plays for failure in play.failures]
    reasons = [play.inconclusive for play in plays if not play.ok]
    return CatalogueScore(
        ok=not failures,
        took_s=round(took_s, 1),
        plays=list(plays),
        matrix=_matrix(plays),
        healthy_s=round(sum(play.healthy_s for play in plays), 1),
        false_pages=sum(len(play.false_pages) for play in plays),
        failures=failures,
        inconclusive=reasons[0] if reasons and all(reasons) else "",
    )


def _matrix(plays: Iterable[FaultScore]) -> dict[str, dict[str, int]]:
    names = [*(kind.value for kind in Kind), NOTHING, HEALTHY]
    rows: dict[str, dict[str, int]] = {}
    for play in plays:
        if play.expected != NOTHING:
            _count(rows, play.expected, play.said)
        for reported in [page.partition(" ")[0] for page in play.false_pages] or [NOTHING]:
            _count(rows, HEALTHY, reported)
    return {name: dict(sorted(rows[name].items())) for name in names if name in rows}


def _count(rows: dict[str, dict[str, int]], row: str, column: str) -> None:
    cells = rows.setdefault(row, {})
    cells[column] = cells.get(column, 0) + 1


# --- one play -----------------------------------------------------------------------------------------------


def is_expected(fault: InjectedFault, incident: Incident) -> bool:
    """Return True if the reported incident has the kind, place and reason expected after this fault."""
    return not _differences(_expected(fault)[0], incident)


def are_expected(fault: InjectedFault, incidents: Sequence[Incident]) -> bool:
    """Return True if the open incidents are those that are expected after this fault, and no others."""
    return not _unlike(fault, incidents)


def _expected(fault: InjectedFault) -> list[ExpectedIncident]:
    assert fault.kind is not None
    return [ExpectedIncident(Kind(fault.kind), fault.scope, fault.reason), *fault.beside]


def _unlike(fault: InjectedFault, incidents: Sequence[Incident]) -> list[str]:
    # A sentence for each expected incident that was not reported, and for each that is too many.
    left, differences = list(incidents), []
    for expected in _expected(fault):
        found = min(left, key=lambda one: len(_differences(expected, one)), default=None)
        if found is None:
            differences.append(f"no incident of its own for {expected}")
            continue
        left.remove(found)
        differences += _differences(expected, found)
    return differences + [f"one incident too many: {_incident_text(one)}" for one in left]


def score_play(heard: PlayRecord, truth: GroundTruth) -> FaultScore:
    """Compare what the agent reported about one injected fault with what was expected.

    `truth` shows when the fault began to have an effect. It may also cover other faults.
    """
    fault = heard.fault
    effect = _first_effect(heard, truth)
    incidents = _incidents(heard)
    expected = [one for one in incidents if _is_of_fault(one, heard, effect)]
    false = [one for one in incidents if one not in expected]
    together = last_together(expected)
    last = min(together, key=lambda one: len(_differences(_expected(fault)[0], one)), default=None)
    resolved = None if any(one.resolved_wall is None for one in together) else _last_end(together)
    score = FaultScore(
        fault=fault.name,
        expected=fault.kind or NOTHING,
        said=last.kind.value if last else NOTHING,
        also=[kind.value for kind in last.also] if last else [],
        scope_expected=str(fault.scope or ""),
        scope_said=explanations(last.scope) if last else [],
        reason=last.reason if last else "",
        flagged_after_s=_seconds_between(effect, expected[0].opened_wall if expected else None),
        flagged_within_s=fault.page_within_s,
        resolved_after_s=_seconds_between(heard.healed, resolved),
        healthy_s=_healthy_s(heard, effect, resolved),
        false_pages=[_incident_text(one) for one in false],
        heartbeats=heard.heartbeats,
        took_s=round(heard.ended - heard.began, 1),
        failures=[],
        beside=[one.kind.value for one in together if one is not last],
        duration_s=reported_duration_s(expected) if resolved else None,
        true_duration_s=true_duration_s(fault, truth, heard.broken, heard.ended) if resolved else None,
    )
    failures = _failures(heard, score, effect, together)
    return msgspec.structs.replace(score, failures=failures, inconclusive=heard.busy if failures else "")


def last_together(incidents: Sequence[Incident]) -> list[Incident]:
    """Return the incident that opened last, together with all others that were open at that time.

    The result is empty if `incidents` is empty.
    """
    if not incidents:
        return []
    opened = max(one.opened_wall for one in incidents)
    return [one for one in incidents if one.resolved_wall is None or one.resolved_wall > opened]


def _last_end(incidents: Sequence[Incident]) -> float | None:
    return max((one.resolved_wall for one in incidents if one.resolved_wall is not None), default=None)


def _first_effect(record: PlayRecord, truth: GroundTruth) -> float | None:
    # According to the cluster's own log. None if the fault had no effect.
    if record.broken is None:
        return None
    until = record.healed or record.ended
    builds = {step.build for step in record.fault.steps if step.do == "deploy"}
    kinds = {step.kind for step in record.fault.steps if step.do == "fault"}
    starts = [event.wall for event in truth.nodes if event.what == "ready" and event.build in builds]
    starts += [fault.wall for fault in truth.faults if fault.what == "fault" and fault.kind in kinds]
    start = min((wall for wall in starts if record.broken <= wall <= until), default=None)
    if start is None or record.fault.counts_from == "start":
        return start
    withheld = truth.withheld_walls(record.fault.shards)
    return min((wall for wall in withheld if start <= wall <= until), default=None)


def _incidents(record: PlayRecord) -> list[Incident]:
    # The last known state of each incident, in the order in which the incidents opened.
    incidents: dict[IncidentId, Incident] = {}
    for change in record.changes:
        incidents[change.incident.id] = change.incident
    return list(incidents.values())


def _is_of_fault(incident: Incident, record: PlayRecord, effect: float | None) -> bool:
    # The incident must open while the fault is active, and only on shards that the fault breaks. `effect` is
    # the Unix time of the fault's first effect, or None if it had none.
    if record.fault.kind is None or effect is None:
        return False
    healed = record.healed or record.ended
    return effect <= incident.opened_wall <= healed and set(incident.shards) <= record.fault.shards


def _seconds_between(start: float | None, end: float | None) -> float | None:
    return None if start is None or end is None else round(end - start, 2)


def _healthy_s(record: PlayRecord, effect: float | None, resolved: float | None) -> float:
    if record.fault.kind is None:
        return round(record.ended - record.began, 1)
    before_s = (effect or record.ended) - record.began
    return round(before_s + (record.ended - resolved if resolved else 0.0), 1)


def _incident_text(incident: Incident) -> str:
    where = explanations(incident.scope)
    return f"{incident.kind.value} on {', '.join(incident.shards)}: {where[0] if where else 'scope unknown'}"


def _failures(
    record: PlayRecord, score: FaultScore, effect: float | None, last: Sequence[Incident]
) -> list[str]:
    # A sentence for everything that was not as expected. `last` are the last incidents that the fault caused.
    fault = record.fault
    failures = [f"false page: {page}" for page in score.false_pages]
    if record.trouble:
        return [*failures, f"could not be played: {record.trouble}"]
    if fault.kind is None:
        return failures
    if effect is None:
        return [*failures, "the fault had no effect, by the cluster's own log"]
    if not last:
        return [*failures, f"not reported within {fault.lasts_s:g} s; expected {fault.kind}"]
    failures += _unlike(fault, last)
    assert fault.page_within_s is not None
    assert score.flagged_after_s is not None
    if score.flagged_after_s > fault.page_within_s:
        failures.append(
            f"PAGE came after {score.flagged_after_s:.1f} s; the limit is {fault.page_within_s:g} s"
        )
    if score.resolved_after_s is None and fault.until == "over":
        failures.append(f"the incident was not resolved within {RESOLVED_WITHIN_S:g} s after healing")
    return failures + duration_failures(score.duration_s, score.true_duration_s, record.period_s)


def _differences(expected: ExpectedIncident, incident: Incident) -> list[str]:
    # A sentence for each of kind, scope and reason in which the incident differs from the catalogue.
    reported, differences = explanations(incident.scope), []
    if incident.kind is not expected.kind:
        differences.append(f"reported as {incident.kind.value}; expected {expected.kind.value}")
    if expected.scope is not None and not expected.scope.fits(reported):
        differences.append(f"scope {' | '.join(reported) or 'unknown'}; expected {expected.scope}")
    if expected.reason not in incident.reason:
        differences.append(f'reason "{incident.reason}" does not contain "{expected.reason}"')
    return differences

"""Turns the findings of a ledger into alarms and incidents: joins the detector, the incidents and the maintenance windows.

The judge of the heartbeats has one `Pager`, and so has the judge of each function.
"""

from collections.abc import Callable, Mapping, Sequence

from msgspec.structs import replace

from canary.config import Detection, Heartbeats
from canary.events import (
    Alarm,
    Attached,
    Canary,
    Change,
    Delayed,
    Detached,
    Fact,
    Finding,
    Incident,
    IncidentChanged,
    IncidentId,
    Kind,
    Looked,
    MaintenanceChanged,
    Outcome,
    Probed,
    Route,
    Settled,
    Stalled,
    Topology,
    Trial,
    Tried,
)
from canary.judge.batches import Batch, Completed, Deliveries, Expected, Successes
from canary.judge.bugs import OnBug
from canary.judge.detector import Detector
from canary.judge.detector.budget import WEIGHTS
from canary.judge.incident import Incidents
from canary.judge.incident.deliveries import measured_probes
from canary.judge.incident.guarded import GuardedIncidents
from canary.judge.incident.maintenance import AlertHold
from canary.judge.incident.plain import PlainIncidents
from canary.judge.incident_ids import DistinctIds, NewId

SLOW_READ_S = 90.0
"""Reads count as slow, and not as failing, if one has succeeded this long before the last failure. They pause for up to a minute."""


class Pager:
    """Decides when an incident opens, changes and ends, and whether maintenance holds its alert back.

    Pass the findings of the ledger to `follow`, and each fact to `observe` afterwards. Call `advance` at `next_deadline`.

    Args:
        routes: the routes of each shard.
        wall_offset_s: Unix time minus monotonic time.
        carried: the incidents that an earlier run left open.
        on_bug: gets the exceptions of the code that joins, separates and locates incidents.
        region_of: maps each remote shard to the region from which this agent connects to it.
        weights: each kind's share of the budget of false alarms.
        kept: the number of recent trials that are kept, if not the default of `TrialHistory`.
        topologies: that of each shard, for its incidents.
        has_extra_trials: returns whether there are more than the regular trials during an incident.
    """

    def __init__(
        self,
        heartbeats: Heartbeats,
        detection: Detection,
        canaries: Sequence[Canary],
        routes: Mapping[str, Sequence[Route]],
        *,
        wall_offset_s: float,
        new_id: NewId,
        carried: Sequence[Incident],
        on_bug: OnBug,
        region_of: Mapping[str, str] | None = None,
        weights: Mapping[Kind, float] = WEIGHTS,
        kept: int | None = None,
        topologies: Mapping[str, Topology] | None = None,
        has_extra_trials: Callable[[], bool] = lambda: True,
    ) -> None:
        ids = DistinctIds(new_id, carried)

        def make_incidents(continued: Sequence[Incident]) -> Incidents:
            return Incidents(
                heartbeats,
                detection,
                wall_offset_s,
                ids,
                continued,
                region_of,
                canaries,
                kept,
                has_extra_trials,
            )

        plain = PlainIncidents(detection, wall_offset_s, ids)
        self.incidents = GuardedIncidents(make_incidents, plain, carried, on_bug)
        self.detector = Detector(heartbeats, detection, routes, self.incidents.paging, weights)
        self._hold = AlertHold(carried, wall_offset_s)
        self._topologies = topologies or {}
        self._wall_offset_s = wall_offset_s
        self._shard_of = {canary.name: canary.shard for canary in canaries}
        self._slow_reads: dict[str, Tried] = {}
        """The latest one on each shard."""

    def observe(self, fact: Fact) -> None:
        """Process a lookup, a renewal, a change of a session, a delay of the agent, or maintenance. Other facts are ignored."""
        if isinstance(fact, Looked):
            self.incidents.observe(fact)
        elif isinstance(fact, Attached | Detached):
            self.incidents.observe_session(fact)
        elif isinstance(fact, Stalled | Delayed):
            self.detector.delay(fact.at, fact.lasted_s)
        elif isinstance(fact, MaintenanceChanged):
            self._hold.observe(fact)
        elif isinstance(fact, Tried) and fact.canary in self._shard_of:
            self.incidents.observe(fact)
            if fact.is_slow:
                self._slow_reads[self._shard_of[fact.canary]] = fact

    def count_probes(self, results: Sequence[Probed], now: float) -> None:
        """Count the results of a function's probes for the shares of its incidents. Call it before each `advance`."""
        if results or self.incidents.paging:
            self.incidents.observe_availability(measured_probes(results, now))

    def follow(self, findings: list[Finding | Batch]) -> list[Finding | Batch]:
        """Process `findings`, append what follows from them, and return the same list."""
        detector, incidents = self.detector, self.incidents
        # The loop also reaches the findings that it appends.
        for position, finding in enumerate(findings):
            if type(finding) is Completed:  # only for the outputs
                continue
            if isinstance(finding, Deliveries):
                findings += detector.deliver(finding)
                incidents.observe_all(finding)
            elif isinstance(finding, Successes):
                detector.count_successes(finding)
                incidents.observe_all(finding)
            elif isinstance(finding, Expected):
                detector.expect(finding)
                incidents.observe_all(finding)
            elif isinstance(finding, (Outcome, Trial)):
                findings += detector.observe(finding)
                incidents.observe(finding)
            elif isinstance(finding, Settled):
                incidents.observe(finding)
            elif isinstance(finding, Alarm):
                findings += incidents.observe_alarm(finding)
            elif isinstance(finding, IncidentChanged):
                findings[position] = self._hold.mark(self._with_read_time(self._with_topology(finding)))
                if finding.change is Change.RESOLVED:
                    # Another incident on the same shard may still be open.
                    findings += detector.end_alarms(finding.incident.shards, incidents.paging, finding.at)
        return findings

    def give_up(self, name: IncidentId, now: float) -> tuple[Incident, Sequence[Alarm]]:
        """Leave an open incident to another judge. Return its last state, and the ends of its alarms."""
        self.incidents.drop(name, now)
        incident = self._hold.give_up(name)
        return incident, self.detector.end_alarms(incident.shards, self.incidents.paging, now)

    def _with_topology(self, change: IncidentChanged) -> IncidentChanged:
        topologies = {self._topologies.get(shard, Topology()) for shard in change.incident.shards}
        topology = topologies.pop() if len(topologies) == 1 else Topology()
        return replace(change, incident=replace(change.incident, topology=topology))

    def _with_read_time(self, change: IncidentChanged) -> IncidentChanged:
        incident = change.incident
        if incident.kind is not Kind.UNREADABLE:
            return change
        since_at = incident.onset_wall + incident.duration_s - self._wall_offset_s - SLOW_READ_S
        reads = [self._slow_reads[shard] for shard in incident.shards if shard in self._slow_reads]
        late_s = max((read.at - read.began_at for read in reads if read.at >= since_at), default=None)
        return replace(change, incident=replace(incident, late_s=late_s))

    def advance(self, now: float) -> list[Finding | Batch]:
        """Return the alarms and the changes of incidents that are due."""
        findings: list[Finding | Batch] = []
        if alarms := self.detector.advance(now):
            findings += self.follow([*alarms])
        if changes := self.incidents.advance(now):
            findings += self.follow([*changes])
        findings += self._hold.advance(now)
        return findings

    def next_deadline(self) -> float | None:
        """Return when to call `advance` next, or None if no call is needed."""
        return earliest(
            self.detector.next_deadline(), self.incidents.next_deadline(), self._hold.next_deadline()
        )


def earliest(*deadlines: float | None) -> float | None:
    """Return the first of the deadlines that are not None, or None if there is none."""
    first = None
    for deadline in deadlines:  # faster than `min` of a filtered list, and it runs at each tick
        if deadline is not None and (first is None or deadline < first):
            first = deadline
    return first

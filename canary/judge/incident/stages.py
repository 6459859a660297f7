"""Updates the record of one open incident: runs the stages 1 to 6 that `open_incident.py` explains.

    1. evaluate        locate each *symptom*, which is one kind of failure that has paged
    2. update_times    find when each began and ended
    3. follow_course   decide whether the incident is failing, paused or recovering
    4. note_outages    record the nodes that are down
    5. describe        write the symptoms into the record, `incident.failure`
    6. escalate        decide whether it must page again

An `OpenIncident` has only its own *trials*, the results of single tests. `Stages` passes it what else each
stage needs, such as the deploys and the other incidents. Incidents are *beside* each other if they have a
shard in common.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from canary.events import CanaryName, FailureRecord, Kind
from canary.judge.incident.ending.course import Doubts
from canary.judge.incident.ending.doubts import DoubtChecks
from canary.judge.incident.ending.retests import Retests
from canary.judge.incident.ending.witnesses import Witnesses
from canary.judge.incident.hidden_times import last_detached_at, with_hidden_times
from canary.judge.incident.lookup_results import LookupResults
from canary.judge.incident.open_incident import OpenIncident
from canary.judge.incident.timing import TrialTiming
from canary.judge.place.network import Paths
from canary.judge.record.failed_calls import FailedCalls
from canary.judge.record.history import TrialHistory
from canary.judge.share.measure import ShareSources, measure
from canary.judge.timeline import Timeline, absences
from canary.judge.timeline.deploys import deploys_of, gone_builds
from canary.judge.timeline.rollouts import updated_rollout


@dataclass(frozen=True, slots=True, kw_only=True)
class Stages:
    """What the stages read. `Incidents` keeps it up to date, and passes all open `incidents` to each call."""

    history: TrialHistory
    lookups: LookupResults
    failed_calls: FailedCalls
    retests: Retests
    witnesses: Witnesses
    checks: DoubtChecks
    sources: ShareSources
    paths: Paths
    timing: TrialTiming
    fleet_timeline: Timeline
    """That of the heartbeats, also if the trials are probes. It shows rollouts."""
    is_of_probes: bool
    """True if the trials are the probes of one function, and False for heartbeats."""
    wall_offset_s: float

    def update(self, incident: OpenIncident, incidents: Sequence[OpenIncident], now: float) -> None:
        """Run the stages 1 to 6."""
        incident.set_schedule(self.timing.schedule(incident.failure.shards))
        incident.evaluate(self.history, self.lookups, self.timing.timeline, now + self.wall_offset_s)
        self.follow(incident, incidents, now)

    def follow(self, incident: OpenIncident, incidents: Sequence[OpenIncident], now: float) -> None:
        """Run only the stages 2 to 6, which take little time."""
        shards = incident.failure.shards
        outages = absences.outages(self.timing.timeline, shards, now)
        beside = _failures_beside(incident, incidents)
        self._follow_course(incident, incidents, now)
        incident.note_outages(outages, last_detached_at(self.timing.timeline, shards), now)
        incident.describe()
        incident.failure = self._completed_record(incident, beside, now)
        # The share counts all deliveries of its shards. It is this incident's own only if nothing else fails:
        # no other incident is open there, and the nodes that are down are those in its own record.
        is_only_failure = not beside and outages == incident.failure.outages
        has_own_share = is_only_failure and not self.is_of_probes
        incident.escalate(has_own_share, now)

    def _follow_course(self, incident: OpenIncident, incidents: Sequence[OpenIncident], now: float) -> None:
        """Run the stages 2 and 3, with all reasons to doubt that successes show an end.

        Each of these keeps the incident from recovering:

            is_too_early     the sessions of a new run are too young to show the failure
            lacks_witness    a *witness*, a session on which the failure has shown, has not worked again
            absent           a canary has just lost its session, and may soon be back
            may_still_fail   something that has not paged yet has failed since

        The incident is paused if it `is_unseen`: the failure no longer shows, but no trials prove its end.
        """
        shards = incident.failure.shards
        gone = gone_builds(self.timing.timeline, incident.with_all_places)
        is_too_early = self.retests.has_young_sessions(incident, now)
        absent = set[CanaryName]()
        if not self.is_of_probes:  # probes keep no sessions, and do not test every pair of pods
            absent = absences.returning(self.timing.timeline, shards, now - self.timing.unjudged_s(shards))
            for symptom in incident.symptoms.values():
                symptom.follow_nodes(self.timing.timeline)
        incident.update_times(self.failed_calls, now)
        lacks_witness = self.witnesses.follow(
            incident, now, may_move=not is_too_early, is_rolled_back=bool(gone)
        )

        beside = _failures_beside(incident, incidents)
        is_unseen = bool(incident.failure.unobserved) or self.checks.is_unseen(incident.failure, beside, now)
        incident.await_sessions(absent)
        may_fail = is_too_early or lacks_witness or bool(absent)
        if not may_fail and not self.is_of_probes:
            may_fail = self.checks.may_still_fail(incident.failure, beside, paging_kinds(incidents), now)
        self.retests.add_up(incident, now)
        incident.follow_course(now, gone, Doubts(may_fail, is_unseen, self.retests.ends_at(incident)))

    def _completed_record(
        self, incident: OpenIncident, beside: Sequence[FailureRecord], now: float
    ) -> FailureRecord:
        """Return the record of stage 5 with its deploys, rollout, hidden times, shares and network.

        *Hidden times* are those in which the failure may have lasted although no trial shows it.
        """
        failure = replace(
            incident.failure, deploys=deploys_of(self.timing.timeline, incident.with_all_places)
        )
        period_s = self.timing.period_s(failure.shards)
        rollout = updated_rollout(self.fleet_timeline, failure, incident.failed_paths, period_s, now)
        failure = replace(failure, rollout=rollout)
        failure = with_hidden_times(failure, self.history, self.timing, self.wall_offset_s)
        self.sources.note_gone_builds(failure)
        share = incident.share = measure(
            self.sources, failure, beside, incident.share, incident.changed_at, now
        )
        failure = replace(failure, measured=share.measured, current=share.current, worst=share.worst)
        failure = replace(failure, deliveries=share.deliveries, late_s=share.late_s)
        return replace(failure, path=self.paths.evidence(failure, incident.reported.path))


def _failures_beside(incident: OpenIncident, incidents: Sequence[OpenIncident]) -> list[FailureRecord]:
    shards = set(incident.failure.shards)
    others = [neighbour.failure for neighbour in incidents if neighbour is not incident]
    return [failure for failure in others if not shards.isdisjoint(failure.shards)]


def paging_kinds(incidents: Sequence[OpenIncident]) -> dict[str, set[Kind]]:
    """Return for each shard the kinds of the symptoms that `incidents` follow there."""
    paging: dict[str, set[Kind]] = {}
    for incident in incidents:
        for kind, symptom in incident.symptoms.items():
            for shard in symptom.shards:
                paging.setdefault(shard, set()).add(kind)
    return paging

"""Runs the open incidents of the heartbeats, or of one function, from their first alarms to their ends.

`Incidents` keeps the history of trials, passes each alarm to an `OpenIncident`, and takes each of these
through its stages about once a second. Read `open_incident.py` first: it explains and numbers the stages.
This module decides which incidents are open, and what belongs to each:

    _take_alarm         an alarm joins an open incident, or opens one
    _evaluate           each second, for each incident:
      `stages.py`         stages 1 to 6, which update its record
      _separate_faults    stage 7: a fault with another cause moves to another incident, or to a new one
      _move_symptoms      a whole symptom moves to the incident that explains it
      _resolve            stage 8

A *trial* is the result of one test. A *symptom* is one kind of failure within an incident, and a *fault* is
one kind of failure at one place. The *hold time* is how long nothing must fail before an incident ends.
"""

import dataclasses
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from itertools import combinations, product
from math import exp, inf, log
from typing import NamedTuple

from msgspec.structs import replace

from canary.config import Detection, Heartbeats
from canary.events import (
    ASPECTS,
    Alarm,
    Aspect,
    Canary,
    Change,
    Fact,
    FailureRecord,
    Finding,
    IncidentId,
    Kind,
    Looked,
    Rate,
    Settled,
    ShardResults,
    Skipped,
    Stalled,
    Tier,
    Trial,
    Tried,
)
from canary.events.fleet_memory import FleetMemory
from canary.judge.batches import Batch
from canary.judge.incident.alarm_routing import better_owner, owner_of_alarm
from canary.judge.incident.changes import changes_between
from canary.judge.incident.ending.course import RECOUNTED
from canary.judge.incident.ending.doubts import DoubtChecks
from canary.judge.incident.ending.recovery import tolerated_share
from canary.judge.incident.ending.retests import Retests
from canary.judge.incident.ending.witnesses import Witnesses
from canary.judge.incident.faults import Fault, find_faults
from canary.judge.incident.first_record import alarm_text, blank_failure
from canary.judge.incident.hidden_times import silent_since
from canary.judge.incident.lookup_results import LookupResults
from canary.judge.incident.open_incident import OpenIncident
from canary.judge.incident.stages import Stages, paging_kinds
from canary.judge.incident.timing import TrialTiming
from canary.judge.incident_ids import DistinctIds, NewId
from canary.judge.place.network import Paths
from canary.judge.place.scope import spell
from canary.judge.record.failed_calls import FailedCalls
from canary.judge.record.history import Results, TrialHistory, single_results
from canary.judge.record.trial_record import source_of
from canary.judge.share.heartbeats import Measuring
from canary.judge.share.measure import ShareSources, rows_beside, with_retested_nodes
from canary.judge.timeline import Timeline

EVALUATE_S = 1.0
"""An open incident is evaluated this often at most. People read no faster, and an evaluation takes some
milliseconds."""

REFIRE_S = 1800.0
"""A failure that returns within this time after its resolution must stay away twice as long before it is
resolved again."""

HOLD_DOUBLINGS_MAX = 5
"""Limit of these doublings: 32 times the usual time. So a shard that keeps failing and recovering pages once,
not each time."""

KEPT_S, KEPT_PERIODS = 6 * 3600.0, 500
"""Trials, lookups and deploys are forgotten after the longer of these two times. No alarm looks back further
for its onset."""

FORGET_EVERY_S = 1800.0

LOG_EVIDENCE_MAX = 30.0
"""Limits the logarithm of the evidence in the alarm of a separated fault. It is far above any budget."""


class FailureChanged(NamedTuple):
    """A failure was found, has changed or has ended. `reason` is its news."""

    failure: FailureRecord
    change: Change
    reason: str
    at: float


class _Resolution(NamedTuple):
    at: float = -inf
    doublings: int = 0
    """How often the hold time of that incident was doubled."""


class Incidents:
    """Locates the failures of the heartbeats or of one function, and tests whether they are over.

    An agent passes them to its `Owner`.

    Pass every alarm, outcome and trial to `observe`, and call `advance` at the time that `next_deadline`
    returns. Both return the changes of failures.
    """

    def __init__(
        self,
        heartbeats: Heartbeats,
        detection: Detection,
        wall_offset_s: float,
        new_id: NewId,
        carried: Sequence[FailureRecord] = (),
        region_of: Mapping[str, str] | None = None,
        canaries: Collection[Canary] = (),
        kept: int | None = None,
        has_extra_trials: Callable[[], bool] = lambda: True,
        memory: FleetMemory | None = None,
        min_nodes: Mapping[str, int] = {},
        paths: Paths | None = None,
        timeline: Timeline | None = None,
        measuring: Measuring | None = None,
        fleet_timeline: Timeline | None = None,
    ) -> None:
        """Create a tracker of incidents.

        Args:
            wall_offset_s: Unix time minus monotonic time.
            carried: the incidents that an earlier run left open. The tracker continues them.
            region_of: maps each remote shard to the region from which this agent connects to it.
            canaries: those whose trials it gets.
            kept: how many trials of each aspect the `TrialHistory` keeps, if not its default.
            has_extra_trials: returns whether further trials are made during an incident.
            memory: has the `retests` and `trails` of `carried`, and gets those of new incidents.
            min_nodes: as configured for each shard.
            paths: the measurements of the network. The caller keeps them up to date.
            timeline: has the sessions of `canaries`. The caller keeps it up to date.
            measuring: how the shares in alerts are measured, and whether the trials are probes.
            fleet_timeline: that of the heartbeats, if `canaries` are the users of probes. It shows rollouts.
        """
        memory = memory or FleetMemory()
        measuring = measuring or Measuring()
        shards = {canary.shard for canary in canaries}
        self._detection = detection
        self._wall_offset_s = wall_offset_s
        self._region_of = region_of or {}
        self._new_id = DistinctIds(new_id, carried)
        self._paths = paths or Paths()
        self.timeline = timeline or Timeline(canaries, detection.session_down_s, wall_offset_s)
        self._timing = TrialTiming(heartbeats, self.timeline, has_extra_trials)
        self._history = TrialHistory(kept)
        self._lookups = LookupResults()
        self._retests = Retests(memory.retests, wall_offset_s)
        self._witnesses = Witnesses(self.timeline, heartbeats, self._history, memory.trails, min_nodes)
        self._sources = ShareSources(
            self._history, self.timeline, heartbeats, detection.tolerated_latency_s, measuring
        )
        self._stages = self._new_stages(shards, fleet_timeline or self.timeline, measuring.is_of_probes)
        self._resolved: dict[tuple[str, Kind], _Resolution] = {}
        """The last resolution of each shard and kind of alarm."""
        self._evaluated_at = -inf
        self._kept_s = max(KEPT_S, KEPT_PERIODS * self._timing.period_s(shards))
        self._forget_at = -inf
        self._open = [self._incident_of(failure, failure.shards, carried=True) for failure in carried]
        """The open incidents, oldest first."""
        self._count_each_failure_once()

    def _new_stages(self, shards: Collection[str], fleet_timeline: Timeline, is_of_probes: bool) -> Stages:
        failed_calls = FailedCalls(self._history.calls, self.timeline, self._timing.unjudged_s(shards))
        return Stages(
            history=self._history,
            lookups=self._lookups,
            failed_calls=failed_calls,
            retests=self._retests,
            witnesses=self._witnesses,
            checks=DoubtChecks(self._history, failed_calls, self._timing, self._wall_offset_s),
            sources=self._sources,
            paths=self._paths,
            timing=self._timing,
            fleet_timeline=fleet_timeline,
            is_of_probes=is_of_probes,
            wall_offset_s=self._wall_offset_s,
        )

    def observe(self, event: Fact | Finding | Batch) -> list[FailureChanged]:
        """Process one event, and return the changes of incidents.

        Only an alarm in the state PAGE opens or extends one.
        """
        if isinstance(event, Results):
            self.observe_all(event)
        elif isinstance(event, Settled):
            self._lookups.settle(event)
            self._history.correct(event)
        elif isinstance(event, Skipped):
            self._history.skipped.append(event)
        elif isinstance(event, Looked):
            self._lookups.observe(event)
        elif isinstance(event, Stalled):
            self._history.stalls.append(event)
        elif isinstance(event, Tried) and event.canary in self.timeline.canaries:
            self._note_call(event)
        elif isinstance(event, Alarm) and event.tier is Tier.PAGE:
            return [self._take_alarm(event)]
        return []

    def _is_ignored_success(self, trial: Trial) -> bool:
        """Return True for an outsider's successful attempt to connect, unless its own attempts have failed.

        An outsider is a canary that is a member of no channel. It opens no channel, so it may connect where
        no user can. If its successes counted, a failure of the whole shard would look like separate failures
        of each member.
        """
        canary = self.timeline.canaries.get(trial.route.receiver)
        if trial.aspect is not Aspect.CONNECT or trial.failed or canary is None or canary.member:
            return False
        for incident in self._open:
            symptom = incident.symptoms.get(Kind.UNCONNECTABLE)
            if symptom and trial.route in symptom.affected:
                return False
        return True

    def _note_call(self, call: Tried) -> None:
        if not call.is_for_alert:
            self._witnesses.note_call(call)
        has_no_session = self.timeline.opened_at(call.canary) == inf
        if has_no_session:  # that counts as a lost session already, so the call is only shown in alerts
            call = replace(call, is_for_alert=True)
        self._history.add_call(self.timeline.canaries[call.canary].shard, call)

    def rows_beside(self, failure: FailureRecord, now: float) -> tuple[ShardResults, ...]:
        """Return the next `measured` of a failure that another judge follows, such as that of a function."""
        others = [incident.failure for incident in self._open]
        return rows_beside(self._sources, failure, others, failure.measured, now)

    def observe_all(self, event: Results) -> None:
        """Add the result of a trial, or a batch of them, to the history and to the open incidents."""
        if isinstance(event, Trial) and self._is_ignored_success(event):
            return
        if not self._open:
            self._history.postpone(event)
            return
        for change in map(self._history.add, single_results(event)):
            for incident in self._open:
                incident.note(change)
            self._witnesses.note(change)

    def advance(self, now: float) -> list[FailureChanged]:
        """Return an event for each incident that opens, changes or ends.

        Before `next_deadline` there is none.
        """
        if now >= self._forget_at:
            self._forget(now)
        if not self._open or now < self._evaluated_at + EVALUATE_S:
            return []
        self._evaluated_at = now
        changes: list[FailureChanged] = []
        for incident in list(self._open):
            changes += self._evaluate(incident, now)
        self._count_each_failure_once()
        return changes

    def recount(self, now: float, is_ending: bool = False) -> list[FailureChanged]:
        """Return an update with the reason `RECOUNTED` for each incident whose reported counts are outdated.

        Call this after `advance`. While the agent `is_ending`, each further failure causes an update, because
        the next run continues from what was reported.
        """
        changes = []
        for incident in self._open:
            is_retested = self._retests.is_under_way(incident, now)
            is_outdated = incident.is_outdated(now + self._wall_offset_s, is_retested)
            has_failed_again = incident.failure.last_failure_wall != incident.reported.last_failure_wall
            if is_outdated or (is_ending and has_failed_again):
                changes.append(self._report(incident, Change.UPDATED, now, RECOUNTED))
        return changes

    def next_deadline(self) -> float | None:
        """Return when to call `advance` next, or None if no incident is open."""
        return self._evaluated_at + EVALUATE_S if self._open else None

    @property
    def paging(self) -> dict[str, set[Kind]]:
        """For each shard, the kinds of failure that have raised an alarm and are not over yet."""
        return paging_kinds(self._open)

    def drop(self, name: IncidentId, now: float) -> None:
        """Stop following an open incident, without an event."""
        self._open = [incident for incident in self._open if incident.failure.id != name]
        self._witnesses.drop(name)
        for incident in self._open:
            for symptom in incident.symptoms.values():
                symptom.counts.stop_excluding(name, now)

    def _forget(self, now: float) -> None:
        # The numbers of records are limited too. But rare trials, deploys and failures would take weeks to
        # reach these limits.
        self._forget_at = now + FORGET_EVERY_S
        before_at = now - self._kept_s
        self._history.forget(before_at)
        self.timeline.forget(before_at)
        if not self._open:  # an open incident counts the lookups of all its heartbeats
            self._lookups.forget(before_at)

    def _report(self, incident: OpenIncident, change: Change, now: float, *reasons: str) -> FailureChanged:
        reason = "; ".join([*reasons, *changes_between(incident.reported, incident.failure)])
        incident.reported = incident.failure
        return FailureChanged(incident.failure, change, reason, now)

    # --- the evaluation of each second

    def _evaluate(self, incident: OpenIncident, now: float) -> Iterator[FailureChanged]:
        """Run all stages, and yield the changes of this incident and of those that get a part of it."""
        reasons: list[str] = []
        if incident.needs_evaluation(now + self._wall_offset_s):
            self._stages.update(incident, self._open, now)
            yield from self._separate_faults(incident, reasons, now)
        else:
            self._stages.follow(incident, self._open, now)
        yield from self._move_symptoms(incident, reasons, now)
        name = incident.failure.id
        is_still_tested = self._retests.is_under_way(incident, now) or self._witnesses.is_searching(name)
        reason_to_resolve = incident.recovery(now)
        if reason_to_resolve and not is_still_tested:
            self._resolve(incident, now)
            yield self._report(incident, Change.RESOLVED, now, reason_to_resolve)
        elif reasons or changes_between(incident.reported, incident.failure):
            yield self._report(incident, Change.UPDATED, now, *reasons)

    def _separate_faults(
        self, incident: OpenIncident, reasons: list[str], now: float
    ) -> Iterator[FailureChanged]:
        """Give each fault with another cause to another incident, and add that to `reasons`."""
        # The detector's threshold, as a logarithm: the number of rounds in which one false page is allowed.
        evidence_of_a_page = log(
            self._detection.page_budget_s / self._timing.period_s(incident.failure.shards)
        )
        for fault in incident.other_faults(self._history, now, evidence_of_a_page):
            if self._is_by_network(fault):
                continue
            # Separating an earlier fault of this list may have moved this kind of failure on these shards to
            # another incident. That incident then follows this fault too.
            if not incident.paging_shards_of(fault):
                continue
            separated = self._separate(incident, fault, now)
            yield separated
            where = spell(fault.rule.conjunctions[0])
            reasons.append(f"{fault.kind.value} at {where} has another cause: {separated.failure.id}")

    def _move_symptoms(
        self, incident: OpenIncident, reasons: list[str], now: float
    ) -> Iterator[FailureChanged]:
        """Move each symptom that another open incident explains better, and add that to `reasons`."""
        for symptom in incident.unexplained():
            owner = better_owner(symptom, incident, self._open)
            if owner is None:
                continue
            owner.symptoms[symptom.alarm] = incident.release(symptom.alarm)
            reason = f"{symptom.alarm.value} has the cause of {owner.failure.id}"
            reasons.append(reason)
            self._stages.update(owner, self._open, now)
            yield self._report(owner, Change.UPDATED, now, reason)
            self._stages.update(incident, self._open, now)

    def _resolve(self, incident: OpenIncident, now: float) -> None:
        incident.failure = self._witnesses.with_doubt(incident.failure)
        self.drop(incident.failure.id, now)
        for shard, kind in product(incident.failure.shards, incident.symptoms):
            self._resolved[shard, kind] = _Resolution(now, incident.doublings)
        incident.resolve(now + self._wall_offset_s)
        ended_at = (incident.failure.ended_wall or 0.0) - self._wall_offset_s
        share = with_retested_nodes(self._sources, incident.share, ended_at)
        incident.failure = replace(incident.failure, measured=share.measured)

    # --- alarms, and new incidents

    def _take_alarm(self, alarm: Alarm) -> FailureChanged:
        self._evaluated_at = alarm.at
        incident = self._incident_for(alarm)
        change = Change.UPDATED
        if incident is None:
            incident, change = self._open_incident(alarm), Change.OPENED
        self._join(incident, alarm)
        self._stages.update(incident, self._open, alarm.at)
        evidence = incident.symptoms[alarm.kind].evidence()
        return self._report(incident, change, alarm.at, alarm_text(alarm), evidence)

    def _incident_for(self, alarm: Alarm) -> OpenIncident | None:
        """Return the open incident that has the cause of an alarm, or None if it needs a new one."""
        if not self._open:
            return None
        recent = self._history.since(source_of(ASPECTS[alarm.kind]), self._timing.before_onset(alarm))
        labels = {trial.labels for trial in recent}
        tolerated = tolerated_share(alarm.kind, self._detection)
        faults = find_faults(alarm.kind, recent, labels, tolerated, Rate(0, 0))
        on_shard = [fault for fault in faults if alarm.shard in fault.shards]
        if any(map(self._is_by_network, on_shard)):
            on_shard = []  # a bad network hits nodes by chance, so the alarm is routed without a place
        return owner_of_alarm(alarm, on_shard, self._open)

    def _is_by_network(self, fault: Fault) -> bool:
        return self._paths.is_by_network(fault.kind, fault.rule.conjunctions[0], fault.shards, fault.last_at)

    def _join(self, incident: OpenIncident, alarm: Alarm) -> None:
        past = self._history.of(source_of(ASPECTS[alarm.kind]))
        incident.join(alarm, self._timing.before_onset(alarm), list(past), self._open)
        if alarm.kind is Kind.DETACHED:
            incident.extend_to(silent_since(alarm, self._history, self._timing))

    def _separate(self, incident: OpenIncident, fault: Fault, now: float) -> FailureChanged:
        """Move a fault to the open incident with its cause, or to a new one."""
        alarms = [_alarm_of(fault, shard, now) for shard in incident.paging_shards_of(fault)]
        neighbours = [neighbour for neighbour in self._open if neighbour is not incident]
        with_cause = [neighbour for neighbour in neighbours if neighbour.has_cause_of(fault)]
        if with_cause:
            owner, change = with_cause[0], Change.UPDATED
        else:
            owner, change = self._open_incident(alarms[0]), Change.OPENED
        for alarm in alarms:
            self._join(owner, alarm)
        # A new scope or kind must be found twice in a row. The failures are some seconds old already, so the
        # second evaluation need not wait.
        self._stages.update(owner, self._open, now)
        self._stages.update(owner, self._open, now)
        self._remove_fault(incident, fault, owner, now)
        reason = f"another cause than that of {incident.failure.id}: {spell(fault.rule.conjunctions[0])}"
        return self._report(owner, change, now, reason)

    def _remove_fault(self, incident: OpenIncident, fault: Fault, owner: OpenIncident, now: float) -> None:
        """Undo what a fault has added to the counts, rows and phase of `incident`. `owner` has it now."""
        past = list(self._history.of(source_of(ASPECTS[fault.kind])))
        incident.give_up(fault, owner, past)
        self._stages.update(incident, self._open, now)
        incident.take_back_relapse(fault)

    def _count_each_failure_once(self) -> None:
        """Let each incident leave out the places of the others. An overlap counts in the older one."""
        for older, younger in combinations(self._open, 2):
            older.exclude(younger, self._history, keeps=True)
            younger.exclude(older, self._history, keeps=False)

    def _open_incident(self, alarm: Alarm) -> OpenIncident:
        """Open an incident for an alarm. It gets a longer hold time if the last one has just ended."""
        wall = alarm.at + self._wall_offset_s
        last = self._resolved.get((alarm.shard, alarm.kind), _Resolution())
        failure = blank_failure(self._new_id(wall), alarm.kind, wall)
        opened = self._incident_of(failure, [alarm.shard], carried=False)
        if alarm.at <= last.at + REFIRE_S:
            opened.doublings = min(last.doublings + 1, HOLD_DOUBLINGS_MAX)
        self._open.append(opened)
        return opened

    def _incident_of(self, failure: FailureRecord, shards: Collection[str], carried: bool) -> OpenIncident:
        schedule = self._timing.schedule(shards)
        detection = dataclasses.replace(self._detection, session_down_s=self._timing.session_down_s(shards))
        return OpenIncident(failure, detection, self._region_of, self._wall_offset_s, schedule, carried)


def _alarm_of(fault: Fault, shard: str, now: float) -> Alarm:
    """Return the alarm that the detector would have raised for this fault alone."""
    return Alarm(
        shard=shard,
        tier=Tier.PAGE,
        was=Tier.PAGE,
        at=now,
        evidence_rounds=exp(min(fault.evidence, LOG_EVIDENCE_MAX)),
        loss=fault.rule.inside.share,
        onset_at=fault.onset_at,
        routes=fault.routes,
        kind=fault.kind,
    )

"""Turns the alarms of the heartbeats, or of one function, into failures, and follows these to their ends.

`Diagnosis` keeps the record of tests, and decides which failures are open and what belongs to each. Read
`forward.py` first: it has the pass that each failure gets at an alarm, and about once a second.

    _take_alarm    an alarm joins an open failure, or opens one
    _hand_over     after a pass, a fault with another cause becomes an alarm of another failure
    _move          after a pass, a whole symptom moves to the failure that explains it
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from itertools import combinations, product
from math import exp, inf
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
from canary.judge.incident.cause.faults import Fault, find_faults
from canary.judge.incident.changes import RECOUNTED, changes_between, is_outdated
from canary.judge.incident.course.unproven import Neighbours
from canary.judge.incident.first_record import alarm_text, blank_failure
from canary.judge.incident.open_failure import OpenFailure
from canary.judge.incident.symptoms.naming import LookupResults
from canary.judge.incident.symptoms.recovery import tolerated_share
from canary.judge.incident.symptoms.tests import FailureTests, SharedTests
from canary.judge.incident_ids import DistinctIds, NewId
from canary.judge.place.network import Paths
from canary.judge.place.scope import spell
from canary.judge.record.history import Results, TrialHistory, single_results
from canary.judge.record.outline import Outline
from canary.judge.record.trial_record import source_of
from canary.judge.share.heartbeats import Measuring
from canary.judge.share.measure import ShareSources, rows_beside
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

KEPT_PERIODS, TRIALS_KEPT_S, DEPLOYS_KEPT_S = 500, 3600.0, 6 * 3600.0
"""Trials and deploys are kept for these times, and at least for this many periods. An agent's memory grows
until it first forgets trials. A later alarm locates its failure from the trials that are left."""

FORGET_EVERY_S = 300.0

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


class Diagnosis:
    """Locates the failures of the heartbeats or of one function, and tests whether they are over.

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
        """Begin with the failures that are `carried`.

        Args:
            wall_offset_s: Unix time minus monotonic time.
            carried: the failures that an earlier run left open.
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
        self._memory = memory or FleetMemory()
        self._min_nodes = min_nodes
        self._wall_offset_s = wall_offset_s
        self._new_id = DistinctIds(new_id, carried)
        self.timeline = timeline or Timeline(canaries, detection.session_down_s, wall_offset_s)
        self._history = TrialHistory(kept)
        measuring = measuring or Measuring()
        self._shared = SharedTests(
            heartbeats=heartbeats,
            detection=detection,
            timeline=self.timeline,
            fleet_timeline=fleet_timeline or self.timeline,
            history=self._history,
            lookups=LookupResults(),
            paths=paths or Paths(),
            sources=ShareSources(
                self._history, self.timeline, heartbeats, detection.tolerated_latency_s, measuring
            ),
            retests=self._memory.retests,
            region_of=region_of or {},
            is_of_probes=measuring.is_of_probes,
            has_extra_trials=has_extra_trials,
        )
        self._resolved: dict[tuple[str, Kind], _Resolution] = {}
        """The last resolution of each shard and kind of alarm."""
        self._evaluated_at = self._forget_at = -inf
        self._kept_min_s = KEPT_PERIODS * self._shared.period_s({one.shard for one in canaries})
        self._open = [self._failure_from(record, doublings=0) for record in carried]
        """The open failures, oldest first."""
        self._count_each_failure_once()

    # --- the record of tests

    def observe(self, event: Fact | Finding | Batch) -> list[FailureChanged]:
        """Process one event, and return the changes of failures. Only an alarm that pages makes any."""
        if isinstance(event, Results):
            self.observe_all(event)
        elif isinstance(event, Settled):
            self._shared.lookups.settle(event)
            self._history.correct(event)
        elif isinstance(event, Skipped):
            self._history.skipped.append(event)
        elif isinstance(event, Looked):
            self._shared.lookups.observe(event)
        elif isinstance(event, Stalled):
            self._history.stalls.append(event)
        elif isinstance(event, Tried) and event.canary in self.timeline.canaries:
            self._note_call(event)
        elif isinstance(event, Alarm) and event.tier is Tier.PAGE:
            return [self._take_alarm(event)]
        return []

    def observe_all(self, event: Results) -> None:
        """Add the result of a trial, or a batch of them, to the history and to the open failures."""
        if isinstance(event, Trial) and self._is_ignored_success(event):
            return
        if not self._open:
            self._history.postpone(event)
            return
        for change in map(self._history.add, single_results(event)):
            for failure in self._open:
                failure.tests.note(change)
                failure.witnesses.note(change)

    def _is_ignored_success(self, trial: Trial) -> bool:
        """Return True for an outsider's successful attempt to connect, unless its own attempts have failed.

        An outsider opens no channel, so it may connect where no user can. If its successes counted, a failure
        of the whole shard would look like separate failures of each member.
        """
        canary = self.timeline.canaries.get(trial.route.receiver)
        if trial.aspect is not Aspect.CONNECT or trial.failed or canary is None or canary.member:
            return False
        tallies = (failure.tallies.get(Kind.UNCONNECTABLE) for failure in self._open)
        return not any(tally and trial.route in tally.deciding.routes for tally in tallies)

    def _note_call(self, call: Tried) -> None:
        for failure in () if call.is_for_alert else self._open:
            failure.witnesses.note_call(call)
        has_no_session = self.timeline.opened_at(call.canary) == inf
        if has_no_session:  # that counts as a lost session already, so the call is only shown in alerts
            call = replace(call, is_for_alert=True)
        self._history.add_call(self.timeline.canaries[call.canary].shard, call)

    def _forget(self, now: float) -> None:
        # The numbers of records are limited too. But rare trials, deploys and failures would take weeks to
        # reach these limits.
        self._forget_at = now + FORGET_EVERY_S
        self.timeline.forget(now - max(DEPLOYS_KEPT_S, self._kept_min_s))
        before_at = now - max(TRIALS_KEPT_S, self._kept_min_s)
        self._history.forget(before_at)
        if not self._open:  # an open failure counts the lookups of all its heartbeats
            self._shared.lookups.forget(before_at)

    # --- what the caller asks

    def advance(self, now: float) -> list[FailureChanged]:
        """Return an event for each failure that opens, changes or ends. None comes before `next_deadline`."""
        if now >= self._forget_at:
            self._forget(now)
        if not self._open or now < self._evaluated_at + EVALUATE_S:
            return []
        self._evaluated_at = now
        changes = [change for failure in list(self._open) for change in self._evaluate(failure, now)]
        self._count_each_failure_once()
        return changes

    def recount(self, now: float, is_ending: bool = False) -> list[FailureChanged]:
        """Return an update with the reason `RECOUNTED` for each failure whose reported counts are outdated.

        Call this after `advance`. While the agent `is_ending`, each further failure causes an update, because
        the next run continues from what was reported.
        """
        changes = []
        for failure in self._open:
            record, reported = failure.record, failure.reported
            is_retested = now < failure.tests.retest_ends_at
            is_due = is_outdated(reported, record, now + self._wall_offset_s, is_retested)
            has_failed_again = record.last_failure_wall != reported.last_failure_wall
            if (is_due and not failure.news) or (is_ending and has_failed_again):
                changes.append(self._report(failure, Change.UPDATED, now, RECOUNTED))
        return changes

    def next_deadline(self) -> float | None:
        """Return when to call `advance` next, or None if no failure is open."""
        return self._evaluated_at + EVALUATE_S if self._open else None

    @property
    def paging(self) -> dict[str, set[Kind]]:
        """For each shard, the kinds of failure that have raised an alarm and are not over yet."""
        paging: dict[str, set[Kind]] = {}
        for failure in self._open:
            for kind, tally in failure.tallies.items():
                for shard in tally.shards:
                    paging.setdefault(shard, set()).add(kind)
        return paging

    def rows_beside(self, failure: FailureRecord, now: float) -> tuple[ShardResults, ...]:
        """Return the next `measured` of a failure that another judge follows, such as that of a function."""
        others = [other.answers.outline for other in self._open]
        return rows_beside(self._shared.sources, Outline.of(failure), others, failure.measured, now)

    def drop(self, name: IncidentId, now: float) -> None:
        """Stop following an open failure, without an event."""
        self._open = [failure for failure in self._open if failure.id != name]
        for failure in self._open:
            for tally in failure.tallies.values():
                tally.counts.stop_excluding(name, now)

    # --- each second

    def _evaluate(self, failure: OpenFailure, now: float) -> Iterator[FailureChanged]:
        """Run the pass of one failure. Yield its change, or those of the failures that get a part of it."""
        failure.run_pass(self._neighbours(failure), now)
        course = failure.answers.course
        if course.resolved_wall is not None:
            self.drop(failure.id, now)
            for shard, kind in product(failure.tests.shards, failure.tallies):
                self._resolved[shard, kind] = _Resolution(now, failure.tests.doublings)
            yield self._report(failure, Change.RESOLVED, now, course.reason)
            return

        told_before = len(failure.news)
        for fault in failure.answers.cause.foreign:
            # An earlier fault of this list may have taken this kind of failure on these shards with it.
            if failure.paging_shards_of(fault) and not self._is_by_network(fault):
                yield self._hand_over(failure, fault, now)
        self._move(failure)
        has_lost_a_part = len(failure.news) > told_before  # its record is without that after the next pass
        if not has_lost_a_part and (failure.news or changes_between(failure.reported, failure.record)):
            yield self._report(failure, Change.UPDATED, now)

    def _neighbours(self, failure: OpenFailure) -> Neighbours:
        shards = set(failure.tests.shards)
        others = [other.answers.outline for other in self._others(failure)]
        return Neighbours([other for other in others if not shards.isdisjoint(other.shards)], self.paging)

    def _others(self, failure: OpenFailure) -> list[OpenFailure]:
        return [other for other in self._open if other is not failure]

    def _report(self, failure: OpenFailure, change: Change, now: float, *reasons: str) -> FailureChanged:
        reason = "; ".join([*reasons, *failure.news, *changes_between(failure.reported, failure.record)])
        failure.reported, failure.news = failure.record, []
        return FailureChanged(failure.record, change, reason, now)

    # --- what belongs to which failure

    def _take_alarm(self, alarm: Alarm) -> FailureChanged:
        self._evaluated_at = alarm.at
        known = self._failure_for(alarm)
        failure = known or self._open_failure(alarm)
        failure.add_alarm(alarm, self._others(failure))
        failure.run_pass(self._neighbours(failure), alarm.at, has_alarm=True)
        change = Change.UPDATED if known else Change.OPENED
        return self._report(failure, change, alarm.at, alarm_text(alarm), _evidence_text(failure, alarm.kind))

    def _failure_for(self, alarm: Alarm) -> OpenFailure | None:
        """Return the open failure that has the cause of an alarm, or None if it needs a new one."""
        if not self._open:
            return None
        recent = self._history.since(source_of(ASPECTS[alarm.kind]), self._shared.before_onset(alarm))
        labels = {trial.labels for trial in recent}
        tolerated = tolerated_share(alarm.kind, self._shared.detection)
        faults = find_faults(alarm.kind, recent, labels, tolerated, Rate(0, 0))
        on_shard = [fault for fault in faults if alarm.shard in fault.shards]
        if any(map(self._is_by_network, on_shard)):
            on_shard = []  # a bad network hits nodes by chance, so the alarm is routed without a place
        return owner_of_alarm(alarm, on_shard, self._open)

    def _is_by_network(self, fault: Fault) -> bool:
        return self._shared.paths.is_by_network(
            fault.kind, fault.rule.conjunctions[0], fault.shards, fault.last_at
        )

    def _hand_over(self, failure: OpenFailure, fault: Fault, now: float) -> FailureChanged:
        """Give a fault, as alarms, to the failure with its cause or to a new one, and return its change."""
        alarms = [_alarm_of(fault, shard, now) for shard in failure.paging_shards_of(fault)]
        known = next((other for other in self._others(failure) if other.has_cause_of(fault)), None)
        taker = known or self._open_failure(alarms[0])
        for alarm in alarms:
            taker.add_alarm(alarm, self._others(taker))
        place, taken_over = fault.rule.conjunctions[0], taker.tallies[fault.kind].taken_over
        if place not in taken_over:
            taken_over.append(place)
        taker.run_pass(self._neighbours(taker), now, has_alarm=True)

        failure.cede(fault, taker)
        failure.news.append(f"{fault.kind.value} at {spell(place)} has another cause: {taker.id}")
        reason = f"another cause than that of {failure.id}: {spell(place)}"
        return self._report(taker, Change.UPDATED if known else Change.OPENED, now, reason)

    def _move(self, failure: OpenFailure) -> None:
        """Move each symptom that another open failure explains better."""
        for symptom in failure.unexplained():
            if len(failure.tallies) > 1 and (taker := better_owner(symptom, failure, self._open)):
                taker.add_symptom(failure.tallies.pop(symptom.alarm), symptom)
                for concerned in (failure, taker):
                    concerned.news.append(f"{symptom.alarm.value} has the cause of {taker.id}")

    def _count_each_failure_once(self) -> None:
        """Let each failure leave out the places of the others. An overlap counts in the older one."""
        for older, younger in combinations(self._open, 2):
            for kind in [kind for kind in older.tallies if kind in younger.tallies]:
                older.exclude(younger, kind, keeps=True)
                younger.exclude(older, kind, keeps=False)

    def _open_failure(self, alarm: Alarm) -> OpenFailure:
        """Open a failure for an alarm. It gets a longer hold time if the last one has just ended."""
        wall = alarm.at + self._wall_offset_s
        last = self._resolved.get((alarm.shard, alarm.kind), _Resolution())
        doublings = min(last.doublings + 1, HOLD_DOUBLINGS_MAX) if alarm.at <= last.at + REFIRE_S else 0
        self._open.append(self._failure_from(blank_failure(self._new_id(wall), alarm.kind, wall), doublings))
        return self._open[-1]

    def _failure_from(self, first: FailureRecord, doublings: int) -> OpenFailure:
        return OpenFailure(FailureTests(self._shared, first, doublings), self._memory.trails, self._min_nodes)


def _evidence_text(failure: OpenFailure, alarm: Kind) -> str:
    """Return how many trials failed, such as `3 of 20 sends`. For missing heartbeats, their lookups."""
    symptom = failure.answers.symptoms[alarm]
    rates = {"store": symptom.past.stored, "replay": symptom.past.replayed}
    found = [f"{rate.missed} of {rate.total} not in the {name}" for name, rate in rates.items() if rate.total]
    if alarm is Kind.UNDELIVERED and found:
        return ", ".join(found)
    trials = Rate.sum_of(failure.tallies[alarm].counts.rates_by_labels().values())
    return f"{trials.missed} of {trials.total} {symptom.noun}"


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

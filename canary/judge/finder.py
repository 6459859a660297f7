"""Decides when a shard pages: passes a ledger's findings to the detector, and its alarms to the diagnosis.

    findings --> Detector --alarm--> GuardedDiagnosis --> ShardDiagnoses --> report(failure, news)

    Detector           decides whether the failed tests are enough for an alarm
    GuardedDiagnosis   joins the alarms into failures, locates them, and decides when they are over
    ShardDiagnoses     adds a diagnosis of each single shard, if a destination gets only some shards
    Timeline           records the sessions and deploys, for both diagnoses

A *failure* is the record from which the `FailureJoiner` makes an incident. Its *news* is a short text on what
has changed. When a failure is resolved, the finder ends its alarms in the detector.

The judge of the heartbeats has one `FailureFinder`, and so has the judge of each function.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from math import inf

from msgspec.structs import replace

from canary.config import Detection, Heartbeats
from canary.events import (
    Alarm,
    Attached,
    Canary,
    Delayed,
    Detached,
    Fact,
    FailureRecord,
    Finding,
    Kind,
    NodesListed,
    Outcome,
    Route,
    Stalled,
    Tier,
    Trial,
    Tried,
    Withdrawn,
)
from canary.judge.batches import Batch, Completed, Deliveries, Expected, Successes, flat
from canary.judge.detector import Detector
from canary.judge.detector.budget import WEIGHTS
from canary.judge.guarded_diagnosis import GuardedDiagnosis
from canary.judge.incident.by_shard import MakeDiagnosis, Report, ShardDiagnoses
from canary.judge.incident.diagnosis import EVALUATE_S, Diagnosis
from canary.judge.incident.joiner import FailureJoiner
from canary.judge.reconnects import is_explained_by_failing_connects, reconnect_test
from canary.judge.timeline import Timeline


class FailureFinder:
    """Decides that a shard fails, and reports each state of the failure.

    Pass the findings of the ledger to `follow`, and each fact to `observe` afterwards. Call `advance` at
    `next_deadline`.

    Args:
        routes: the routes of each shard.
        report: gets a failure and its news, for `joiner.report`.
        carried: the open failures to continue.
        make_diagnosis: `Diagnosis`, with the arguments bound in which heartbeats and probes differ.
        weights: each kind's share of the budget of false alarms.
        separates_shards: True if each failure also needs a diagnosis of each single shard, in `by_shard`.
        own_down_s: the `session_down` of each shard that does not use that of `detection`.
    """

    def __init__(
        self,
        heartbeats: Heartbeats,
        detection: Detection,
        canaries: Sequence[Canary],
        routes: Mapping[str, Sequence[Route]],
        *,
        joiner: FailureJoiner,
        report: Callable[[FailureRecord, str], None],
        carried: Sequence[FailureRecord],
        make_diagnosis: MakeDiagnosis,
        weights: Mapping[Kind, float] = WEIGHTS,
        separates_shards: bool = False,
        own_down_s: Mapping[str, float] = {},
    ) -> None:
        self.timeline = Timeline(canaries, detection.session_down_s, joiner.wall_offset_s, own_down_s)
        new_diagnosis = partial(
            make_diagnosis,
            heartbeats,
            detection,
            joiner.wall_offset_s,
            canaries=canaries,
            memory=joiner.memory,
            paths=joiner.paths,
            timeline=self.timeline,
        )
        self._by_shard = ShardDiagnoses(canaries if separates_shards else (), new_diagnosis, carried, joiner)
        self.diagnosis = GuardedDiagnosis(partial(new_diagnosis, joiner.new_id), carried, detection, joiner)
        self._update_paging()
        self.detector = Detector(heartbeats, detection, routes, self.paging, weights)
        self._report = report
        self._joiner, self._slow_pages = joiner, detection.slow_pages
        self._advanced_at = -inf

    @property
    def paging(self) -> Mapping[str, set[Kind]]:
        """For each shard, the kinds of failure that have raised an alarm and are not over yet."""
        return self.diagnosis.paging

    def observe(self, fact: Fact) -> None:
        """Process a lookup, a renewal, a change of a session or of the nodes, or a delay of the agent.

        Other facts are ignored.
        """
        self._by_shard.observe(fact)
        self.diagnosis.guard.call(Diagnosis.observe, fact)
        if isinstance(fact, Attached | Detached | Withdrawn):
            if test := reconnect_test(fact, self.timeline):
                self.observe(test)
            self.timeline.observe(fact)
        elif isinstance(fact, Tried):
            self.timeline.observe_call(fact)
        elif isinstance(fact, NodesListed):
            self.timeline.lives.note_list(fact)
        elif isinstance(fact, Stalled | Delayed):
            self.detector.delay(fact.at, fact.lasted_s)

    def follow(self, findings: list[Finding | Batch]) -> list[Finding | Batch]:
        """Process `findings`, append what follows from them, and return the same list."""
        detector, call_diagnosis, plain = self.detector, self.diagnosis.guard.call, self.diagnosis.plain
        # The loop also reaches the findings that it appends.
        for finding in findings:
            if type(finding) is Completed:  # only for the outputs
                continue
            if isinstance(finding, Deliveries):
                findings += detector.deliver(finding)
            elif isinstance(finding, Successes):
                detector.count_successes(finding)
            elif isinstance(finding, Expected):
                detector.expect(finding)
            elif isinstance(finding, (Outcome, Trial)) and not self._has_paged_as_unconnectable(finding):
                findings += detector.observe(finding)
            call_diagnosis(Diagnosis.observe, finding)
            if self._by_shard.guards:
                self._by_shard.observe(finding)
        if plain.symptoms:
            for event in flat(findings):
                if isinstance(event, Outcome | Trial):
                    plain.observe(event)
        return findings

    def revise(self, outcomes: Sequence[Outcome]) -> None:
        """Replace the last states of deliveries for the diagnosis. The detector keeps those that it has."""
        for outcome in outcomes:
            self.diagnosis.guard.call(Diagnosis.observe, outcome)
            self._by_shard.observe(outcome)

    def _has_paged_as_unconnectable(self, trial: Outcome | Trial) -> bool:
        """Return True if the shard pages only for failing connects, and these explain the trial."""
        if self.diagnosis.paging.get(trial.labels.shard) != {Kind.UNCONNECTABLE}:
            return False
        return is_explained_by_failing_connects(trial, self.timeline)

    def advance(self, now: float) -> list[Alarm]:
        """Report the failures that have changed, and return the alarms that begin or end."""
        self._advanced_at = now
        self.diagnosis.guard.advance(now)
        alarms = [self._with_ticket_flag(alarm) for alarm in self.detector.advance(now)]
        for alarm in [alarm for alarm in alarms if alarm.tier is Tier.PAGE]:
            reports = self.diagnosis.page(alarm)
            self._by_shard.observe(alarm)
            self._pass_on(reports, now)
        self._by_shard.advance(now)
        alarms += self._pass_on(self.diagnosis.evaluate(now), now)
        if self.diagnosis.has_failures:
            alarms += self._pass_on(self.diagnosis.remaining_reports(now), now)
        return alarms

    def next_deadline(self) -> float | None:
        """Return when to call `advance` next, or None if no call is needed."""
        plain_at = self._advanced_at + EVALUATE_S if self.diagnosis.plain.symptoms else None
        diagnosis_at = self.diagnosis.guard.call(Diagnosis.next_deadline)
        return earliest(self.detector.next_deadline(), diagnosis_at, plain_at)

    def drop(self, failure: FailureRecord, now: float) -> Sequence[Alarm]:
        """Stop following an open failure, and return the ends of its alarms."""
        self.diagnosis.drop(failure.id, now)
        self._by_shard.drop(failure.id, now)
        self._joiner.memory.trails.pop(failure.id, None)
        self._update_paging()
        return self.detector.end_alarms(failure.shards, self.paging, now)

    def _pass_on(self, reports: Sequence[Report], now: float) -> list[Alarm]:
        """Report failures with their news, and return the ends of the alarms of those that are over."""
        ends = list[Alarm]()
        due = self._by_shard.store_records(reports, now)
        for failure, news in self._by_shard.with_records(due):
            shards_that_paged = set(self.paging)
            self._update_paging()
            self._report(failure, news)
            if failure.resolved_wall is not None:
                ends += self.drop(failure, now)
            elif newly_healed := self._by_shard.healed() & shards_that_paged:
                # The failure is over on these shards, and goes on elsewhere.
                ends += self.detector.end_alarms(sorted(newly_healed), self.paging, now)
        return ends

    def _with_ticket_flag(self, alarm: Alarm) -> Alarm:
        is_slowdown = alarm.tier is Tier.PAGE and alarm.kind is Kind.LATE
        return replace(alarm, is_ticket=is_slowdown and not self._slow_pages)

    def _update_paging(self) -> None:
        self.diagnosis.update_paging(self._by_shard.healed())


def earliest(*deadlines: float | None) -> float | None:
    """Return the first of the deadlines that are not None, or None if there is none."""
    first = None
    for deadline in deadlines:  # faster than `min` of a filtered list, and it runs at each tick
        if deadline is not None and (first is None or deadline < first):
            first = deadline
    return first

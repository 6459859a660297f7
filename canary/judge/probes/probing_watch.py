"""Passes each fact to the judge of the heartbeats or to that of its function, and joins their findings."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from math import inf

from canary.config import Config, Detection
from canary.events import (
    Alarm,
    Attached,
    Detached,
    Fact,
    Finding,
    Incident,
    IncidentChanged,
    IncidentId,
    MaintenanceChanged,
    Probed,
    ProbeFact,
    RenewalDue,
    Stalled,
    Tier,
)
from canary.functions import TEXT
from canary.judge.batches import Batch
from canary.judge.detector import SUSPECT_ENDS
from canary.judge.detector.evidence import HEALTHY
from canary.judge.probes.excuses import TextHealth
from canary.judge.probes.function import FunctionWatch
from canary.judge.watch import Watch
from canary.plan import Plan
from canary.probe_plan import ProbeGroup

TEXT_SHARE = 0.9

SUSPECT_ROUNDS_MIN = 2 * HEALTHY / SUSPECT_ENDS
"""With a bound below half of this, a healthy shard would never leave the state SUSPECT. A higher bound only makes false alarms rarer."""

LOSS_SHARE = 0.5
"""The share of `tolerated_loss` with which a function is judged. Three failures in a row then page on up to ten shards."""


def watch_of(
    plan: Plan, wall_offset_s: float, new_id: Callable[[float], IncidentId], carried: Sequence[Incident] = ()
) -> Watch:
    """Return the judge of a plan, with its probes. The other arguments are those of `Watch`."""
    if plan.probes:
        return ProbingWatch(plan, wall_offset_s, new_id, carried)
    return Watch(plan.config, plan.canaries, plan.routes, wall_offset_s, new_id, carried, plan.remote_senders)


class ProbingWatch(Watch):
    """Judges the heartbeats as `Watch` does, and passes each `ProbeFact` to the judge of its function."""

    def __init__(
        self,
        plan: Plan,
        wall_offset_s: float,
        new_id: Callable[[float], IncidentId],
        carried: Sequence[Incident] = (),
    ) -> None:
        config, new_id = plan.config, _SharedIds(new_id, carried)
        super().__init__(
            replace(config, detection=_share_of(config.detection, TEXT_SHARE, config.heartbeat.period_s)),
            plan.canaries,
            plan.routes,
            wall_offset_s,
            new_id,
            [incident for incident in carried if incident.function == TEXT],
            plan.remote_senders,
        )
        self._canaries = plan.canaries
        self._health = {group.shard: TextHealth(config.detection.session_down_s) for group in plan.probes}
        for shard, health in self._health.items():
            health.note_failures(self._incidents.paging.get(shard, ()), -inf)
        self._functions = [
            FunctionWatch(
                _config_of(group, plan),
                group,
                self._health[group.shard],
                wall_offset_s,
                new_id,
                [one for one in carried if one.function == group.function.name and group.shard in one.shards],
            )
            for group in plan.probes
        ]
        self._by_name: dict[str, list[FunctionWatch]] = {}
        for group, function in zip(plan.probes, self._functions, strict=True):
            self._by_name.setdefault(group.function.name, []).append(function)
        self._functions_due_at = -inf
        self._unplanned: set[FunctionWatch] = set()
        """Those that have taken facts since their last `plan`. The facts of a probe come together, and need only one."""

    @property
    def unsettled(self) -> int:
        """The number of heartbeats and probes that await their result."""
        return super().unsettled + sum([function.unsettled for function in self._functions])

    def observe_all(self, facts: Sequence[Fact]) -> list[Finding | Batch]:
        fact = facts[-1]
        if type(fact) is ProbeFact:
            self._pass([one for one in self._by_name[fact.function] if one.owns(fact)], fact)
            return []
        findings = super().observe_all(facts)
        # `Delayed` corrects latencies by milliseconds. It can come ten times a second, and only a probe's deadline counts.
        if isinstance(fact, Stalled | MaintenanceChanged):
            self._pass(self._functions, fact)
        elif isinstance(fact, Attached | Detached) and (shard := self._shard_of[fact.canary]) in self._health:
            self._health[shard].note_session(fact)
        return findings

    def advance_all(self, now: float) -> list[Finding | Batch]:
        findings = super().advance_all(now)
        for finding in findings:
            if isinstance(finding, Alarm | IncidentChanged):
                self._note_text(finding)
        if now >= self._plan_functions():
            results = [one for each in self._functions if each.due_at <= now for one in each.report(now)]
            self._functions_due_at = min(function.due_at for function in self._functions)
            findings += [*results, *self._renewals_after(results)]
        return findings

    def next_deadline(self) -> float:
        deadline, due_at = super().next_deadline(), self._plan_functions()
        return due_at if deadline is None else min(deadline, due_at)

    def _pass(self, functions: Sequence[FunctionWatch], fact: Fact) -> None:
        for function in functions:
            function.take(fact)
        self._unplanned.update(functions)

    def _plan_functions(self) -> float:
        # Returns when the first function is due.
        while self._unplanned:
            function = self._unplanned.pop()
            function.plan()
            self._functions_due_at = min(self._functions_due_at, function.due_at)
        return self._functions_due_at

    def _note_text(self, finding: Alarm | IncidentChanged) -> None:
        suspected = [finding.kind] if isinstance(finding, Alarm) and finding.tier is Tier.SUSPECT else []
        for shard in [finding.shard] if isinstance(finding, Alarm) else finding.incident.shards:
            paging = self._incidents.paging.get(shard, ())
            if shard in self._health:
                self._health[shard].note_failures([*paging, *suspected], finding.at)

    def _renewals_after(self, results: Sequence[Probed | IncidentChanged]) -> list[RenewalDue]:
        # The canaries renew their sessions only every few minutes. If they cannot connect either, that must be found first, or
        # one fault would page twice.
        shards = {
            result.shard: result.at
            for result in results
            if isinstance(result, Probed)
            and result.function == "connect"
            and any(observation.failed for observation in result.observations)
        }
        return [RenewalDue(one.name, shards[one.shard]) for one in self._canaries if one.shard in shards]


class _SharedIds:
    """Calls `new_id` with times that are at least a second apart, whichever judge opens the incident."""

    def __init__(self, new_id: Callable[[float], IncidentId], carried: Sequence[Incident]) -> None:
        self._new_id = new_id
        self._wall = max((incident.opened_wall for incident in carried), default=-inf) + len(carried)

    def __call__(self, wall: float) -> IncidentId:
        self._wall = max(wall, self._wall + 1)
        return self._new_id(self._wall)


def _share_of(detection: Detection, share: float, period_s: float) -> Detection:
    return replace(
        detection,
        page_budget_s=detection.page_budget_s / share,
        suspect_budget_s=max(detection.suspect_budget_s / share, SUSPECT_ROUNDS_MIN * period_s),
    )


def _config_of(group: ProbeGroup, plan: Plan) -> Config:
    # A probe is not looked up, and only its deadline counts: a function may take seconds where a message takes milliseconds.
    config, period_s, deadline_s = plan.config, group.function.period_s, group.function.deadline_s
    shard = config.shard(group.shard)
    return replace(
        config,
        shards=(replace(shard, driver=replace(shard.driver, oracles=())),),
        heartbeat=replace(
            config.heartbeat, period_s=period_s, deadline_s=deadline_s, pause_allowance_s=deadline_s
        ),
        detection=replace(
            _share_of(config.detection, (1 - TEXT_SHARE) / len(plan.probes), period_s),
            tolerated_loss=LOSS_SHARE * config.detection.tolerated_loss,
            tolerated_latency_s=deadline_s,
            resolve_hold_s=max(config.detection.resolve_hold_s, 2 * period_s),
        ),
    )

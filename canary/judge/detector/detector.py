"""The interface of the detector. `__init__.py` explains the method and its terms.

An event only updates the `ShardState` of its shard. Alarms come from `advance`: `EvaluationSchedule` chooses
the shards that are due, and `TierRules` compares the evidence against each with its budgets.

Evidence is measured in rounds: 3600 means that a healthy shard looks as bad once in 3600 rounds.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from math import inf

from canary.config import Detection, Heartbeats
from canary.events import (
    Alarm,
    Change,
    IncidentChanged,
    Kind,
    Outcome,
    PathMeasured,
    Route,
    SlowArrival,
    Tier,
    Tolerated,
    Trial,
)
from canary.judge.batches import Deliveries, Expected, Successes
from canary.judge.detector.agent_delays import AgentDelays
from canary.judge.detector.baseline import ShardBaseline
from canary.judge.detector.budget import WEIGHTS
from canary.judge.detector.rounds import ARRIVED, EXPECTED, MISSED, OVERDUE, SETTLED
from canary.judge.detector.schedule import EvaluationSchedule
from canary.judge.detector.shard import SESSION, ShardState, shard_states
from canary.judge.detector.tiers import SUSPECT_ENDS, TierRules, return_to_ok

_Finding = SlowArrival | Trial | Tolerated

URGENT_ROUNDS = 1.0
"""A failure is evaluated at once only if its *stream*, one kind of failure on one route or group of routes,
adds at least this much evidence.

If each stream adds less, all streams of a shard together cannot make it SUSPECT.
"""

RELEARN_EVERY = 1000
"""Settled heartbeats between two updates of the shard's tolerated loss."""

DELAYS_S = 30.0
"""Delays of the agent are kept for this long, because an arrival may be reported as late as the heartbeat's
deadline."""


@dataclass(frozen=True, slots=True)
class ShardEvidence:
    """The evidence that one shard is failing, as of the last `Detector.advance`.

    A healthy shard reaches a value of 3600 by chance only once in 3600 rounds. The settings `suspect_budget`
    and `page_budget` are the values that raise an alarm.
    """

    suspect_rounds: float
    """Counts all silence. Compared with the budget for SUSPECT."""
    page_rounds: float
    """Ignores silence up to the pause allowance. Compared with the budget for PAGE."""
    tier: Tier
    by_kind: Mapping[Kind, float]
    """Each kind's part of `suspect_rounds`."""


class Detector:
    """Raises an alarm when a shard fails, with a limited rate of false alarms.

    Pass every `Outcome` and `Trial` to `observe`, and call `advance` at the time that `next_deadline`
    returns. When an incident is resolved, pass that event to `observe`, or call `end_alarms` if other
    incidents are still open.
    """

    def __init__(
        self,
        heartbeats: Heartbeats,
        detection: Detection,
        routes: Mapping[str, Sequence[Route]],
        paging: Mapping[str, Collection[Kind]] | None = None,
        weights: Mapping[Kind, float] = WEIGHTS,
    ) -> None:
        """Watch all shards in `routes`.

        `paging` has, for each shard, the kinds of failure that an earlier run reported and that are not over
        yet. These shards start in the state PAGE, and these kinds raise no second alarm. `weights` divides
        the budget among the kinds.
        """
        self._shards = shard_states(heartbeats, detection, routes, weights)
        if paging:
            for shard in self._configured(paging):
                shard.start_paging(paging[shard.name])
        self._delays = AgentDelays(kept_s=DELAYS_S)
        self._tiers = TierRules(heartbeats.pause_allowance_s, self._delays)
        self._schedule = EvaluationSchedule(self._shards.values())
        self._now = -inf
        """The time of the last `advance`."""
        self._has_settled = False
        """Whether a heartbeat has got its final state since `next_deadline` last updated the schedule. That
        may postpone the next evaluation."""

    # --- events

    def observe(self, event: Outcome | Trial | IncidentChanged) -> Sequence[Alarm | _Finding]:
        """Process one event, and return its findings, such as a late arrival or a new tolerated loss.

        Most calls return none. Alarms are raised by `advance`: after an event that leads to one,
        `next_deadline` is due immediately. `expect`, `deliver` and `count_successes` do the same for batches.
        """
        if isinstance(event, Outcome):
            shard, live = self._shards[event.labels.shard], event.live
            if live is EXPECTED:
                shard.expect(event.heartbeat, event.due_at, (event.route,))
                if not shard.is_planned:
                    self._schedule.plan(shard)
            elif live is ARRIVED:
                return self._arrive(shard, event)
            elif live is OVERDUE:
                shard.overdue(event)
            else:
                return self._miss_or_excuse(shard, event)
        elif isinstance(event, Trial):
            shard = self._shards[event.labels.shard]
            added = shard.add_trial(event)
            if added >= URGENT_ROUNDS or shard.is_unmeasured:
                self._schedule.mark_urgent(shard, event.at)
        elif event.change is Change.RESOLVED:
            return self.end_alarms(event.incident.shards, {}, event.at)
        return ()

    def expect(self, event: Expected) -> None:
        """Begin to wait for a heartbeat at several receivers."""
        heartbeat = event.heartbeat
        shard = self._shards[heartbeat.shard]
        shard.expect(heartbeat.id, heartbeat.due_at, event.routes)
        if not shard.is_planned:
            self._schedule.plan(shard)

    def deliver(self, event: Deliveries) -> Sequence[_Finding]:
        """Process a heartbeat's arrival at several receivers, as `observe` does for each `Outcome`."""
        shard = self._shards[event.arrivals.heartbeat.shard]
        if not shard.arrive_fast(event):
            findings: list[_Finding] = []
            for outcome in event.outcomes():
                findings += self._arrive(shard, outcome)
            return findings
        self._has_settled = True
        return shard.relearn(event.at) if shard.rounds.unlearned_settled >= RELEARN_EVERY else ()

    def count_successes(self, event: Successes) -> None:
        """Process several successful tests of one shard, as `observe` does for each `Trial`."""
        shard = self._shards[event.labels[0].shard]
        shard.count_trials(event.aspect, event.due_at, event.routes)
        if event.aspect is SESSION and shard.is_unmeasured:
            self._schedule.mark_urgent(shard, event.at)

    def _arrive(self, shard: ShardState, event: Outcome) -> Sequence[_Finding]:
        """Record an arrival. Return the findings about its latency, and a new tolerated loss.

        The latency is judged twice: whether it is reported as slow, and whether it is evidence for the alarm
        `late`.
        """
        self._has_settled = True
        findings: list[_Finding] = []
        delayed_s = self._delays.delayed_s(event.due_at, event.at)
        if slow := shard.slow_arrival(event, delayed_s):
            findings.append(slow)
            # While a slowdown pages, the whole latency counts. Otherwise a busy agent could subtract so
            # much that the arrival is not late, and the shard would seem to have recovered.
            if shard.is_in_slowdown(event):
                delayed_s = 0.0
        net_latency_s = None if event.latency_s is None else event.latency_s - delayed_s
        if late := shard.arrive(event, net_latency_s):
            added, trials = shard.count_late(event, late)
            findings += trials
            if added >= URGENT_ROUNDS:
                self._schedule.mark_urgent(shard, event.at)
        if shard.rounds.unlearned_settled >= RELEARN_EVERY:
            findings += shard.relearn(event.at)
        return findings

    def _miss_or_excuse(self, shard: ShardState, event: Outcome) -> Sequence[Tolerated]:
        self._has_settled = True
        shard.settle(event)
        if event.live is MISSED:
            self._schedule.mark_urgent(shard, event.at)
        return shard.relearn(event.at) if shard.rounds.unlearned_settled >= RELEARN_EVERY else []

    # --- conditions of the measurement

    def delay(self, at: float, lasted_s: float) -> None:
        """Record that the agent ran late for `lasted_s` seconds until `at`.

        This time is subtracted from all latencies, so that no shard is blamed for it.
        """
        self._delays.add(at, lasted_s)

    def observe_path(self, measured: PathMeasured) -> None:
        """Tolerate the latency that lost packets explain."""
        for shard in self._configured([measured.shard]):
            shard.resend_allowance.observe(measured)

    def set_routes(self, shard: str, routes: Sequence[Route], like: Callable[[Route], Route]) -> None:
        """Watch other routes of a shard, within its present share of the false alarms.

        The routes that stay keep their evidence. A new one begins with the normal latency of the route that
        `like` returns, so that a node which is slow from its start is not learned as normal.
        """
        self._shards[shard].set_routes(routes, like)

    def divide_sends(self, slot_s: float) -> None:
        """Count the sends of each `slot_s`, and not of each period, as one round. Call it before any event.

        The judge of a function uses it, so that several refused calls within its long period each count.
        """
        for shard in self._shards.values():
            shard.send_slot_s = slot_s

    def restart_measurement(self, shard: str) -> None:
        """Restart the count of rounds in which no heartbeat counted for or against the shard.

        `UNMEASURED_ROUNDS` such rounds in a row raise an alarm. Call this while the agent is the reason, and
        not the shard.
        """
        for state in self._configured([shard]):
            state.unmeasured_rounds = 0

    # --- alarms

    def advance(self, now: float) -> list[Alarm]:
        """Evaluate the shards that are due, and return an alarm for each change of tier, also to OK.

        Before `next_deadline` the result is empty.
        """
        self._now = now
        if now < self._schedule.due_at:
            return []
        alarms = list[Alarm]()
        for shard in self._schedule.take_due(now):
            alarms += self._tiers.evaluate(shard, now)
        if alarms:
            self._schedule.plan_anew()
        self._schedule.update_due_at()
        return alarms

    def next_deadline(self) -> float | None:
        """Return the monotonic time at which `advance` must be called next, or None if no call is needed."""
        schedule = self._schedule
        if self._has_settled and not schedule.has_urgent_shard:
            self._has_settled = False
            schedule.update_due_at()
        return None if schedule.due_at == inf else schedule.due_at

    def end_alarms(
        self, shards: Iterable[str], paging: Mapping[str, Collection[Kind]], at: float
    ) -> Sequence[Alarm]:
        """End the alarms about failures that are over, and return an event for each shard that works again.

        `paging` has the failures of each shard that are not over yet. Their alarms continue, and a shard
        without any works again.
        """
        resets = []
        for shard in self._configured(shards):
            if left := paging.get(shard.name):
                shard.end_kinds(left)
            else:
                resets.append(return_to_ok(shard, at))
        self._schedule.plan_anew()
        self._schedule.update_due_at()
        return resets

    # --- the evidence, and what is normal

    def evidence(self, shard: str) -> ShardEvidence:
        state = self._shards[shard]
        suspect = state.evidence(self._tiers.suspect_cutoff(self._now))
        page = state.evidence(self._tiers.page_cutoff(self._now))
        return ShardEvidence(sum(suspect.values()), sum(page.values()), state.tier, suspect)

    def is_suspected(self, shard: str, kind: Kind) -> bool:
        """Return whether this kind of failure pages, or has enough evidence to matter for SUSPECT."""
        state = self._shards.get(shard)
        if state is None:
            return False
        # With `suspect_rounds` of 3600, SUSPECT ends below 360, and one kind counts from 180 on.
        suspect_ends_rounds = SUSPECT_ENDS * state.suspect_rounds
        return kind in state.paging or state.evidence(SETTLED)[kind] >= suspect_ends_rounds / 2

    def tolerated_loss(self, shard: str) -> float:
        """Return the share, 0 to 1, that this shard may lose without an alarm: as configured, or more."""
        return self._shards[shard].losses.tolerated

    def slow_from_s(self, shard: str, route: Route) -> float:
        """Return the latency above which a delivery on this route is reported as slow."""
        return self._shards[shard].slow_from_s(route, self._now)

    def is_slow_read(self, shard: str, latency_s: float, at: float) -> bool:
        """Return True if a successful read was slow, and learn from its latency.

        No read is slow while only other kinds of failure page: lookups of missing heartbeats take longer.
        """
        state = self._shards[shard]
        if state.paging and Kind.UNREADABLE not in state.paging:
            return False
        return state.reads.is_slow(latency_s, at, is_healthy=state.tier is Tier.OK)

    def baselines(self) -> dict[str, ShardBaseline]:
        return {name: shard.baseline() for name, shard in self._shards.items()}

    def resume(self, baselines: Mapping[str, ShardBaseline], at: float) -> list[Tolerated]:
        """Continue with the `baselines` of an earlier run. Return each tolerated loss that was learned."""
        tolerated = []
        for shard in self._configured(baselines):
            tolerated += shard.resume(baselines[shard.name], at)
        return tolerated

    def _configured(self, names: Iterable[str]) -> list[ShardState]:
        # An incident may name shards that have been removed from the configuration since it opened.
        return [self._shards[name] for name in names if name in self._shards]

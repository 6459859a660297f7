"""The detector's state of one shard: heartbeats under way, scores, and what is normal.

    slot              one period of the schedule. Its heartbeats form a *round* (`live_rounds.py`)
    place             the fixed index of a route in a round (`learned_routes.py`)
    silent            a heartbeat is so from its due time until it is *settled*: arrived, missed or excused
    pause allowance   the configured time for which a healthy chat may hold a heartbeat up
    trial             the result of any other test, such as a send. Its *aspect* names what was tested
    evidence          a number of rounds: 3600 means that a healthy shard looks as bad once in 3600 rounds
    tier              the state of the alarm: OK, SUSPECT or PAGE
    late              here: slower than is normal on the route and than is tolerated, even within the deadline

`Detector` makes these calls for a heartbeat on a route:

    expect                 it was sent, and joins a round
    overdue                it has been silent for longer than the pause allowance
    settle                 it was missed at the deadline, or is excused
    slow_arrival, arrive   it has arrived. If `arrive` finds it late, `count_late` follows
    arrive_fast            it has arrived at several receivers, and nothing is to judge

Nearly all arrivals are *fast*: within the tolerated latency, on a healthy shard. They are only queued, and
`catch_up` learns from them later.

Missing heartbeats are scored in `LiveRounds`. All other failures, late arrivals included, are scored in
`ShardTrials`. `evidence` returns both, and `tiers.py` sets the tier from it.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from math import floor, inf

from canary.config import Detection, Heartbeats
from canary.events import (
    Aspect,
    HeartbeatId,
    Kind,
    Live,
    Outcome,
    Route,
    SlowArrival,
    Tier,
    Tolerated,
    Trial,
)
from canary.judge.batches import Deliveries
from canary.judge.detector.baseline import ShardBaseline
from canary.judge.detector.budget import Budget
from canary.judge.detector.learned_routes import LearnedRoutes
from canary.judge.detector.live_rounds import SLOT_SHIFT, LiveRounds
from canary.judge.detector.losses import Losses
from canary.judge.detector.resends import ResendAllowance
from canary.judge.detector.rounds import ARRIVED, EXCUSED, Round, SilenceCutoff
from canary.judge.detector.slow_reads import SlowReads
from canary.judge.detector.streams import LiveGroup, StreamReading
from canary.judge.detector.trials import ShardTrials

QUIET_S = 0.25
"""Nothing is evaluated until a heartbeat has been silent for this long, so a healthy shard needs no polls."""

OK, ARRIVAL, SEND, SESSION = Tier.OK, Aspect.ARRIVAL, Aspect.SEND, Aspect.SESSION
"""Short names for speed: looking up a member of an enum takes ten times as long."""

UNMEASURED_ROUNDS = 30
"""The alarm `unmeasured` is raised after this many rounds in a row in which no heartbeat could be judged."""

SLOWDOWN_ROUNDS = 60
"""A route belongs to a slowdown for this many periods after a late arrival.

If several senders share the schedule, a route has no heartbeat in most periods. So this time is long.
"""

FAST_ROUNDS = 8
"""`catch_up` runs at the latest when the fast arrivals of this many rounds are queued."""

LateArrival = tuple[int, bool]
"""An arrival above the 95 % quantile: the number of its round, and whether it is above the 99 % one too."""

_RoundsByKind = dict[Kind, float]
"""The evidence for each kind of failure."""


class ShardState:
    """One shard. `Detector` passes its events here, and decides when to read `evidence`."""

    def __init__(
        self,
        name: str,
        index: int,
        heartbeats: Heartbeats,
        detection: Detection,
        learned: LearnedRoutes,
        live_groups: Sequence[LiveGroup],
        trials: ShardTrials,
    ) -> None:
        self.name = name
        self.index = index
        """The position of this shard among all shards."""
        # For `EvaluationSchedule`: whether the shard is in its heap, and must be evaluated at once
        self.is_planned = False
        self.is_urgent = False
        # The state of the alarms, and their limits
        self.tier = Tier.OK
        self.paging: set[Kind] = set()
        """The kinds of failure that have paged, and are not over."""
        self.unmeasured_rounds = 0
        """Rounds in a row without a heartbeat that counts, for or against the shard."""
        self.suspect_rounds = detection.suspect_budget_s / heartbeats.period_s
        self.page_rounds = detection.page_budget_s / heartbeats.period_s
        """The evidence that raises each alarm. A budget of an hour is 3600 at one heartbeat per second."""
        self.send_slot_s = heartbeats.period_s
        """The sends of a group of senders within one slot of this length are one round."""
        self.period_s = heartbeats.period_s
        self._live_groups = live_groups
        self._trials = trials
        # What is normal
        self.losses = Losses(detection.tolerated_loss)
        self.resend_allowance = ResendAllowance()
        self.reads = SlowReads(detection.tolerated_latency_s)
        self._learned = learned
        self._tolerated_s = detection.tolerated_latency_s
        """Up to this latency, an arrival is in time whatever is normal on its route."""
        self._fast_in_a_row = self._most_fast_in_a_row = 0.0
        """Heartbeats that have arrived within that latency. Each delivery counts as a part of one."""
        # The heartbeats under way
        self._queued: list[tuple[Deliveries, int]] = []
        """The fast arrivals that `catch_up` has not counted, each with the number of their round."""
        self._queued_deliveries = 0
        self._open: dict[HeartbeatId, dict[int, Round]] = {}
        """For each heartbeat that is still awaited: the places of its unsettled routes, with their round."""
        self._session_slot = -1
        """The last slot with a trial of sessions."""
        self._reset_rounds()

    def _reset_rounds(self) -> None:
        """Discard the rounds and scores of missing heartbeats. What was learned as normal stays."""
        self.rounds = LiveRounds(self.period_s, self._learned.by_place, self._live_groups, self.losses)

    def set_routes(self, routes: Sequence[Route], like: Callable[[Route], Route]) -> None:
        """See `Detector.set_routes`."""
        self.catch_up()
        self._learned.add_new(routes, like)
        # `LiveStreams` identifies a group by its index, which may change now. The group's names stay.
        earlier = {group.names: index for index, group in enumerate(self._trials.weights(Kind.UNDELIVERED))}
        self._trials.set_routes(routes)
        weights = self._trials.weights(Kind.UNDELIVERED)
        self._live_groups = self._learned.live_groups(weights)
        self.rounds.regroup(self._live_groups, [earlier.get(group.names) for group in weights])

    def start_paging(self, kinds: Collection[Kind]) -> None:
        self.tier = Tier.PAGE
        self.paging = set(kinds)

    def reset(self) -> None:
        """Discard all evidence."""
        # Heartbeats on the way are discarded too. Otherwise the evidence that raised one alarm would raise it
        # again.
        self._reset_rounds()
        self._trials.reset()
        for learned in self._learned.by_place:
            learned.latencies.discard_held()
        self.paging.clear()
        self.unmeasured_rounds = 0

    def end_kinds(self, left: Collection[Kind]) -> None:
        """End the alarms for all kinds of failure except those in `left`."""
        ended = self.paging.difference(left)
        if Kind.UNDELIVERED in ended:
            self._reset_rounds()
        self._trials.reset(ended)
        self.paging.intersection_update(left)

    # --- heartbeats

    def expect(self, heartbeat: HeartbeatId, due_at: float, routes: Sequence[Route]) -> None:
        """Begin to wait for a heartbeat on a single route, or on all routes of its sender."""
        places = self._learned.places_of(routes)
        round_by_place = self._open.setdefault(heartbeat, {})
        round_ = self.rounds.join(due_at, places)
        for place in places:
            round_by_place[place] = round_

    def overdue(self, event: Outcome) -> None:
        """Count the heartbeat as evidence for a page from now on, until it arrives."""
        place = self._learned[event.route].place
        self._open[event.heartbeat][place].live[place] = event.live

    def settle(self, event: Outcome) -> Round:
        """Record the final state of one delivery, and return its round."""
        place = self._learned[event.route].place
        round_ = self._open[event.heartbeat][place]
        self._settle(event.heartbeat, round_, (place,), event.live)
        return round_

    def _settle(self, heartbeat: HeartbeatId, round_: Round, places: Sequence[int], live: Live) -> None:
        round_by_place = self._open[heartbeat]
        if len(places) == len(round_by_place):
            del self._open[heartbeat]
        else:
            for place in places:
                del round_by_place[place]
        round_.settle(places, live)
        if live is not EXCUSED:
            self.unmeasured_rounds = 0
        if not round_.pending:
            self.rounds.fold(is_healthy=self.tier is OK)

    def arrive(self, event: Outcome, latency_s: float | None) -> LateArrival | None:
        """Record an arrival, and learn from it. Return a result only if it is evidence of a slowdown.

        `latency_s` excludes the agent's own delays.
        """
        if self._queued:
            self.catch_up()
        round_number = self.settle(event).number
        self._trials.count(ARRIVAL, round_number, (event.route,))
        learned = self._learned[event.route]
        # Silence lasts longer than the latency: an arrival is reported only once the send is answered.
        learned.silences.learn(event.at - event.due_at)
        if latency_s is None:
            return None
        beyond_q95, beyond_q99 = learned.latencies.exceeded(latency_s)
        if latency_s > self._tolerated_s:
            self._most_fast_in_a_row = max(self._most_fast_in_a_row, self._fast_in_a_row)
            self._fast_in_a_row = 0.0
        if self.tier is OK:
            learned.latencies.learn(latency_s, event.at, round(self._most_fast_in_a_row))
        if not beyond_q95:
            return None
        if latency_s <= self._tolerated_s + self.resend_allowance.seconds_at(event.at):
            return None
        if learned.is_behind_a_late_one(event.due_at, event.at):
            return None
        learned.late_at = event.at
        return round_number, beyond_q99

    def arrive_fast(self, event: Deliveries) -> bool:
        """Do the same as `arrive` for each receiver, if no arrival can be late.

        Otherwise do nothing and return False.
        """
        # Nearly all results of an agent come this way.
        table = event.arrivals
        heartbeat = table.heartbeat.id
        places = self._learned.places_of(table.routes)
        times: Sequence[float] = table.received_at
        # `table` has a row for each receiver of the heartbeat. `event.places` are the rows that have
        # arrived now, and not places of a round. If they are only some of the rows, select those.
        if len(event.places) != len(places):
            places = [places[row] for row in event.places]
            times = [times[row] for row in event.places]
        round_ = self._open[heartbeat][places[0]]
        if self.tier is not OK or max(times) - table.began_at > self._tolerated_s:
            return False
        self._settle(heartbeat, round_, places, ARRIVED)
        self._queued.append((event, round_.number))
        self._queued_deliveries += len(places)
        if self._queued_deliveries >= FAST_ROUNDS * self._learned.initial_count:
            self.catch_up()
        return True

    def catch_up(self) -> None:
        """Learn from the queued fast arrivals. Each method that reads what was learned calls this first."""
        # Several rounds at once cost less, because the shard's data stay in the processor's caches.
        queued = self._queued
        self._queued = []
        self._queued_deliveries = 0
        by_place = self._learned.by_place
        for deliveries, round_number in queued:
            table = deliveries.arrivals
            places = self._learned.places_of(table.routes)
            due_at = table.heartbeat.due_at
            self._fast_in_a_row += len(deliveries.places) / len(places)
            for row in deliveries.places:
                learned = by_place[places[row]]
                learned.silences.learn(table.settled_at[row] - due_at)
                learned.latencies.learn(table.received_at[row] - table.began_at, due_at)
            if self._trials.is_counted(ARRIVAL):
                for row in deliveries.places:
                    self._trials.count(ARRIVAL, round_number, (table.routes[row],))

    def slow_from_s(self, route: Route, at: float) -> float:
        """See `Detector.slow_from_s`."""
        if self._queued:
            self.catch_up()
        learned = self._learned.get(route)
        usual_s = learned.latencies.usual_up_to_s(self.tier is Tier.PAGE) if learned else 0.0
        return max(usual_s, self._tolerated_s + self.resend_allowance.seconds_at(at))

    def slow_arrival(self, event: Outcome, delayed_s: float) -> SlowArrival | None:
        """Return the event for an arrival that is slow. Call this before `arrive` learns from it.

        `delayed_s` is how much of its latency the agent itself may have caused. It is subtracted only until
        a slowdown has paged. From then on, a busy agent would hide a part of the slowdown.
        """
        if event.latency_s is None or event.latency_s <= self._tolerated_s:
            return None
        excused_s = 0.0 if Kind.LATE in self.paging else delayed_s
        if event.latency_s - excused_s <= self.slow_from_s(event.route, event.at):
            return None
        return SlowArrival(event.heartbeat, event.route, event.at, event.latency_s, event.labels)

    def is_in_slowdown(self, event: Outcome) -> bool:
        """Return True if a slowdown has paged, and has lately shown on the route of this arrival."""
        recent_at = event.at - SLOWDOWN_ROUNDS * self.period_s
        return Kind.LATE in self.paging and self._learned[event.route].late_at > recent_at

    def count_late(self, event: Outcome, late: LateArrival) -> tuple[float, list[Trial]]:
        """Score a late arrival. Return the evidence that it adds, and the failed trial to report, if any.

        An arrival between the 95 % and the 99 % quantile is only scored: a healthy route has many of them.
        """
        round_number, beyond_q99 = late
        added = self._trials.fail_late(event.route, round_number, event.due_at, beyond_q99)
        trial = Trial(
            Aspect.ARRIVAL, Kind.LATE, event.route, event.due_at, event.at, event.labels, event.heartbeat
        )
        return added, [trial] if beyond_q99 else []

    # --- what is normal

    def relearn(self, at: float) -> list[Tolerated]:
        """Update the share of heartbeats that may be lost without an alarm. Return it if it has changed."""
        changed = self.rounds.learn_losses()
        self._trials.forget_healthy()
        if not changed:
            return []
        return [Tolerated(self.name, self.losses.tolerated, self.losses.missed, self.losses.settled, at)]

    def baseline(self) -> ShardBaseline:
        self.catch_up()
        routes = [learned.latencies.baseline(route) for route, learned in self._learned.items()]
        medians_s = [learned.latencies.slow_median_s() for learned in self._learned.by_place]
        slow_s = max((median_s for median_s in medians_s if median_s), default=None)
        reads = self.reads.latencies.baseline(routes[0].route)
        return ShardBaseline(
            self._tolerated_s, routes, self.losses.settled, self.losses.missed, slow_s, reads
        )

    def resume(self, baseline: ShardBaseline, at: float) -> list[Tolerated]:
        """Continue with what an earlier run has learned. Return the tolerated loss if it has changed."""
        for stored in baseline.routes:
            if stored.route in self._learned:
                self._learned[stored.route].latencies.resume(stored, baseline.tolerated_latency_s)
        if baseline.reads is not None:
            self.reads.latencies.resume(baseline.reads, baseline.tolerated_latency_s)
        # `losses` is still empty, so `relearn` gives it the stored counts as if they were new.
        self.rounds.unlearned_settled = baseline.settled
        self.rounds.unlearned_missed = baseline.missed
        return self.relearn(at)

    # --- all other trials

    def add_trial(self, event: Trial) -> float:
        """Return how much evidence the trial adds against the shard, in rounds: 0 if it went well."""
        if event.aspect is ARRIVAL:
            self.catch_up()
        slot = self.count_trials(event.aspect, event.due_at, (event.route,))
        return 0.0 if event.failed is None else self._trials.fail(event.failed, event, slot)

    def count_trials(self, aspect: Aspect, due_at: float, routes: tuple[Route, ...]) -> int:
        """Count trials in the slot of `due_at`, whatever their results, and return the slot's number."""
        slot = floor(due_at / self.period_s + SLOT_SHIFT)  # the shift offsets rounding errors
        if aspect is ARRIVAL:
            slot = self.rounds.number_in(slot)  # `arrive` counts arrivals by the number of their round too
        elif aspect is SEND:
            slot = floor(due_at / self.send_slot_s + SLOT_SHIFT)
        elif aspect is SESSION and slot > self._session_slot:
            # This is the clock of the alarm `unmeasured`: sessions are tested in every slot in which this
            # agent can judge, with or without heartbeats. `_settle` resets it at each heartbeat that counts.
            self._session_slot = slot
            self.unmeasured_rounds += 1
        self._trials.count(aspect, slot, routes)
        return slot

    # --- evidence

    def next_evaluation_at(self) -> float:
        """Return from when on the shard must be evaluated regularly. -inf: already. inf: not at all."""
        if self.tier is not OK:  # one comparison for a healthy shard
            if self.tier is Tier.SUSPECT:
                return -inf
            if Kind.UNDELIVERED in self.paging:  # further silence can raise no further alarm
                return inf
        # The first open heartbeat is the oldest. A loop reads it without a call.
        for round_by_place in self._open.values():
            place = next(iter(round_by_place))
            return round_by_place[place].due_at[place] + QUIET_S
        return inf

    def evidence(self, cutoff: SilenceCutoff) -> _RoundsByKind:
        """Return the evidence for each kind. Silence counts up to `cutoff`; with `SETTLED`, none does."""
        self.catch_up()
        return {Kind.UNDELIVERED: self.rounds.evidence(cutoff)} | self._trials.evidence()

    def evidence_without_page(self, cutoff: SilenceCutoff) -> _RoundsByKind:
        """Return `evidence` for the kinds that do not page yet."""
        self.catch_up()
        # Silence is by far the most expensive kind to evaluate, most of all while it pages.
        evidence = self._trials.evidence() if Kind.UNDELIVERED in self.paging else self.evidence(cutoff)
        return {kind: rounds for kind, rounds in evidence.items() if kind not in self.paging}

    def read(self, kind: Kind, cutoff: SilenceCutoff) -> list[StreamReading]:
        """Return the score and the onset of each stream of one kind, for an alarm."""
        if kind is Kind.UNDELIVERED:
            return self.rounds.read(cutoff, [*self._learned])
        return self._trials.read(kind)

    @property
    def is_unmeasured(self) -> bool:
        return self.unmeasured_rounds >= UNMEASURED_ROUNDS and self.tier is not Tier.PAGE


def shard_states(
    heartbeats: Heartbeats,
    detection: Detection,
    routes: Mapping[str, Sequence[Route]],
    weights: Mapping[Kind, float],
) -> dict[str, ShardState]:
    budget = Budget(detection, routes.values(), weights)
    shards: dict[str, ShardState] = {}
    shared: dict[tuple[LiveGroup, ...], tuple[LiveGroup, ...]] = {}
    for name, members in routes.items():
        learned = LearnedRoutes(members, detection.tolerated_latency_s)
        groups = learned.live_groups(budget.weights(Kind.UNDELIVERED, members))
        groups = shared.setdefault(groups, groups)  # equal shards share one tuple, which saves memory
        trials = ShardTrials(members, budget)
        shards[name] = ShardState(name, len(shards), heartbeats.of(name), detection, learned, groups, trials)
    return shards

"""Outcomes and trials -> alarms: sequential tests with a stated budget of false alarms.

Input: what became of each heartbeat on each route, and every other trial. The detector decides that a shard fails,
but not why or where. It uses no clock and no random numbers.

It works in three steps:

1.  *Streams.* Each kind of failure is watched on each route, and on groups of routes that one fault may hit together:
    all of a sender, of a receiver, of the shard. A group fails in a slot of the schedule if any of its members does.
    Multiplying the members' evidence instead would raise a page for one lost message, because all receivers miss it
    together.
2.  *Evidence.* Each stream has a score (`canary.judge.detector.evidence`): the number of rounds of normal operation that it
    would take to see this once. The weighted sum of all scores is the evidence for the whole agent. The weights add
    up to 1 (`canary.judge.detector.budget`).
3.  *Tier.* A shard becomes SUSPECT, and then PAGE, when its evidence reaches the respective budget, both in rounds.

On a healthy fleet it takes at least A rounds on average until the evidence reaches A, whatever the dependence between
streams. (Less about 25 rounds, because streams start at their steady state and not at 0.) This follows from the
construction and needs no calibration; `tests/judge/detector/test_detector.py` measures it.

Silence does not have to wait for the deadline: an overdue heartbeat counts by how unlikely a silence of its age is,
at any moment. Every other failure arrives as a `Trial` once it has happened.

The agent's own delays are subtracted from a heartbeat's latency and from its silence so far.
"""

from collections import deque
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from heapq import heappop, heappush, heapreplace
from math import floor, inf

from canary.config import Detection, Heartbeats
from canary.events import (
    Alarm,
    Aspect,
    Change,
    HeartbeatId,
    IncidentChanged,
    Kind,
    Live,
    Outcome,
    Route,
    Tier,
    Tolerated,
    Trial,
)
from canary.judge.batches import Deliveries, Expected, Successes
from canary.judge.detector.budget import WEIGHTS, Budget
from canary.judge.detector.evidence import CEILING
from canary.judge.detector.learned import Latencies, Losses, Silences
from canary.judge.detector.rounds import (
    ARRIVED,
    EXCUSED,
    EXPECTED,
    MISSED,
    OVERDUE,
    SETTLED,
    LearnedRoute,
    Round,
    SilenceCutoff,
)
from canary.judge.detector.streams import LiveGroup, LiveStreams, failing_routes
from canary.judge.detector.trials import ShardTrials

SUSPECT_ENDS = 0.1
"""SUSPECT ends when the evidence falls below this share of its bound.

At a higher share, a shard whose score stays near the bound would switch back and forth. To fall to a tenth, it must
see as many clean heartbeats as it takes to tell its loss from none.
"""

POLL_S = 0.1
"""Silence is evaluated this often at most, which delays an alarm by half of it on average."""

QUIET_S = 0.25
"""Nothing is evaluated until a heartbeat has been silent for this long, so a healthy shard needs no polls."""

URGENT_ROUNDS = 1.0
"""A failure is evaluated at once only if its stream adds at least this much evidence.

All streams of a shard together could not make it SUSPECT with less.
"""

ROUNDS_IN_SLOT = 64
"""Upper limit of rounds in one slot. A shard that is probed more often begins a new round with each route's next heartbeat."""

RELEARN_EVERY = 1000
"""Settled heartbeats between two updates of the shard's tolerated loss."""

OK, ARRIVAL, SESSION = Tier.OK, Aspect.ARRIVAL, Aspect.SESSION
"""Constants, because the lookup of an enum's member takes ten times as long and happens often for every heartbeat."""

DELAYS_S = 30.0
"""Delays of the agent are kept for this long, because an arrival may be reported as late as the heartbeat's deadline."""

UNMEASURED_ROUNDS = 30
"""Number of rounds in a row without a heartbeat that counts, for or against the shard, that raises the alarm `unmeasured`."""

FAST_ROUNDS = 8
"""Arrivals that went well are counted after this many rounds, or when something else needs the counts."""

LateArrival = tuple[int, bool]
"""The number of the round, and whether the latency is above the 99 % quantile and not only above the 95 % quantile."""

_RoundsByKind = dict[Kind, float]
"""Rounds of normal operation that it would take to see this once, by kind of failure."""


@dataclass(frozen=True, slots=True)
class ShardEvidence:
    """The evidence that one shard is failing, as of the last `Detector.advance`.

    A healthy shard reaches a value of 3600 by chance only once in 3600 rounds. The settings `suspect_budget` and `page_budget`
    are the values that raise an alarm.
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

    Pass every `Outcome` and `Trial` to `observe`, and call `advance` at the time that `next_deadline` returns. When an incident
    is resolved, pass that event to `observe`, or call `end_alarms` if other incidents are still open.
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

        `paging` has, for each shard, the kinds of failure that an earlier run reported and that are not over yet. These shards
        start in the state PAGE, and these kinds raise no second alarm. `weights` divides the budget among the kinds.
        """
        self._allowance_s = heartbeats.pause_allowance_s
        self._suspect_rounds = detection.suspect_budget_s / heartbeats.period_s
        self._page_rounds = detection.page_budget_s / heartbeats.period_s
        self._shards = _shards(heartbeats, detection, routes, weights)
        for shard in self._configured(paging or {}):
            shard.start_paging((paging or {})[shard.name])
        self._delays = _AgentDelays()
        self._now = self._evaluated_at = -inf
        self._failed = False
        """Whether a shard must be evaluated at once; see `_Shard.is_urgent`."""
        self._planned: list[tuple[float, int, _Shard]] = []
        """A heap of the shards with heartbeats under way, by the time of their next evaluation, or by an earlier time."""
        self._due_at = inf
        """No evaluation is due before this time. Heartbeats that settled since it was computed may postpone it."""
        self._has_settled = False

    def observe(self, event: Outcome | Trial | IncidentChanged) -> Sequence[Alarm | Trial | Tolerated]:
        """Process one event, and return the findings that follow from it, such as a late arrival or a new tolerated loss.

        Most calls return none. Alarms are raised by `advance`: after an event that leads to one, `next_deadline` is due
        immediately.
        """
        if isinstance(event, Outcome):
            shard, live = self._shards[event.labels.shard], event.live
            if live is EXPECTED:
                self._expect(shard, event.heartbeat, event.due_at, shard.places_of((event.route,)))
            elif live is OVERDUE:
                shard.overdue(event)
            else:
                return self._settle(shard, event)
        elif isinstance(event, Trial):
            shard = self._shards[event.labels.shard]
            added = shard.add_trial(event)
            if added >= URGENT_ROUNDS or shard.is_unmeasured:
                self._evaluate_soon(shard, event.at)
        elif event.change is Change.RESOLVED:
            return self.end_alarms(event.incident.shards, {}, event.at)
        return ()

    def expect(self, event: Expected) -> None:
        """Begin to wait for a heartbeat at several receivers."""
        heartbeat = event.heartbeat
        shard = self._shards[heartbeat.shard]
        self._expect(shard, heartbeat.id, heartbeat.due_at, shard.places_of(event.routes))

    def deliver(self, event: Deliveries) -> Sequence[Trial | Tolerated]:
        """Process a heartbeat's arrival at several receivers, as `observe` does for each `Outcome`."""
        shard = self._shards[event.arrivals.heartbeat.shard]
        if not shard.arrive_fast(event):
            return [finding for outcome in event.outcomes() for finding in self._settle(shard, outcome)]
        self._has_settled = True
        return [*self._relearn(shard, event.at)] if shard.unlearned_settled >= RELEARN_EVERY else ()

    def count_successes(self, event: Successes) -> None:
        """Process several successful tests of one shard, as `observe` does for each `Trial`."""
        shard = self._shards[event.labels[0].shard]
        shard.count_trials(event.aspect, event.due_at, event.routes)
        if event.aspect is SESSION and shard.is_unmeasured:
            self._evaluate_soon(shard, event.at)

    def delay(self, at: float, lasted_s: float) -> None:
        """Record that the agent ran late for `lasted_s` seconds until `at`.

        This time is subtracted from all latencies, so that no shard is blamed for it.
        """
        self._delays.add(at, lasted_s)

    def restart_measurement(self, shard: str) -> None:
        """Restart the count of rounds in which no heartbeat counted for or against the shard.

        `UNMEASURED_ROUNDS` such rounds in a row raise an alarm. Call this while the agent is the reason, and not the shard.
        """
        for state in self._configured([shard]):
            state.unmeasured_rounds = 0

    def advance(self, now: float) -> list[Alarm]:
        """Evaluate all shards, and return an alarm for each change of state, including the return to OK.

        A heartbeat that has not arrived yet is evidence too: the more unusual its delay, the stronger. Before `next_deadline`
        the result is empty.
        """
        self._now = now
        if now < self._due_at:
            return []
        alarms = list[Alarm]()
        if self._failed or self._next_evaluation_at() <= now:
            self._evaluated_at, self._failed = now, False
            due = [
                shard
                for shard in self._shards.values()
                if shard.take_urgent() or shard.next_evaluation_at() <= now
            ]
            alarms = [alarm for shard in due for alarm in self._evaluate(shard, now)]
            if alarms:
                self._plan_all()
        self._due_at = self._next_evaluation_at()
        return alarms

    def next_deadline(self) -> float | None:
        """Return the monotonic time at which `advance` must be called next, or None if no call is needed."""
        if self._has_settled and not self._failed:
            self._has_settled, self._due_at = False, self._next_evaluation_at()
        return None if self._due_at == inf else self._due_at

    def _next_evaluation_at(self) -> float:
        # The first shard of the heap may have settled heartbeats since it was planned. It then moves back in the heap. So the cost of
        # a call does not grow with the number of shards.
        planned = self._planned
        while planned:
            at, place, shard = planned[0]
            evaluate_at = shard.next_evaluation_at()
            if evaluate_at <= at:
                return max(at, self._evaluated_at + POLL_S)
            if evaluate_at == inf:
                heappop(planned)
                shard.is_planned = False
            else:
                heapreplace(planned, (evaluate_at, place, shard))
        return inf

    def _plan(self, shard: "_Shard") -> float:
        # Returns the time of the next evaluation. If it is inf, the next heartbeat of the shard plans it.
        evaluate_at = shard.next_evaluation_at()
        shard.is_planned = evaluate_at < inf
        if shard.is_planned:
            heappush(self._planned, (evaluate_at, shard.place, shard))
        return evaluate_at

    def _plan_all(self) -> None:
        # After a change of state, the next evaluation of a shard may be earlier than planned.
        self._planned.clear()
        for shard in self._shards.values():
            self._plan(shard)

    def _evaluate_soon(self, shard: "_Shard", at: float) -> None:
        self._failed, self._due_at = True, at
        shard.is_urgent = True

    def evidence(self, shard: str) -> ShardEvidence:
        """Return the evidence that this shard is failing, as of the last `advance`."""
        state = self._shards[shard]
        suspect = state.evidence(self._suspect_cutoff(self._now))
        page = state.evidence(self._page_cutoff(self._now))
        return ShardEvidence(sum(suspect.values()), sum(page.values()), state.tier, suspect)

    def is_suspected(self, shard: str, kind: Kind) -> bool:
        """Return whether this kind of failure pages in the shard, or has enough evidence to matter for its state SUSPECT."""
        return any(
            kind in state.paging or state.evidence(SETTLED)[kind] >= SUSPECT_ENDS * self._suspect_rounds / 2
            for state in self._configured([shard])
        )

    def tolerated_loss(self, shard: str) -> float:
        """Return the share of its heartbeats, 0 to 1, that this shard may lose without an alarm.

        The share is learned from what the shard normally loses. It is never below the configured one.
        """
        return self._shards[shard].losses.tolerated

    def _configured(self, names: Iterable[str]) -> list["_Shard"]:
        # An incident may name shards that have been removed from the configuration since it opened.
        return [self._shards[name] for name in names if name in self._shards]

    def end_alarms(
        self, shards: Iterable[str], paging: Mapping[str, Collection[Kind]], at: float
    ) -> Sequence[Alarm]:
        """End the alarms of `shards` about failures that are over, and return an event for each shard that works again.

        `paging` has the failures of each shard that are not over yet. Their alarms continue, and a shard without any works
        again.
        """
        resets = []
        for shard in self._configured(shards):
            if left := paging.get(shard.name):
                shard.end_kinds(left)
            else:
                resets.append(self._reset(shard, at))
        self._plan_all()
        self._due_at = self._next_evaluation_at()
        return resets

    def _expect(self, shard: "_Shard", heartbeat: HeartbeatId, due_at: float, places: range) -> None:
        shard.expect(heartbeat, due_at, places)
        if not shard.is_planned:
            evaluate_at = self._plan(shard)
            self._due_at = min(self._due_at, max(evaluate_at, self._evaluated_at + POLL_S))

    def _settle(self, shard: "_Shard", event: Outcome) -> Sequence[Trial | Tolerated]:
        self._has_settled = True
        findings: Sequence[Trial] = ()
        if event.live is ARRIVED:
            latency_s = event.latency_s
            if latency_s is not None:
                latency_s -= self._delays.delayed_s(event.due_at, event.at)
            late = shard.arrive(event.heartbeat, event.route, event.due_at, event.at, latency_s)
            if late is not None:
                findings = self._count_late(shard, event, late)
        else:
            shard.settle(event.heartbeat, event.route, event.live)
            if event.live is MISSED:
                self._evaluate_soon(shard, event.at)
        if shard.unlearned_settled < RELEARN_EVERY:
            return findings
        return [*findings, *self._relearn(shard, event.at)]

    def _count_late(self, shard: "_Shard", event: Outcome, late: LateArrival) -> list[Trial]:
        added, findings = shard.count_late(event, late)
        if added >= URGENT_ROUNDS:
            self._evaluate_soon(shard, event.at)
        return findings

    def _relearn(self, shard: "_Shard", at: float) -> Iterator[Tolerated]:
        if learned := shard.relearn(at):
            yield learned

    def _suspect_cutoff(self, now: float) -> SilenceCutoff:
        # The agent may not have read yet what arrived while it was late, so it ignores as much silence. That is never more than the
        # pause allowance, which a page ignores anyway, so a page does not come later.
        return SilenceCutoff(now - self._delays.delayed_s(now - self._allowance_s, now))

    def _page_cutoff(self, now: float) -> SilenceCutoff:
        return SilenceCutoff(now - self._allowance_s, overdue_only=True)

    def _evaluate(self, shard: "_Shard", now: float) -> Iterator[Alarm]:
        if shard.tier is Tier.PAGE:
            yield from self._evaluate_other_kinds(shard, now)
            return
        suspect_cutoff = self._suspect_cutoff(now)
        evidence = shard.evidence(suspect_cutoff)
        rounds = sum(evidence.values())
        if shard.tier is Tier.OK and rounds >= self._suspect_rounds:
            yield shard.change(Tier.SUSPECT, now, suspect_cutoff, evidence)
        if shard.tier is Tier.SUSPECT:
            page_cutoff = self._page_cutoff(now)
            if rounds >= self._page_rounds:  # a page ignores more silence, so its evidence is never higher
                evidence = shard.evidence(page_cutoff)
            if sum(evidence.values()) >= self._page_rounds:
                yield shard.change(Tier.PAGE, now, page_cutoff, evidence)
            elif rounds < SUSPECT_ENDS * self._suspect_rounds:
                yield shard.change(Tier.OK, now, suspect_cutoff, shard.evidence(suspect_cutoff))
        if shard.is_unmeasured:
            yield shard.page_unmeasured(now)

    def _evaluate_other_kinds(self, shard: "_Shard", now: float) -> Iterator[Alarm]:
        # Each further kind must reach the budget by itself. A kind that pages already ends only with its incident.
        page_cutoff = self._page_cutoff(now)
        for kind, rounds in shard.evidence(page_cutoff).items():
            if kind not in shard.paging and rounds >= self._page_rounds:
                yield shard.change(Tier.PAGE, now, page_cutoff, {kind: rounds})

    def _reset(self, shard: "_Shard", at: float) -> Alarm:
        shard.reset()
        return shard.change(Tier.OK, at, SETTLED, shard.evidence(SETTLED))


class _AgentDelays:
    def __init__(self) -> None:
        self._spans: deque[tuple[float, float]] = deque()
        """Beginning and end of each delay, in the order of their ends."""
        self.ended_at = -inf
        """End of the latest one."""

    def add(self, at: float, lasted_s: float) -> None:
        self._spans.append((at - lasted_s, at))
        self.ended_at = at
        while self._spans[0][1] < at - DELAYS_S:
            self._spans.popleft()

    def delayed_s(self, from_at: float, to_at: float) -> float:
        # Spans may overlap, because a delay may be part of a stall that is reported later.
        if self.ended_at <= from_at:
            return 0.0
        total_s, counted_from = 0.0, to_at
        for began_at, ended_at in reversed(self._spans):
            if ended_at <= from_at:
                break
            total_s += max(min(ended_at, counted_from) - max(began_at, from_at), 0.0)
            counted_from = min(counted_from, began_at)
        return total_s


# --- one shard --------------------------------------------------------------------------------------------------------


def _shards(
    heartbeats: Heartbeats,
    detection: Detection,
    routes: Mapping[str, Sequence[Route]],
    weights: Mapping[Kind, float],
) -> dict[str, "_Shard"]:
    budget, shards = Budget(detection, routes.values(), weights), dict[str, _Shard]()
    shared: dict[tuple[LiveGroup, ...], tuple[LiveGroup, ...]] = {}
    for name, members in routes.items():
        places = {route: place for place, route in enumerate(_by_sender(members))}
        groups = tuple(
            LiveGroup(tuple([places[route] for route in group.routes]), weight, group.single)
            for group, weight in budget.weights(Kind.UNDELIVERED, members).items()
        )
        groups, trials = shared.setdefault(groups, groups), ShardTrials(members, budget)
        shards[name] = _Shard(name, len(shards), heartbeats, detection, [*places], groups, trials)
    return shards


def _by_sender(routes: Sequence[Route]) -> list[Route]:
    # Returns the routes in their order, except that those of one sender follow each other.
    senders = {sender: number for number, sender in enumerate(dict.fromkeys(one.sender for one in routes))}
    return sorted(routes, key=lambda route: senders[route.sender])


class _Shard:
    """The detector's state of one shard: arrivals, evidence and alarm state."""

    def __init__(
        self,
        name: str,
        place: int,
        heartbeats: Heartbeats,
        detection: Detection,
        routes: Sequence[Route],
        live_groups: Sequence[LiveGroup],
        trials: ShardTrials,
    ) -> None:
        self.name = name
        self.place = place
        """Position among the shards, which orders shards with equal times."""
        self.is_planned = False
        """Whether the detector has planned the next evaluation of this shard."""
        self.is_urgent = False
        """Whether the shard must be evaluated at once, because something has failed."""
        self.tier = Tier.OK
        self.paging: set[Kind] = set()
        self.losses = Losses(detection.tolerated_loss)
        self.unmeasured_rounds = 0
        """Rounds in a row without a heartbeat that counts, for or against the shard."""
        self._period_s = heartbeats.period_s
        self._routes = len(routes)
        self._live_groups = live_groups
        self._trials = trials
        pooled = Silences(prior=None)
        self._learned = {
            route: LearnedRoute(place, Silences(prior=pooled), Latencies(detection.tolerated_latency_s))
            for place, route in enumerate(routes)
        }
        self._by_place = [*self._learned.values()]
        self._fast_s = detection.tolerated_latency_s
        """Up to this latency, an arrival is in time whatever is normal on its route."""
        self._fast: list[tuple[Deliveries, int]] = []
        """Such arrivals that `catch_up` has not counted, each with the number of their round."""
        self._fast_count = 0
        self._open: dict[HeartbeatId, dict[int, Round]] = {}
        """The heartbeats that are on their way. Each has its round for the place of each route on which it is not settled."""
        self._session_slot = -1
        self._start()

    def _start(self) -> None:
        self._live = LiveStreams(self._live_groups)
        self._rounds: list[Round] = []
        self._newest = Round(-1, -1, (), 1.0, closed=True)
        self.unlearned_settled = self._unlearned_missed = 0

    def start_paging(self, kinds: Collection[Kind]) -> None:
        self.tier, self.paging = Tier.PAGE, set(kinds)

    def reset(self) -> None:
        # Heartbeats on the way are discarded too. Otherwise the evidence that raised one alarm would raise it again.
        self._start()
        self._trials.reset()
        self.paging.clear()
        self.unmeasured_rounds = 0

    def end_kinds(self, left: Collection[Kind]) -> None:
        """End the alarms for all kinds of failure except those in `left`."""
        ended = self.paging.difference(left)
        if Kind.UNDELIVERED in ended:
            self._start()
        self._trials.reset(ended)
        self.paging.intersection_update(left)

    # --- the live path

    def places_of(self, routes: Sequence[Route]) -> range:
        """Return the places of `routes`, which is a single route, or all routes of one sender in their order."""
        first = self._learned[routes[0]].place
        return range(first, first + len(routes))

    def expect(self, heartbeat: HeartbeatId, due_at: float, places: range) -> None:
        slot, rounds = self._slot(due_at), self._open.setdefault(heartbeat, {})
        is_late = slot < self._newest.slot
        for part in [range(place, place + 1) for place in places] if is_late else [places]:
            round_ = self._newest
            if slot != round_.slot or not round_.has_room(part):
                round_ = self._next_round(slot)
            round_.join(part, due_at)
            for place in part:
                rounds[place] = round_

    def overdue(self, event: Outcome) -> None:
        """Count the heartbeat as evidence for a page from now on, until it arrives."""
        place = self._learned[event.route].place
        self._open[event.heartbeat][place].live[place] = event.live

    def settle(self, heartbeat: HeartbeatId, route: Route, live: Live) -> Round:
        place = self._learned[route].place
        round_ = self._open[heartbeat][place]
        self._settle(heartbeat, round_, (place,), live)
        return round_

    def _settle(self, heartbeat: HeartbeatId, round_: Round, places: Sequence[int], live: Live) -> None:
        rounds = self._open[heartbeat]
        if len(places) == len(rounds):
            del self._open[heartbeat]
        else:
            for place in places:
                del rounds[place]
        round_.settle(places, live)
        if live is not EXCUSED:
            self.unmeasured_rounds = 0
        if not round_.pending:
            self._fold()

    def arrive(
        self, heartbeat: HeartbeatId, route: Route, due_at: float, at: float, latency_s: float | None
    ) -> LateArrival | None:
        """Record an arrival. Return None if its latency is normal.

        `latency_s` is the latency without the delay that this agent itself caused.
        """
        if self._fast:
            self.catch_up()
        slot = self.settle(heartbeat, route, ARRIVED).number
        self._trials.count(ARRIVAL, slot, (route,))
        return self._learn(self._learned[route], slot, due_at, at, latency_s)

    def arrive_fast(self, event: Deliveries) -> bool:
        """Do the same as `arrive` for each receiver, if no arrival can be late and all are in one round.

        Otherwise do nothing and return False.
        """
        # Nearly all results of an agent come this way.
        table = event.arrivals
        heartbeat, routes = table.heartbeat.id, self.places_of(table.routes)
        is_whole = len(event.places) == len(routes)
        places = routes if is_whole else [routes[place] for place in event.places]
        times = table.received_at if is_whole else [table.received_at[place] for place in event.places]
        round_ = self._open[heartbeat][places[0]]
        if self.tier is not OK or max(times) - table.began_at > self._fast_s or round_.joined < len(routes):
            return False
        self._settle(heartbeat, round_, places, ARRIVED)
        self._fast.append((event, round_.number))
        self._fast_count += len(places)
        if self._fast_count >= FAST_ROUNDS * self._routes:
            self.catch_up()
        return True

    def catch_up(self) -> None:
        """Learn from what went well since the last call. Every method that reads what was learned must call this first."""
        # The data of a shard are then in the processor's caches for all rounds but the first.
        fast, self._fast, self._fast_count = self._fast, [], 0
        for deliveries, slot in fast:
            table = deliveries.arrivals
            first, due_at = self.places_of(table.routes).start, table.heartbeat.due_at
            for place in deliveries.places:
                learned = self._by_place[first + place]
                learned.silences.learn(table.settled_at[place] - due_at)
                learned.latencies.learn(0.0)  # all latencies up to the floor count alike
            for place in deliveries.places if self._trials.is_counted(ARRIVAL) else ():
                self._trials.count(ARRIVAL, slot, (table.routes[place],))

    def _learn(
        self, learned: LearnedRoute, slot: int, due_at: float, at: float, latency_s: float | None
    ) -> LateArrival | None:
        # Silence lasts longer than the latency: an arrival is reported only once the send is answered.
        learned.silences.learn(at - due_at)
        if latency_s is None:
            return None
        latencies = learned.latencies
        beyond_q95 = beyond_q99 = False
        if latency_s > latencies.floor_s:
            beyond_q95, beyond_q99 = latencies.exceeded(latency_s)
        if self.tier is OK:
            latencies.learn(latency_s)
        if not beyond_q95 or learned.is_behind_a_late_one(due_at, at):
            return None
        learned.late_at = at
        return slot, beyond_q99

    def count_late(self, event: Outcome, late: LateArrival) -> tuple[float, list[Trial]]:
        """Return the evidence that this arrival adds against the shard, and the failed checks to report."""
        slot, beyond_q99 = late
        added = self._trials.fail_late(event.route, slot, event.due_at, beyond_q99)
        trial = Trial(
            Aspect.ARRIVAL, Kind.LATE, event.route, event.due_at, event.at, event.labels, event.heartbeat
        )
        return added, [trial] if beyond_q99 else []

    def _slot(self, due_at: float) -> int:
        # Due times are sums of floats. The small shift keeps n * period in slot n.
        return floor(due_at / self._period_s + 1e-6)

    def _next_round(self, slot: int) -> Round:
        if slot < self._newest.slot:
            # A round of its own, because a closed round must not change its evidence.
            return self._begin(slot, closed=True)
        self._newest.closed = True
        self._newest = self._begin(slot, closed=False)
        return self._newest

    def _begin(self, slot: int, closed: bool) -> Round:
        number = self._newest.number + 1 if slot == self._newest.slot else slot * ROUNDS_IN_SLOT
        round_ = Round(number, slot, self._by_place, self.losses.tolerated, closed)
        self._rounds.append(round_)
        return round_

    def _fold(self) -> None:
        # Rounds are added to the scores in the order of sending.
        while self._rounds and self._rounds[0].closed and not self._rounds[0].pending:
            round_ = self._rounds.pop(0)
            self._live.fold(round_)
            if self.tier is OK:
                self.unlearned_settled += round_.arrived + round_.missed
                self._unlearned_missed += round_.missed

    def relearn(self, at: float) -> Tolerated | None:
        """Update the share of heartbeats that the shard may lose without an alarm. Return None if it stayed the same."""
        changed = self.losses.learn(self.unlearned_settled, self._unlearned_missed)
        self.unlearned_settled = self._unlearned_missed = 0
        self._live.forget_healthy()
        self._trials.forget_healthy()
        if not changed:
            return None
        return Tolerated(self.name, self.losses.tolerated, self.losses.missed, self.losses.settled, at)

    # --- all other trials

    def add_trial(self, event: Trial) -> float:
        """Return how much evidence the check adds against the shard, in rounds (periods of the schedule): 0 if it went well."""
        if event.aspect is ARRIVAL:
            self.catch_up()
        slot = self.count_trials(event.aspect, event.due_at, (event.route,))
        return 0.0 if event.failed is None else self._trials.fail(event.failed, event, slot)

    def count_trials(self, aspect: Aspect, due_at: float, routes: tuple[Route, ...]) -> int:
        """Count checks in the slot of the time `due_at`, whatever their results, and return the number of the slot."""
        slot = self._slot(due_at)
        if aspect is ARRIVAL:
            # Counted by the outcomes, which have several rounds in a slot while the shard is probed.
            slot = self._newest.number if slot == self._newest.slot else slot * ROUNDS_IN_SLOT
        elif aspect is SESSION and slot > self._session_slot:
            # There is a trial of sessions in every slot in which this agent is able to judge.
            self._session_slot = slot
            self.unmeasured_rounds += 1
        self._trials.count(aspect, slot, routes)
        return slot

    # --- evidence and alarms

    def take_urgent(self) -> bool:
        was_urgent, self.is_urgent = self.is_urgent, False
        return was_urgent

    def next_evaluation_at(self) -> float:
        if self.tier is not OK:
            if self.tier is Tier.SUSPECT:
                return -inf
            if Kind.UNDELIVERED in self.paging:
                return inf
        for oldest in self._open.values():  # they were added in the order of their due times
            place = next(iter(oldest))
            return oldest[place].due_at[place] + QUIET_S
        return inf

    def evidence(self, cutoff: SilenceCutoff) -> _RoundsByKind:
        self.catch_up()
        return {Kind.UNDELIVERED: self._live.evidence(self._rounds, cutoff)} | self._trials.evidence()

    def change(self, tier: Tier, now: float, cutoff: SilenceCutoff, evidence: _RoundsByKind) -> Alarm:
        was, self.tier = self.tier, tier
        # The alarm names the strongest kind of failure, and the routes where it occurs.
        kind = max(evidence, key=evidence.__getitem__)
        if tier is Tier.PAGE:
            self.paging.add(kind)
        if kind is Kind.UNDELIVERED:
            readings = self._live.read(self._rounds, cutoff, [*self._learned])
        else:
            readings = self._trials.read(kind)
        strongest = max(readings, key=lambda one: (one.weight * one.score, -one.onset_at), default=None)
        return Alarm(
            shard=self.name,
            tier=tier,
            was=was,
            at=now,
            evidence_rounds=sum(evidence.values()),
            loss=strongest.loss if strongest else 0.0,
            onset_at=min(strongest.onset_at, now) if strongest else now,
            routes=failing_routes(readings),
            kind=kind,
        )

    @property
    def is_unmeasured(self) -> bool:
        return self.unmeasured_rounds >= UNMEASURED_ROUNDS and self.tier is not Tier.PAGE

    def page_unmeasured(self, now: float) -> Alarm:
        was, self.tier = self.tier, Tier.PAGE
        self.paging.add(Kind.UNMEASURED)
        onset_at = now - self.unmeasured_rounds * self._period_s
        return Alarm(self.name, Tier.PAGE, was, now, CEILING, 1.0, onset_at, (), Kind.UNMEASURED)

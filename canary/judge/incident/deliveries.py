"""Adds up the counts of the availability for each open incident, so that its headline agrees with all other figures.

The availability adds up all senders of a period, and some of those in the period of the onset were due before it. So the counts begin
with the next period. A page can come before that one is counted, and its share is then taken from the single heartbeats.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Mapping
from math import ceil, inf

from msgspec.structs import replace

from canary.config import Heartbeats
from canary.events import (
    Aspect,
    Availability,
    Counted,
    DeliveryGroup,
    FailureRecord,
    IncidentId,
    Kind,
    Live,
    Measured,
    Probed,
    Rate,
    Route,
    Stalled,
)
from canary.judge.availability import period_at, period_begin_at, total
from canary.judge.incident.history import TrialHistory, TrialRecord

KEPT_S = 600.0
"""Counts are kept for this long, because an incident opens after its onset. A small loss takes minutes to prove."""

WINDOW_S = (6.0, 60.0)
"""The shortest and the longest time over which the share that fails now is measured."""

WINDOW_FAILURES = 40
"""Between these limits the time is long enough for this many failures, so that chance changes the share by about a sixth."""

WORST_MIN = 9
"""The fewest deliveries of which a share can be the worst one. The first one alone has always failed."""

OWN_S = 30.0
"""What fails this long after the last failure of an incident belongs to another one."""

COUNTED_AFTER_S = 5.0
"""The counts of a period come within this time after its last heartbeat is overdue."""

MARGIN_S = 15.0
"""Stalls within this time before the first failed test, or after the last, may hide a part of a failure."""

STALLED_S = 5.0
"""They do so if they add up to this time."""

ROUNDING_S = 1e-4
"""The onset and the begin of a period can be due times, which rounding must not exclude."""

PROBE_STEP_S = 1.0
"""The period in which the results of probes are counted, whatever their pace."""

OF_SENDS = (Kind.REJECTED, Kind.UNACKED)
"""Only the agent of the sender sees these failures. Other agents would add only their successes."""

SEPARATE = 0.0
"""The `Measured.period_s` of probes: each count has the due time of one probe."""


class IncidentDeliveries:
    """Pass each `Measured` event to `observe`.

    `carried` are the incidents of an earlier run, whose counts are continued.
    `regions` are those of this agent's canaries.
    """

    def __init__(
        self,
        heartbeats: Heartbeats,
        wall_offset_s: float,
        carried: Iterable[FailureRecord],
        history: TrialHistory,
        stretch: Callable[[Collection[str]], float] = lambda _: 1.0,
        regions: Collection[str] = (),
    ) -> None:
        self._regions = regions
        self._stretch = stretch
        self._history = history
        self._heartbeats = heartbeats
        self.are_separate = False
        """True if the counts are those of single probes."""
        self._allowance_s = heartbeats.pause_allowance_s
        self._wall_offset_s = wall_offset_s
        self._final = deque[Counted]()
        self._stalls = deque[Stalled]()
        self._provisional: tuple[Counted, ...] = ()
        self._measured_at, self._first_due_at = 0.0, inf
        self._older: dict[IncidentId, Availability] = {}
        """For each open incident, the sum of its counts that are no longer kept."""
        for failure in carried:
            rate = failure.deliveries
            self._older[failure.id] = Availability(arrived=rate.total - rate.missed, failed=rate.missed)

    def observe(self, event: Measured, failures: Iterable[FailureRecord]) -> None:
        """Store the counts of `event`. `failures` are the open ones."""
        self._final += event.final
        self._provisional, self._measured_at = event.provisional, event.at
        if self._first_due_at == inf:
            self._first_due_at = min((one.due_at for one in (*event.final, *event.provisional)), default=inf)
        self.are_separate = event.period_s == SEPARATE
        dropped = []
        while self._final and self._final[0].due_at < event.at - KEPT_S:
            dropped.append(self._final.popleft())
        self._older = {
            failure.id: self._older.get(failure.id, Availability()) + total(self._own(failure, dropped))
            for failure in failures
        }

    def observe_stall(self, stall: Stalled) -> None:
        self._stalls.append(stall)
        while self._stalls[0].at < stall.at - KEPT_S:
            self._stalls.popleft()

    def began_after_stall(self, failure: FailureRecord) -> bool:
        onset_at = self._onset_at(failure)
        before = (one for one in self._stalls if onset_at - MARGIN_S < one.at <= onset_at + 1.0)
        return sum(one.lasted_s for one in before) >= STALLED_S

    def ended_before_stall(self, failure: FailureRecord) -> bool:
        if failure.ended_wall is None:
            return False
        ended_at = failure.ended_wall - self._wall_offset_s
        # A stall also excuses the tests that still wait for their deadline.
        until_at = ended_at + self._heartbeats.slowest(failure.shards).deadline_s + MARGIN_S
        after = (one for one in self._stalls if ended_at < one.at <= until_at + one.lasted_s)
        # An earlier finding stays, because old stalls are dropped while the incident may still be open.
        return failure.may_have_ended_later or sum(one.lasted_s for one in after) >= STALLED_S

    def with_shares(self, failure: FailureRecord, now: float, changed_at: float = -inf) -> FailureRecord:
        """Return `failure` with `deliveries`, `current` and `worst`, from its onset to its last failed test.

        `current` counts only deliveries from `changed_at` on, when the failure last changed or returned.
        """
        begin_at, period_s = self._begin_at(failure), self._period_s(failure)

        def period_of(at: float) -> int:
            return int((at - begin_at) // period_s)

        # Only whole periods count, so that each sender has the same weight. They must be old enough for a missing delivery to be
        # overdue, because a success is known earlier.
        whole_periods = period_of(self._measured_at - self._allowance_s)
        periods = defaultdict[int, Availability](Availability)
        for count in self._own(failure, (*self._final, *self._provisional)):
            if (number := period_of(count.due_at)) < whole_periods:
                periods[number] += count.deliveries
        last_due, *earlier_due = (periods[whole_periods - back].due for back in (1, 2, 3))
        if last_due < min(earlier_due):
            whole_periods -= 1  # some senders of the last period are not counted yet
            del periods[whole_periods]
        for number in self._biased_periods(failure, periods):
            del periods[number]

        last_at = (failure.last_failure_wall or inf) - self._wall_offset_s
        last_period = period_of(min(last_at, self._measured_at))
        within = (counts for number, counts in periods.items() if number <= last_period)
        mean = _rate(sum(within, self._older.get(failure.id, Availability())))
        first_period = ceil(max(changed_at - 2 * ROUNDING_S - begin_at, 0) / period_s)
        unchanged = {number: counts for number, counts in periods.items() if number >= first_period}
        if not self.are_separate and self._first_due_at < inf:
            # Only some senders were due in the first period of this run.
            unchanged.pop(period_of(self._first_due_at), None)
        before = Rate(0, 0) if first_period else failure.current
        current = self._latest(unchanged, whole_periods, period_s, before)
        if last_at < self._measured_at - KEPT_S:  # the older counts include the time after it
            mean = failure.deliveries
        elif not mean.missed and min(whole_periods, last_period) < 1 and not self.are_separate:
            mean = current = self._first_share(failure, last_at, now)
        if not failure.is_failing or failure.has_paused:
            current = Rate(0, 0)
        is_own = self.are_separate or last_at >= self._measured_at - OWN_S - 2 * period_s
        telling = [rate for rate in ((current, mean) if is_own else (mean,)) if rate.total >= WORST_MIN]
        worst = max([failure.worst, *telling], key=lambda rate: (rate.share, rate.total))
        return replace(failure, deliveries=mean, current=current, worst=worst)

    def _biased_periods(self, failure: FailureRecord, periods: Mapping[int, Availability]) -> set[int]:
        """Return the periods in which a stall of the agent has excused the losses, but left the arrivals.

        The result is empty if no other period has a failure, because no share would remain.
        """
        begin_at, period_s = self._begin_at(failure), self._period_s(failure)
        deadline_s = self._heartbeats.slowest(failure.shards).deadline_s
        stalled = set[int]()
        for stall in self._stalls:
            from_at = stall.at - min(stall.lasted_s, KEPT_S) - deadline_s
            first, last = (int((at - begin_at) // period_s) for at in (from_at, stall.at))
            stalled.update(range(first, last + 1))
        biased = stalled & {number for number, counts in periods.items() if counts.unwatched and counts.due}
        return biased if any(periods[number].failed for number in periods.keys() - biased) else set()

    def _latest(
        self, periods: Mapping[int, Availability], whole_periods: int, period_s: float, before: Rate
    ) -> Rate:
        shortest_s, longest_s = WINDOW_S
        counts = Availability()
        for number in sorted(periods, reverse=True):
            counts += periods[number]
            length_s = (whole_periods - number) * period_s
            if length_s >= shortest_s and counts.unwatched and not counts.due:
                return Rate(0, 0)  # an old share would lower that of the agents which can still measure
            if length_s >= shortest_s and counts.failed >= (1 if length_s >= longest_s else WINDOW_FAILURES):
                break
        return _rate(counts) if counts.failed else before

    def _first_share(self, failure: FailureRecord, last_at: float, now: float) -> Rate:
        """Return the share of the heartbeats that are missing from the onset to `last_at`. Each route counts once."""
        period_s = self._period_s(failure)
        is_young = now < self._begin_at(failure) + period_s + self._allowance_s + COUNTED_AFTER_S
        if not is_young or not failure.is_failing:
            return failure.deliveries
        results = defaultdict[Route, list[bool]](list)
        for trial in self._decided_trials(failure, now):
            if trial.due_at <= last_at or trial.route not in results:
                results[trial.route].append(trial.live is not Live.ARRIVED)
        missed = round(sum(sum(of_route) / len(of_route) for of_route in results.values()))
        # Each sender of the period before must have a result, or the others would count for too much.
        before = self._history.since(Aspect.LIVE, self._onset_at(failure) - period_s)
        senders = {trial.route.sender for trial in before if trial.labels.shard in failure.shards}
        is_known = missed and senders <= {route.sender for route in results}
        return Rate(missed, len(results)) if is_known else Rate(0, 0)

    def _decided_trials(self, failure: FailureRecord, now: float) -> list[TrialRecord]:
        # A heartbeat counts when it has a result at all receivers or is overdue, because its arrivals are known before its losses.
        trials = [
            trial
            for trial in self._history.since(Aspect.LIVE, self._onset_at(failure))
            if trial.labels.shard in failure.shards and trial.shows(Kind.UNDELIVERED) is not None
        ]
        results = Counter(trial.heartbeat for trial in trials)
        receivers = Counter(shard for shard, _ in {(one.labels.shard, one.route.receiver) for one in trials})
        complete = {one.heartbeat for one in trials if results[one.heartbeat] == receivers[one.labels.shard]}
        return [one for one in trials if one.due_at <= now - self._allowance_s or one.heartbeat in complete]

    def _own(self, failure: FailureRecord, counts: Iterable[Counted]) -> list[Counted]:
        begin_at = self._begin_at(failure)
        own = [one for one in counts if one.due_at >= begin_at and one.group.shard in failure.shards]
        if failure.kind in OF_SENDS and self._regions:
            return [one for one in own if one.group.sender_region in self._regions]
        return own

    def _begin_at(self, failure: FailureRecord) -> float:
        onset_at, period_s = self._onset_at(failure), self._period_s(failure)
        if self.are_separate:
            return onset_at
        # If each node sends only every few periods, the next ones would lack the node that has failed.
        skipped = self._stretch(failure.shards) < 2
        return period_begin_at(period_at(onset_at, period_s) + skipped, period_s) - ROUNDING_S

    def _period_s(self, failure: FailureRecord) -> float:
        return PROBE_STEP_S if self.are_separate else self._heartbeats.slowest(failure.shards).period_s

    def _onset_at(self, failure: FailureRecord) -> float:
        return failure.onset_wall - self._wall_offset_s - ROUNDING_S


def measured_probes(results: Iterable[Probed], now: float, looks_for_leak: bool) -> Measured:
    """Return the results of probes as counts of deliveries: one for each user that had to see a result.

    A probe that looks for a leak counts once, because its members only prove that the message was sent.
    """
    counts = []
    for result in results:
        failed = sum(one.failed is not None for one in result.observations)
        worked = sum(one.failed is None and one.is_judged for one in result.observations)
        if looks_for_leak:
            failed, worked = (1, 0) if failed else (0, min(worked, 1))
        group = DeliveryGroup(result.shard, result.sender.region, result.sender.region, result.sender.build)
        counts.append(Counted(result.due_at, group, Availability(arrived=worked, failed=failed)))
    return Measured(now, SEPARATE, tuple(counts), ())


def _rate(counts: Availability) -> Rate:
    return Rate(round(counts.failed), round(counts.due))

"""Counts the deliveries of one run, from its events. `__init__.py` defines availability, with an example.

    slot     one period of one sender, with its heartbeats. Its counts are *provisional*, and later *final*
    way      how a delivery counts: ARRIVED, FAILED, REPLACED, or UNWATCHED if this agent cannot judge it
    group    the labels by which counts are kept apart, such as the shard
    part     a number of deliveries with the same group and way
    remote   of another agent

A heartbeat is announced by `Expected`. Its arrivals come as `Deliveries` (many receivers) or `Outcome` (one).
Its result is `Completed` if it has arrived everywhere without a fault, and else `Closed`, which has a verdict
for each receiver. A slot belongs to the planned sender in the heartbeat's id, whichever canary has sent it.
"""

from collections import defaultdict
from collections.abc import Iterable
from math import inf

from msgspec import Struct

from canary.events import (
    ACCEPTED,
    Attached,
    Availability,
    CanaryName,
    Closed,
    Counted,
    DeliveryGroup,
    Detached,
    EventHandlers,
    Excuse,
    Heartbeat,
    HeartbeatId,
    IncidentChanged,
    Live,
    Measured,
    Outcome,
    Skipped,
    Stalled,
    Verdict,
    sender_of,
)
from canary.judge.availability.interruptions import Interruptions
from canary.judge.availability.parts import (
    AwaitedHeartbeat,
    Part,
    PartRules,
    UnsentHeartbeat,
    as_arrived,
    decided_parts,
)
from canary.judge.availability.plan import DeliveryPlan
from canary.judge.availability.slots import OpenSlots, SenderSlot, SlotKey
from canary.judge.availability.way_in import WayInRule
from canary.judge.availability.ways import ARRIVED, FAILED, UNWATCHED
from canary.judge.batches import Completed, Deliveries, Expected
from canary.judge.user_share import UserFailures

MEASURE_EVERY_S = 1.0
"""Seconds between two `Measured` events."""

_SumKey = tuple[int, CanaryName | float]
"""Slots with the same key are added up. With `by_sender`, it is (number of the period, sender).

Otherwise it is (number of the period, its length). Shards can have different lengths, and period 10 begins at
10 s with a length of 1 s, but at 50 s with one of 5 s."""


class _SlotSum(Struct):
    """The deliveries of one group in the slots that share a `_SumKey`."""

    due_at: float
    """That of the first slot."""
    by_way: list[float]


class AvailabilityMeter:
    """Counts the deliveries of one run of an agent.

    In a running agent, pass the events to `handlers`, call `advance` at least once a period, and `finish` at
    the end. For a journal, pass the results of heartbeats to `add` instead, because it has no event that
    announces them.

    Args:
        since_at: deliveries from other agents are due from this time on, or from the first attempt to open a
            session if that is later.
        by_sender: the counts of different senders are not joined, so each has its own due time.
        user_failures: the failing test users that the meter of an earlier run has observed.
    """

    def __init__(
        self,
        plan: DeliveryPlan,
        since_at: float = -inf,
        by_sender: bool = False,
        user_failures: UserFailures | None = None,
    ) -> None:
        self._user_failures = UserFailures() if user_failures is None else user_failures
        self._plan = plan
        self._by_sender = by_sender
        self._shorter_periods_s = tuple(
            (shard, period_s) for shard, (period_s, _) in plan.faster.items() if period_s < plan.period_s
        )
        self._remote = {sender.name for sender in plan.remote_senders}
        plans_by_sender = defaultdict[CanaryName, DeliveryPlan](lambda: plan)
        for sender in (*plan.members, *plan.remote_senders):
            plans_by_sender[sender.name] = plan.on(sender.shard)
        self._interruptions = Interruptions(plan)
        self._rules = PartRules(plan, plans_by_sender, self._interruptions)
        self._way_in = WayInRule(plan, self._interruptions)
        self._slots = OpenSlots(plans_by_sender, self._remote, since_at)
        self._awaited: dict[HeartbeatId, AwaitedHeartbeat] = {}
        self._refused: set[CanaryName] = set()
        """The senders that have had a heartbeat `rejected`, and none accepted since."""
        self._measured_at = -inf
        self.handlers = EventHandlers(
            {
                Expected: self._expect,
                Deliveries: self._deliver,
                Outcome: self._arrive,
                Completed: self._close,
                Closed: self._close,
                Skipped: self._skip,
                Attached: self._attach,
                Detached: self._detach,
                Stalled: self._interruptions.stall,
                IncidentChanged: self._user_failures.observe,
            }
        )

    @property
    def is_idle(self) -> bool:
        """Whether nothing will be counted until the next event, however much time passes."""
        return not self._slots and not self._remote

    def add(self, result: Closed | Completed) -> None:
        """Count the result of a heartbeat that was not announced by `Expected`."""
        heartbeat = result.heartbeat
        slot = self._slots.slot(sender_of(heartbeat.id), heartbeat.due_at)
        if isinstance(result, Completed):
            slot.heartbeats[heartbeat.id] = self._rules.whole_parts(result)
            self._refused.discard(heartbeat.sender)
        elif result.user in self._user_failures.failing(heartbeat.shard, heartbeat.due_at).names:
            # A test user that an incident names has sent it. If 2 of 10 users fail, 20 % of the deliveries
            # count as failed, however often these two happen to send. `_counted` moves that share from
            # ARRIVED to FAILED. So this heartbeat counts as arrived, or its failure would count twice.
            slot.heartbeats[heartbeat.id] = as_arrived(result)
        else:
            # If the verdicts alone do not decide, the slot keeps the result itself. How long a receiver was
            # without a session is known only later.
            slot.heartbeats[heartbeat.id] = decided_parts(result) or result
            if result.answer == ACCEPTED:
                self._refused.discard(heartbeat.sender)
            elif any(settled.verdict is Verdict.REJECTED for settled in result.settled):
                self._refused.add(heartbeat.sender)

    def is_revisable(self, heartbeat: Heartbeat) -> bool:
        """Return True if the heartbeat has a result whose counts are not final yet."""
        return self._slots.has(heartbeat)

    def advance(self, now: float) -> list[Measured]:
        """Return the new counts, at most once a second, and nothing if no delivery is being counted."""
        if now < self._measured_at + MEASURE_EVERY_S:
            return []
        self._measured_at = now
        self._slots.open_remote(now)
        final = [key for key, slot in self._slots.items() if slot.is_final(now)]
        measured = self._measure(self._way_in.in_whole_periods(final, self._slots), now)
        oldest_at = min([slot.due_at for slot in self._slots.values()], default=now)
        settled_at = min(oldest_at, now - self._plan.settle_s)
        self._interruptions.forget(settled_at)
        self._user_failures.forget(settled_at)
        return measured

    def provisional(self, now: float) -> tuple[Counted, ...]:
        """Return the counts that `advance` has not yet returned as final ones."""
        self._slots.open_remote(now)
        return self._count([slot for slot in self._slots.values() if slot.is_overdue(now)], now)

    def finish(self, now: float) -> list[Measured]:
        """Return all counts that are left as final ones, because the run ends."""
        self._slots.open_remote(now)
        return self._measure([*self._slots], now)

    def stop_remote(self) -> None:
        """Expect no further heartbeats of other agents, because this agent is about to end."""
        self._slots.stop_remote(self._measured_at)

    # --- events ---------------------------------------------------------------------------------------------

    def _expect(self, event: Expected) -> None:
        heartbeat = event.heartbeat
        awaited = self._awaited[heartbeat.id] = AwaitedHeartbeat(event)
        self._slots.slot(sender_of(heartbeat.id), heartbeat.due_at).heartbeats[heartbeat.id] = awaited

    def _deliver(self, event: Deliveries) -> None:
        awaited = self._awaited.get(event.arrivals.heartbeat.id)
        if awaited is not None:
            awaited.table = event.arrivals

    def _arrive(self, event: Outcome) -> None:
        if event.live is Live.ARRIVED and event.heartbeat in self._awaited:
            self._awaited[event.heartbeat].arrived |= {event.route.receiver}

    def _close(self, result: Closed | Completed) -> None:
        was_awaited = self._awaited.pop(result.heartbeat.id, None) is not None
        if was_awaited or self._slots.has(result.heartbeat):
            self.add(result)

    def _skip(self, event: Skipped) -> None:
        if event.sender in self._remote:
            return  # the slot of a remote sender stays empty if nothing comes
        if event.cause is Excuse.NO_SESSION:
            counts_as = None  # decided later, by the sender's gap between sessions
        elif event.cause is not Excuse.AGENT_LATE and event.sender in self._refused:
            counts_as = FAILED  # after a refusal, the sender waits for as long as the shard has asked it to
        else:
            counts_as = UNWATCHED
        slot = self._slots.slot(event.sender, event.due_at)
        slot.heartbeats[event.seq] = UnsentHeartbeat(event.due_at, counts_as)

    def _attach(self, event: Attached) -> None:
        self._slots.expect_remote_from(event.at)
        self._rules.note_build(event.canary, event.build)
        self._interruptions.attach(event)

    def _detach(self, event: Detached) -> None:
        self._slots.expect_remote_from(event.at)
        self._interruptions.detach(event)

    # --- counts ---------------------------------------------------------------------------------------------

    def _measure(self, final: list[SlotKey], now: float) -> list[Measured]:
        if not self._slots:
            return []
        counts = self._count([self._slots.pop(key) for key in final], now)
        return [Measured(now, self._plan.period_s, counts, self.provisional(now), self._shorter_periods_s)]

    def _count(self, slots: Iterable[SenderSlot], now: float) -> tuple[Counted, ...]:
        """Return the sums of these slots for each period and group, and with `by_sender` for each sender."""
        sums: dict[tuple[_SumKey, DeliveryGroup], _SlotSum] = {}
        # The keys with a heartbeat, or with a fault of this agent. For all others, the sender's agent was
        # silent. That is exact only with `by_sender`, which the journal uses to evaluate silences.
        explained: set[_SumKey] = set()
        countable = [(slot, self._countable(slot, now)) for slot in slots]
        for slot, heartbeats in self._way_in.applied_to(countable):
            key: _SumKey = slot.period, (slot.sender if self._by_sender else slot.plan.period_s)
            if slot.heartbeats or self._interruptions.is_own_fault(slot.due_at, slot.plan.deadline_s):
                explained.add(key)
            for parts in heartbeats:
                for (group, _), way, number in parts:
                    if (key, group) not in sums:
                        sums[key, group] = _SlotSum(slot.due_at, [0.0, 0.0, 0.0, 0.0])
                    sums[key, group].by_way[way] += number / len(heartbeats)  # they share the weight of one
        return tuple(
            [
                self._counted(group, sum_, is_silent=key not in explained)
                for (key, group), sum_ in sums.items()
            ]
        )

    def _counted(self, group: DeliveryGroup, sum_: _SlotSum, is_silent: bool) -> Counted:
        """Return one sum, with the share of the failing users moved from ARRIVED to FAILED; see `add`."""
        by_way = sum_.by_way
        if self._user_failures:
            failed = by_way[ARRIVED] * self._user_failures.share(group.shard, sum_.due_at)
            by_way[ARRIVED] -= failed
            by_way[FAILED] += failed
        return Counted(sum_.due_at, group, Availability(*by_way), is_silent and by_way[UNWATCHED] > 0)

    def _countable(self, slot: SenderSlot, now: float) -> list[list[Part]]:
        """Return the parts of each heartbeat of a slot that can be counted by now."""
        if not slot.heartbeats and slot.is_overdue(now):
            return [list(self._rules.silent_parts(slot.sender, slot.due_at))]
        all_parts = [self._rules.parts(slot.sender, heartbeat, now) for heartbeat in slot.heartbeats.values()]
        return [parts for parts in all_parts if parts]

"""Decides how a delivery counts if a canary had no session, or if the agent was at fault."""

from collections import defaultdict, deque
from itertools import chain
from math import inf

from msgspec import Struct

from canary.events import Attached, CanaryName, Detached, Stalled
from canary.judge.availability.plan import DeliveryPlan
from canary.judge.availability.ways import FAILED, REPLACED, UNWATCHED

LOSSES_MAX, LOSSES_WITHIN_S = 3, 60.0
"""A deploy ends the session of a canary at most this often in this time. Further losses count as failures,
however short."""

RECONNECT_S = 2.0
"""For this long after a fault of the agent, a missing session is the agent's fault too: it is the longest
pause between two attempts."""


class _Gap(Struct):
    """A time in which a canary had no session, or the agent stalled."""

    begin_at: float
    end_at: float = inf
    counts_as: int | None = None
    """The way of the deliveries in the gap: UNWATCHED after a bug of the agent, FAILED after a protocol
    violation or one loss too many. None: REPLACED if the gap is short, and else FAILED."""

    @property
    def is_open(self) -> bool:
        return self.end_at == inf

    def overlaps(self, from_at: float, until_at: float) -> bool:
        return self.begin_at <= until_at and from_at <= self.end_at


class Interruptions:
    """The recent gaps between the sessions of each canary, and the recent faults of the agent."""

    def __init__(self, plan: DeliveryPlan) -> None:
        self._plan = plan
        shorter_s = plan.shorter_down_s
        self._own_down_s = {one.name: shorter_s[one.shard] for one in plan.members if one.shard in shorter_s}
        self._own_down_s |= plan.at_way_in
        self._gaps = defaultdict[CanaryName, list[_Gap]](list)
        self._stalls = deque[_Gap]()

    def attach(self, event: Attached) -> None:
        gaps = self._gaps.get(event.canary)
        if gaps and gaps[-1].is_open:
            gaps[-1].end_at = event.at

    def detach(self, event: Detached) -> None:
        """Record a lost session, or a failed attempt to open one. Only the first in a row begins a gap."""
        gaps = self._gaps[event.canary]
        if gaps and gaps[-1].is_open:
            was_by_bug = gaps[-1].counts_as == UNWATCHED
            if event.bug != was_by_bug:
                gaps[-1].end_at = event.at  # the blame changes between agent and chat, so a new gap begins
        if not gaps or not gaps[-1].is_open:
            recent = [gap for gap in gaps if gap.begin_at > event.at - LOSSES_WITHIN_S]
            gaps.append(_Gap(event.at, counts_as=FAILED if len(recent) >= LOSSES_MAX else None))
        if event.bug:
            gaps[-1].counts_as = UNWATCHED
        elif event.violation:
            gaps[-1].counts_as = FAILED

    def stall(self, event: Stalled) -> None:
        self._stalls.append(_Gap(event.at - event.lasted_s, event.at))

    def forget(self, before_at: float) -> None:
        while self._stalls and self._stalls[0].end_at < before_at - RECONNECT_S:
            self._stalls.popleft()
        for gaps in self._gaps.values():
            while gaps and gaps[0].end_at < before_at - LOSSES_WITHIN_S:
                del gaps[0]

    def is_stalled(self, from_at: float, until_at: float) -> bool:
        return any(stall.overlaps(from_at, until_at) for stall in self._stalls)

    def is_own_fault(self, due_at: float, deadline_s: float) -> bool:
        """Return True if a stall or a bug may have kept any heartbeat with this due time from arriving."""
        until_at = due_at + deadline_s
        if self.is_stalled(due_at, until_at):
            return True
        gaps = chain.from_iterable(self._gaps.values())
        return any(gap.counts_as == UNWATCHED and gap.overlaps(due_at, until_at) for gap in gaps)

    def way_in_gap(self, canary: CanaryName, due_at: float, within_s: float, otherwise: int) -> int:
        """Return how a delivery counts if the canary had no session within `within_s` after `due_at`.

        If it had one throughout, return `otherwise`. Each caller passes as `within_s` the time in which its
        delivery needed the session.
        """
        for gap in self._gaps.get(canary, ()):
            if not gap.overlaps(due_at, due_at + within_s):
                continue
            if self.is_stalled(due_at - RECONNECT_S, due_at):
                return UNWATCHED  # whatever has ended the session, the stall may have delayed the next one
            if gap.counts_as is not None:
                return gap.counts_as
            # The delivery has waited since `due_at`, even if the gap began later. An open gap ends at inf,
            # so it counts as FAILED until it ends.
            down_s = self._own_down_s.get(canary, self._plan.session_down_s)
            is_short = gap.end_at - min(gap.begin_at, due_at) <= down_s
            return REPLACED if is_short else FAILED
        return otherwise

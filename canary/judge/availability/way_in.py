"""Counts the deliveries of a shard with `public_url` as users get them, who all pass the way in.

Its canary must not count as one more node: users get nothing while it fails, and a healthy one does not help
those on a faulty node. But it is on a real node, and fails with that. So the first row that fits gives the
availability of a period, for each region of receivers:

    the canary at the way in has no session    0
    a delivery between the nodes fails         that between the nodes
    else                                       the lower one of its sends and of the deliveries to it

The number of deliveries that are due stays the same.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence

from canary.judge.availability.interruptions import Interruptions
from canary.judge.availability.parts import Part
from canary.judge.availability.plan import DeliveryPlan
from canary.judge.availability.slots import SenderSlot, SlotKey
from canary.judge.availability.ways import ARRIVED, FAILED

SlotParts = tuple[SenderSlot, list[list[Part]]]
"""A slot, with the parts of each of its heartbeats."""


class _Period:
    """The deliveries of one period, shard and region of receivers. Each list is indexed by way."""

    def __init__(self) -> None:
        self.between_nodes = [0.0] * 4
        self.sent = [0.0] * 4
        """From the way in. A heartbeat that arrives anywhere has passed it, and counts as arrived."""
        self.received = [0.0] * 4
        self.has_session = False
        """False if the canary at the way in was in a gap that counts as failed, at each due time."""

    def divided(self, part: Part, is_from_way_in: bool) -> list[Part]:
        """Return one of these parts as it counts by the table."""
        group, way, number = part
        if not self.has_session:
            share = 0.0
        elif not self.between_nodes[FAILED]:
            share = min(_share(self.sent), _share(self.received))
        elif is_from_way_in or group.is_to_way_in:
            share = _share(self.between_nodes)
        else:
            return [part]  # so that each build keeps its own failures
        is_due = way in (ARRIVED, FAILED)
        return [(group, ARRIVED, number * share), (group, FAILED, number * (1 - share))] if is_due else [part]


def _share(by_way: Sequence[float]) -> float:
    return by_way[ARRIVED] / (by_way[ARRIVED] + by_way[FAILED]) if by_way[FAILED] else 1.0


_Periods = dict[tuple[int, str, str], _Period]


class WayInRule:
    """Applies the table of this module. The slots of shards without `public_url` pass unchanged."""

    def __init__(self, plan: DeliveryPlan, interruptions: Interruptions) -> None:
        self._interruptions = interruptions
        self._at_way_in = plan.at_way_in
        at_way_in = (member for member in plan.members if member.name in plan.at_way_in)
        self._receivers = {(member.shard, member.region): member.name for member in at_way_in}
        shards = {shard for shard, _ in self._receivers}
        senders = (*plan.members, *plan.remote_senders)
        self._shard_of = {sender.name: sender.shard for sender in senders if sender.shard in shards}

    def in_whole_periods(self, final: list[SlotKey], all_slots: Iterable[SlotKey]) -> list[SlotKey]:
        """Return the `final` slots without those that must wait for another slot of their period."""
        shard_of = self._shard_of
        if not shard_of:
            return final
        undecided = set(all_slots).difference(final)
        waiting = {(period, shard_of[sender]) for period, sender in undecided if sender in shard_of}
        return [(period, sender) for period, sender in final if (period, shard_of.get(sender)) not in waiting]

    def applied_to(self, slots: Sequence[SlotParts]) -> Iterator[SlotParts]:
        periods: _Periods = defaultdict(_Period)
        for slot, heartbeats in slots:
            if slot.sender in self._shard_of:
                for parts in heartbeats:
                    self._add(slot, parts, 1 / len(heartbeats), periods)
        for slot, heartbeats in slots:
            if slot.sender in self._shard_of:
                yield slot, [self._divided(slot, parts, periods) for parts in heartbeats]
            else:
                yield slot, heartbeats

    def _add(self, slot: SenderSlot, parts: list[Part], weight: float, periods: _Periods) -> None:
        is_from_way_in = slot.sender in self._at_way_in
        has_passed = any(way == ARRIVED for _, way, _ in parts)
        for (labels, is_to_way_in), way, number in parts:
            period = periods[slot.period, labels.shard, labels.receiver_region]
            if not period.has_session:
                period.has_session = self._has_session(labels.shard, labels.receiver_region, slot.due_at)
            if is_from_way_in:
                period.sent[ARRIVED if has_passed else way] += number * weight
            if is_to_way_in:
                period.received[way] += number * weight
            if not (is_from_way_in or is_to_way_in):
                period.between_nodes[way] += number * weight

    def _has_session(self, shard: str, region: str, due_at: float) -> bool:
        canary = self._receivers.get((shard, region))
        return not canary or self._interruptions.way_in_gap(canary, due_at, 0.0, otherwise=ARRIVED) != FAILED

    def _divided(self, slot: SenderSlot, parts: list[Part], periods: _Periods) -> list[Part]:
        divided = []
        for part in parts:
            (labels, _), _, _ = part
            period = periods[slot.period, labels.shard, labels.receiver_region]
            divided += period.divided(part, slot.sender in self._at_way_in)
        return divided

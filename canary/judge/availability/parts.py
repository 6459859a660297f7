"""Divides the deliveries of one heartbeat into parts, by their group and the way in which they count.

A `DeliveryGroup` is a shard, the regions of sender and receiver, and a build. A *way* is an int of `ways.py`:

    ARRIVED     confirmed by the shard, and received by the deadline
    FAILED      late or missing
    REPLACED    not due, because sender or receiver was in a short gap, as during a deploy
    UNWATCHED   not known, as after a stall or a bug of the agent

A *gap* is a time in which a canary had no session. `Interruptions` has the gaps and the stalls.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from msgspec import Struct

from canary.events import (
    ACCEPTED,
    UNKNOWN,
    WAY_IN,
    CanaryName,
    Closed,
    DeliveryGroup,
    Labels,
    Settled,
    Verdict,
)
from canary.events import FAILED as FAILED_VERDICTS
from canary.judge.availability.interruptions import Interruptions
from canary.judge.availability.plan import DeliveryPlan, Member
from canary.judge.availability.ways import ARRIVED, FAILED, UNWATCHED
from canary.judge.batches import Arrivals, Completed, Expected

DECIDED = {Verdict.DELIVERED: ARRIVED} | dict.fromkeys(FAILED_VERDICTS, FAILED)
"""The way of a delivery by its verdict, if the shard has confirmed the heartbeat. With any other verdict, the
gaps between sessions and the faults of the agent matter too."""


class AwaitedHeartbeat(Struct):
    """A heartbeat that has no complete result yet."""

    expected: Expected
    table: Arrivals | None = None
    """The arrivals that were reported as a batch. None before the first."""
    arrived: frozenset[CanaryName] = frozenset()
    """The receivers whose arrivals are not in `table`."""

    def has_arrived(self, place: int) -> bool:
        """`place` is the index of a receiver in `expected.routes`, and in the columns of `table`."""
        if self.table is not None and self.table.stamps[place] is not None:
            return True
        return self.expected.routes[place].receiver in self.arrived


class UnsentHeartbeat(NamedTuple):
    """A heartbeat that was skipped."""

    due_at: float
    counts_as: int | None
    """The way of its deliveries. None: the sender had no session, so the way depends on that gap."""


class PartGroup(NamedTuple):
    labels: DeliveryGroup
    is_to_way_in: bool
    """True if the receiver is the canary at a `public_url`; see `way_in.py`."""


Part = tuple[PartGroup, int, float]
"""A number of deliveries: their group, the way in which they count, and how many."""

HeartbeatState = list[Part] | AwaitedHeartbeat | Closed | UnsentHeartbeat
"""What `slots.py` keeps of a heartbeat. The type is its state:

    list              decided: these are its parts
    AwaitedHeartbeat  under way
    Closed            it has its verdicts, but their ways depend on gaps and stalls, which may still last
    UnsentHeartbeat   skipped. Its way may depend on the sender's gap

For all but the list, `PartRules.parts` computes the parts anew at each count."""


class PartRules:
    """Computes the parts that depend on the plan or on interruptions.

    `plan` is that of the whole agent. `plans` has it by sender, with the period and deadline of its shard.
    """

    def __init__(
        self, plan: DeliveryPlan, plans: Mapping[CanaryName, DeliveryPlan], interruptions: Interruptions
    ) -> None:
        self._plan, self._plans, self._interruptions = plan, plans, interruptions
        self._senders = {member.name: member for member in (*plan.members, *plan.remote_senders)}
        self._receivers = defaultdict[str, list[Member]](list)
        for member in plan.members:
            self._receivers[member.shard].append(member)
        self._builds: dict[CanaryName, str] = {}
        self._last_whole: dict[CanaryName, tuple[tuple[Labels, ...], list[Part]]] = {}
        """A cache. By sender, the labels and the parts of its last heartbeat that arrived everywhere."""

    def note_build(self, canary: CanaryName, build: str) -> None:
        """Record the build of a canary's session. It labels the periods in which the canary is silent."""
        self._builds[canary] = build

    def parts(self, sender: CanaryName, heartbeat: HeartbeatState, now: float) -> list[Part]:
        """Return the parts of a heartbeat as they count now. An awaited one has none until it is overdue."""
        if isinstance(heartbeat, list):
            return heartbeat
        if isinstance(heartbeat, Closed):
            return [
                (_group(settled.labels), self._way_of_verdict(heartbeat, settled), 1)
                for settled in heartbeat.settled
            ]
        if isinstance(heartbeat, AwaitedHeartbeat):
            return [*self._awaited_parts(heartbeat, now)]
        way = heartbeat.counts_as
        if way is None:
            # The sender may handle a heartbeat up to half a period late, and have lost its session meanwhile.
            period_s = self._plans[sender].period_s
            way = self._interruptions.way_in_gap(sender, heartbeat.due_at, period_s / 2, otherwise=FAILED)
        return [(group, way, 1) for _, group in self._planned(sender)]

    def whole_parts(self, result: Completed) -> list[Part]:
        """Return the parts of a heartbeat that arrived everywhere. Nearly all reuse those of the last one."""
        sender, labels = result.heartbeat.sender, result.arrivals.labels
        last_labels, parts = self._last_whole.get(sender, ((), []))
        if last_labels is not labels:
            parts = [(group, ARRIVED, number) for group, number in Counter(map(_group, labels)).items()]
            self._last_whole[sender] = labels, parts
        return parts

    def _way_of_verdict(self, closed: Closed, settled: Settled) -> int:
        """Return the way of one delivery of a heartbeat whose result is complete."""
        due_at = closed.heartbeat.due_at
        deadline_s = self._plans[closed.heartbeat.sender].deadline_s
        if settled.verdict is Verdict.VOID:
            return UNWATCHED
        if settled.verdict is Verdict.DELIVERED:
            if closed.answer == ACCEPTED or closed.bug:
                return ARRIVED  # after a bug in the send, a missing confirmation is not the shard's fault
            # It has arrived, but its sender got no confirmation. That fails, unless the agent has stalled.
            answered_at = closed.answered_at or due_at + deadline_s
            return ARRIVED if self._interruptions.is_stalled(due_at, answered_at) else FAILED
        if settled.verdict is Verdict.DETACHED and closed.answer == ACCEPTED:
            return self._way_of_missing(settled.route.receiver, due_at)
        return FAILED

    def _way_of_missing(self, receiver: CanaryName, due_at: float) -> int:
        # The end of a session does not excuse a heartbeat that was overdue before.
        overdue_after_s = self._plan.pause_allowance_s
        return self._interruptions.way_in_gap(receiver, due_at, overdue_after_s, otherwise=FAILED)

    def _awaited_parts(self, awaited: AwaitedHeartbeat, now: float) -> Iterator[Part]:
        # What is overdue counts as failed until it arrives.
        expected = awaited.expected
        due_at = expected.heartbeat.due_at
        deadline_s = self._plans[expected.heartbeat.sender].deadline_s
        if now < due_at + self._plan.pause_allowance_s:
            return
        is_stalled = self._interruptions.is_stalled(due_at, due_at + deadline_s)
        for place, (route, labels) in enumerate(zip(expected.routes, expected.labels, strict=True)):
            if awaited.has_arrived(place):
                way = ARRIVED
            elif is_stalled:
                way = UNWATCHED
            else:
                way = self._way_of_missing(route.receiver, due_at)
            yield _group(labels), way, 1

    def silent_parts(self, sender: CanaryName, due_at: float) -> Iterator[Part]:
        """Yield the parts of a period without a heartbeat of another agent's sender.

        Whether one was sent is unknown. But a receiver without a session could not have received it. Its due
        time is unknown too, so a gap anywhere in the period counts.
        """
        period_s = self._plans[sender].period_s
        for receiver, group in self._planned(sender):
            yield group, self._interruptions.way_in_gap(receiver, due_at, period_s, otherwise=UNWATCHED), 1

    def _planned(self, name: CanaryName) -> Iterator[tuple[CanaryName, PartGroup]]:
        """Yield each receiver of a sender, with the group of its deliveries.

        An old journal may lack the receivers. The sender then counts as its only one.
        """
        sender = self._senders.get(name) or Member(name, UNKNOWN, UNKNOWN)
        build = self._builds.get(name, UNKNOWN)
        for receiver in self._receivers.get(sender.shard, [sender]):
            labels = DeliveryGroup(sender.shard, sender.region, receiver.region, build)
            yield receiver.name, PartGroup(labels, receiver.name in self._plan.at_way_in)


def decided_parts(closed: Closed) -> list[Part]:
    """Return the parts of a heartbeat if its verdicts alone decide them, and else none.

    The verdicts do not suffice if the send failed, or if a gap or the agent may be why it is missing.
    """
    if closed.answer != ACCEPTED or not closed.settled:
        return []
    ends = [(settled.labels.receiver, settled.verdict) for settled in closed.settled]
    numbers = Counter([(receiver.region, receiver.node == WAY_IN, verdict) for receiver, verdict in ends])
    if any(verdict not in DECIDED for _, _, verdict in numbers):
        return []
    shard, sender = closed.heartbeat.shard, closed.settled[0].labels.sender
    return [
        (
            PartGroup(DeliveryGroup(shard, sender.region, region, sender.build), is_to_way_in),
            DECIDED[verdict],
            number,
        )
        for (region, is_to_way_in, verdict), number in numbers.items()
    ]


def as_arrived(closed: Closed) -> list[Part]:
    """Return parts that count each delivery of a heartbeat as arrived, whatever its verdict."""
    return [(_group(settled.labels), ARRIVED, 1) for settled in closed.settled]


def _group(labels: Labels) -> PartGroup:
    group = DeliveryGroup(labels.shard, labels.sender.region, labels.receiver.region, labels.sender.build)
    return PartGroup(group, labels.receiver.node == WAY_IN)

"""Reports the heartbeats that arrive at one canary, over whichever of its sessions.

During a renewal each heartbeat arrives over two sessions, and must be reported once (`copies`). So arrivals
are remembered around a renewal, from the time at which the canary is *prepared* for it (`renewal_times`).
"""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from math import inf
from typing import Protocol

import trio

from canary.drivers import Receipt
from canary.events import Canary, Discovered, HeartbeatId, Received
from canary.fleet.copies import CopyFilter
from canary.fleet.in_flight import InFlight
from canary.fleet.remote import RemoteReader
from canary.fleet.renewal_times import RenewalTimes
from canary.fleet.replaced import ReplacedSessions
from canary.fleet.sender import ReportFact

ReportReceipt = Callable[[Received | Discovered], None]
"""Passes the facts about a receipt to the judge at once."""


class _ReceivingClient(Protocol):
    """What a `HeartbeatReceiver` reads of its `Client`."""

    canary: Canary
    is_connecting: bool


class HeartbeatReceiver:
    """The receiving side of a `Client`. `reader` is needed if it receives what other agents send."""

    __slots__ = (
        "_canary",
        "_client",
        "_copies",
        "_in_flight",
        "_reader",
        "_renewal",
        "_replaced",
        "alive_at",
        "expects_from",
        "heard_at",
    )

    def __init__(
        self,
        client: _ReceivingClient,
        in_flight: InFlight,
        renewal: RenewalTimes,
        replaced: ReplacedSessions,
        reader: RemoteReader | None,
    ) -> None:
        self._client = client
        self._canary = client.canary
        self._in_flight = in_flight
        self._renewal = renewal
        self._replaced = replaced
        self._reader = reader
        self.heard_at = -inf  # when a heartbeat last arrived
        self.alive_at = 0.0  # the time of the last reported sign of life
        self.expects_from = -inf
        """Heartbeats that were sent before this time are not expected, because the canary had no session."""
        self._copies: CopyFilter | None = None
        """What arrived lately. None while no second session can have a copy of it, which is nearly always."""

    def report_receipt(self, report: ReportReceipt, connection: tuple[str], receipt: Receipt) -> None:
        """Call `report` with the facts about a receipt, unless it is the second copy during a renewal."""
        at = self.heard_at = receipt.at
        if at > self.alive_at:
            self.alive_at = at
        renewal = self._renewal
        is_prepared = at >= renewal.regular_prepared_from or at < renewal.early_prepared_until
        # Arrivals are remembered before a renewal, while the new session opens, and for a while after that.
        if is_prepared or self._client.is_connecting or at < self._replaced.copies_until:
            self._copies = self._copies or CopyFilter(self._in_flight.deadline_s)
            if not self._copies.must_report(receipt.heartbeat, connection, at):
                return
        else:
            self._copies = None
        if self._reader is not None:
            discovered = self._reader.read_receipt(receipt)
            if discovered is not None:
                report(discovered)
        report(
            Received(
                receipt.heartbeat,
                self._canary.name,
                at,
                receipt.stamp,
                receipt.intact,
                receipt.fan_out_span_id,
                receipt.fan_out_wall,
            )
        )

    def forget_arrivals(self) -> None:
        self._copies = None

    def may_still_arrive(self, sent_before: float) -> dict[HeartbeatId, float]:
        """Return the heartbeats from before a time that this canary still expects, with their send times."""
        if not self._canary.member:  # it is in no channel
            return {}
        arrived = self._copies or ()
        expected = {}
        for heartbeat, sent_at in self._in_flight.sent_before(sent_before).items():
            if sent_at >= self.expects_from and heartbeat not in arrived:
                expected[heartbeat] = sent_at
        return expected


@asynccontextmanager
async def queue_for(tell: ReportFact) -> AsyncIterator[ReportReceipt]:
    """Yield a function that does not wait. `tell` gets all its facts, in order, before the block ends."""
    queue, facts = trio.open_memory_channel[Received | Discovered](inf)

    async def forward() -> None:
        async for fact in facts:
            await tell(fact)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(forward)
        with queue:
            yield queue.send_nowait

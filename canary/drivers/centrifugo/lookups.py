"""Searches the history and the recovery of a Centrifugo channel for heartbeats."""

from collections.abc import Sequence
from typing import Any

from canary import wire
from canary.drivers import (
    LookForbidden,
    LookImpossible,
)
from canary.drivers.centrifugo.connection import CentrifugoConnection
from canary.drivers.centrifugo.messages import PAGE, PAGE_MAX, CommandError, Publication, result_of
from canary.events import HeartbeatId

SEARCHED_MAX = 20_000
"""The most publications that one search reads: those of an hour in a busy channel, and some 40 MB."""


class CentrifugoSession(CentrifugoConnection):
    """A connection that can also look up heartbeats. Implements `canary.drivers.Session`."""

    async def try_history(self, channels: Sequence[str]) -> None:
        """Raise CommandError unless this connection may read the history of each channel."""
        await self._ask_together(*({"history": {"channel": channel}} for channel in channels))

    async def look(
        self, channel: str, wanted: set[HeartbeatId], since_wall: float, recover: bool
    ) -> tuple[set[HeartbeatId], bool]:
        """Search a channel for heartbeats.

        Return the ids found, and whether the history reaches back to `since_wall`. `since_wall` is a Unix
        time before the oldest of `wanted`. A heartbeat that was not found is missing only if the history
        reaches back that far. With `recover`, the publications are requested as by a client that reconnects;
        only those beyond what the server recovers come from the history.
        """
        await self.subscribe(channel)
        kept, epoch, reaches_back = await self._read_history_back(channel, wanted, since_wall)
        if recover and kept:
            newest, older = kept[:PAGE_MAX], kept[PAGE_MAX:]
            kept = [*await self._recover(channel, epoch, newest), *older]
        await self.ask("unsubscribe", channel=channel)
        return wanted & self._heartbeats(kept), reaches_back

    async def has_all(self, channel: str, heartbeats: set[HeartbeatId]) -> bool:
        """Ask for these heartbeats in one request.

        Return whether a channel's history and its recovery both contain them. False also means that their
        places in the history are not known, or that the server refused the request.
        """
        offsets = self._offsets[channel]
        if (span := offsets.span(heartbeats)) is None:
            return False
        # A server that handles several commands of a connection at a time may refuse the second one.
        before, after = ({"epoch": offsets.epoch, "offset": offset} for offset in (span.start - 1, span.stop))
        try:
            (subscribed, _), (history, _), _ = await self._ask_together(
                {"subscribe": {"channel": channel, "recoverable": True, "recover": True, **before}},
                {"history": {"channel": channel, "limit": len(span), "reverse": True, "since": after}},
                {"unsubscribe": {"channel": channel}},
            )
        except CommandError:
            return False
        recovered, stored = result_of(subscribed.subscribe), result_of(history.history)
        return (
            recovered.recovered
            and heartbeats <= self._heartbeats(recovered.publications)
            and heartbeats <= self._heartbeats(stored.publications)
        )

    async def recent(self, channel: str, since_wall: float) -> list[wire.Recognised]:
        """Return the heartbeats in a channel's history that were due at the Unix time `since_wall` or later.

        Older ones may be among them. Raises CommandError if the server refuses, and SessionEnded if the
        connection ends.
        """
        await self.subscribe(channel)
        kept, _, _ = await self._read_history_back(channel, {HeartbeatId("none has this id")}, since_wall)
        await self.ask("unsubscribe", channel=channel)
        return self._recognised(kept)

    async def _recover(self, channel: str, epoch: str, newest: Sequence[Publication]) -> list[Publication]:
        await self.ask("unsubscribe", channel=channel)
        before = newest[-1].offset - 1
        subscribed = await self.subscribe(channel, recover=True, epoch=epoch, offset=before)
        if not subscribed.recovered:
            raise LookForbidden(
                f"the server could not recover the last {len(newest)} publications of {channel}",
                "if it recovers fewer by configuration, raise `client.recovery_max_publication_limit` "
                "for all users",
            )
        return subscribed.publications

    async def _read_history_back(
        self, channel: str, wanted: set[HeartbeatId], since_wall: float
    ) -> tuple[list[Publication], str, bool]:
        # The last value of the result: whether the history reaches back to heartbeats that were due before
        # `since_wall`. Only then is a heartbeat that was not found missing.
        kept: list[Publication] = []
        since: dict[str, Any] = {}
        limit, missing = PAGE, set(wanted)
        while len(kept) < SEARCHED_MAX:
            reply, _ = await self.ask("history", channel=channel, limit=limit, reverse=True, **since)
            page = result_of(reply.history)
            kept += page.publications
            missing -= self._heartbeats(page.publications)
            due_walls = [wire.due_wall(publication.message, self._fleet) for publication in page.publications]
            # All of a page must be older: a few heartbeats may have been published late, and stand among
            # newer ones.
            if not missing or (due_walls and max(due_walls) < since_wall):
                return kept, page.epoch, True
            first = kept[-1].offset if kept else page.offset + 1
            if first == 1:  # the history still has everything
                return kept, page.epoch, True
            if not due_walls:
                reaches_back = bool(kept) and wire.due_wall(kept[-1].message, self._fleet) < since_wall
                return kept, page.epoch, reaches_back
            since = {"since": {"epoch": page.epoch, "offset": first}}
            limit = min(2 * limit, PAGE_MAX)
        raise LookImpossible(f"there are more than {SEARCHED_MAX} publications to search")

    def _heartbeats(self, publications: Sequence[Publication]) -> set[HeartbeatId]:
        ids = [wire.find_id(publication.message, self._fleet) for publication in publications]
        return {heartbeat for heartbeat in ids if heartbeat is not None}

    def _recognised(self, publications: Sequence[Publication]) -> list[wire.Recognised]:
        seen = [wire.recognise(publication.message, self._fleet) for publication in publications]
        return [heartbeat for heartbeat in seen if heartbeat is not None]

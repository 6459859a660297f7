"""A session that receives Server-Sent Events: finds dead streams, and resumes those that end in order.

As `EventSource` does, it waits for the time in `retry`, and connects again with `Last-Event-ID`. If the
chat then replays what was sent meanwhile, nothing has failed. If it does not, the session counts as lost.
"""

from collections import deque
from functools import partial
from math import inf

import trio

from canary.drivers import Receipt, SessionEnded
from canary.drivers.codes import TIMEOUT
from canary.drivers.custom.connections import Connection
from canary.drivers.custom.event_stream import BUFFERED, ENDED, EventStream, StreamClosed
from canary.drivers.custom.session import CustomSession
from canary.drivers.custom.steps.answers import taken
from canary.drivers.node_names import named_build, named_node
from canary.drivers.websocket import CHECK_EVERY_S
from canary.events import HeartbeatId

DEAD_CHECKS = 10
"""A stream is dead if it has brought no data at so many checks in a row, although a heartbeat was due."""

RETRY_MIN_S, RETRY_MAX_S = 0.05, 3.0
"""The limits of the wait before a stream is resumed. The longest is Chromium's default. A longer one would
make the heartbeats of that time miss their deadline."""
RESUME_S = 4.5
"""A stream that is not resumed in this time is lost, before its missing heartbeats count as undelivered."""
REPLAY_S = 1.0
"""The time in which a resumed stream must bring what it has missed."""
UNDER_WAY_S = 0.5
"""A heartbeat that was sent this long before the end of a stream may not have reached it."""
LATEST_MAX = 16
"""The number of received heartbeats that a session remembers."""

LOSSES_MAX, LOSSES_S = 3, 600.0
"""So many resumed streams of a canary within this time may lack messages and count as lost sessions, as in
a deploy. What further ones lack is undelivered."""


class EventStreamSession(CustomSession):
    _latest: list[HeartbeatId] | None = None
    """The last heartbeats that arrived. None unless streams can be resumed."""
    _resuming = 0
    """The number of streams that have ended, and whose replay is not complete."""
    _open_since = inf

    def finish_opening(self) -> None:
        super().finish_opening()
        if self._description.can_resume_stream:
            self._latest, self._open_since = [], trio.current_time()
            for connection in self.connections:
                _stream_of(connection).resume = partial(self._resume, connection)

    def _add(self, receipt: Receipt) -> None:
        if (latest := self._latest) is not None:
            if not self._resuming:
                del latest[:-LATEST_MAX]
            elif self._has_received(receipt.heartbeat, latest):
                return  # the chat begins each stream with its recent messages
            latest.append(receipt.heartbeat)
        super()._add(receipt)

    def _has_received(self, heartbeat: HeartbeatId, latest: list[HeartbeatId]) -> bool:
        numbers = self._deliveries.known.numbers
        is_older = len(latest) > LATEST_MAX and numbers.get(heartbeat, inf) < numbers.get(latest[0], 0)
        return is_older or heartbeat in latest

    async def _resume(self, connection: Connection) -> None:
        """Continue a stream that has ended. Raises StreamClosed, AttachError and OwnFault."""
        stream, ended_at = _stream_of(connection), trio.current_time()
        node_and_build = self._node_and_build(connection)
        self._resuming += 1
        await trio.sleep(min(max(stream.retry_s, RETRY_MIN_S), RETRY_MAX_S))
        with trio.move_on_at(ended_at + RESUME_S) as resuming:
            await stream.begin()
        if resuming.cancelled_caught:
            raise StreamClosed(f"{ENDED}, and began no new one within {RESUME_S:g} s", code=TIMEOUT)
        if self._node_and_build(connection) != node_and_build:
            raise StreamClosed(f"{ENDED}, and another node or build continued it", is_orderly=True)
        resumed_at = trio.current_time()
        await trio.sleep(REPLAY_S)
        self._resuming -= 1
        if self._lacks_heartbeat(connection, ended_at - UNDER_WAY_S, resumed_at) and self._excuse_loss():
            raise StreamClosed(f"{ENDED}, and did not replay the messages after its `Last-Event-ID`")

    def _node_and_build(self, connection: Connection) -> tuple[str, str]:
        headers = _stream_of(connection).headers
        values = taken(self._description.connect.take, None, headers)
        node, build = named_node(connection.node_from, headers), named_build(connection.build_from, headers)
        return self.identity(values, node, build)

    def _lacks_heartbeat(self, connection: Connection, since: float, until: float) -> bool:
        return self._gets_heartbeats(connection) and any(
            room in connection.rooms and not self._has_received(heartbeat, self._latest or [])
            for heartbeat, room, sent_at in self._deliveries.accepted
            if max(since, self._open_since) <= sent_at <= until
        )

    def _excuse_loss(self) -> bool:
        """Record that a resumed stream lacks a message, and return False if that keeps happening."""
        now = trio.current_time()
        earlier = self._deliveries.unreplayed_at.setdefault(self.canary.name, deque(maxlen=LOSSES_MAX))
        is_rare = len(earlier) < LOSSES_MAX or earlier[0] < now - LOSSES_S
        earlier.append(now)
        return is_rare

    def _gets_heartbeats(self, connection: Connection) -> bool:
        return self.canary.member and self.keeps_receipts and connection.receives

    def _check(self) -> None:
        """Raise SessionEnded if a stream is dead. One that is due no heartbeat may be silent."""
        for connection in self.connections:
            stream = _stream_of(connection)
            stream.check_buffering()
            connection.silent_checks += 1
            passed_at = self._deliveries.known.passed_at
            if len(self.connections) > 1:  # each room has a stream, and is due only its own heartbeats
                passed_at = max(self._deliveries.accepted_at.get(room, -inf) for room in connection.rooms)
            if not self._gets_heartbeats(connection) or passed_at <= stream.received_at:
                connection.silent_checks = 0
            elif connection.silent_checks > DEAD_CHECKS:
                raise SessionEnded(
                    f"the event stream brought no data for {DEAD_CHECKS * CHECK_EVERY_S:g} s although "
                    f"messages were sent; delivery may have stopped, or {BUFFERED}",
                    code=TIMEOUT,
                )


def _stream_of(connection: Connection) -> EventStream:
    assert isinstance(connection.transport, EventStream)
    return connection.transport

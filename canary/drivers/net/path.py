"""Measures the network path to a shard, from the kernel's counters of the connections that are open anyway.

`Sockets` opens each direct connection in `AddressMeter.dial`. `MeasuredStream` then adds its socket to
that meter, so a driver needs no code for this.
"""

import errno
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from itertools import islice
from math import inf
from statistics import median_low
from weakref import WeakKeyDictionary

import trio

from canary.drivers.net.pinning import pinned
from canary.drivers.net.tcp_info import AnySocket, TcpState, tcp_state
from canary.errors import innermost_errors
from canary.events import AddressPath, PathState

SAMPLED_MAX = 8
"""The most connections of one address that a sample reads. They take turns."""

MUTE_S = 2.5
"""An address is mute if it keeps acknowledging for this long without sending data. A long poll takes 2 s."""

IN_USE_S = 7.0
"""An address without a sign of use for this long is not reported. A failed attempt is repeated sooner."""

NO_WAY = frozenset({errno.EHOSTUNREACH, errno.ENETUNREACH})

METER_OF = WeakKeyDictionary[trio.SocketStream, "AddressMeter"]()
"""The meter of each stream that no `MeasuredStream` has wrapped yet."""


class AddressMeter:
    """Follows the connections to one address."""

    def __init__(self, name: str) -> None:
        self._name = name
        self.state = PathState.WORKING
        self.used_at = trio.current_time()
        self.sockets: dict[AnySocket, TcpState] = {}
        """Each with its state when it last made progress. The next one to sample is first."""
        self._stuck_since: dict[AnySocket, float] = {}
        self._answered_at = self._failed_at = -inf
        """When a packet was last acknowledged, and when a connection was last given up for lack of that."""
        self._mute_since = inf
        """The first acknowledgement after the last data."""
        self._round_trips_s: list[float] = []
        """The latest three."""
        self._packets = self.resent = 0

    async def dial(
        self, connect: Callable[[], Awaitable[trio.abc.HalfCloseableStream]]
    ) -> trio.abc.HalfCloseableStream:
        """Return the stream that `connect` opens, and note whether the address has answered."""
        began_at = self.used_at = trio.current_time()
        try:
            stream = await connect()
        except OSError as error:
            causes = {getattr(one, "errno", None) for one in innermost_errors(error.__cause__ or error)}
            if errno.ECONNREFUSED in causes:
                self._answered_at, self._mute_since = trio.current_time(), inf
            # The kernel of a frozen process ignores new connections once its queue is full.
            elif self.state is not PathState.MUTE and (isinstance(error, TimeoutError) or causes <= NO_WAY):
                self._failed_at = max(self._failed_at, began_at)
            raise
        self._answered_at = trio.current_time()
        if isinstance(stream, trio.SocketStream):
            METER_OF[stream] = self
        return stream

    def add(self, sock: AnySocket) -> None:
        if (state := tcp_state(sock)) is not None:
            self.sockets[sock] = state

    def remove(self, sock: AnySocket) -> None:
        """Count what a connection has done since its last sample. Call this before it is closed."""
        if sock in self.sockets:
            self._read(sock, trio.current_time())
            del self.sockets[sock]
            self._failed_at = max(self._failed_at, self._stuck_since.pop(sock, -inf))

    def sample(self, now: float) -> None:
        """Update `state`. Call this once a second."""
        for sock in {*islice(self.sockets, SAMPLED_MAX), *self._stuck_since}:
            self._read(sock, now)
        stuck_since = min(self._stuck_since.values(), default=inf)
        if self._failed_at > self._answered_at or self._answered_at <= stuck_since < inf:
            self.state = PathState.UNANSWERED
        elif self._answered_at > self._mute_since + MUTE_S:
            self.state = PathState.MUTE
        else:
            self.state = PathState.STUCK if self._stuck_since else PathState.WORKING

    def _read(self, sock: AnySocket, now: float) -> None:
        before = self.sockets[sock] = self.sockets.pop(sock)
        if (state := tcp_state(sock)) is None:
            return
        has_data = state.data_segments_in > before.data_segments_in
        if state.timeouts:
            # Its packets count only if it recovers. A dead machine would look like a lossy path otherwise.
            self._stuck_since.setdefault(sock, now)
            self.used_at = now
        elif has_data or state.bytes_acked > before.bytes_acked:
            self._stuck_since.pop(sock, None)
            self.sockets[sock], self.used_at = state, now
            self._mute_since = inf if has_data else min(self._mute_since, now)
            self._packets += state.data_segments_in - before.data_segments_in
            self._packets += state.data_segments_out - before.data_segments_out
            self.resent += state.resent - before.resent + state.out_of_order - before.out_of_order
            if state.bytes_acked > before.bytes_acked:
                self._answered_at = now
                self._round_trips_s = [*self._round_trips_s[-2:], state.round_trip_s]

    def report(self) -> AddressPath:
        """Return the state, with the counts since the previous call."""
        is_known = self._round_trips_s and self.state is not PathState.UNANSWERED
        round_trip_s = median_low(self._round_trips_s) if is_known else None
        path = AddressPath(self._name, self.state, round_trip_s, self._packets, self.resent)
        self._packets = self.resent = 0
        return path


class PathMeter:
    """The meters of all addresses of one shard. `nodes` has the configured name of each host and port."""

    def __init__(self, nodes: Mapping[tuple[str, int], str]) -> None:
        self._nodes = nodes
        self._meters: dict[tuple[str, int], AddressMeter] = {}

    def at(self, host: str, port: int) -> AddressMeter:
        with suppress(UnicodeError):  # the attempt to connect reports that
            host = pinned(host)
        if (host, port) not in self._meters:
            self._meters[host, port] = AddressMeter(self._nodes.get((host, port)) or host)
        return self._meters[host, port]

    def sample(self, now: float) -> list[AddressMeter]:
        """Sample each address, and return those that are in use."""
        in_use = []
        for address, meter in list(self._meters.items()):
            meter.sample(now)
            if meter.used_at > now - IN_USE_S:
                in_use.append(meter)
            elif not meter.sockets:
                del self._meters[address]
        return in_use

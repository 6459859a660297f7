"""Reads the sockets of all websockets and HTTP calls in one task: the hot path from the network to a driver.

A canary measures a chat, so a delivery must cost it little. Most of what one cost was not reading or
decoding: it was trio's switch to a task for each frame, 10 to 17 us each, and the websocket library for trio
needs several. So all sockets are registered with one epoll object, one task waits for that object, and then
calls a plain function for each socket that has data. What this function calls must not wait. Trio still
schedules everything else: the task gives way after BATCH_S at the latest, so a flood of data cannot keep
heartbeats from being sent.

Streams without a socket, as in tests and behind an `https` proxy, and all streams where there is no epoll,
have tasks of their own (`StreamLink`). TLS lies above both (`TlsLink`), so that the kernel's timestamps are
kept.
"""

import select
import socket
import ssl
import time
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from contextvars import copy_context
from heapq import heappop, heappush
from itertools import count
from math import inf
from typing import Protocol, cast

import trio

from canary.drivers.net.arrival import (
    CONTROL_BYTES,
    READ_BYTES,
    Arrival,
    ArrivalStream,
    Control,
    Dating,
    read_clocks,
    stamp_arrivals,
)
from canary.drivers.net.path import METER_OF
from canary.drivers.net.stopwatch import own_wait
from canary.drivers.net.tls import offering
from canary.drivers.net.waiting import WaitingTasks
from canary.errors import innermost_errors
from canary.supervision import isolated, keep_running

PART = "reading of connections"

BATCH_S = 0.01
"""How long data is processed before other tasks run. A heartbeat is sent late by this much at most."""
KERNEL_BYTES = 128 * 1024
"""The data of one socket that the kernel keeps while this program is busy; Linux doubles it. By default it
keeps megabytes, and after a flood an agent with many sockets would read old data for half a minute.
"""
SOCKETS_MAX = 64
"""The most sockets that are read before their data is processed. Each read returns up to 64 KiB."""
RECORD_BYTES = 16384
"""The most data in one TLS record: RFC 8446, section 5.1."""
UNWRITTEN_MAX = 16 * 2**20
"""A connection ends if more bytes than this wait to be sent. A server that asks for answers, such as pongs,
and reads none would otherwise fill the memory.
"""

BROKEN = (OSError, trio.BrokenResourceError, trio.ClosedResourceError)
"""What a connection raises when it fails. Any other `Link.failure` is a bug."""

CONNECTING_MAX, TURN_S = 8, 0.005
"""The number of connections that may be opened at a time before the next one has to wait, and how long it
waits at most. A TLS handshake needs 45 kB, and a process keeps the memory that all of them needed together.
The wait is short, because servers may not answer.
"""

TOGETHER_S = 0.5
"""Timers that are due within this time are called together, because waking up costs more than most of them. A
session sets its timer again for the same time after each call, so the timers of many sessions stay together.
"""

SHARING_MAX = 100
"""While there are fewer timers, a new one may join the next.

More of them at one time would keep the agent busy for too long.
"""

Timer = Callable[[], float | None]
"""Returns when to call it again in monotonic seconds, or None."""

Read = tuple[bytes, Control, int, object]
"""The result of `socket.recvmsg`: the bytes, their control messages, flags and an address."""

Receive = Callable[[bytes, Arrival], None]
"""Gets the bytes of each read, and at the end of the connection once an empty one."""


class Reactor:
    """A task that waits for data on many sockets at once, and calls a function for each that is ready."""

    def __init__(self) -> None:
        self.nursery: trio.Nursery
        """Runs the tasks of streams that have no socket."""
        self.started = trio.Event()
        self.scope = trio.CancelScope()
        self.users = 0
        self.behind_since: float | None = None
        """Since when some socket has had unread data all the time. None if everything was read."""
        self._epoll: select.epoll | None = None
        if hasattr(select, "epoll"):
            with suppress(OSError):  # no file descriptor is left
                self._epoll = select.epoll()
        self._links: dict[int, SocketLink] = {}
        """File descriptor -> the link of its socket."""
        self._reads: deque[tuple[SocketLink, Read]] = deque()
        """What was read and is not processed yet. It outlasts a restart of the reading task."""
        self._timers: list[tuple[float, int, Timer]] = []
        """A heap of the calls to make: time, number and function of each."""
        self._numbers = count()
        self._has_earlier_timer = trio.Event()
        self._connecting, self._is_next = trio.Semaphore(CONNECTING_MAX), trio.Lock()

    @asynccontextmanager
    async def turn_to_connect(self) -> AsyncIterator[None]:
        """Delay an `async with` block that opens a connection while many others do so.

        The blocks begin in the order of the calls, and at least 200 in a second.
        """
        with own_wait():
            async with self._is_next:
                with trio.move_on_after(TURN_S) as waiting:
                    await self._connecting.acquire()
        try:
            yield
        finally:
            if not waiting.cancelled_caught:
                self._connecting.release()

    async def run(self) -> None:
        with self.scope:
            async with trio.open_nursery() as self.nursery:
                self.nursery.start_soon(keep_running, PART, self._call_timers)
                self.started.set()
                if self._epoll is not None:
                    with self._epoll:
                        await keep_running(PART, self._read_sockets, self._epoll)

    async def _read_sockets(self, epoll: "select.epoll") -> None:
        try:
            await self._serve(epoll)
        finally:
            # After a bug nothing is read until the restart. `unread_since` reports that time as the agent's
            # own fault.
            if self.behind_since is None:
                self.behind_since = trio.current_time()

    async def _serve(self, epoll: "select.epoll") -> None:
        # All sockets are read before the first data is processed: a CPU does the same thing many times in a
        # row much faster.
        reads, links, clock, now = self._reads, self._links, time.perf_counter, read_clocks()
        while True:
            if self.behind_since is None:
                await trio.lowlevel.wait_readable(epoll.fileno())
            else:
                await trio.lowlevel.checkpoint()
            until = clock() + BATCH_S
            while clock() < until:
                if reads:
                    link, (data, control, _, _) = reads.popleft()
                    _pass_on(link, data, link.arrival_of(control, now))
                elif ready := epoll.poll(0, SOCKETS_MAX):
                    for fd, events in ready:
                        if fd in links and (read := (link := links[fd]).serve(events)):
                            reads.append((link, read))
                    now = read_clocks()
                else:
                    self.behind_since = None
                    break
            else:
                if self.behind_since is None:
                    self.behind_since = trio.current_time()

    def call_at(self, at: float, call: "Timer", *, may_join: bool = False) -> None:
        """Call the function `call` at the monotonic time `at`, or up to 0.5 s earlier.

        If `call` returns a time, it is called again at that time. With `may_join`, the first call may be any
        time earlier, together with the next timer.
        """
        if may_join and 0 < len(self._timers) < SHARING_MAX:
            at = min(at, self._timers[0][0])
        heappush(self._timers, (at, next(self._numbers), call))
        if self._timers[0][2] is call:
            self._has_earlier_timer.set()

    async def _call_timers(self) -> None:
        while True:
            self._has_earlier_timer = trio.Event()
            with trio.move_on_at(self._timers[0][0] if self._timers else inf):
                await self._has_earlier_timer.wait()
                continue
            now = trio.current_time()
            while (
                self._timers
                and self._timers[0][0] <= now + TOGETHER_S
                and trio.current_time() < now + BATCH_S  # those that remain are called when they are due
            ):
                call = heappop(self._timers)[2]
                with isolated(PART):
                    if (again_at := call()) is not None:
                        self.call_at(again_at, call)

    def link(self, stream: trio.abc.Stream) -> "Link":
        """Wrap a stream in a `Link`, which passes all received data to a callback: its attribute `receive`.

        Set `receive` at once, before the next `await`. Do not use the stream itself after this call.
        """
        if self._epoll is not None and isinstance(stream, trio.SocketStream):
            return SocketLink(self, stream)
        return StreamLink(self.nursery, stream)

    def add(self, link: "SocketLink", sock: socket.socket, events: int) -> None:
        assert self._epoll is not None
        self._epoll.register(sock, events)
        self._links[sock.fileno()] = link

    def change(self, sock: socket.socket, events: int) -> None:
        assert self._epoll is not None
        self._epoll.modify(sock, events)

    def remove(self, sock: socket.socket) -> None:
        assert self._epoll is not None
        del self._links[sock.fileno()]
        self._epoll.unregister(sock)


_running: trio.lowlevel.RunVar[Reactor | None] = trio.lowlevel.RunVar("canary reactor")


class _ReactorUse:
    # A generator would take 400 bytes more for each connection.

    __slots__ = ("_reactor",)

    async def __aenter__(self) -> Reactor:
        # A system task, because the connections belong to tasks that know nothing of each other. It holds no
        # connection of its own: each one ends in the block that opened it.
        reactor = _running.get(None)
        if reactor is None:
            reactor = Reactor()
            _running.set(reactor)
            trio.lowlevel.spawn_system_task(reactor.run, context=copy_context())  # with the supervisor
        self._reactor = reactor
        reactor.users += 1
        try:
            await reactor.started.wait()
        except BaseException:
            self._leave()
            raise
        return reactor

    async def __aexit__(self, *_: object) -> None:
        self._leave()

    def _leave(self) -> None:
        self._reactor.users -= 1
        if not self._reactor.users:
            _running.set(None)
            self._reactor.scope.cancel()


def reactor_running() -> AbstractAsyncContextManager[Reactor]:
    """Yield the `Reactor`: the task that reads all connections of this program during an `async with` block.

    The first block starts the task. It stops when the last of the concurrent blocks ends.
    """
    return _ReactorUse()


def unread_since() -> float | None:
    """Return the monotonic time since which more has arrived on the websockets than could be read.

    It is None if there is no such backlog.
    """
    reactor = _running.get(None)
    return None if reactor is None else reactor.behind_since


def call_at(at: float, call: Timer, *, may_join: bool = False) -> None:
    """Call `Reactor.call_at` of the running reactor.

    `call` must not block or raise an exception. All calls are cancelled when the last open websocket is
    closed.
    """
    reactor = _running.get()
    assert reactor is not None, "only the sessions of open connections have timers"
    reactor.call_at(at, call, may_join=may_join)


class Link(Protocol):
    """Interface of a connection that passes the received data to a function, the attribute `receive`.

    Set `receive` at once, before the next `await`: data that arrives earlier is lost. The function gets the
    bytes and their arrival time, and empty bytes when the connection ends.
    """

    receive: Receive
    failure: Exception | None
    """Why the connection broke."""

    def write(self, data: bytes) -> None:
        """Send bytes without waiting.

        If the socket does not accept all of them at once, the rest is sent later.
        """
        ...

    async def wait_written(self) -> None:
        """Wait until all bytes given to `write` were sent, or until the connection has ended."""
        ...

    def pause(self) -> None:
        """Stop reading until `resume` is called. The other side has to wait when the buffers are full."""
        ...

    def resume(self) -> None:
        """Read again after `pause`."""
        ...

    def close(self) -> None:
        """Close the connection at once.

        Unsent bytes are lost, and the callback `receive` gets no more data.
        """
        ...


def _discard(data: bytes, arrival: Arrival) -> None:
    """Ignore data. This is `Link.receive` until the driver sets it, and after the connection was closed."""


def _pass_on(link: Link, data: bytes, arrival: Arrival) -> None:
    """Call `link.receive`.

    If that raises an exception, close this link but no other one. Empty data means the end.
    """
    receive = link.receive
    if not data:
        link.close()
    try:
        receive(data, arrival)
    except Exception as error:  # noqa: BLE001 - a bug, which the owner of this connection raises and reports
        _break(link, receive, error, arrival)


def _break(link: Link, receive: Receive, error: Exception, arrival: Arrival) -> None:
    """Close a link because of an error on this side, and pass the end to `receive`."""
    link.failure = link.failure or error
    link.close()
    with suppress(Exception):  # the same bug again
        receive(b"", arrival)


def _not_read() -> ConnectionError:
    return ConnectionError(f"the other side has not read {UNWRITTEN_MAX >> 20} MiB")


class SocketLink(Dating):
    """A `Link` over a TCP socket without TLS, which the reactor reads and writes."""

    __slots__ = (
        "_events",
        "_is_open",
        "_meter",
        "_reactor",
        "_socket",
        "_unwritten",
        "_written",
        "failure",
        "receive",
    )

    def __init__(self, reactor: Reactor, stream: trio.SocketStream) -> None:
        self.receive: Receive = _discard
        self.failure: Exception | None = None
        stamp_arrivals(stream)
        self._reactor = reactor
        self._socket = socket.socket(fileno=stream.socket.detach())
        super().__init__(self._socket)
        self._socket.setblocking(False)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, KERNEL_BYTES)
        self._events = select.EPOLLIN
        self._unwritten = bytearray()
        self._written = WaitingTasks()
        self._is_open = True
        try:
            reactor.add(self, self._socket, self._events)
        except OSError:
            self._socket.close()
            raise
        self._meter = METER_OF.pop(stream, None)
        if self._meter is not None:
            self._meter.add(self._socket)

    def serve(self, events: int) -> Read | None:
        """Write to the socket and read from it, after epoll has reported that it is ready.

        `events` is the bit mask that epoll returned for the socket. Returns the received bytes with the
        control messages for `arrival_of`, or None if there was nothing to read. The bytes are empty at the
        end of the connection.
        """
        if events != select.EPOLLIN:
            if events & select.EPOLLOUT:
                self._write_rest()
            if not self._is_open or not events & ~select.EPOLLOUT:
                return None
        try:
            return self._socket.recvmsg(READ_BYTES, CONTROL_BYTES)
        except BlockingIOError:
            return None
        except OSError as error:
            self.failure = error.with_traceback(None)  # which would refer to this link
            return b"", [], 0, None

    def write(self, data: bytes) -> None:
        if not self._is_open:
            return
        # Nearly always the socket takes everything at once.
        self._unwritten += data
        if not self._events & select.EPOLLOUT:
            self._write_rest()
        elif len(self._unwritten) > UNWRITTEN_MAX:
            self.failure = _not_read()
            self._unwritten.clear()
            with suppress(OSError):
                self._socket.shutdown(socket.SHUT_RDWR)  # the reactor then reads the end

    def _write_rest(self) -> None:
        try:
            del self._unwritten[: self._socket.send(self._unwritten)]
        except BlockingIOError:
            pass
        except OSError:
            self._unwritten.clear()  # the next read has the reason
        self._want(select.EPOLLOUT, bool(self._unwritten))
        self._written.wake()

    def _want(self, event: int, is_wanted: bool) -> None:
        events = self._events | event if is_wanted else self._events & ~event
        if events != self._events:
            self._events = events
            self._reactor.change(self._socket, events)

    async def wait_written(self) -> None:
        while self._unwritten:
            await self._written.wait()

    def pause(self) -> None:
        if self._is_open:
            self._want(select.EPOLLIN, False)

    def resume(self) -> None:
        if self._is_open:
            self._want(select.EPOLLIN, True)

    def close(self) -> None:
        if self._is_open:
            self._is_open, self.receive = False, _discard
            self._reactor.remove(self._socket)
            if self._meter is not None:
                self._meter.remove(self._socket)
            self._socket.close()
            self._unwritten.clear()
            self._written.wake()


class StreamLink:
    """A `Link` over any trio stream, with two tasks that read and write it.

    It is used for streams that are not plain TCP sockets, and for all streams on systems without epoll.
    """

    def __init__(self, nursery: trio.Nursery, stream: trio.abc.Stream) -> None:
        self.receive: Receive = _discard
        self.failure: Exception | None = None
        below = stream.transport_stream if isinstance(stream, trio.SSLStream) else stream
        if not isinstance(below, ArrivalStream):
            assert isinstance(stream, trio.abc.HalfCloseableStream)
            below = stream = ArrivalStream(stream)
        self._below = below
        self._stream = stream
        self._unwritten = bytearray()
        self._changed = WaitingTasks()
        """Wakes the tasks that wait for one of the fields around it to change."""
        self._is_paused = False
        self._scope = trio.CancelScope()
        nursery.start_soon(self._run)

    async def _run(self) -> None:
        # It is not started again after a bug, because bytes may be lost. The owner of the link opens a new
        # connection.
        with isolated(PART):
            try:
                with self._scope:
                    async with trio.open_nursery() as nursery:
                        nursery.start_soon(self._write_all)
                        await self._read_all()
                        nursery.cancel_scope.cancel()
            except Exception as bugs:
                self.failure = cast(Exception, innermost_errors(bugs)[0])
                raise
            finally:
                if self.failure is not None:
                    _break(self, self.receive, self.failure, self._below.arrival)
                self._unwritten.clear()
                self._changed.wake()
                await trio.aclose_forcefully(self._stream)

    async def _read_all(self) -> None:
        data = b"start"
        while data:
            while self._is_paused:
                await self._changed.wait()
            try:
                data = bytes(await self._stream.receive_some())
            except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
                data, self.failure = b"", error
            _pass_on(self, data, self._below.arrival)

    async def _write_all(self) -> None:
        while True:
            while not self._unwritten:
                await self._changed.wait()
            data = bytes(self._unwritten)
            try:
                await self._stream.send_all(data)
            except (trio.BrokenResourceError, trio.ClosedResourceError):
                return  # the next read has the reason
            finally:
                del self._unwritten[: len(data)]
                self._changed.wake()

    def write(self, data: bytes) -> None:
        if len(self._unwritten) > UNWRITTEN_MAX:
            self.failure = self.failure or _not_read()
            self._scope.cancel()
            return
        self._unwritten += data
        self._changed.wake()

    async def wait_written(self) -> None:
        while self._unwritten and not self._scope.cancel_called:
            await self._changed.wait()

    def pause(self) -> None:
        self._is_paused = True

    def resume(self) -> None:
        self._is_paused = False
        self._changed.wake()

    def close(self) -> None:
        self.receive = _discard
        self._scope.cancel()


class TlsLink:
    """A `Link` that adds TLS to the link `below`. Call `handshake` first.

    Either side may close the connection without `close_notify`, as browsers do.
    """

    __slots__ = (
        "_below",
        "_changed",
        "_incoming",
        "_is_over",
        "_is_ready",
        "_outgoing",
        "_tls",
        "failure",
        "receive",
    )

    def __init__(self, below: Link, context: ssl.SSLContext, host: str) -> None:
        self.receive: Receive = _discard
        self.failure: Exception | None = None
        self._below = below
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        with offering(context, "http/1.1"):
            self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=host)
        self._is_ready = self._is_over = False
        self._changed = WaitingTasks()
        below.receive = self._take

    async def handshake(self) -> None:
        """Perform the TLS handshake.

        Raises OSError if it fails, such as ssl.SSLError for an invalid certificate.
        """
        self._continue_handshake()
        while not self._is_ready and not self._is_over:
            await self._changed.wait()
        if not self._is_ready:
            raise self.failure or ConnectionResetError("the connection was closed during the TLS handshake")

    def _continue_handshake(self) -> None:
        try:
            self._tls.do_handshake()
            self._is_ready = True
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:  # a certificate that is not valid, too
            self.failure, self._is_over = self.failure or error, True
        self._flush()
        self._changed.wake()

    def _take(self, data: bytes, arrival: Arrival) -> None:
        if data:
            self._incoming.write(data)
            if not self._is_ready:
                self._continue_handshake()
            decrypted = self._read() if self._is_ready else b""
            if decrypted:
                self.receive(decrypted, arrival)
        else:
            self.failure, self._is_over = self.failure or self._below.failure, True
        if self._is_over:
            receive = self.receive
            self.close()
            receive(b"", arrival)

    def _read(self) -> bytes:
        """Return the decrypted bytes that have arrived. The result is empty if no TLS record is complete."""
        records = []
        try:
            while record := self._tls.read(RECORD_BYTES):
                records.append(record)
            self._is_over = True
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:
            self.failure, self._is_over = self.failure or error, True
        self._flush()
        return b"".join(records)

    def _flush(self) -> None:
        if self._outgoing.pending:
            self._below.write(self._outgoing.read())

    def write(self, data: bytes) -> None:
        if not self._is_over:
            with suppress(ssl.SSLError):  # the other side has ended TLS; the next read has the reason
                self._tls.write(data)
            self._flush()

    async def wait_written(self) -> None:
        await self._below.wait_written()

    def pause(self) -> None:
        self._below.pause()

    def resume(self) -> None:
        self._below.resume()

    def close(self) -> None:
        self._is_over, self.receive = True, _discard
        self._below.close()
        self._changed.wake()

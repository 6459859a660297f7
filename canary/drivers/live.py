"""A session whose messages are handled at the moment they arrive.

The driver of a chat derives its session from `LiveSession`, which has the waiting, the checks for signs of
life and the end of the connection.
"""

import time
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable
from math import inf
from typing import Any, Protocol

import trio
from trio.lowlevel import ParkingLot
from websockets.exceptions import ConnectionClosed

from canary import wire
from canary.drivers import Receipt, SessionEnded
from canary.drivers.check_group import CheckGroup, join_group
from canary.drivers.net.arrival import Arrival
from canary.drivers.silence import PATIENCE_S, SessionSilent, report_silence
from canary.drivers.websocket import CHECK_EVERY_S, Silence, session_ended

RECEIPTS_MAX = 1000
"""The number of heartbeats kept for a session that is not read, as when it is used for sending only."""

RECENT_MAX = 8
"""The number of messages whose heartbeat a driver remembers until the other canaries of the channel have
received it. More would take much memory in a fleet of hundreds of shards, and a message that was forgotten is
only decoded again.
"""
RECENT_S = 1.0
"""The time after which it forgets a message, at the latest when it remembers the next one."""

LIVELY_S = 0.5
"""A session that received data this short a time before a check needs no ping: the next check comes before
silence counts. A fleet of many canaries would otherwise spend a quarter of its CPU time on pings.
"""


class RecentHeartbeats:
    """A cache of the last messages of a shard, each with the heartbeat in it.

    All canaries of a channel receive the same bytes, so each message is decoded only once.
    """

    __slots__ = ("_added_at", "frames")

    def __init__(self) -> None:
        self.frames: list[tuple[bytes, wire.Recognised]] = []
        """The newest first.

        A dictionary would have to hash each received message, which costs much more than to compare it.
        """
        self._added_at: list[float] = []
        """When each message was added, in the same order."""

    def find(self, message: bytes) -> wire.Recognised | None:
        for known, seen in self.frames:
            if known == message:
                return seen
        return None

    def remember(self, message: bytes, seen: wire.Recognised) -> None:
        now = time.monotonic()
        self.frames.insert(0, (message, seen))
        self._added_at.insert(0, now)
        while len(self.frames) > RECENT_MAX or self._added_at[-1] < now - RECENT_S:
            del self.frames[-1], self._added_at[-1]


class LiveConnection(Protocol):
    """What a `LiveSession` needs of its connection.

    `canary.drivers.websocket.DatedConnection` implements it.
    """

    @property
    def alive_at(self) -> float:
        """When data of any kind last arrived, in monotonic seconds."""
        ...

    @property
    def is_open(self) -> bool:
        """True while messages can be sent."""
        ...

    def listen(self, on_message: Callable[[Any, Arrival], None], on_end: Callable[[], None]) -> None:
        """Call `on_message` with each unread and each later message, and `on_end` at the connection's end."""
        ...

    def post(self, message: str | bytes) -> None:
        """Send a message without waiting. It is discarded if the connection has ended."""
        ...

    def post_ping(self) -> None:
        """Send a request that the other side answers at once, without waiting."""
        ...

    async def send(self, message: str) -> None:
        """Send a message and wait until it is written.

        Raises ConnectionClosed if the connection has ended.
        """
        ...

    async def ended(self) -> ConnectionClosed:
        """Return why the connection has ended. Call it only after `is_open` has become false."""
        ...


class LiveSession(ABC):
    """Base class for the open connection of one canary. Implements `canary.drivers.DirectSession`.

    A subclass defines `_handle`, which processes a received message, and `_check`, which tests whether the
    chat still answers. Its `__init__` sets `node`, `build` and `connection`, and then calls `_start`.
    `_handle` passes each heartbeat to `_add`. If it stores something for which a task waits in `_wait`, it
    must call `_news.unpark_all()`.

    The chat is checked for signs of life only while receipts are read. `pass_receipts` reports a silence
    within seconds, and the session ends when that has lasted for `_patience_s`.
    """

    _check_every_s = CHECK_EVERY_S
    _patience_s = PATIENCE_S
    """The longest time for which the chat's own client keeps a silent connection."""
    _silent: SessionSilent | None = None
    """What the last check has found."""
    _quiet_from = inf
    """The session sends no pings while its last data arrived after this time. Infinite unless it is quiet."""

    def __init__(self, websocket: LiveConnection, recent: RecentHeartbeats | None = None) -> None:
        self._websocket = websocket
        self._recent = RecentHeartbeats() if recent is None else recent
        """For `_handle`. All sessions of a shard should share one."""
        self._silence = Silence()
        self._check_at = trio.current_time() + self._check_every_s
        self._group: CheckGroup | None = None
        """Checks the session while its receipts are passed on."""
        self._receipts: list[Receipt] = []  # an empty deque takes 700 bytes
        self.keeps_receipts = True
        """False for a session whose receipts will never be read, such as one for lookups."""
        self._take: Callable[[Receipt], None] | None = None
        """Gets each receipt. None: they are kept in `_receipts`."""
        self._ending: Exception | None = None
        self._news = ParkingLot()
        """Wakes the tasks that wait for something to arrive, and at the end."""
        self._end = ParkingLot()
        """Wakes the task that waits for the end or a change of `_silent`, and not for data."""

    def _start(self) -> None:
        """Process the messages that have arrived so far.

        From now on, process each message when it arrives.
        """
        self._websocket.listen(self._receive, self._wake_all)

    def _wake_all(self) -> None:
        self._news.unpark_all()
        self._end.unpark_all()

    @abstractmethod
    def _handle(self, message: Any, arrival: Arrival) -> None:
        """Process one received message.

        If it raises an exception, the session ends, and the methods that wait for data raise the same
        exception.
        """

    @abstractmethod
    def _check(self) -> None:
        """Check whether the chat itself still answers, and raise SessionSilent if it does not.

        It is called every 2 s, because the answer to a websocket ping may come from a proxy.
        """

    def _ended(self, error: ConnectionClosed) -> SessionEnded:
        """Return the error to raise after the connection was closed."""
        return session_ended(error)

    @property
    def alive_at(self) -> float:
        return self._websocket.alive_at

    @property
    def is_read(self) -> bool:
        """True while `pass_receipts` runs, which then notices the end of the session."""
        return self._take is not None

    @property
    def is_open(self) -> bool:
        """True until the session has ended."""
        return self._ending is None and self._websocket.is_open

    def _receive(self, message: Any, arrival: Arrival) -> None:
        if self._ending is None:
            try:
                self._handle(message, arrival)
            except SessionEnded as error:
                self._end_with(error.with_traceback(None))  # which would refer to this session
            except Exception as error:  # noqa: BLE001 - also a bug: the tasks that wait raise it
                self._end_with(error)

    def _end_with(self, error: Exception) -> None:
        self._ending = error
        self._wake_all()

    def _add(self, receipt: Receipt) -> None:
        """Pass a receipt to the function given to `pass_receipts`, or keep it for the next reader."""
        if self._take is not None:
            self._take(receipt)
        elif self.keeps_receipts:
            self._receipts.append(receipt)
            del self._receipts[:-RECEIPTS_MAX]
            self._news.unpark_all()

    async def _wait[T](self, find: Callable[[], T | None]) -> T:
        """Call `find` now and each time that data arrives, until its result is not None. Return this result.

        Raises SessionEnded if the session ends first.
        """
        while (found := find()) is None:
            if self._ending is None and not self._websocket.is_open:
                await self._learn_ending()  # the last messages arrive meanwhile
            else:
                await self._raise_if_ended()
                await self._news.park()
        return found

    async def _raise_if_ended(self) -> None:
        await self._learn_ending()
        if self._ending is not None:
            raise self._ending

    async def _learn_ending(self) -> None:
        if self._ending is None and not self._websocket.is_open:
            error = await self._websocket.ended()
            if self._ending is None:
                self._ending = self._ended(error)
                self._ending.__cause__ = error

    def receipts(self) -> AsyncIterator[Receipt]:
        return self

    def __aiter__(self) -> LiveSession:
        return self

    async def __anext__(self) -> Receipt:
        return await self._take_next(self._receipts)

    async def _take_next[T](self, items: list[T]) -> T:
        # Checks the connection while the list is empty.
        while True:
            with trio.move_on_at(self._check_at):
                return await self._wait(lambda: items.pop(0) if items else None)
            self._check_connection()

    async def pass_receipts(self, take: Callable[[Receipt], None]) -> None:
        while self._receipts:
            take(self._receipts.pop(0))

        self._take = take
        self._group = group = self._group or join_group(self._check_every_s)
        group.add(self._check_in_group)
        is_reported = False
        try:
            while self._take is not None:
                await self._raise_if_ended()
                if is_reported != (self._silent is not None):
                    is_reported = not is_reported
                    await report_silence(self._silent)
                else:
                    await self._end.park()
        finally:
            self._take = None
            group.remove(self._check_in_group)

    def stop_receipts(self) -> None:
        self._take = None
        self._end.unpark_all()

    @property
    def _is_quiet(self) -> bool:
        return self._quiet_from < inf

    def keep_quiet(self) -> None:
        """Implement `canary.drivers.probes.IdleSession`."""
        self._quiet_from = -inf

    def ping(self) -> None:
        """Ask a quiet session for a sign of life. It is then checked like any other until data arrives."""
        if self._is_quiet:
            self._quiet_from = trio.current_time()
            self._websocket.post_ping()

    def _check_in_group(self) -> None:
        if self.is_open:
            was_silent = self._silent is not None
            self._check_connection()
            if was_silent == (self._silent is not None):
                return
        self._end.unpark_all()

    def _check_connection(self) -> None:
        self._check_at = trio.current_time() + self._check_every_s
        silent = None
        for check in (self._ping_unless_lively, self._check):
            try:
                check()
            except SessionSilent as error:
                silent = silent or error.with_traceback(None)
                # A quiet session is pinged only to learn whether an idle timeout has ended it unnoticed.
                if error.silent_s >= self._patience_s or self._is_quiet:
                    self._end_with(silent)
                    return
            except Exception as error:  # noqa: BLE001 - also a bug: the tasks that wait raise it
                self._end_with(error)
                return
        self._silent = silent

    def _ping_unless_lively(self) -> None:
        alive_at = self.alive_at
        if alive_at > trio.current_time() - LIVELY_S or alive_at >= self._quiet_from:
            self._silence.skip()
        else:
            self._websocket.post_ping()
            self._silence.check(alive_at)

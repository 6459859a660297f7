"""Passes events from the agent's event loop to a thread that writes them to the journal."""

import threading
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass
from itertools import islice
from math import inf
from queue import Empty, SimpleQueue
from time import monotonic, sleep
from typing import Any

import trio

from canary.events import (
    Attempted,
    Closed,
    Event,
    EventHandlers,
    FailedElsewhere,
    Measured,
    Probed,
    Sent,
    SentElsewhere,
    SlowArrival,
    Verdict,
)
from canary.journal.database import JournalUnwritable
from canary.journal.resuming.unwritten import ALERTING
from canary.journal.rows import TRANSITIONS
from canary.journal.writer import Journal
from canary.judge.batches import Completed
from canary.supervision import current_supervisor, isolated, keep_running

PRUNE_EVERY = 5_000
"""Events between two checks of the journal's age and size.

The first check follows the first event, because a run may be short.
"""

BATCH_MAX = 1_000
"""Events in one transaction, which then takes about 10 ms."""

BACKLOG_MAX = 100_000
"""Events kept in memory while the disk refuses them: a quarter of an hour at 100 events a second, about
200 MB.
"""

WRITE_EVERY_S = 1.0
"""Longest time that the results of heartbeats wait for others, because those of one transaction share its
cost.

If the agent is killed, the next run settles the heartbeats whose results were still waiting by lookups.
"""

FAILURES_EVERY_S = 0.1
"""The same for the results of heartbeats that did not arrive everywhere.

A later lookup cannot find out all that they contain.
"""

LOG_EVERY_S = 0.1
"""Shortest time between two entries of this thread in the log of sent heartbeats.

It logs the heartbeats of other agents, and those that `canary.journal.write_ahead` has missed.
"""

SUM_EVERY_S = 0.2
"""Pause between two slices while the rows of an older format are summed. Pruning waits until that is done."""

RETRY_S = 1.0
"""Pause between attempts while the disk refuses."""

RESERVE_AFTER_S = 0.1
"""An event that causes an alert goes to the reserve if it is not written after this time.

The thread cannot do that, because it waits for seconds while another program has locked the journal."""

LAST_ATTEMPTS_S = 5.0
"""How long the end of a run waits for a disk that refuses."""

BUGS_BEFORE_DISCARDING = 3
"""After so many bugs in a row, events are written one by one, and those that cause a bug are discarded."""

PART = "journal"

KEPT = frozenset({Sent, SentElsewhere, Closed, FailedElsewhere, Probed, Attempted, *TRANSITIONS.values()})
"""The event types that are written; all others are ignored.

The first six wait for others. All other types are written at once, because alerts follow from them."""


@dataclass(frozen=True, slots=True)
class WriterLimits:
    """How long events wait for a transaction, and how long and how many wait for a disk that refuses."""

    write_every_s: float = WRITE_EVERY_S
    retry_s: float = RETRY_S
    last_attempts_s: float = LAST_ATTEMPTS_S
    backlog_max: int = BACKLOG_MAX


WRITER_LIMITS = WriterLimits()


@asynccontextmanager
async def write_journal(
    journal: Journal,
    say: Callable[[str], None],
    keep_s: float,
    bytes_max: int,
    *,
    limits: WriterLimits = WRITER_LIMITS,
) -> AsyncIterator[Callable[[Event], None]]:
    """Run a thread that writes events to the journal.

    Yields a function that passes one event to it, and never blocks.
    Alarms and incidents are on disk within milliseconds, results of heartbeats and probes within
    `limits.write_every_s`. That a heartbeat was sent is on disk within LOG_EVERY_S, in a file of its own.
    When the block ends, all passed events are written. Events are deleted at the age `keep_s`, and the oldest
    ones when the journal exceeds `bytes_max`.

    While the disk refuses writes, at most `limits.backlog_max` events wait in memory; the journal counts
    those that were discarded. `say` gets one message when this begins and one when it ends, one about a file
    that was replaced, and at the end the number of events that were not written.

    After a bug, the thread starts again with the events that wait. Outside `canary.supervision.supervising`,
    the bug is raised.
    """
    writer = _WriterThread(journal, say, keep_s, bytes_max, limits)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(writer.run)
        nursery.start_soon(keep_running, PART, writer.keep_reserving)
        try:
            yield writer.handlers()
        finally:
            writer.close()


class _WriterThread:
    """A thread that writes events to the journal.

    The event loop may call only its public methods and the functions of `handlers`.
    """

    # A thread is cheaper than a task that passes batches to a worker thread: waking it costs the event loop 5
    # us instead of 300 us.

    def __init__(
        self,
        journal: Journal,
        say: Callable[[str], None],
        keep_s: float,
        bytes_max: int,
        limits: WriterLimits,
    ) -> None:
        self._journal = journal
        self._token = trio.lowlevel.current_trio_token()
        self._say_in_loop = say
        self._supervisor = current_supervisor()
        # A limiter of its own: DNS lookups that hang may occupy all threads of the shared one.
        self._thread = trio.CapacityLimiter(1)
        self._restarting = trio.CancelScope(shield=True)
        self._is_done = self._has_ended = False
        self._bugs_in_a_row = 0
        """How often the first events of the backlog have caused a bug."""
        self._keep_s, self._bytes_max, self._limits = keep_s, bytes_max, limits
        self._queue: deque[Event | Completed] = deque()
        """Events that the thread has not taken yet.

        Both ends of a `deque` can be used by two threads without a lock.
        """
        self._bell: SimpleQueue[None] = SimpleQueue()
        """Gets an item when a heartbeat was sent or everything must be written.

        The results of heartbeats do not wake the thread.
        """
        self._urgent = threading.Event()
        """Set when everything must be written at once."""
        self._closed = False
        self._log_again_at = 0.0
        self._write_at = monotonic() + self._limits.write_every_s
        self._waiting: deque[Event | Completed] = deque()
        self._alerts: deque[Event] = deque()
        """The events in `_queue` and `_waiting` that cause alerts."""
        self._new_alert = trio.Event()
        self._reserving = trio.CancelScope()
        self._lost = 0
        self._since_pruned = PRUNE_EVERY
        self._newest_at: float | None = None
        self._alive_at = -inf
        self._refused = False

    def handlers(self) -> EventHandlers:
        """Return the functions that pass events to this thread, by type of event."""
        handlers: dict[type[Any], Callable[[Any], None]] = dict.fromkeys(KEPT, self._put_urgent)
        handlers |= dict.fromkeys(ALERTING, self._put_alert)
        handlers |= dict.fromkeys((Sent, SentElsewhere), self._put_sent)
        handlers |= dict.fromkeys((Completed, FailedElsewhere, Probed, Attempted), self._queue.append)
        handlers[SlowArrival] = self._queue.append  # it has no row, and marks that of its heartbeat
        return EventHandlers(handlers | {Closed: self._put_result, Measured: self._note_alive})

    def _note_alive(self, event: Measured) -> None:
        self._alive_at = event.at

    def _put_sent(self, event: Sent | SentElsewhere) -> None:
        self._queue.append(event)
        if not self._journal.has_logged(event) and self._bell.empty():
            self._bell.put(None)

    def _put_result(self, event: Closed) -> None:
        self._queue.append(event)
        for settled in event.settled:
            if settled.verdict is not Verdict.DELIVERED:
                self._write_at = min(self._write_at, monotonic() + FAILURES_EVERY_S)
                if self._bell.empty():
                    self._bell.put(None)
                return

    def _put_urgent(self, event: Event) -> None:
        self._queue.append(event)
        self._urgent.set()
        self._bell.put(None)

    def _put_alert(self, event: Event) -> None:
        self._alerts.append(event)
        self._new_alert.set()
        self._put_urgent(event)

    async def keep_reserving(self) -> None:
        """Copy the events of alerts to the reserve while the thread has not written them, until it ends."""
        thread = trio.CapacityLimiter(1)
        with trio.CancelScope() as self._reserving:
            while not self._has_ended:
                await self._new_alert.wait()
                self._new_alert = trio.Event()
                await trio.sleep(RESERVE_AFTER_S)
                if self._alerts:
                    await trio.to_thread.run_sync(self._journal.reserve, self._alerts, limiter=thread)

    def close(self) -> None:
        """End the thread after it has written all events."""
        self._closed = True
        self._restarting.cancel()  # this ends only the pause before a restart
        self._urgent.set()
        self._bell.put(None)

    async def run(self) -> None:
        """Run the thread until `close` ends it.

        Cancellation does not interrupt it, so all queued events are written.
        """
        with self._restarting:
            await keep_running(PART, self._run_thread)
        with trio.CancelScope(shield=True):
            # The run ends, so these attempts follow each other without a pause.
            for _ in range(BUGS_BEFORE_DISCARDING + 1):
                if not self._is_done:
                    with isolated(PART):
                        await self._run_thread()
        self._has_ended = True
        self._reserving.cancel()
        if missing := len(self._queue) + len(self._waiting) + self._lost:
            self._say_in_loop(f"the journal is not complete: {missing} events were not written")

    def _say(self, line: str) -> None:
        self._token.run_sync_soon(self._say_in_loop, line)

    async def _run_thread(self) -> None:
        await trio.to_thread.run_sync(self._keep_writing, limiter=self._thread)

    @contextmanager
    def _isolated(self, part: str) -> Iterator[None]:
        """Do in the thread what `isolated` does in a task. A disk that refuses is no bug."""
        try:
            yield
        except JournalUnwritable:
            raise
        except Exception as bug:  # noqa: BLE001 - it is recorded, or raised again
            self._record_bug(part, bug)

    def _record_bug(self, part: str, bug: Exception) -> None:
        if self._supervisor is None:
            raise bug
        self._token.run_sync_soon(self._supervisor.record, part, bug)

    def _keep_writing(self) -> None:
        # After `close`, what is still queued is written. If the disk refuses that, this ends after
        # `last_attempts_s`.
        is_last = False
        if self._waiting or self._closed:  # after a bug, the call that had announced these events is used up
            self._urgent.set()
            self._bell.put(None)
        while not is_last:
            is_due = self._wait()
            is_last = self._closed  # before the events are taken, so that none is left
            taken = self._take()
            if is_due or is_last or not self._log_sent(taken):
                self._write()
        give_up_at = monotonic() + self._limits.last_attempts_s
        while self._refused and monotonic() < give_up_at:
            sleep(self._limits.retry_s)
            self._write()
        self._is_done = True

    def _log_sent(self, events: list[Event | Completed]) -> bool:
        # Returns False if the heartbeats that were sent need a transaction instead.
        sent = [event for event in events if type(event) is Sent or type(event) is SentElsewhere]
        with self._isolated(PART):
            return self._journal.log_sent(sent)
        return False

    def _wait(self) -> bool:
        # Returns True if it is time for a transaction, and False if there are only new heartbeats to log.
        # While the disk refuses, this takes `retry_s`, which no event ends.
        if self._refused:
            sleep(self._limits.retry_s)
            return True
        with suppress(Empty):
            self._bell.get(timeout=max(0.0, self._write_at - monotonic()))
            if (pause_s := self._log_again_at - monotonic()) > 0:
                self._urgent.wait(pause_s)
            while True:
                self._bell.get_nowait()
        now = monotonic()
        if now < self._write_at and not self._urgent.is_set():
            self._log_again_at = now + LOG_EVERY_S
            return False
        self._urgent.clear()
        self._write_at = now + self._limits.write_every_s
        return True

    def _take(self) -> list[Event | Completed]:
        # Moves the queued events to the backlog, and discards the oldest ones when it is full.
        taken = [self._queue.popleft() for _ in range(len(self._queue))]
        for event in taken:
            if len(self._waiting) == self._limits.backlog_max:
                self._remove_oldest()
                self._lost += 1
            self._waiting.append(event)
        if taken:
            self._since_pruned += len(taken)
            self._newest_at = taken[-1].at
        return taken

    def _remove_oldest(self) -> None:
        if type(self._waiting.popleft()) in ALERTING:
            self._alerts.popleft()

    def _write(self) -> None:
        # Oldest first. If the disk refuses, the backlog stays.
        try:
            if not self._waiting:
                self._journal.note_alive(self._alive_at)
                self._journal.maintain()
            while self._waiting:
                self._write_batch()
            if not self._journal.is_summed:
                self._write_at = monotonic() + SUM_EVERY_S
            elif self._since_pruned >= PRUNE_EVERY and self._newest_at is not None:
                with self._isolated("pruning of the journal"):
                    self._journal.prune(
                        self._journal.on_wall(self._newest_at) - self._keep_s, self._bytes_max
                    )
                self._since_pruned %= PRUNE_EVERY
        except JournalUnwritable as error:
            if not self._refused:
                self._say(f"the journal cannot be written ({error}); events wait in memory")
            self._refused = True
        else:
            if self._refused:
                self._say("the journal is written again")
            self._refused = False
        self._journal.reserve(self._alerts)
        for report in self._journal.take_reports():
            self._say(report)
        for part, bug in self._journal.take_bugs():
            self._record_bug(part, bug)

    def _write_batch(self) -> None:
        batch = list(islice(self._waiting, BATCH_MAX))
        try:
            self._journal.append(batch, self._lost)
        except JournalUnwritable:
            raise
        except Exception:
            self._bugs_in_a_row += 1
            if self._bugs_in_a_row <= BUGS_BEFORE_DISCARDING:
                raise
            self._write_singly(batch)
            return
        self._lost = self._bugs_in_a_row = 0
        for _ in batch:
            self._remove_oldest()

    def _write_singly(self, batch: list[Event | Completed]) -> None:
        """Write the first events of the backlog one by one, and count those as lost that cause a bug.

        They would block all later ones.
        """
        for event in batch:
            try:
                self._journal.append([event])
            except JournalUnwritable:
                raise
            except Exception as bug:  # noqa: BLE001 - it is recorded below
                self._journal.maintain()  # if this raises too, the event is not the cause, and it stays
                self._record_bug(PART, bug)
                self._lost += 1
            self._remove_oldest()
        self._journal.append([], self._lost)
        self._lost = 0

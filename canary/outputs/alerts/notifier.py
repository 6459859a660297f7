"""Sends alerts about incidents and about faults of the agent itself to the configured destinations, until each has accepted them.

Each address of each destination has a cursor of its own in the journal. The cursor moves
only past what the destination accepted or rejected for good. An outage, a restart or a kill -9 therefore delays
alerts but loses none, and a destination that hangs delays no other. A destination that was down receives only the
latest state of each incident. A notification is repeated only if the process is killed between its acceptance and the
saving of the cursor; it then has the same id.

The journal's disk can fail during an incident. An event that does not appear in the journal in time is therefore sent
from memory, and ignored if it appears there later.

This runs in the agent's event loop, with a thread that uses the journal; it makes a few requests per minute.
Messages never contain URLs or keys.
"""

import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from copy import deepcopy
from dataclasses import dataclass, field, replace
from math import inf
from pathlib import Path
from random import Random
from typing import TypeVar

import trio

from canary.config import Alerts, Secret
from canary.events import (
    Blind,
    ClockWrong,
    Event,
    EventHandlers,
    FailureHandler,
    IncidentChanged,
    MaintenanceChanged,
)
from canary.journal import Follower, JournalError, JournalUnwritable, follow
from canary.journal.rows import transition_on_wall
from canary.judge.incident.maintenance import CurrentMaintenance
from canary.outputs.alerts.attempt import AttemptResult, HttpSender
from canary.outputs.alerts.memory import NOTE, numbered
from canary.outputs.alerts.notifications import (
    Notification,
    NotificationOrigin,
    notification_of,
    notification_of_a_test,
)
from canary.outputs.alerts.peers import Peers
from canary.outputs.alerts.queue import DueNotification, NotificationQueue, Refresh
from canary.outputs.alerts.receiver import Receiver, Surroundings
from canary.outputs.alerts.receivers import RECEIVERS
from canary.outputs.alerts.resume import OWN_FAULTS, last_states, read_memory, start_cursors
from canary.outputs.alerts.retries import RETRY_MAX_S, Retries
from canary.outputs.alerts.times import AlertTimes
from canary.outputs.alerts.unwritten import UnwrittenNotifications

ROWS_MAX = 100
"""Events read from the journal at once."""

CURSOR_EVERY_S = 60.0
"""How often the cursor is saved when it passes only events that cause no notification. Each save writes to the disk."""

CURSOR_RETRY_S = 1.0
"""Pause before a cursor that the disk refused is saved again."""

MAINTENANCE_CHECK_S = 10.0
"""Pause before a reminder that maintenance holds back is considered again."""

_NOTIFIED: tuple[type[IncidentChanged] | type[Blind] | type[ClockWrong], ...] = (
    IncidentChanged,
    *OWN_FAULTS,
)
"""The event types that cause notifications."""
T = TypeVar("T")


@asynccontextmanager
async def alert_notifier(
    journal: Path,
    alerts: Alerts,
    origin: NotificationOrigin,
    random: Random,
    say: Callable[[str], None],
    wall_offset_s: float = 0.0,
    has_collector: Callable[[], bool] = lambda: True,
    peers: Peers | None = None,
    *,
    times: AlertTimes | None = None,
) -> AsyncIterator[Callable[[Event], None]]:
    """Send notifications to all configured destinations while the `with` block runs.

    Yields a function that must be called with each event of the agent, so that notifications are sent also if the disk fails.
    After the block, notifications that are not yet accepted have `times.drain_s` left.

    Args:
        journal: the journal from which the notifications are made. It need not exist yet.
        random: for the pauses between attempts.
        say: gets a line for the operator when a destination refuses notifications, once for each reason, or accepts them again.
        wall_offset_s: Unix time minus the agent's monotonic time.
        has_collector: returns whether a collector receives traces at present. While it does not, notifications have a command
            in place of links to traces.
        peers: the other agents of the fleet. The agent's status must list `peers.published()`.
        times: by default `AlertTimes()`.

    Raises:
        JournalError: if the journal cannot be read.
    """
    with follow(journal, must_exist=False) as follower:
        memory = await trio.to_thread.run_sync(read_memory, follower, limiter=trio.CapacityLimiter(1))
        around = Surroundings(
            HttpSender(), random, say, memory, peers or Peers(), journal, times or AlertTimes()
        )
        receivers = _receivers(alerts, around)
        notifier = _Notifier(follower, receivers, around, origin, wall_offset_s, has_collector)
        recipients = await notifier.recipients()
        await around.sender.prepare()
        needed = {*_NOTIFIED, MaintenanceChanged, *(kind for one in receivers for kind in one.events)}
        async with trio.open_nursery() as background:
            background.start_soon(notifier.keep_saving, recipients)
            background.start_soon(notifier.take_unwritten, recipients)
            for receiver in receivers:
                background.start_soon(receiver.run)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(notifier.read, recipients)
                for recipient in recipients:
                    nursery.start_soon(notifier.notify, recipient)
                yield EventHandlers(dict.fromkeys(needed, FailureHandler(notifier.put, notifier.put_success)))
                notifier.stopping.set()
                nursery.cancel_scope.deadline = trio.current_time() + around.times.drain_s
            background.cancel_scope.cancel()
        await notifier.save(recipients)


async def send_tests(alerts: Alerts, origin: NotificationOrigin) -> dict[str, str]:
    """Send a test notification to each destination, once.

    Returns, by name, the reason why each destination did not accept it, or an empty string if it did.
    """
    results: dict[str, str] = {}
    due = DueNotification(notification_of_a_test(origin, time.time()), "opened", None, 0)

    async def test(name: str, receiver: Receiver, address: Secret) -> None:
        results[name] = (await receiver.send(address, due)).why

    async with trio.open_nursery() as nursery:
        for receiver in _receivers(alerts, Surroundings(HttpSender(), Random(), print)):
            for number, address in enumerate(receiver.addresses().values(), 1):
                nursery.start_soon(test, numbered(receiver.destination.name, number), receiver, address)
    return results


def _receivers(alerts: Alerts, around: Surroundings) -> list[Receiver]:
    return [RECEIVERS[destination.kind](destination, around) for destination in alerts.destinations]


# --- from the journal to the destinations ----------------------------------------------------------------------------


@dataclass(slots=True, eq=False)
class _Recipient:
    """One address to which notifications are sent, with the queue of notifications for it."""

    receiver: Receiver
    address: Secret
    cursor_name: str
    queue: NotificationQueue
    retries: Retries
    saved: int
    """Position of the cursor as it was last saved."""
    given_up: int = 0
    """Notifications rejected for good that the journal has not yet counted."""
    news: trio.Event = field(default_factory=trio.Event)
    """Set when the queue has changed, then replaced by a new event."""

    def wake(self) -> None:
        self.news.set()
        self.news = trio.Event()


class _Notifier:
    # One task reads the journal, another saves the cursors, and each recipient has a task that sends to it.

    def __init__(
        self,
        follower: Follower,
        receivers: list[Receiver],
        around: Surroundings,
        origin: NotificationOrigin,
        wall_offset_s: float,
        has_collector: Callable[[], bool],
    ) -> None:
        self.stopping = trio.Event()
        self._follower = follower
        self._origin = origin
        self._receivers = receivers
        self._around = around
        self._memory, self._saved_memory = around.memory, deepcopy(around.memory)
        self._maintenance = CurrentMaintenance()
        self._wall_offset_s = wall_offset_s
        self._has_collector = has_collector
        # A limiter of its own: DNS lookups that hang may occupy all threads of the shared one.
        self._thread = trio.CapacityLimiter(1)
        self._position = 0
        self._all_read = False
        self._unwritten = UnwrittenNotifications()
        self._unsaved = trio.Event()
        """Set when a cursor should be saved at once, then replaced by a new event."""

    async def recipients(self) -> list[_Recipient]:
        recipients = await self._blocking(self._recipients, trio.current_time() - time.time())
        newest = await self._blocking(self._follower.newest_transition)
        self._position = min((recipient.saved for recipient in recipients), default=newest)
        return recipients

    def put_success(self, at: float) -> None:
        for receiver in self._receivers:
            receiver.observe_success(at)

    def put(self, event: Event) -> None:
        """Observe an event. Call this with each event when the journal gets it."""
        for receiver in self._receivers:
            receiver.observe(event)
        if isinstance(event, MaintenanceChanged):
            self._maintenance.observe(event)
        elif isinstance(event, _NOTIFIED):
            notice = self._notice(transition_on_wall(event, self._wall_offset_s))
            if not notice.is_held:
                self._unwritten.add(notice, trio.current_time())

    async def read(self, recipients: list[_Recipient]) -> None:
        """Read the journal until `stopping` is set and everything is read.

        A journal that cannot be read is reported once, and read again until it works.
        """
        readable = True
        while not self._all_read:
            last_time = self.stopping.is_set()
            try:
                notices, position = await self._blocking(self._notices_after, self._position)
            except JournalError as error:
                if readable:
                    self._around.say(f"alerts: {error}; retrying")
                readable, notices, position = False, [], self._position
            else:
                readable = True
            self._position = position
            self._queue(recipients, notices, position)
            if readable and len(notices) < ROWS_MAX:
                self._memory.keep_only({name for one in recipients for name in one.queue.subjects})
            if last_time and len(notices) < ROWS_MAX:
                self._queue_unwritten(recipients, float("inf"))
                self._all_read = True
                for recipient in recipients:
                    recipient.wake()
            elif len(notices) < ROWS_MAX:
                with trio.move_on_after(self._around.times.poll_s):
                    await self.stopping.wait()

    def _queue(
        self, recipients: list[_Recipient], notices: list[tuple[int, Notification]], position: int
    ) -> None:
        # Leaves out the notifications that maintenance holds back, and those that were already taken from memory.
        new = [
            (found, self._named(notice))
            for found, notice in notices
            if not notice.is_held and not self._unwritten.was_taken(notice)
        ]
        for recipient in recipients:
            for found, notice in new:
                recipient.queue.add(found, notice)
            recipient.queue.read_to(position)
            if new:
                recipient.wake()
        if notices:
            self._save_soon()

    def _named(self, notice: Notification) -> Notification:
        return replace(notice, origin=self._memory.origin_of(notice.subject, self._origin))

    async def take_unwritten(self, recipients: list[_Recipient]) -> None:
        """Queue the notifications about events that do not appear in the journal in time."""
        while True:
            self._queue_unwritten(recipients, trio.current_time())
            await trio.sleep(self._around.times.poll_s)

    def _queue_unwritten(self, recipients: list[_Recipient], now: float) -> None:
        for notice in self._unwritten.take_overdue(now):
            for recipient in recipients:
                recipient.queue.add_unwritten(self._named(notice))
                recipient.wake()

    async def notify(self, recipient: _Recipient) -> None:
        """Send the notifications of one recipient. After `stopping` is set, return when all are sent or an attempt fails."""
        while True:
            last_time = self.stopping.is_set()
            news = recipient.news
            due = recipient.queue.next_due(trio.current_time())
            if due is None:
                if self._all_read:
                    return
                with trio.move_on_at(recipient.queue.next_at()):
                    await news.wait()
                continue
            url = recipient.address.reveal()
            result = await self._send(recipient, due)
            if result.status == "later":
                recipient.queue.delay(due, trio.current_time() + result.retry_after_s)
                continue
            recipient.retries.note(result)
            recipient.given_up += result.status == "refused"
            if result.status in ("accepted", "refused"):
                recipient.queue.settle(due, trio.current_time())
                self._save_soon()
                continue
            recipient.queue.postpone(due)
            self._save_soon()  # the receiver may have chosen a key
            if last_time:
                return
            if result.status == "retry":
                with trio.move_on_after(recipient.retries.pause_s(result)):
                    await self.stopping.wait()
            elif not await self._is_renewed(recipient.address, url):
                return

    async def _send(self, recipient: _Recipient, due: DueNotification) -> AttemptResult:
        notice, refresh = due.notice, recipient.receiver.refresh()
        sent_wall = self._memory.subjects[notice.subject].sent_wall
        if due.is_refresh and refresh.is_reminder:
            if notice.shards and self._maintenance.reason(notice.shards):
                return AttemptResult("later", retry_after_s=MAINTENANCE_CHECK_S)
            # Its time gives it an id of its own, which is the same in every attempt.
            due_wall = sent_wall.get(recipient.cursor_name, notice.at_wall) + refresh.every_s
            due = replace(due, notice=replace(notice, at_wall=due_wall), stage="reminder")
        if not self._has_collector():
            due = due.without_links()
        result = await recipient.receiver.send(recipient.address, due)
        if refresh.is_reminder and refresh.every_s < inf and result.status in ("accepted", "refused"):
            sent_wall[recipient.cursor_name] = time.time()
        return result

    async def _is_renewed(self, url: Secret, gone: str) -> bool:
        # Waits until the file of this URL contains another one than `gone`. Returns False when `stopping` is set first.
        while url.reveal() == gone:
            with trio.move_on_after(RETRY_MAX_S):
                await self.stopping.wait()
                return False
        return True

    def _save_soon(self) -> None:
        self._unsaved.set()
        self._unsaved = trio.Event()

    async def keep_saving(self, recipients: list[_Recipient]) -> None:
        # A disk that hangs stops this task, and no notification.
        while True:
            unsaved = self._unsaved  # taken before the cursors are saved, because they may move meanwhile
            all_saved = await self.save(recipients)
            with trio.move_on_after(CURSOR_EVERY_S if all_saved else CURSOR_RETRY_S):
                await unsaved.wait()

    async def save(self, recipients: list[_Recipient]) -> bool:
        """Store the progress of the recipients. Return False if the disk refused; the journal's writer reports that."""
        all_saved = True
        if self._memory != self._saved_memory:
            memory = deepcopy(self._memory)
            try:
                await self._blocking(self._follower.write_notes, {NOTE: memory})
                self._saved_memory = memory
            except JournalUnwritable:
                all_saved = False
        for recipient in recipients:
            cursor, given_up = recipient.queue.cursor, recipient.given_up
            if cursor > recipient.saved or given_up:
                try:
                    await self._blocking(
                        self._follower.advance_cursor, recipient.cursor_name, cursor, given_up
                    )
                except JournalUnwritable:
                    all_saved = False
                else:
                    recipient.saved = cursor
                    recipient.given_up -= given_up
        return all_saved

    async def _blocking(self, call: Callable[..., T], *arguments: object) -> T:
        return await trio.to_thread.run_sync(call, *arguments, limiter=self._thread)

    # --- in the thread ---

    def _recipients(self, wall_to_monotonic_s: float) -> list[_Recipient]:
        recipients, around = [], self._around
        for receiver in (one for one in self._receivers if one.is_notified):
            destination, addresses = receiver.destination, receiver.addresses()
            cursors = start_cursors(self._follower, self._memory, destination, list(addresses))
            for number, (address, (name, position)) in enumerate(
                zip(addresses.values(), cursors, strict=True), 1
            ):
                queue = self._resumed_queue(receiver.refresh(), name, position, wall_to_monotonic_s)
                retries = Retries(
                    numbered(destination.name, number), around.random, around.say, around.times.retry_first_s
                )
                recipients.append(_Recipient(receiver, address, name, queue, retries, position))
        return recipients

    def _resumed_queue(
        self, refresh: Refresh, cursor: str, position: int, wall_to_monotonic_s: float
    ) -> NotificationQueue:
        notices = (self._notice(row.event) for row in last_states(self._follower, position))
        current = [self._named(notice) for notice in notices if _is_current(notice, refresh.resolved_for_s)]
        refresh_at = {}
        for notice in current if refresh.is_reminder else ():
            sent_wall = self._memory.subjects[notice.subject].sent_wall.get(cursor, notice.at_wall)
            refresh_at[notice.subject] = min(sent_wall, time.time()) + refresh.every_s + wall_to_monotonic_s
        return NotificationQueue(position, current, refresh.every_s, refresh.resolved_for_s, refresh_at)

    def _notices_after(self, position: int) -> tuple[list[tuple[int, Notification]], int]:
        # Returns the next notifications with their positions, and the position up to which there are no others.
        newest = self._follower.newest_transition()  # first, so that later rows have a higher position
        rows = self._follower.transitions_after(position, ROWS_MAX, _NOTIFIED)
        notices = [(row.position, self._notice(row.event)) for row in rows]
        last = rows[-1].position if rows else position
        return notices, last if len(rows) == ROWS_MAX else max(last, newest, position)

    def _notice(self, event: object) -> Notification:
        assert isinstance(event, _NOTIFIED)
        return notification_of(event, self._origin)


def _is_current(notice: Notification, resolved_for_s: float) -> bool:
    return notice.resolved_wall is None or max(0.0, time.time() - notice.resolved_wall) < resolved_for_s

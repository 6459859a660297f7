"""Sends alerts about incidents and about faults of the agent itself.

Each configured destination gets them until it has accepted them.
Each address of each destination has a cursor of its own in the journal. The cursor moves
only past what the destination accepted or rejected for good. An outage, a restart or a kill -9 therefore
delays alerts but loses none, and a destination that hangs delays no other. A destination that was down
receives only the latest state of each incident. A notification is repeated only if the process is killed
between its acceptance and the saving of the cursor; it then has the same id. `fleet/` decides which changes
are messages, and which agent sends them.

The journal's disk can fail during an incident. An event that does not appear in the journal in time is
therefore sent from memory, and ignored if it appears there later.

A bug loses no alert. Each task keeps its state in `_Notifier` and records a step as done only after it, so
the task can start again at any point. A notification that cannot be worded is sent in a minimal form. One
whose attempt ends in a bug is tried again later, and the others are sent meanwhile.

This runs in the agent's event loop, with a thread that uses the journal; it makes a few requests per minute.
Messages never contain URLs or keys.
"""

import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from copy import deepcopy
from dataclasses import dataclass, replace
from functools import partial
from math import inf
from pathlib import Path
from random import Random
from typing import cast

import trio

from canary.config import Alerts, Secret
from canary.config.alerts import installed_receivers
from canary.events import Event, EventHandlers, FailureHandler, IncidentChanged
from canary.journal import JournalError, JournalUnwritable, follow
from canary.journal.rows import TransitionRow, transition_on_wall
from canary.outputs.alerts.attempt import HttpSender, own_thread
from canary.outputs.alerts.fleet.absence import AbsenceWatch, absence_notification
from canary.outputs.alerts.fleet.link import FleetLink
from canary.outputs.alerts.memory import numbered
from canary.outputs.alerts.notifications import (
    Notification,
    NotificationOrigin,
    iso_time,
    minimal_notification_of,
    notification_of,
    notification_of_a_test,
)
from canary.outputs.alerts.queue import DueNotification
from canary.outputs.alerts.receiver import Receiver, Surroundings
from canary.outputs.alerts.recipient import Recipient
from canary.outputs.alerts.resume import NOTIFIED, StoredAlerts
from canary.outputs.alerts.standing import StandingKeys
from canary.outputs.alerts.times import AlertTimes
from canary.outputs.alerts.unwritten import UnwrittenNotifications
from canary.plan import Plan
from canary.supervision import isolated, keep_running

PART = "alerts"
"""The name of the tasks that all destinations share, for the supervisor.

Each destination is a part of its own.
"""

ROWS_MAX = 100
"""Events read from the journal at once."""

CURSOR_EVERY_S = 60.0
"""How often the cursor is saved when it passes only events that cause no notification.

Each save writes to the disk.
"""

CURSOR_RETRY_S = 1.0
"""Pause before a cursor that the disk refused is saved again."""

ABSENCE_CHECK_S = 1.0
"""Pause between two looks for peers that have stopped or begun to answer."""

EARLIER_ALERTS_S = 20.0
"""How long a scheduled run tries to resolve the alerts of runs with other journals."""


@asynccontextmanager
async def alert_notifier(
    journal: Path,
    alerts: Alerts,
    origin: NotificationOrigin,
    random: Random,
    say: Callable[[str], None],
    wall_offset_s: float = 0.0,
    has_collector: Callable[[], bool] = lambda: True,
    link: FleetLink | None = None,
    standing: StandingKeys | None = None,
    *,
    times: AlertTimes | None = None,
    plan: Plan | None = None,
) -> AsyncIterator[Callable[[Event], None]]:
    """Send notifications to all configured destinations while the `with` block runs.

    Yields a function that must be called with each event of the agent, so that notifications are sent also if
    the disk fails. After the block, notifications that are not yet accepted have `times.drain_s` left. If
    the block is cancelled, as by a reload, only those that are under way have.

    Args:
        journal: the journal from which the notifications are made. It need not exist yet.
        random: for the pauses between attempts.
        say: gets a line for the operator when a destination refuses notifications, once for each reason, or
            accepts them again.
        wall_offset_s: Unix time minus the agent's monotonic time.
        has_collector: returns whether a collector receives traces at present. While it does not,
            notifications have a command in place of links to traces.
        link: to the other agents of the fleet. The caller loads and runs it, and passes the events to it.
        standing: the keys of a scheduled run. The caller passes the events to it.
        times: by default `AlertTimes()`.
        plan: that of the agent. Without it, `min_regions` withholds nothing.

    Raises:
        JournalError: if the journal cannot be opened.
    """
    link = link or FleetLink()
    origin = replace(origin, installation=link.answers.own_id)
    with follow(journal, must_exist=False) as follower:
        stored = await trio.to_thread.run_sync(StoredAlerts, follower, journal, limiter=own_thread())
        around = Surroundings(
            HttpSender(), random, say, stored.memory, times or AlertTimes(), has_collector, standing, plan
        )
        receivers = _receivers(alerts, around)
        notifier = _Notifier(stored, receivers, around, origin, wall_offset_s, link)
        await notifier.resume()
        await around.sender.prepare()
        try:
            async with trio.open_nursery() as background:
                background.start_soon(keep_running, PART, notifier.keep_saving)
                background.start_soon(keep_running, PART, notifier.take_unwritten)
                if link.answers.urls or stored.memory.absences:
                    background.start_soon(keep_running, PART, notifier.watch_peers)
                for receiver in receivers:
                    background.start_soon(keep_running, receiver.part, receiver.run)
                async with trio.open_nursery() as sending:
                    sending.start_soon(keep_running, PART, notifier.read)
                    for recipient in notifier.recipients:
                        send = partial(recipient.keep_sending, notifier.stopping, notifier.save_soon)
                        sending.start_soon(keep_running, recipient.receiver.part, send)
                    try:
                        yield notifier.handlers()
                    finally:
                        sending.cancel_scope.deadline = notifier.stop()
                background.cancel_scope.cancel()
            if standing is not None:
                await notifier.end_earlier_alerts(standing)
        finally:
            with trio.move_on_after(around.times.drain_s, shield=True), isolated(PART):  # a reload cancels
                await notifier.save()


async def send_tests(alerts: Alerts, origin: NotificationOrigin) -> dict[str, str]:
    """Send a test notification to each destination, once.

    Returns, by name, the reason why each destination did not accept it, or an empty string if it did.
    """
    results: dict[str, str] = {}
    due = DueNotification(notification_of_a_test(origin, time.time()), "opened", None, 0)

    async def test(name: str, receiver: Receiver, address: Secret) -> None:
        results[name] = (await receiver.send(address, due)).why

    await _for_each_address(alerts, test)
    return results


async def routes_of_tests(alerts: Alerts, origin: NotificationOrigin) -> dict[str, str]:
    """Return `Receiver.route_of_test` under the names of `send_tests`. Call that first."""
    routes: dict[str, str] = {}
    notice = notification_of_a_test(origin, time.time())

    async def ask(name: str, receiver: Receiver, address: Secret) -> None:
        routes[name] = await receiver.route_of_test(address, notice)

    await _for_each_address(alerts, ask)
    return routes


async def _for_each_address(alerts: Alerts, call: Callable[[str, Receiver, Secret], Awaitable[None]]) -> None:
    async with trio.open_nursery() as nursery:
        for receiver in _receivers(alerts, Surroundings(HttpSender(), Random(), print)):
            for number, address in enumerate(receiver.addresses().values(), 1):
                nursery.start_soon(call, numbered(receiver.destination.name, number), receiver, address)


def _receivers(alerts: Alerts, around: Surroundings) -> list[Receiver]:
    kinds = cast(Mapping[str, type[Receiver]], installed_receivers())
    return [kinds[destination.kind](destination, around) for destination in alerts.destinations]


# --- from the journal to the destinations -------------------------------------------------------------------


@dataclass
class _Notifier:
    # One task reads the journal, another saves the cursors, and each `Recipient` has a task that sends.

    _stored: StoredAlerts
    _receivers: list[Receiver]
    _around: Surroundings
    _origin: NotificationOrigin
    _wall_offset_s: float
    _link: FleetLink

    def __post_init__(self) -> None:
        self.stopping = trio.Event()
        self.recipients: list[Recipient] = []
        self._observers = [receiver for receiver in self._receivers if receiver.events]
        self._memory = self._stored.memory
        expects_peers = self._around.standing is None or self._around.standing.expects_peers
        self._absences = AbsenceWatch(self._link, self._memory.absences, expects_peers)
        self._thread = own_thread()
        self._position = 0
        self._unwritten = UnwrittenNotifications()
        self._unsaved = trio.Event()
        """Set when a cursor should be saved at once, then replaced by a new event."""

    async def resume(self) -> None:
        """Create the recipients, each with the state in which the last run has left it."""
        stored = self._stored
        for receiver in self._receivers:
            if not receiver.is_notified:
                continue
            destination, addresses = receiver.destination, receiver.addresses()
            cursors = await self._blocking(stored.start_cursors, destination, list(addresses))
            for index, address in enumerate(addresses.values()):
                cursor, position = cursors[index]
                events = await self._blocking(stored.last_events, position, receiver.refresh())
                # The memory lacks a subject only if an earlier version has sent it, whose keys have no
                # installation.
                earlier = replace(self._origin, installation="")
                sent = [self._memory.named(notice, earlier) for notice in map(self._notice, events) if notice]
                name = numbered(destination.name, index + 1)
                self.recipients.append(Recipient(receiver, address, self._link, name, cursor, position, sent))
        known = {*self._memory.messages, *self._memory.unsent}
        for removed in known - {one.cursor_name for one in self.recipients}:
            self._memory.forget_cursor(removed)
        for absence in self._memory.absences.values():
            with isolated(PART):
                self._queue(absence_notification(absence, self._origin))
        self._position = min((recipient.saved for recipient in self.recipients), default=stored.newest)
        if problem := stored.problem():
            self._around.say(problem)

    def stop(self) -> float:
        """Begin to end the sending, and return the time by which it must be over."""
        self.stopping.set()
        deadline = trio.current_time() + self._around.times.drain_s
        for recipient in self.recipients:
            if recipient.messages:
                recipient.messages.finish_by(deadline)
        return deadline

    # --- from the events to the queues ---

    def handlers(self) -> EventHandlers:
        """Return the functions that must get each event when the journal gets it."""
        needed = set[type[Event]](NOTIFIED)
        for receiver in self._observers:
            needed.update(receiver.events)
        return EventHandlers(dict.fromkeys(needed, FailureHandler(self._put, self._put_success)))

    def _put_success(self, at: float) -> None:
        for receiver in self._observers:
            with isolated(receiver.part):
                receiver.observe_success(at)

    def _put(self, event: Event) -> None:
        for receiver in self._observers:
            with isolated(receiver.part):
                receiver.observe(event)
        if isinstance(event, NOTIFIED):
            notice = self._notice(transition_on_wall(event, self._wall_offset_s))
            if notice is not None:
                self._unwritten.add(notice, trio.current_time())

    async def read(self) -> None:
        """Read the journal until `stopping` is set and everything is read.

        A journal that cannot be read is reported once, and read again until it works.
        """
        was_readable = True
        while True:
            is_last_time = self.stopping.is_set()
            try:
                rows, position, damage = await self._blocking(
                    self._stored.rows_after, self._position, ROWS_MAX
                )
            except JournalError as error:
                if was_readable:
                    self._around.say(f"alerts: {error}; retrying")
                was_readable = False
            else:
                was_readable = True
                if damage:
                    self._around.say(
                        f"alerts: {damage}; this event is set aside, and the later ones are sent"
                    )
                self._queue_rows(rows, position)
                if len(rows) == ROWS_MAX:
                    continue
                self._forget_ended()
            if is_last_time:
                break
            with trio.move_on_after(self._around.times.poll_s):
                await self.stopping.wait()
        self._queue_unwritten(inf)
        for recipient in self.recipients:
            recipient.has_all = True
            recipient.wake()

    def _queue_rows(self, rows: list[TransitionRow], position: int) -> None:
        for row in rows:
            notice = self._notice(row.event)
            if notice is not None and not self._unwritten.was_taken(notice):
                self._queue(notice, row.position)
        for recipient in self.recipients:
            recipient.queue.read_to(position)
        self._position = position
        if rows:
            self.save_soon()

    def _forget_ended(self) -> None:
        subjects: set[str] = set()
        for recipient in self.recipients:
            subjects |= recipient.queue.subjects
            if recipient.messages:
                subjects |= recipient.messages.log.forget_ended(recipient.queue.subjects)
        self._memory.keep_only(subjects)
        notices = filter(None, (one.queue.latest(name) for one in self.recipients for name in subjects))
        self._link.agent_faults = {one.subject: one for one in notices if not one.incident and not one.over}

    def _notice(self, event: object) -> Notification | None:
        # Returns None if not even the minimal notification can be made, or if maintenance has hidden the
        # whole incident.
        assert isinstance(event, NOTIFIED)
        if isinstance(event, IncidentChanged) and event.incident.alerted_wall is None:
            return None
        for make in (notification_of, minimal_notification_of):
            with isolated(PART):
                notice = make(event, self._origin)
                _check_times(notice)
                return notice
        return None

    async def take_unwritten(self) -> None:
        """Queue the notifications about events that do not appear in the journal in time."""
        while True:
            self._queue_unwritten(trio.current_time())
            await trio.sleep(self._around.times.poll_s)

    def _queue_unwritten(self, now: float) -> None:
        for notice in self._unwritten.overdue(now):
            self._queue(notice)
        self._unwritten.take_overdue(now)

    def _queue(self, notice: Notification, position: int | None = None) -> None:
        for recipient in self.recipients:
            recipient.add(self._memory.named(notice, self._origin), position)

    async def watch_peers(self) -> None:
        """Queue a notification when a peer has been silent for long, and when it answers again."""
        while True:
            for absence in self._absences.changes():
                notice = absence_notification(absence, self._origin)
                self._queue(notice)
                self._memory.absences[notice.subject] = absence
                self.save_soon()
            await trio.sleep(ABSENCE_CHECK_S)

    async def end_earlier_alerts(self, standing: StandingKeys) -> None:
        with trio.move_on_after(EARLIER_ALERTS_S):
            async with trio.open_nursery() as nursery:
                for recipient in self.recipients:
                    nursery.start_soon(recipient.end_earlier_alerts, standing)

    # --- from the queues to the journal ---

    def save_soon(self) -> None:
        self._unsaved.set()
        self._unsaved = trio.Event()

    async def keep_saving(self) -> None:
        # A disk that hangs stops this task, and no notification.
        while True:
            unsaved = self._unsaved  # taken before the cursors are saved, because they may move meanwhile
            all_saved = await self.save()
            with trio.move_on_after(CURSOR_EVERY_S if all_saved else CURSOR_RETRY_S):
                await unsaved.wait()

    async def save(self) -> bool:
        """Store the progress of the recipients.

        Return False if the disk refused; the journal's writer reports that.
        """
        # A cursor must not pass a withheld failure that the stored memory lacks. That would count as sent.
        progress = [(one, one.queue.cursor, one.given_up) for one in self.recipients]
        all_saved = await self._blocking(self._stored.save_memory, deepcopy(self._memory))
        for recipient, cursor, given_up in progress:
            if cursor > recipient.saved or given_up:
                try:
                    await self._blocking(
                        self._stored.follower.advance_cursor, recipient.cursor_name, cursor, given_up
                    )
                except JournalUnwritable:
                    all_saved = False
                else:
                    recipient.saved = cursor
                    recipient.given_up -= given_up
        return all_saved

    async def _blocking[T](self, call: Callable[..., T], *arguments: object) -> T:
        return await trio.to_thread.run_sync(call, *arguments, limiter=self._thread)


def _check_times(notice: Notification) -> None:
    # Raises for a time that no receiver could write as a date. Otherwise every attempt to send it would fail.
    for wall in (notice.since_wall, notice.opened_wall, notice.at_wall, notice.resolved_wall or 0.0):
        iso_time(wall)

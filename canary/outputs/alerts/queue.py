"""Decides which notification a destination gets next, and when.

Each destination has a queue. It keeps only the latest state of each subject (an incident, or the agent being
blind). It does not decide whether people get a message; `canary.outputs.news` does. A state that reads like
the last one only loses its turn: it replaces that one, and goes to those rules, or to Alertmanager, at its
refresh. This module is pure: it reads no journal and no clock, and sends nothing.
"""

import math
from collections.abc import Iterable
from dataclasses import dataclass, replace

from canary.outputs.alerts.notifications import Notification, Stage

UPDATE_EVERY_S = 30.0
"""Shortest time between two updates about one subject, for a destination that gets each change.

A page and an end are never delayed.
"""


@dataclass(frozen=True, slots=True)
class DueNotification:
    """A notification that must be sent to one destination now."""

    notice: Notification
    stage: Stage
    before: Notification | None
    """The previous notification about the same subject that this destination got."""
    position: int
    """Position in the journal of the event that it is about, or a lower one if it is not yet written."""
    beside: tuple[Notification, ...] = ()
    """The latest notifications about other failures that are not over, as far as this destination got
    them.
    """
    is_refresh: bool = False
    """True if the destination has already got this notification."""
    key: str = ""
    """The key of the alert, at a service that needs keys. Empty for a test."""
    is_plain: bool = False
    """True if the destination has refused the full message, so that this one must have no formatting."""

    def without_links(self) -> DueNotification:
        """Return this with commands in place of links to traces."""
        return replace(
            self,
            notice=self.notice.without_links(),
            before=self.before and self.before.without_links(),
            beside=tuple(notice.without_links() for notice in self.beside),
        )


@dataclass(frozen=True, slots=True)
class Refresh:
    """When a destination gets the same notification again."""

    every_s: float = math.inf
    resolved_for_s: float = 0.0
    """How long the end is repeated too."""
    closed_for_s: float = 0.0
    """The same for an end without proof."""


@dataclass(frozen=True, slots=True)
class _Waiting:
    first: int
    """Position of the oldest event that this notification replaces."""
    position: int
    notice: Notification
    not_before: float = -math.inf
    goes_first: bool = False
    """True for an urgent notification until its first attempt has failed."""
    is_withheld: bool = False


@dataclass(frozen=True, slots=True)
class _Previous:
    position: int
    notice: Notification
    update_at: float = -math.inf
    """Earliest time of the next update."""
    refresh_at: float = -math.inf
    """When to send the same notification again."""
    replaced: Notification | None = None
    """The notification before this one."""
    ended_until: float = math.inf
    """Until when to repeat what this notification ended: its subject, or alerts of the one that it
    replaced.
    """


class NotificationQueue:
    """The queue of notifications for one destination.

    A new notification replaces an older one about the same failure.

    Args:
        read: the position in the journal up to which the destination has accepted everything.
        open_notices: the notifications that were not resolved at that position.
        refresh_s: the destination gets unresolved notifications again after this time, and resolved ones too
            for `resolved_for_s`, or without proof for `closed_for_s`.
        update_s: the shortest time between two updates about one subject.
    """

    def __init__(
        self,
        read: int,
        open_notices: Iterable[Notification],
        refresh_s: float = math.inf,
        resolved_for_s: float = 0.0,
        update_s: float = UPDATE_EVERY_S,
        closed_for_s: float = 0.0,
    ) -> None:
        self._read = read
        self._refresh_s = refresh_s
        self._resolved_for_s, self._closed_for_s = resolved_for_s, closed_for_s
        self._update_s = update_s
        self._waiting: dict[str, _Waiting] = {}
        at_once = -math.inf if refresh_s < math.inf else math.inf
        self._sent = {notice.subject: _Previous(read, notice, refresh_at=at_once) for notice in open_notices}

    @property
    def subjects(self) -> set[str]:
        """The subjects about which something may still be sent."""
        return {*self._waiting, *self._sent}

    @property
    def cursor(self) -> int:
        """The position in the journal up to which the destination has got all notifications."""
        owed = (waiting for waiting in self._waiting.values() if not waiting.is_withheld)
        return min((waiting.first - 1 for waiting in owed), default=self._read)

    @property
    def has_backlog(self) -> bool:
        return self.cursor < self._read

    def read_to(self, position: int) -> None:
        """Record that `add` was called for all notifications about events up to this position in the journal.

        The agent continues behind it after a restart, or earlier if notifications were not delivered.
        """
        self._read = max(self._read, position)

    def add(self, position: int, notice: Notification) -> None:
        """Queue a notification, unless it says the same as the previous one about this failure.

        `position` is that of its event in the journal.
        """
        if position > self._read:
            self._put(position, notice)
            self._read = position

    def add_unwritten(self, notice: Notification) -> None:
        """Queue a notification about an event that is not in the journal yet, as the disk is slow or full.

        `cursor` stays below the event until the destination accepts the notification.
        """
        # Its position will be higher than all that were read.
        self._put(self._read + 1, notice)

    def _put(self, position: int, notice: Notification) -> None:
        previous, waiting = self._sent.get(notice.subject), self._waiting.get(notice.subject)
        if previous and previous.notice.reads_like(notice):
            self._waiting.pop(notice.subject, None)
            self._sent[notice.subject] = replace(previous, notice=notice)
        else:
            first = waiting.first if waiting and not waiting.is_withheld else position
            goes_first = notice.is_urgent_after(self.latest(notice.subject)) or bool(
                waiting and waiting.goes_first
            )
            self._waiting[notice.subject] = _Waiting(first, position, notice, goes_first=goes_first)

    def has_sent(self, subject: str) -> bool:
        return subject in self._sent

    def is_first(self, notice: Notification) -> bool:
        """Return True if this notification waits, and the destination has no open one about its subject."""
        waiting, previous = self._waiting.get(notice.subject), self._sent.get(notice.subject)
        return waiting is not None and waiting.notice is notice and (previous is None or previous.notice.over)

    def latest(self, subject: str) -> Notification | None:
        """Return the newest state of a subject, whether it was sent or not."""
        known = self._waiting.get(subject) or self._sent.get(subject)
        return known.notice if known else None

    def next_due(self, now: float) -> DueNotification | None:
        """Return the notification that is urgent, or else has waited longest, among those that are due.

        It stays in the queue until `settle` is called. `now` is on trio's clock.
        """
        for subject, waiting in sorted(self._waiting.items(), key=lambda item: not item[1].goes_first):
            if self._ready_at(waiting) <= now:
                previous = self._sent.get(subject)
                before = previous.notice if previous and not previous.notice.over else None
                stage: Stage = "resolved" if waiting.notice.over else "updated" if before else "opened"
                return DueNotification(waiting.notice, stage, before, waiting.position, self._beside(subject))
        for previous in self._refreshed():
            if previous.refresh_at <= now:
                replaced = previous.replaced if now < previous.ended_until else None
                stage = "resolved" if previous.notice.over else "updated"
                beside = self._beside(previous.notice.subject)
                return DueNotification(
                    previous.notice,
                    stage,
                    replaced or previous.notice,
                    previous.position,
                    beside,
                    is_refresh=True,
                )
        return None

    def _refreshed(self) -> list[_Previous]:
        # A state is not repeated while the one that replaces it is delayed.
        delayed = {subject for subject, waiting in self._waiting.items() if waiting.not_before > -math.inf}
        return [previous for subject, previous in self._sent.items() if subject not in delayed]

    def _beside(self, subject: str) -> tuple[Notification, ...]:
        others = (previous.notice for other, previous in self._sent.items() if other != subject)
        return tuple(notice for notice in others if not notice.over)

    def next_at(self) -> float:
        """Return when the next notification may be sent, on trio's clock, or infinity."""
        ready = [self._ready_at(waiting) for waiting in self._waiting.values()]
        return min([*ready, *(previous.refresh_at for previous in self._refreshed())], default=math.inf)

    def settle(self, letter: DueNotification, now: float) -> None:
        """Remove a result of `next_due` from the queue, after it was accepted or refused for good.

        The next update about the same failure is sent `update_s` later at the earliest. `now` is on trio's
        clock.
        """
        subject = letter.notice.subject
        waiting, previous = self._waiting.pop(subject, None), self._sent.pop(subject, None)
        if previous and not waiting:  # the state may have changed back while `letter` was sent
            waiting = _Waiting(self._read, self._read, previous.notice)
        if previous is None or not previous.notice.reads_like(letter.notice):
            previous = _Previous(
                letter.position,
                letter.notice,
                update_at=now + self._update_s,
                replaced=letter.before,
            )
        if waiting and waiting.notice.reads_like(letter.notice):
            previous = replace(previous, notice=waiting.notice)  # its figures may be newer
        ended_for_s = self._closed_for_s if previous.notice.is_unobserved else self._resolved_for_s
        ended_until = min(previous.ended_until, now + ended_for_s)
        previous = replace(previous, refresh_at=now + self._refresh_s, ended_until=ended_until)
        if not previous.notice.over or previous.refresh_at <= previous.ended_until:
            self._sent[subject] = previous
        if waiting and not waiting.notice.reads_like(letter.notice):
            first = max(waiting.first, min(letter.position + 1, waiting.position))
            self._waiting[subject] = replace(waiting, first=first)

    def postpone(self, letter: DueNotification) -> None:
        """Move a result of `next_due` to the end of the queue, because the destination did not accept it.

        So a notification that is always rejected does not delay the others.
        """
        subject = letter.notice.subject
        if subject in self._waiting:
            self._waiting[subject] = replace(self._waiting.pop(subject), goes_first=False)
        else:
            self._sent[subject] = self._sent.pop(subject)

    def delay(self, letter: DueNotification, until: float) -> None:
        """Keep a notification, as `next_due` returned it, back until this time. Others are sent meanwhile."""
        subject = letter.notice.subject
        if letter.is_refresh:
            self._sent[subject] = replace(self._sent[subject], refresh_at=until)
        elif (waiting := self._waiting.get(subject)) and waiting.position == letter.position:
            self._waiting[subject] = replace(waiting, not_before=until)

    def withhold(self, letter: DueNotification, until: float) -> None:
        """As `delay`, for a first notification that may never be sent. An end is discarded.

        `cursor` passes it, so the caller must queue it again after a restart.
        """
        subject = letter.notice.subject
        if (waiting := self._waiting.get(subject)) is None or waiting.notice is not letter.notice:
            self.delay(letter, until)
        elif letter.notice.over:
            del self._waiting[subject]
        else:
            self._waiting[subject] = replace(waiting, not_before=until, is_withheld=True)

    def _ready_at(self, waiting: _Waiting) -> float:
        previous = self._sent.get(waiting.notice.subject)
        if waiting.notice.over or previous is None or previous.notice.over:
            return waiting.not_before
        is_urgent = waiting.notice.is_urgent_after(previous.notice)
        return waiting.not_before if is_urgent else max(waiting.not_before, previous.update_at)

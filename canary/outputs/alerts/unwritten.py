"""Finds the notifications whose events the journal does not store in time.

So alerts do not depend on the disk.
The agent passes each event to the journal and to `UnwrittenNotifications`. Normally the notifier reads the
event back from the journal within a second. If the disk is full or hangs, it takes the event from here
instead. This module is pure.
"""

from canary.outputs.alerts.notifications import Notification

UNWRITTEN_S = 2.0
"""How long the notifier waits for an event to appear in the journal. A healthy disk needs milliseconds."""

REMEMBERED_MAX = 10_000
"""Notifications that are remembered until they appear in the journal, about 2 MB: days of incidents on a
broken disk.
"""

_Identity = tuple[str, float, str, tuple[str, ...], bool]


class UnwrittenNotifications:
    """Keeps notifications in memory, so that they can be sent even if the journal fails."""

    def __init__(self) -> None:
        self._waiting: dict[_Identity, tuple[Notification, float]] = {}
        """The notifications that may still appear in the journal in time, each with the time at which it was
        added.
        """
        self._taken: dict[_Identity, None] = {}
        """The notifications that were sent without the journal, oldest first."""

    def add(self, notice: Notification, now: float) -> None:
        """Keep a notification in memory, in case the journal cannot store its event.

        `now` is on trio's clock.
        """
        self._waiting[_identity(notice)] = notice, now

    def overdue(self, now: float) -> list[Notification]:
        """Return what `take_overdue` would return, and keep it."""
        return [notice for notice, added_at in self._waiting.values() if now >= added_at + UNWRITTEN_S]

    def take_overdue(self, now: float) -> list[Notification]:
        """Return the notifications whose events the journal has not stored in time, each only once."""
        overdue = self.overdue(now)
        for identity in map(_identity, overdue):
            del self._waiting[identity]
            self._taken[identity] = None
        while len(self._taken) > REMEMBERED_MAX:
            del self._taken[next(iter(self._taken))]
        return overdue

    def was_taken(self, notice: Notification) -> bool:
        """Return True if `take_overdue` has already returned this notification, so that it is sent only once.

        Call this when its event appears in the journal. The result is also True for an event of an earlier
        run that the journal stores only now, if a later state of its subject was sent from memory.
        """
        identity = _identity(notice)
        if self._waiting.pop(identity, None) is not None:
            return False
        if identity in self._taken:
            del self._taken[identity]
            return True
        return any(subject == notice.subject for subject, *_ in self._taken)


def _identity(notice: Notification) -> _Identity:
    # Without the texts: after a bug, one of the two notifications about an event may be the minimal one.
    return notice.subject, notice.at_wall, notice.kind, notice.shards, notice.over

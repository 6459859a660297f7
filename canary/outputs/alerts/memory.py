"""What the notifier remembers beside its cursors, so that a changed configuration keeps what was sent.

It is one note in the journal. This module is pure.
"""

from collections.abc import Collection, Sequence
from dataclasses import replace
from itertools import count
from typing import Annotated

from msgspec import Meta, Struct

from canary.outputs.alerts.notifications import Notification, NotificationOrigin, NotifiedPart
from canary.outputs.alerts.occurrences import Occurrence
from canary.outputs.alerts.routing.unsent import Unsent
from canary.outputs.status.coordination import LastMessage, PeerStatus

NOTE = "alerts.memory"

UnixTime = Annotated[float, Meta(ge=0, le=1e11)]
"""A time that can be written as a date."""


class LastPage(Struct):
    """What identifies the alerts of one subject at a service that has labels for a key."""

    escalations: int = 0
    parts: dict[str, NotifiedPart] = {}
    """`Notification.paged_parts`, by function."""

    def follow(self, notice: Notification) -> Notification:
        """Take the next state of the subject, and return it with its `paged_parts`."""
        if notice.escalations > self.escalations and not notice.over:
            self.escalations, self.parts = notice.escalations, {}
        for part in notice.parts:
            paged = self.parts.get(part.function, part)
            shards = tuple(dict.fromkeys([*paged.shards, *part.shards]))
            self.parts[part.function] = part._replace(kind=paged.kind, shards=shards)
        return replace(notice, paged_parts=tuple(self.parts[one.function] for one in notice.parts))


class RememberedSubject(LastPage, kw_only=True):
    """An incident, or a fault of the agent itself, whose end not every destination has received."""

    fleet: str
    agent: str
    """With `fleet`: the name of the agent at the first notification. Receivers know the subject by it."""
    installation: str = ""
    limited: dict[str, LastPage] = {}
    """By the name of each destination with `shards`."""
    occurrences: dict[str, Occurrence] = {}
    """By a digest of each address of an Alertmanager."""


class Absence(Struct, frozen=True):
    """An alert about an agent that does not answer."""

    peer: PeerStatus
    """As it was known when the alert opened."""
    opened_wall: UnixTime
    resolved_wall: UnixTime | None = None


class AlertMemory(Struct):
    """The names under which subjects were sent, and which cursor belongs to which address."""

    subjects: dict[str, RememberedSubject] = {}
    numbers: dict[str, dict[str, int]] = {}
    """Destination -> key of an address -> the number of its cursor."""
    messages: dict[str, dict[str, LastMessage]] = {}
    """Cursor -> subject -> the last message about it."""
    open_keys: dict[str, dict[str, list[str]]] = {}
    """Cursor -> subject -> the keys of its alerts that may be open, the newest last."""
    left_open: dict[str, list[str]] = {}
    """Cursor -> the keys of alerts whose incidents were closed without proof. Only a person resolves them."""
    absences: dict[str, Absence] = {}
    """By subject, until every destination has the end."""
    cleared_keys: dict[str, set[str]] = {}
    """Cursor -> the standing keys that a run resolves last, as the run before had no time for the rest."""
    unsent: dict[str, dict[str, Unsent]] = {}
    """Cursor -> subject -> a failure that the cursor may have passed, although no message was sent."""

    def __post_init__(self) -> None:
        for destination, numbers in self.numbers.items():
            if len(set(numbers.values())) < len(numbers):
                raise ValueError(f"two addresses of {destination} have the same cursor")

    def named(self, notice: Notification, present: NotificationOrigin) -> Notification:
        """Return a notification with the names by which receivers know its subject.

        `present` has those for a new one.
        """
        first = self.subjects.setdefault(
            notice.subject,
            RememberedSubject(fleet=present.fleet, agent=present.agent, installation=present.installation),
        )
        origin = replace(present, fleet=first.fleet, agent=first.agent, installation=first.installation)
        return replace(first.follow(notice), origin=origin)

    def last_page(self, subject: str, destination: str) -> LastPage:
        """Return that of a destination with `shards`. Call `named` first."""
        return self.subjects[subject].limited.setdefault(destination, LastPage())

    def forget_cursor(self, cursor: str) -> None:
        self.messages.pop(cursor, None)
        self.open_keys.pop(cursor, None)
        self.left_open.pop(cursor, None)
        self.cleared_keys.pop(cursor, None)
        self.unsent.pop(cursor, None)

    def keep_only(self, subjects: Collection[str]) -> None:
        """Forget all other subjects."""
        self.subjects = {name: subject for name, subject in self.subjects.items() if name in subjects}
        for name, absence in list(self.absences.items()):
            if absence.resolved_wall is not None and name not in subjects:
                del self.absences[name]

    def assign(self, destination: str, addresses: Sequence[str]) -> list[int]:
        """Give each address of a destination a cursor's number, and return the numbers of removed addresses.

        An address keeps its number. A new one gets the lowest that is free, which may be that of a removed
        one.
        """
        before = self.numbers.get(destination, {})
        numbers = {address: before[address] for address in addresses if address in before}
        removed = [number for address, number in before.items() if address not in numbers]
        for address in addresses:
            if address not in numbers:
                numbers[address] = next(number for number in count(1) if number not in numbers.values())
        self.numbers[destination] = numbers
        return removed


def numbered(destination: str, number: int) -> str:
    """Return the name of an address: `oncall`, `oncall/2`, `oncall/3`."""
    return f"{destination}/{number}" if number > 1 else destination

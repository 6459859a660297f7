"""Deletes the old heartbeats of a described chat, one message a call, with the step `events.delete`.

A message is deleted only by the account that sent it. Its id comes from the pages of `old_messages` if the
description has that table, and else from the answer to `send`.
"""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from math import inf
from typing import Any

import trio

from canary import wire
from canary.bounded import put_bounded
from canary.drivers import AttachError, DriverError, LoginHeld, SenderRefused, SendRefused, Unauthorized
from canary.drivers.cleanup_pace import CleanupPace
from canary.drivers.custom.clients import Clients
from canary.drivers.custom.connections import Room
from canary.drivers.custom.description import Description, OldMessages
from canary.drivers.custom.steps.sending import Submission
from canary.drivers.custom.templates import Values, matches
from canary.drivers.exchanges import looking
from canary.drivers.lenient_json import pick
from canary.drivers.tags import recognise_text
from canary.events import Canary

DELETIONS_PER_PERIOD = 3
"""The most deletions by one canary in the period of its heartbeats. More than one, so that a backlog ends."""

REMEMBERED_MAX = 500_000
"""The number of ids that are kept without `old_messages`: two days of three senders at a period of 1 s."""
TRIES_MAX = 3
"""How often the deletion of a remembered id may be refused. Another user may have deleted the message."""

REFUSALS_MAX = 10
"""A removal ends after so many refusals in a row. A chat may forbid deleting a message after some time, so
the newest ones go first."""

IDLE_PAGES_MAX = 20
"""The search ends after so many pages in a row without a heartbeat, to leave a room's past unread."""
PAGES_MAX = 2**16
"""Ends the search in a chat that ignores the number of the page."""


@dataclass(frozen=True, slots=True)
class _RemovableMessage:
    sender: Canary
    room: Room
    target: Any
    """The chat's id of the message."""
    due_wall: float
    tries: int = 1

    @property
    def key(self) -> tuple[Room, str]:
        return self.room, str(self.target)


class Removal:
    """Implements `HeartbeatRemoval` for the driver."""

    def __init__(
        self, description: Description, clients: Clients, fleet: str, period_s: float, keep_s: float
    ) -> None:
        self.pace = CleanupPace()
        self._senders: dict[str, Canary] = {}
        """The planned canaries whose last heartbeat the chat has accepted, the latest last."""
        self._added: dict[str, Canary] = {}
        """The added canaries that have an account. They may never send again, and delete nevertheless."""
        self.possible_authors: list[Canary] = []
        """These log in one by one while an old heartbeat has no known author."""
        self._description = description
        self._clients = clients
        self._fleet = fleet
        self._keep_s = keep_s
        self._spacing_s = period_s / DELETIONS_PER_PERIOD
        self._remembered: dict[tuple[Room, str], _RemovableMessage] = {}
        self._refusals_in_row = 0
        self._may_log_in = True
        """False for the rest of a removal in which an added canary could not log in."""

    def send_failed(self, sender: Canary) -> None:
        self._senders.pop(sender.name, None)

    def send_accepted(self, sender: Canary, room: Room, values: Values, due_wall: float) -> None:
        """Record a heartbeat that the chat has accepted. `values` are the placeholders of `send`."""
        self._senders.pop(sender.name, None)
        (self._added if sender.is_reserve else self._senders)[sender.name] = sender
        target = values.get(self._description.id_placeholder)
        if target is None or self._description.old_messages is not None:
            return
        message = _RemovableMessage(sender, room, target, due_wall)
        if message.key in self._remembered:
            # The chat uses its ids again, as after a restore. The others may belong to users by now.
            self._remembered.clear()
        put_bounded(self._remembered, message.key, message, REMEMBERED_MAX)

    async def remove(self, before_wall: float) -> None:
        """Delete the heartbeats that were due before a Unix time. Raises DriverError, also in a group."""
        refusals: list[SendRefused] = []
        self._refusals_in_row, self._may_log_in = 0, True
        if (old_messages := self._description.old_messages) is None:
            old = [message for message in self._remembered.values() if message.due_wall < before_wall]
            await self._delete_all(old[::-1], refusals, self._delete_remembered)
        else:
            for room in self._clients.rooms:
                await self._remove_in(room, old_messages, before_wall, refusals)
        if refusals:
            raise refusals[0]

    async def _delete_remembered(self, message: _RemovableMessage) -> None:
        if self._remembered.get(message.key) is not message:
            return
        try:
            await self._delete(message)
        except SendRefused as error:
            is_about_message = not isinstance(error, SenderRefused)
            if is_about_message and message.key in self._remembered:
                self._remembered[message.key] = replace(message, tries=message.tries + 1)
                if message.tries == TRIES_MAX:
                    del self._remembered[message.key]
            raise
        self._remembered.pop(message.key, None)

    async def _remove_in(
        self, room: Room, old_messages: OldMessages, before_wall: float, refusals: list[SendRefused]
    ) -> None:
        page, idle_pages = await self._first_old_page(room, before_wall), 0
        tried: set[tuple[Room, str]] = set()
        while idle_pages < IDLE_PAGES_MAX and page < PAGES_MAX:
            if not (messages := await self._read(room, page)):
                return
            own = await self._own_among(messages, room, old_messages, before_wall)
            old = [one for one in own if one.due_wall < before_wall and one.key not in tried]
            old.sort(key=lambda message: message.due_wall, reverse=True)
            tried |= {message.key for message in old}
            await self._delete_all(old, refusals, self._delete)
            idle_pages = 0 if own else idle_pages + 1
            if not old:  # after a deletion, older messages have moved up to this page
                page += 1

    async def _first_old_page(self, room: Room, before_wall: float) -> int:
        """Return a page that follows only new heartbeats. The number of reads grows with its logarithm."""

        async def is_new(page: int) -> bool:
            dues = [self._due_wall(message) for message in await self._read(room, page)]
            return before_wall <= min(dues, default=inf) < inf

        new, other = -1, 0
        while await is_new(other):
            new, other = other, 2 * other + 1
            if other >= PAGES_MAX:
                raise DriverError("step `old_messages` gets new messages on every page; correct its request")
        while other - new > 1:
            middle = (new + other) // 2
            new, other = (middle, other) if await is_new(middle) else (new, middle)
        return other

    async def _read(self, room: Room, page: int) -> list[Any]:
        if (reader := next(reversed(self._senders.values()), None)) is None:
            raise DriverError("the chat accepts no heartbeats, and deleting would add to its load")
        async with self.pace.reading():
            with self._clients.without_secrets(), looking(reader):
                messages = await self._clients.read_old_messages(reader, room, page)
        await trio.sleep(self._spacing_s / DELETIONS_PER_PERIOD)
        return messages

    def _due_wall(self, message: Any) -> float:
        """Return when the heartbeat in a message was due, or infinity unless it has exactly one."""
        origins = list(map(wire.read_origin, recognise_text(message, self._fleet, verbatim=False)))
        return origins[0].due_wall if len(origins) == 1 and origins[0] else inf

    async def _own_among(
        self, messages: list[Any], room: Room, old_messages: OldMessages, before_wall: float
    ) -> list[_RemovableMessage]:
        """Return the heartbeats that `own` attributes to a sender. Senders with one account take turns."""
        logins = [(one, await self._clients.values_of(one, room)) for one in list(self._senders.values())]
        own: list[_RemovableMessage] = []
        for message in messages:
            target, due_wall = pick(message, old_messages.id), self._due_wall(message)
            authors = [sender for sender, values in logins if matches(old_messages.own, message, values)]
            if not authors and due_wall < inf and self._may_log_in:
                is_own = partial(matches, old_messages.own, message)
                authors = await self._added_author(is_own, room, may_search=due_wall < before_wall)
            if authors and due_wall < inf and type(target) in (str, int):
                (seen,) = recognise_text(message, self._fleet, verbatim=False)
                if not any(f".{name}." in seen.id for name in self._senders):
                    due_wall += self._keep_s  # another agent with this account may be deleting it now
                own.append(_RemovableMessage(authors[len(own) % len(authors)], room, target, due_wall))
        return own

    async def _added_author(
        self, is_own: Callable[[Values], bool], room: Room, may_search: bool
    ) -> list[Canary]:
        """Return the added canary whose placeholders `is_own` accepts, or an empty list."""
        untried = [one for one in self.possible_authors if may_search and one.name not in self._added]
        for canary in [*self._added.values(), *untried]:
            try:
                values = await self._clients.values_of(canary, room)
            except Unauthorized:  # accounts are created in order, so no later one exists
                self._added.pop(canary.name, None)
                self.possible_authors = []
                break
            except AttachError, LoginHeld:
                self._may_log_in = False
                break
            self._added[canary.name] = canary
            if is_own(values):
                return [canary]
        return []

    def _deleter(self, name: str) -> Canary | None:
        """Return a canary at the node that it uses now, or None while the chat refuses its heartbeats."""
        return self._senders.get(name, self._added.get(name)) if self._senders else None

    async def _delete_all(
        self,
        messages: Sequence[_RemovableMessage],
        refusals: list[SendRefused],
        delete: Callable[[_RemovableMessage], Awaitable[None]],
    ) -> None:
        """Let each sender delete its messages. The first refusal of a single message goes to `refusals`."""

        async def delete_those_of(name: str) -> None:
            for message in (one for one in messages if one.sender.name == name):
                if self._deleter(name) is None:
                    return
                next_at = trio.current_time() + self._spacing_s
                try:
                    await delete(message)
                    self._refusals_in_row = 0
                except SenderRefused:
                    raise
                except SendRefused as refusal:
                    refusals[:] = refusals or [refusal]
                    self._refusals_in_row += 1
                    if self._refusals_in_row >= REFUSALS_MAX:
                        raise
                await trio.sleep_until(next_at)

        async with trio.open_nursery() as nursery:
            for name in dict.fromkeys(message.sender.name for message in messages):
                nursery.start_soon(delete_those_of, name)

    async def _delete(self, message: _RemovableMessage) -> None:
        step = self._description.events["delete"].step
        submission = Submission(step, message.room, {"target": message.target}, step.event_ack)
        sender = self._deleter(message.sender.name) or message.sender
        async with self.pace.deleting():
            await self._clients.submit(sender, submission)

"""The session of a user of the probes, and the signal that each event of `/sync` stands for."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

import msgspec
import trio

from canary.drivers import LookFailed, SessionEnded
from canary.drivers.calls import JUNK, decode_found
from canary.drivers.lenient_json import read_json
from canary.drivers.matrix.errors import CHAT
from canary.drivers.matrix.homeserver import NEWS_MAX, POLL_S, Account, MatrixEvent, NewEvents
from canary.drivers.probes import FIELD, Notice, Signal
from canary.drivers.signals import Signals
from canary.events import UNKNOWN


def probe_id(content: Any) -> str:
    """Return the id of the action that an event's content comes from. Empty if it comes from none."""
    return _text_at(content, FIELD) or ""


def user_key(subject: str, user: str) -> str:
    """Return the key of what a user does to an event or in a room, if the event cannot carry an id."""
    return f"{subject} {user}"


def invitation_key(room: str) -> str:
    return f"invitation to {room}"


def redaction_key(event_id: str) -> str:
    return f"redaction of {event_id}"


def at_path(value: Any, *path: str) -> Any:
    """Return what is at a path of keys in JSON of any form, or None."""
    for key in path:
        value = value.get(key) if isinstance(value, dict) else None
    return value


def _text_at(value: Any, *path: str) -> str | None:
    text = at_path(value, *path)
    return text if isinstance(text, str) else None


def _entries_at(value: Any, *path: str) -> list[Any]:
    """Return the items of an array or the keys of an object, and nothing for any other JSON."""
    container = at_path(value, *path)
    return list(container) if isinstance(container, list | dict) else []


class SyncMatcher(NamedTuple):
    """How a notice is found in the events of `/sync`."""

    event_type: str
    keys: Callable[[Any, str], list[str]]
    """Gets an event's content and its room, and returns the key of each signal in it.

    Empty keys are ignored.
    """


def _is_edit(content: Any) -> bool:
    return bool(at_path(content, "m.relates_to", "rel_type") == "m.replace")


def _text_of(content: Any) -> str | None:
    return _text_at(content, "m.new_content", "body") if _is_edit(content) else _text_at(content, "body")


def _action_keys(content: Any, room: str) -> list[str]:
    return [probe_id(content)]


def _message_keys(content: Any, room: str) -> list[str]:
    return [] if _is_edit(content) else [probe_id(content)]


def _edit_keys(content: Any, room: str) -> list[str]:
    return [probe_id(content)] if _is_edit(content) else []


def _redaction_keys(content: Any, room: str) -> list[str]:
    redacted = _text_at(content, "redacts")
    return [redaction_key(redacted)] if redacted else []


def _receipt_keys(content: Any, room: str) -> list[str]:
    # The content is {EVENT: {"m.read": {USER: ...}}}.
    return [
        user_key(event, user)
        for event in _entries_at(content)
        for user in _entries_at(content, str(event), "m.read")
    ]


def _typing_keys(content: Any, room: str) -> list[str]:
    return [user_key(room, user) for user in _entries_at(content, "user_ids")]


def _presence_keys(content: Any, room: str) -> list[str]:
    return [_text_at(content, "status_msg") or ""]


MATCHERS: Mapping[Notice, SyncMatcher] = {
    Notice.MESSAGE: SyncMatcher("m.room.message", _message_keys),
    Notice.EDITED: SyncMatcher("m.room.message", _edit_keys),
    Notice.DELETED: SyncMatcher("m.room.redaction", _redaction_keys),
    Notice.REACTED: SyncMatcher("m.reaction", _action_keys),
    Notice.READ: SyncMatcher("m.receipt", _receipt_keys),
    Notice.TYPING: SyncMatcher("m.typing", _typing_keys),
    Notice.PRESENT: SyncMatcher("m.presence", _presence_keys),
}
"""An event of a room's timeline arrives only if `FILTER` lists its type too."""

NOTICES = frozenset({*MATCHERS, Notice.ADDED, Notice.UNREAD, Notice.PUSH, Notice.WEBHOOK})
"""Those without a matcher are no events: `/sync` has sections for the first two, and `hooks` reads the
others.
"""

_NOTHING: dict[str, Any] = {"types": []}
FILTER = msgspec.json.encode(
    {
        "room": {
            "timeline": {"types": ["m.room.message", "m.room.redaction", "m.reaction"], "limit": NEWS_MAX},
            "state": _NOTHING,
            "account_data": _NOTHING,
        },
        "account_data": _NOTHING,
    }
).decode()

RECOUNT_AFTER_S = (0.5, 1.5, 4.0, 8.0)
"""Dendrite counts unread messages after it has delivered them, and sends a count only with another event of
the room. So on a homeserver other than Synapse, a count that may lag is read again after these times.
"""
COUNTS_FILTER = msgspec.json.encode(
    {
        # Dendrite leaves out the count of a room that has nothing else.
        "room": {"timeline": _NOTHING, "state": {"types": ["m.room.create"]}, "account_data": _NOTHING},
        "account_data": _NOTHING,
        "presence": _NOTHING,
    }
).decode()


class Events(msgspec.Struct, frozen=True, gc=False):
    events: list[MatrixEvent] = []


class _Unread(msgspec.Struct, frozen=True, gc=False):
    notification_count: int | None = None


class _SyncRoom(msgspec.Struct, frozen=True, gc=False):
    timeline: Events = Events()
    ephemeral: Events = Events()
    unread_notifications: _Unread = _Unread()

    @property
    def may_lag(self) -> bool:
        """Whether the unread count may be that from before these events.

        That is 0 with a message, or more with a receipt.
        """
        if self.unread_notifications.notification_count:
            return any(event.type == "m.receipt" for event in self.ephemeral.events)
        return bool(self.timeline.events)


class _SyncRooms(msgspec.Struct, frozen=True, gc=False):
    join: dict[str, _SyncRoom] = {}
    invite: dict[str, _SyncRoom] = {}
    leave: dict[str, _SyncRoom] = {}


class _Synced(msgspec.Struct, frozen=True, gc=False):
    """An answer to `/sync`."""

    rooms: _SyncRooms = _SyncRooms()
    presence: Events = Events()


class MatrixProbeSession:
    """A `canary.drivers.probes.ProbeSession` on Matrix. `first` is the answer that has opened it."""

    def __init__(self, account: Account, first: NewEvents, connection: str) -> None:
        self.node = first.node
        self.build = first.build
        self.connection = connection
        self._account = account
        self._signals = Signals()
        self._recounts_at: list[float] = []
        """When the unread counts are read again, the next time first."""
        self._read(first)

    async def pass_signals(self, take: Callable[[Signal], None]) -> None:
        with self._signals.passed_to(take):
            while True:
                wait_s = RECOUNT_AFTER_S[0] if self._recounts_at else POLL_S
                if (news := await self._account.poll(self.position, FILTER, wait_s)) is not None:
                    self._read(news)
                if self._recounts_at and trio.current_time() >= self._recounts_at[0]:
                    await self._recount()

    async def _recount(self) -> None:
        self._recounts_at = [at for at in self._recounts_at if at > trio.current_time()]
        with suppress(LookFailed):  # the next poll shows whether the session works
            response = await self._account.whole_rooms(self.position, COUNTS_FILTER)
            for signal in self._unread_counts(decode_found(response, _Synced, CHAT), trio.current_time()):
                self._signals.add(signal)

    def _read(self, news: NewEvents) -> None:
        self.position, self.alive_at, self.node = news.position, news.at, news.node
        try:
            synced = read_json(news.answer or b"{}", _Synced)
        except JUNK as error:
            raise SessionEnded(f"not a Matrix answer to /sync: {error}", violation=True) from error
        for signal in self._signals_in(news, synced):
            if signal.key:
                self._signals.add(signal)
        is_synapse = self._account.is_on_synapse or news.build != UNKNOWN
        if not is_synapse and any(room.may_lag for room in synced.rooms.join.values()):
            self._recounts_at = [news.at + after_s for after_s in RECOUNT_AFTER_S]

    def _signals_in(self, news: NewEvents, synced: _Synced) -> Iterator[Signal]:
        for room, events in _events_by_room(news, synced):
            for event in events:
                yield from _matching_signals(event, room, news.at)
        for room in synced.rooms.invite:
            yield Signal(Notice.ADDED, invitation_key(room), news.at)
        yield from self._unread_counts(synced, news.at)

    def _unread_counts(self, synced: _Synced, at: float) -> Iterator[Signal]:
        for channel, room in self._account.rooms.items():
            joined = synced.rooms.join.get(room)
            if joined and (count := joined.unread_notifications.notification_count) is not None:
                yield Signal(Notice.UNREAD, channel, at, count=count)


def _events_by_room(news: NewEvents, synced: _Synced) -> Iterator[tuple[str, Sequence[MatrixEvent]]]:
    yield from news.events.items()
    for room, left in synced.rooms.leave.items():  # a leak to a removed member could be there
        yield room, left.timeline.events
    for room, joined in synced.rooms.join.items():
        yield room, joined.ephemeral.events
    yield "", synced.presence.events


def _matching_signals(event: MatrixEvent, room: str, at: float) -> Iterator[Signal]:
    content = (
        {"redacts": event.redacts} if event.type == "m.room.redaction" and event.redacts else event.content
    )
    for notice, matcher in MATCHERS.items():
        if event.type == matcher.event_type:
            for key in matcher.keys(content, room):
                yield Signal(notice, key, at, _text_of(event.content), _text_at(event.content, "url") or "")

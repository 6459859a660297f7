"""What a shard in memory stores: channels with their members, messages and files."""

from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any

from canary.testing.websocket import Refusal

Json = dict[str, Any]


def time_text(wall: float) -> str:
    """Convert Unix time to RFC 3339."""
    return datetime.fromtimestamp(wall, UTC).isoformat().replace("+00:00", "Z")


@dataclass(slots=True)
class MemoryChannel:
    """A channel in memory."""

    cid: str
    data: Json
    """The custom fields, `created_at` and `created_by`."""
    members: set[str] = field(default_factory=set)
    messages: dict[str, tuple[Json, float]] = field(default_factory=dict)
    """Message id -> the message, and the Unix time from which it can be read."""
    log: list[tuple[Json, float]] = field(default_factory=list)
    """The events of new messages for the replay, each with the Unix time from which it can be replayed."""
    unread: dict[str, set[str]] = field(default_factory=dict)
    """Member -> the ids of its unread messages."""
    files: dict[str, bytes] = field(default_factory=dict)
    """The path of a URL -> the content."""

    def readable(self, now_wall: float) -> list[Json]:
        """Return the messages and replies that can be read, oldest first."""
        return [message for message, at in self.messages.values() if at <= now_wall]

    def replies(self, message_id: str) -> list[Json]:
        """Return the replies to a message, oldest first."""
        return [message for message, _ in self.messages.values() if message.get("parent_id") == message_id]

    def state(self, now_wall: float, page: Mapping[str, Any]) -> Json:
        """Return the answer to a query.

        `page` has the `limit` of messages. It may have one bound: `created_at_before`, `created_at_after`,
        `id_lt` or `id_gt`.
        """
        messages = self._history(now_wall, page) if page["limit"] else []
        members = [{"user_id": name} for name in sorted(self.members)]
        return {"channel": {**self.data, "cid": self.cid}, "members": members, "messages": messages}

    def _history(self, now_wall: float, page: Mapping[str, Any]) -> list[Json]:
        readable = self.readable(now_wall)
        history = [message for message in readable if "parent_id" not in message]
        selected = _page_of(history, page)
        replies = Counter(message["parent_id"] for message in readable if "parent_id" in message)
        return [{**message, "reply_count": replies[message["id"]]} for message in selected]

    def remove(self, ids: Collection[str]) -> None:
        """Delete messages for good."""
        self.messages = {name: entry for name, entry in self.messages.items() if name not in ids}
        self.log = [(event, at) for event, at in self.log if event["message"]["id"] not in ids]
        self.unread = {user: unread.difference(ids) for user, unread in self.unread.items()}

    def truncate(self, until: str) -> None:
        """Delete the messages up to a time for good."""
        last = datetime.fromisoformat(until)
        self.remove({name for name, (message, _) in self.messages.items() if _created(message) <= last})


def _created(message: Json) -> datetime:
    return datetime.fromisoformat(message["created_at"])


def _page_of(history: list[Json], page: Mapping[str, Any]) -> list[Json]:
    """Return the messages that are nearest to the page's bound, or else the newest ones."""
    limit = page["limit"]
    if before := page.get("created_at_before"):
        end = datetime.fromisoformat(before)
        return [message for message in history if _created(message) < end][-limit:]
    if after := page.get("created_at_after"):
        start = datetime.fromisoformat(after)
        return [message for message in history if _created(message) > start][:limit]
    if "id_lt" in page:
        return history[: _index_of(page["id_lt"], history)][-limit:]
    if "id_gt" in page:
        return history[_index_of(page["id_gt"], history) + 1 :][:limit]
    return history[-limit:]


def _index_of(message_id: str, history: list[Json]) -> int:
    for index, message in enumerate(history):
        if message["id"] == message_id:
            return index
    raise Refusal(400, 4, f"message {message_id} does not exist")


class MemoryStore(dict[str, MemoryChannel]):
    """The channels of a shard by `type:id`. Raises Refusal for a channel that does not exist."""

    def __missing__(self, cid: str) -> MemoryChannel:
        raise Refusal(404, 16, f"channel {cid} does not exist")

    def message(self, name: str) -> tuple[MemoryChannel, Json]:
        """Return a message with its channel. Raises Refusal if it does not exist."""
        for channel in self.values():
            if name in channel.messages:
                return channel, channel.messages[name][0]
        raise Refusal(404, 16, f"message {name} does not exist")

    def unread(self, user: str) -> dict[str, int]:
        """Return the number of a user's unread messages for each channel that has some."""
        return {cid: len(ids) for cid, channel in self.items() if (ids := channel.unread.get(user))}

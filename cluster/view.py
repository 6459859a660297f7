"""One node's view of its shard: the stored events, combined into users, channels and messages.

Events are applied in the order of the stream, with their sequence numbers. The view does no input or output
and reads no clock, so every node that has applied the same events gives the same answers. Only `wait_for`
needs the event loop.

An event is the JSON object that `/sync` returns later. Nothing else is stored.
"""

import asyncio
import base64
import operator
from collections import Counter, deque
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import islice, takewhile
from math import inf
from typing import Any

from cluster.protocol import (
    EVENTS_PER_SYNC_MAX,
    bad_input,
    channel_config,
    own_capabilities,
    parse_rfc3339,
)

Document = dict[str, Any]

# The number of messages that a node keeps: more than half an hour of a fleet that sends ten messages a
# second. This is a test cluster, not an archive. At about 2 KB a message, the number limits a node's memory
# to some 40 MB, and the time it needs to read the stream at its start to about a second.
MESSAGES_KEPT = 20_000

# Types of events that `/sync` replays. Changes of users, and files, are stored too.
REPLAYED = frozenset(
    {
        "channel.created",
        "channel.deleted",
        "channel.hidden",
        "channel.truncated",
        "channel.visible",
        "member.added",
        "member.removed",
        "message.deleted",
        "message.new",
        "message.read",
        "message.updated",
        "reaction.deleted",
        "reaction.new",
        "reaction.updated",
    }
)
# Types of events that are replayed only to the user they concern.
PRIVATE = frozenset({"channel.hidden", "channel.visible"})
# The fields of a message that the view derives from its replies and reactions.
DERIVED_FIELDS = ("reply_count", "latest_reactions", "reaction_counts", "reaction_scores")
# The bounds of a page by time: how a message's time compares with the bound, and whether the page starts
# there.
TIME_BOUNDS = {
    "created_at_before": (operator.lt, False),
    "created_at_before_or_equal": (operator.le, False),
    "created_at_after": (operator.gt, True),
    "created_at_after_or_equal": (operator.ge, True),
}


@dataclass(slots=True)
class Channel:
    """The state of a channel after the last applied event."""

    cid: str
    created_by: str
    data: Document
    """Custom fields, and the times of creation and of the last change."""
    members: dict[str, str] = field(default_factory=dict)
    """Time of joining, by user id."""
    messages: dict[str, Document] = field(default_factory=dict)
    """By id, oldest first. Replies in threads are among them."""
    reads: dict[str, tuple[str, str | None]] = field(default_factory=dict)
    """Time of reading and id of the last message read, by user id."""
    hidden_from: set[str] = field(default_factory=set)
    truncated_at: str | None = None
    is_deleted: bool = False
    events: deque[tuple[int, Document]] = field(
        # One more than a replay may contain, which is enough to detect that there are too many.
        default_factory=lambda: deque(maxlen=EVENTS_PER_SYNC_MAX + 1)
    )
    unread: dict[str, set[str]] = field(default_factory=dict)
    """The ids of unread messages, by member."""
    files: dict[str, bytes] = field(default_factory=dict)

    @property
    def type(self) -> str:
        return self.cid.partition(":")[0]

    @property
    def id(self) -> str:
        return self.cid.partition(":")[2]


class View:
    """The current state of a shard, built from its stored events.

    Call `apply` once for each event, in order.
    """

    def __init__(self, messages_kept: int = MESSAGES_KEPT) -> None:
        self.sequence = 0
        self.users: dict[str, Document] = {}
        self.channels: dict[str, Channel] = {}
        self.messages: dict[str, Document] = {}
        self._joined: dict[str, dict[str, Channel]] = {}
        """The channels of which a user is a member, by user id and cid."""
        self._kept: deque[str] = deque()
        self._messages_kept = messages_kept
        self._waiting: list[tuple[int, asyncio.Future[None]]] = []

    # Applying events ----------------------------------------------------------------------------------------

    def apply(self, sequence: int, event: Document) -> None:
        """Update the view with one stored event."""
        kind = event["type"]
        if kind == "user.updated":
            self.users[event["user"]["id"]] = event["user"]
        elif kind == "channel.created":
            self._create(event)
        elif (channel := self.channels.get(event["cid"])) is not None:
            self._change(channel, event)
        if kind in REPLAYED and (channel := self.channels.get(event["cid"])) is not None:
            channel.events.append((parse_rfc3339(event["created_at"]), event))
        self.sequence = sequence
        self._wake()

    def _create(self, event: Document) -> None:
        """Create the channel, or add members to it if it exists.

        Two nodes may create the same channel at the same time. The first event then creates it, and the
        second adds its members.
        """
        channel = self.channels.get(event["cid"])
        if channel is None or channel.is_deleted:
            channel = Channel(event["cid"], event["user"]["id"], event["channel"])
            self.channels[event["cid"]] = channel
        self._join(channel, event)

    def _join(self, channel: Channel, event: Document) -> None:
        for user in event["members"]:
            channel.members.setdefault(user, event["created_at"])
            self._joined.setdefault(user, {})[channel.cid] = channel

    def _leave(self, channel: Channel, user: str) -> None:
        for by_user in (channel.members, channel.reads, channel.unread):
            by_user.pop(user, None)
        self._joined.get(user, {}).pop(channel.cid, None)

    def _change(self, channel: Channel, event: Document) -> None:
        match event["type"]:
            case "message.new":
                self._add_message(channel, event)
            case "message.updated":
                self._edit_message(channel, event["message"])
            case "message.deleted":
                self._delete_message(channel, event)
            case "reaction.new" | "reaction.updated" | "reaction.deleted":
                if (message := channel.messages.get(event["message_id"])) is not None:
                    self._put(channel, after_reaction(message, event["type"], event["reaction"]))
            case "message.read":
                self._read(channel, event)
            case "member.added":
                self._join(channel, event)
            case "member.removed":
                self._leave(channel, event["user"]["id"])
            case "file.uploaded":
                channel.files[event["file_id"]] = base64.b64decode(event["data"])
            case "file.deleted":
                channel.files.pop(event["file_id"], None)
            case "channel.hidden":
                channel.hidden_from.add(event["user"]["id"])
            case "channel.visible":
                channel.hidden_from.discard(event["user"]["id"])
            case "channel.truncated":
                self._truncate(channel, event)
            case "channel.deleted":
                self._delete_channel(channel, event)
            case unknown:
                raise AssertionError(f"no event of type {unknown} is ever stored")

    def _put(self, channel: Channel, message: Document) -> None:
        """Add or replace a message. A message is never changed in place, because stored events share it."""
        self.messages[message["id"]] = message
        channel.messages[message["id"]] = message

    def _add_message(self, channel: Channel, event: Document) -> None:
        message = event["message"]
        self._put(channel, message)
        self._count_reply(channel, message, 1)
        if is_unread_for_others(message):
            for user in channel.members.keys() - {message.get("user", {}).get("id")}:
                channel.unread.setdefault(user, set()).add(message["id"])
        if not event.get("keep_channel_hidden"):
            channel.hidden_from.clear()
        self._kept.append(message["id"])
        if len(self._kept) > self._messages_kept and (oldest := self.messages.get(self._kept.popleft())):
            self._remove(self.channels[oldest["cid"]], {oldest["id"]})

    def _count_reply(self, channel: Channel, message: Document, change: int) -> None:
        if (parent := channel.messages.get(message.get("parent_id") or "")) is not None:
            self._put(channel, {**parent, "reply_count": parent["reply_count"] + change})

    def _edit_message(self, channel: Channel, edited: Document) -> None:
        # Another node may have stored a reaction or a reply while the edit was under way.
        if (present := channel.messages.get(edited["id"])) is not None:
            self._put(channel, {**edited, **{key: present[key] for key in DERIVED_FIELDS if key in present}})

    def _delete_message(self, channel: Channel, event: Document) -> None:
        message_id = event["message"]["id"]
        if message_id not in channel.messages:
            return
        if event["hard_delete"]:
            self._count_reply(channel, event["message"], -1)
            replies = {one["id"] for one in channel.messages.values() if one.get("parent_id") == message_id}
            self._remove(channel, {message_id, *replies}, from_replay=True)
        else:
            self._edit_message(channel, event["message"])
            for unread in channel.unread.values():
                unread.discard(message_id)

    def _read(self, channel: Channel, event: Document) -> None:
        user, last = event["user"]["id"], event.get("last_read_message_id")
        channel.reads[user] = (event["created_at"], last)
        unread = channel.unread.pop(user, set())
        if last in channel.messages:
            channel.unread[user] = unread.intersection(
                takewhile(lambda one: one != last, reversed(channel.messages))
            )

    def _truncate(self, channel: Channel, event: Document) -> None:
        until = event.get("truncated_at")
        channel.truncated_at = until or event["created_at"]
        until_ns = inf if until is None else parse_rfc3339(until)
        old = {one["id"] for one in channel.messages.values() if parse_rfc3339(one["created_at"]) <= until_ns}
        self._remove(channel, old, from_replay=bool(event.get("hard_delete")))

    def _delete_channel(self, channel: Channel, event: Document) -> None:
        channel.is_deleted = True
        channel.files.clear()
        self._remove(channel, set(channel.messages))
        for user in channel.members:
            self._joined[user].pop(channel.cid, None)
        if event.get("hard_delete"):
            del self.channels[channel.cid]

    def _remove(self, channel: Channel, ids: set[str], *, from_replay: bool = False) -> None:
        """Remove messages, and with `from_replay` also the events that contain them."""
        for message_id in ids:
            self.messages.pop(message_id, None)
            del channel.messages[message_id]
        for unread in channel.unread.values():
            unread -= ids
        if from_replay:
            others = (entry for entry in channel.events if entry[1].get("message_id") not in ids)
            channel.events = deque(others, channel.events.maxlen)

    # Waiting ------------------------------------------------------------------------------------------------

    async def wait_for(self, sequence: int) -> None:
        """Wait until the event with this sequence number has been applied.

        The caller should set a timeout.
        """
        if sequence > self.sequence:
            applied = asyncio.get_running_loop().create_future()
            self._waiting.append((sequence, applied))
            await applied

    def _wake(self) -> None:
        if not self._waiting:
            return
        for sequence, applied in self._waiting:
            if sequence <= self.sequence and not applied.done():
                applied.set_result(None)
        self._waiting = [wait for wait in self._waiting if not wait[1].done()]

    # Reading ------------------------------------------------------------------------------------------------

    def channel(self, cid: str) -> Channel | None:
        """Return the channel with this cid (`type:id`), or None if it does not exist or was deleted."""
        channel = self.channels.get(cid)
        return None if channel is None or channel.is_deleted else channel

    def channels_of(self, user: str) -> Mapping[str, Channel]:
        """Return the channels of which a user is a member, by cid, without deleted ones."""
        return self._joined.get(user, {})

    def counts(self) -> dict[str, int]:
        """Return how many users, channels, messages and files are stored.

        What was only marked as deleted counts.
        """
        files = sum(len(channel.files) for channel in self.channels.values())
        return {
            "users": len(self.users),
            "channels": len(self.channels),
            "messages": len(self.messages),
            "files": files,
        }

    def unread(self, user: str) -> dict[str, int]:
        """Return the number of a user's unread messages by cid, for the channels that have some."""
        joined = self.channels_of(user)
        return {cid: len(ids) for cid, channel in joined.items() if (ids := channel.unread.get(user))}

    def unread_fields(self, user: str) -> Document:
        """Return the fields by which an event reports a user's unread messages in all channels."""
        counts = self.unread(user)
        total = sum(counts.values())
        return {"unread_count": total, "total_unread_count": total, "unread_channels": len(counts)}

    def user_document(self, user: str) -> Document:
        """Return the JSON object that describes a user. Users who are not stored get a minimal one."""
        return self.users.get(user) or {"id": user, "role": "user"}

    def channel_document(self, channel: Channel, reader: str | None) -> Document:
        """Return the JSON object that describes a channel, as the user `reader` sees it."""
        last = next(reversed(channel.messages.values()), None)
        return {
            **channel.data,
            "id": channel.id,
            "type": channel.type,
            "cid": channel.cid,
            "created_by": self.user_document(channel.created_by),
            "frozen": False,
            "disabled": False,
            "hidden": reader in channel.hidden_from,
            "member_count": len(channel.members),
            "last_message_at": last["created_at"] if last else None,
            **({"truncated_at": channel.truncated_at} if channel.truncated_at else {}),
            "config": channel_config(channel.type),
            "own_capabilities": own_capabilities(channel.type),
        }

    def state_document(
        self,
        channel: Channel,
        reader: str | None,
        messages: list[Document],
        watcher_count: int,
        member_limit: int | None = None,
    ) -> Document:
        """Return a channel with its members, reads and the given messages, as the query endpoints answer.

        With `member_limit`, it has only so many members, and their reads.
        """
        listed = list(islice(channel.members, member_limit))
        members = [self.member_document(channel, user, channel.members[user]) for user in listed]
        mine = (
            [self.member_document(channel, reader, channel.members[reader])]
            if reader in channel.members
            else []
        )
        return {
            "channel": self.channel_document(channel, reader),
            "messages": messages,
            "pinned_messages": [],
            "threads": [],
            "members": members,
            "read": [self._read_document(channel, user) for user in listed],
            "watcher_count": watcher_count,
            **({"membership": mine[0]} if mine else {}),
            **({"hidden": True} if reader in channel.hidden_from else {}),
        }

    def member_document(self, channel: Channel, user: str, joined: str) -> Document:
        """Return the JSON object that describes a member who joined at the time `joined`."""
        return {
            "user_id": user,
            "user": self.user_document(user),
            "role": "owner" if user == channel.created_by else "member",
            "channel_role": "channel_member",
            "created_at": joined,
            "updated_at": joined,
            "banned": False,
            "shadow_banned": False,
            "notifications_muted": False,
        }

    def _read_document(self, channel: Channel, user: str) -> Document:
        at, last = channel.reads.get(user, (channel.members[user], None))
        return {
            "user": self.user_document(user),
            "last_read": at,
            "unread_messages": len(channel.unread.get(user, ())),
            **({"last_read_message_id": last} if last else {}),
        }

    def replay(self, cids: Iterable[str], since_ns: int, reader: str | None) -> list[Document]:
        """Return the events of these channels after `since_ns` that `reader` may see, oldest first.

        Raises ApiError if there are more than 1000.
        """
        found = [
            (at_ns, event)
            for cid in cids
            for at_ns, event in self._events_after(cid, since_ns)
            if event["type"] not in PRIVATE or event["user"]["id"] == reader
        ]
        if len(found) > EVENTS_PER_SYNC_MAX:
            raise bad_input("Too many events to sync, please use a more recent last_sync_at parameter")
        found.sort(key=lambda entry: entry[0])
        return [event for _, event in found]

    def _events_after(self, cid: str, since_ns: int) -> Iterator[tuple[int, Document]]:
        """Yield the events of a channel after `since_ns`, newest first, with their times in nanoseconds."""
        channel = self.channels.get(cid)
        if channel is None:
            return
        # Starts with the newest event, so that a recent replay does not read all old ones.
        for at_ns, event in reversed(channel.events):
            if at_ns <= since_ns:
                return
            yield at_ns, event


def is_unread_for_others(message: Document) -> bool:
    """Return whether a new message raises the unread counts of the other members."""
    return not message.get("silent") and _is_in_history(message)


def _is_in_history(message: Document) -> bool:
    return not message.get("parent_id") or bool(message.get("show_in_channel"))


def after_reaction(message: Document, kind: str, reaction: Document) -> Document:
    """Return a message as it is after an event of the type `kind` about a reaction.

    `latest_reactions` has all reactions, while Stream's has the newest ten.
    """
    key = operator.itemgetter("user_id", "type")
    reactions = [one for one in message["latest_reactions"] if key(one) != key(reaction)]
    if kind != "reaction.deleted":
        reactions.insert(0, reaction)
    counts = Counter(one["type"] for one in reactions)
    scores = {name: sum(one["score"] for one in reactions if one["type"] == name) for name in counts}
    return {
        **message,
        "latest_reactions": reactions,
        "reaction_counts": dict(counts),
        "reaction_scores": scores,
    }


def page(
    channel: Channel, wanted: Mapping[str, Any], limit: int, parent_id: str | None = None
) -> list[Document]:
    """Return the messages that a query asks for, oldest first: of the history, or the thread of `parent_id`.

    `wanted` may name a message id to start from (`id_lt`, `id_lte`, `id_gt` or `id_gte`), and times
    (TIME_BOUNDS). Without a lower bound, these are the latest `limit` messages. Raises ApiError if the
    channel has no message with this id.
    """
    bounds = [(*TIME_BOUNDS[key], parse_rfc3339(wanted[key])) for key in wanted.keys() & TIME_BOUNDS.keys()]
    is_forward = any(starts for _, starts, _ in bounds) or "id_gt" in wanted or "id_gte" in wanted
    candidates = _between_ids(channel, wanted)
    found = (
        message
        for message in (candidates if is_forward else reversed(candidates))
        if (message.get("parent_id") == parent_id if parent_id else _is_in_history(message))
        and all(compare(parse_rfc3339(message["created_at"]), bound) for compare, _, bound in bounds)
    )
    chosen = list(islice(found, limit))
    return chosen if is_forward else chosen[::-1]


def _between_ids(channel: Channel, wanted: Mapping[str, Any]) -> list[Document]:
    """Return the messages of a channel within the bounds by id that `wanted` has, oldest first."""

    def position(key: str, offset: int, default: int) -> int:
        if key not in wanted:
            return default
        if not isinstance(wanted[key], str) or wanted[key] not in channel.messages:
            raise bad_input(f"message {wanted[key]!r} is not in {channel.cid}")
        return list(channel.messages).index(wanted[key]) + offset

    start = position("id_gt", 1, position("id_gte", 0, 0))
    stop = position("id_lt", 0, position("id_lte", 1, len(channel.messages)))
    return list(channel.messages.values())[start:stop]

"""The objects in Stream Chat's answers and events, as far as the driver reads them.

Each fits both versions of the API.
"""

from collections.abc import Iterable
from contextlib import suppress
from datetime import datetime
from typing import Any

import msgspec

from canary.drivers import SendRefused, SendUnanswered
from canary.drivers.calls import JUNK
from canary.drivers.lenient_json import read_json


class Customised(msgspec.Struct):
    """Base class of the objects that can have the custom fields of probes."""

    canary_probe: Any = None
    """`canary.drivers.probes.FIELD`."""
    canary_probe_edit: Any = None
    """The id of the last `Edit`."""
    custom: Any = None
    """Where version 2 of the API puts custom fields."""

    def field(self, name: str) -> str:
        """Return one of the custom fields above. Empty if it is missing or no text."""
        value = getattr(self, name) or (self.custom.get(name) if isinstance(self.custom, dict) else None)
        return value if isinstance(value, str) else ""


class User(msgspec.Struct):
    id: str = ""
    online: Any = None


class Attachment(msgspec.Struct):
    asset_url: Any = None


class StreamMessage(Customised):
    """A chat message."""

    id: str = ""
    text: Any = None
    user: User | None = None
    created_at: Any = None
    attachments: list[Attachment] | None = None
    reply_count: Any = None
    parent_id: Any = None

    @property
    def files(self) -> list[str]:
        urls = [attachment.asset_url for attachment in self.attachments or ()]
        return [url for url in urls if isinstance(url, str)]


class Channel(Customised):
    """The properties of a channel."""

    cid: str = ""
    created_at: Any = None
    created_by: User | None = None
    config: dict[str, Any] | None = None
    """The switches of the channel's type."""


class ChannelMember(msgspec.Struct):
    user_id: str = ""
    user: User | None = None


class ChannelState(msgspec.Struct):
    """A channel with its first 100 members and its newest messages."""

    channel: Channel = msgspec.field(default_factory=Channel)
    members: list[ChannelMember] | None = None
    messages: list[msgspec.Raw] = []

    @property
    def member_ids(self) -> set[str]:
        return {member.user.id if member.user else member.user_id for member in self.members or ()}


class ChannelStates(msgspec.Struct):
    """The answer to a query of channels."""

    channels: list[ChannelState]


class SentMessage(msgspec.Struct):
    """The message in the answer to a send."""

    id: str = ""
    # The types are Any because a message that was accepted stays accepted, whatever else the answer says of
    # it.
    type: Any = None
    """`error` if moderation or the application's before-send hook refused the message.

    The HTTP status is 201 all the same.
    """
    text: Any = None
    """The text of the message, or the reason of a refusal."""
    moderation: Any = None
    """What moderation decided, in the field `action`."""
    moderation_details: Any = None
    """The same from the older moderation."""

    def require_accepted(self, name: str, text: str, status: int) -> None:
        """Raise as `Driver.send` does, unless this answer accepts the message.

        The answer has an HTTP status, and must have the message's id and text.
        """
        if self.type == "error":
            decision = self.moderation or self.moderation_details
            action = decision.get("action") if isinstance(decision, dict) else None
            # Moderation may return the message's own text, which is no reason.
            reasons = [str(reason)[:200] for reason in (action, self.text) if reason and reason != text]
            raise SendRefused(
                f"refused by moderation or the before-send hook: {': '.join(reasons) or 'no reason given'}"
            )
        if self.id != name:
            raise SendUnanswered(f"HTTP {status}, but for another message: {self.id[:80]}")


class MessageAnswer(msgspec.Struct):
    """The answer to a send or an edit."""

    message: SentMessage


def messages_in(raw: Iterable[msgspec.Raw]) -> list[StreamMessage]:
    """Decode messages, and leave out those of an unknown form."""
    messages = []
    for encoded in raw:
        with suppress(*JUNK):
            messages.append(read_json(encoded, StreamMessage))
    return messages


def wall_of(time: object) -> float | None:
    """Return a time of the chat as Unix time: RFC 3339, or nanoseconds in version 2.

    None if it is neither.
    """
    with suppress(ValueError, OverflowError):
        if type(time) is int and 0 < time < 2**63:
            return time / 1e9
        if isinstance(time, str) and (moment := datetime.fromisoformat(time)).tzinfo and moment.year > 1970:
            return moment.timestamp()
    return None

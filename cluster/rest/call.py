"""An authenticated REST request, and what all calls do with one.

They find the user and the channel, and cause events.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from cluster.hub import LiveEvent
from cluster.node import Node
from cluster.protocol import PUBLIC_TYPES, Caller, bad_input, not_allowed, not_found, user_in
from cluster.view import Channel

Document = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Upload:
    """The file in a multipart request."""

    name: str
    data: bytes


@dataclass(frozen=True, slots=True)
class Call:
    """An authenticated REST request."""

    node: Node
    caller: Caller
    path: dict[str, str]
    query: dict[str, str]
    headers: dict[str, str]
    body: Document
    upload: Upload | None = None

    @property
    def cid(self) -> str:
        """The channel in the path of the request, as `type:id`."""
        return f"{self.path['type']}:{self.path['id']}"

    def user(self, *named: str | None) -> str:
        """Return the id of the user who acts.

        This is the token's own user. A call with a server token must name the user: `named` are ids from
        other parts of the request, which are preferred to those in the usual places. Raises ApiError if a
        server token names no user, or if a user's token names another user.
        """
        candidates = (*named, user_in(self.body), self.query.get("user_id"))
        user = next((name for name in candidates if name), None)
        if self.caller.is_server:
            if user is None:
                raise bad_input("a server token must name the acting user: user_id or user.id")
            return user
        if user not in (None, self.caller.user):
            raise not_allowed(f"the token is for {self.caller.user!r}, not for {user!r}")
        assert self.caller.user is not None
        return self.caller.user

    def reader(self) -> str | None:
        """Return the id of the user that the answer is written for.

        It is None if a server token names no user.
        """
        return self.caller.user or user_in(self.body) or self.query.get("user_id")

    def channel(self, cid: str | None = None) -> Channel:
        """Return the channel `cid`, or the one in the path of the request.

        Raises ApiError if it does not exist or the caller may not see it.
        """
        cid = cid or self.cid
        channel = self.node.view.channel(cid)
        if channel is None:
            raise not_found(f"channel {cid} does not exist")
        if not self.may_see(channel):
            raise not_allowed(f"{self.caller.user!r} is not a member of {cid}")
        return channel

    def may_see(self, channel: Channel) -> bool:
        return (
            self.caller.is_server
            or channel.type in PUBLIC_TYPES
            or self.caller.user in channel.members
            or self.caller.user == channel.created_by
        )

    def flag(self, key: str) -> bool:
        """Return a boolean from the body or the query string; SDKs differ in where they put it."""
        value = self.body.get(key, self.query.get(key))
        return value is True or value == "true"

    def message(self) -> Document:
        """Return the message in the path of the request. Raises ApiError if it does not exist."""
        message = self.node.view.messages.get(self.path["id"])
        if message is None:
            raise not_found(f"message {self.path['id']} does not exist")
        return message

    def event(self, channel: Channel, kind: str, /, **fields: Any) -> Document:
        """Return a new event of a channel, with the fields that every such event has and with `fields`."""
        return {
            "type": kind,
            "cid": channel.cid,
            "channel_id": channel.id,
            "channel_type": channel.type,
            "created_at": self.node.timestamps()[1],
            **fields,
        }

    async def change(self, channel: Channel, kind: str, /, **fields: Any) -> Document:
        """Store an event that changes a channel, send it to the channel's watchers, and return it."""
        event = self.event(channel, kind, **fields)
        await self.node.store_change(event)
        await self.node.fan_out(LiveEvent(event))
        return event

    async def notify(self, user: str, channel: Channel, kind: str, /, **fields: Any) -> None:
        """Send the event `notification.<kind>` to every websocket of a user.

        The websocket need not watch the channel.
        """
        document = self.node.view.channel_document(channel, user)
        event = self.event(channel, f"notification.{kind}", channel=document, **fields)
        await self.node.fan_out(LiveEvent(event, addressee=user))


Endpoint = Callable[[Call], Awaitable[Document]]
EndpointSpec = tuple[str, str, str, Endpoint]
"""Name of the call (rate limits are counted by it), HTTP method, path, and the function that serves it."""

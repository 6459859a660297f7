"""The calls of a shard in memory that only probes and the clean-up make.

There are no permissions and no webhooks.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from email import message_from_bytes
from hashlib import blake2b
from typing import Any, Protocol

import httpx
import msgspec

from canary.testing.store import Json, MemoryChannel, MemoryStore, time_text
from canary.testing.websocket import MemoryNode, MemorySocket, Refusal


class EventSink(Protocol):
    """What the calls use of `MemoryNetwork`."""

    def sockets(self, shard: str) -> list[MemorySocket]: ...
    def emit(self, origin: MemoryNode, event: Mapping[str, Any], to: Collection[MemorySocket]) -> None: ...
    def wall(self) -> float: ...


@dataclass(frozen=True, slots=True)
class FunctionCall:
    """One authenticated request to a node. `user` is None for the server's token."""

    network: EventSink
    store: MemoryStore
    node: MemoryNode
    user: str | None
    request: httpx.Request
    body: Json

    def answer(self) -> Json:
        """Carry the request out, and return the body of the answer.

        Raises Refusal if there is no such call.
        """
        match (self.request.method, *self.request.url.path.strip("/").split("/")):
            case (method, "channels", kind, name, *rest):
                return self._on_channel(self.store[f"{kind}:{name}"], method, *rest)
            case (method, "messages", name, *rest):
                return self._on_message(*self.store.message(name), method, *rest)
            case ("GET", "search"):
                return self._search(msgspec.json.decode(self.request.url.params["payload"]))
            case ("GET", "unread"):
                counts = self.store.unread(self.user or "").items()
                return {"channels": [{"channel_id": cid, "unread_count": count} for cid, count in counts]}
            case ("GET", "app"):
                return {"app": {"event_hooks": []}}
        raise self._no_such_call()

    def add_members(self, channel: MemoryChannel, members: Collection[Json]) -> None:
        """Add members to a channel, and notify them."""
        new = {member["user_id"] for member in members} - channel.members
        channel.members |= new
        self._notify(new, channel, "added_to_channel")

    def _on_channel(self, channel: MemoryChannel, *call: str) -> Json:
        match call:
            case ("POST",):
                self.add_members(channel, self.body.get("add_members", ()))
                self._remove_members(channel, self.body.get("remove_members", ()))
            case ("DELETE",):
                self._remove_members(channel, set(channel.members))
                del self.store[channel.cid]
            case ("POST", "event"):
                self._emit_to_watchers(channel, self.body["event"]["type"])
            case ("POST", "read"):
                channel.unread.pop(self.user or "", None)
                total = sum(self.store.unread(self.user or "").values())
                self._emit_to_watchers(channel, "message.read")
                self._notify({self.user}, channel, "mark_read", total_unread_count=total)
            case ("POST", "stop-watching"):
                for socket in self.network.sockets(self.node.shard):
                    if socket.connection == self.request.url.params["connection_id"]:
                        socket.watching.discard(channel.cid)
            case ("POST", "truncate"):
                channel.truncate(self.body.get("truncated_at") or time_text(self.network.wall()))
            case ("POST", "file"):
                return self._upload(channel)
            case ("DELETE", "file"):
                channel.files.pop(httpx.URL(self.request.url.params["url"]).path, None)
            case _:
                raise self._no_such_call()
        return {"channel": {"cid": channel.cid}}

    def _on_message(self, channel: MemoryChannel, message: Json, *call: str) -> Json:
        match call:
            case ("PUT",):
                _, readable_at = channel.messages[message["id"]]
                message = message | self.body["set"]
                channel.messages[message["id"]] = (message, readable_at)
                self._emit_to_watchers(channel, "message.updated", message=message)
            case ("DELETE",):
                thread = [message, *channel.replies(message["id"])]
                channel.remove({deleted["id"] for deleted in thread})
                self._emit_to_watchers(
                    channel, "message.deleted", message={"id": message["id"], "type": "deleted"}
                )
            case ("GET", "replies"):
                return {"messages": channel.replies(message["id"])}
            case ("POST", "reaction"):
                self._emit_to_watchers(
                    channel, "reaction.new", message=message, reaction=self.body["reaction"]
                )
            case _:
                raise self._no_such_call()
        return {"message": message}

    def _remove_members(self, channel: MemoryChannel, names: Collection[str]) -> None:
        channel.members.difference_update(names)
        for socket in self.network.sockets(self.node.shard):
            if socket.user in names:
                socket.watching.discard(channel.cid)

    def _upload(self, channel: MemoryChannel) -> Json:
        head = f"content-type: {self.request.headers['content-type']}\r\n\r\n".encode()
        *_, file = message_from_bytes(head + self.request.content).walk()
        data = file.get_payload(decode=True)
        if not isinstance(data, bytes):
            raise Refusal(400, 4, "the form has no file")
        path = f"/files/{blake2b(self.request.content, digest_size=16).hexdigest()}"
        channel.files[path] = data
        return {"file": f"http://{self.request.headers['host']}{path}"}

    def _search(self, payload: Json) -> Json:
        channels = (self.store[cid] for cid in payload["filter_conditions"]["cid"]["$in"])
        messages = (message for channel in channels for message in channel.readable(self.network.wall()))
        hits = [message for message in messages if payload["query"] in message["text"].split()]
        return {"results": [{"message": message} for message in hits]}

    def _emit_to_watchers(self, channel: MemoryChannel, kind: str, **fields: Any) -> None:
        watchers = [
            socket for socket in self.network.sockets(self.node.shard) if channel.cid in socket.watching
        ]
        self.network.emit(self.node, self._event(channel, kind) | fields, watchers)

    def _notify(
        self, users: Collection[str | None], channel: MemoryChannel, kind: str, **fields: Any
    ) -> None:
        theirs = [socket for socket in self.network.sockets(self.node.shard) if socket.user in users]
        self.network.emit(self.node, self._event(channel, f"notification.{kind}") | fields, theirs)

    def _event(self, channel: MemoryChannel, kind: str) -> Json:
        return {
            "type": kind,
            "cid": channel.cid,
            "user": {"id": self.user or ""},
            "created_at": time_text(self.network.wall()),
        }

    def _no_such_call(self) -> Refusal:
        return Refusal(404, 16, f"{self.request.method} {self.request.url.path} does not exist")

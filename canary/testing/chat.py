"""The REST API of a shard in memory, with the endpoints of Stream Chat that heartbeats use.

`functions` has the others.
"""

from collections.abc import Mapping, Sequence
from datetime import datetime
from functools import lru_cache
from hashlib import blake2b
from math import inf
from random import Random
from typing import Any, Protocol

import httpx
import jwt
import msgspec
import trio

from canary.config import Shard
from canary.testing.builds import Build
from canary.testing.functions import EventSink, FunctionCall
from canary.testing.store import MemoryChannel, MemoryStore, time_text
from canary.testing.websocket import Door, MemoryNode, MemorySocket, Refusal


class _Network(EventSink, Protocol):
    """What the REST API uses of `MemoryNetwork`."""

    accepted: dict[str, str]
    revoked_before: float
    down_users: set[str]
    refused_users: set[str]

    def chance(self, *key: object) -> Random: ...
    def chat(self, node: MemoryNode) -> MemoryChat: ...
    def door(self, host: str, port: int) -> Door | None: ...
    def find_socket(self, shard: str, connection: str) -> MemorySocket | None: ...
    def hop_s(self, door: Door | None, *key: object) -> float: ...
    def publish(self, origin: MemoryNode, cid: str, event: Mapping[str, Any]) -> None: ...


class MemoryTransport(httpx.AsyncBaseTransport):
    """An HTTP transport that passes requests to the nodes in memory, each with a simulated network delay."""

    def __init__(self, network: _Network) -> None:
        self._network = network

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        content = await request.aread()
        host, port = request.url.host, request.url.port or 80
        door = self._network.door(host, port)
        key = (request.method, request.url, content)
        await trio.sleep(self._network.hop_s(door, "there", *key))
        if door is None or not door.node.up:
            raise httpx.ConnectError(f"no node listens at {host}:{port}", request=request)
        starts = door.node.starts
        status, body = self._network.chat(door.node).answer(door.node, request, content)
        if status is None:
            await trio.sleep_forever()
        await trio.sleep(self._network.hop_s(door, "back", *key))
        if door.node.starts != starts:
            raise httpx.ReadError("the node restarted before it answered", request=request)
        headers = {"x-chat-node": door.node.name, "x-chat-build": door.node.build.name}
        encoded = body if isinstance(body, bytes) else msgspec.json.encode(body)
        return httpx.Response(status, headers=headers, content=encoded, request=request)


Answer = tuple[int | None, Mapping[str, Any] | bytes]
"""HTTP status and body. The status is None if the request is never answered."""


@lru_cache(maxsize=1024)
def _claims(token: str, secret: str) -> Mapping[str, Any]:
    # PyJWT would use the machine's clock. A shard whose tokens come from a program has no secret to verify
    # them with.
    options: Any = {"verify_exp": False, "verify_iat": False, "verify_signature": bool(secret)}
    return jwt.decode(token, jwt.Key.from_secret(secret) if secret else "", options=options)


class MemoryChat:
    """The message store and the REST API of a shard in memory. All its nodes share them.

    `store` has the channels, for a test of what canary leaves in the chat.
    """

    def __init__(self, network: _Network, shard: Shard) -> None:
        self._network = network
        self._api_key = shard.options["api_key"]
        self._secret = shard.secret.reveal()
        self._users: set[str] = set()
        self.store = MemoryStore()

    def authenticate(self, api_key: str | None, token: str | None) -> str | None:
        """Return the id of the user of an access token, or None if the token has administrator rights.

        Raises Refusal if the API key or the token is invalid.
        """
        if api_key != self._api_key:
            raise Refusal(401, 2, "api_key not valid")
        try:
            claims = _claims(token or "", self._secret)
        except jwt.InvalidSignatureError:
            raise Refusal(401, 43, "Token signature is invalid") from None
        except jwt.InvalidTokenError:
            raise Refusal(401, 5, "authentication failed") from None
        if claims.get("exp", inf) < self._network.wall():
            raise Refusal(401, 40, "Token is expired")
        if claims.get("iat", 0) < self._network.revoked_before:
            raise Refusal(401, 40, "Token was revoked")
        if claims.get("iat", 0) > self._network.wall():
            raise Refusal(401, 41, "Token used before issue at (iat)")
        if claims.get("user_id") in self._network.down_users:
            raise Refusal(503, -1, "the user's database is not available")
        return None if claims.get("server") else str(claims["user_id"])

    def members(self, cid: str) -> set[str]:
        """Return the user ids of the members of the channel `cid`."""
        return self.store[cid].members

    def answer(self, node: MemoryNode, request: httpx.Request, content: bytes) -> Answer:
        """Return the HTTP status and body with which `node` answers a request with the body `content`.

        The status is None if a fault of the node leaves the request unanswered.
        """
        query = request.url.params
        is_form = request.headers.get("content-type", "").startswith("multipart/")
        body = msgspec.json.decode(content) if content and not is_form else {}
        try:
            if request.url.path.startswith("/files/"):
                return self._download(request.url.path)
            user = self.authenticate(query.get("api_key"), request.headers.get("authorization"))
            call = FunctionCall(self._network, self.store, node, user, request, body)
            match (request.method, *request.url.path.strip("/").split("/")):
                case ("POST", "users"):
                    self._users |= body["users"].keys()
                    return 201, {"users": body["users"]}
                case ("POST", "channels"):
                    return self._query_all(call)
                case ("POST", "channels", kind, "query"):
                    members = " ".join(sorted(member["user_id"] for member in body["data"]["members"]))
                    return self._query(
                        call, f"{kind}:!members-{blake2b(members.encode(), digest_size=16).hexdigest()}"
                    )
                case ("POST", "channels", kind, name, "query"):
                    return self._query(call, f"{kind}:{name}")
                case ("POST", "channels", kind, name, "message"):
                    return self._accept(node, f"{kind}:{name}", body["message"], user)
                case ("GET", "channels", kind, name, "messages"):
                    return self._read(f"{kind}:{name}", query["ids"].split(","))
                case ("POST", "sync"):
                    return self._replay(body["channel_cids"], body["last_sync_at"])
            return 201 if request.method == "POST" else 200, call.answer()
        except Refusal as refusal:
            return refusal.status, refusal.body

    def unread_fields(self, event: Mapping[str, Any], user: str) -> dict[str, int]:
        """Return the fields that the event of a new message has for one receiver.

        That of a silent message has none.
        """
        if event["message"].get("silent"):
            return {}
        return {"total_unread_count": sum(self.store.unread(user).values())}

    def announce(self, node: MemoryNode, user: str) -> None:
        """Report that a user has connected to `node`, to the clients that follow presence in its channels."""
        followers = [
            held
            for held in self._network.sockets(node.shard)
            if any(user in self.store[cid].members for cid in held.following & self.store.keys())
        ]
        event = {"type": "user.presence.changed", "user": {"id": user, "online": True}}
        self._network.emit(node, event, followers)

    def _query(self, call: FunctionCall, cid: str) -> Answer:
        if cid not in self.store:
            data = dict(call.body.get("data", {}))
            members, owner = data.pop("members", ()), data.pop("created_by_id", call.user)
            data |= {"created_at": time_text(self._network.wall()), "created_by": {"id": owner or ""}}
            self.store[cid] = MemoryChannel(cid, data)
            call.add_members(self.store[cid], members)
        self._watch(call, [cid])
        return 201, self.store[cid].state(self._network.wall(), call.body.get("messages", {"limit": 0}))

    def _query_all(self, call: FunctionCall) -> Answer:
        wanted = {key: condition["$in"] for key, condition in call.body["filter_conditions"].items()}
        cids = [
            cid
            for cid in wanted.get("cid", self.store)
            if cid in self.store
            and ("members" not in wanted or self.store[cid].members & {*wanted["members"]})
        ]
        cids = cids[call.body.get("offset", 0) :][: call.body.get("limit", 10)]
        self._watch(call, cids)
        page = {"limit": call.body.get("message_limit", 0)}
        return 201, {"channels": [self.store[cid].state(self._network.wall(), page) for cid in cids]}

    def _watch(self, call: FunctionCall, cids: Sequence[str]) -> None:
        if not call.body.get("watch"):
            return
        held = self._network.find_socket(call.node.shard, call.request.url.params.get("connection_id", ""))
        if held is None:
            raise Refusal(400, 46, "connection_id not found")
        held.watching.update(cids)
        if call.body.get("presence"):
            held.following.update(cids)

    def _download(self, path: str) -> Answer:
        for channel in self.store.values():
            if path in channel.files:
                return 200, channel.files[path]
        raise Refusal(404, 16, f"file {path} does not exist")

    def _accept(self, node: MemoryNode, cid: str, message: Mapping[str, Any], user: str | None) -> Answer:
        channel, build, name = self.store[cid], node.build, message["id"]
        chance = self._network.chance("accept", name)
        if chance.random() < build.refused:
            raise Refusal(429, 9, "Too many requests")
        if user in self._network.refused_users:
            raise Refusal(403, 17, "the user may not send")
        if name in channel.messages:
            raise Refusal(400, 4, f"a message with ID {name} already exists")
        event = self._commit(channel, build, chance, cid, {**message, "user": {"id": user}})
        self._network.accepted[name] = node.name
        if not message.get("silent") and "parent_id" not in message:
            self._count_unread(node, channel, event)
        self._network.publish(node, cid, event)
        if chance.random() < build.unanswered:
            return None, {}
        if chance.random() < build.failed:
            raise Refusal(500, -1, "internal error")
        return 201, {"message": event["message"], "duration": "1.00ms"}

    def _count_unread(self, node: MemoryNode, channel: MemoryChannel, event: Mapping[str, Any]) -> None:
        # Also notifies the members who do not watch the channel.
        for member in channel.members - {event["message"]["user"]["id"]}:
            channel.unread.setdefault(member, set()).add(event["message"]["id"])
        for held in self._network.sockets(node.shard):
            if held.user in channel.members and channel.cid not in held.watching:
                notice = {**event, **self.unread_fields(event, held.user), "type": "notification.message_new"}
                self._network.emit(node, notice, [held])

    def _commit(
        self, channel: MemoryChannel, build: Build, chance: Random, cid: str, message: Mapping[str, Any]
    ) -> dict[str, Any]:
        now = self._network.wall()
        readable = now + build.store_lag_s
        written = time_text(now)
        stored = {**message, "cid": cid, "created_at": written}
        event = {"type": "message.new", "cid": cid, "created_at": written, "message": stored}
        unstored, unreplayed = chance.random() < build.unstored, chance.random() < build.unreplayed
        if not unstored:
            channel.messages[message["id"]] = (stored, readable)
        if not unstored and not unreplayed:
            channel.log.append((event, readable))
        return event

    def _read(self, cid: str, ids: Sequence[str]) -> Answer:
        now, messages = self._network.wall(), self.store[cid].messages
        found = [messages[name] for name in ids if name in messages]
        return 200, {"messages": [message for message, readable in found if readable <= now]}

    def _replay(self, cids: Sequence[str], since: str) -> Answer:
        now, from_wall = self._network.wall(), datetime.fromisoformat(since).timestamp()
        entries = [entry for cid in cids for entry in self.store[cid].log]
        return 201, {"events": [event for event, at in entries if from_wall <= at <= now]}

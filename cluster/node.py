"""One chat node: it serves Stream's client protocol and keeps its data in the store of its shard.

This module contains the node's life cycle (start, catch up, serve, drain), the delivery of live events, and
the watch requests of other nodes. The REST calls are in `rest/`, the websocket in `session.py`, and the
possible faults of a node in `builds.py`.
"""

import asyncio
import ipaddress
import itertools
import time
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass, replace
from enum import StrEnum
from pathlib import Path
from typing import Any, Literal

from cluster.builds import build_named
from cluster.deliveries import DeliveryLog
from cluster.hub import Hub, LiveEvent, Socket, frame
from cluster.protocol import (
    PUBLIC_TYPES,
    ApiError,
    Caller,
    RateLimits,
    authenticate,
    connection_not_found,
    microseconds,
    parse_rfc3339,
    rfc3339,
)
from cluster.spans import NoSpans, Spans
from cluster.store import ANSWER_TIMEOUT_S, Store, StoreError
from cluster.view import View
from cluster.webhooks import Webhooks

# Clients send a ping 25 s after the last health check they received, and drop the connection after 35 s.
# Health checks at this interval keep them from sending many pings.
HEALTH_CHECK_EVERY_S = 27.0
# Time limit of a drain, for calls in progress and for websockets to close. A call that takes longer has lost
# its store and will not finish. A client that takes longer does not read.
DRAIN_TIMEOUT_S = 2.0
# The part of this time for sending frames that are already queued. A client that reads needs milliseconds.
FLUSH_TIMEOUT_S = 0.5
# Time for which calls are still served after the websockets were closed. A client may have sent one just
# before, and a message across an ocean takes 100 ms.
LAME_DUCK_S = 0.3


@dataclass(frozen=True, slots=True)
class NodeSettings:
    """The settings that a node process is started with."""

    region: str
    name: str
    host: str
    port: int
    build: str
    nats_url: str
    replicas: int
    secret: str
    log_dir: str
    otlp: str | None = None
    webhook: str | None = None


class NodeState(StrEnum):
    """The state of a node, as `/health` reports it."""

    STARTING = "starting"
    READY = "ready"
    DRAINING = "draining"
    STOPPING = "stopping"


class Node:
    """A chat node: one server of a shard, the group of nodes in a region that share their data.

    Call `start`, then serve requests, then `drain` and `close`.
    """

    def __init__(self, settings: NodeSettings, spans: Spans | None = None) -> None:
        self.settings = settings
        self.build = build_named(settings.build)
        self.state = NodeState.STARTING
        self.view = View()
        self.hub = Hub(self.build.send, leaks=self.build.leaks)
        self.limits = RateLimits()
        self.log = DeliveryLog(Path(settings.log_dir), settings.name, settings.build)
        self.spans: Spans = spans or NoSpans()
        self.online: set[str] = set()
        """The users who have connected to the shard since this node started, and have not left."""
        self._webhooks = Webhooks(settings.webhook, settings.secret, self.build) if settings.webhook else None
        self._store: Store | None = None
        self._calls_open = 0
        self._last_ns = 0
        self._counter = itertools.count(1)
        self._epoch = f"{int(time.time()):08x}-{int(ipaddress.IPv4Address(settings.host)):08x}"
        self._health: asyncio.Task[None] | None = None
        self.log.write("start")

    @property
    def store(self) -> Store:
        """The connection to the shard's store. Available after `start`."""
        assert self._store is not None, "start() comes first"
        return self._store

    # Life cycle ---------------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Connect to the shard, and wait until the view holds everything that is stored.

        The node is then ready. Raises nats.errors.Error if the store does not answer, and TimeoutError if the
        node does not catch up in time.
        """
        self._store = await Store.connect(self.settings.nats_url, self.settings.name)
        newest = await self.store.join(self.settings.replicas, self.view.apply)
        # A full stream takes seconds to arrive, and the answer to any request would wait behind it.
        await self.view.wait_for(newest)
        await self.store.on_live(self._on_live)
        await self.store.serve_requests(self.settings.name, self._on_watch_request)
        # A subscription is active once the nats-server has answered a request that was sent after it.
        await self.store.flush()
        await self.catch_up()
        self._health = asyncio.create_task(self._keep_alive())
        self.state = NodeState.READY
        self.log.write("ready")

    async def drain(self) -> None:
        """Prepare the node for its shutdown.

        New clients are refused, and every websocket is closed with the close code of the build. Calls are
        served a little longer, for clients that have not received the close yet. Then new calls are refused,
        and those in progress may finish.
        """
        self.state = NodeState.DRAINING
        self.log.write("drain")
        deadline = time.monotonic() + DRAIN_TIMEOUT_S
        await self.hub.drain(FLUSH_TIMEOUT_S, self.build.close_code)
        while len(self.hub) and time.monotonic() < deadline:
            await asyncio.sleep(0.01)
        await asyncio.sleep(LAME_DUCK_S)
        self.state = NodeState.STOPPING
        while self._calls_open and time.monotonic() < deadline:
            await asyncio.sleep(0.01)

    async def close(self) -> None:
        """Disconnect from the store, export the remaining spans, and close the delivery log."""
        if self._health is not None:
            self._health.cancel()
        if self._webhooks is not None:
            await self._webhooks.close()
        if self._store is not None:
            await self._store.close()
        self.spans.close()
        self.log.write("stop")
        self.log.close()

    async def _keep_alive(self) -> None:
        """Send a health check to every websocket at a fixed interval."""
        while True:
            await asyncio.sleep(HEALTH_CHECK_EVERY_S)
            self.hub.broadcast(self.health_check())

    @asynccontextmanager
    async def call_under_way(self) -> AsyncIterator[None]:
        """Count a call as in progress while the context is open. A drain waits for such calls."""
        self._calls_open += 1
        try:
            yield
        finally:
            self._calls_open -= 1

    # Identity and time --------------------------------------------------------------------------------------

    def new_connection_id(self) -> str:
        """Return a new id for a websocket connection.

        Its form is `<node>.<build>.<start hex>-<IPv4 hex>-<flags>-<counter hex>`. The last part looks like
        Stream's own ids. The first two parts show where the websocket is connected, to other nodes and to
        observers. Names of nodes and builds contain no dots.
        """
        return f"{self.settings.name}.{self.settings.build}.{self._epoch}-0200-{next(self._counter):012x}"

    def now_ns(self) -> int:
        """Return the time in nanoseconds since 1970. Each result is later than the previous one."""
        self._last_ns = max(time.time_ns(), self._last_ns + 1000)
        return self._last_ns

    def health_check(self) -> dict[str, Any]:
        """Return a new health check event."""
        return {"type": "health.check", "cid": "*", "created_at": rfc3339(self.now_ns())}

    def authenticate(self, api_key: str | None, token: str | None) -> Caller:
        """Return the sender that a token belongs to, checked with this node's clock.

        Raises ApiError with status 401 if the API key or the token is invalid.
        """
        return authenticate(api_key, token, self.settings.secret, self.build.clock_ahead_s)

    # Storing and reading ------------------------------------------------------------------------------------

    async def append(self, event: dict[str, Any], message_id: str | None = None) -> int:
        """Store an event and return its sequence number.

        Raises DuplicateEvent if `message_id` is already stored, and ApiError with status 408 if the store did
        not answer.
        """
        with store_errors_as_408():
            return await self.store.append(event, message_id)

    async def store_change(self, event: dict[str, Any]) -> None:
        """Store an event, and wait until this node's view contains it.

        Raises ApiError with status 408 if the store did not answer.
        """
        sequence = await self.append(event)
        with store_errors_as_408():
            async with asyncio.timeout(ANSWER_TIMEOUT_S):
                await self.view.wait_for(sequence)

    async def upsert_user(self, user: str, details: dict[str, Any], replaces: bool = False) -> dict[str, Any]:
        """Create or update a user, and return the user's document. Nothing is stored if nothing has changed.

        With `replaces`, the user loses all fields that are not in `details`.
        """
        known = self.view.users.get(user, {})
        kept = {key: value for key, value in known.items() if not replaces or key.endswith("_at")}
        document = {"role": "user", **kept, **details, "id": user}
        if document != known:
            at, event_at = self.timestamps()
            document = {"created_at": at, **document, "updated_at": at}
            await self.store_change({"type": "user.updated", "user": document, "created_at": event_at})
        return self.view.user_document(user)

    async def catch_up(self) -> None:
        """Wait until the view contains every event that was stored before this call, by any node.

        Every read calls this first, so that a message which one node has acknowledged is found on every other
        node. Raises ApiError with status 408 if the store does not answer. A node that is cut off from its
        shard must not answer from memory, because its view may be stale.
        """
        with store_errors_as_408():
            async with asyncio.timeout(ANSWER_TIMEOUT_S):
                await self.view.wait_for(await self.store.last_sequence())

    def is_readable(self, message: dict[str, Any]) -> bool:
        """Return whether a read on this node returns this stored message.

        The node's build decides this, and a faulty build may omit messages. Each omission is logged.
        """
        is_readable = self.build.is_readable(message, age_s(message))
        if not is_readable:
            self.log_omission(message["id"], "read")
        return is_readable

    def is_replayed(self, event: dict[str, Any]) -> bool:
        """Return whether a replay on this node returns this stored event.

        The node's build decides this, and a faulty build may omit events. Each omitted new message is logged.
        """
        is_replayed = self.build.is_replayed(event, age_s(event))
        if not is_replayed and event["type"] == "message.new":
            self.log_omission(event["message"]["id"], "replay")
        return is_replayed

    # Live events --------------------------------------------------------------------------------------------

    async def fan_out(self, live: LiveEvent) -> None:
        """Send an event to the connected clients, and to the receiver of webhooks.

        The node's build does this, and a faulty build may do it wrongly.
        """
        await self.build.fan_out(self, live)
        if self._webhooks is not None:
            self._webhooks.send(live.event)

    async def announce_presence(self, user: str, *, online: bool) -> None:
        """Report that a user has opened its first websocket on this node, or closed its last.

        The user's websockets on other nodes are not considered.
        """
        at = self.timestamps()[1]
        shown = {**self.view.user_document(user), "online": online, "last_active": at}
        with suppress(StoreError):  # presence is best-effort, and a session needs no store to end
            await self.fan_out(LiveEvent({"type": "user.presence.changed", "user": shown, "created_at": at}))

    async def publish(self, live: LiveEvent) -> None:
        """Send a live event to every node of the shard, this one included."""
        document = {
            "event": live.event,
            "members": live.members,
            "personal": live.personal,
            "addressee": live.addressee,
        }
        await self.store.publish_live(document, self.spans.propagation_headers())

    def deliver(self, live: LiveEvent) -> None:
        """Send a live event to the websockets of this node."""
        self._deliver(live, self.spans.propagation_headers())

    def _on_live(self, document: dict[str, Any], headers: Mapping[str, str]) -> None:
        self._deliver(LiveEvent(**{**document, "members": tuple(document["members"])}), headers)

    def _deliver(self, live: LiveEvent, carrier: Mapping[str, str]) -> None:
        if "cid" not in live.event:
            self._deliver_presence(live.event)
            return
        cid = live.event["cid"]
        channel = self.view.channel(cid)
        shown = None if channel is None else self.view.channel_document(channel, None)
        if live.event["type"] != "message.new":
            self.hub.deliver(live, shown)
            self._end_watches(live.event)
            return
        with self.spans.fan_out(carrier, cid, live.event["message"]["id"]):
            # Stream has no such fields. From them a client that takes part in the trace knows which span sent
            # the event to it, and when that span began.
            self.hub.deliver(replace(live, event={**live.event, **self.spans.event_fields()}), shown)

    def _deliver_presence(self, event: dict[str, Any]) -> None:
        user = event["user"]["id"]
        (self.online.add if event["user"]["online"] else self.online.discard)(user)
        joined = self.view.channels_of(user).keys()
        for socket in self.hub.followers():
            if not joined.isdisjoint(socket.following):
                self.build.send(socket, frame(event))

    def _end_watches(self, event: dict[str, Any]) -> None:
        """End the watches that an event makes void: of a deleted channel, or by a removed member."""
        if event["type"] == "channel.deleted":
            self.hub.end_watches(event["cid"])
        elif event["type"] == "member.removed" and event["channel_type"] not in PUBLIC_TYPES:
            for socket in self.hub.end_watches(event["cid"], event["user"]["id"]):
                self.build.send(socket, frame({**event, "type": "channel.kicked"}))

    # Watches ------------------------------------------------------------------------------------------------

    async def watch(
        self, connection: str, user: str | None, cid: str, *, on: bool, presence: bool = False
    ) -> None:
        """Start or stop the watch of a channel by a websocket on any node of the shard.

        The websocket must belong to `user`; None, for a server token, allows any. With `presence` it also
        follows the presence of the channel's members. Raises ApiError with code 46 if there is no such
        websocket.
        """
        request = {"connection": connection, "user": user, "cid": cid, "on": on, "presence": presence}
        node_name = connection.partition(".")[0]
        if node_name == self.settings.name:
            answer: dict[str, Any] | None = await self._on_watch_request(request)
        elif node_name.replace("-", "").isalnum():
            with store_errors_as_408():
                answer = await self.store.request(node_name, request)
        else:
            answer = None
        if answer is None or not answer["found"]:
            raise connection_not_found(connection)

    async def _on_watch_request(self, request: dict[str, Any]) -> dict[str, Any]:
        """Start or stop a watch by a websocket of this node.

        The answer says whether the websocket was found.
        """
        socket, cid = self.hub.find(request["connection"], request["user"]), request["cid"]
        if socket is None:
            return {"found": False}
        if request["on"]:
            self.hub.watch(socket, cid)
            if request["presence"]:
                socket.following.add(cid)
        else:
            self.hub.unwatch(socket, cid)
        self.log_socket("watch" if request["on"] else "unwatch", socket, cid=cid)
        return {"found": True}

    def log_socket(self, what: str, socket: Socket, **facts: str) -> None:
        """Write a line about a websocket to the delivery log."""
        self.log.write(what, connection=socket.connection, user=socket.user, **facts)

    def log_omission(self, message_id: str, answer: Literal["read", "replay"]) -> None:
        """Write to the delivery log that an answer lacks a message that belongs in it."""
        self.log.write("omit", message=message_id, answer=answer)

    def log_refusal(self, call: str, error: ApiError, began_wall: float) -> None:
        """Write to the delivery log that a call, which arrived at the Unix time `began_wall`, has failed.

        A client's own mistake is not logged, and neither is a refusal by a node that is not ready.
        """
        is_due_to_clock = error.status == 401 and self.build.clock_ahead_s != 0
        is_fault_of_node = error.status in (408, 429) or error.status >= 500 or is_due_to_clock
        if is_fault_of_node and self.state is NodeState.READY:
            self.log.write("refuse", call=call, status=error.status, began=began_wall)

    def timestamps(self) -> tuple[str, str]:
        """Return the time as two texts: in microseconds for a document, in nanoseconds for its event."""
        now_ns = self.now_ns()
        return rfc3339(microseconds(now_ns)), rfc3339(now_ns)


def age_s(document: dict[str, Any]) -> float:
    """Return the age of a document in seconds, by its `created_at`."""
    return (time.time_ns() - parse_rfc3339(document["created_at"])) / 1e9


@contextmanager
def store_errors_as_408() -> Iterator[None]:
    """Turn errors of the store into Stream's status 408, after which SDKs may retry."""
    try:
        yield
    except (StoreError, TimeoutError) as error:
        raise ApiError(408, 23, f"the store did not answer: {type(error).__name__}") from error

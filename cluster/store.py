"""The store of a shard: one JetStream stream that every node of the shard appends to and reads.

An event counts as stored when JetStream acknowledges it, which means that a Raft majority of the nats-servers
has it. This module does not interpret events, except for their type and the id that duplicates are detected
by.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import Any

import msgspec
import nats
import nats.errors
from nats.aio.client import Client
from nats.aio.msg import Msg
from nats.js.api import PubAck, StreamConfig
from nats.js.errors import APIError

from cluster.view import MESSAGES_KEPT

STREAM = "CHAT"
# The stream keeps the newest events of each subject. Messages and what refers to them have their own subject,
# so that old ones can be dropped without dropping their channels, and a deletion is never dropped before its
# message.
MESSAGES_SUBJECT = "chat.messages"
CHANGES_SUBJECT = "chat.changes"
LIVE_SUBJECT = "live"
ROUTES_SUBJECT = "routes"
CONTENT_EVENTS = ("message.", "reaction.", "file.", "channel.truncated")

# JetStream answers within milliseconds. A longer wait means that the shard has no leader. Callers must not
# wait longer than Stream's own clients do, which is 3 s.
ANSWER_TIMEOUT_S = 2.5
# A Raft election takes nats-server 4 to 9 s. The first election of a new cluster usually succeeds at once.
STREAM_READY_TIMEOUT_S = 20.0
# A request that arrives before the election is over gets no answer, so the next one is sent soon.
OPEN_TIMEOUT_S = 0.5
RETRY_PAUSE_S = 0.1
# If the nats-server that sends the stream to a node dies, the node switches to another one after two missed
# heartbeats. Until then its reads fail, because they would be stale.
HEARTBEAT_S = 1.0
# JetStream itself detects a repeated message id for this long. The node's view detects it for longer.
DUPLICATE_WINDOW_S = 120.0
# nats-server's error code for "duplicate message id is in process".
DUPLICATE_IN_PROCESS = 10158
DUPLICATE_PAUSE_S = 0.02
ROUTES_PAUSE_S = 0.02

StoreError = nats.errors.Error


class DuplicateEvent(Exception):
    """The store already holds an event with this message id."""


async def leader(urls: Sequence[str]) -> str | None:
    """Return the name of the nats-server that leads the stream of a shard.

    The result is None while there is no leader, or if the stream has no replicas. `urls` are the addresses of
    the shard's nats-servers. Raises nats.errors.Error or TimeoutError if no server answers.
    """
    client = await nats.connect(list(urls), allow_reconnect=False)
    try:
        stream = await client.jetstream(timeout=ANSWER_TIMEOUT_S).stream_info(STREAM)
    finally:
        await client.close()
    return None if stream.cluster is None else stream.cluster.leader


async def await_routes(urls: Sequence[str]) -> None:
    """Wait until a message from each of these nats-servers has reached all of them. Set a timeout.

    Two servers that connect to each other at the same moment may drop both connections, and reconnect a
    second later (`addRoute` in nats-server's `route.go`). The store works meanwhile, through a third server.
    But live events between the two are lost.
    """
    working_routes: set[tuple[str, str]] = set()

    async def note_arrival(receiver_url: str, message: Msg) -> None:
        working_routes.add((message.data.decode(), receiver_url))

    async with AsyncExitStack() as stack:
        clients = {}
        for url in urls:
            client = clients[url] = await nats.connect(url, allow_reconnect=False)
            stack.push_async_callback(client.close)
            await client.subscribe(ROUTES_SUBJECT, cb=partial(note_arrival, url))
        while len(working_routes) < len(urls) ** 2:
            for url, client in clients.items():
                await client.publish(ROUTES_SUBJECT, url.encode())
            await asyncio.sleep(ROUTES_PAUSE_S)


def _subject(event: dict[str, Any]) -> str:
    if event["type"].startswith(CONTENT_EVENTS):
        return MESSAGES_SUBJECT
    # Channels that come and go must not push the creation of a lasting one out of the stream.
    return f"{CHANGES_SUBJECT}.{event['cid']}" if "cid" in event else CHANGES_SUBJECT


class Store:
    """The connection of one node to the store of its shard, and through it to the other nodes."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._stream = client.jetstream(timeout=ANSWER_TIMEOUT_S)

    @classmethod
    async def connect(cls, url: str, node: str) -> Store:
        """Connect to the nats-server at `url`. Raises nats.errors.Error if it does not answer."""
        client = await nats.connect(url, name=node, max_reconnect_attempts=-1, reconnect_time_wait=0.1)
        return cls(client)

    async def close(self) -> None:
        await self._client.close()

    async def flush(self) -> None:
        """Wait until the nats-server has received everything that was sent so far."""
        await self._client.flush()

    async def join(self, replicas: int, apply: Callable[[int, dict[str, Any]], None]) -> int:
        """Open the stream of the shard, creating it if necessary, and subscribe to it.

        From then on `apply(sequence, event)` is called once for each stored event, in order, beginning with
        the oldest. Returns the sequence number of the newest so far. Raises nats.errors.Error if the stream
        is not available within 20 s.
        """
        deadline = asyncio.get_running_loop().time() + STREAM_READY_TIMEOUT_S
        while True:
            try:
                newest = await self._open_stream(replicas)
                await self._follow(apply)
                return newest
            except StoreError:
                # While the shard elects its leaders, JetStream refuses requests, reports an unknown stream,
                # or does not answer.
                if asyncio.get_running_loop().time() > deadline:
                    raise
                await asyncio.sleep(RETRY_PAUSE_S)

    async def _open_stream(self, replicas: int) -> int:
        config = StreamConfig(
            name=STREAM,
            subjects=["chat.>"],
            num_replicas=replicas,
            max_msgs_per_subject=MESSAGES_KEPT,
            duplicate_window=DUPLICATE_WINDOW_S,
        )
        stream = self._client.jetstream(timeout=OPEN_TIMEOUT_S)
        await stream.add_stream(config)
        # Only the leader of the stream answers this request, so an answer proves that there is one.
        newest = (await stream.stream_info(STREAM)).state.last_seq
        # The nats-server of this node may learn only now which server leads the stream, and until then
        # appends would fail. The leader refuses this one because of its wrong expectation, so nothing is
        # stored.
        with suppress(APIError):
            await stream.publish(CHANGES_SUBJECT, stream="another stream")
        return newest

    async def _follow(self, apply: Callable[[int, dict[str, Any]], None]) -> None:
        async def on_stored(message: Msg) -> None:
            apply(message.metadata.sequence.stream, msgspec.json.decode(message.data))

        await self._stream.subscribe(
            "chat.>", stream=STREAM, ordered_consumer=True, idle_heartbeat=HEARTBEAT_S, cb=on_stored
        )

    async def append(self, event: dict[str, Any], message_id: str | None = None) -> int:
        """Store an event, and return its sequence number once a majority of the nats-servers has it.

        `message_id` identifies the event for duplicate detection. Raises DuplicateEvent if an event with this
        id is already stored. Raises nats.errors.Error or TimeoutError if the store did not answer; the event
        may then be stored or not.
        """
        headers = {"Nats-Msg-Id": message_id} if message_id is not None else None
        ack = await self._publish(_subject(event), msgspec.json.encode(event), headers)
        if ack.duplicate:
            raise DuplicateEvent(message_id)
        return ack.seq

    async def _publish(self, subject: str, body: bytes, headers: dict[str, str] | None) -> PubAck:
        async with asyncio.timeout(ANSWER_TIMEOUT_S):
            while True:
                try:
                    return await self._stream.publish(subject, body, headers=headers)
                except APIError as error:
                    # Another node is storing an event with the same message id at this moment. The outcome is
                    # known within milliseconds.
                    if error.err_code != DUPLICATE_IN_PROCESS:
                        raise
                await asyncio.sleep(DUPLICATE_PAUSE_S)

    async def last_sequence(self) -> int:
        """Ask the leader of the stream for the sequence number of the newest stored event."""
        return (await self._stream.stream_info(STREAM)).state.last_seq

    # Messages between nodes, which are not stored -----------------------------------------------------------

    async def publish_live(self, document: dict[str, Any], headers: Mapping[str, str]) -> None:
        """Send a live event to every node of the shard, this one included. It is not stored."""
        await self._client.publish(LIVE_SUBJECT, msgspec.json.encode(document), headers=dict(headers) or None)

    async def on_live(self, deliver: Callable[[dict[str, Any], Mapping[str, str]], None]) -> None:
        """Call `deliver(document, headers)` for every live event of the shard.

        This includes the events that this node publishes.
        """

        async def on_event(message: Msg) -> None:
            deliver(msgspec.json.decode(message.data), message.headers or {})

        await self._client.subscribe(LIVE_SUBJECT, cb=on_event)

    async def request(self, node: str, request: dict[str, Any]) -> dict[str, Any] | None:
        """Send a request to the node named `node` and return its answer, or None if there is no such node."""
        try:
            answer = await self._client.request(
                f"node.{node}", msgspec.json.encode(request), timeout=ANSWER_TIMEOUT_S
            )
        except nats.errors.NoRespondersError:
            return None
        document: dict[str, Any] = msgspec.json.decode(answer.data)
        return document

    async def serve_requests(
        self, node: str, answer: Callable[[dict[str, Any]], Awaitable[dict[str, Any]]]
    ) -> None:
        """Answer the requests that other nodes send to this one, by calling `answer` with each request."""

        async def on_request(message: Msg) -> None:
            await message.respond(msgspec.json.encode(await answer(msgspec.json.decode(message.data))))

        await self._client.subscribe(f"node.{node}", cb=on_request)

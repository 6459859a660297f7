"""Small chat servers that speak the frames recorded from Phoenix 1.7 and from AnyCable's Pusher protocol, and
described shards.

They are written apart from the framings, and `tests/sdk/test_presets.py` runs the official clients against
them.
"""

import hmac
import json
from contextlib import suppress
from dataclasses import dataclass, field
from hashlib import md5
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import httpx
import trio
from websockets.frames import Opcode
from websockets.http11 import Request
from websockets.protocol import State
from websockets.server import ServerProtocol

from canary.config import Config, parse
from canary.drivers.custom import open_driver
from canary.drivers.plugins import Drivers
from canary.events import Canary, CanaryName

SECRET, KEY = "sesame-open", "app-key"

HEAD = """\
[regions.here]
watches = ["chat"]
[shards.chat]
region = "here"
driver = "custom"
secret_env = "SECRET"
nodes = { n1 = "http://127.0.0.1:1", n2 = "http://127.0.0.2:1", n3 = "http://127.0.0.3:1" }
"""

PHOENIX = """\
preset = "phoenix"
connect.query = { token = "{secret}" }
subscribe.frame = { topic = "room:{room}" }
send.frame = { event = "new_msg", payload = { body = "{text}" } }
"""

PUSHER = """\
preset = "pusher"
values.key = "app-key"
subscribe.frame = { channel = "private-{room}" }
send.frame = { event = "client-message", data = { text = "{text}" } }
"""

ONE, TWO = (
    Canary(CanaryName(f"here-at-n{n}"), "here", "chat", f"http://127.0.0.{n}:1", sends=True) for n in (1, 2)
)


def described(description: str, **environ: str) -> Config:
    """Return the configuration of a shard of three nodes with these further lines."""
    return parse(HEAD + description, {"SECRET": SECRET, **environ}, lambda _: "", Drivers())


@dataclass(eq=False)
class Client:
    protocol: ServerProtocol
    outgoing: trio.MemorySendChannel[bytes]
    query: dict[str, str] = field(default_factory=dict)
    topics: dict[str, Any] = field(default_factory=dict)
    socket_id: str = ""
    nursery: trio.Nursery = field(init=False)
    """For tasks that end with the connection."""

    def send(self, document: Any) -> None:
        if self.protocol.state is State.OPEN:
            self.protocol.send_text(json.dumps(document).encode())
            self.flush()

    def flush(self) -> None:
        for data in self.protocol.data_to_send():
            self.outgoing.send_nowait(data)


class ChatServer:
    """`serve` handles a stream.

    `heard` has all received frames, and `asked` the path and query of each handshake.
    """

    path: str
    websocket_pings = 0

    def __init__(self) -> None:
        self.clients: list[Client] = []
        self.heard: list[Any] = []
        self.asked: list[tuple[str, dict[str, str]]] = []

    async def serve(self, stream: trio.abc.HalfCloseableStream) -> None:
        outgoing, unsent = trio.open_memory_channel[bytes](10_000)
        client = Client(ServerProtocol(), outgoing)
        self.clients.append(client)

        async def write() -> None:
            with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                async for data in unsent:
                    await (stream.send_all(data) if data else stream.send_eof())

        async with trio.open_nursery() as nursery:
            client.nursery = nursery
            nursery.start_soon(write)
            with suppress(trio.BrokenResourceError):
                async for data in stream:
                    self._receive(client, data)
            self.clients.remove(client)
            nursery.cancel_scope.cancel()

    def _receive(self, client: Client, data: bytes) -> None:
        protocol = client.protocol
        protocol.receive_data(data)
        for event in protocol.events_received():
            if isinstance(event, Request):
                address = urlsplit(event.path)
                client.query = dict(parse_qsl(address.query))
                self.asked.append((address.path, client.query))
                status = self.refusal(client) if address.path == self.path else 404
                protocol.send_response(protocol.reject(status, "") if status else protocol.accept(event))
                self.greet(client)
            elif event.opcode is Opcode.PING:
                self.websocket_pings += 1
            elif event.opcode is Opcode.TEXT:
                self.heard.append(self.decode(event.data))
                self.handle(client, self.heard[-1])
        client.flush()

    def decode(self, data: bytes) -> Any:
        return json.loads(data)

    def members(self, topic: str) -> list[Client]:
        return [client for client in self.clients if topic in client.topics]

    def refusal(self, client: Client) -> int:
        return 0

    def greet(self, client: Client) -> None:
        pass

    def handle(self, client: Client, frame: Any) -> None:
        raise NotImplementedError(f"{type(self).__name__} expects no frame, and got {frame!r}")


class PhoenixServer(ChatServer):
    """Admits the topics `room:*`.

    `echoes = False` is `broadcast_from`, and `previews` repeats each message as another event.
    """

    path = "/socket/websocket"
    token: str | None = SECRET
    echoes, previews, answers_joins = True, False, True

    def refusal(self, client: Client) -> int:
        return 0 if client.query.get("token") == self.token else 403

    def push(self, client: Client, join: Any, ref: Any, topic: str, event: str, payload: Any) -> None:
        if client.query["vsn"] == "1.0.0":
            client.send({"topic": topic, "event": event, "payload": payload, "ref": ref})
        else:
            client.send([join, ref, topic, event, payload])

    def handle(self, client: Client, frame: Any) -> None:
        if client.query["vsn"] == "1.0.0":
            frame = [frame.get("join_ref"), *(frame[key] for key in ("ref", "topic", "event", "payload"))]
        join, ref, topic, event, payload = frame
        reply: Any = {"response": {}, "status": "ok"}
        if event == "phx_join":
            if not self.answers_joins:
                return
            if self.admits(topic):
                client.topics[topic] = join, payload
            else:
                reply = {"response": {"reason": "unauthorized"}, "status": "error"}
        elif topic != "phoenix":
            if topic not in client.topics:
                reply = {"response": {"reason": "unmatched topic"}, "status": "error"}
            elif client.topics[topic][0] != join or not self.publish(client, topic, event, payload):
                return  # Phoenix drops the messages of an earlier join
        self.push(client, join, ref, topic, "phx_reply", reply)

    def admits(self, topic: str) -> bool:
        return topic.startswith("room:")

    def publish(self, sender: Client, topic: str, event: str, payload: Any) -> bool:
        """Deliver a message, and return whether the sender gets a reply."""
        for client in self.members(topic):
            if self.echoes or client is not sender:
                for name in (event, "preview") if self.previews else (event,):
                    self.push(client, None, None, topic, name, payload)
        return True


class SupabaseServer(PhoenixServer):
    """Realtime's Broadcast as its documentation describes it: echo and reply only if the join asks for
    them.
    """

    path = "/realtime/v1/websocket"

    def refusal(self, client: Client) -> int:
        return 0 if client.query.get("apikey") == SECRET else 403

    def admits(self, topic: str) -> bool:
        return topic.startswith("realtime:")

    def publish(self, sender: Client, topic: str, event: str, payload: Any) -> bool:
        options = sender.topics[topic][1].get("config", {}).get("broadcast", {})
        self.echoes = options.get("self", False)
        return event == "broadcast" and super().publish(sender, topic, event, payload) and options.get("ack")


def signature(text: str) -> str:
    return hmac.new(SECRET.encode(), text.encode(), "sha256").hexdigest()


class PusherServer(ChatServer):
    path = f"/app/{KEY}"

    def greet(self, client: Client) -> None:
        client.socket_id = f"1798238493.{len(self.asked)}"
        data = json.dumps({"socket_id": client.socket_id, "activity_timeout": 30})
        client.send({"event": "pusher:connection_established", "data": data})

    def handle(self, client: Client, frame: Any) -> None:
        event, data = frame["event"], frame["data"]
        if event == "pusher:ping":
            client.send({"event": "pusher:pong"})
        elif event == "pusher:subscribe":
            channel = data["channel"]
            signed = [client.socket_id, channel, *([data["channel_data"]] if "channel_data" in data else [])]
            is_public = not channel.startswith(("private-", "presence-"))
            if is_public or data.get("auth") == f"{KEY}:{signature(':'.join(signed))}":
                client.topics[channel] = None
                client.send(
                    {"event": "pusher_internal:subscription_succeeded", "data": "{}", "channel": channel}
                )
            else:
                client.send({"event": "pusher:error", "data": {"message": "rejected", "code": 4009}})
        elif event.startswith("client-") and frame["channel"] in client.topics:
            for other in self.members(frame["channel"]):
                if other is not client:
                    other.send(frame)

    def rest(self, request: httpx.Request) -> httpx.Response:
        query = dict(request.url.params)
        given = query.pop("auth_signature", "")
        text = "&".join(f"{name}={query[name]}" for name in sorted(query))
        is_signed = given == signature(f"POST\n{request.url.path}\n{text}")
        if not is_signed or query["body_md5"] != md5(request.content).hexdigest():
            return httpx.Response(401)
        body = json.loads(request.content)
        for client in self.members(body["channel"]):
            client.send({"event": body["name"], "data": body["data"], "channel": body["channel"]})
        return httpx.Response(200, json={})


def driver_for(server, description, network, **environ):
    """Return a driver, not yet entered, whose connections and calls on the network `odd` go to `server`."""
    network.websocket, network.rest = server.serve, getattr(server, "rest", None)
    return open_driver(described(description, **environ).shards[0], "drill", 1.0, network)


async def received(session, seconds=1.0):
    receipts = []
    with trio.move_on_after(seconds):
        async for receipt in session.receipts():
            receipts.append((receipt.heartbeat, receipt.intact))
    return receipts

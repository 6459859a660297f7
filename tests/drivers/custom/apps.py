"""Small applications with the traits of chats that others wrote. They are served like those of `chats.py`."""

import json
import re
import zlib
from base64 import b64decode
from contextlib import suppress
from typing import Any
from urllib.parse import parse_qsl

import httpx
import trio

from tests.drivers.custom.chats import SECRET, ChatServer, Client


class RoomsApp(ChatServer):
    """Socket.IO 2.

    A name may be in a room once, and a message goes to the room that its sender joined last.
    """

    path = "/socket.io/"
    echoes = True

    def decode(self, data: bytes) -> Any:
        return bytes(data).decode()

    def write(self, client: Client, packet: str) -> None:
        client.protocol.send_text(packet.encode())
        client.flush()

    def greet(self, client: Client) -> None:
        self.write(client, '0{"sid":"s","pingInterval":25000,"pingTimeout":5000}')
        self.write(client, "40")

    def handle(self, client: Client, frame: str) -> None:
        if frame == "2":
            self.write(client, "3")
        elif packet := re.fullmatch(r"42(\d*)(.*)", frame):
            event, argument = json.loads(packet[2])
            errors = self.join(client, argument) if event == "join" else self.say(client, argument)
            self.write(client, f"43{packet[1]}{json.dumps(errors)}")

    def join(self, client: Client, wish: dict[str, str]) -> list[str]:
        if any(member.topics[wish["room"]] == wish["name"] for member in self.members(wish["room"])):
            return ["That name is taken."]
        client.topics = {wish["room"]: wish["name"]}
        return []

    def say(self, client: Client, text: str) -> list[str]:
        ((room, name),) = client.topics.items()
        for member in self.members(room):
            if self.echoes or member is not client:
                self.write(member, "42" + json.dumps(["said", self.render(name, text)]))
        return []

    def render(self, name: str, text: str) -> str:
        return f"<li><b>{name}</b> {text}</li>"


class PeopleApp(ChatServer):
    """Messages go to a user's id, and to the sender. Only the socket that a user opened last gets them.

    `POST /messages` stores and delivers. `POST /drafts` only stores, and the client then passes the answer on
    in a frame.
    """

    path = "/ws"
    delivers_only_ids = False

    def __init__(self) -> None:
        super().__init__()
        self.users: list[str] = []
        self.sockets: dict[int, Client] = {}
        self.stored: list[dict[str, Any]] = []
        self.blocked = -1

    def greet(self, client: Client) -> None:
        user = int(client.query["id"])
        self.sockets[user] = client
        client.send({"motd": "hello"})
        client.send({"you": {"address": user}})

    def handle(self, client: Client, frame: Any) -> None:
        self.deliver(frame["pass_on"])

    def deliver(self, message: dict[str, Any]) -> None:
        for user in (message["from"], message["to"]):
            if user in self.sockets:
                self.sockets[user].send({"new": message["id"] if self.delivers_only_ids else message})

    def rest(self, request: httpx.Request) -> httpx.Response:
        body, (_, resource, *more) = json.loads(request.content or "{}"), request.url.path.split("/")
        if resource == "users":
            if body["name"] in self.users:
                return httpx.Response(500, text="UNIQUE constraint failed")
            self.users.append(body["name"])
            return httpx.Response(201)
        if resource == "login":
            if body["name"] not in self.users or body["password"] != SECRET:
                return httpx.Response(200, json={"success": False})
            user = self.users.index(body["name"])
            cookie = f"user={user}; Path=/; Secure; Domain=chat.example"
            return httpx.Response(200, json={"id": user}, headers={"Set-Cookie": cookie})
        user, other = int(request.headers["cookie"].removeprefix("user=")), int(more[0])
        if resource == "chats":
            return httpx.Response(200, json={"chat": other})
        if request.method == "GET":
            page = {f"m{m['id']}": m for m in self.stored if {m["from"], m["to"]} == {user, other}}
            return httpx.Response(200, json={"posts": page})
        if other == self.blocked:
            return httpx.Response(403)
        self.stored.append({"id": len(self.stored), "from": user, "to": other, "text": body["text"]})
        if resource == "messages":
            self.deliver(self.stored[-1])
        return httpx.Response(201, json=self.stored[-1])


class FormsApp(ChatServer):
    """HTML forms with a hidden token.

    The server chooses the id of a room, and a subscription that is sent twice delivers twice.
    """

    path = "/ws"
    PAGE = (
        "<form><INPUT value='a&amp;b' type=hidden name=token><input name=\"name\"><input "
        'name="password"></form>'
    )

    def __init__(self) -> None:
        super().__init__()
        self.rooms: list[str] = []
        self.logins: list[dict[str, str]] = []
        self.subscriptions: list[tuple[Client, str]] = []

    def handle(self, client: Client, frame: Any) -> None:
        if "join" in frame and frame["join"] == "closed":
            client.send({"denied": frame["join"]})
        elif "join" in frame:
            self.subscriptions.append((client, frame["join"]))
        else:
            for member, topic in self.subscriptions:
                if topic == frame["to"]:
                    member.send({"text": frame["text"]})

    def rest(self, request: httpx.Request) -> httpx.Response:
        form = dict(parse_qsl(request.content.decode()))
        if request.url.path == "/rooms":
            self.rooms.append(form["title"])
            return httpx.Response(302, headers={"Location": f"/rooms/r{len(self.rooms)}/"})
        if form.get("token") == "a&b" and form["password"] == SECRET:
            self.logins.append(form)
            return httpx.Response(302, headers={"Location": "/chat"})
        return httpx.Response(200, html=self.PAGE)


class FramesApp(ChatServer):
    """Registration, login and history are frames.

    Names are short, passwords come in Base64, and a join brings the recent messages.
    """

    path = "/ws"
    copies, stores = 1, True

    def __init__(self) -> None:
        super().__init__()
        self.passwords: dict[str, str] = {}
        self.stored: list[dict[str, str]] = []

    def handle(self, client: Client, frame: Any) -> None:
        ref = frame.pop("ref", None)
        ((command, argument),) = frame.items()
        client.send({"news": "welcome"})
        client.send({"ref": ref, "code": 200} | (getattr(self, command)(client, argument) or {}))
        if command == "join":
            self.replay(client, 50)

    def create(self, client: Client, basic: str) -> Any:
        name, password = b64decode(basic).decode().split(":")
        if not re.fullmatch("[a-z][a-z0-9]{,8}", name):
            return {"code": 422, "text": "a name must be short"}
        if name in self.passwords:
            return {"code": 409, "text": "duplicate"}
        self.passwords[name] = password
        return None

    def login(self, client: Client, basic: str) -> Any:
        name, password = b64decode(basic).decode().split(":")
        client.socket_id = name if self.passwords.get(name) == password else ""
        return None if client.socket_id else {"code": 401, "text": "no such login"}

    def join(self, client: Client, room: str) -> Any:
        if not client.socket_id:
            return {"code": 403, "text": "log in first"}
        client.topics[room] = None
        return None

    def say(self, client: Client, text: str) -> Any:
        if len(text) > 600:
            return {"code": 413, "text": "line too long"}
        self.stored += [{"said": text}] if self.stores else []
        for member in self.members("lobby") * self.copies:
            member.send({"said": text})
        return None

    def page(self, client: Client, limit: int) -> Any:
        return {"page": self.stored[-limit:]}

    def replay(self, client: Client, limit: int) -> None:
        for message in self.stored[-limit:]:
            client.send(message)


class StreamApp:
    """Delivers by Server-Sent Events, to the streams whose id a request has subscribed.

    `holds_back` is a proxy that buffers.
    """

    head = b"200 OK\r\nContent-Type: text/event-stream; charset=utf-8\r\nTransfer-Encoding: chunked\r\n\r\n"
    holds_back = False
    compresses = False
    flush = zlib.Z_SYNC_FLUSH

    def __init__(self) -> None:
        self.streams: list[trio.abc.Stream] = []
        self.subscribed: set[trio.abc.Stream] = set()
        self.compressors: dict[trio.abc.Stream, Any] = {}

    async def serve(self, stream: trio.abc.Stream) -> None:
        self.streams.append(stream)
        await stream.send_all(b"HTTP/1.1 " + self.head_for(stream, await stream.receive_some()))
        if self.head == StreamApp.head:
            await self.write(
                stream, b'event: hello\ndata: {"id":\ndata: %d}\n\n' % self.streams.index(stream)
            )
        await stream.receive_some()
        self.subscribed.discard(stream)

    def head_for(self, stream: trio.abc.Stream, request: bytes) -> bytes:
        if not self.compresses or b"accept-encoding: gzip" not in request.lower():
            return self.head
        self.compressors[stream] = zlib.compressobj(wbits=31)
        return self.head.replace(b"\r\n", b"\r\nContent-Encoding: gzip\r\n", 1)

    async def write(self, stream: trio.abc.Stream, data: bytes) -> None:
        if compressor := self.compressors.get(stream):
            data = compressor.compress(data) + compressor.flush(self.flush)
        with suppress(trio.BrokenResourceError):
            await stream.send_all(b"%x\r\n%b\r\n" % (len(data), data) if data else b"")

    async def rest(self, request: httpx.Request) -> httpx.Response:
        if request.url.path == "/subscribe":
            self.subscribed.add(self.streams[int(request.content)])
        elif not self.holds_back:
            for stream in list(self.subscribed):
                await self.write(stream, b"data: %b\n\n" % request.content)
        return httpx.Response(204)

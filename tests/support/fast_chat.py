"""A chat server that costs much less CPU time than its clients: enough of Centrifugo's protocol for a fleet
of canaries.

A publication becomes one frame, which is built once and written to every subscriber. There is one thread, and
no library between epoll and the frames. `python -m tests.support.fast_chat 127.0.31.1 127.0.31.2 ...` serves
on PORT of these addresses until standard input ends. With `--certificates FOLDER`, it also serves TLS on
TLS_PORT, with the certificate `FOLDER/ADDRESS.pem`. Over HTTP it also answers:

    /published          the number of publications so far
    /flood?seconds=S    fills every websocket named `canary` for S seconds with heartbeats that no agent has
                        sent
    /flooded            the number of these so far
"""

import json
import select
import socket
import ssl
import subprocess
import sys
import time
from base64 import b64encode
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from hashlib import sha1
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

import msgspec

from tests.support.proving import ROOT

PORT, TLS_PORT = 8000, 8443
KEPT = 1000
"""Publications that the history of a channel keeps."""
UNWRITTEN_BYTES_MAX = 1 << 20
"""A client for which more than this waits is disconnected, as Centrifugo does by default."""
SLOW = 3008
"""Centrifugo's close code for such a client."""
FLOOD_FLEET = "drill"
FLOOD_FRAMES = 40
"""Frames in one write of a flood, about 25 kB."""
TEXT, CLOSE, PING, PONG = 1, 8, 9, 10
ACCEPT_KEY = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"


class Publish(msgspec.Struct):
    channel: str
    data: msgspec.Raw


class Command(msgspec.Struct):
    id: int = 0
    connect: dict[str, Any] | None = None
    subscribe: dict[str, Any] | None = None
    unsubscribe: dict[str, Any] | None = None
    history: dict[str, Any] | None = None
    publish: Publish | None = None


class Channel:
    def __init__(self) -> None:
        self.subscribers: dict[int, Client] = {}
        self.offset = 0
        self.kept: deque[tuple[int, bytes]] = deque(maxlen=KEPT)

    def publish(self, name: str, data: bytes) -> bytes:
        """Keep a publication and return the frame for the subscribers."""
        self.offset += 1
        publication = b'{"data":%b,"offset":%d}' % (data, self.offset)
        self.kept.append((self.offset, publication))
        return frame(b'{"push":{"channel":"%b","pub":%b}}' % (name.encode(), publication))

    def page(self, asked: dict[str, Any]) -> list[bytes]:
        before = asked.get("since", {}).get("offset", self.offset + 1)
        newest_first = [body for offset, body in reversed(self.kept) if offset < before]
        return newest_first[: asked.get("limit", 0)]


class Client:
    def __init__(self, sock: socket.socket) -> None:
        self.sock = sock
        self.name = ""
        self.is_open = False
        """The websocket handshake is over."""
        self.received = bytearray()
        self.unwritten = bytearray()
        self.channels: set[str] = set()


class Server:
    def __init__(self, hosts: list[str], certificates: Path | None = None) -> None:
        self.epoll = select.epoll()
        self.listeners: dict[int, socket.socket] = {}
        self.tls: dict[int, ssl.SSLContext] = {}
        """The TLS settings of each listener that uses TLS."""
        self.clients: dict[int, Client] = {}
        self.channels: dict[str, Channel] = {}
        self.published = 0
        self.flooded = 0
        self.flood_until = 0.0
        self.answers: dict[str, Callable[[dict[str, list[str]]], Any]] = {
            "/health": lambda _: {},
            "/published": lambda _: self.published,
            "/flooded": lambda _: self.flooded,
            "/flood": self.flood,
        }
        for host in hosts:
            self.listen(host, PORT)
            if certificates is not None:
                context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
                context.load_cert_chain(certificates / f"{host}.pem")
                self.tls[self.listen(host, TLS_PORT)] = context

    def listen(self, host: str, port: int) -> int:
        listener = socket.create_server((host, port), backlog=1000)
        self.listeners[listener.fileno()] = listener
        self.epoll.register(listener, select.EPOLLIN)
        return listener.fileno()

    def run(self) -> None:
        self.epoll.register(sys.stdin, select.EPOLLIN)
        while True:
            for fd, event in self.epoll.poll(0 if self.flood_until else None):
                if fd == sys.stdin.fileno():
                    return
                if fd in self.listeners:
                    self.accept(self.listeners[fd])
                elif client := self.clients.get(fd):
                    self.serve(client, event)
            if self.flood_until:
                self.write_flood()

    def accept(self, listener: socket.socket) -> None:
        sock, _ = listener.accept()
        sock.setblocking(False)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if context := self.tls.get(listener.fileno()):
            sock = context.wrap_socket(sock, server_side=True, do_handshake_on_connect=False)
        self.clients[sock.fileno()] = Client(sock)
        self.epoll.register(sock, select.EPOLLIN)

    def serve(self, client: Client, event: int) -> None:
        if event & select.EPOLLOUT:
            self.write(client, b"")
        if not event & ~select.EPOLLOUT:
            return
        try:
            data = client.sock.recv(65536)
        except ssl.SSLWantReadError:  # a part of a TLS record, or of the handshake
            return
        except OSError:
            data = b""
        if not data:
            self.drop(client)
            return
        client.received += data
        if not client.is_open:
            self.handshake(client)
        for opcode, payload in frames_in(client.received):
            if opcode == TEXT:
                replies = [reply for line in payload.splitlines() if (reply := self.reply(client, line))]
                if replies:
                    self.write(client, frame(b"\n".join(replies)))
            elif opcode == PING:
                self.write(client, frame(payload, PONG))
            elif opcode == CLOSE:
                self.write(client, frame(payload, CLOSE))
                self.drop(client)
                return

    def handshake(self, client: Client) -> None:
        head, end, rest = bytes(client.received).partition(b"\r\n\r\n")
        if not end:
            return
        client.received[:] = rest
        first, *lines = head.decode().split("\r\n")
        fields = {name.lower(): value.strip() for name, _, value in (line.partition(":") for line in lines)}
        if key := fields.get("sec-websocket-key"):
            accept = b64encode(sha1((key + ACCEPT_KEY).encode()).digest()).decode()
            client.is_open = True
            self.write(
                client,
                "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
                f"Sec-WebSocket-Accept: {accept}\r\n\r\n".encode(),
            )
            return
        url = urlsplit(first.split()[1])
        body = json.dumps(self.answers[url.path](parse_qs(url.query))).encode()
        self.write(client, b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))

    def reply(self, client: Client, line: bytes) -> bytes:
        """Carry out a command and return the reply."""
        command = msgspec.json.decode(line, type=Command)
        result: bytes
        if command.publish is not None:
            self.publish(command.publish)
            result = b'"publish":{}'
        elif command.connect is not None:
            client.name = command.connect.get("name", "")
            result = b'"connect":{"client":"c-%d","version":"fast"}' % client.sock.fileno()
        elif command.subscribe is not None:
            result = b'"subscribe":' + self.subscribe(client, command.subscribe)
        elif command.unsubscribe is not None:
            name = command.unsubscribe["channel"]
            client.channels.discard(name)
            self.channels[name].subscribers.pop(client.sock.fileno(), None)
            result = b'"unsubscribe":{}'
        elif command.history is not None:
            channel = self.channels[command.history["channel"]]
            page = b",".join(channel.page(command.history))
            result = b'"history":{"epoch":"e","offset":%d,"publications":[%b]}' % (channel.offset, page)
        else:
            return b""  # a pong of the protocol
        return b'{"id":%d,%b}' % (command.id, result)

    def subscribe(self, client: Client, asked: dict[str, Any]) -> bytes:
        channel = self.channels.setdefault(asked["channel"], Channel())
        client.channels.add(asked["channel"])
        channel.subscribers[client.sock.fileno()] = client
        missed = [body for offset, body in channel.kept if offset > asked.get("offset", channel.offset)]
        recovered = b"true" if asked.get("recover") else b"false"
        return b'{"recoverable":true,"recovered":%b,"epoch":"e","publications":[%b]}' % (
            recovered, b",".join(missed),
        )  # fmt: skip

    def publish(self, publish: Publish) -> None:
        channel = self.channels[publish.channel]
        self.published += 1
        told = channel.publish(publish.channel, bytes(publish.data))
        subscribers = list(channel.subscribers.values())
        # The clients that are compared take turns at being served first.
        for client in subscribers if channel.offset % 2 else reversed(subscribers):
            self.write(client, told)

    def write(self, client: Client, data: bytes) -> None:
        """Write data to a client, after what could not be written before."""
        if client.unwritten:
            client.unwritten += data
            data = bytes(client.unwritten)
        try:
            written = client.sock.send(data) if data else 0
        except BlockingIOError, ssl.SSLWantWriteError:
            written = 0
        except OSError:
            return  # the next read finds the end
        had_rest, client.unwritten = bool(client.unwritten), bytearray(data[written:])
        if len(client.unwritten) > UNWRITTEN_BYTES_MAX:
            self.drop(client)
        elif bool(client.unwritten) != had_rest:
            wanted = select.EPOLLIN | (select.EPOLLOUT if client.unwritten else 0)
            self.epoll.modify(client.sock, wanted)

    def drop(self, client: Client) -> None:
        if self.clients.pop(client.sock.fileno(), None) is None:
            return
        for name in client.channels:
            self.channels[name].subscribers.pop(client.sock.fileno(), None)
        if client.unwritten:
            client.sock.setblocking(False)
        client.sock.close()

    def flood(self, asked: dict[str, list[str]]) -> dict[str, int]:
        self.flood_until = time.monotonic() + float(asked["seconds"][0])
        return {}

    def write_flood(self) -> None:
        if time.monotonic() > self.flood_until:
            self.flood_until = 0.0
            return
        start = self.flooded
        told = b"".join(flood_frame(start + number) for number in range(FLOOD_FRAMES))
        for client in [one for one in self.clients.values() if one.name == "canary" and one.channels]:
            if not client.unwritten:
                self.write(client, told)
                self.flooded += FLOOD_FRAMES


def flood_frame(number: int) -> bytes:
    body = b'{"version":1,"fleet":"%b","seq":%d,"period_ms":1000,"due_ns":"0","traceparent":"","digest":""}'
    heartbeat = body % (FLOOD_FLEET.encode(), number)
    data = b'{"id":"flood.other.%d","text":"%b","silent":true,"canary":%b}' % (number, b"x" * 400, heartbeat)
    return frame(b'{"push":{"channel":"canary:heartbeats","pub":{"data":%b,"offset":1}}}' % data)


def frame(payload: bytes, opcode: int = TEXT) -> bytes:
    size = len(payload)
    if size < 126:
        return bytes((0x80 | opcode, size)) + payload
    if size < 65536:
        return bytes((0x80 | opcode, 126)) + size.to_bytes(2) + payload
    return bytes((0x80 | opcode, 127)) + size.to_bytes(8) + payload


def frames_in(received: bytearray) -> Iterator[tuple[int, bytes]]:
    """Remove the complete frames of a client from `received` and yield opcode and payload of each."""
    while len(received) >= 6:
        size, start = received[1] & 127, 2
        if size >= 126:
            start = 4 if size == 126 else 10
            size = int.from_bytes(received[2:start])
        if len(received) < start + 4 + size:
            return
        mask, payload = received[start : start + 4], received[start + 4 : start + 4 + size]
        opcode = received[0] & 15
        del received[: start + 4 + size]
        key = bytes(mask) * (size // 4 + 1)
        yield opcode, (int.from_bytes(payload) ^ int.from_bytes(key[:size])).to_bytes(size)


@contextmanager
def fast_chat_running(*hosts: str, certificates: Path | None = None) -> Iterator[list[str]]:
    """Run a server in a process of its own, and yield its address on each of these hosts.

    With a folder of `certificates`, it also serves TLS.
    """
    tls = [] if certificates is None else ["--certificates", str(certificates)]
    words = [sys.executable, "-m", "tests.support.fast_chat", *tls, *hosts]
    with subprocess.Popen(
        words, cwd=ROOT, text=True, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as server:
        assert server.stdin is not None
        assert server.stdout is not None
        try:
            assert server.stdout.readline() == "ready\n", "no server; another one may have the address"
            yield [f"http://{host}:{PORT}" for host in hosts]
        finally:
            server.stdin.close()


if __name__ == "__main__":
    has_tls = sys.argv[1] == "--certificates"
    chat = Server(sys.argv[3:], Path(sys.argv[2])) if has_tls else Server(sys.argv[1:])
    print("ready", flush=True)
    chat.run()

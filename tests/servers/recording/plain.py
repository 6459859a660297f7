"""Users of a chat that share no code with canary. They show what is true during a night."""

import asyncio
import json
import time
from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager, suppress
from itertools import count, cycle
from random import Random

import httpx
import jwt
from websockets.asyncio.client import ClientConnection, connect
from websockets.exceptions import WebSocketException

from tests.judge.nights.recording import PlainTest
from tests.servers import centrifugo

PATIENCE_S = 5.0
SILENCE_S = 45.0
"""Socket.IO's client gives up a silent connection after the default `pingInterval` plus `pingTimeout`."""
WINDOW_S = 20
FAILURES = (OSError, WebSocketException, httpx.HTTPError)


class PlainClients(ABC):
    """One user stays connected to each of `nodes`, and sends. Visitors connect and read through `doors`."""

    def __init__(self, nodes: Sequence[str], doors: Sequence[str], secret: str) -> None:
        self.tests: list[PlainTest] = []
        self._nodes, self._doors = nodes, doors
        self._token = self._log_in(secret)
        self._sockets: dict[str, ClientConnection] = {}
        self._frames = defaultdict[tuple[str, int], asyncio.Queue](asyncio.Queue)
        """By `answer` or the receiver's node, and by the number of the message."""
        self._is_ending = False

    @contextmanager
    def running(self) -> Iterator[None]:
        with ThreadPoolExecutor() as threads:
            done = threads.submit(asyncio.run, self._run())
            try:
                yield
            finally:
                self._is_ending = True
                done.result()

    async def _run(self) -> None:
        headers = {"Authorization": f"Bearer {self._token}", "Connection": "close"}
        async with httpx.AsyncClient(headers=headers, trust_env=False) as http, asyncio.TaskGroup() as tasks:
            users = [tasks.create_task(self._stay(node)) for node in self._nodes]
            for number, node, door in zip(count(2), cycle(self._nodes), cycle(self._doors)):
                if self._is_ending:
                    break
                tasks.create_task(self._send(node, number))
                # In a fixed order, round robin could give all visits to the same nodes.
                visits = [("connect", self._visit(door)), ("history", self._read(http, door))]
                for activity, visit in Random(number).sample(visits, 2):
                    tasks.create_task(self._test(activity, visit))
                    await asyncio.sleep(0.25)
            await asyncio.sleep(PATIENCE_S)
            for user in users:
                user.cancel()

    async def _test(self, activity: str, step: Awaitable[object]) -> bool:
        test = PlainTest(activity, time.time(), has_worked=False)
        with suppress(*FAILURES):
            test.has_worked = bool(await asyncio.wait_for(step, PATIENCE_S))
        self.tests.append(test)
        return test.has_worked

    async def _stay(self, node: str) -> None:
        while True:
            with suppress(*FAILURES):
                async with self._session(node) as socket:
                    self._sockets[node] = socket
                    while True:
                        await self._take(node, await asyncio.wait_for(socket.recv(), SILENCE_S))
            self._sockets.pop(node, None)
            await asyncio.sleep(1)

    async def _send(self, node: str, number: int) -> None:
        async def confirmed() -> bool:
            await sockets[node].send(self._message(number))
            return await self._frames["answer", number].get()

        sockets = dict(self._sockets)
        if node in sockets and await self._test("send", confirmed()):
            await asyncio.gather(*(self._test("receive", self._frames[one, number].get()) for one in sockets))

    async def _visit(self, door: str) -> bool:
        async with self._session(door):
            return True

    @abstractmethod
    def _log_in(self, secret: str) -> str:
        """Return a token."""

    @abstractmethod
    def _session(self, url: str) -> AbstractAsyncContextManager[ClientConnection]:
        """Connect, log in and join the room."""

    @abstractmethod
    def _message(self, number: int) -> str:
        """Return the frame that sends a message."""

    @abstractmethod
    async def _take(self, node: str, frame: str) -> None:
        """Answer a ping, or put a result into `_frames`."""

    @abstractmethod
    async def _read(self, http: httpx.AsyncClient, door: str) -> bool: ...


class SocketIoClients(PlainClients):
    """Users of `examples/socketio/`."""

    def _log_in(self, secret: str) -> str:
        login = {"user": "plain", "password": secret}
        return httpx.post(f"{self._nodes[0]}/api/login", json=login, trust_env=False).json()["token"]

    @asynccontextmanager
    async def _session(self, url: str) -> AsyncIterator[ClientConnection]:
        url = f"ws{url.removeprefix('http')}/socket.io/?EIO=4&transport=websocket"
        async with connect(url, proxy=None, ping_interval=None, close_timeout=0) as socket:
            login = "40" + json.dumps({"token": self._token})
            for frame, answer in (login, "40"), ('421["join","plain"]', "431"):
                await socket.send(frame)
                while not (await socket.recv()).startswith(answer):
                    pass
            yield socket

    def _message(self, number: int) -> str:
        return f"42{number}" + json.dumps(["message", {"room": "plain", "text": str(number)}])

    async def _take(self, node: str, frame: str) -> None:
        head, bracket, rest = frame.partition("[")
        if head == "2":
            await self._sockets[node].send("3")
        elif head == "42":
            self._frames[node, int(json.loads(bracket + rest)[1]["text"])].put_nowait(True)
        elif head.startswith("43"):
            self._frames["answer", int(head[2:])].put_nowait(json.loads(bracket + rest)[0]["ok"])

    async def _read(self, http: httpx.AsyncClient, door: str) -> bool:
        return (await http.get(f"{door}/api/rooms/plain/messages?limit=1")).is_success


class CentrifugoClients(PlainClients):
    """They speak Centrifugo's JSON protocol, in which a frame has one or more lines."""

    CHANNEL = f"{centrifugo.NAMESPACE}:plain"

    def _log_in(self, secret: str) -> str:
        return jwt.encode(
            {"sub": "plain", "aud": centrifugo.AUDIENCE, "iss": centrifugo.ISSUER},
            jwt.Key.from_secret(secret),
        )

    @asynccontextmanager
    async def _session(self, url: str) -> AsyncIterator[ClientConnection]:
        url = f"ws{url.removeprefix('http')}/connection/websocket"
        async with connect(url, proxy=None, ping_interval=None, close_timeout=0) as socket:
            await self._call(socket, connect={"token": self._token})
            await self._call(socket, subscribe={"channel": self.CHANNEL})
            yield socket

    async def _call(self, socket: ClientConnection, **command: object) -> None:
        await socket.send(json.dumps({"id": 1, **command}))
        while True:
            for reply in map(json.loads, (await socket.recv()).splitlines()):
                if "error" in reply:
                    raise ConnectionError(reply["error"])
                if reply.get("id") == 1:
                    return

    def _message(self, number: int) -> str:
        return json.dumps({"id": number, "publish": {"channel": self.CHANNEL, "data": number}})

    async def _take(self, node: str, frame: str) -> None:
        for reply in map(json.loads, frame.splitlines()):
            if not reply:
                await self._sockets[node].send("{}")
            elif "id" in reply:
                self._frames["answer", reply["id"]].put_nowait("error" not in reply)
            elif "pub" in reply["push"]:
                self._frames[node, reply["push"]["pub"]["data"]].put_nowait(True)
            else:  # the server has ended the subscription
                raise ConnectionError(reply["push"])

    async def _read(self, http: httpx.AsyncClient, door: str) -> bool:
        async with self._session(door) as socket:
            await self._call(socket, history={"channel": self.CHANNEL, "limit": 1})
        return True


def truth(tests: Sequence[PlainTest], from_wall: float) -> Iterator[tuple[float, str]]:
    """Yield notes with the first and the last failure of each activity, and its counts in each window."""
    windows, failed_walls = defaultdict(list), defaultdict(list)
    for test in tests:
        windows[(test.wall - from_wall) // WINDOW_S + 1, test.activity].append(test.has_worked)
        if not test.has_worked:
            failed_walls[test.activity].append(test.wall)
    for (number, activity), results in windows.items():
        if failed := results.count(False):
            yield (
                from_wall + number * WINDOW_S,
                f"   plain {activity}: {failed} of {len(results)} have failed",
            )
    for activity, walls in failed_walls.items():
        yield min(walls), f"   plain {activity}: first failure"
        yield max(walls), f"   plain {activity}: last failure"

"""A Centrifugo server for tests."""

import json

import trio
import trio.testing
from websockets.frames import Opcode
from websockets.http11 import Request
from websockets.server import ServerProtocol

RESULTS = {
    "connect": {"client": "c-1", "version": "6.9.1 OSS", "ping": 25, "pong": True},
    "subscribe": {"recoverable": True, "epoch": "e"},
    "unsubscribe": {},
    "publish": {},
    "history": {"epoch": "e"},
}


class Server:
    """The server's end of every websocket.

    `results` has the answer to each command: a result, an error or a function.
    """

    def __init__(self) -> None:
        self.results = dict(RESULTS)
        self.commands: list[dict] = []
        self.pongs = 0
        self.open_connections = 0
        self._protocol: ServerProtocol | None = None
        self._stream: trio.abc.HalfCloseableStream | None = None
        self._subscribed: set[tuple[ServerProtocol, str]] = set()

    async def serve(self, stream: trio.abc.HalfCloseableStream) -> None:
        protocol = ServerProtocol()
        self.open_connections += 1
        async for data in stream:
            self._protocol, self._stream = protocol, stream
            protocol.receive_data(data)
            for event in protocol.events_received():
                if isinstance(event, Request):
                    protocol.send_response(protocol.accept(event))
                elif event.opcode is Opcode.TEXT:
                    for line in event.data.splitlines():
                        self._hear(json.loads(line))
            await self._flush()
        self.open_connections -= 1

    def _hear(self, command: dict) -> None:
        if not command:
            self.pongs += 1
            return
        self.commands.append(command)
        [name] = command.keys() - {"id"}
        result = self.results[name]
        if name in ("subscribe", "unsubscribe"):
            place = self._protocol, command[name]["channel"]
            if name == "subscribe" and place in self._subscribed:
                result = error(105)  # already subscribed
            (self._subscribed.add if name == "subscribe" else self._subscribed.discard)(place)
        if callable(result):
            result = result(command[name])
        if result is not None:
            reply = result if "error" in result else {name: result}
            self._protocol.send_text(json.dumps({"id": command["id"], **reply}).encode())

    async def say(self, *lines: object) -> None:
        """Send these lines in one frame, and wait until the client has handled them."""
        texts = [line if isinstance(line, str) else json.dumps(line) for line in lines]
        self._protocol.send_text("\n".join(texts).encode())
        await self._flush()
        await trio.testing.wait_all_tasks_blocked()

    async def close(self, code: int) -> None:
        self._protocol.send_close(code, "because")
        await self._flush()

    async def _flush(self) -> None:
        for data in self._protocol.data_to_send():
            await (self._stream.send_all(data) if data else self._stream.send_eof())

    def asked(self, name: str) -> list[dict]:
        return [command[name] for command in self.commands if name in command]


def error(code: int) -> dict:
    return {"error": {"code": code, "message": "because"}}

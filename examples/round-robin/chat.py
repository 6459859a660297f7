"""One node of an ordinary chat: a login, a POST to send, a websocket to receive, a history, and an assistant.

The nodes share messages through NATS, and store them in one SQLite file. `start.py` sets the environment
variables, and `README.md` lists the faults.
"""

import asyncio
import json
import os
import sqlite3
import time
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from hmac import compare_digest
from pathlib import Path
from typing import Any

import jwt
import nats
from nats.aio.msg import Msg
from starlette.applications import Starlette
from starlette.background import BackgroundTask
from starlette.exceptions import HTTPException
from starlette.requests import HTTPConnection, Request
from starlette.responses import JSONResponse
from starlette.routing import Route, WebSocketRoute
from starlette.websockets import WebSocket, WebSocketDisconnect

NODE, BUILD = os.environ["NODE"], os.environ.get("BUILD", "1.0")
NAMES = {"X-Node": NODE, "X-Build": BUILD}
"""The headers of every answer, also of errors and of the websocket's handshake."""
DATA = Path(os.environ["DATA"])
PASSWORD, TOKEN_KEY = os.environ["CHAT_PASSWORD"], os.environ["TOKEN_KEY"]
TOKEN_S, PAGE_MAX = 900, 100

bus = nats.NATS()
store = sqlite3.connect(DATA / "chat.sqlite", isolation_level=None, timeout=30)
members = defaultdict[str, set[WebSocket]](set)
"""The websockets of this node, by room."""


def has_fault(name: str) -> bool:
    return (DATA / f"{NODE}.{name}").exists()


def answer(body: Any, status: int = 200) -> JSONResponse:
    return JSONResponse(body, status, NAMES)


def user_of(connection: HTTPConnection) -> str:
    header = connection.headers.get("Authorization", "").removeprefix("Bearer ")
    try:
        return jwt.decode(header or connection.query_params.get("token", ""), jwt.Key.from_secret(TOKEN_KEY))[
            "sub"
        ]
    except jwt.PyJWTError as error:
        raise HTTPException(401, str(error), NAMES) from None


async def publish(room: str, event: dict[str, Any]) -> None:
    """Send an event to the members of a room, on all nodes."""
    await bus.publish("events", json.dumps({"room": room, **event}).encode())


async def deliver(published: Msg) -> None:
    event = json.loads(published.data)
    for websocket in [] if has_fault("deaf") else list(members[event["room"]]):
        with suppress(WebSocketDisconnect, RuntimeError):  # it has just closed
            await websocket.send_json(event)


async def log_in(request: Request) -> JSONResponse:
    form = await request.json()
    if not compare_digest(form["password"].encode(), PASSWORD.encode()):
        return answer({"error": "wrong password"}, 401)
    return answer(
        {
            "token": jwt.encode(
                {"sub": form["user"], "exp": int(time.time()) + TOKEN_S}, jwt.Key.from_secret(TOKEN_KEY)
            )
        }
    )


async def send(request: Request) -> JSONResponse:
    user, room, text = user_of(request), request.path_params["room"], (await request.json())["text"]
    if has_fault("fails"):
        return answer({"error": "internal error"}, 500)
    if has_fault("hangs"):
        await asyncio.sleep(60)
    if has_fault("cuts"):
        text = text[:1000]
    row = store.execute("INSERT INTO messages (room, user, text) VALUES (?, ?, ?)", (room, user, text))
    message = {"id": row.lastrowid, "user": user, "text": text}
    await publish(room, {"type": "message", "message": message})
    response = answer(message, 201)
    if text.startswith("@assistant"):
        response.background = BackgroundTask(reply, room, row.lastrowid)
    return response


async def reply(room: str, question: int | None) -> None:
    """Send the assistant's one reply, word by word."""
    words = ("Something went wrong." if has_fault("errs") else "The capital of France is Paris.").split()
    await asyncio.sleep(4 if has_fault("dawdles") else 0.3)
    for number, word in enumerate(words):
        if has_fault("stops") and number == 3:
            return
        if not (has_fault("skips") and number == 2):
            await publish(room, {"type": "delta", "reply_to": question, "seq": number, "delta": f"{word} "})
        await asyncio.sleep(0.1)
    await publish(room, {"type": "done", "reply_to": question, "chunks": len(words)})


async def history(request: Request) -> JSONResponse:
    user_of(request)
    limit = min(int(request.query_params.get("limit", PAGE_MAX)), PAGE_MAX)
    query = "SELECT id, user, text FROM messages WHERE room = ? ORDER BY id DESC LIMIT ?"
    rows = store.execute(query, (request.path_params["room"], limit))
    return answer({"messages": [{"id": number, "user": user, "text": text} for number, user, text in rows]})


async def listen(websocket: WebSocket) -> None:
    user = user_of(websocket)
    await websocket.accept(headers=[(name.lower().encode(), value.encode()) for name, value in NAMES.items()])
    try:
        await websocket.send_json({"type": "hello", "user": user, "node": NODE, "build": BUILD})
        async for frame in websocket.iter_json():
            if frame["type"] == "join":
                members[frame["room"]].add(websocket)
                await websocket.send_json({"type": "joined", "room": frame["room"]})
    except WebSocketDisconnect:
        pass
    finally:
        for room in members.values():
            room.discard(websocket)


async def crashed(request: Request, error: Exception) -> JSONResponse:
    return answer({"error": "internal error"}, 500)


@asynccontextmanager
async def lifespan(app: Starlette) -> AsyncIterator[None]:
    store.execute("PRAGMA synchronous = OFF")
    store.execute("CREATE TABLE IF NOT EXISTS messages (id INTEGER PRIMARY KEY, room, user, text)")
    await bus.connect(os.environ["NATS_URL"])
    await bus.subscribe("events", cb=deliver)
    yield
    await bus.close()


app = Starlette(
    routes=[
        Route("/api/login", log_in, methods=["POST"]),
        Route("/api/rooms/{room}/messages", send, methods=["POST"]),
        Route("/api/rooms/{room}/messages", history),
        WebSocketRoute("/ws", listen),
    ],
    exception_handlers={500: crashed},
    lifespan=lifespan,
)

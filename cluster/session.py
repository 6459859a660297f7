"""The websocket session of one client: handshake, hello, pings, events and close."""

import asyncio
import json
import time
from typing import Any

from starlette.responses import JSONResponse
from starlette.websockets import WebSocket, WebSocketDisconnect

from cluster.hub import Socket, frame
from cluster.node import Node, NodeState
from cluster.protocol import ApiError, json_object, section, user_in

# Stream closes a refused connection with 1000 (normal closure) after sending the error. SDKs react to the
# error.
CLOSE_REFUSED = 1000
# A client that does not read may not read the close frame either. Its connection is dropped after this time.
CLOSE_TIMEOUT_S = 1.0


async def connect(websocket: WebSocket, node: Node) -> None:
    """Serve the websocket of one client from the handshake until it closes."""
    if node.state is not NodeState.READY:
        # The refusal is sent before the handshake, so that the client receives status 503 and reconnects.
        await websocket.send_denial_response(JSONResponse({"state": node.state}, 503))
        return
    began_wall = time.time()
    await websocket.accept()
    try:
        user, details = _identify(websocket, node)
        node.build.before_connect()
        own = await node.upsert_user(user, details)
    except ApiError as error:
        node.log_refusal("Connect", error, began_wall)
        await _refuse(websocket, node, error)
        return
    if node.state is not NodeState.READY:
        # The drain began while the user was being stored, and it closed only the websockets that existed
        # then.
        await _close(websocket, node.build.close_code)
        return
    socket = node.hub.attach(node.new_connection_id(), user)
    node.log_socket("connect", socket)
    hello = {
        **node.health_check(),
        "connection_id": socket.connection,
        "me": _own_user(own, node.view.unread_fields(user)),
    }
    node.build.send(socket, frame(hello))
    if node.build.session_max_s is not None:
        asyncio.get_running_loop().call_later(node.build.session_max_s, socket.close, node.build.close_code)
    try:
        if node.hub.connections_of(user) == 1:
            await node.announce_presence(user, online=True)
        await _serve(websocket, node, socket)
    finally:
        node.hub.detach(socket)
        node.log_socket("close", socket)
        if node.hub.connections_of(user) == 0:
            await node.announce_presence(user, online=False)


def _identify(websocket: WebSocket, node: Node) -> tuple[str, dict[str, Any]]:
    """Return the user id and the user details of a connecting client.

    Raises ApiError if the token is invalid or belongs to another user, or if the request names no user.
    """
    query = websocket.query_params
    token = query.get("authorization") or websocket.headers.get("authorization")
    caller = node.authenticate(query.get("api_key"), token)
    request = json_object(query.get("json", ""))
    details = section(request, "user_details")
    user = details.get("id") or user_in(request)
    if not isinstance(user, str) or not user:
        raise ApiError(400, 4, "json names no user: neither user_details.id nor user_id")
    if not caller.is_server and caller.user != user:
        raise ApiError(401, 5, f"the token is for {caller.user!r}, not for {user!r}")
    return user, details


async def _refuse(websocket: WebSocket, node: Node, error: ApiError) -> None:
    """Send the error as a `connection.error` event, and close the websocket."""
    event = {
        "type": "connection.error",
        "created_at": node.health_check()["created_at"],
        "connection_id": "",
        "error": error.body("Connect"),
    }
    await websocket.send_text(json.dumps(event))
    await websocket.close(CLOSE_REFUSED)


def _own_user(user: dict[str, Any], unread: dict[str, Any]) -> dict[str, Any]:
    # Without the two lists of mutes, the JavaScript SDK throws on the first message of another user.
    """Return the `me` object of the hello: the user's document and the fields that SDKs expect."""
    return {
        **user,
        "online": True,
        "banned": False,
        "invisible": False,
        "devices": [],
        "mutes": [],
        "channel_mutes": [],
        **unread,
        "unread_threads": 0,
    }


async def _serve(websocket: WebSocket, node: Node, socket: Socket) -> None:
    """Read from and write to a websocket until the client leaves or the node closes it."""
    reading = asyncio.create_task(_read(websocket, node, socket))
    writing = asyncio.create_task(_write(websocket, node, socket))
    try:
        ends: set[asyncio.Future[Any]] = {reading, writing, socket.closing}
        done, _ = await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
    finally:
        reading.cancel()
        writing.cancel()
        await asyncio.gather(reading, writing, return_exceptions=True)
    for end in done:
        # Raises an exception of the task, if it has one: a bug must not look like a client that left.
        end.result()
    if socket.closing.done():
        await _close(websocket, socket.closing.result())


async def _read(websocket: WebSocket, node: Node, socket: Socket) -> None:
    """Answer each ping of the client with a health check, until the client is gone.

    Clients send nothing but pings.
    """
    try:
        while True:
            await websocket.receive_text()
            node.build.send(socket, frame({**node.health_check(), "connection_id": socket.connection}))
    except WebSocketDisconnect, KeyError:
        # A binary frame raises KeyError. No client of this protocol sends one.
        return


async def _write(websocket: WebSocket, node: Node, socket: Socket) -> None:
    """Send queued frames to the client, and log each message in the delivery log once it is written."""
    try:
        while True:
            outgoing = await socket.outbound.get()
            await websocket.send_text(outgoing.text)
            if outgoing.message_id is not None:
                node.log_socket("hand", socket, message=outgoing.message_id, type=outgoing.type)
            socket.outbound.task_done()
    except WebSocketDisconnect:
        return


async def _close(websocket: WebSocket, code: int) -> None:
    """Close the websocket with `code`, waiting at most CLOSE_TIMEOUT_S for the client."""
    try:
        async with asyncio.timeout(CLOSE_TIMEOUT_S):
            await websocket.close(code)
    except TimeoutError, WebSocketDisconnect, RuntimeError:
        # The client is gone (Starlette raises RuntimeError then) or does not read. The server drops the
        # connection.
        return

"""The process of one chat node: its web server, its signals and its shutdown.

SIGTERM drains the node and ends the process. The kernel kills the process if the process that started it
dies.
"""

import asyncio
import signal
import socket
from collections.abc import Iterator
from contextlib import contextmanager

import uvicorn
from starlette.routing import WebSocketRoute
from starlette.websockets import WebSocket
from uvicorn.protocols.websockets.websockets_sansio_impl import WebSocketsSansIOProtocol

from cluster import rest, session, version2
from cluster.node import Node, NodeSettings
from cluster.spans import Spans

# After the drain, only clients that do not read can delay the shutdown.
CLOSE_TIMEOUT_S = 1
# By default, Linux buffers megabytes for a client that does not read, and all of them would count as
# delivered. This buffer holds some fifty messages. What exceeds it waits in the bounded queue of the
# websocket.
SEND_BUFFER_BYTES = 65536
# Interval of the websocket protocol's own pings, by which the server detects clients that are gone.
PING_EVERY_S = 20.0
# How long an idle HTTP connection stays open, as at Stream's load balancer: see `client.go` of
# GetStream/stream-chat-go. Its SDKs rely on that.
IDLE_S = 60


class NodeServer(uvicorn.Server):
    """A uvicorn server that installs no signal handlers.

    The node handles signals itself, because it must be drained before the server shuts down.
    """

    @contextmanager
    def capture_signals(self) -> Iterator[None]:
        yield


class NoPongProtocol(WebSocketsSansIOProtocol):
    """A websocket protocol that never answers a ping, as if the peer were gone."""

    def handle_ping(self) -> None:
        return


def run(settings: NodeSettings) -> None:
    """Run one node until SIGTERM. Raises the exception that prevented it from starting."""
    asyncio.run(_run(settings))


async def _run(settings: NodeSettings) -> None:
    stop_requested = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop_requested.set)
    node = Node(settings, _spans(settings))
    server = NodeServer(_server_config(node))
    serving = asyncio.create_task(server.serve(sockets=[listen(settings.host, settings.port)]))
    stopping = asyncio.create_task(stop_requested.wait())
    starting = asyncio.create_task(node.start())
    await asyncio.wait({starting, stopping, serving}, return_when=asyncio.FIRST_COMPLETED)
    if starting.done():
        starting.result()
        await asyncio.wait({stopping, serving}, return_when=asyncio.FIRST_COMPLETED)
        await node.drain()
    starting.cancel()
    server.should_exit = True
    await serving
    await node.close()


def listen(host: str, port: int) -> socket.socket:
    """Return a listening socket whose connections have a small send buffer.

    Raises OSError if the address is in use.
    """
    # The protocol must be given: asyncio disables Nagle's algorithm only for sockets that are declared as
    # TCP. With the algorithm enabled, every second answer is delayed by 40 ms.
    listener = socket.socket(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SEND_BUFFER_BYTES)
    listener.bind((host, port))
    return listener


def _spans(settings: NodeSettings) -> Spans | None:
    if settings.otlp is None:
        return None
    # The OpenTelemetry SDK takes a third of a second to import, so only nodes that export spans import it.
    from cluster.otlp import OtlpSpans

    return OtlpSpans(settings.otlp, settings.region, settings.name, settings.build)


def _server_config(node: Node) -> uvicorn.Config:
    async def connect(websocket: WebSocket) -> None:
        await session.connect(websocket, node)

    settings, is_answering = node.settings, node.build.answers_pings
    return uvicorn.Config(
        rest.application(node, (*rest.ENDPOINTS, *version2.ENDPOINTS), WebSocketRoute("/connect", connect)),
        http="httptools",
        ws=WebSocketsSansIOProtocol if is_answering else NoPongProtocol,
        ws_ping_interval=PING_EVERY_S if is_answering else None,
        timeout_keep_alive=IDLE_S,
        lifespan="off",
        log_config=None,
        access_log=False,
        server_header=False,
        headers=[("x-chat-node", settings.name), ("x-chat-build", settings.build)],
        timeout_graceful_shutdown=CLOSE_TIMEOUT_S,
    )

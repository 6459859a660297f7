"""A forward proxy on loopback for tests, and a TLS terminator for a server without TLS."""

import re
import ssl
from base64 import b64encode
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from queue import Queue
from threading import Thread
from urllib.parse import urlsplit

import trio

from tests.support.proving import HANG_S


class ForwardProxy:
    """A forward proxy for CONNECT and for plain HTTP requests with a whole URL.

    It has addresses of its own for the host names in `hosts`, so that only its clients reach them.
    `credentials` is the `user:password` that it demands. With `tls` clients connect to it by TLS.
    """

    def __init__(
        self, hosts: Mapping[str, str] | None = None, credentials: str = "", tls: ssl.SSLContext | None = None
    ) -> None:
        self.hosts = hosts or {}
        self.credentials = credentials
        self.tls = tls
        self.answer = b""
        """If set, the proxy gives this answer to every request."""
        self.asked: list[str] = []
        """The targets of all requests: `chat.example:443`."""
        self.port = 0

    @property
    def url(self) -> str:
        return f"{'https' if self.tls else 'http'}://127.0.0.1:{self.port}"

    async def serve(self, task_status: trio.TaskStatus = trio.TASK_STATUS_IGNORED) -> None:
        """Accept connections until cancelled. The port stays the same if it is called again."""
        (listener,) = await trio.open_tcp_listeners(self.port, host="127.0.0.1")
        self.port = listener.socket.getsockname()[1]
        await trio.serve_listeners(self._serve_client, [listener], task_status=task_status)

    async def _serve_client(self, stream: trio.SocketStream) -> None:
        client: trio.abc.Stream = stream
        if self.tls is not None:
            client = trio.SSLStream(stream, self.tls, server_side=True, https_compatible=True)
        try:
            await self._forward(client)
        except* trio.BrokenResourceError, trio.ClosedResourceError:
            pass  # a client that rejects the certificate, or a host that broke the connection
        finally:
            await trio.aclose_forcefully(client)

    async def _forward(self, client: trio.abc.Stream) -> None:
        head = b""
        while not head.endswith(b"\r\n\r\n"):
            if not (byte := await client.receive_some(1)):
                return
            head += byte
        method, target, _ = head.decode("latin-1").split(" ", 2)
        parts = urlsplit(f"//{target}" if method == "CONNECT" else target)
        host, port = parts.hostname or "", parts.port or 80
        self.asked.append(f"{host}:{port}")
        if refusal := self._refusal(head):
            await client.send_all(refusal)
            return
        try:
            server = await trio.open_tcp_stream(self.hosts.get(host, host), port)
        except OSError:
            await client.send_all(b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\n\r\n")
            return
        async with server:
            if method == "CONNECT":
                await client.send_all(b"HTTP/1.1 200 Connection established\r\n\r\n")
            else:
                await server.send_all(re.sub(rb"^(\w+) http://[^/ ]+", rb"\1 ", head, count=1))
            await _join(client, server)

    def _refusal(self, head: bytes) -> bytes:
        given = f"proxy-authorization: basic {b64encode(self.credentials.encode()).decode()}\r\n"
        if self.credentials and given.lower() not in head.decode("latin-1").lower():
            return b"HTTP/1.1 407 Proxy Authentication Required\r\nContent-Length: 0\r\n\r\n"
        return self.answer


class TlsEnd:
    """Accepts TLS connections and forwards them to a port of 127.0.0.1, or of `host`, without TLS."""

    def __init__(self, tls: ssl.SSLContext, to_port: int, host: str = "127.0.0.1") -> None:
        self.port = 0
        self._tls = tls
        self._to = host, to_port

    async def serve(self, task_status: trio.TaskStatus = trio.TASK_STATUS_IGNORED) -> None:
        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        self.port = listener.socket.getsockname()[1]
        await trio.serve_listeners(self._serve_client, [listener], task_status=task_status)

    async def _serve_client(self, stream: trio.SocketStream) -> None:
        client = trio.SSLStream(stream, self._tls, server_side=True, https_compatible=True)
        try:
            await client.do_handshake()
            async with await trio.open_tcp_stream(*self._to) as server:
                await _join(client, server)
        except* OSError, trio.BrokenResourceError, trio.ClosedResourceError:
            pass  # a client that rejects the certificate, or a server that is down
        finally:
            await trio.aclose_forcefully(client)


@contextmanager
def serving(*servers: ForwardProxy | TlsEnd) -> Iterator[None]:
    """Run these in a thread of its own during the block, for tests of processes."""
    started: Queue = Queue()

    async def run() -> None:
        async with trio.open_nursery() as nursery:
            for server in servers:
                await nursery.start(server.serve)
            started.put((trio.lowlevel.current_trio_token(), nursery.cancel_scope))

    thread = Thread(target=trio.run, args=(run,))
    thread.start()
    token, scope = started.get(timeout=HANG_S)
    try:
        yield
    finally:
        token.run_sync_soon(scope.cancel)
        thread.join()


async def _join(client: trio.abc.Stream, server: trio.abc.Stream) -> None:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_relay, client, server, nursery.cancel_scope)
        nursery.start_soon(_relay, server, client, nursery.cancel_scope)


async def _relay(source: trio.abc.Stream, sink: trio.abc.Stream, until: trio.CancelScope) -> None:
    while data := await source.receive_some():
        await sink.send_all(data)
    until.cancel()

"""A small HTTP server that receives alerts. It can reject requests, hang, stop and restart, and use TLS."""

import json
import socket
import ssl
import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import cache
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import trustme

from tests.support.proving import HANG_S

HANG = 599
"""As the status of an answer: send nothing until the receiver ends."""

BREAK_OFF = 598
"""As the status of an answer: close the connection in the middle of the headers."""


@dataclass(frozen=True)
class Request:
    method: str
    path: str
    headers: Mapping[str, str]
    body: bytes
    at: float
    """Time of the request on the monotonic clock."""
    status: int
    wall: float = field(default_factory=time.time)

    @property
    def json(self) -> Any:
        return json.loads(self.body)


@cache
def loopback_tls() -> tuple[trustme.CA, ssl.SSLContext]:
    """Return an authority that no client trusts by default, and the settings of a server with its certificate
    for 127.0.0.1.
    """
    authority, tls = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(tls)
    return authority, tls


def stop_serving(server: ThreadingHTTPServer) -> None:
    """End `serve_forever` at once, and close the port."""
    server.socket.shutdown(socket.SHUT_RDWR)  # wakes the server, which otherwise checks twice a second
    server.shutdown()
    server.server_close()


class Receiver:
    """HTTP server that listens inside `with`. `answer(number)` is the status of each request, from 0."""

    def __init__(
        self,
        answer: Callable[[int], int] = lambda number: 200,
        headers: Mapping[str, str] | None = None,
        tls: ssl.SSLContext | None = None,
        host: str = "127.0.0.1",
    ) -> None:
        self.answer = answer
        self.headers = dict(headers or {})
        self.body = b""
        """The body of every answer. Empty: that of the request."""
        self.requests: list[Request] = []
        self.arriving: Request
        """The request for which `answer` is called."""
        self._tls, self._host = tls, host
        self._hang = threading.Event()
        self._changed = threading.Condition()
        self._port = 0

    @property
    def url(self) -> str:
        return f"{'https' if self._tls else 'http'}://{self._host}:{self._port}"

    @property
    def accepted(self) -> list[Request]:
        return [request for request in self.requests if request.status == 200]

    def __enter__(self) -> Receiver:
        self._server = ThreadingHTTPServer((self._host, self._port), self._handler())
        self._server.daemon_threads = True
        self._server.handle_error = lambda *_: (
            None
        )  # a client that does not trust the certificate closes the connection
        if self._tls:
            self._server.socket = self._tls.wrap_socket(
                self._server.socket, server_side=True, do_handshake_on_connect=False
            )
        self._port = self._server.server_port
        threading.Thread(target=self._server.serve_forever, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._hang.set()
        stop_serving(self._server)

    def wait(self, condition: Callable[[Receiver], bool], within_s: float = HANG_S) -> None:
        with self._changed:
            assert self._changed.wait_for(lambda: condition(self), within_s), self.requests

    def _handler(receiver) -> type[BaseHTTPRequestHandler]:
        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers.get("content-length", 0)))
                status = receiver._take(self.command, self.path, dict(self.headers), body)
                if status == BREAK_OFF:
                    self.wfile.write(b"HTTP/1.1 200 O")
                    self.close_connection = True
                    return
                said = receiver.body or body  # the request, secrets included, none of which may be printed
                self.send_response(status)
                for name, value in receiver.headers.items():
                    self.send_header(name, value)
                self.send_header("content-length", str(len(said)))
                self.end_headers()
                self.wfile.write(said)

            do_GET = do_PUT = do_POST

            def log_message(self, *_: object) -> None:
                pass

        return Handler

    def _take(self, method: str, path: str, headers: Mapping[str, str], body: bytes) -> int:
        with self._changed:
            lowered = {name.lower(): value for name, value in headers.items()}
            self.arriving = Request(method, path, lowered, body, time.monotonic(), 0)
            status = self.answer(len(self.requests))
            self.requests.append(replace(self.arriving, status=status))
            self._changed.notify_all()
        if status == HANG:
            self._hang.wait()
        return status

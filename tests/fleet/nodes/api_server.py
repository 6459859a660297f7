"""A small Kubernetes API server on loopback, which has the EndpointSlices of one Service."""

import json
import ssl
from base64 import urlsafe_b64encode
from contextlib import suppress
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

import pytest
import trio

from canary.fleet.nodes import kubernetes_api
from tests.drivers.https_server import new_authority

CLAIMS = urlsafe_b64encode(b'{"sub":"system:serviceaccount:monitoring:canary-eu"}').decode().rstrip("=")
TOKEN = f"head.{CLAIMS}.signature"


def pod(name: str, address: str, uid: str = "", **conditions: bool | None) -> dict:
    return {
        "addresses": [address],
        "conditions": conditions,
        "targetRef": {"kind": "Pod", "name": name, "uid": uid},
    }


def endpoint_slice(
    *endpoints: dict, name: str = "chat-abcde", family: str = "IPv4", port: int = 8000
) -> dict:
    return {
        "metadata": {"name": name},
        "addressType": family,
        "endpoints": list(endpoints) or None,
        "ports": [{"name": "http", "port": port}],
    }


class ApiServer:
    """Makes this process look like a pod in the namespace `monitoring`, whose files are in `folder`."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.folder = folder
        self.slices: list[dict] = []
        self.token = TOKEN
        self.statuses = {"list": 200, "watch": 200}
        self.list_body: bytes | None = None
        """Replaces the answer to a list."""
        self.retry_after = b"0"
        self.asked: list[tuple[str, dict[str, str]]] = []
        """The path and the query of each request."""
        self.watches: list[trio.SSLStream] = []
        self._monkeypatch = monkeypatch
        self._context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        authority = new_authority()
        authority.issue_cert("127.0.0.1").configure_cert(self._context)
        authority.cert_pem.write_to_path(folder / "ca.crt")
        (folder / "token").write_text(TOKEN)
        (folder / "namespace").write_text("monitoring")
        monkeypatch.setattr(kubernetes_api, "SERVICE_ACCOUNT", folder)

    async def serve(self, task_status: trio.TaskStatus) -> None:
        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        self._monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
        self._monkeypatch.setenv("KUBERNETES_SERVICE_PORT", str(listener.socket.getsockname()[1]))
        await trio.serve_listeners(self._answer, [listener], task_status=task_status)

    async def send_event(self, kind: str, item: dict) -> None:
        """Send an event to the newest watch, in two chunks."""
        line = json.dumps({"type": kind, "object": item}).encode() + b"\n"
        await self.send_chunk(line[:20])
        await self.send_chunk(line[20:])

    async def send_chunk(self, chunk: bytes) -> None:
        """Send a part of the newest watch's body. An empty one ends it."""
        await self.watches[-1].send_all(b"%x\r\n%b\r\n" % (len(chunk), chunk))

    async def _answer(self, plain: trio.SocketStream) -> None:
        stream = trio.SSLStream(plain, self._context, server_side=True, https_compatible=True)
        with suppress(trio.BrokenResourceError):
            if head := (await stream.receive_some()).decode():
                await self._answer_request(stream, head)
                await stream.receive_some()

    async def _answer_request(self, stream: trio.SSLStream, head: str) -> None:
        url = urlsplit(head.split()[1])
        query = dict(parse_qsl(url.query))
        self.asked.append((url.path, query))
        verb = "watch" if "watch" in query else "list"
        status = self.statuses[verb] if f"Bearer {self.token}\r\n" in head else 401
        if (verb, status) == ("watch", 200):
            await stream.send_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
            self.watches.append(stream)
            return
        answer = {"metadata": {"resourceVersion": str(len(self.asked))}, "items": self.slices}
        if status != 200:
            answer = {"kind": "Status", "code": status, "message": "not\nnow"}
        body = self.list_body or json.dumps(answer).encode()
        head = b"HTTP/1.1 %d X\r\nRetry-After: %b\r\n" % (status, self.retry_after)
        await stream.send_all(head + b"Content-Length: %d\r\n\r\n%b" % (len(body), body))

"""A local server of OpenAI's protocol for chat completions, whose one model has one reply."""

import json
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

MODEL = "geography"
WORDS = ("The", "capital", "of", "France", "is", "Paris.")
FIRST_S, PAUSE_S = 0.3, 0.1
MIDWAY = 4
"""The number of words before a fault."""


class Model(ThreadingHTTPServer):
    daemon_threads = True
    fault = ""
    """What it does midway: `ends` the stream in order, `breaks` the connection, or `hangs`."""
    questions = 0

    @property
    def url(self) -> str:
        return f"http://{self.server_name}:{self.server_port}/v1"


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Model

    def do_GET(self) -> None:
        body = json.dumps({"object": "list", "data": [{"id": MODEL, "object": "model"}]}).encode()
        self._begin("application/json")
        self._write(body)
        self._write(b"")

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.server.questions += 1
        with suppress(ConnectionError):
            self._begin("text/event-stream")
            self._stream(self.server.fault)

    def _stream(self, fault: str) -> None:
        self._chunk({"role": "assistant"})
        time.sleep(FIRST_S)
        for word in WORDS[: MIDWAY if fault else None]:
            self._chunk({"content": f"{word} "})
            time.sleep(PAUSE_S)
        if not fault:
            self._chunk({}, "stop")
            self._write(b"data: [DONE]\n\n")
        if fault == "hangs":
            time.sleep(60)
        if fault != "breaks":
            self._write(b"")

    def _begin(self, content_type: str) -> None:
        self.send_response(200)
        self.send_header("Content-Type", content_type)
        self.send_header("Transfer-Encoding", "chunked")
        self.send_header("Connection", "close")
        self.end_headers()

    def _chunk(self, delta: dict[str, str], finish_reason: str | None = None) -> None:
        choice = {"index": 0, "delta": delta, "finish_reason": finish_reason}
        chunk = {"id": "chatcmpl-1", "object": "chat.completion.chunk", "model": MODEL, "choices": [choice]}
        self._write(f"data: {json.dumps(chunk)}\n\n".encode())

    def _write(self, data: bytes) -> None:
        self.wfile.write(b"%x\r\n%b\r\n" % (len(data), data))

    def log_message(self, format: str, *args: object) -> None:
        pass


@contextmanager
def serving_model(host: str = "127.0.0.1") -> Iterator[Model]:
    with Model((host, 0), _Handler) as model:
        model.server_name = host
        threading.Thread(target=model.serve_forever, kwargs={"poll_interval": 0.05}, daemon=True).start()
        try:
            yield model
        finally:
            model.shutdown()

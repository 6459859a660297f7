"""A real Centrifugo cluster of two nodes.

History, recovery and presence are in Redis, so both nodes share them.
"""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

from tests.servers.on_redis import HTTP_PORT, NodesOnRedis
from tests.support.proving import ROOT

PROGRAM = ROOT / ".servers" / "bin" / "centrifugo"
NAMESPACE = "canary"
AUDIENCE, ISSUER = "chat", "operations"
"""The claims that the nodes demand of every token."""
PAGE = "https://app.test"
API_KEY = "the-key-of-the-server-api"
PROXY = ("127.0.23.30", 8000)
"""The address of the publish proxy of the namespace `app`."""
OF_CANARIES = {
    "history_size": 1000,
    "history_ttl": "10m",
    "force_recovery": True,
    "allow_subscribe_for_client": True,
    "allow_publish_for_subscriber": True,
    "allow_history_for_subscriber": True,
}
FOR_PROBES = (
    "presence",
    "join_leave",
    "force_push_join_leave",
    "allow_presence_for_subscriber",
    "allow_user_limited_channels",
)
"""The further settings of the namespace `probes`."""


class Centrifugo(NodesOnRedis):
    network = "127.0.23"

    def command(self, name: str) -> list[str]:
        assert PROGRAM.exists(), "there is no Centrifugo: python tools/servers.py install centrifugo"
        config = self.place / f"{name}.json"
        config.write_text(json.dumps(self._config(name)))
        return [str(PROGRAM), "--config", str(config)]

    def _config(self, name: str) -> dict[str, object]:
        return {
            "node": {"name": name},
            "http_server": {"address": self.host(name), "port": HTTP_PORT},
            "health": {"enabled": True},
            "usage_stats": {"disabled": True},
            "engine": {"type": "redis", "redis": {"address": self.redis_url(name)}},
            "client": {
                "token": {"hmac_secret_key": self.secret, "audience": AUDIENCE, "issuer": ISSUER},
                "allowed_origins": [PAGE],
            },
            "websocket": {"compression": True},
            "http_api": {"key": API_KEY},
            "channel": {
                "proxy": {"publish": {"endpoint": f"http://{PROXY[0]}:{PROXY[1]}/publish", "timeout": "4s"}},
                "namespaces": [
                    {"name": NAMESPACE, **OF_CANARIES},
                    {"name": "probes", **OF_CANARIES, **dict.fromkeys(FOR_PROBES, True)},
                    {"name": "app", "allow_subscribe_for_client": True, "publish_proxy_enabled": True},
                ],
            },
        }


@contextmanager
def publish_proxy(status: int = 200) -> Iterator[None]:
    """Run the application's publish proxy, which answers each request with this status."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            self.send_response(status)
            self.end_headers()
            self.wfile.write(b'{"result": {}}')

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(PROXY, Handler) as server:
        Thread(target=server.serve_forever).start()
        try:
            yield
        finally:
            server.shutdown()

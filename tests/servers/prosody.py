"""A real prosody: one process that keeps everything in a folder.

It is the second server on which the XMPP driver is tested.
"""

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import httpx

from tests.support.proving import wait_until

DOMAIN = "prosody.test"
ROOMS = f"conference.{DOMAIN}"
HOST, PORT = "127.0.22.21", 15280
URL = f"http://{HOST}:{PORT}/xmpp-websocket"
TCP_URL = f"xmpp://{HOST}:5222"

CONFIG = f"""
run_as_root = true
data_path = DATA
log = {{ info = LOG }}
interfaces = {{ "{HOST}" }}
c2s_ports = {{ 5222 }}
s2s_ports = {{}}
http_ports = {{ {PORT} }}
https_ports = {{}}
http_interfaces = {{ "{HOST}" }}
http_default_host = "{DOMAIN}"
modules_enabled = {{ "disco", "http", "mam", "ping", "register_ibr", "roster",
    "saslauth", "smacks", "version", "websocket" }}
modules_disabled = {{ "s2s" }}
authentication = "internal_hashed"
allow_registration = true
allow_unencrypted_plain_auth = false
c2s_require_encryption = false
consider_websocket_secure = true
default_archive_policy = true
archive_expires_after = "1d"
storage = {{ archive = "sql", muc_log = "sql" }}
sql = {{ driver = "SQLite3", database = "archive.sqlite" }}
smacks_hibernation_time = 60
VirtualHost "{DOMAIN}"
Component "{ROOMS}" "muc"
    modules_enabled = {{ "muc_mam" }}
    muc_log_by_default = true
"""


@dataclass(slots=True)
class Prosody:
    """A running server."""

    place: Path
    process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start it and wait until it accepts clients."""
        command = ["prosody", "--config", str(self.place / "prosody.cfg.lua"), "-F"]
        with (self.place / "console").open("ab") as said:
            self.process = subprocess.Popen(command, cwd=self.place, stdout=said, stderr=said)
        wait_until(self._answers)

    def kill(self) -> None:
        """Kill it with SIGKILL."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def restart(self) -> None:
        self.kill()
        self.start()

    def _answers(self) -> bool:
        assert self.process is not None
        assert self.process.poll() is None, (self.place / "console").read_text()
        try:
            return httpx.get(URL, trust_env=False).status_code < 500
        except httpx.TransportError:
            return False


@contextmanager
def prosody_running(place: Path) -> Iterator[Prosody]:
    """Start a server, and stop it after the block."""
    (place / "data").mkdir(parents=True)
    config = CONFIG.replace("DATA", json.dumps(str(place / "data")))
    (place / "prosody.cfg.lua").write_text(config.replace("LOG", json.dumps(str(place / "log"))))
    server = Prosody(place)
    try:
        server.start()
        yield server
    finally:
        server.kill()

"""A prosody and an ejabberd with the settings that Debian ships, each on an address of its own.

Only what a first installation must change is changed: domain, certificate, addresses and folders, and the
modules that `docs/howto/xmpp.md` asks for. The limits and defaults are those of the packages.
"""

import json
import os
import re
import socket
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import count
from pathlib import Path

import trio
import trustme

from canary.config import Secret, Shard
from canary.drivers.xmpp import CAPABILITIES
from canary.events import Canary, Heartbeat, Shape
from canary.wire import heartbeat_id
from tests.servers.ejabberd import COOKIE, DISTRIBUTION_PORT, LIBRARIES
from tests.servers.postgres import USER
from tests.support.proving import wait_until

PASSWORD = "the password of the canaries"
PROSODY_CONFIG = Path("/etc/prosody/prosody.cfg.lua")
EJABBERD_CONFIG = Path("/etc/ejabberd/ejabberd.yml")

_started = count(1)


@dataclass(frozen=True, slots=True)
class Stock:
    """A running server and the three ways to it."""

    version: str
    domain: str
    host: str
    websocket: str
    place: Path

    @property
    def urls(self) -> dict[str, str]:
        """Return the address of each way: plain TCP with STARTTLS, direct TLS, and the websocket."""
        return {
            "starttls": f"xmpp://{self.host}:5222",
            "tls": f"xmpps://{self.host}:5223",
            "websocket": self.websocket,
        }


@contextmanager
def stock_prosody(
    place: Path,
    authority: trustme.CA,
    archive: bool = True,
    exempt: Sequence[str] = (),
    registers: bool = True,
    without: str = "",
    more: str = "",
) -> Iterator[Stock]:
    """Run a prosody with Debian's settings, plus the modules `mam`, `websocket` and `cloud_notify`, rooms,
    uploads and open registration.

    With `archive=False` the archive is loaded and archives nothing. `exempt` are accounts without a rate
    limit. With `registers=False` an account needs an invitation, as by default. `without` is a module to
    leave out. `more` overrides settings.
    """
    host = _unused_host()
    server = Stock("0.12.3", "prosody.test", host, f"https://{host}:5281/xmpp-websocket", place)
    place.mkdir(parents=True, exist_ok=True)
    _write_certificate(authority, server)
    changes = f"""
data_path = {json.dumps(str(place))}
pidfile = {json.dumps(str(place / "pid"))}
log = {{ info = {json.dumps(str(place / "log"))} }}
run_as_root = true
interfaces = {{ "{host}" }}
http_interfaces = {{ "{host}" }}
https_interfaces = {{ "{host}" }}
http_default_host = "{server.domain}"
c2s_direct_tls_ports = {{ 5223 }}
storage = {{ archive = "sql", muc_log = "sql" }}
sql = {{ driver = "SQLite3", database = "archive.sqlite" }}
ssl = {{ certificate = {json.dumps(str(place / "chain.pem"))}, key = {json.dumps(str(place / "chain.pem"))} }}
allow_registration = true
default_archive_policy = {json.dumps(archive)}
registration_invite_only = {json.dumps(not registers)}
unlimited_jids = {{ {", ".join(json.dumps(f"{name}@{server.domain}") for name in exempt)} }}
modules_disabled = {{ {json.dumps(without) if without else ""} }}
{more}
VirtualHost "{server.domain}"
Component "conference.{server.domain}" "muc"
    modules_enabled = {{ "muc_mam" }}
"""
    if without != "http_file_share":
        changes += f"""
Component "upload.{server.domain}" "http_file_share"
    http_host = "{server.domain}"
    http_external_url = "https://{host}:5281/"
"""
    shipped = PROSODY_CONFIG.read_text()
    config = shipped[: shipped.index('\nVirtualHost "localhost"')]
    for module in ("mam", "websocket"):
        config, found = re.subn(rf'--"{module}";', f'"{module}";', config)
        assert found == 1, module
    config = config.replace('"mam";', '"mam"; "cloud_notify";')
    (place / "prosody.cfg.lua").write_text(config + changes)
    # A long path fails: prosody warns of each setting that is given twice, and cannot find its line.
    command = ["prosody", "--config", "./prosody.cfg.lua", "-F"]
    with _running(command, server, os.environ):
        yield server


@contextmanager
def stock_ejabberd(
    place: Path,
    authority: trustme.CA,
    archive: bool = True,
    exempt: Sequence[str] = (),
    database: str = "",
    limits_accounts: bool = False,
    without: str = "",
) -> Iterator[Stock]:
    """Run an ejabberd with Debian's settings, plus the modules `mod_mam`, `mod_register` and
    `mod_http_upload`.

    With `archive=False` the archive has its own default, which is to archive nothing. `exempt` are accounts
    without a rate limit. `database` is the address of a PostgreSQL for the archive. Without it, ejabberd
    keeps the archive in a file, which is full after minutes.
    With `limits_accounts=True` an address may create one account in ten minutes, as by default.
    `without` is the start of the names of modules to leave out.
    """
    host = _unused_host()
    server = Stock("23.01-1", "ejabberd.test", host, f"https://{host}:5443/ws", place)
    place.mkdir(parents=True)
    _write_certificate(authority, server)
    config = EJABBERD_CONFIG.read_text()
    changes = {
        "- localhost": f"- {server.domain}",
        '"/etc/ejabberd/ejabberd.pem"': json.dumps(str(place / "chain.pem")),
        'ip: "::"': f'ip: "{host}"',
        "  ## mod_mam:": "  mod_mam:\n    default: always" if archive else "  mod_mam: {}",
        "  ## mod_register:": "  mod_register:\n    ip_access: trusted_network",
        "## /upload:": "/upload:",
        "  ## mod_http_upload:": f"  mod_http_upload:\n    put_url: https://{host}:5443/upload",
        "\nacl:\n": "\nregistration_timeout: infinity\n\nacl:\n",
    }
    if database:
        changes["  ## mod_mam:"] += "\n    db_type: sql"
        changes["\nmodules:\n"] = (
            f"\nsql_type: pgsql\nsql_server: {database}\nsql_database: ejabberd\nsql_username: {USER}\n"
            "sql_password: ''\n\nmodules:\n"
        )
    if exempt:
        changes["\nacl:\n"] = (
            f"\nregistration_timeout: infinity\n\nacl:\n  canaries:\n    user: {json.dumps(list(exempt))}\n"
        )
        changes["  c2s_shaper:\n    none: admin\n"] = (
            "  c2s_shaper:\n    - none: canaries\n    - none: admin\n"
        )
        changes["    normal: all\n"] = "    - normal: all\n"
    if limits_accounts:
        del changes["\nacl:\n"]
    for old, new in changes.items():
        assert old in config, old
        config = config.replace(old, new)
    if without:
        config, found = re.subn(rf"^  {without}\w*:.*\n(    .*\n)*", "", config, flags=re.MULTILINE)
        assert found, without
    (place / "ejabberd.yml").write_text(config)
    command = ["erl", "-noinput", "-mnesia", "dir", f'"{place}/mnesia"', "-s", "ejabberd"]
    command += [
        "-name",
        f"stock@{host}",
        "-setcookie",
        COOKIE,
        "-start_epmd",
        "false",
        "-erl_epmd_port",
        str(DISTRIBUTION_PORT),
    ]
    command += ["-kernel", "inet_dist_use_interface", "{" + host.replace(".", ",") + "}"]
    environ = os.environ | {
        "ERL_LIBS": LIBRARIES,
        "EJABBERD_CONFIG_PATH": str(place / "ejabberd.yml"),
        "EJABBERD_LOG_PATH": str(place / "ejabberd.log"),
        "HOME": str(place),
        "ERL_CRASH_DUMP_BYTES": "0",
    }
    with _running(command, server, environ):
        yield server


def shard_of(server: Stock, rooms: str = "", archive: str = "always") -> Shard:
    options = {"domain": server.domain, "rooms": rooms, "archive": archive}
    return Shard("stock", "here", CAPABILITIES, options, Secret(PASSWORD), "canary:stock", ())


def beat(canary: Canary) -> Heartbeat:
    name = heartbeat_id(f"{time.time_ns():x}", canary.name, 1)
    return Heartbeat(name, canary.name, "stock", 1, trio.current_time(), time.time(), Shape("canary:stock"))


def _unused_host() -> str:
    # The server of a fixture, or of another worker, may still run. At the same address it would answer in
    # place of the new one.
    return f"127.22.{os.getpid() % 256}.{next(_started)}"


def _write_certificate(authority: trustme.CA, server: Stock) -> None:
    # XMPP clients check the domain, browsers the host.
    # ejabberd sets a timer for the end, which may be 49 days away at most.
    until = datetime.fromtimestamp(time.time() + 30 * 86400, UTC)
    certificate = authority.issue_cert(server.domain, server.host, not_after=until)
    certificate.private_key_and_cert_chain_pem.write_to_path(server.place / "chain.pem")


@contextmanager
def _running(command: list[str], server: Stock, environ: os._Environ[str] | dict[str, str]) -> Iterator[None]:
    with (server.place / "console").open("ab") as said:
        process = subprocess.Popen(command, cwd=server.place, stdout=said, stderr=said, env=environ)

    def answers() -> bool:
        assert process.poll() is None, (server.place / "console").read_text()
        # ejabberd opens its ports some seconds before it serves them.
        try:
            with socket.create_connection((server.host, 5222), 1) as client:
                client.sendall(b"<hello/>")
                return bool(client.recv(1))
        except OSError:
            return False

    try:
        wait_until(answers)
        yield
    finally:
        process.kill()
        process.wait()

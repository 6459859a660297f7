"""A real ejabberd cluster of two nodes with its archive in PostgreSQL, and the faults that tests cause on it.

Each node has its own loopback address. The nodes reach each other through relays (`tests.servers.relay`), so
that the path between them can fall silent without root permissions. They find each other by an address book
from this module. Erlang's own epmd is a daemon that would outlive them.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import httpx

from tests.servers.postgres import Postgres, postgres_running
from tests.support.proving import HANG_S, ROOT, wait_until

DOMAIN = "canary.test"
ROOMS = f"conference.{DOMAIN}"
NODES = {"n1": "127.0.22.1", "n2": "127.0.22.2"}
RELAYS = {"127.0.22.1": "127.0.22.11", "127.0.22.2": "127.0.22.12"}
"""Node's address -> the address at which the other node finds it."""
DATABASE = "127.0.22.9"
HTTP_PORT, DISTRIBUTION_PORT = 15280, 14400
URLS = {name: f"http://{host}:{HTTP_PORT}/ws" for name, host in NODES.items()}
"""Node -> the address of its websockets."""
COOKIE = "canary"
TICK_S = 8
"""Erlang's `net_ticktime` in seconds: a silent path between nodes is noticed after this time, plus or minus a
quarter. If only ejabberd's configuration sets it, it takes effect a minute later.
"""
SCHEMA = Path("/usr/share/ejabberd/sql/pg.sql")
LIBRARIES = "/usr/lib/x86_64-linux-gnu"

ADDRESS_BOOK = """
-module(address_book).
-export([start_link/0, register_node/2, register_node/3, listen_port_please/2, address_please/3, names/1]).

start_link() -> ignore.
register_node(Name, Port) -> register_node(Name, Port, inet).
%% The number tells a restarted node from the one before it.
register_node(_, _, _) -> {ok, erlang:system_time(second) band 16#7fffffff}.
listen_port_please(_, _) -> {ok, PORT}.
address_please(_, Host, _) ->
    {ok, Address} = inet:parse_address(proplists:get_value(Host, RELAYS)),
    {ok, Address, PORT, 6}.
names(_) -> {error, address}.
"""


@dataclass(slots=True)
class Ejabberd:
    """A running cluster."""

    place: Path
    database: Postgres
    tick_s: int
    processes: dict[str, subprocess.Popen[bytes]] = field(default_factory=dict)
    relay: subprocess.Popen[str] | None = None
    parted: bool = False
    """True after the nodes have lost each other.

    They stay apart although the path between them works again.
    """

    def start(self, name: str) -> None:
        """Start a node and wait until it accepts clients."""
        host, folder = NODES[name], self.place / name
        folder.mkdir(exist_ok=True)
        (folder / "ejabberd.yml").write_text(
            json.dumps(_config(host, self.tick_s, self.place))
        )  # YAML, as all JSON is
        interface = "{" + host.replace(".", ",") + "}"
        command = ["erl", "-name", f"{name}@{host}", "-setcookie", COOKIE, "-noinput"]
        command += ["-start_epmd", "false", "-epmd_module", "address_book", "-pa", str(self.place)]
        command += ["-kernel", "inet_dist_use_interface", interface, "net_ticktime", str(self.tick_s)]
        command += ["-mnesia", "dir", f'"{folder}/mnesia"']
        environ = os.environ | {
            "ERL_LIBS": LIBRARIES,
            "EJABBERD_CONFIG_PATH": str(folder / "ejabberd.yml"),
            "EJABBERD_LOG_PATH": str(folder / "ejabberd.log"),
            "HOME": str(folder),
            "ERL_CRASH_DUMP_BYTES": "0",
        }
        with (folder / "console").open("ab") as said:
            self.processes[name] = subprocess.Popen(
                [*command, "-s", "ejabberd"], env=environ, cwd=folder, stdout=said, stderr=said
            )
        wait_until(lambda: self._answers(name))

    def join(self) -> None:
        """Join the two nodes to one cluster."""
        first, second = (f"{name}@{host}" for name, host in NODES.items())
        assert self.call("n2", f"ejabberd_cluster join ['{first}']") == "ok"
        wait_until(lambda: self._answers("n2"))
        assert second in self.call("n1", "mnesia system_info [running_db_nodes]")

    def call(self, name: str, words: str) -> str:
        return call(NODES[name], words)

    # --- faults ---------------------------------------------------------------------------------------------

    def disconnect_nodes(self) -> None:
        """Disconnect the nodes for half a second. They connect again, but no longer form one cluster.

        Half a second is needed. If they connect again at once, one node's deletions of the other's data may
        reach the other: in four of seven trials a node lost its own domain, and delivered nothing to anyone.
        """
        self.parted = True
        first, second = (f"{name}@{host}" for name, host in NODES.items())
        for name in NODES:
            self.call(name, "application set_env [kernel,dist_auto_connect,never]")
        assert self.call("n1", f"erlang disconnect_node ['{second}']") == "true"
        time.sleep(0.5)
        for name in NODES:
            self.call(name, "application unset_env [kernel,dist_auto_connect]")
        assert self.call("n2", f"net_kernel connect_node ['{first}']") == "true"

    @contextmanager
    def without(self, module: str) -> Iterator[None]:
        """Remove a module from the configuration of the running nodes during a `with` block."""
        self._reload(module)
        try:
            yield
        finally:
            self._reload()

    def _reload(self, without: str = "") -> None:
        for name, host in NODES.items():
            (self.place / name / "ejabberd.yml").write_text(
                json.dumps(_config(host, self.tick_s, self.place, without))
            )
            assert self.call(name, "ejabberd_admin reload_config []") == "ok"

    def silence(self) -> None:
        """Stop all data between the nodes, without closing the connections."""
        self.parted = True
        assert self.relay is not None
        self.relay.send_signal(signal.SIGSTOP)

    def restore(self) -> None:
        assert self.relay is not None
        self.relay.send_signal(signal.SIGCONT)

    def kill(self, name: str) -> None:
        """Kill a node with SIGKILL."""
        process = self.processes.pop(name)
        process.kill()
        process.wait()

    def heal(self) -> None:
        """Join two nodes that have lost each other.

        Both must restart, because each takes from the other what that has deleted.

        The node that stopped last starts first, because the other waits for it.
        """
        for name in reversed(NODES):
            self.kill(name)
        for name in NODES:
            self.start(name)
        self.parted = False

    # --- from start to end ----------------------------------------------------------------------------------

    def open_relay(self) -> None:
        pairs = [f"{relay}={host}" for host, relay in RELAYS.items()]
        command = [sys.executable, "-m", "tests.servers.relay", str(DISTRIBUTION_PORT), *pairs]
        self.relay = subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, text=True)
        assert self.relay.stdout is not None
        assert self.relay.stdout.readline() == "ready\n"

    def close(self) -> None:
        for name in list(self.processes):
            self.kill(name)
        if self.relay is not None:
            self.relay.kill()
            self.relay.communicate()

    def _answers(self, name: str) -> bool:
        process = self.processes[name]
        assert process.poll() is None, (self.place / name / "console").read_text()
        try:
            return httpx.get(URLS[name], trust_env=False).status_code < 500
        except httpx.TransportError:
            return False


@contextmanager
def ejabberd_running(place: Path, tick_s: int = TICK_S) -> Iterator[Ejabberd]:
    """Start two nodes as one cluster, and stop them after the block."""
    with ExitStack() as stack:
        database = stack.enter_context(postgres_running(DATABASE))
        _prepare(place, database)
        cluster = Ejabberd(place, database, tick_s)
        stack.callback(cluster.close)
        cluster.open_relay()
        for name in NODES:
            cluster.start(name)
        cluster.join()
        yield cluster


def _prepare(place: Path, database: Postgres) -> None:
    place.mkdir(parents=True)
    database.make_database("ejabberd", SCHEMA)
    relays = ", ".join(f'{{"{host}", "{relay}"}}' for host, relay in RELAYS.items())
    source = ADDRESS_BOOK.replace("RELAYS", f"[{relays}]").replace("PORT", str(DISTRIBUTION_PORT))
    (place / "address_book.erl").write_text(source)
    subprocess.run(["erlc", "address_book.erl"], cwd=place, check=True)


def call(host: str, words: str) -> str:
    """Call a function in a node from outside: `module function [arguments]`."""
    command = [_erl_call(), "-address", f"{host}:{DISTRIBUTION_PORT}", "-c", COOKIE, "-a", words]
    return subprocess.run(command, capture_output=True, text=True, timeout=HANG_S, check=True).stdout.strip()


def _erl_call() -> str:
    """Return the path of `erl_call`.

    Debian installs it outside the PATH, in a folder with a version number.
    """
    places = Path("/usr/lib/erlang/lib").glob("erl_interface-*/bin/erl_call")
    found = shutil.which("erl_call") or next(map(str, places), "")
    assert found, "there is no `erl_call`: python tools/servers.py install ejabberd"
    return found


def _config(host: str, tick_s: int, place: Path, without: str = "") -> dict[str, object]:
    modules = {
        "mod_disco": {},
        "mod_http_upload": {
            "put_url": f"http://{host}:{HTTP_PORT}/upload",
            "docroot": str(place / "upload"),
            "access": "all",
        },
        "mod_mam": {"default": "always", "db_type": "sql", "assume_mam_usage": True},
        "mod_muc": {"default_room_options": {"persistent": True, "mam": True}, "db_type": "sql"},
        "mod_offline": {},
        "mod_ping": {},
        "mod_push": {},
        "mod_register": {"ip_access": "all"},
        "mod_roster": {"db_type": "sql"},
        "mod_stream_mgmt": {"resend_on_timeout": "if_offline", "resume_timeout": 60},
        "mod_version": {"show_os": False},
    }
    return {
        "hosts": [DOMAIN],
        "loglevel": "info",
        "net_ticktime": tick_s,
        "registration_timeout": "infinity",
        "listen": [
            {
                "port": HTTP_PORT,
                "ip": host,
                "module": "ejabberd_http",
                "request_handlers": {"/ws": "ejabberd_http_ws", "/upload": "mod_http_upload"},
            }
        ],
        "auth_method": ["sql"],
        "auth_password_format": "scram",
        "auth_scram_hash": "sha256",
        "sql_type": "pgsql",
        "sql_server": DATABASE,
        "sql_database": "ejabberd",
        "sql_username": "postgres",
        "sql_password": "",
        "sql_pool_size": 3,
        "modules": {name: options for name, options in modules.items() if name != without},
    }

"""Real Synapse servers and the faults that tests cause on them: one as it is installed, one of four
processes, some that federate.

Every process has its own loopback address. Clients connect to the gateways. Each gateway reaches Redis
through its own relay (`tests.servers.relay`), so that one can be cut off while the other works. The
homeservers reach each other through relays with a delay.
"""

import hmac
import json
import secrets
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import quote

import httpx
import trustme
import yaml

from tests.servers.postgres import PORT as POSTGRES_PORT
from tests.servers.postgres import USER, Postgres, postgres_running
from tests.support.proving import HANG_S, ROOT, wait_until

PYTHON = ROOT / ".servers" / "synapse" / "bin" / "python"
CLIENT_PORT, REPLICATION_PORT, FEDERATION_PORT, REDIS_PORT = 8008, 9093, 8448, 6379

MAIN, PERSISTER = "main", "persister"
GATEWAYS = ("gw1", "gw2")
WORKERS = {MAIN: "127.0.24.1", PERSISTER: "127.0.24.2", "gw1": "127.0.24.3", "gw2": "127.0.24.4"}
REDIS, POSTGRES = "127.0.24.8", "127.0.24.9"
RELAYS = {"gw1": "127.0.24.13", "gw2": "127.0.24.14"}
"""Gateway -> the address at which it finds Redis."""

HOMES = {"eu": "127.0.25.1", "us": "127.0.25.2", "asia": "127.0.25.3"}
ADVERTISED = {"eu": "127.0.25.11", "us": "127.0.25.12", "asia": "127.0.25.13"}
"""Homeserver -> the address of the relay at which the others find it."""
ONE_WAY_S = 0.08

INSTALLED = "127.0.26.1"

LIMITS = {
    "rc_message": {"per_second": 5, "burst_count": 100},
    "rc_login": {
        "address": {"per_second": 5, "burst_count": 100},
        "account": {"per_second": 1, "burst_count": 20},
    },
    "rc_joins": {"local": {"per_second": 1, "burst_count": 50}},
    "rc_invites": {"per_user": {"per_second": 0.1, "burst_count": 20}},
    "rc_room_creation": {"per_second": 0.1, "burst_count": 50},
    "rc_presence": {"per_user": {"per_second": 1, "burst_count": 5}},
}
"""The settings that docs/howto/matrix.md asks the owner of a homeserver for, and no others."""
FEDERATION = {
    "client_timeout": "5s",
    "max_short_retry_delay": "1s",
    "max_long_retry_delay": "2s",
    "max_short_retries": 2,
    "max_long_retries": 2,
    "destination_min_retry_interval": "1s",
    "destination_retry_multiplier": 2,
    "destination_max_retry_interval": "5s",
}
"""Makes a homeserver federate again within seconds after a partition.

With the defaults that may take minutes.
"""


@dataclass(slots=True)
class Processes:
    """The running processes by name. Each writes its output to a file of that name."""

    place: Path
    running: dict[str, subprocess.Popen[bytes]] = field(default_factory=dict)

    def run(self, name: str, *command: str) -> None:
        with (self.place / f"{name}.log").open("ab") as log:
            self.running[name] = subprocess.Popen(command, cwd=ROOT, stdout=log, stderr=log)

    def kill(self, name: str) -> None:
        """Kill a process with SIGKILL."""
        process = self.running.pop(name)
        process.kill()
        process.wait()

    def wait_answering(self, name: str, url: str) -> None:
        wait_until(lambda: self._answers(name, url))

    def run_relay(self, name: str, port: int, *words: str) -> None:
        """Start a relay and wait until it accepts connections."""
        log = self.place / f"{name}.log"
        log.unlink(missing_ok=True)
        self.run(name, sys.executable, "-m", "tests.servers.relay", str(port), *words)
        wait_until(lambda: self._alive(name) and "ready" in log.read_text())

    def close(self) -> None:
        for name in reversed(list(self.running)):
            self.kill(name)

    def _answers(self, name: str, url: str) -> bool:
        try:
            return self._alive(name) and httpx.get(url, trust_env=False).is_success
        except httpx.TransportError:
            return False

    def _alive(self, name: str) -> bool:
        assert self.running[name].poll() is None, (self.place / f"{name}.log").read_text()[-4000:]
        return True


@dataclass(slots=True)
class Homeserver:
    """Synapse as large installations run it: a main process, one that writes events, and two gateways for
    clients.
    """

    place: Path
    processes: Processes
    database: Postgres
    settings: Mapping[str, Any]
    """Replace the usual ones."""
    secret: str = field(default_factory=lambda: secrets.token_hex(32), repr=False)

    @property
    def urls(self) -> dict[str, str]:
        """Return the address of each gateway for clients."""
        return {name: client_url(WORKERS[name]) for name in GATEWAYS}

    @property
    def admin_url(self) -> str:
        return client_url(WORKERS[MAIN])

    def open(self) -> None:
        """Start everything and wait until it is ready.

        The main process starts first, because it creates the tables that the others need.
        """
        write_config(self.place / "common.yaml", {**self._common(), **self.settings})
        write_config(self.place / "log.yaml", log_settings())
        make_signing_key(self.place / "signing.key")
        self._run_redis()
        for name in GATEWAYS:
            self._open_relay(name)
        self._run(MAIN)
        self._wait_ready(MAIN)
        for name in (PERSISTER, *GATEWAYS):
            self._run(name)
        for name in GATEWAYS:
            self._wait_ready(name)

    # --- faults, each for the length of a block -------------------------------------------------------------

    @contextmanager
    def cut(self, gateway: str) -> Iterator[None]:
        """Close the gateway's connections to Redis, and refuse new ones, for the length of the block."""
        self.processes.kill(f"to-redis-{gateway}")
        try:
            yield
        finally:
            self._open_relay(gateway)

    @contextmanager
    def without_redis(self) -> Iterator[None]:
        """Stop Redis for the length of the block."""
        self.processes.kill("redis")
        try:
            yield
        finally:
            self._run_redis()

    @contextmanager
    def killed(self, *names: str) -> Iterator[None]:
        """Kill processes with SIGKILL. Those that serve clients are ready again after the block."""
        for name in names:
            self.processes.kill(name)
        try:
            yield
        finally:
            for name in names:
                self._run(name)
            for name in set(names) - {PERSISTER}:
                self._wait_ready(name)

    # --- processes and their configuration ------------------------------------------------------------------

    def _wait_ready(self, name: str) -> None:
        self.processes.wait_answering(name, f"{client_url(WORKERS[name])}/health")

    def _open_relay(self, gateway: str) -> None:
        self.processes.run_relay(f"to-redis-{gateway}", REDIS_PORT, f"{RELAYS[gateway]}={REDIS}")

    def _run_redis(self) -> None:
        where = ["--bind", REDIS, "--port", str(REDIS_PORT), "--dir", str(self.place)]
        self.processes.run("redis", "redis-server", *where, "--save", "", "--appendonly", "no")

    def _run(self, name: str) -> None:
        app = "homeserver" if name == MAIN else "generic_worker"
        write_config(self.place / f"{name}.yaml", self._own(name))
        configs = [word for it in ("common", name) for word in ("-c", str(self.place / f"{it}.yaml"))]
        self.processes.run(name, str(PYTHON), "-m", f"synapse.app.{app}", *configs)

    def _common(self) -> dict[str, Any]:
        database = {"user": USER, "host": POSTGRES, "port": POSTGRES_PORT, "dbname": "synapse"}
        return base_settings("canary.test", self.place, self.secret) | {
            "database": {"name": "psycopg2", "args": database | {"cp_min": 1, "cp_max": 5}},
            "redis": {"enabled": True, "host": REDIS, "port": REDIS_PORT},
            "instance_map": {
                name: {"host": WORKERS[name], "port": REPLICATION_PORT} for name in (MAIN, PERSISTER)
            },
            "stream_writers": {"events": [PERSISTER]},
            "worker_replication_secret": self.secret,
            "federation_domain_whitelist": [],
        }

    def _own(self, name: str) -> dict[str, Any]:
        host = WORKERS[name]
        clients = http_listener(host, CLIENT_PORT, "client")
        replication = http_listener(host, REPLICATION_PORT, "replication")
        if name == MAIN:
            return {"listeners": [clients, replication]}
        own = {
            "worker_app": "synapse.app.generic_worker",
            "worker_name": name,
            "worker_listeners": [replication if name == PERSISTER else clients],
            "worker_log_config": str(self.place / "log.yaml"),
        }
        redis = {"redis": {"enabled": True, "host": RELAYS.get(name), "port": REDIS_PORT}}
        return own | (redis if name in GATEWAYS else {})


@contextmanager
def homeserver_running(place: Path, **settings: Any) -> Iterator[Homeserver]:
    """Start four processes with their PostgreSQL and Redis, and stop them after the block."""
    with ExitStack() as stack:
        processes = processes_in(stack, place)
        database = stack.enter_context(postgres_running(POSTGRES))
        database.make_database("synapse")
        stack.callback(processes.close)
        homeserver = Homeserver(place, processes, database, settings)
        homeserver.open()
        yield homeserver


@dataclass(slots=True)
class Federation:
    """Homeservers with a long distance between them."""

    place: Path
    processes: Processes
    secrets: dict[str, str] = field(repr=False)
    """The registration secret of each homeserver."""

    @property
    def urls(self) -> dict[str, str]:
        return {name: client_url(HOMES[name]) for name in self.secrets}

    @property
    def names(self) -> dict[str, str]:
        """Return the server names, which are the addresses at which others find them."""
        return {name: f"{host}:{FEDERATION_PORT}" for name, host in ADVERTISED.items()}

    def open(self) -> None:
        write_config(self.place / "log.yaml", log_settings())
        certificate = trustme.CA().issue_cert(*ADVERTISED.values())
        certificate.private_key_pem.write_to_path(self.place / "tls.key")
        certificate.cert_chain_pems[0].write_to_path(self.place / "tls.crt")
        for name in self.secrets:
            (self.place / name).mkdir()
            make_signing_key(self.place / name / "signing.key")
            self._open_relay(name)
            self._run(name)
        for name, url in self.urls.items():
            self.processes.wait_answering(name, f"{url}/health")

    @contextmanager
    def parted(self) -> Iterator[None]:
        """Stop all data between the homeservers for the length of the block, without closing the
        connections.
        """
        self._signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._signal(signal.SIGCONT)

    @contextmanager
    def unreachable(self, name: str) -> Iterator[None]:
        """Refuse the connections of other homeservers to this one for the length of the block.

        Its own to them work.
        """
        self.processes.kill(f"to-{name}")
        try:
            yield
        finally:
            self._open_relay(name)

    def restart(self, name: str, cannot_reach: str) -> None:
        """Start a homeserver again, with a setting that forbids its connections to one other."""
        self.processes.kill(name)
        self._run(name, blocked=[ADVERTISED[cannot_reach]])
        self.processes.wait_answering(name, f"{self.urls[name]}/health")

    def new_token(self, name: str, user: str) -> str:
        return register(self.urls[name], self.secrets[name], user)

    def _open_relay(self, name: str) -> None:
        pair = f"{ADVERTISED[name]}={HOMES[name]}"
        self.processes.run_relay(f"to-{name}", FEDERATION_PORT, pair, f"delay_s={ONE_WAY_S}")

    def _signal(self, signum: signal.Signals) -> None:
        for name in self.secrets:
            self.processes.running[f"to-{name}"].send_signal(signum)

    def _run(self, name: str, blocked: Sequence[str] = ()) -> None:
        place = self.place / name
        settings = base_settings(self.names[name], place, self.secrets[name]) | {
            "database": {"name": "sqlite3", "args": {"database": str(place / "homeserver.db")}},
            "listeners": [
                http_listener(HOMES[name], CLIENT_PORT, "client"),
                http_listener(HOMES[name], FEDERATION_PORT, "federation") | {"tls": True},
            ],
            "tls_certificate_path": str(self.place / "tls.crt"),
            "tls_private_key_path": str(self.place / "tls.key"),
            "federation_verify_certificates": False,
            "ip_range_blacklist": blocked,
            "federation_ip_range_blacklist": blocked,
            "federation": FEDERATION,
            "log_config": str(self.place / "log.yaml"),
        }
        write_config(place / "homeserver.yaml", settings)
        config = str(place / "homeserver.yaml")
        self.processes.run(name, str(PYTHON), "-m", "synapse.app.homeserver", "-c", config)


@contextmanager
def federation_running(
    place: Path, names: Sequence[str] = ("eu", "us"), secret: str = ""
) -> Iterator[Federation]:
    """Start these homeservers, and stop them after the block. Without a common `secret`, each has its own."""
    with ExitStack() as stack:
        processes = processes_in(stack, place)
        stack.callback(processes.close)
        federation = Federation(place, processes, {name: secret or secrets.token_hex(32) for name in names})
        federation.open()
        yield federation


@dataclass(frozen=True, slots=True)
class Installed:
    """A Synapse of one process, with the settings of a new installation."""

    url: str
    secret: str = field(repr=False)


@contextmanager
def installed_running(place: Path, host: str = INSTALLED, **settings: Any) -> Iterator[Installed]:
    """Start a Synapse with the configuration that it generates itself, and stop it after the block.

    Only its address and its log differ, it asks no other server for keys, and passwords take little processor
    time. `settings` replace further ones.
    """
    with ExitStack() as stack:
        processes = processes_in(stack, place)
        stack.callback(processes.close)
        file = place / "homeserver.yaml"
        generate = ["--generate-config", "--server-name", "acme.example", "--report-stats", "no"]
        places = ["--config-path", file, "--config-directory", place, "--data-directory", place]
        subprocess.run([PYTHON, "-m", "synapse.app.homeserver", *generate, *places], check=True)
        generated = yaml.safe_load(file.read_text())
        listener = http_listener(host, CLIENT_PORT, "client")
        alone = {"listeners": [listener], "trusted_key_servers": [], "federation_domain_whitelist": []}
        small = {"log_config": str(place / "log.yaml"), "bcrypt_rounds": 4}
        write_config(place / "log.yaml", log_settings())
        write_config(file, generated | alone | small | settings)
        processes.run("installed", str(PYTHON), "-m", "synapse.app.homeserver", "-c", str(file))
        url = client_url(host)
        processes.wait_answering("installed", f"{url}/health")
        yield Installed(url, generated["registration_shared_secret"])


def register(url: str, secret: str, user: str, is_admin: bool = False) -> str:
    """Create a user on a homeserver, as its operator would, and return the access token."""
    url += "/_synapse/admin/v1/register"
    nonce, password = httpx.get(url, trust_env=False, timeout=HANG_S).json()["nonce"], secrets.token_hex(8)
    vouched = "\0".join([nonce, user, password, "admin" if is_admin else "notadmin"]).encode()
    mac = hmac.digest(secret.encode(), vouched, "sha1").hex()
    body = {"nonce": nonce, "username": user, "password": password, "admin": is_admin, "mac": mac}
    return httpx.post(url, json=body, trust_env=False, timeout=HANG_S).json()["access_token"]


@dataclass(frozen=True, slots=True)
class Person:
    """A user of a homeserver who is no canary."""

    url: str
    token: str = field(repr=False)

    def request(self, method: str, path: str, **body: Any) -> httpx.Response:
        """Make a call. A relative `path` is one of the client API."""
        url = self.url + (path if path.startswith("/") else f"/_matrix/client/v3/{path}")
        headers = {"Authorization": f"Bearer {self.token}"}
        return httpx.request(method, url, json=body, headers=headers, trust_env=False, timeout=HANG_S)

    def call(self, method: str, path: str, **body: Any) -> Any:
        return self.request(method, path, **body).raise_for_status().json()

    def enter(self, alias: str) -> str:
        """Join a private room with the rights of an administrator, and return its id."""
        room = self.call("GET", f"directory/room/{quote(alias)}")["room_id"]
        self.request("POST", f"/_synapse/admin/v1/rooms/{room}/make_room_admin")
        return str(self.call("POST", f"join/{room}")["room_id"])

    def write(self, room: str, text: str, **fields: Any) -> None:
        self.call("POST", f"rooms/{room}/send/m.room.message", msgtype="m.text", body=text, **fields)

    def stored(self, room: str) -> list[str]:
        """Return the texts of a room's first messages. It needs an administrator."""
        events = self.call("GET", f"/_synapse/admin/v1/rooms/{room}/messages?dir=f&limit=1000")["chunk"]
        return [event["content"]["body"] for event in events if event["type"] == "m.room.message"]


def processes_in(stack: ExitStack, place: Path) -> Processes:
    assert PYTHON.exists(), "there is no Synapse: python tools/servers.py install synapse"
    place.mkdir(parents=True, exist_ok=True)
    return Processes(place)


def base_settings(server_name: str, place: Path, secret: str) -> dict[str, Any]:
    return LIMITS | {
        "server_name": server_name,
        "registration_shared_secret": secret,
        "macaroon_secret_key": secret,
        "form_secret": secret,
        "signing_key_path": str(place / "signing.key"),
        "media_store_path": str(place / "media"),
        "pid_file": str(place / "pid"),
        "trusted_key_servers": [],
        "suppress_key_server_warning": True,
        "presence": {"enabled": False},
        "bcrypt_rounds": 4,
        "report_stats": False,
    }


def http_listener(host: str, port: int, resource: str) -> dict[str, Any]:
    return {
        "type": "http",
        "bind_addresses": [host],
        "port": port,
        "resources": [{"names": [resource]}],
    }


def client_url(host: str) -> str:
    return f"http://{host}:{CLIENT_PORT}"


def log_settings() -> dict[str, Any]:
    return {
        "version": 1,
        "handlers": {"console": {"class": "logging.StreamHandler"}},
        "root": {"level": "WARNING", "handlers": ["console"]},
    }


def write_config(path: Path, settings: Mapping[str, Any]) -> None:
    """Write a configuration file as JSON, which is valid YAML."""
    path.write_text(json.dumps(settings, indent=1))


def make_signing_key(path: Path) -> None:
    subprocess.run([PYTHON.with_name("generate_signing_key"), "-o", path], check=True)

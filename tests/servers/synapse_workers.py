"""A real Synapse with a worker for each of some functions, and the faults that break one function and leave
text messages working.
"""

import secrets
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.servers.postgres import PORT as POSTGRES_PORT
from tests.servers.postgres import USER, postgres_running
from tests.servers.synapse import (
    CLIENT_PORT,
    MAIN,
    PYTHON,
    REDIS_PORT,
    REPLICATION_PORT,
    Processes,
    base_settings,
    client_url,
    http_listener,
    log_settings,
    make_signing_key,
    processes_in,
    write_config,
)

RECEIPTS, TYPING, PUSHER, HOOKS = "receipts", "typing", "pusher", "hooks"
HOSTS = {name: f"127.0.27.{n}" for n, name in enumerate((MAIN, RECEIPTS, TYPING, PUSHER, HOOKS), 1)}
ROUTER, REDIS, POSTGRES = "127.0.27.7", "127.0.27.8", "127.0.27.9"
RELAYS = {RECEIPTS: "127.0.27.12", TYPING: "127.0.27.13"}
"""Stream writer -> the address at which it finds Redis."""
ROUTES = {RECEIPTS: "/receipt/", TYPING: "/typing/", MAIN: "/"}


def agent_settings(place: Path, listen: str) -> dict[str, Any]:
    """Return the settings that let Synapse reach an agent at this address.

    The files `hs_token` and `as_token` in `place` are for the agent.
    """
    registration = {
        "id": "canary",
        "url": f"http://{listen}",
        "as_token": secrets.token_hex(16),
        "hs_token": secrets.token_hex(16),
        "sender_localpart": "canary-hooks",
        "namespaces": {"users": [{"regex": "@.*-peer-.*", "exclusive": False}]},
    }
    write_config(place / "appservice.yaml", registration)
    for token in ("hs_token", "as_token"):
        (place / token).write_text(str(registration[token]))
    return {
        "app_service_config_files": [str(place / "appservice.yaml")],
        "ip_range_whitelist": [listen.partition(":")[0]],
    }


@dataclass(slots=True)
class Specialised:
    """A main process, which serves the clients and the functions that have none of `workers`."""

    place: Path
    processes: Processes
    workers: Sequence[str]
    settings: dict[str, Any]
    secret: str = field(default_factory=lambda: secrets.token_hex(32), repr=False)
    url = client_url(HOSTS[MAIN])
    router_url = client_url(ROUTER)

    def open(self) -> None:
        write_config(self.place / "log.yaml", log_settings())
        make_signing_key(self.place / "signing.key")
        where = ["--bind", REDIS, "--port", str(REDIS_PORT), "--dir", str(self.place)]
        self.processes.run("redis", "redis-server", *where, "--save", "", "--appendonly", "no")
        routes = [
            f"{part}={client_url(HOSTS[name])}"
            for name, part in ROUTES.items()
            if name in (MAIN, *self.workers)
        ]
        self.processes.run(
            "router", sys.executable, "-m", "tests.servers.router", ROUTER, str(CLIENT_PORT), *routes
        )
        for name in RELAYS.keys() & self.workers:
            self._open_relay(name)
        self._run(MAIN)  # it creates the tables
        self._run(*self.workers)
        self.processes.wait_answering("router", f"{self.router_url}/health")

    @contextmanager
    def cut(self, writer: str) -> Iterator[None]:
        """Close a stream writer's connections to Redis, and refuse new ones, for the length of the block."""
        self.processes.kill(f"to-redis-{writer}")
        try:
            yield
        finally:
            self._open_relay(writer)

    @contextmanager
    def killed(self, worker: str) -> Iterator[None]:
        self.processes.kill(worker)
        try:
            yield
        finally:
            self._run(worker)

    @contextmanager
    def configured(self, **settings: Any) -> Iterator[None]:
        """Run the main process with other settings for the length of the block."""
        self.processes.kill(MAIN)
        self._run(MAIN, **settings)
        try:
            yield
        finally:
            self.processes.kill(MAIN)
            self._run(MAIN)

    @contextmanager
    def without_media_store(self) -> Iterator[None]:
        """Put a file in place of the folder for uploads."""
        folder = self.place / "media" / "local_content"
        folder.mkdir(exist_ok=True)
        kept = folder.rename(self.place / "local_content")
        folder.touch()
        try:
            yield
        finally:
            folder.unlink()
            kept.rename(folder)

    def _open_relay(self, writer: str) -> None:
        self.processes.run_relay(f"to-redis-{writer}", REDIS_PORT, f"{RELAYS[writer]}={REDIS}")

    def _run(self, *names: str, **settings: Any) -> None:
        for name in names:
            file = self.place / f"{name}.yaml"
            write_config(file, self._common() | self._own(name) | settings)
            app = "homeserver" if name == MAIN else "generic_worker"
            self.processes.run(name, str(PYTHON), "-m", f"synapse.app.{app}", "-c", str(file))
        for name in names:
            self.processes.wait_answering(name, f"{client_url(HOSTS[name])}/health")

    def _common(self) -> dict[str, Any]:
        database = {"user": USER, "host": POSTGRES, "port": POSTGRES_PORT, "dbname": "synapse"}
        writers = [name for name in RELAYS if name in self.workers]
        return {
            **base_settings("canary.test", self.place, self.secret),
            **self.settings,
            "presence": {"enabled": True},
            "log_config": str(self.place / "log.yaml"),
            "database": {"name": "psycopg2", "args": database | {"cp_min": 1, "cp_max": 5}},
            "instance_map": {
                name: {"host": HOSTS[name], "port": REPLICATION_PORT} for name in (MAIN, *writers)
            },
            "stream_writers": {name: [name] for name in writers},
            "pusher_instances": [PUSHER if PUSHER in self.workers else "master"],
            "notify_appservices_from_worker": HOOKS if HOOKS in self.workers else None,
            "worker_replication_secret": self.secret,
            "federation_domain_whitelist": [],
        }

    def _own(self, name: str) -> dict[str, Any]:
        listeners = [
            http_listener(HOSTS[name], CLIENT_PORT, "client"),
            http_listener(HOSTS[name], REPLICATION_PORT, "replication"),
        ]
        redis = {"redis": {"enabled": True, "host": RELAYS.get(name, REDIS), "port": REDIS_PORT}}
        if name == MAIN:
            return redis | {"listeners": listeners}
        return redis | {
            "worker_app": "synapse.app.generic_worker",
            "worker_name": name,
            "worker_listeners": listeners,
            "worker_log_config": str(self.place / "log.yaml"),
        }


@contextmanager
def specialised_running(place: Path, workers: Sequence[str], listen: str) -> Iterator[Specialised]:
    """Start the processes with their PostgreSQL and Redis, and stop them after the block.

    `listen` is the agent's listener.
    """
    with ExitStack() as stack:
        processes = processes_in(stack, place)
        stack.enter_context(postgres_running(POSTGRES)).make_database("synapse")
        stack.callback(processes.close)
        homeserver = Specialised(place, processes, workers, agent_settings(place, listen))
        homeserver.open()
        yield homeserver

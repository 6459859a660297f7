"""The nodes of a chat that share a real Redis, and the faults that tests cause on them.

Each node has its own loopback address and its own relay to Redis (`tests.servers.relay`), so that one node
can be cut off while the others work.
"""

import os
import secrets
import signal
import socket
import subprocess
import sys
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import ClassVar, Self

from tests.support.proving import HANG_S, ROOT, wait_until

HTTP_PORT, REDIS_PORT = 8000, 6379


class NodesOnRedis(ABC):
    """Runs Redis, the relays and the nodes during a `with` block. `place` is a new folder for their files."""

    network: ClassVar[str]
    """The first three numbers of all addresses.

    Test files run at the same time, so each needs a network of its own.
    """
    names: ClassVar[Sequence[str]] = ("n1", "n2")
    uses_redis: ClassVar[bool] = True
    """False for a single node that needs none."""
    started_within_s: ClassVar[float] = HANG_S

    def __init__(self, place: Path) -> None:
        self.place = place
        self.secret = secrets.token_hex(32)
        self.processes: dict[str, subprocess.Popen[str]] = {}
        """Name -> process: `redis`, the nodes, and `to-NODE` for the relay from a node to Redis."""

    @abstractmethod
    def command(self, name: str) -> list[str]:
        """Return the command that runs a node, and write the files that it needs."""

    def environ(self, name: str) -> Mapping[str, str]:
        """Return the additional environment of a node."""
        return {}

    def host(self, name: str) -> str:
        return f"{self.network}.{1 + self.names.index(name)}"

    def redis_url(self, name: str) -> str:
        """Return the address at which a node finds Redis."""
        return f"redis://{self._relay_host(name)}:{REDIS_PORT}"

    @property
    def urls(self) -> dict[str, str]:
        """Return the address of each node for clients."""
        return {name: f"http://{self.host(name)}:{HTTP_PORT}" for name in self.names}

    def start(self, name: str, *options: str) -> None:
        """Start a node and wait until it accepts connections. `options` are appended to its command."""
        self.run(name, [*self.command(name), *options], self.host(name), HTTP_PORT, self.environ(name))

    # --- faults ---------------------------------------------------------------------------------------------

    def cut(self, name: str) -> None:
        """Reset the node's connections to Redis, and refuse new ones."""
        self.kill(f"to-{name}")

    def silence(self, name: str) -> None:
        """Stop all data between the node and Redis, without closing the connections."""
        self.processes[f"to-{name}"].send_signal(signal.SIGSTOP)

    def heal(self, name: str) -> None:
        """Undo `cut` or `silence`."""
        if (relay := self.processes.get(f"to-{name}")) is None:
            self._start_relay(name)
        else:
            relay.send_signal(signal.SIGCONT)

    def kill(self, name: str) -> None:
        """Kill a process with SIGKILL."""
        process = self.processes.pop(name)
        process.kill()
        process.wait()

    def stop_redis(self) -> None:
        """Shut Redis down. It saves its data for `start_redis`."""
        process = self.processes.pop("redis")
        process.terminate()
        process.wait()

    def start_redis(self) -> None:
        where = ["--bind", self._redis_host, "--port", str(REDIS_PORT), "--dir", str(self.place)]
        self.run("redis", ["redis-server", *where, "--save", "86400 1"], self._redis_host, REDIS_PORT)

    # --- from start to end ----------------------------------------------------------------------------------

    def __enter__(self) -> Self:
        self.place.mkdir(parents=True)
        try:
            if self.uses_redis:
                self.start_redis()
                for name in self.names:
                    self._start_relay(name)
            for name in self.names:
                self.start(name)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *error: object) -> None:
        for name in reversed(list(self.processes)):
            self.kill(name)

    @property
    def _redis_host(self) -> str:
        return f"{self.network}.9"

    def _relay_host(self, name: str) -> str:
        return f"{self.network}.{11 + self.names.index(name)}"

    def _start_relay(self, name: str) -> None:
        host = self._relay_host(name)
        command = [sys.executable, "-m", "tests.servers.relay", str(REDIS_PORT), f"{host}={self._redis_host}"]
        self.run(f"to-{name}", command, host, REDIS_PORT)

    def run(
        self, name: str, command: list[str], host: str, port: int, environ: Mapping[str, str] | None = None
    ) -> None:
        """Start a process that ends with the block, and wait until it accepts connections at this address."""
        log = self.place / f"{name}.log"
        with log.open("a") as said:
            process = self.processes[name] = subprocess.Popen(
                command, cwd=ROOT, stdout=said, stderr=said, text=True, env={**os.environ, **(environ or {})}
            )

        def listens() -> bool:
            assert process.poll() is None, log.read_text()
            with socket.socket() as client:
                return client.connect_ex((host, port)) == 0

        wait_until(listens, self.started_within_s)

"""A PostgreSQL for chat servers under test, on its own loopback address and in a temporary folder.

It writes without fsync, so that it starts in a second. A crash of the machine would lose the data, which no
test needs.
"""

import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.support.proving import HANG_S, wait_until

PORT = 5432
USER = "postgres"
OWNER = USER if os.geteuid() == 0 else None
"""The system user of the server, which refuses to run as root."""


@dataclass(slots=True)
class Postgres:
    """A running server. Every client that connects is logged in as `USER`, without a password."""

    host: str
    folder: Path
    port: int = PORT
    process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        settings = [
            f"listen_addresses={self.host}",
            f"port={self.port}",
            "unix_socket_directories=",
            "fsync=off",
        ]
        command = [_program("postgres"), "-D", "data", *(word for it in settings for word in ("-c", it))]
        log = self.folder / "log"
        with log.open("ab") as said:
            process = self.process = subprocess.Popen(
                command, user=OWNER, cwd=self.folder, stdout=said, stderr=said
            )
        wait_until(lambda: _alive(process, log) and self.answers())

    def stop(self) -> None:
        if self.process is not None:
            self.process.send_signal(signal.SIGINT)  # stops it without waiting for its clients
            self.process.wait(HANG_S)

    def set_read_only(self, is_on: bool) -> None:
        self.query("postgres", f"ALTER SYSTEM SET default_transaction_read_only = {is_on}")
        self.query("postgres", "SELECT pg_reload_conf()")

    def query(self, database: str, statement: str) -> list[str]:
        """Run an SQL statement and return a line for each row."""
        return self._run("psql", "-qAt", "-d", database, "-c", statement).splitlines()

    def make_database(self, name: str, schema: Path | None = None) -> None:
        """Create a database with the tables of an SQL file."""
        self._run("createdb", "-E", "UTF8", "--locale=C", "-T", "template0", name)
        if schema is not None:
            self._run("psql", "-q", "-v", "ON_ERROR_STOP=1", "-d", name, "-f", str(schema))

    def answers(self) -> bool:
        asked = [_program("pg_isready"), "-q", "-h", self.host, "-p", str(self.port)]
        return subprocess.run(asked, check=False).returncode == 0

    def _run(self, program: str, *words: str) -> str:
        asked = [_program(program), "-h", self.host, "-p", str(self.port), "-U", USER, *words]
        return subprocess.check_output(asked, text=True)


@contextmanager
def postgres_running(host: str) -> Iterator[Postgres]:
    with tempfile.TemporaryDirectory(prefix="canary-postgres-") as folder:
        # The folder is not inside a test's folder, which other users cannot open.
        if OWNER is not None:
            shutil.chown(folder, OWNER)
        options = ["-A", "trust", "-E", "UTF8", "--locale=C", "--no-sync", "-U", USER, "-D", "data"]
        subprocess.check_output([_program("initdb"), *options], user=OWNER, cwd=folder)
        server = Postgres(host, Path(folder))
        try:
            server.start()
            yield server
        finally:
            server.stop()


def _alive(process: subprocess.Popen[bytes], log: Path) -> bool:
    assert process.poll() is None, log.read_text()
    return True


def _program(name: str) -> str:
    """Return the path of a PostgreSQL program.

    Debian installs them outside the PATH, in a folder with a version number.
    """
    found = shutil.which(name) or max(map(str, Path("/usr/lib/postgresql").glob(f"*/bin/{name}")), default="")
    assert found, f"there is no `{name}`: python tools/servers.py install postgres"
    return found

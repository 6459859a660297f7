"""The state directory of a running cluster: its lock, its files, and its removal after a crash.

lock            locked by `up` while it runs, and names its process; the kernel releases the lock however `up`
                ends
cluster.json    the processes of the cluster, for cleaning up after a crash
secret          the API secret, readable by the file's owner only
control         the unix socket that `status`, `deploy`, `fault` and `down` connect to
stderr/         the output of each process
nats/           the data and configuration of each nats-server
log/            the delivery log
"""

import fcntl
import json
import os
import secrets
import shutil
import signal
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from cluster.children import ChildProcess, process_identity

LOCK = "lock"
# The kernel ends a killed process within milliseconds. A process in uninterruptible sleep may never end, so
# the wait is limited.
KILL_TIMEOUT_S = 2.0
SECRET_VARIABLE = "CANARY_CLUSTER_SECRET"


class StateError(Exception):
    """The state directory cannot be used. The message gives the reason and what to do."""


class StateDirectory:
    """A state directory that is locked by this process.

    Create it with `claim` and delete it with `remove`.
    """

    def __init__(self, path: Path, lock: int) -> None:
        self.path = path
        self._lock = lock

    @classmethod
    def claim(cls, path: Path) -> StateDirectory:
        """Lock the directory, creating it if necessary, and remove what a crashed cluster left in it.

        Raises StateError if a running cluster holds the lock, or if the directory contains other files.
        """
        _check_ownership(path)
        path.mkdir(parents=True, exist_ok=True)
        lock = _try_lock(path)
        if lock is None:
            raise StateError(
                f"a cluster is already running with state in {path}; stop it with `python -m cluster down`, "
                "or start another one with --state DIR --net N"
            )
        _kill_recorded_processes(path)
        _remove_contents(path)
        for name in ("stderr", "nats", "log"):
            (path / name).mkdir()
        return cls(path, lock)

    @property
    def secret_file(self) -> Path:
        return self.path / "secret"

    @property
    def log(self) -> Path:
        """The directory of the delivery log."""
        return self.path / "log"

    def stderr(self, name: str) -> Path:
        """Return the file that receives the output of the process `name`."""
        return self.path / "stderr" / f"{name}.txt"

    def write_secret(self) -> str:
        """Write the API secret to its file and return it.

        The secret is taken from the environment variable CANARY_CLUSTER_SECRET if that is set, and is random
        otherwise.
        """
        secret = os.environ.get(SECRET_VARIABLE) or secrets.token_hex(32)
        self.secret_file.touch(mode=0o600)
        self.secret_file.write_text(secret)
        return secret

    def record_processes(self, children: Iterable[ChildProcess]) -> None:
        """Write the ids of the cluster's processes to `cluster.json`.

        After a crash, a later command uses them to end the processes.
        """
        processes = {
            child.name: {"pid": child.pid, "identity": process_identity(child.pid)} for child in children
        }
        fresh = self.path / "cluster.json.new"
        fresh.write_text(json.dumps({"pid": os.getpid(), "processes": processes}, indent=1))
        fresh.replace(self.path / "cluster.json")

    def remove(self) -> None:
        """Delete the directory and its contents, and release the lock."""
        _remove_directory(self.path)
        os.close(self._lock)


def is_live(path: Path) -> bool:
    """Return whether a cluster is running with this state directory.

    Raises StateError if the path is not a state directory.
    """
    _check_ownership(path)
    try:
        lock = os.open(path / LOCK, os.O_RDWR | os.O_CLOEXEC)
    except FileNotFoundError:
        return False
    try:
        return not _flock(lock)
    finally:
        os.close(lock)


def clean_up(path: Path) -> None:
    """End the processes that a crashed cluster left running, and delete its state directory.

    Raises StateError if the cluster is still running.
    """
    claimed = _try_lock(path)
    if claimed is None:
        raise StateError(f"a cluster is running with state in {path}")
    _kill_recorded_processes(path)
    _remove_directory(path)
    os.close(claimed)


def _check_ownership(path: Path) -> None:
    """Raise StateError if the path is not a directory, or contains files but no lock."""
    # The directory is deleted in the end, so it must not contain unrelated files.
    try:
        names = os.listdir(path)
    except FileNotFoundError:
        return
    except NotADirectoryError:
        raise StateError(f"{path} is not a directory") from None
    if names and LOCK not in names:
        raise StateError(f"{path} holds something that is not a cluster's state; choose another --state")


def _try_lock(path: Path) -> int | None:
    """Return the descriptor of the locked lock file, or None if another process holds the lock."""
    lock = os.open(path / LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    if _flock(lock):
        os.ftruncate(lock, 0)
        os.write(lock, f"{os.getpid()} {process_identity(os.getpid())}".encode())
        return lock
    os.close(lock)
    return None


def _flock(handle: int) -> bool:
    """Lock the open lock file, and return whether that succeeded.

    A forked child shares the lock until it runs its program. If `up` was killed at that moment, this waits
    for the end of the child.
    """
    give_up_at = time.monotonic() + KILL_TIMEOUT_S
    while True:
        with suppress(BlockingIOError):
            fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return True
        if not _has_owner_ended(handle) or time.monotonic() > give_up_at:
            return False
        time.sleep(0.01)


def _has_owner_ended(handle: int) -> bool:
    """Return whether the open lock file names a process that no longer runs."""
    pid, _, identity = os.pread(handle, 64, 0).partition(b" ")
    return pid.isdigit() and process_identity(int(pid)) != identity.decode(errors="replace")


def _kill_recorded_processes(path: Path) -> None:
    """Kill the recorded processes that still run, and wait until they have released their ports and files."""
    give_up_at = time.monotonic() + KILL_TIMEOUT_S
    while (running := _still_running(path / "cluster.json")) and time.monotonic() < give_up_at:
        for pid in running:
            # The kernel is killing the children of `up` at the same time.
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        time.sleep(0.01)


def _remove_directory(path: Path) -> None:
    """Delete the directory and its contents.

    The lock file is deleted last, so that another process does not mistake a half-deleted directory for a
    foreign one.
    """
    _remove_contents(path)
    (path / LOCK).unlink()
    # The directory stays if another process has locked it since the previous line.
    with suppress(OSError):
        path.rmdir()


def _remove_contents(path: Path) -> None:
    """Delete everything in the directory except the lock file."""
    for remains in path.iterdir():
        if remains.is_dir():
            shutil.rmtree(remains)
        elif remains.name != LOCK:
            remains.unlink()


def _still_running(record: Path) -> list[int]:
    """Return the ids of the recorded processes that still run.

    A process that was given the same id later is not included.
    """
    if not record.exists():
        return []
    processes = json.loads(record.read_text())["processes"].values()
    return [
        entry["pid"]
        for entry in processes
        if entry["identity"] and process_identity(entry["pid"]) == entry["identity"]
    ]

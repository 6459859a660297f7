"""Gives `LoginPolicy` the records that outlast a process.

An agent keeps them in its journal. A check or a gate has a new journal each time, and keeps them in files.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import cache
from hashlib import pbkdf2_hmac, sha256
from pathlib import Path
from typing import NamedTuple

from canary.events.passwords import Passwords


class StoredLogins(NamedTuple):
    by_shard: dict[str, Passwords]
    wall_offset_s: float


STORED = ContextVar[StoredLogins | None]("stored logins", default=None)


@contextmanager
def storing_logins(by_shard: dict[str, Passwords], wall_offset_s: float) -> Iterator[None]:
    """Let the logins of all tasks that start in the block read and update these records."""
    token = STORED.set(StoredLogins(by_shard, wall_offset_s))
    try:
        yield
    finally:
        STORED.reset(token)


class RefusalLog(NamedTuple):
    """A file with one line for each refusal in a row. A folder that cannot be used stops no login."""

    path: Path

    def answers(self) -> list[str]:
        try:
            return self.path.read_text("utf-8", "replace").splitlines()
        except OSError:
            return []

    def add(self, answer: str) -> None:
        with suppress(OSError):
            self.path.parent.mkdir(0o700, parents=True, exist_ok=True)
            with self.path.open("a", encoding="utf-8", errors="replace") as file:
                print(*answer.split(), file=file)

    def clear(self) -> None:
        with suppress(OSError):
            self.path.unlink()


_LOG_FOLDER = ContextVar[Path | None]("folder of refused logins", default=None)


@contextmanager
def logging_refusals() -> Iterator[None]:
    """Let the logins of all tasks that start in the block count their refusals in the user's state folder."""
    state = os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")
    token = _LOG_FOLDER.set(Path(state, "canary"))
    try:
        yield
    finally:
        _LOG_FOLDER.reset(token)


def refusal_log(*login: str) -> RefusalLog | None:
    """Return the log of the login that these texts identify. None outside `logging_refusals`."""
    folder = _LOG_FOLDER.get()
    if folder is None:
        return None
    return RefusalLog(folder / f"refused-{sha256(repr(login).encode()).hexdigest()[:10]}")


@cache
def digest(secret: str) -> str:
    """Return what shows that a secret has changed. It is short and slow, because journals are passed on."""
    return pbkdf2_hmac("sha256", secret.encode(errors="replace"), b"canary", 5000, dklen=3).hex()

"""A small file beside the journal with the heartbeats that were sent since the last transaction.

If the agent is killed, the next run must know which heartbeats were under way. A transaction for each of them
would cost more than all other work of the journal. Appending a line to a file costs a quarter of it, and most
heartbeats have a result before the next transaction.
"""

import os
import threading
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgspec

from canary.bounded import put_bounded
from canary.events import Heartbeat, HeartbeatId

LINES_MAX = 100_000
"""The most lines that wait in memory for a transaction, while the disk refuses those."""

_ENCODER = msgspec.json.Encoder()


class SentLine(NamedTuple):
    """One line of the file: a heartbeat, and when it was sent."""

    heartbeat: Heartbeat
    at: float
    offset_s: float
    """Unix time minus the time on the clock of the run that wrote the line."""


class SentLog:
    """A file with the heartbeats that were just sent. Several threads may use it.

    Errors of the disk are not raised, because the next transaction of the journal reports them.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._file = -1
        self._lock = threading.RLock()
        self._lines: dict[HeartbeatId, SentLine] = {}
        """The lines that this object has written and not removed."""

    def __contains__(self, heartbeat: HeartbeatId) -> bool:
        """Return whether `append` has written this heartbeat. It never waits for the disk."""
        return heartbeat in self._lines

    def read(self) -> list[SentLine]:
        """Return the heartbeats in the file, oldest first. Damaged lines are left out."""
        lines = []
        with suppress(OSError):
            for line in self._path.read_bytes().splitlines():
                with suppress(msgspec.MsgspecError):
                    lines.append(msgspec.json.decode(line, type=SentLine))
        return lines

    def append(self, lines: Iterable[SentLine]) -> bool:
        """Append heartbeats to the file, and return whether all of them were written.

        They survive if this process is killed right afterwards.
        """
        lines = list(lines)
        # The line break comes first, so that a line that a full disk cut off does not damage the next one.
        with self._lock, suppress(OSError):
            if self._file < 0:
                self._file = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o644)
            text = b"\n" + _ENCODER.encode_lines(lines)[:-1]
            if os.write(self._file, text) == len(text):
                for line in lines:
                    put_bounded(self._lines, line.heartbeat.id, line, LINES_MAX)
                return True
        return False

    def remove(self, heartbeats: Iterable[HeartbeatId]) -> None:
        """Remove these heartbeats from the file, and those of earlier runs."""
        with self._lock:
            for heartbeat in heartbeats:
                self._lines.pop(heartbeat, None)
            if not self._lines:
                self.clear()
                return
            self._release()
            # The other lines move to the front before the file is cut, so a kill in between loses none.
            with suppress(OSError), self._path.open("r+b") as file:
                file.write(_ENCODER.encode_lines(self._lines.values()))
                file.truncate()

    def clear(self) -> None:
        """Remove all heartbeats from the file. If it was moved or deleted, `append` creates a new one."""
        with self._lock, suppress(OSError):
            self._release()
            self._lines.clear()
            os.truncate(self._path, 0)

    def close(self) -> None:
        """Close the file, and delete it if it is empty."""
        with self._lock, suppress(OSError):
            self._release()
            if not self._path.stat().st_size:
                self._path.unlink()

    def _release(self) -> None:
        file, self._file = self._file, -1
        with suppress(OSError):  # it is not open
            os.close(file)

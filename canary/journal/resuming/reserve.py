"""A small file beside the journal whose space is allocated in advance.

It holds what the alerts need while the disk is full.
An agent sends alerts from memory then. If it is reloaded or ends before the disk has room again, the next run
must still end them. Overwriting allocated space needs no free space, except on a copy-on-write file system.
"""

import os
import zlib
from contextlib import suppress
from enum import IntEnum
from pathlib import Path

SLOT_BYTES = 128 * 1024
"""The size of each slot. The content is compressed, so this is enough for some hundred incidents."""

CONTENT_BYTES_MAX = 100 * SLOT_BYTES


class Slot(IntEnum):
    """The parts of the file. Each has one writer."""

    EVENTS = 0
    """The last event of each incident and of each fault of the agent itself, as far as the journal
    lacks it.
    """
    ALERT_MEMORY = 1
    """The notifier's note, while the journal has an older one."""
    ACKNOWLEDGEMENTS = 2
    """The latest ones that `canary ack` could not write to the journal."""


def allocate_reserve(journal: Path) -> None:
    """Create the reserve of a journal, unless it exists or the disk refuses."""
    with suppress(OSError), _path_of(journal).open("ab") as file:
        file.write(bytes(max(0, len(Slot) * SLOT_BYTES - file.tell())))


class ReserveSlot:
    """One slot of a journal's reserve. All methods block, and none raises an error of the disk."""

    def __init__(self, journal: Path, slot: Slot) -> None:
        self._path = _path_of(journal)
        self._offset = slot * SLOT_BYTES
        self.content = self._read()
        """Empty if the slot is unused or damaged, or if there is no reserve."""

    def write(self, content: bytes) -> None:
        """Replace the content. Nothing happens if it does not fit, or if there is no reserve."""
        if content == self.content:
            return
        packed = zlib.compress(content)
        if len(packed) > SLOT_BYTES:
            return
        with suppress(OSError), self._path.open("r+b") as file:
            os.pwrite(file.fileno(), packed, self._offset)
            self.content = content

    def _read(self) -> bytes:
        with suppress(OSError, zlib.error), self._path.open("rb") as file:
            packed = os.pread(file.fileno(), SLOT_BYTES, self._offset)
            unpacker = (
                zlib.decompressobj()
            )  # it ignores what an earlier, longer content has left behind the end
            content = unpacker.decompress(packed, CONTENT_BYTES_MAX)
            return content if unpacker.eof else b""
        return b""


def _path_of(journal: Path) -> Path:
    real = Path(os.path.realpath(journal))
    return real.with_name(f"{real.name}.reserve")

"""Runs `canary` in the foreground of a terminal, and finds processes that it left behind."""

import os
import re
import signal
import termios
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from tests.support.proving import CANARY, HANG_S, ROOT, wait_until


@dataclass(slots=True)
class Terminal:
    """A terminal of 80 columns and 24 lines that runs a command."""

    pid: int
    master: int
    seen: bytearray

    @property
    def text(self) -> str:
        """All text shown so far, without escape sequences and the echo of Ctrl-C."""
        return re.sub(r"\x1b\[[0-9;?]*[A-Za-z]|\^C", "", bytes(self.seen).decode(errors="replace"))

    def answer(self, question: str, answer: str, within_s: float = HANG_S) -> None:
        """Wait until a question with these words is shown, and type the answer."""
        wait_until(lambda: question in " ".join(self.text.split()), within_s)
        os.write(self.master, f"{answer}\n".encode())

    def press_ctrl_c(self) -> None:
        os.write(self.master, b"\x03")

    def wait_ended(self, within_s: float = HANG_S) -> int:
        """Wait for the end of the command and return its exit code."""

        def ended() -> tuple[int, int] | None:
            pid, status = os.waitpid(self.pid, os.WNOHANG)
            return (pid, status) if pid else None

        _, status = wait_until(ended, within_s)
        return os.waitstatus_to_exitcode(status)


def start_in_terminal(
    words: Sequence[object], place: Path, environ: Mapping[str, str], size: tuple[int, int] = (24, 80)
) -> tuple[int, int]:
    """Start a command in a new terminal of so many rows and columns. Return its id and the master's end."""
    master, slave = os.openpty()
    termios.tcsetwinsize(slave, size)
    streams = [(os.POSIX_SPAWN_DUP2, slave, number) for number in range(3)]
    command = ["setsid", "--ctty", "env", f"--chdir={place}", *map(str, words)]
    # In the background SIGINT is ignored, and children inherit that.
    pid = os.posix_spawnp("setsid", command, environ, file_actions=streams, setsigdef=[signal.SIGINT])
    os.close(slave)
    return pid, master


@contextmanager
def terminal(*words: object, **environ: str) -> Iterator[Terminal]:
    """Run `canary WORDS` in a new terminal during the block. `environ` is added to the environment."""
    given = {name: value for name, value in os.environ.items() if name not in ("COLUMNS", "LINES")}
    pid, master = start_in_terminal([CANARY, *words], ROOT, given | {"TERM": "xterm-256color"} | environ)
    shown = Terminal(pid, master, bytearray())
    threading.Thread(target=_read, args=(shown,), daemon=True).start()
    try:
        yield shown
    finally:
        try:
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)
        except ProcessLookupError, ChildProcessError:
            pass  # the command has ended already
        os.close(master)


def _read(shown: Terminal) -> None:
    with suppress(OSError):  # the last process with this terminal has ended
        while data := os.read(shown.master, 65536):
            shown.seen += data


def processes_with(mark: str) -> list[str]:
    """Return the command line of every running process whose environment contains `mark`."""
    found = []
    for place in Path("/proc").glob("[0-9]*"):
        try:
            if mark.encode() in (place / "environ").read_bytes():
                found.append((place / "cmdline").read_bytes().replace(b"\0", b" ").decode())
        except OSError:
            continue  # the process has just ended
    return found

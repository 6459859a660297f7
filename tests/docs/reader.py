"""Runs the commands on a page of the documentation, and compares their output with the page.

Only fenced blocks that begin with ```console are run. Commands that cannot run here are in blocks that begin
with ```sh.

    ```console                      A line with `$ ` is run in the folder of a fresh checkout, to its end.
    $ canary check      # exit 1    It must succeed, or exit with the code in the comment.
    us-east-2    ✕ 0%   28 ms       The output must have these lines in this order. Numbers, times, ids
    ...                             and bars may differ. `...` matches any text, and on its own line any
                                    lines.
    ```

    ```console terminal=cluster     Another terminal. Its last command runs in the background, and the lines
    $ python -m cluster up          below it are waited for.
    ready after 1.2 s; ...
    ```

    ```console terminal=cluster     Without a command: wait for more of its output.
    ^C                              Ctrl-C, after which it must end. At the end of the page every terminal
                                    gets it.
    ```

`cd`, `export`, `set` and `.` take effect for the rest of the page in the same terminal.
"""

import os
import re
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from markdown_it import MarkdownIt

from tests.support.proving import HANG_S
from tests.support.terminal import start_in_terminal

ROWS, COLUMNS = 50, 110
COMMAND_WITHIN_S = 300.0
SHOWN_WITHIN_S = HANG_S
ENDS_WITHIN_S = HANG_S

CONTROLS = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]|\x1b[()][A-Z0-9]|\^C")
VARIES = re.compile(
    r"(?P<date>\d{4}-\d\d-\d\d(?:T[\d:.]+Z)?|\d{8}T\d{6}Z)"
    r"|(?P<id>\b(?=[a-f]*\d)[0-9a-f]{8,}\b)"
    r"|(?P<number>(?<![\w-])\d+(?:\.\d+)?)"
    r"|(?P<any>\.\.\.)"
    r"|(?P<bar>[ \u2580-\u259f]*[\u2580-\u259f][ \u2580-\u259f]*)"
    r"|(?P<space>\s+)"
)
MAY_BE = {
    "date": r"[-\dTZ:.]+",
    "id": r"[0-9a-f]+",
    "number": r"\d+(?:\.\d+)?",
    "any": r".*",
    "bar": r"[\s\u2580-\u259f]+",
    "space": r"\s+",
}


class Astray(AssertionError):
    """Raised if a command does not do what the page shows.

    Has the place, the line of the page and the real output.
    """


@dataclass(frozen=True, slots=True)
class Step:
    """A command with the lines of its output on the page. Without a command: lines to wait for."""

    where: str
    terminal: str
    command: str
    code: int
    shown: tuple[str, ...]


def steps(page: Path) -> Iterator[Step]:
    """Yield the commands of a page in order."""
    for fence in MarkdownIt().parse(page.read_text()):
        if fence.type != "fence" or fence.info.split()[:1] != ["console"]:
            continue
        terminal = next((word[9:] for word in fence.info.split() if word.startswith("terminal=")), "")
        where = f"{page}:{(fence.map or [0])[0] + 1}"
        for block in re.split(r"^(?=\$ |\^C$)", fence.content, flags=re.MULTILINE):
            first, *rest = block.splitlines() or [""]
            if first.startswith("$ ") or first == "^C":
                command, _, code = first.removeprefix("$ ").partition("# exit ")
                yield Step(where, terminal, command.strip(), int(code or 0), tuple(filter(str.strip, rest)))
            elif block.strip():
                yield Step(where, terminal, "", 0, tuple(filter(str.strip, block.splitlines())))


def missing(shown: tuple[str, ...], said: str) -> str | None:
    """Return the first line of `shown` that the output `said` does not have in this order."""
    lines = iter(re.split(r"[\r\n]+", CONTROLS.sub("", said)))
    for line in shown:
        if line.strip() != "..." and not any(_pattern(line).fullmatch(one.strip()) for one in lines):
            return line
    return None


def _pattern(line: str) -> re.Pattern[str]:
    pattern, end = "", 0
    for varies in VARIES.finditer(line.strip()):
        pattern += re.escape(line.strip()[end : varies.start()]) + MAY_BE[varies.lastgroup or ""]
        end = varies.end()
    return re.compile(pattern + re.escape(line.strip()[end:]))


@dataclass(slots=True)
class Terminal:
    """A command that runs in its own terminal, and its output so far."""

    pid: int
    master: int
    said: bytearray = field(default_factory=bytearray)
    read_to: int = 0

    @classmethod
    def open(cls, command: str, place: Path, environ: dict[str, str]) -> Terminal:
        pid, master = start_in_terminal(["bash", "-c", command], place, environ, (ROWS, COLUMNS))
        terminal = cls(pid, master)
        threading.Thread(target=terminal._read, daemon=True).start()
        return terminal

    def _read(self) -> None:
        with suppress(OSError):  # the command has ended
            while True:
                self.said += os.read(self.master, 65536)

    def text(self) -> str:
        return bytes(self.said[self.read_to :]).decode(errors="replace")

    def wait_shown(self, step: Step) -> None:
        give_up_at = time.monotonic() + SHOWN_WITHIN_S
        while line := missing(step.shown, self.text()):
            if time.monotonic() > give_up_at:
                raise Astray(
                    f"{step.where}: not said within {SHOWN_WITHIN_S:.0f} s: {line}\n{self.text()[-4000:]}"
                )
            time.sleep(0.2)
        self.read_to = len(self.said)

    def interrupt(self) -> None:
        """Send Ctrl-C. If the command does not end, kill it and raise Astray."""
        os.write(self.master, b"\x03")
        give_up_at = time.monotonic() + ENDS_WITHIN_S
        while os.waitpid(self.pid, os.WNOHANG) == (0, 0):
            if time.monotonic() > give_up_at:
                os.killpg(self.pid, signal.SIGKILL)
                os.waitpid(self.pid, 0)
                raise Astray(f"not ended {ENDS_WITHIN_S:.0f} s after Ctrl-C\n{self.text()[-4000:]}")
            time.sleep(0.1)


def follow(page: Path, place: Path) -> None:
    """Run the commands of `page` in the folder `place`.

    Raises Astray at the first difference from the page.
    """
    environ = os.environ | {"COLUMNS": str(COLUMNS), "TERM": "xterm-256color", "PYTHONUNBUFFERED": "1"}
    open_now: dict[str, Terminal] = {}
    held: dict[str, list[str]] = {}
    try:
        for step in steps(page):
            _follow(step, place, environ, open_now, held.setdefault(step.terminal, []))
    finally:
        for terminal in reversed(open_now.values()):
            terminal.interrupt()


def _follow(
    step: Step, place: Path, environ: dict[str, str], open_now: dict[str, Terminal], held: list[str]
) -> None:
    command = " && ".join([*held, step.command])
    if step.command.startswith(("cd ", "export ", "set ", ". ")):
        _run(step, command, place, environ)
        held.append(step.command)
    elif not step.terminal:
        _run(step, command, place, environ)
    elif step.command == "^C":
        open_now.pop(step.terminal).interrupt()
    else:
        if step.command:
            if step.terminal in open_now:
                raise Astray(f"{step.where}: the terminal {step.terminal} is busy; ^C ends what runs there")
            open_now[step.terminal] = Terminal.open(command, place, environ)
        if step.terminal not in open_now:
            raise Astray(f"{step.where}: nothing runs in the terminal {step.terminal}")
        open_now[step.terminal].wait_shown(step)


def _run(step: Step, command: str, place: Path, environ: dict[str, str]) -> None:
    with subprocess.Popen(
        ["bash", "-c", command],
        cwd=place,
        env=environ,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
    ) as process:
        try:
            said, _ = process.communicate(timeout=COMMAND_WITHIN_S)
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)
            raise Astray(
                f"{step.where}: `{step.command}` did not end within {COMMAND_WITHIN_S:.0f} s"
            ) from None
    if process.returncode != step.code:
        raise Astray(
            f"{step.where}: `{step.command}` exits with {process.returncode}, not {step.code}\n{said}"
        )
    if line := missing(step.shown, said):
        raise Astray(f"{step.where}: `{step.command}` does not say: {line}\n{said}")

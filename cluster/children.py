"""Starts child processes that cannot outlive the process that started them.

Each child has a session of its own, so Ctrl-C does not reach it and the parent can end its children in order.
If the parent dies for any reason, the kernel kills the children.
"""

import asyncio
import ctypes
import json
import os
import signal
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

_libc = ctypes.CDLL(None, use_errno=True)
_PR_SET_PDEATHSIG = 1
_PR_SET_NAME = 15


def die_with_parent(parent: int, name: str | None = None) -> None:
    """Ask the kernel to kill this process when its parent dies. Call it in a new child process.

    `parent` is the parent's process id. `name` is the name to show in `ps` and `top`.
    """
    _libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent:
        # The parent died before the line above.
        os._exit(1)
    if name is not None:
        _libc.prctl(_PR_SET_NAME, name.encode())


def process_identity(pid: int) -> str | None:
    """Return the start time of a process in kernel ticks, or None if it does not run.

    A process id can be reused. The id together with the start time identifies one process.
    """
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
    except FileNotFoundError, ProcessLookupError:
        return None
    fields = stat.rpartition(")")[2].split()
    # A zombie has ended already.
    return None if fields[0] == "Z" else fields[19]


@dataclass(slots=True)
class ChildProcess:
    """A child process. The future `exit` receives its exit code when it has ended."""

    name: str
    pid: int
    exit: asyncio.Future[int]

    @property
    def is_running(self) -> bool:
        return not self.exit.done()

    def send_signal(self, signum: int) -> None:
        """Send a signal to the process, unless it has ended."""
        if self.is_running:
            # The process may have ended a moment ago, before `exit` was set.
            with suppress(ProcessLookupError):
                os.kill(self.pid, signum)

    async def terminate(self, timeout_s: float) -> bool:
        """Send SIGTERM, and SIGKILL if the process has not ended after `timeout_s`.

        Returns whether SIGTERM was enough.
        """
        self.send_signal(signal.SIGTERM)
        try:
            await asyncio.wait_for(asyncio.shield(self.exit), timeout_s)
        except TimeoutError:
            self.send_signal(signal.SIGKILL)
            await self.exit
            return False
        return True


async def start_program(name: str, arguments: list[str], stderr: Path) -> ChildProcess:
    """Start a program. Its standard output and standard error are appended to the file `stderr`."""
    with stderr.open("ab") as output:
        process = await asyncio.create_subprocess_exec(
            *arguments,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
            preexec_fn=_kill_with_parent(os.getpid()),
        )
    return ChildProcess(name, process.pid, asyncio.ensure_future(process.wait()))


def _kill_with_parent(parent: int) -> Callable[[], None]:
    """Return a function that a new child runs to have itself killed when the process `parent` dies."""
    return lambda: die_with_parent(parent)


class Spawner:
    """Starts node processes by forking them from `cluster.spawner`.

    That process has already imported their libraries, so a node starts quickly.
    """

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self._process = process
        self._exit = asyncio.ensure_future(process.wait())
        self._started: dict[str, asyncio.Future[ChildProcess]] = {}
        self._children: dict[int, ChildProcess] = {}
        self._reading = asyncio.create_task(self._read())

    @classmethod
    async def start(cls, stderr: Path, *, otlp: bool) -> Spawner:
        """Start the spawner process. With `otlp`, it also imports the libraries that export spans."""
        with stderr.open("ab") as output:
            process = await asyncio.create_subprocess_exec(
                sys.executable,
                "-m",
                "cluster.spawner",
                *(["--otlp"] if otlp else []),
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=output,
                start_new_session=True,
                preexec_fn=_kill_with_parent(os.getpid()),
            )
        return cls(process)

    @property
    def child(self) -> ChildProcess:
        """The process of the spawner itself."""
        return ChildProcess("spawner", self._process.pid, self._exit)

    async def spawn(self, name: str, settings: Mapping[str, Any], stderr: Path) -> ChildProcess:
        """Start a node process. Raises ChildProcessError if the spawner has ended."""
        if self._exit.done():
            raise ChildProcessError("the spawner has ended")
        started: asyncio.Future[ChildProcess] = asyncio.get_running_loop().create_future()
        self._started[name] = started
        assert self._process.stdin is not None
        request = {"settings": dict(settings), "stderr": str(stderr)}
        self._process.stdin.write((json.dumps(request) + "\n").encode())
        return await started

    async def close(self) -> None:
        """End the spawner, and with it all remaining nodes."""
        if not self._exit.done():
            self._process.kill()
        await self._exit
        await self._reading

    async def _read(self) -> None:
        """Read the spawner's reports about started and ended nodes."""
        assert self._process.stdout is not None
        async for line in self._process.stdout:
            report = json.loads(line)
            if "name" in report:
                exited: asyncio.Future[int] = asyncio.get_running_loop().create_future()
                child = ChildProcess(report["name"], report["pid"], exited)
                self._children[child.pid] = child
                waiting = self._started.pop(child.name)
                if not waiting.done():
                    waiting.set_result(child)
            else:
                self._children.pop(report["pid"]).exit.set_result(report["code"])
        for waiting in self._started.values():
            if not waiting.done():
                waiting.set_exception(ChildProcessError("the spawner has ended"))
        for child in self._children.values():
            # The kernel has killed the node together with the spawner, and init has reaped it.
            child.exit.set_result(-signal.SIGKILL)

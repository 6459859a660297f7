"""The process that node processes are forked from: `python -m cluster.spawner [--otlp]`.

The libraries of a node take a second of CPU time to import. This process imports them once, so that starting
or restarting a node costs only a fork. It uses no threads and no event loop, because neither survives a fork.

For each node to start, it reads a JSON line {"settings": {...}, "stderr": PATH}. It writes {"name": N, "pid":
P} when the node runs, and {"pid": P, "code": C} when the node has ended. When its input ends, it exits, and
the kernel kills its nodes.
"""

import gc
import json
import os
import select
import signal
import sys
from importlib import import_module
from pathlib import Path
from typing import Any, NoReturn

# If aiohttp is installed, `nats` imports it for a transport that the nodes do not use. That takes a third of
# the start.
if __name__ == "__main__":
    sys.modules["aiohttp"] = None  # type: ignore[assignment]  # None makes the import fail, which the stubs omit
    import_module("nats")
    del sys.modules["aiohttp"]

from cluster.children import die_with_parent
from cluster.node import NodeSettings
from cluster.process import run

EXIT_FAILED = 1
READ_BYTES = 65536

IMPORTED_LATER = ("jwt", "uvicorn.protocols.http.httptools_impl", "uvicorn.lifespan.off", "encodings.idna")
"""Modules that every node would import when it first uses them."""


def main() -> None:
    for name in IMPORTED_LATER:
        import_module(name)
    if "--otlp" in sys.argv:
        import cluster.otlp  # noqa: F401 - imported for the nodes forked from here
    # Imported modules are never freed. After this call, the garbage collectors of the nodes skip them, and do
    # not copy their memory pages.
    gc.freeze()
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    _serve()


def _serve() -> None:
    """Start the requested nodes and report their exits, until the input ends."""
    # Python runs a signal's handler only between two instructions. If SIGCHLD came just before a blocking
    # read, the handler would wait for the next request. So the signal writes to a pipe, which `select` sees.
    signals, signal_writer = os.pipe2(os.O_NONBLOCK)
    signal.set_wakeup_fd(signal_writer)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    requests, incomplete_line = sys.stdin.fileno(), b""
    while True:
        readable, _, _ = select.select([signals, requests], [], [])
        if signals in readable:
            os.read(signals, READ_BYTES)
            _reap()
        if requests in readable:
            if not (received := os.read(requests, READ_BYTES)):
                return
            *lines, incomplete_line = (incomplete_line + received).split(b"\n")
            for request in map(json.loads, lines):
                _start(NodeSettings(**request["settings"]), Path(request["stderr"]))


def _report(**facts: object) -> None:
    # A pipe writes a line of this length whole, also if a signal arrives.
    os.write(1, (json.dumps(facts) + "\n").encode())


def _reap() -> None:
    """Report the exit code of every child process that has ended."""
    while True:
        try:
            pid, status = os.waitpid(-1, os.WNOHANG)
        except ChildProcessError:
            return
        if pid == 0:
            return
        _report(pid=pid, code=os.waitstatus_to_exitcode(status))


def _start(settings: NodeSettings, stderr: Path) -> None:
    """Fork a node process and report its id."""
    parent = os.getpid()
    pid = os.fork()
    if pid == 0:
        _become_node(settings, stderr, parent)
    _report(name=settings.name, pid=pid)


def _become_node(settings: NodeSettings, stderr: Path, parent: int) -> NoReturn:
    """Turn the forked process into a node, run it, and exit."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    signal.set_wakeup_fd(-1)
    os.setsid()
    die_with_parent(parent, name=settings.name)
    output = os.open(stderr, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    nothing = os.open(os.devnull, os.O_RDONLY)
    os.dup2(nothing, 0)
    os.dup2(output, 1)
    os.dup2(output, 2)
    code: Any = EXIT_FAILED
    try:
        run(settings)
        code = 0
    finally:
        # The interpreter's own hook prints the exception, as it would for a program that was not forked.
        if code:
            sys.excepthook(*sys.exc_info())
        sys.stderr.flush()
        os._exit(code)


if __name__ == "__main__":
    main()

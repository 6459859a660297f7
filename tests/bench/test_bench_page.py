"""Measures the CPU time that ten viewers of the live page cost an agent, with the process that renders it."""

import os
import socket
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import httpx
import pytest

from tests.bench.figures import show
from tests.support.ports import free_port
from tests.support.proving import ROOT, wait_until
from tests.support.rollout import write_rollout

pytestmark = pytest.mark.bench

VIEWERS = 10
MEASURED_S = 60.0 if os.environ.get("CANARY_BENCH") == "full" else 20.0
SHARE_MAX = 0.02
"""Of one core."""


def cpu_s(pid: int) -> float:
    """Return the CPU time that a process and its children have used."""
    # Each thread has a list of the children that it started. The agent starts the process of its page from
    # another one.
    lists = Path(f"/proc/{pid}/task").glob("*/children")
    children = [child for one in lists for child in one.read_text().split()]
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()
    own = (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
    return own + sum(cpu_s(int(child)) for child in children)


def share_of_a_core(pid: int) -> float:
    began, used = time.monotonic(), cpu_s(pid)
    time.sleep(MEASURED_S)
    return (cpu_s(pid) - used) / (time.monotonic() - began)


def test_cost_of_ten_viewers(tmp_path):
    write_rollout(tmp_path / "canary.sqlite", 600, begin_wall=time.time() - 900)
    port = free_port()
    command = [sys.executable, "-m", "tests.bench.paged_agent", str(port), str(tmp_path / "canary.sqlite")]
    with subprocess.Popen(command, cwd=ROOT) as agent, ExitStack() as stack:
        stack.callback(agent.terminate)
        url = f"http://127.0.0.1:{port}"
        wait_until(lambda: _answers(url), 60.0)
        alone = share_of_a_core(agent.pid)
        for _ in range(VIEWERS):
            viewer = stack.enter_context(socket.create_connection(("127.0.0.1", port)))
            viewer.sendall(b"GET /events?span=hour HTTP/1.1\r\nHost: x\r\n\r\n")
            threading.Thread(target=_read, args=(viewer,), daemon=True).start()
        time.sleep(10.0)  # the process starts and reads the journal
        watched = share_of_a_core(agent.pid)
    show("share of a core for the metrics and the live state", [100 * alone], unit="%")
    show(
        f"share of a core for {VIEWERS} viewers of the live page",
        [100 * (watched - alone)],
        100 * SHARE_MAX,
        "%",
    )
    show(f"CPU time with {VIEWERS} viewers, against none", [watched / alone])


def _read(viewer: socket.socket) -> None:
    with suppress(OSError):
        while viewer.recv(100_000):
            pass


def _answers(url: str) -> bool:
    try:
        return httpx.get(f"{url}/api/status", trust_env=False).status_code == 200
    except httpx.ConnectError:
        return False

"""Runs an agent and its peers on the fast chat, and reads their CPU time."""

import os
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import httpx

from canary.events import Verdict
from canary.journal import follow
from tests.support.fast_chat import PORT
from tests.support.proving import ROOT

FULL = os.environ.get("CANARY_BENCH") == "full"
WINDOWS, WINDOW_S = (12, 10.0) if FULL else (3, 2.0)
WARM_UP_S = 30.0 if FULL else 3.0

NODES = {f"n{number}": f"127.0.31.{number}" for number in range(1, 11)}
REGIONS = 6
RECEIVERS = len(NODES) * REGIONS
CHANNELS = "canary:heartbeats", "canary:heartbeats-2"


def config(period: str = "1s") -> str:
    """Return the regions.toml: each of six regions has a canary on each of ten nodes, and those of one region
    send.
    """
    regions = [f'[regions.r{number}]\nwatches = ["chat"]' for number in range(REGIONS)]
    nodes = [f'{name} = "http://{host}:{PORT}"' for name, host in NODES.items()]
    shard = ['driver = "centrifugo"', 'region = "r0"', 'secret_env = "CHAT_SECRET"']
    head = ['fleet = "drill"', f'heartbeat.period = "{period}"']
    return "\n".join([*head, *regions, "[shards.chat]", *shard, "[shards.chat.nodes]", *nodes])


def deliveries(url: str) -> int:
    """Return how many deliveries the server has made to each of the two clients."""
    return RECEIVERS * int(httpx.get(f"{url}/published", trust_env=False).json())


@contextmanager
def bare_clients_running(
    url: str, number: int = RECEIVERS, kind: str = "bare_client", channels: Sequence[str] = CHANNELS
) -> Iterator[subprocess.Popen[str]]:
    words = [sys.executable, "-m", f"tests.bench.{kind}", url, str(number), *channels]
    with subprocess.Popen(words, cwd=ROOT, text=True, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout is not None
            assert process.stdout.readline() == "ready\n"
            yield process
        finally:
            process.terminate()


def cpu_s(pid: int) -> float:
    """Return the CPU time that all threads of a process have used, in seconds."""
    threads = Path(f"/proc/{pid}/task").glob("*/schedstat")
    return sum(int(thread.read_text().split()[0]) for thread in threads) / 1e9


def cost_us(url: str, pids: dict[str, int]) -> dict[str, float]:
    """Return the CPU time per delivery during one window, in microseconds."""
    before, spent = deliveries(url), {name: cpu_s(pid) for name, pid in pids.items()}
    time.sleep(WINDOW_S)
    after, spent_then = deliveries(url), {name: cpu_s(pid) for name, pid in pids.items()}
    return {name: (spent_then[name] - spent[name]) / (after - before) * 1e6 for name in pids}


def verdicts(journal: Path) -> Counter[Verdict]:
    """Return how many deliveries got each verdict in a whole run."""
    counted: Counter[Verdict] = Counter()
    with follow(journal) as rows:
        position = 0
        while page := rows.heartbeats_after(position, 1000):
            position = page[-1].position
            counted.update(settled.verdict for row in page for settled in row.closed.settled)
    return counted

"""Compares canary with Locust, a load tester that receives the same heartbeats from the same server at the
same time.

Each has 60 receivers in a process of its own. The first figure is the CPU time of a delivery. Locust only
receives; canary also sends the heartbeats, judges the deliveries, and has its journal and metrics. The second
figure is the error of the latencies that both report, against a capture of the network, while another program
uses 80 % of the core. Needs root. Set `CANARY_BENCH=full` for figures that docs may quote.
"""

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import quantiles

import pytest

from canary.journal import follow
from tests.bench.capture import Times, busy_core, capturing, errors_s
from tests.bench.figures import Guard, show
from tests.bench.measured_agent import CHANNELS, NODES, RECEIVERS, WARM_UP_S, config, cost_us
from tests.bench.peer import FULL
from tests.support.fast_chat import PORT, fast_chat_running
from tests.support.proving import ROOT, Running, canary_running, wait_until

LOCUST_HOST = "127.0.31.11"
"""Locust connects to this address of the server, so that the capture can separate its deliveries from those
of canary.
"""
WINDOWS, BUSY_WINDOWS, BUSY_S = (12, 20, 3.0) if FULL else (2, 1, 1.0)

pytestmark = [
    pytest.mark.long,
    pytest.mark.bench,
    pytest.mark.skipif(os.geteuid() != 0, reason="a packet socket needs root"),
]


@contextmanager
def locust_running(latencies: Path) -> Iterator[Running]:
    """Run Locust, which writes the latencies to a file when it ends."""
    install = [sys.executable, ROOT / "tools" / "locust.py"]
    program = subprocess.run(install, check=True, text=True, stdout=subprocess.PIPE).stdout.strip()
    words = ["--headless", "--only-summary", "--users", RECEIVERS, "--spawn-rate", RECEIVERS]
    words += ["--locustfile", "tests/bench/locustfile.py", "--host", f"ws://{LOCUST_HOST}:{PORT}"]
    environ = {"CHANNELS": " ".join(CHANNELS), "LATENCIES": str(latencies)}
    out = latencies.with_suffix(".out")
    with canary_running(*words, program=[program], out=out, environ=environ) as running:
        yield running


def read_journal(journal: Path) -> tuple[dict[str, float], Times]:
    """Return when each heartbeat was due, as Unix time, and the latencies that canary stored for it, in
    seconds.
    """
    due, latencies = {}, {}
    with follow(journal) as rows:
        position = 0
        while page := rows.heartbeats_after(position, 1000):
            position = page[-1].position
            for closed in (row.closed for row in page):
                due[closed.heartbeat.id] = closed.heartbeat.due_wall
                latencies[closed.heartbeat.id] = [
                    one.latency_s for one in closed.settled if one.latency_s is not None
                ]
    return due, latencies


def test_deliveries_per_core_and_accuracy(tmp_path: Path) -> None:
    (tmp_path / "regions.toml").write_text(config())
    words = ("run", "--config", tmp_path / "regions.toml", "--journal", tmp_path / "journal")
    environ = {"CHAT_SECRET": "k" * 32}
    with (
        fast_chat_running(*NODES.values(), LOCUST_HOST) as (url, *_),
        capturing(NODES.values(), [LOCUST_HOST]) as captured,
        canary_running(
            *words, "--listen", "127.0.31.1:9464", out=tmp_path / "events", environ=environ
        ) as agent,
        locust_running(tmp_path / "latencies") as locust,
    ):
        wait_until(lambda: all(RECEIVERS in map(len, list(times.values())) for times in captured))
        time.sleep(WARM_UP_S)
        pids = {"canary": agent.process.pid, "Locust": locust.process.pid}
        costs = [cost_us(url, pids) for _ in range(WINDOWS)]
        windows: dict[str, list[tuple[float, float]]] = {name: [] for name in pids}
        for _ in range(BUSY_WINDOWS):
            for name, pid in pids.items():
                with busy_core(pid):
                    began = time.time()
                    time.sleep(BUSY_S)
                    windows[name].append((began, time.time()))
        assert [running.end(signal.SIGTERM) for running in (agent, locust)] == [0, 0]

    due, by_canary = read_journal(tmp_path / "journal")
    by_locust = json.loads((tmp_path / "latencies").read_text())
    errors_us = {}
    for name, arrived, latencies in zip(pids, captured, (by_canary, by_locust), strict=True):
        reported = {
            heartbeat: [at + latency_s for latency_s in latencies[heartbeat]]
            for heartbeat, at in due.items()
            if any(began <= at < ended for began, ended in windows[name])
        }
        assert {len(times) for times in reported.values()} == {RECEIVERS}
        errors = quantiles(errors_s(arrived, reported, RECEIVERS), n=100)
        errors_us[name] = errors[98] * 1e6
        show(f"a delivery to {name}", [cost[name] for cost in costs], unit="us")
        show(f"error of a latency of {name} on a busy core, median", [errors[49] * 1e6], unit="us")
        show(f"error of a latency of {name} on a busy core, 99th percentile", [errors_us[name]], unit="us")
    show("a delivery, against Locust", [cost["canary"] / cost["Locust"] for cost in costs], Guard(3.2))
    show(
        "error of a latency, 99th percentile, against Locust", [errors_us["canary"] / errors_us["Locust"]], 1
    )

"""Measures the CPU time of a whole agent per judged delivery, against two clients that only receive.

One is a bare receive loop of `websockets.trio`, the other has no tasks at all. All get the same frames at the
same time from one server, each in a process of its own. The agent is `canary run` with 60 canaries, journal
and metrics. Set `CANARY_BENCH=full` for the figures that docs may quote.
"""

import signal
import time
from pathlib import Path
from statistics import median

import pytest

from canary.events import Verdict
from tests.bench.figures import Guard, show
from tests.bench.measured_agent import (
    NODES,
    WARM_UP_S,
    WINDOWS,
    bare_clients_running,
    config,
    cost_us,
    deliveries,
    verdicts,
)
from tests.support.fast_chat import fast_chat_running
from tests.support.proving import canary_running, wait_until

pytestmark = pytest.mark.bench


@pytest.mark.parametrize(("period", "rate"), [("1s", 600), ("500ms", 1200)])
def test_cost_of_a_judged_delivery(period: str, rate: int, tmp_path: Path) -> None:
    """1200 deliveries a second are the most that the plan allows for 60 canaries on one shard."""
    (tmp_path / "regions.toml").write_text(config(period))
    journal = tmp_path / "journal"
    words = ("run", "--config", tmp_path / "regions.toml", "--journal", journal)
    out, environ = tmp_path / "events", {"CHAT_SECRET": "k" * 32}
    with (
        fast_chat_running(*NODES.values()) as (url, *_),
        bare_clients_running(url) as bare,
        bare_clients_running(url, kind="epoll_client") as epoll,
        canary_running(*words, "--listen", "127.0.31.1:9464", out=out, environ=environ) as agent,
    ):
        wait_until(lambda: deliveries(url), 60.0)
        time.sleep(WARM_UP_S)
        pids = {"canary": agent.process.pid, "websockets.trio": bare.pid, "epoll": epoll.pid}
        costs = [cost_us(url, pids) for _ in range(WINDOWS)]
        assert agent.end(signal.SIGTERM) == 0
        delivered = deliveries(url)
    assert verdicts(journal) == {Verdict.DELIVERED: delivered}
    show(
        f"one of {rate} deliveries/s to an agent with 60 canaries",
        [cost["canary"] for cost in costs],
        unit="us",
    )
    for peer, bar in {"websockets.trio": Guard(2.6), "epoll": None}.items():
        taken = f"{median(cost[peer] for cost in costs):.0f} us"
        show(
            f"a delivery to this agent, against {peer}",
            [cost["canary"] / cost[peer] for cost in costs],
            bar,
            note=taken,
        )

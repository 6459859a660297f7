"""Compares the arrival times that an agent reports with a capture of the network, for a heartbeat with many
receivers.

A packet socket on the loopback interface records when each message arrived. The agent reads the last of a
thousand messages long after it arrived, so its own clock would be wrong by that time. The second measurement
gives the agent's core 80 % of other work. Needs root. Set `CANARY_BENCH=full` for the figures that docs may
quote.
"""

import json
import os
import signal
import time
from collections import defaultdict
from pathlib import Path
from statistics import quantiles

import pytest

from tests.bench.capture import (
    NODES,
    REGIONS,
    Times,
    busy_core,
    capturing,
    errors_s,
)
from tests.bench.figures import show
from tests.bench.peer import FULL
from tests.support.fast_chat import PORT, fast_chat_running
from tests.support.proving import canary_running, wait_until

HEARTBEATS = 20 if FULL else 10
PERIOD_S = 10 if FULL else 2
ERROR_MAX_US = 100
pytestmark = [
    pytest.mark.bench,
    pytest.mark.skipif(os.geteuid() != 0, reason="a packet socket needs root"),
]


def config() -> str:
    regions = [f'[regions.r{number}]\nwatches = ["chat"]' for number in range(REGIONS)]
    shard = ['driver = "centrifugo"', 'region = "r0"', 'secret_env = "CHAT_SECRET"']
    nodes = [f'{name} = "http://{host}:{PORT}"' for name, host in NODES.items()]
    period = f'[heartbeat]\nperiod = "{PERIOD_S}s"\nrenew = "1h"'
    return "\n".join(
        ['fleet = "drill"', period, *regions, "[shards.chat]", *shard, "[shards.chat.nodes]", *nodes]
    )


@pytest.mark.parametrize("is_busy", [False, True], ids=["quiet", "busy"])
def test_reported_arrivals_against_a_capture(is_busy: bool, tmp_path: Path) -> None:
    (tmp_path / "regions.toml").write_text(config())
    words = ("run", "--json", "--config", tmp_path / "regions.toml", "--journal", tmp_path / "journal")
    out = tmp_path / "events"
    with (
        fast_chat_running(*NODES.values()),
        capturing(NODES.values()) as [captured],
        canary_running(*words, "--listen", "none", out=out, environ={"CHAT_SECRET": "k" * 32}) as agent,
    ):
        wait_until(lambda: len(captured) > 1, 120.0)
        if is_busy:
            with busy_core(agent.process.pid):
                time.sleep(HEARTBEATS * PERIOD_S / len(NODES))
        else:
            time.sleep(HEARTBEATS * PERIOD_S / len(NODES))
        assert agent.end(signal.SIGTERM) == 0
    reported: Times = defaultdict(list)
    for line in out.read_text().splitlines():
        if line.startswith('{"event":"received"'):
            event = json.loads(line)
            reported[event["heartbeat"]].append(event["wall"])
    errors = errors_s(captured, reported)
    assert errors, {name: (len(times), len(captured.get(name, ()))) for name, times in reported.items()}
    p50, p99 = (quantiles(errors, n=100)[place - 1] for place in (50, 99))
    case = f"error of {len(errors)} arrivals on a {'busy' if is_busy else 'quiet'} core"
    show(f"{case}, median", [p50 * 1e6], unit="us")
    show(f"{case}, 99th percentile", [p99 * 1e6], ERROR_MAX_US, "us")

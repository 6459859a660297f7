"""Floods all sessions of an agent with as many messages as it will read, and measures how soon it judges
again afterwards.

The server keeps the buffers of every connection full, so it offers more than any capacity. Set
`CANARY_BENCH=full` for the figures that docs may quote.
"""

import signal
import time
from pathlib import Path

import httpx
import pytest

from canary.events import FAILED, Alarm, Closed, Stalled, Tier, Verdict
from canary.journal import follow
from tests.bench.figures import Guard, show
from tests.bench.measured_agent import NODES, config, deliveries
from tests.bench.memory import memory_bytes
from tests.bench.peer import FULL
from tests.support.fast_chat import fast_chat_running
from tests.support.proving import canary_running, wait_until

FLOOD_S = 30.0 if FULL else 5.0
RECOVERY_S = Guard(16)

pytestmark = pytest.mark.bench


def results(journal: Path) -> list[Closed]:
    with follow(journal) as rows:
        return [row.closed for row in rows.heartbeats_after(0, 10_000)]


def is_delivered(closed: Closed) -> bool:
    return all(settled.verdict is Verdict.DELIVERED for settled in closed.settled)


def test_an_agent_reports_a_flood_as_its_own_overload_and_recovers(tmp_path: Path) -> None:
    (tmp_path / "regions.toml").write_text(config())
    journal = tmp_path / "journal"
    words = (
        "run",
        "--config",
        tmp_path / "regions.toml",
        "--journal",
        journal,
        "--listen",
        "127.0.31.1:9464",
    )
    with (
        fast_chat_running(*NODES.values()) as (url, *_),
        canary_running(*words, out=tmp_path / "events", environ={"CHAT_SECRET": "k" * 32}) as agent,
    ):
        wait_until(lambda: deliveries(url) > 1000, 60.0)
        before_bytes = memory_bytes(agent.process.pid)
        httpx.get(f"{url}/flood", params={"seconds": FLOOD_S}, trust_env=False)
        ended_wall = time.time() + FLOOD_S
        time.sleep(FLOOD_S)
        grown_bytes = memory_bytes(agent.process.pid) - before_bytes
        flooded = httpx.get(f"{url}/flooded", trust_env=False).json()
        wait_until(
            lambda: sum(one.sent_at > ended_wall for one in results(journal) if is_delivered(one)) >= 30,
            120.0,
        )
        assert agent.end(signal.SIGTERM) == 0
    assert "Traceback" not in agent.err.read_text()
    with follow(journal) as rows:
        events = [row.event for row in rows.transitions_after(0, 10_000)]
    assert any(isinstance(event, Stalled) for event in events)
    assert [event for event in events if isinstance(event, Alarm) and event.tier is Tier.PAGE] == []
    judged = results(journal)
    assert [one for closed in judged for one in closed.settled if one.verdict in FAILED] == []
    last_void_wall = max([one.sent_at for one in judged if not is_delivered(one)], default=ended_wall)
    case = f"a flood of {flooded / FLOOD_S:.0f} messages a second for {FLOOD_S:g} s"
    show(
        f"{case}: time until all heartbeats count again",
        [max(last_void_wall - ended_wall, 0.0)],
        RECOVERY_S,
        "s",
    )
    show(f"{case}: further memory", [grown_bytes / 1e6], unit="MB")

"""Serves the live page of the demonstration fleet, fed with synthetic events: `python -m
tests.bench.paged_agent PORT JOURNAL`.

36 routes get a heartbeat a second, and every event passes through the metrics and the live page as in a real
agent.
"""

import sys
import time
from collections.abc import Iterator
from pathlib import Path

import trio

from canary.events import (
    Attached,
    Canary,
    End,
    Event,
    Heartbeat,
    HeartbeatId,
    Labels,
    Live,
    Outcome,
    Route,
    Sent,
)
from canary.outputs.monitor import MonitorConfig, monitoring
from tests.support.rollout import NODES, REGIONS, _name

CANARIES = [
    Canary(
        _name(region, shard, node), region, shard, "http://x", sends=region == shard, node=f"{shard}-{node}"
    )
    for shard in REGIONS
    for node in NODES
    for region in REGIONS
]
ROUTES = [(one, other) for one in CANARIES if one.sends for other in CANARIES if one.shard == other.shard]


def heartbeats(seq: int, now: float, offset_s: float) -> Iterator[Event]:
    """Yield the events of a second in which all heartbeats arrive."""
    names = {}
    for canary in CANARIES:
        if canary.sends:
            of = Heartbeat(
                HeartbeatId(f"x.{canary.name}.{seq}"), canary.name, canary.shard, seq, now, now + offset_s
            )
            names[canary.name] = of.id
            yield Sent(of, now)
    for sender, receiver in ROUTES:
        labels = Labels(
            sender.shard,
            End(sender.region, sender.node, "good-1"),
            End(receiver.region, receiver.node, "good-1"),
        )
        for live in (Live.EXPECTED, Live.ARRIVED):
            latency_s = 0.012 if live is Live.ARRIVED else None
            route = Route(sender.name, receiver.name)
            yield Outcome(names[sender.name], route, live, now, now, latency_s, labels)


async def main(port: str, journal: Path) -> None:
    offset_s = time.time() - trio.current_time()
    monitor = MonitorConfig(
        fleet="bench",
        agent="bench",
        version="bench",
        canaries=CANARIES,
        routes=[Route(sender.name, receiver.name) for sender, receiver in ROUTES],
        period_s=1.0,
        wall_offset_s=offset_s,
        journal=journal,
        evidence=dict,
        say=print,
        listen=f"127.0.0.1:{port}",
    )
    async with monitoring(monitor) as observe:
        for canary in CANARIES:
            observe(Attached(canary.name, trio.current_time(), canary.node, "good-1", "c"))
        for seq in range(10**9):
            for event in heartbeats(seq, trio.current_time(), offset_s):
                observe(event)
            await trio.sleep(1.0)


if __name__ == "__main__":
    trio.run(main, sys.argv[1], Path(sys.argv[2]))

"""Results of spot checks."""

from canary.judge.spotcheck.latency import LatencyLimit
from canary.outputs.console.follow_up import FollowUp
from canary.outputs.console.summary import Summary, summarise
from tests.outputs.records import (
    FAR,
    closed,
    heartbeat,
    settled,
)


def limited(count: int, latency_s: float, *more: LatencyLimit) -> Summary:
    """Check with `count` heartbeats to two receivers, that all take `latency_s`, and with a limit of 300 ms
    for p95.
    """
    beats = [heartbeat(seq, 100.0 + seq) for seq in range(count)]
    records = [
        closed(of, settled(of, latency_s=latency_s), settled(of, FAR, latency_s=latency_s)) for of in beats
    ]
    follow_up = FollowUp(journal="kept.sqlite", heartbeats_min=11)
    return summarise(records, {}, None, follow_up, [*more, LatencyLimit(95, 0.3)])

"""Compares the CPU time of canary with that of a peer in the same run, so that a figure does not depend on
the machine.

The peer parses one heartbeat, as a chat delivers it, with Python's `json`: roughly the least that a client
does for a delivery. The unit `x` is the time that this takes.
"""

import json
import os
from collections.abc import Callable, Sequence
from statistics import median
from time import thread_time

from canary.events import CanaryName, Heartbeat, HeartbeatId, Shape
from canary.wire import encode
from tests.bench.figures import show

FULL = os.environ.get("CANARY_BENCH") == "full"
"""Whether to run often enough for figures that docs may quote."""

SENDER = CanaryName("us-east-at-us-east-1")
HEARTBEAT = Heartbeat(
    HeartbeatId(f"k3x9.{SENDER}.42"), SENDER, "us-east", 42, 42.0, 1.7e9, Shape("canary:heartbeats")
)
MESSAGE = json.dumps({"type": "message.new", "message": encode(HEARTBEAT, "demo", 1.0)}).encode()
PARSED_AT_ONCE = 200


def parse_s() -> float:
    """Return the CPU time in which the peer parses one message, in seconds."""
    began = thread_time()
    for _ in range(PARSED_AT_ONCE):
        json.loads(MESSAGE)
    return (thread_time() - began) / PARSED_AT_ONCE


def spent_s(work: Callable[[], object]) -> float:
    """Return the CPU time of one call in this thread, in seconds."""
    began = thread_time()
    work()
    return thread_time() - began


def show_pairs(case: str, pairs: Sequence[tuple[float, float]], bar: float) -> None:
    """Print the ratio of two times in seconds, that of canary and that of its peer, each measured several
    times.
    """
    show_ratios(case, [mine / peer for mine, peer in pairs], bar, median(mine for mine, _ in pairs))


def show_ratios(case: str, ratios: Sequence[float], bar: float, took_s: float) -> None:
    """Print the ratios of canary's time to that of its peer. `took_s` is canary's time in seconds."""
    show(case, ratios, bar, note=f"{took_s * 1e6:.1f} us")

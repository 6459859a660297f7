"""Sums: the counts of deliveries that the journal keeps after their heartbeats are deleted.

Reports and charts are made from them.

    sum.py        the record `Sum`, and how sums are added
    latencies.py  the histogram of latencies in a sum
    details.py    the keys of its other counts
    counting.py   turns heartbeats and transitions into sums
    stored.py     their table, and how long each width is kept
    writing.py    keeps that table up to date, also for a journal of an older format
    reading.py    returns the sums of a period, from one journal or several
    probes.py     does all this for probes
    held.py       turns the results of probes into times down
    weighing.py   computes the availability over time; `stretches.py` has the operations on times
    silence.py    judges one region's silence by the journal of the senders
    runs.py       records what was configured, and when the agent was stopped
    guard.py      keeps a bug in the sums from stopping the rest of the journal

A sum has a *width*: it counts the deliveries that were due in one minute, hour or day, or at exactly one
time. The time that it covers is its *slot*. Narrow sums are deleted earlier than wide ones.
"""

from canary.journal.clock.history import Stretch
from canary.journal.sums.latencies import (
    LATENCY_MIN_S,
    LATENCY_STEP,
    LatencyHistogram,
    LatencyQuantiles,
    latency_bucket,
)
from canary.journal.sums.sum import (
    DAY,
    EXACT,
    HOUR,
    MINUTE,
    SILENCE_S,
    Sum,
    SumKey,
    add_counts,
    coarser,
    joined,
    slot_of,
    watched_s,
)

__all__ = [
    "DAY",
    "EXACT",
    "HOUR",
    "LATENCY_MIN_S",
    "LATENCY_STEP",
    "MINUTE",
    "SILENCE_S",
    "LatencyHistogram",
    "LatencyQuantiles",
    "Stretch",
    "Sum",
    "SumKey",
    "add_counts",
    "coarser",
    "joined",
    "latency_bucket",
    "slot_of",
    "watched_s",
]

"""The judge of an agent that probes functions: one `Watch` for the heartbeats, and one for each function of each shard.

Rates of false alarms add up, however the functions depend on each other. So the heartbeats keep `TEXT_SHARE` of both budgets, and the
functions share the rest equally. Of a function's findings, only `Probed` and `IncidentChanged` leave this package.
"""

from canary.judge.probes.probing_watch import TEXT_SHARE, ProbingWatch, watch_of

__all__ = [
    "TEXT_SHARE",
    "ProbingWatch",
    "watch_of",
]

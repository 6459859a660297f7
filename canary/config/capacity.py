"""Estimates for how long a journal keeps single heartbeats, for `canary config`."""

from collections.abc import Iterable

from canary.config.records import Retention

ROW_BYTES, DELIVERY_BYTES = 580, 32
"""What a delivered heartbeat takes in the file, with its indexes, and each of its receivers.

Measured with 6 and with 60 receivers.
"""

PROBE_BYTES, OBSERVATION_BYTES = 300, 50
"""The same for a probe, and for each user that must see its result."""

SUMS_BYTES_PER_FUNCTION = 650_000
"""What the sums of 13 months take for one function of a shard with three nodes."""

SUMS_BYTES_PER_ROUTE = 2_000_000
"""What the sums of 13 months take, for each route of a small fleet. Those of a large one take less."""

SUMS_SHARE_MAX = 0.5
"""However large the sums are, the rest of the limit is left for the rows, which alerts and traces still
need.
"""


def heartbeats_kept_s(
    retention: Retention,
    senders: Iterable[tuple[float, int]],
    probes: Iterable[tuple[float, int, int]] = (),
) -> float:
    """Return about how many seconds of heartbeats and probes fit beside the sums, at most `keep`.

    `senders` has, for each sender, its period in seconds and the number of its receivers. `probes` has, for
    each function of each shard, its period and the numbers of its probers and routes.
    """
    senders = list(senders)
    receiver_counts = [count for _, count in senders]
    functions = list(probes)
    bytes_per_s = sum((ROW_BYTES + DELIVERY_BYTES * count) / period_s for period_s, count in senders)
    for probe_period_s, probers, routes in functions:
        bytes_per_s += (PROBE_BYTES * probers + OBSERVATION_BYTES * routes) / probe_period_s
    if not bytes_per_s:
        return retention.keep_s
    sums_bytes = SUMS_BYTES_PER_ROUTE * sum(receiver_counts) + SUMS_BYTES_PER_FUNCTION * len(functions)
    free_bytes = retention.bytes_max - min(sums_bytes, retention.bytes_max * SUMS_SHARE_MAX)
    return min(retention.keep_s, free_bytes / bytes_per_s)

"""Writes the hourly sums of November 2026 with known outages, as an agent with a heartbeat a second would have stored them.

Times are ranges of seconds since the begin of the month. Heartbeats for a whole month would take an hour to write.
"""

import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing
from datetime import UTC, datetime
from itertools import pairwise
from pathlib import Path

from canary.events import Availability
from canary.journal import follow, open_journal
from canary.journal.sums import HOUR, MINUTE, Sum, SumKey, latency_bucket
from canary.journal.sums.stored import SumsProgress, store_progress, store_sums

BEGIN_WALL = datetime(2026, 11, 1, tzinfo=UTC).timestamp()
DAY_S = 86_400
MONTH_S = 30 * DAY_S
PLANNED = range(14 * DAY_S + 7_230, 14 * DAY_S + 9_930)
UNWATCHED = range(24 * DAY_S + 1_000, 24 * DAY_S + 11_800)
OUTAGES = (
    (range(2 * DAY_S + 3_517, 2 * DAY_S + 4_117), 1.0),
    (range(10 * DAY_S - 700, 10 * DAY_S + 1_100), 0.5),
    (range(19 * DAY_S + 50, 19 * DAY_S + 95), 1 / 3),
    (PLANNED, 1.0),
)
"""When deliveries fail, and which share of them."""
DELIVERIES = 18
"""Each second, on a shard and to a region."""
BUCKETS = 60
"""Of the latencies of one hour."""


def write_month(path: Path, shards: Sequence[str], regions: Sequence[str]) -> None:
    """Write a journal in which all regions watch all shards. Each week has another build."""
    with open_journal(path, "test", 0.0):
        pass
    with follow(path) as journal, closing(sqlite3.connect(path)) as database, database:
        for hour in range(0, MONTH_S, HOUR):
            sums = [
                _sum(SumKey(shard, shard, region, f"week-{hour // (7 * DAY_S)}", planned=is_planned), seconds)
                for seconds, is_planned in _parts(hour)
                for shard in shards
                for region in regions
            ]
            store_sums(database, journal, sums, HOUR)
        store_progress(
            database, SumsProgress(BEGIN_WALL + MONTH_S, BEGIN_WALL + MONTH_S, BEGIN_WALL + MONTH_S - 1)
        )


def _parts(hour: int) -> Iterator[tuple[range, bool]]:
    borders = [PLANNED.start, PLANNED.stop, UNWATCHED.start, UNWATCHED.stop]
    for begin, end in pairwise([hour, *[one for one in borders if hour < one < hour + HOUR], hour + HOUR]):
        if begin not in UNWATCHED:
            yield range(begin, end), begin in PLANNED


def _sum(key: SumKey, seconds: range) -> Sum:
    outages = [(during, share) for during, share in OUTAGES if _common(during, seconds)]
    minutes = {}
    for minute in range(seconds.start // MINUTE * MINUTE, seconds.stop, MINUTE):
        due = _common(range(minute, minute + MINUTE), seconds)
        failed = sum(len(_common(during, due)) * share for during, share in outages)
        minutes[int(BEGIN_WALL) + minute] = Availability(
            DELIVERIES * (len(due) - failed), DELIVERIES * failed
        )
    deliveries = sum(minutes.values(), Availability())
    first = latency_bucket(0.002 if key.receiver_region == key.sender_region else 0.1)
    return Sum(
        BEGIN_WALL + seconds.start,
        HOUR,
        key,
        deliveries,
        minutes,
        [(BEGIN_WALL + seconds.start, BEGIN_WALL + seconds[-1])],
        {"delivered": round(deliveries.arrived)},
        {first + step: round(deliveries.arrived / 8 * (7 / 8) ** step) for step in range(BUCKETS)},
    )


def _common(one: range, other: range) -> range:
    return range(max(one.start, other.start), min(one.stop, other.stop))

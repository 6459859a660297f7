"""Writes the hourly sums of November 2026 with known outages, as an agent with a heartbeat a second would
have stored them.

Times are ranges of seconds since the begin of the month. Heartbeats for a whole month would take an hour to
write.
"""

import sqlite3
import time
from collections.abc import Iterator, Sequence
from contextlib import closing
from datetime import UTC, datetime
from itertools import pairwise
from pathlib import Path

from msgspec.structs import replace

from canary.events import Availability, Change, IncidentChanged, Rate
from canary.journal import follow, open_journal
from canary.journal.sums import DAY, HOUR, MINUTE, Sum, SumKey, latency_bucket
from canary.journal.sums.probes import TABLE
from canary.journal.sums.stored import SumsProgress, store_progress, store_sums
from canary.journal.sums.sum import Down
from tests.outputs.records import incident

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


def write_month(
    path: Path, shards: Sequence[str], regions: Sequence[str], functions: Sequence[str] = ()
) -> None:
    """Write a journal in which all regions watch all shards. Each week has another build.

    The first three `functions` fail for an hour each day, and each such hour is an incident.
    """
    with open_journal(path, "test", 0.0) as journal:
        journal.append([*_incidents(shards[0], functions[:3])])
    with follow(path) as journal, closing(sqlite3.connect(path)) as database, database:
        for hour in range(0, MONTH_S, HOUR):
            sums = [
                _sum(SumKey(shard, shard, region, f"week-{hour // (7 * DAY_S)}", planned=is_planned), seconds)
                for seconds, is_planned in _parts(hour)
                for shard in shards
                for region in regions
            ]
            store_sums(database, journal, sums, HOUR)
        for day in range(0, MONTH_S, DAY_S):
            probe_sums = [
                _probe_sum(
                    SumKey(shard, shard, shard, f"week-{day // (7 * DAY_S)}", function, pace=1 / 60),
                    day,
                    number < 3,
                )
                for shard in shards
                for number, function in enumerate(functions)
            ]
            store_sums(database, journal, probe_sums, DAY, TABLE)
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


def _probe_sum(key: SumKey, day: int, is_failing: bool) -> Sum:
    wall = BEGIN_WALL + day
    failed = 6 * 60 if is_failing else 0
    arrived = 6 * 1440 - failed
    return Sum(
        wall,
        DAY,
        key,
        Availability(arrived, failed),
        watched=[(wall, wall + DAY)],
        latency={latency_bucket(0.01) + step: arrived // BUCKETS for step in range(BUCKETS)},
        down=[Down(wall, wall + HOUR, 1.0)] if is_failing else [],
    )


def _incidents(shard: str, functions: Sequence[str]) -> Iterator[IncidentChanged]:
    for day in range(0, MONTH_S, DAY_S) if functions else ():
        wall = BEGIN_WALL + day
        whole = replace(
            incident(name=time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(wall + 50))),
            shards=(shard,),
            function=functions[0],
            onset_wall=wall,
            opened_wall=wall + 50,
            last_failure_wall=wall + HOUR,
            resolved_wall=wall + HOUR + 120,
            worst=Rate(6, 6),
            deliveries=Rate(360, 360),
        )
        parts = tuple(replace(whole, function=function) for function in functions)
        yield IncidentChanged(replace(whole, parts=parts), Change.RESOLVED, "over", wall + HOUR + 120)


def _common(one: range, other: range) -> range:
    return range(max(one.start, other.start), min(one.stop, other.stop))

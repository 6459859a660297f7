"""Measures the size of the sums, and the time to read a month of them, for the demo fleet and for a larger
one.
"""

from pathlib import Path
from time import thread_time

import pytest
from msgspec.structs import replace

from canary.events import Attached, CanaryName
from canary.journal import Journal, follow, open_journal
from canary.journal.sums import HOUR, MINUTE, Sum, coarser
from canary.journal.sums.reading import sums_between
from canary.journal.sums.stored import HOURS_KEPT_S, MINUTES_KEPT_S, SumsProgress, pack_sums, store_progress
from canary.outputs.page.history import History
from canary.outputs.report.page import render_page
from canary.outputs.report.reading import span_report
from canary.outputs.report.timeline import TimeSpan
from tests.bench.figures import Guard, show
from tests.support.rollout import write_rollout

pytestmark = pytest.mark.bench

MONTH = TimeSpan(1_793_491_200.0, 1_793_491_200.0 + 30 * 86400)  # November 2026
REPORT_MAX_S, READ_MAX_S, SIZE_MAX_MB = 6.0, 2.0, 100


@pytest.mark.parametrize("times", [1, pytest.param(3, marks=pytest.mark.long)])
def test_a_month_is_read_in_seconds_and_13_months_are_small(tmp_path: Path, times: int):
    """Each hour has a deploy and failures, so it has twice the sums of a calm one."""
    path, minutes = tmp_path / "month.sqlite", _minutes(tmp_path, times)
    with open_journal(path, "demo", 0.0) as journal:
        size_mb = _write_month(journal, minutes) / 1e6
        if times == 1:  # each canary renews its session every three minutes
            names = [(CanaryName(f"canary-{number}"), f"node-{number % 6}") for number in range(12)]
            walls = range(int(MONTH.begin_wall), int(MONTH.end_wall), 180)
            journal.append(
                [Attached(name, wall, node, "good-1", "c1") for wall in walls for name, node in names]
            )
    with follow(path) as follower:
        began = thread_time()
        report = span_report(follower, MONTH)
        render_page(report)
        reported = thread_time()
        history = History(path, lambda: MONTH.end_wall)
        assert history.read(follower)
        steps = history.period("month").steps
        shown = thread_time()
    report_max_s = Guard(REPORT_MAX_S * times)
    show(f"a report on a month, {times} x the demo fleet", [reported - began], report_max_s, "s")
    show(f"the month on the page after a start, {times} x", [shown - reported], READ_MAX_S * times, "s")
    show(f"the sums of 13 months, {times} x", [size_mb], SIZE_MAX_MB * times, "MB")
    assert report.deliveries.due == sum(step.deliveries.due for step in steps) == 36 * times * MONTH.lasted_s
    assert size_mb <= SIZE_MAX_MB * times


def _minutes(place: Path, times: int) -> list[list[Sum]]:
    """Return the sums of two calm minutes and one with failures, as the journal counts them."""
    write_rollout(place / "rollout.sqlite", 60)
    with follow(place / "rollout.sqlite") as journal:
        walls = journal.sum_walls(MINUTE, 0, MONTH.end_wall)[:3]
        found = [[*sums_between(journal, wall, wall + MINUTE, MINUTE)] for wall in walls]
    return [
        [
            replace(one, key=replace(one.key, shard=f"{one.key.shard}-{n}"))
            for one in sums
            for n in range(times)
        ]
        for sums in found
    ]


def _moved(sums: list[Sum], wall: float) -> list[Sum]:
    by_s = wall - sums[0].begin_wall
    return [
        replace(
            one,
            begin_wall=wall,
            minutes={int(minute + by_s): found for minute, found in one.minutes.items()},
            watched=[(first + by_s, last + by_s) for first, last in one.watched],
        )
        for one in sums
    ]


def _write_month(journal: Journal, minutes: list[list[Sum]]) -> float:
    """Store the hours of a month and the minutes of its last day.

    Return the bytes that all sums of 13 months would take.
    """
    first = [one for n in range(60) for one in _moved(minutes[n % 3], MONTH.begin_wall + n * MINUTE)]
    hour, size = coarser(first, HOUR), 0.0
    for width_s, lasted_s, kept_s in ((HOUR, MONTH.lasted_s, HOURS_KEPT_S), (MINUTE, 86400, MINUTES_KEPT_S)):
        before = journal.size_bytes()
        with journal._database.transaction() as database:
            for wall in range(int(MONTH.end_wall - lasted_s), int(MONTH.end_wall), width_s):
                sums = _moved(hour if width_s == HOUR else minutes[wall // MINUTE % 3], wall)
                database.execute("INSERT INTO sums VALUES (?, ?, ?)", (width_s, wall, pack_sums(sums)))
            store_progress(database, SumsProgress(MONTH.end_wall, MONTH.end_wall, MONTH.end_wall))
        size += (journal.size_bytes() - before) * kept_s / lasted_s
    return size

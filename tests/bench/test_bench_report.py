"""Measures the size, the CPU time and the memory of an incident report over half an hour of the demo
fleet.
"""

import tracemalloc
from collections import deque
from math import inf
from pathlib import Path
from time import thread_time

import pytest

from canary.journal import follow
from canary.outputs.report.page import render_page
from canary.outputs.report.reading import incident_report
from tests.bench.figures import Guard, show
from tests.bench.peer import show_ratios, spent_s
from tests.support.rollout import write_rollout

pytestmark = pytest.mark.bench

INCIDENT_S = 1800
SIZE_MAX_KB = 150  # small enough for an attachment
DECODED_MAX = Guard(24)  # times the CPU of reading and decoding the same rows, because a user waits for it
MEMORY_MAX_MB = Guard(6.5)


def test_a_report_over_half_an_hour_is_small_and_fast(tmp_path: Path):
    write_rollout(tmp_path / "canary.sqlite", INCIDENT_S)
    with follow(tmp_path / "canary.sqlite") as journal:
        decoded_s = spent_s(lambda: deque(journal.heartbeats_between(0, inf), maxlen=0))
        began = thread_time()
        report = incident_report(journal, journal.incidents()[-1])
        page = render_page(report)
        took_s = thread_time() - began
    size_kb = len(page.encode()) / 1000
    show(f"a page about {report.tried.heartbeats.total} heartbeats", [size_kb], SIZE_MAX_KB, "kB")
    show_ratios("the page, against decoding all rows", [took_s / decoded_s], DECODED_MAX, took_s)
    assert report.tried.routes == 36
    assert size_kb < SIZE_MAX_KB


def test_the_memory_for_a_report_does_not_grow_with_its_time_span(tmp_path: Path):
    """Rows are counted one by one and not kept."""
    _peak_mb(tmp_path / "first.sqlite", 10)  # the first report compiles the templates
    peaks = [_peak_mb(tmp_path / f"{lasted_s}.sqlite", lasted_s) for lasted_s in (60, 600)]
    for minutes, peak in zip((1, 10), peaks, strict=True):
        show(f"peak of memory for a report about {minutes} min", [peak], MEMORY_MAX_MB, "MB")
    assert peaks[1] < MEMORY_MAX_MB
    assert peaks[1] < peaks[0] + 1


def _peak_mb(path: Path, incident_s: int) -> float:
    write_rollout(path, incident_s)
    with follow(path) as journal:
        tracemalloc.start()
        render_page(incident_report(journal, journal.incidents()[-1]))
        _, peak = tracemalloc.get_traced_memory()
        tracemalloc.stop()
    return peak / 1e6

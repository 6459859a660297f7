"""Measures the CPU time of the report about a month, and of its figures on the live page, for the demo fleet
and for ten times as much.
"""

from pathlib import Path

import pytest

from canary.functions import FUNCTIONS
from canary.outputs.slo.recent import RecentLevels
from tests.bench.figures import show
from tests.bench.peer import FULL, spent_s
from tests.outputs.page.states import HEALTHY
from tests.support.proving import invoke
from tests.support.simulated_month import BEGIN_WALL, MONTH_S, write_month

pytestmark = pytest.mark.bench

MONTH_MAX_S = 2.0


@pytest.mark.parametrize("times", [1, 10] if FULL else [1])
def test_a_month_is_reported_within_seconds(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, times: int):
    shards = ["us-east", *[f"shard-{number}" for number in range(1, 2 * times)]]
    write_month(tmp_path / "canary.sqlite", shards, ["us-east", "singapore"], list(FUNCTIONS))
    (tmp_path / "regions.toml").write_text('[objectives]\navailability = "99.9%"\nlatency = "1s"')
    monkeypatch.setattr("time.time", lambda: BEGIN_WALL + MONTH_S)
    codes, months = [], []
    for words in (("--month", "2026-11"), ("--since", "30d")):
        took_s = spent_s(lambda words=words: codes.append(invoke("report", *words, cwd=tmp_path).code))
        show(f"canary report {' '.join(words)}, {len(shards)} shards", [took_s], times * MONTH_MAX_S, "s")
    levels = RecentLevels(tmp_path / "canary.sqlite", lambda: BEGIN_WALL + MONTH_S - 1)
    took_s = spent_s(lambda: months.append(levels.months(HEALTHY)))
    show(f"the figures of 30 days on the live page, {len(shards)} shards", [took_s], times * MONTH_MAX_S, "s")
    assert codes == [1, 1]  # three functions miss the objective
    assert sorted(months[0]) == sorted(shards)

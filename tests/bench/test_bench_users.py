"""Measures the CPU time of the demo fleet with `users = 24`, against the same fleet without.

Both agents run at the same time on one test cluster, each with its own users and channels.
"""

import signal
import time
from itertools import pairwise
from pathlib import Path

import pytest

from tests.bench.figures import show
from tests.bench.measured_agent import FULL, cpu_s
from tests.support.proving import canary_running, cluster_running

pytestmark = [pytest.mark.bench, pytest.mark.long]

NET = 68
WARM_UP_S = 20.0
WINDOWS, WINDOW_S = (3, 210.0) if FULL else (1, 70.0)
"""Both lengths are multiples of the time between two visits."""


def test_cpu_time_with_users(tmp_path: Path) -> None:
    with cluster_running(tmp_path / "cluster", NET) as cluster:
        plain = cluster.config().read_text().replace("watches =", 'instances = ["a", "b"]\nwatches =')
        (tmp_path / "a.toml").write_text(plain)
        (tmp_path / "b.toml").write_text(plain.replace("api_key =", "users = 24\napi_key ="))

        def running(name: str):
            words = ("--config", tmp_path / f"{name}.toml", "--journal", tmp_path / name, "--instance", name)
            return canary_running("run", *words, "--listen", "none", out=tmp_path / f"{name}.out")

        with running("a") as without, running("b") as with_users:
            time.sleep(WARM_UP_S)
            readings = [(cpu_s(without.process.pid), cpu_s(with_users.process.pid))]
            for _ in range(WINDOWS):
                time.sleep(WINDOW_S)
                readings.append((cpu_s(without.process.pid), cpu_s(with_users.process.pid)))
            assert without.end(signal.SIGTERM) == with_users.end(signal.SIGTERM) == 0
        assert "-user-us-east-3-agent-b" in "".join(path.read_text() for path in cluster.log.iterdir())
    used_s = [(after[0] - before[0], after[1] - before[1]) for before, after in pairwise(readings)]
    note = f"{100 * used_s[-1][0] / WINDOW_S:.1f} % CPU"
    show("CPU time of the demo fleet with 24 users, against none", [b / a for a, b in used_s], 1.1, note=note)

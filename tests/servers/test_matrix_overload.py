"""A real Synapse that is short of CPU time recovers from an outage as soon with canary's extra traffic as
without it.

The two trials run one after the other, because the homeserver has fixed addresses.
"""

import os
import signal
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.servers.fleet import Fleet, fleet_on, is_page, watching
from tests.servers.synapse import WORKERS, Homeserver, homeserver_running
from tests.support.proving import Json, wait_until

pytestmark = [pytest.mark.servers, pytest.mark.long, pytest.mark.alone, pytest.mark.timeout(1500)]

PERIOD_S, OUTAGE_S, CALM_S = 2.0, 60.0, 30.0
ROOM = 1.5
"""Synapse gets this many times the CPU time that the usual traffic takes."""
NOISE_S = 20.0
"""The workers reconnect to Redis after a random pause."""


def cpu_s(pids: Sequence[int]) -> float:
    stats = [Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in pids]
    return sum(int(stat[11]) + int(stat[12]) for stat in stats) / os.sysconf("SC_CLK_TCK")


@contextmanager
def held_to(share: float, pids: Sequence[int]) -> Iterator[None]:
    """Stop the processes whenever they have together used more than this share of a core.

    A cgroup would need privileges.
    """
    done = threading.Event()

    def hold() -> None:
        allowed_s, at = cpu_s(pids), time.monotonic()
        while not done.wait(0.02):
            used_s, now = cpu_s(pids), time.monotonic()
            allowed_s, at = min(allowed_s + share * (now - at), used_s + share * PERIOD_S), now
            for pid in pids:
                os.kill(pid, signal.SIGSTOP if used_s > allowed_s else signal.SIGCONT)
        for pid in pids:
            os.kill(pid, signal.SIGCONT)

    thread = threading.Thread(target=hold)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


def is_bad(settled: Json) -> bool:
    return settled["verdict"] not in ("delivered", "void") or (settled["latency_s"] or 0.0) > 3.0


def recovery_s(homeserver: Homeserver, fleet: Fleet) -> float:
    """Stop Redis, and return the time from its return to the last verdict on a slow or failed heartbeat."""
    with homeserver.without_redis():
        time.sleep(OUTAGE_S)
    repaired_wall = time.time()

    def bad_wall() -> float:
        return max([repaired_wall, *(one["wall"] for one in fleet.events("settled", is_bad))])

    def is_calm() -> bool:
        good = fleet.events("settled", lambda one: one["verdict"] == "delivered")
        return good[-1]["wall"] > bad_wall() + CALM_S

    wait_until(is_calm, 400)
    assert fleet.events("alarm", is_page)
    return bad_wall() - repaired_wall


def test_a_busy_synapse_recovers_as_soon_as_without_extra_traffic(tmp_path: Path):
    share, recovered_s = 0.0, {}
    with homeserver_running(tmp_path / "homeserver") as homeserver:
        pids = [homeserver.processes.running[name].pid for name in WORKERS]
        config = watching("matrix", homeserver.urls, admin_url=homeserver.admin_url)
        for extra in ("false", "true"):
            text = config.replace('period = "1s"', f'period = "{PERIOD_S:g}s"\nextra_traffic = {extra}')
            text = text.replace('resolve_hold = "5s"', "")
            with fleet_on(tmp_path / extra, text, {"CHAT_SECRET": homeserver.secret}) as fleet:
                time.sleep(10)
                before_s = cpu_s(pids)
                time.sleep(20)
                share = share or ROOM * (cpu_s(pids) - before_s) / 20
                with held_to(share, pids):
                    recovered_s[extra] = recovery_s(homeserver, fleet)
                print(
                    f"\nextra_traffic = {extra}, {share:.0%} of a core: "
                    f"recovered after {recovered_s[extra]:.0f} s"
                )
    assert recovered_s["true"] <= 1.2 * recovered_s["false"] + NOISE_S

"""Two pages on the Socket.IO example, beside two canaries of the protocol's driver.

The figures are those of the agent with all its child processes. CANARY_BROWSER_MINUTES=60 measures an hour.
"""

import os
import time
from statistics import mean, median

import pytest

from tests.bench.figures import show
from tests.bench.measured_agent import cpu_s as own_cpu_s
from tests.bench.peer import FULL
from tests.servers.custom.stacks import SocketIo
from tests.servers.fleet import Fleet, fleet_on
from tests.support.process_tree import cpu_s, proportional_bytes

MINUTES = float(os.environ.get("CANARY_BROWSER_MINUTES", "12" if FULL else "3"))
"""The memory rises and falls as pages are renewed. A short run has too few samples to show growth."""
WARM_UP_S, SAMPLE_S = 30.0, 7.0

pytestmark = [pytest.mark.bench, pytest.mark.long]


class OneNode(SocketIo):
    network = "127.0.171"
    names = ("n1",)


def latency_us(fleet: Fleet) -> float:
    delivered = fleet.events("settled", lambda settled: settled["verdict"] == "delivered")
    between_two = [one for one in delivered if one["route"]["sender"] != one["route"]["receiver"]]
    return median(one["latency_s"] for one in between_two) * 1e6


@pytest.mark.timeout(60 * MINUTES + 600)
def test_two_pages(tmp_path):
    with OneNode(tmp_path / "chat") as chat:
        shard, environ = f'[shards.chat]\nurl = "{chat.urls["n1"]}"\n', {"CHAT_SECRET": chat.secret}
        keys = 'driver = "custom"\ncanaries = 2\nsecret_env = "CHAT_SECRET"'
        protocol = f'heartbeat.period = "3s"\n{shard}{keys}{chat.description}'
        with (
            fleet_on(tmp_path / "protocol", protocol, environ) as peer,
            fleet_on(tmp_path / "pages", shard + chat.page, environ) as pages,
        ):
            time.sleep(WARM_UP_S)
            agent, megabytes = pages.running.process.pid, []
            began_at, began_cpu_s = time.monotonic(), cpu_s(agent)
            began_own_s = own_cpu_s(agent)
            while time.monotonic() < began_at + 60 * MINUTES:
                time.sleep(SAMPLE_S)
                megabytes.append(proportional_bytes(agent) / 1e6)
            share = (cpu_s(agent) - began_cpu_s) / (time.monotonic() - began_at)
            own_share = (own_cpu_s(agent) - began_own_s) / (time.monotonic() - began_at)
            quarter = max(len(megabytes) // 4, 1)
            growth = mean(megabytes[-quarter:]) / mean(megabytes[quarter : 2 * quarter])
            show("two pages: share of a core", [100 * share], 15, "%")
            show("two pages: share of a core without Chromium and Playwright", [100 * own_share], unit="%")
            show("two pages: most memory", [max(megabytes)], 1000, "MB", f"mean {mean(megabytes):.0f} MB")
            show("two pages: memory in the last quarter of the time, against the second", [growth], 1.05)
            added_us = latency_us(pages) - latency_us(peer)
            show("two pages: median latency above that of the protocol's driver", [added_us], 30_000, "us")
            print(f"\n{dict(pages.verdicts())}")
            assert not pages.events("incident")
            assert not pages.events("blind")

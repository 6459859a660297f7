"""Pushes metrics to the real Prometheus while it is down, restarts, and refuses samples that are too old."""

import time
from pathlib import Path

import httpx
import pytest
from opentelemetry.sdk.metrics.export import MetricExportResult
from opentelemetry.sdk.resources import Resource

from canary.outputs.metrics.definitions import SEND_LAG, SENT, Family
from canary.outputs.metrics.histogram import Histogram
from canary.outputs.metrics.push import metrics_data, open_exporter
from tests.e2e.prometheus_server import Prometheus, prometheus
from tests.support.ports import free_ports
from tests.support.proving import canary_running, wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.long]

CONFIG = """
fleet = "drill"
[metrics]
endpoint = "{url}/api/v1/otlp"
interval = "200ms"
[regions.one]
watches = ["one"]
[shards.one]
url = "http://127.0.0.1:1"
api_key = "k"
secret_file = "secret"
"""
"""No chat server listens at this address.

The agent still counts how often its event loop wakes: four times a second.
"""


def test_a_restart_of_prometheus_loses_no_count(tmp_path: Path):
    port, listen = free_ports(2)
    (tmp_path / "secret").write_text("secret")
    config = tmp_path / "regions.toml"
    config.write_text(CONFIG.format(url=f"http://127.0.0.1:{port}"))
    words = [
        "run",
        "--config",
        config,
        "--journal",
        tmp_path / "journal.sqlite",
        "--listen",
        f"127.0.0.1:{listen}",
    ]

    def counted() -> int:
        """Return the agent's own count."""
        page = httpx.get(f"http://127.0.0.1:{listen}/metrics").text
        return int(page.partition("\ncanary_loop_lag_seconds_count")[2].split()[1])

    with canary_running(*words, out=tmp_path / "agent.log") as agent:
        with prometheus(tmp_path / "prometheus", port=port) as first:
            wait_until(lambda: stored(first) > 0)
        before = time.time()
        wait_until(lambda: "does not accept them (no answer" in agent.err.read_text())
        during = counted()
        with prometheus(tmp_path / "prometheus", port=port) as second:
            wait_until(lambda: stored(second) >= during)
            assert stored(second, at=before) > 0
            wait_until(lambda: "accepts them again" in agent.err.read_text())


def stored(one: Prometheus, at: float | None = None) -> float:
    """Return the count that Prometheus has at a time, by default now. 0: none."""
    when = f" @ {at:.3f}" if at else ""
    samples = one.ask(f'histogram_count(canary_loop_lag_seconds{{fleet="drill"}}{when})')
    return float(samples[0]["value"][1]) if samples else 0.0


def test_samples_that_are_older_than_the_newest_are_refused_unless_prometheus_allows_them(tmp_path: Path):
    lags = Histogram()
    lags.observe(0.5)
    families = [Family(SENT, [(("s", "a"), 3)]), Family(SEND_LAG, [(("s",), lags)])]
    resource = Resource({"service.name": "canary", "service.instance.id": "host"})
    now = time.time()

    with prometheus(tmp_path / "prometheus") as server:

        def push(at: float) -> str:
            exporter = open_exporter(f"{server.url}/api/v1/otlp", "http/protobuf")
            result = exporter.export(metrics_data(families, resource, now - 3600, at))
            assert (result is MetricExportResult.SUCCESS) == (not exporter.reason)
            return exporter.reason

        assert push(now) == ""
        assert push(now - 60) == '2 data points refused: HTTP 400: "out of order sample"'
        assert push(now + 1) == ""
        config = tmp_path / "prometheus" / "prometheus.yml"
        config.write_text(config.read_text() + "storage:\n  tsdb:\n    out_of_order_time_window: 10m\n")
        assert httpx.post(f"{server.url}/-/reload").is_success
        assert push(now - 60) == ""
        assert push(now - 1200) == '2 data points refused: HTTP 400: "too old sample"'

"""Runs the real Prometheus and Alertmanager, with the shipped configuration and rules but shorter times."""

import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx

from tests.monitoring.promql import MONITORING, RULES, program
from tests.support.ports import free_ports
from tests.support.proving import wait_until


@contextmanager
def running(name: str, log: Path, ready: str, *words: object) -> Iterator[None]:
    """Run a program during the block, which begins when the URL `ready` answers."""
    command = [str(program(name)), *map(str, words)]
    with log.open("a") as said:
        process = subprocess.Popen(command, stdout=said, stderr=said)

    def answers() -> bool:
        assert process.poll() is None, log.read_text()
        try:
            return httpx.get(ready).is_success
        except httpx.TransportError:
            return False

    try:
        wait_until(answers)
        yield
    finally:
        process.terminate()
        process.wait(timeout=30)


def changed(text: str, *changes: tuple[str, str]) -> str:
    """Replace the first occurrence of each old text, which must exist, by the new one."""
    for old, new in changes:
        assert old in text, old
        text = text.replace(old, new, 1)
    return text


@dataclass(frozen=True, slots=True)
class Prometheus:
    """A running Prometheus server."""

    url: str

    def ask(self, query: str) -> list[dict[str, Any]]:
        """Return the samples of an instant query. Fails if the query is invalid."""
        answer = httpx.get(f"{self.url}/api/v1/query", params={"query": query}, timeout=30).json()
        assert answer["status"] == "success", f"{query}: {answer['error']}"
        result = answer["data"]["result"]
        return result if answer["data"]["resultType"] == "vector" else [{"value": result}]

    def exemplars(self, query: str) -> list[dict[str, Any]]:
        """Return the exemplars of the last hour that belong to the series of a query."""
        now = time.time()
        parameters = {"query": query, "start": now - 3600, "end": now}
        answer = httpx.get(f"{self.url}/api/v1/query_exemplars", params=parameters, timeout=30).json()
        return [exemplar for series in answer["data"] for exemplar in series["exemplars"]]

    def value(self, query: str) -> float:
        """Return the only value of an instant query."""
        (sample,) = self.ask(query)
        return float(sample["value"][1])


@contextmanager
def prometheus(
    place: Path,
    agents: Sequence[int] = (),
    alertmanager: int | None = None,
    native: bool = True,
    port: int = 0,
) -> Iterator[Prometheus]:
    """Run Prometheus during the block, with its files in `place`. It scrapes the ports `agents`.

    With `native=True` it is the newer one of `tools/prometheus.py`, which stores native histograms and
    accepts pushed metrics. Otherwise it is Debian's, and stores classic histograms. A second run in the same
    place continues with the stored samples.
    """
    port = port or free_ports(1)[0]
    config, url = place / "prometheus.yml", f"http://127.0.0.1:{port}"
    if not config.exists():
        _write_config(place, agents, alertmanager, native)
    words = [f"--config.file={config}", f"--storage.tsdb.path={place / 'data'}"]
    words += [f"--web.listen-address=127.0.0.1:{port}", "--web.enable-lifecycle"]
    words += ["--enable-feature=exemplar-storage", *(["--web.enable-otlp-receiver"] if native else [])]
    with running("prometheus-3" if native else "prometheus", place / "log", f"{url}/-/ready", *words):
        yield Prometheus(url)


def _write_config(place: Path, agents: Sequence[int], alertmanager: int | None, native: bool) -> None:
    # A scrape and an evaluation every second.
    (place / "rules").mkdir(parents=True)
    rules = changed(
        RULES.read_text(), ("interval: 1m", "interval: 1s"), ("keep_firing_for: 2m", "keep_firing_for: 3s")
    )
    (place / "rules" / RULES.name).write_text(rules)
    config = changed(
        (MONITORING / "prometheus.yml").read_text(),
        ("scrape_interval: 15s", "scrape_interval: 1s"),
        ("evaluation_interval: 15s", "evaluation_interval: 1s"),
        ('"127.0.0.1:9464"', ", ".join(f'"127.0.0.1:{port}"' for port in agents)),
        ('"127.0.0.1:9093"', f'"127.0.0.1:{alertmanager}"' if alertmanager else ""),
    )
    if native:
        config = changed(config, ("# scrape_native_histograms", "scrape_native_histograms"))
    (place / "prometheus.yml").write_text(config)

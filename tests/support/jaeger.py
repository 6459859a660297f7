"""Runs the real Jaeger for tests, which read traces over its query API."""

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import httpx
import pytest

from tests.support.ports import free_ports
from tests.support.proving import HANG_S

REPOSITORY = Path(__file__).resolve().parents[2]
TOOL = REPOSITORY / "tools" / "jaeger.py"
BINARY = REPOSITORY / ".jaeger" / "bin" / "jaeger"
PORTS = ("JAEGER_OTLP_HTTP_PORT", "JAEGER_OTLP_GRPC_PORT", "JAEGER_QUERY_PORT", "JAEGER_QUERY_GRPC_PORT")


@dataclass(frozen=True, slots=True)
class Jaeger:
    """A Jaeger on its own ports, which are known before it runs."""

    log: Path
    ports: dict[str, int]

    @property
    def otlp_url(self) -> str:
        """The base URL for OTLP over HTTP. Exporters append /v1/traces."""
        return f"http://127.0.0.1:{self.ports['JAEGER_OTLP_HTTP_PORT']}"

    @property
    def otlp_grpc_url(self) -> str:
        return f"http://127.0.0.1:{self.ports['JAEGER_OTLP_GRPC_PORT']}"

    @property
    def query_url(self) -> str:
        return f"http://127.0.0.1:{self.ports['JAEGER_QUERY_PORT']}"

    @contextmanager
    def running(self, *arguments: str) -> Iterator[Jaeger]:
        """Run Jaeger during the block, which begins when it is ready. It starts without traces.

        With `arguments`, it gets these in place of the configuration in `tools/`.
        """
        command = [BINARY, *arguments] if arguments else [sys.executable, TOOL, "run"]
        environ = os.environ | {name: str(port) for name, port in self.ports.items()}
        with self.log.open("w") as log:
            process = subprocess.Popen(command, env=environ, stdout=log, stderr=log)
        try:
            _wait_ready(process, self)
            yield self
        finally:
            process.terminate()
            process.wait(timeout=HANG_S)

    def trace(self, trace_id: str) -> dict | None:
        """Return a trace in Jaeger's JSON, or None if Jaeger does not have it."""
        answer = httpx.get(f"{self.query_url}/api/traces/{trace_id}")
        return answer.json()["data"][0] if answer.is_success else None

    def traces(self, service: str, **query: str) -> list[dict]:
        url, parameters = f"{self.query_url}/api/traces", {"service": service, **query}
        return httpx.get(url, params=parameters, timeout=HANG_S).raise_for_status().json()["data"] or []

    def wait_traces(self, service: str, enough: int = 1, **query: str) -> list[dict]:
        """Return the traces of a service in Jaeger's JSON.

        Wait until there are `enough`, because spans arrive with a delay. `query` has further parameters of
        `/api/traces`: operation, tags (JSON), limit, start and end (microseconds).
        """
        give_up_at = time.monotonic() + HANG_S
        traces: list[dict] = []
        while time.monotonic() < give_up_at:
            traces = self.traces(service, **query)
            if len(traces) >= enough:
                return traces
            time.sleep(0.1)
        raise AssertionError(f"Jaeger has {len(traces)} traces of {service} {query}, wanted {enough}")


def new_jaeger(place: Path) -> Jaeger:
    """Return a Jaeger that does not run yet."""
    want_binary()
    return Jaeger(place / "jaeger.log", dict(zip(PORTS, free_ports(len(PORTS)), strict=True)))


def want_binary() -> None:
    """Skip the test if Jaeger is not installed.

    With CANARY_BUILD_JAEGER=1, build it instead, which can take minutes.
    """
    if BINARY.exists():
        return
    if os.environ.get("CANARY_BUILD_JAEGER") != "1":
        pytest.skip(
            "THE TRACES ARE NOT TESTED: no Jaeger here; `make jaeger` or CANARY_BUILD_JAEGER=1 builds it"
        )
    done = subprocess.run([sys.executable, TOOL, "install"], capture_output=True, text=True)
    if done.returncode != 0:
        print(done.stderr, file=sys.stderr)
        pytest.skip(f"THE TRACES ARE NOT TESTED: Jaeger cannot be built here: {done.stderr.strip()[-1500:]}")


def _wait_ready(process: subprocess.Popen[bytes], jaeger: Jaeger) -> None:
    give_up_at = time.monotonic() + HANG_S
    while time.monotonic() < give_up_at and process.poll() is None:
        try:
            if all(
                _answers(url)
                for url in (f"{jaeger.query_url}/api/v3/services", f"{jaeger.otlp_url}/v1/traces")
            ):
                return
        except httpx.TransportError:
            time.sleep(0.1)
    pytest.fail(f"no Jaeger within {HANG_S:.0f} s: {jaeger.log.read_text()}")


def _answers(url: str) -> bool:
    """Return whether a server answers at this URL, with any status.

    Raises httpx.TransportError if none listens.
    """
    return bool(httpx.get(url).status_code)

"""Tests the export of traces to a real Jaeger: down, silent, at a wrong port, above its size limit, over gRPC
and TLS.

One test puts a receiver before Jaeger that refuses some of the traces.
"""

import os
import re
import socket
import subprocess
import sys
import threading
import time
from base64 import b64encode
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from pathlib import Path
from ssl import PROTOCOL_TLS_SERVER, SSLContext
from statistics import quantiles

import httpx
import pytest
import trustme
from grpc import StatusCode
from msgspec.structs import replace
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from canary.events import FAILED, Closed, Verdict
from canary.journal import follow, open_journal
from canary.outputs.traces.builder import spans_of
from canary.rehearsal.truth import DeliveryOutcome, read_truth
from tests.outputs.collector import Collector, Fussy, GrpcCollector
from tests.outputs.receiver import Receiver
from tests.outputs.records import WALL_OFFSET_S, failed, heartbeat
from tests.support.ports import free_port
from tests.support.proving import (
    HANG_S,
    ROOT,
    Cluster,
    Running,
    canary,
    canary_running,
    check_said,
    cluster_running,
    wait_until,
)

pytestmark = pytest.mark.e2e

NET = 94
DEADLINE_S = 5.0
DETECTION = ("[detection]", 'resolve_hold = "3s"')
RETRIED_WITHIN_S = 40.0  # after a failure the exporter waits 30 s at most
FOUND_WITHIN_S = 10.0
PASSWORD = "sesame-for-the-collector"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    place = tmp_path_factory.mktemp("collectors") / "cluster"
    with cluster_running(place, NET, "--regions", "us-east", "--nodes", 3) as cluster:
        yield cluster


# --- a collector that does not answer -----------------------------------------------------------------------


@contextmanager
def silence(port: int) -> Iterator[None]:
    """Listen on a port whose connections the kernel accepts, but never answer."""
    with closing(socket.create_server(("127.0.0.1", port), backlog=128)):
        yield


@pytest.mark.parametrize("hangs", [False, True], ids=["dead", "hangs"])
def test_a_collector_that_was_down_for_a_whole_incident_gets_every_failed_heartbeat_afterwards(
    hangs, cluster, later_jaeger, tmp_path
):
    journal = tmp_path / "journal.sqlite"
    path = cluster.config("[traces]", f'endpoint = "{later_jaeger.otlp_url}"', *DETECTION)
    words = ["run", "--json", "--config", path, "--journal", journal]
    environ = {"OTEL_EXPORTER_OTLP_TIMEOUT": "2"}
    with canary_running(*words, out=tmp_path / "agent.jsonl", environ=environ) as agent:
        with silence(later_jaeger.ports["JAEGER_OTLP_HTTP_PORT"]) if hangs else nullcontext():
            play_incident(cluster, agent)
            assert "does not accept traces" in agent.err.read_text()
        with later_jaeger.running():
            wait_until(lambda: waiting(journal)["traces.failures"] == 0, RETRIED_WITHIN_S)
            failures = failed_traces(journal)
            assert len(failures) >= 5
            wait_until(lambda: found_by_tag(later_jaeger) >= failures, FOUND_WITHIN_S)
            assert agent.end(2) in (0, 1)
            wait_until(lambda: found_by_tag(later_jaeger) == failed_traces(journal), FOUND_WITHIN_S)
    check_undisturbed(cluster, agent)


def test_alerts_pages_and_commands_link_to_jaeger_only_while_it_runs(cluster, later_jaeger, tmp_path):
    """They follow the last answer that the trace exporter got, so the same holds for a collector on another
    host.
    """
    journal, page = tmp_path / "journal.sqlite", f"127.0.0.1:{free_port()}"
    view = f"{later_jaeger.query_url}/api/traces/{{trace_id}}"
    traces = "[traces]", f'endpoint = "{later_jaeger.otlp_url}"', f'view = "{view}"', "successes = 1.0"
    linked, command = f"  trace {later_jaeger.query_url}/api/traces/", "  its trace: canary trace --journal"

    def shown() -> tuple[str, str]:
        status = httpx.get(f"http://{page}/api/status", timeout=HANG_S).raise_for_status().json()
        return status["trace_view"], canary("incidents", "--journal", journal).stdout

    with Receiver() as alerts:
        webhook = "[alerts.hook]", 'kind = "webhook"', f'url = "{alerts.url}"', 'secret_env = "HOOK_KEY"'
        path = cluster.config(*traces, *webhook, *DETECTION)
        words = ["run", "--config", path, "--journal", journal, "--listen", page]
        environ = {"HOOK_KEY": f"whsec_{b64encode(bytes(24)).decode()}"}
        with canary_running(*words, out=tmp_path / "agent.log", environ=environ) as agent:
            wait_until(lambda: "does not accept traces" in agent.err.read_text())
            cluster.order("deploy", "--build", "local-fanout", "--node", "us-east-2")
            wait_until(lambda: alerts.requests)
            assert alerts.requests[0].json["data"]["traces"] == []
            assert " Example: canary trace" in alerts.requests[0].json["data"]["description"]
            wait_until(lambda: f". its trace: canary trace --journal {journal}" in agent.out.read_text())
            assert (shown()[0], linked in shown()[1], command in shown()[1]) == ("", False, True)
            with later_jaeger.running():
                wait_until(lambda: shown()[0] == view and linked in shown()[1], RETRIED_WITHIN_S)
                url = shown()[1].partition("  trace ")[2].split()[0]
                wait_until(lambda: httpx.get(url).is_success, FOUND_WITHIN_S)
            wait_until(lambda: shown()[0] == "" and linked not in shown()[1], RETRIED_WITHIN_S)
            cluster.order("deploy", "--build", "good-1", "--node", "us-east-2")


def play_incident(cluster: Cluster, agent: Running) -> None:
    """Wait for a healthy fleet, cause an incident with a faulty build, and end it with a good one."""
    agent.wait_event("settled", lambda event: event["verdict"] == "delivered")
    cluster.order("deploy", "--build", "local-fanout", "--node", "us-east-2")
    agent.wait_event("incident", lambda event: event["change"] == "opened")
    cluster.order("deploy", "--build", "good-1", "--node", "us-east-2")
    agent.wait_event("incident", lambda event: event["change"] == "resolved", within_s=60)


def waiting(journal: Path) -> dict[str, int]:
    with follow(journal) as follower:
        return follower.waiting()


def failed_traces(journal: Path) -> set[str]:
    with follow(journal) as follower:
        rows = follower.heartbeats_after(0, 100_000, failed=True)
    return {row.closed.heartbeat.trace_id for row in rows}


def found_by_tag(jaeger) -> set[str]:
    """Return the ids of the traces that Jaeger finds by the tag of failed heartbeats."""
    asked = {"operation": "heartbeat", "tags": '{"canary.failed":"true"}', "limit": "10000"}
    return {trace["traceID"] for trace in jaeger.wait_traces("canary-us-east", 0, **asked)}


def check_undisturbed(cluster: Cluster, agent: Running) -> None:
    """Fail unless heartbeats were sent on time and their verdicts match the cluster's own log.

    An agent that waited for the collector would be late by 2 s each time.
    """
    lags = [event["at"] - event["heartbeat"]["due_at"] for event in agent.events("sent")]
    median_s, worst_tenth_s = quantiles(lags, n=10)[4], quantiles(lags, n=10)[8]
    print(
        f"\nsend lag of {len(lags)}: median {1000 * median_s:.1f} ms, 9 of 10 {1000 * worst_tenth_s:.1f} ms"
    )
    assert median_s < 0.02
    assert worst_tenth_s < 0.25
    verdicts = {
        (one["heartbeat"], one["route"]["receiver"]): one["verdict"] for one in agent.events("settled")
    }
    for one in read_truth(cluster.log, DEADLINE_S).deliveries:
        verdict = verdicts.get((one.message, one.receiver))
        if verdict and one.deed is DeliveryOutcome.HANDED:
            assert Verdict(verdict) not in FAILED, one
        if verdict and one.deed is DeliveryOutcome.WITHHELD:
            assert verdict == "undelivered", one


# --- gRPC and TLS -------------------------------------------------------------------------------------------


@pytest.fixture
def journal(tmp_path: Path) -> Path:
    """Return a journal with a failed heartbeat."""
    path = tmp_path / "journal.sqlite"
    with open_journal(path, "demo", WALL_OFFSET_S) as journal:
        journal.append([failed(heartbeat())])
    return path


@contextmanager
def exporting(journal: Path, endpoint: str, protocol: str, **environ: str) -> Iterator[subprocess.Popen[str]]:
    words = ["--journal", str(journal), "--endpoint", endpoint, "--protocol", protocol, "--until-drained"]
    with subprocess.Popen(
        [sys.executable, "-m", "canary.outputs.traces.exporter", *words],
        stderr=subprocess.PIPE,
        text=True,
        cwd=ROOT,
        env=os.environ | environ,
    ) as exporter:
        try:
            yield exporter
        finally:
            exporter.kill()


def check_exported(jaeger, journal: Path, endpoint: str, protocol: str, **environ: str) -> None:
    """Export the journal without an error, and fail unless Jaeger has the whole trace."""
    with exporting(journal, endpoint, protocol, **environ) as exporter:
        _, said = exporter.communicate(timeout=60)
    assert (exporter.returncode, said) == (0, "")
    trace = wait_until(lambda: jaeger.trace(heartbeat().trace_id), FOUND_WITHIN_S)
    assert len(trace["spans"]) == 6


def test_traces_reach_jaeger_over_grpc(later_jaeger, journal):
    with later_jaeger.running() as jaeger:
        check_exported(jaeger, journal, jaeger.otlp_grpc_url, "grpc")


@pytest.mark.parametrize(
    ("protocol", "compression"), [("http/protobuf", "gzip"), ("http/protobuf", "deflate"), ("grpc", "gzip")]
)
@pytest.mark.long
def test_compressed_traces_reach_jaeger(protocol, compression, later_jaeger, journal):
    with later_jaeger.running() as jaeger:
        endpoint = jaeger.otlp_grpc_url if protocol == "grpc" else jaeger.otlp_url
        check_exported(jaeger, journal, endpoint, protocol, OTEL_EXPORTER_OTLP_COMPRESSION=compression)


def test_traces_for_the_port_of_the_web_pages_stay_in_the_journal(later_jaeger, journal):
    """Jaeger's pages answer there with status 200."""
    with later_jaeger.running() as jaeger:
        with exporting(journal, jaeger.query_url, "http/protobuf") as exporter:
            said = exporter.stderr.readline()
        assert "does not accept traces" in said
        assert "is the port wrong?" in said
        assert waiting(journal)["traces.failures"] == 1
        check_exported(jaeger, journal, f"{jaeger.otlp_url}/v1/traces", "http/protobuf")


MIB = 2**20


@pytest.mark.parametrize(
    ("protocol", "limit"), [("http/protobuf", 20 * MIB), ("grpc", 4 * MIB)], ids=["http", "grpc"]
)
@pytest.mark.long
def test_a_batch_above_the_size_limit_of_jaeger_arrives_in_parts(protocol, limit, later_jaeger, tmp_path):
    """The second heartbeat alone is above the limit.

    Its small spans arrive, and the large ones are counted.
    """
    path = tmp_path / "journal.sqlite"
    texts = ["x" * (limit // 10), "x" * (limit + 1), *["x" * (limit // 10)] * 6]
    with open_journal(path, "demo", WALL_OFFSET_S) as journal:
        for seq, text in enumerate(texts):
            journal.append([with_reason(seq, text)])
    with later_jaeger.running() as jaeger:
        endpoint = jaeger.otlp_grpc_url if protocol == "grpc" else jaeger.otlp_url
        with exporting(path, endpoint, protocol, OTEL_EXPORTER_OTLP_TIMEOUT="60") as exporter:
            _, said = exporter.communicate(timeout=300)
        assert exporter.returncode == 0
        assert "the collector refused 3 spans" in said
        for seq in range(len(texts)):
            spans = 3 if seq == 1 else 6
            wait_until(lambda seq=seq, spans=spans: spans_in(jaeger, seq) == spans, FOUND_WITHIN_S)
    with follow(path) as follower:
        assert follower.dropped() == {"refused_traces.failures": 1}


def spans_in(jaeger, seq: int) -> int:
    trace = jaeger.trace(heartbeat(seq).trace_id)
    return len(trace["spans"]) if trace else 0


TRACES = 250
LARGE_TEXT = "x" * 15_000  # with it, a full batch has more than 4 MiB


@pytest.mark.parametrize("protocol", ["http/protobuf", "grpc"])
@pytest.mark.long
def test_behind_a_collector_that_refuses_some_spans_jaeger_gets_all_others_once_and_the_rest_is_counted(
    protocol, later_jaeger, tmp_path
):
    """It refuses one span in ten, one request in ten, and everything above 4 MiB, and forwards the rest to
    Jaeger.
    """
    path = tmp_path / "journal.sqlite"
    records = [with_reason(seq, LARGE_TEXT) for seq in range(TRACES)]
    records[42] = with_reason(42, "x" * 5 * MIB)
    with open_journal(path, "demo", time.time() - 200) as journal:  # Jaeger searches the last two days
        journal.append(records)
        sent = {
            f"{span.context.span_id:016x}": len(span.attributes.get("canary.reason", ""))
            for record in records
            for span in spans_of(record, journal.author)
        }
    too_large = {id for id, length in sent.items() if length > 4 * MIB}
    with later_jaeger.running() as jaeger:

        def forward(request: ExportTraceServiceRequest) -> None:
            headers = {"content-type": "application/x-protobuf"}
            url = f"{jaeger.otlp_url}/v1/traces"
            httpx.post(
                url, content=request.SerializeToString(), headers=headers, timeout=60
            ).raise_for_status()

        if protocol == "grpc":
            fussy = Fussy(StatusCode.UNAVAILABLE)
            receiver = GrpcCollector(fussy, forward=forward)
        else:
            fussy = Fussy(503)
            receiver = Collector(fussy, bytes_max=4 * MIB, forward=forward)
        with receiver as collector, exporting(path, collector.endpoint, protocol) as exporter:
            _, said = exporter.communicate(timeout=HANG_S)
        assert exporter.returncode == 0, said
        rejected = {span.id for span in fussy.rejected}
        accepted = sent.keys() - rejected - too_large
        assert sorted(span.id for span in collector.spans) == sorted(accepted)  # each was forwarded once
        wait_until(lambda: ids_in(jaeger) == accepted, FOUND_WITHIN_S)
    assert len(too_large) == 3
    assert len(rejected) > 100
    refused = sum(int(number) for number in re.findall(r"refused (\d+) spans", said))
    assert refused == len(rejected) + len(too_large)
    with follow(path) as follower:
        assert 0 < follower.dropped()["refused_traces.failures"] <= TRACES
        assert not any(follower.waiting().values())


def with_reason(seq: int, text: str) -> Closed:
    """Return a failed heartbeat with this text in each of its `receive` spans and its root."""
    record = failed(heartbeat(seq))
    return replace(record, settled=tuple(replace(each, reason=text) for each in record.settled))


def ids_in(jaeger) -> set[str]:
    """Return the ids of all spans in Jaeger."""
    traces = jaeger.wait_traces("canary-us-east", 0, limit=str(2 * TRACES))
    return {span["spanID"] for trace in traces for span in trace["spans"]}


@pytest.fixture(scope="module")
def authority() -> trustme.CA:
    return trustme.CA()


@dataclass(slots=True)
class TlsProxy:
    """Accepts TLS connections, forwards them to a port without TLS, and keeps what clients sent."""

    to_port: int
    tls: SSLContext
    said: bytearray = field(default_factory=bytearray)

    @contextmanager
    def open(self) -> Iterator[str]:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            threading.Thread(target=self._serve, args=(listener,), daemon=True).start()
            yield f"https://localhost:{listener.getsockname()[1]}"
            listener.shutdown(socket.SHUT_RDWR)

    def _serve(self, listener: socket.socket) -> None:
        with suppress(OSError):  # the listener was closed
            while True:
                client, _ = listener.accept()
                threading.Thread(target=self._relay, args=(client,), daemon=True).start()

    def _relay(self, client: socket.socket) -> None:
        with (
            suppress(OSError),  # the client did not complete the handshake
            self.tls.wrap_socket(client, server_side=True) as near,
            socket.create_connection(("127.0.0.1", self.to_port)) as far,
        ):
            threading.Thread(target=_pump, args=(far, near, bytearray()), daemon=True).start()
            _pump(near, far, self.said)


def _pump(from_: socket.socket, to: socket.socket, kept: bytearray) -> None:
    with suppress(OSError):  # one side has closed its connection
        while data := from_.recv(65536):
            kept += data
            to.sendall(data)
        to.shutdown(socket.SHUT_WR)


@pytest.fixture
def tls_proxy(later_jaeger, authority) -> Callable[[str], TlsProxy]:
    def make(port: str) -> TlsProxy:
        tls = SSLContext(PROTOCOL_TLS_SERVER)
        authority.issue_cert("localhost").configure_cert(tls)
        tls.set_alpn_protocols(["h2", "http/1.1"])
        return TlsProxy(later_jaeger.ports[port], tls)

    return make


PROTOCOLS = pytest.mark.parametrize(
    ("protocol", "port"), [("http/protobuf", "JAEGER_OTLP_HTTP_PORT"), ("grpc", "JAEGER_OTLP_GRPC_PORT")]
)


@PROTOCOLS
def test_traces_reach_jaeger_over_tls_with_a_private_certificate_authority(
    protocol, port, later_jaeger, journal, tls_proxy, authority, tmp_path
):
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    environ = {
        "OTEL_EXPORTER_OTLP_CERTIFICATE": str(tmp_path / "ca.pem"),
        "OTEL_EXPORTER_OTLP_HEADERS": f"authorization={PASSWORD}",
    }
    proxy = tls_proxy(port)
    with later_jaeger.running() as jaeger, proxy.open() as endpoint:
        check_exported(jaeger, journal, endpoint, protocol, **environ)
    if protocol == "http/protobuf":  # gRPC compresses its headers
        assert f"authorization: {PASSWORD}".encode() in proxy.said.lower()


@PROTOCOLS
def test_a_collector_with_an_untrusted_certificate_gets_no_data(
    protocol, port, later_jaeger, journal, tls_proxy
):
    proxy = tls_proxy(port)
    with later_jaeger.running(), proxy.open() as endpoint:
        headers = {"OTEL_EXPORTER_OTLP_HEADERS": f"authorization={PASSWORD}"}
        with exporting(journal, endpoint, protocol, OTEL_EXPORTER_OTLP_TIMEOUT="2", **headers) as exporter:
            said = exporter.stderr.readline()
            exporter.terminate()
            said += exporter.communicate(timeout=20)[1]
    assert "does not accept traces" in said
    if protocol == "http/protobuf":
        assert "OTEL_EXPORTER_OTLP_CERTIFICATE" in said
    check_said(said, PASSWORD)
    assert not proxy.said
    assert waiting(journal)["traces.failures"] == 1

"""Tests an agent whose chat, alerts, traces and metrics are reachable only through a forward proxy, all with
private certificates.

One test has no proxy: the certificate of the chat expires while the agent runs.
"""

import json
import signal
import ssl
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import datetime
from pathlib import Path
from urllib.parse import urlsplit

import pytest
import trustme

from tests.drivers.https_server import write_client_certificate
from tests.outputs.collector import Collector, GrpcCollector
from tests.outputs.metrics.collectors import grpc_collector, http_collector
from tests.outputs.receiver import Receiver
from tests.support.forward_proxy import ForwardProxy, TlsEnd, serving
from tests.support.proving import Cluster, canary, canary_running, cluster_running

pytestmark = pytest.mark.e2e

NET = 168
HOSTS = ("chat.example", "alerts.example", "traces.example", "metrics.example")
"""Host names that only the proxy can look up."""
CREDENTIALS = "canary:hunter2"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory) -> Iterator[Cluster]:
    with cluster_running(
        tmp_path_factory.mktemp("proxy") / "cluster", NET, "--regions", "one", "--nodes", "1"
    ) as cluster:
        yield cluster


def server_tls(authority: trustme.CA, *hosts: str, clients: trustme.CA | None = None) -> ssl.SSLContext:
    """Return the TLS settings of a server for these hosts.

    It demands client certificates of the authority `clients`.
    """
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert(*hosts).configure_cert(tls)
    tls.set_alpn_protocols(["h2", "http/1.1"])
    if clients is not None:
        clients.configure_trust(tls)
        tls.verify_mode = ssl.CERT_REQUIRED
    return tls


def door_to(cluster: Cluster, tls: ssl.SSLContext) -> TlsEnd:
    tls.set_alpn_protocols(["http/1.1"])  # the door only decrypts, and the cluster has no HTTP/2
    (node,) = cluster.nodes("one").values()
    address = urlsplit(node["url"])
    return TlsEnd(tls, address.port or 80, address.hostname or "")


def write_config(folder: Path, cluster: Cluster, chat: str, *more: str) -> Path:
    text = f"""
        [regions.one]
        watches = ["one"]
        [shards.one]
        url = "{chat}"
        canaries = 2
        min_nodes = 1
        api_key = "{cluster.ready["api_key"]}"
        secret_file = "{Path(cluster.ready["secret_file"]).absolute()}"
        proxy = "env"
        ca_file = "ca.pem"
        certificate_file = "canary.pem"
        key_file = "canary.key"
    """
    (folder / "regions.toml").write_text("\n".join([text, *more]))
    return folder / "regions.toml"


@contextmanager
def collectors(protocol: str) -> Iterator[tuple[int, int, Collector | GrpcCollector, list]]:
    """Yield the ports of a receiver of traces and of one of metrics, the first itself, and the requests of
    the second.
    """
    traces = Collector() if protocol == "http/protobuf" else GrpcCollector()
    metrics = http_collector() if protocol == "http/protobuf" else grpc_collector()
    with traces, metrics as (url, came):
        yield urlsplit(traces.endpoint).port or 0, urlsplit(url).port or 0, traces, came


@pytest.mark.parametrize(("scheme", "protocol"), [("https", "http/protobuf"), ("http", "grpc")])
def test_chat_alerts_traces_and_metrics_all_arrive_through_one_proxy(scheme, protocol, cluster, tmp_path):
    authority, clients = trustme.CA(), trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    write_client_certificate(clients, "canary", tmp_path / "canary.pem", tmp_path / "canary.key")
    tls = server_tls(authority, *HOSTS, "127.0.0.1")
    proxy = ForwardProxy(
        dict.fromkeys(HOSTS, "127.0.0.1"), CREDENTIALS, tls=tls if scheme == "https" else None
    )
    with Receiver() as oncall, collectors(protocol) as (traces_port, metrics_port, traces, metrics):
        chat = door_to(cluster, server_tls(authority, *HOSTS, clients=clients))
        alerts = TlsEnd(tls, urlsplit(oncall.url).port or 0)
        doors = [chat, alerts, TlsEnd(tls, traces_port), TlsEnd(tls, metrics_port)]
        with serving(proxy, *doors):
            at = [f"https://{host}:{door.port}" for host, door in zip(HOSTS, doors, strict=True)]
            config = write_config(
                tmp_path,
                cluster,
                at[0],
                f'[traces]\nendpoint = "{at[2]}"\nprotocol = "{protocol}"\nsuccesses = 1.0',
                f'[metrics]\nendpoint = "{at[3]}"\nprotocol = "{protocol}"\ninterval = "2s"',
                f'[alerts.oncall]\nkind = "heartbeat"\nurl = "{at[1]}"\ninterval = "2s"',
            )
            environ = {
                "HTTPS_PROXY": proxy.url.replace("://", f"://{CREDENTIALS}@"),
                "NO_PROXY": "10.0.0.0/8,fd00::/8,[::1]",
                "SSL_CERT_FILE": str(tmp_path / "ca.pem"),
                "OTEL_EXPORTER_OTLP_CERTIFICATE": str(tmp_path / "ca.pem"),
            }
            done = canary(
                "run", "--for", "12s", "--json", "--config", config, cwd=tmp_path, secret="hunter2", **environ
            )
            shown = canary("config", "--json", "--config", config, cwd=tmp_path, secret="hunter2", **environ)
    assert done.code == 0, done.stdout[-2000:] + done.stderr
    events = [json.loads(line) for line in done.stdout.splitlines()]
    assert {event["verdict"] for event in events if event["event"] == "settled"} == {"delivered"}
    assert oncall.accepted
    assert traces.spans, done.stderr
    assert metrics
    assert {target.partition(":")[0] for target in proxy.asked} == set(HOSTS)
    assert shown.json["ways"] == {"one": {at[0]: proxy.url}}


def test_a_failure_of_the_proxy_is_reported_as_blindness_and_not_as_a_failure_of_the_chat(cluster, tmp_path):
    authority, clients = trustme.CA(), trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    write_client_certificate(clients, "canary", tmp_path / "canary.pem", tmp_path / "canary.key")
    chat, proxy = door_to(cluster, server_tls(authority, *HOSTS)), ForwardProxy({"chat.example": "127.0.0.1"})
    with ExitStack() as stack:
        stack.enter_context(serving(chat))
        with serving(proxy):
            url = f"https://chat.example:{chat.port}"
            config = write_config(tmp_path, cluster, url, '[agent]\nvoid_alarm = "5s"')
            words = ("run", "--json", "--config", config, "--journal", tmp_path / "journal.sqlite")
            environ = {"HTTPS_PROXY": proxy.url}
            agent = stack.enter_context(canary_running(*words, out=tmp_path / "out", environ=environ))
            agent.wait_event("settled")
        blind = agent.wait_event("blind")
        assert blind["reason"].startswith(f"the proxy {proxy.url} does not answer: ")
        time.sleep(15)  # longer than a canary may be without a session
        with serving(proxy):
            agent.wait_event("blind", lambda event: event["over"])
            agent.wait_event("settled", lambda event: event["at"] > blind["at"])
            agent.end(signal.SIGINT)
        assert not agent.events("incident")


def test_an_incident_names_the_certificate_that_expired_while_the_agent_ran(cluster, tmp_path):
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    write_client_certificate(authority, "canary", tmp_path / "canary.pem", tmp_path / "canary.key")
    tls = server_tls(authority, "127.0.0.1")
    chat = door_to(cluster, tls)
    with serving(chat):
        # The period is longer than idle connections are kept, so that every heartbeat needs a new one.
        # Sessions stay open.
        config = write_config(
            tmp_path, cluster, f"https://127.0.0.1:{chat.port}", '[heartbeat]\nperiod = "2500ms"'
        )
        words = ("run", "--json", "--config", config, "--journal", tmp_path / "journal.sqlite")
        with canary_running(*words, out=tmp_path / "out") as agent:
            agent.wait_event("settled", lambda event: event["verdict"] == "delivered")
            past = {"not_before": datetime(2020, 1, 1), "not_after": datetime(2020, 2, 1)}
            authority.issue_cert("127.0.0.1", **past).configure_cert(tls)
            incident = agent.wait_event("incident")["incident"]
    assert "its certificate fails: certificate has expired" in incident["reason"]

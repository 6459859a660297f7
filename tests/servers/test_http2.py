"""A real agent on the test cluster, behind real front doors that speak HTTP/2."""

import json
import ssl
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from string import Template

import httpx
import pytest
import trustme

from canary.drivers.network import Sockets
from tests.servers.balancers import HAPROXY, NGINX, PORT, Balancer, HaProxy, Nginx
from tests.servers.nights import Night
from tests.servers.on_call import SHORT, OnCall, watched
from tests.servers.sites import Site
from tests.support.proving import Cluster, cluster_running, invoke, wait_until

pytestmark = pytest.mark.servers

NET, DOOR = 47, "127.0.119.20"
PAGED_WITHIN_S = 60.0

RULES = """
    acl websocket hdr(upgrade) -i websocket
    http-request return status 502 if { var(proc.fault) -m str http2 } { fc_http_major 2 }
    http-request return status 502 if { var(proc.fault) -m str calls } !websocket
    http-request return status 505 if { var(proc.fault) -m str http1 } !{ fc_http_major 2 } !websocket
"""


class WithTls(Balancer):
    def __init__(self, place: Path, nodes: Mapping[str, str]) -> None:
        super().__init__(place, DOOR, nodes)
        self.url, self.ca_file = f"https://{DOOR}:{PORT}", place / "authority.pem"

    def _write_config(self) -> None:
        authority = trustme.CA()
        authority.cert_pem.write_to_path(self.ca_file)
        authority.issue_cert(DOOR).private_key_and_cert_chain_pem.write_to_path(self._place / "door.pem")
        super()._write_config()


class Http2HaProxy(WithTls, HaProxy):
    _template = Template(
        HAPROXY.template.replace("$address", f"$address ssl crt door.pem alpn h2,http/1.1{RULES}")
    )

    def fail(self, what: str) -> None:
        assert not self._ask(f"experimental-mode on; set var proc.fault str({what})").strip()


class Http2Nginx(WithTls, Nginx):
    """Ends each connection with GOAWAY at its third request, and then answers that request."""

    _template = Template(
        NGINX.template.replace(
            "$address;",
            "$address ssl http2; ssl_certificate door.pem; ssl_certificate_key door.pem;"
            "keepalive_requests 3;",
        )
    )


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    place = tmp_path_factory.mktemp("http2") / "cluster"
    with cluster_running(place, NET, "--regions", "chat", "--nodes", 2) as cluster:
        yield cluster


def urls_of(cluster: Cluster) -> dict[str, str]:
    return {name: node["url"] for name, node in cluster.nodes("chat").items()}


@contextmanager
def behind_haproxy(cluster: Cluster, fault: str, place: Path) -> Iterator[Site]:
    with Http2HaProxy(place / "door", urls_of(cluster)) as door:
        door.fail(fault)
        shard = {"url": door.url, "ca_file": door.ca_file}
        shard |= {key: cluster.ready[key] for key in ("api_key", "secret_file")}
        head = [
            'fleet = "test"',
            'heartbeat.period = "1s"',
            'regions.chat.watches = ["chat"]',
            "[shards.chat]",
        ]
        keys = [f'{key} = "{value}"' for key, value in shard.items()]
        (place / "regions.toml").write_text("\n".join([*head, *keys, "canaries = 3"]))
        yield Site(door, {})


@contextmanager
def agent_behind_haproxy(cluster: Cluster, place: Path, fault: str = "none") -> Iterator[OnCall]:
    with watched(Night(partial(behind_haproxy, cluster, fault), []), place, SHORT) as on_call:
        yield on_call


@pytest.mark.parametrize(("fault", "names_http2"), [("http2", True), ("calls", False)])
def test_the_page_names_http2_only_if_http1_works(cluster, tmp_path, fault, names_http2):
    with agent_behind_haproxy(cluster, tmp_path) as on_call:
        time.sleep(5)
        on_call.site.servers.fail(fault)
        (page,) = wait_until(lambda: on_call.messages("PAGE"), PAGED_WITHIN_S)
    assert "HTTP 502" in page["summary"]
    assert ("only over HTTP/2" in page["summary"]) == names_http2
    assert ("check HTTP/2" in page["description"]) == names_http2


def test_a_chat_that_takes_calls_only_over_http2_is_healthy_and_the_journal_has_the_version(
    cluster, tmp_path
):
    with behind_haproxy(cluster, "http1", tmp_path):
        words = ("--config", tmp_path / "regions.toml", "--journal", tmp_path / "journal")
        run = invoke("run", "--for", "10s", "--json", *words)
    assert run.code == 0, run
    sends = [event for event in map(json.loads, run.stdout.splitlines()) if event["event"] == "acked"]
    assert {send["http_version"] for send in sends} == {"2"}
    trace = invoke("trace", sends[-1]["heartbeat"], "--json", "--journal", tmp_path / "journal")
    assert trace.json["http_version"] == "2"


async def test_no_call_fails_when_nginx_retires_its_connections(cluster, tmp_path):
    with Http2Nginx(tmp_path / "door", urls_of(cluster)) as door:
        network = Sockets(ssl.create_default_context(cafile=door.ca_file))
        async with httpx.AsyncClient(transport=network.transport()) as client:
            answers = [await client.post(f"{door.url}/unknown", content=b"{}") for _ in range(9)]
    assert {(answer.http_version, answer.is_server_error) for answer in answers} == {("HTTP/2", False)}
    assert [answer.extensions["stream_id"] for answer in answers] == [1, 3, 5] * 3

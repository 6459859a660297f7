"""Tests metrics, rules and alerts with the real Prometheus, while a faulty build breaks the delivery in two
regions.

All tests read the results of one run. The oldest Prometheus that the rules support scrapes the agents, and
stores classic histograms.

A new Prometheus takes minutes to build, so it takes part only if a test with the mark `long` is selected. One
such server then scrapes the agents, stores native histograms and sends the alerts, and the agents push their
metrics to another one.
"""

import re
import signal
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread
from typing import Any

import bcrypt
import httpx
import msgspec
import pytest
import trustme

from canary.config import Traces
from canary.events import Closed
from canary.journal import follow
from canary.outputs.metrics import definitions as metrics
from canary.outputs.metrics.definitions import INSTRUMENTS, MetricType
from canary.outputs.metrics.exposition import prometheus_name
from canary.outputs.traces.sampling import is_exported
from tests.e2e.prometheus_server import (
    Prometheus,
    changed,
    free_ports,
    prometheus,
    running,
)
from tests.monitoring.promql import MONITORING, panels, queries
from tests.outputs.receiver import Receiver
from tests.support.proving import Cluster, Running, canary_running, cluster_running, wait_until

pytestmark = pytest.mark.e2e

NET = 95
REGIONS = ("us-east", "singapore")
PAGED_WITHIN_S = 60.0  # the rollout, 6 s to the page, and the group_wait; the machine may be busy
OVER_WITHIN_S = 150.0
GROUP_WAIT_S, GROUP_INTERVAL_S = 10, 45
"""The regions page within seconds of each other, and they resolve within seconds of each other. On an idle
machine that is 20 s after the first notification; the interval is longer, for a busy one.
"""

SERVERS = ["classic", *(pytest.param(name, marks=pytest.mark.long) for name in ("native", "pushed"))]
"""The fields of `Seen` that have a Prometheus."""

ONLY_AFTER_ERRORS = {metrics.UPGRADES, metrics.DROPPED, metrics.BUGS, metrics.INCIDENT_SHARE}
"""Metrics that need a changed verdict, a dropped row, a bug or an open incident."""


# --- the receiver of alerts ---------------------------------------------------------------------------------


@contextmanager
def pager() -> Iterator[tuple[str, list[dict[str, Any]]]]:
    """Run a webhook for Alertmanager during the block.

    Yield its URL and the list of notifications that it receives.
    """
    notifications: list[dict[str, Any]] = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            notifications.append(msgspec.json.decode(self.rfile.read(int(self.headers["content-length"]))))
            self.send_response(200)
            self.end_headers()

        def log_message(self, *_: object) -> None:
            pass

    server = HTTPServer(("127.0.0.1", 0), Handler)
    thread = Thread(target=server.serve_forever, args=(0.05,))
    thread.start()
    try:
        yield f"http://127.0.0.1:{server.server_port}/", notifications
    finally:
        server.shutdown()
        thread.join()
        server.server_close()


def write_alertmanager(place: Path, url: str) -> Path:
    """Write the shipped configuration with this test's receiver and group times."""
    times = f"  group_wait: {GROUP_WAIT_S}s\n  group_interval: {GROUP_INTERVAL_S}s\n"
    shipped = (MONITORING / "alertmanager.yml").read_text()
    root = "  group_by: [alertname, fleet]\n"
    path = place / "alertmanager.yml"
    path.write_text(changed(shipped, (root, root + times), ("http://127.0.0.1:9094/", url)))
    return path


# --- one run ------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Seen:
    """The results after the incident. The agents and all Prometheus servers still run."""

    native: Prometheus | None
    classic: Prometheus
    pushed: Prometheus | None
    pages: list[str]
    """The text of /metrics of each agent."""
    notifications: list[dict[str, Any]]
    """The notifications that Alertmanager sent."""
    incidents: int
    """The number of incidents that the agents opened."""
    journals: list[Path]
    """The journals of the agents."""


@pytest.fixture(scope="module")
def seen(tmp_path_factory: pytest.TempPathFactory, request: pytest.FixtureRequest) -> Iterator[Seen]:
    selected = [test for test in request.session.items if test.path == request.path]
    has_new = any(test.get_closest_marker("long") for test in selected)
    place = tmp_path_factory.mktemp("prometheus")
    alertmanager, cluster_port, *listens = free_ports(2 + len(REGIONS))
    with ExitStack() as stack:
        url, notifications = stack.enter_context(pager())
        stack.enter_context(
            running(
                "prometheus-alertmanager",
                place / "alertmanager.log",
                f"http://127.0.0.1:{alertmanager}/-/ready",
                f"--config.file={write_alertmanager(place, url)}",
                f"--storage.path={place / 'alertmanager'}",
                f"--web.listen-address=127.0.0.1:{alertmanager}",
                f"--cluster.listen-address=127.0.0.1:{cluster_port}",
            )
        )
        cluster = stack.enter_context(
            cluster_running(place / "cluster", NET, "--regions", ",".join(REGIONS), "--nodes", 2)
        )
        pushed = stack.enter_context(prometheus(place / "pushed")) if has_new else None
        agents = [
            stack.enter_context(agent(cluster, place, region, port, pushed))
            for region, port in zip(REGIONS, listens, strict=True)
        ]
        native = stack.enter_context(prometheus(place / "native", listens, alertmanager)) if has_new else None
        classic_alerts_to = None if has_new else alertmanager
        classic = stack.enter_context(prometheus(place / "classic", listens, classic_alerts_to, native=False))
        play(cluster, agents, native or classic, notifications)
        pages = [httpx.get(f"http://127.0.0.1:{port}/metrics").text for port in listens]
        journals = [place / f"{region}.sqlite" for region in REGIONS]
        yield Seen(native, classic, pushed, pages, notifications, sum(map(opened, agents)), journals)
        for one in agents:
            assert one.end(signal.SIGTERM) == 0


@contextmanager
def agent(
    cluster: Cluster, place: Path, region: str, port: int, pushed: Prometheus | None
) -> Iterator[Running]:
    # No collector listens there, so traces wait in the journal, and the metric of that backlog has a value.
    traces = ["[traces]", 'endpoint = "http://127.0.0.1:1"']
    metrics = ["[metrics]", f'endpoint = "{pushed.url}/api/v1/otlp"', 'interval = "1s"'] if pushed else []
    runbook = ["[alerts]", 'runbook = "https://wiki.example.com/runbooks/{kind}.html"']
    config = cluster.config(*traces, *metrics, *runbook, "[detection]", 'resolve_hold = "5s"')
    words = ["run", "--json", "--config", config, "--journal", place / f"{region}.sqlite"]
    words += ["--region", region, "--listen", f"127.0.0.1:{port}"]
    with canary_running(*words, out=place / f"{region}.jsonl") as one:
        yield one


def opened(one: Running) -> int:
    return sum(event["change"] == "opened" for event in one.events("incident"))


def play(
    cluster: Cluster, agents: Sequence[Running], watching: Prometheus, notifications: list[dict[str, Any]]
) -> None:
    """Wait for a healthy fleet, deploy the faulty build until a page is sent, then the good one until it is
    resolved.
    """
    # Each agent judges the routes that end in its region, on both shards.
    wait_until(lambda: len(watching.ask("canary_reach_ratio == 1")) == len(REGIONS) ** 2)
    assert watching.ask('ALERTS{alertstate="firing"}') == []
    cluster.order("deploy", "--build", "local-fanout", "--pause", "500ms")
    wait_until(lambda: pages(notifications), PAGED_WITHIN_S)
    cluster.order("deploy", "--build", "good-1", "--pause", "500ms")
    wait_until(lambda: pages(notifications)[-1]["status"] == "resolved", OVER_WITHIN_S)


def pages(notifications: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    return [one for one in list(notifications) if one["commonLabels"].get("severity") == "page"]


# --- the results --------------------------------------------------------------------------------------------


def test_one_incident_in_two_regions_is_one_page_and_one_resolution(seen):
    assert seen.incidents == len(REGIONS)
    firing, over = pages(seen.notifications)
    assert (firing["status"], over["status"]) == ("firing", "resolved")
    assert firing["groupLabels"] == {"alertname": "CanaryPage", "fleet": "test"}
    for one in (firing, over):
        labels = [(alert["labels"]["shard"], alert["labels"]["kind"]) for alert in one["alerts"]]
        assert sorted(labels) == [(region, "undelivered") for region in sorted(REGIONS)]
    assert firing["commonAnnotations"]["runbook_url"].endswith("/runbooks/undelivered.html")
    for alert in firing["alerts"]:
        assert re.search(r"do not arrive live in [\d.]+% of the tests", alert["annotations"]["summary"])


def test_no_other_alert_is_sent_for_the_incident(seen):
    """A silent agent, an agent that cannot measure, and the burn rate have alerts too.

    They must not add to a known incident.
    """
    names = {alert["labels"]["alertname"] for one in pages(seen.notifications) for alert in one["alerts"]}
    assert names == {"CanaryPage"}


def test_missed_deliveries_lower_the_service_level(seen):
    """The recorded loss must match the deliveries that the agents count."""
    for shard in REGIONS:
        selected = f'canary_availability_deliveries_total{{shard="{shard}", result'
        failed = seen.classic.value(f'sum({selected}="failed"}})')
        counted = seen.classic.value(f'sum({selected}=~"arrived|failed"}})')
        assert failed > 10
        loss = seen.classic.value(f'fleet_shard:canary_loss:ratio_rate1h{{shard="{shard}"}}')
        assert loss == pytest.approx(failed / counted, rel=0.15)


@pytest.mark.long
@pytest.mark.parametrize("quantile", ["0.5", "0.99"])
def test_native_and_classic_histograms_give_the_same_latency(seen, quantile):
    """A classic bucket is as wide as its lower bound, a native one 9 % of it."""
    latency = "canary_delivery_latency_seconds"
    native = seen.native.value(f"histogram_quantile({quantile}, sum(rate({latency}[1m])))")
    classic = seen.classic.value(f"histogram_quantile({quantile}, sum by (le) (rate({latency}_bucket[1m])))")
    assert 0.0005 < native < 5
    assert 0.5 <= native / classic <= 2
    print(f"\nlatency, quantile {quantile}: native {native * 1e3:.1f} ms, classic {classic * 1e3:.1f} ms")
    assert seen.native.ask(f"{latency}_bucket") == []
    recorded = "fleet_shard_regions:canary_delivery_latency_seconds:p99_5m"
    assert len(seen.native.ask(recorded)) == len(seen.classic.ask(recorded)) > 0


@pytest.mark.parametrize("server", SERVERS)
def test_the_exemplars_of_latencies_lead_to_exported_traces(seen, server):
    suffix = "_bucket" if server == "classic" else ""
    exemplars = getattr(seen, server).exemplars(f"canary_delivery_latency_seconds{suffix}")
    assert exemplars
    for exemplar in exemplars:
        # The agents still run, and write a record up to a second after they expose its exemplar.
        record = wait_until(partial(record_of, exemplar, seen.journals))
        assert is_exported(record, Traces().successes)


def record_of(exemplar: dict[str, Any], journals: Sequence[Path]) -> Closed | None:
    """Return the record with the trace id and the latency of an exemplar, or None if no journal has it."""
    for journal in journals:
        with follow(journal) as follower:
            record = follower.find(exemplar["labels"]["trace_id"])
        if record and float(exemplar["value"]) in [delivery.latency_s for delivery in record.settled]:
            return record
    return None


def series(one: Prometheus) -> set[tuple[frozenset[tuple[str, str]], bool]]:
    """Return each series of the agents: name and labels, without those that name the agent, and whether it
    has histograms.
    """
    # `last_over_time`, because a pushed series that has ended remains visible for five minutes, and a scraped
    # one does not.
    samples = one.ask('last_over_time({__name__=~"canary_.+|process_.+"}[5m])')
    by_agent = {"job": "", "instance": ""}
    return {(frozenset((sample["metric"] | by_agent).items()), "histogram" in sample) for sample in samples}


@pytest.mark.long
def test_pushed_metrics_have_the_names_labels_and_types_of_scraped_ones(seen):
    wait_until(lambda: series(seen.pushed) == series(seen.native))
    jobs = {sample["metric"]["job"] for sample in seen.pushed.ask("canary_build_info")}
    assert jobs == {"test/canary"}


@pytest.mark.long
def test_pushed_metrics_cause_the_same_page(seen):
    fired = 'max_over_time(ALERTS{alertstate="firing", severity="page"}[10m])'
    for one in (seen.native, seen.pushed):
        labels = [sample["metric"] for sample in one.ask(fired)]
        assert {(each["alertname"], each["kind"], each["shard"]) for each in labels} == {
            ("CanaryPage", "undelivered", shard) for shard in REGIONS
        }


@pytest.mark.parametrize("panel", panels(), ids=lambda panel: panel["title"])
@pytest.mark.parametrize("server", SERVERS)
def test_every_panel_of_the_dashboard_has_data(seen, panel, server):
    for query in queries(panel):
        # These agents lose no row, have no bug and probe no function. Their incident is over.
        is_empty = re.search(
            "gen_ai_|canary_(journal_dropped|bugs_|function_|probe_|reply_|incident_share)", query
        )
        assert getattr(seen, server).ask(query) or is_empty, query


@pytest.mark.parametrize("instrument", INSTRUMENTS, ids=lambda instrument: instrument.name)
def test_every_instrument_is_exposed_with_exactly_its_labels(seen, instrument):
    name = prometheus_name(instrument)
    suffix = "_bucket" if instrument.form is MetricType.HISTOGRAM else ""
    found = [re.findall(rf"^{name}{suffix}(?:\{{(.*)\}})? \S+$", page, re.MULTILINE) for page in seen.pages]
    assert (
        not any(found)
        if instrument in metrics.OF_FUNCTIONS
        else all(found) or instrument in (*ONLY_AFTER_ERRORS, metrics.NODES_LISTED)  # these nodes are named
    )
    for samples, page in zip(found, seen.pages, strict=True):
        assert not samples or f"# TYPE {name} {instrument.form.value}\n" in page
        for sample in samples:
            labels = {"fleet", *instrument.labels, *({"le"} if suffix else ())}
            assert set(re.findall(r'(\w+)="', sample)) == labels


# --- TLS and a password -------------------------------------------------------------------------------------

SECURED = """
global: {{ scrape_interval: 1s }}
scrape_configs:
  - job_name: canary
    scheme: https
    tls_config: {{ ca_file: ca.pem }}
    basic_auth: {{ username: prometheus, password: {password} }}
    static_configs: [{{ targets: ["127.0.0.1:{port}"], labels: {{ fleet: of-the-target }} }}]
"""


def test_prometheus_scrapes_an_agent_over_tls_with_a_password(tmp_path):
    authority, (agent_port, port) = trustme.CA(), free_ports(2)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(tmp_path / "server.pem")
    hashed = bcrypt.hashpw(b"right", bcrypt.gensalt(10)).decode()
    (tmp_path / "web-config.yml").write_text(
        f"tls_server_config: {{ cert_file: server.pem, key_file: server.pem }}\nbasic_auth_users: "
        f"{{ prometheus: {hashed} }}\n"
    )
    # No shard is needed for a scrape, and no server listens at this address.
    (tmp_path / "regions.toml").write_text(
        '[regions.one]\nwatches = ["one"]\n[shards.one]\nurl = "http://127.0.0.1:1"\napi_key = "k"\n'
        'secret_file = "secret"\n'
        '[metrics]\nweb_config_file = "web-config.yml"\n'
    )
    (tmp_path / "secret").write_text("secret")
    config, url = tmp_path / "prometheus.yml", f"http://127.0.0.1:{port}"
    config.write_text(SECURED.format(password="wrong", port=agent_port))
    words = ["run", "--config", tmp_path / "regions.toml", "--journal", tmp_path / "journal.sqlite"]
    options = [f"--config.file={config}", f"--storage.tsdb.path={tmp_path / 'data'}"]
    options += [f"--web.listen-address=127.0.0.1:{port}", "--web.enable-lifecycle"]
    with (
        canary_running(*words, "--listen", f"127.0.0.1:{agent_port}", out=tmp_path / "agent.log"),
        running("prometheus", tmp_path / "prometheus.log", f"{url}/-/ready", *options),
    ):
        watching = Prometheus(url)

        def is_refused() -> bool:
            targets = httpx.get(f"{url}/api/v1/targets", timeout=30).json()["data"]["activeTargets"]
            return any("401" in target["lastError"] for target in targets)

        wait_until(is_refused)
        config.write_text(SECURED.format(password="right", port=agent_port))
        assert httpx.post(f"{url}/-/reload", timeout=30).is_success
        wait_until(lambda: watching.ask("up == 1") != [])
        assert watching.value("canary_build_info") == 1
        (labelled,) = watching.ask('canary_build_info{fleet="of-the-target"}')
        assert labelled["metric"]["exported_fleet"] == "canary"


def test_a_target_label_does_not_replace_the_node_of_the_chat(tmp_path):
    (port,) = free_ports(1)
    with Receiver() as agent:
        agent.body = b'canary_node_build{node="chat-1"} 1\ncanary_node_build{node="chat-2"} 1\n'
        config = changed(
            (MONITORING / "prometheus.yml").read_text(),
            ("scrape_interval: 15s", "scrape_interval: 1s"),
            ('"127.0.0.1:9093"', ""),
            (
                '"127.0.0.1:9464"]',
                f'"{agent.url.removeprefix("http://")}"]\n        labels: {{node: worker-7}}',
            ),
        )
        (tmp_path / "prometheus.yml").write_text(config)
        with prometheus(tmp_path, native=False, port=port) as server:
            wait_until(lambda: server.ask("canary_node_build") != [])
            nodes = {sample["metric"]["node"] for sample in server.ask("canary_node_build")}
    assert nodes == {"chat-1", "chat-2"}

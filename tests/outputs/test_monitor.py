"""The metrics of an agent over a real socket: events in, Prometheus' format out."""

import gc
import re
import socket
import time
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from random import Random

import httpx
import msgspec
import pytest
import trio
import trio.testing
from prometheus_client.openmetrics import parser as openmetrics
from prometheus_client.parser import text_string_to_metric_families

from canary.events import Aspect, Canary, Kind, Route, Sent
from canary.journal import open_journal
from canary.judge.batches import Successes
from canary.outputs.monitor import (
    JOURNAL_CHECK_S,
    LOOP_CHECK_S,
    MonitorConfig,
    PushConfig,
    monitoring,
)
from canary.outputs.web.http_server import EndpointError
from canary.supervision import RECOVERED_AFTER_S, isolated, supervising
from tests.journal.journals import until
from tests.outputs.metrics.collectors import grpc_collector, http_collector
from tests.outputs.records import (
    FAR,
    SENDER,
    WALL_OFFSET_S,
    closed,
    deliveries,
    failed,
    heartbeat,
    settled,
    trial,
)
from tests.support.ports import free_port
from tests.support.proving import HANG_S


@pytest.fixture
def watched(tmp_path):
    """Return the configuration for an agent whose journal has one failed heartbeat that is not exported."""
    path = tmp_path / "journal.sqlite"
    with open_journal(path, "demo", WALL_OFFSET_S) as journal:
        journal.start_cursor("traces.failures", "failures")
        journal.append([closed(heartbeat(1)), failed(heartbeat(2))], lost=3)
    return MonitorConfig(
        fleet="demo",
        agent="laptop",
        version="1.2.3",
        canaries=[
            Canary(SENDER, "us-east", "us-east", "http://x", sends=True),
            Canary(FAR, "us-east", "us-east", "http://x", sends=False),
        ],
        routes=[Route(SENDER, FAR)],
        period_s=1.0,
        wall_offset_s=WALL_OFFSET_S,
        journal=path,
        evidence=lambda: {"us-east": {Kind.UNDELIVERED: 2.5}},
        say=print,
        listen=f"127.0.0.1:{free_port()}",
    )


@asynccontextmanager
async def running(monitor):
    async with (
        monitoring(monitor) as observe,
        httpx.AsyncClient(base_url=f"http://{monitor.listen}", timeout=HANG_S) as client,
    ):
        yield observe, client


async def sample(client, name, **labels):
    text = (await client.get("/metrics")).text
    samples = [one for family in text_string_to_metric_families(text) for one in family.samples]
    (found,) = [one for one in samples if one.name == name and one.labels.items() >= labels.items()]
    assert found.labels["fleet"] == "demo"
    return found.value


async def test_events_become_metrics_and_make_the_agent_ready(watched):
    async with running(watched) as (observe, client):
        assert (await client.get("/healthz")).json() == {"ok": True, "why": "starting"}
        assert (await client.get("/readyz")).status_code == 503
        observe(Sent(heartbeat(), trio.current_time()))
        assert (await client.get("/readyz")).json() == {"ok": True, "why": "heartbeats are on schedule"}
        assert await sample(client, "canary_heartbeats_sent_total", sender=SENDER) == 1
        assert await sample(client, "canary_build_info", version="1.2.3") == 1
        started_at = await sample(client, "process_start_time_seconds") - WALL_OFFSET_S
        assert trio.current_time() - HANG_S < started_at < trio.current_time()
        assert await sample(client, "canary_evidence", kind="undelivered") == 2.5


async def test_an_agent_that_only_receives_is_healthy_as_long_as_it_reports_results(watched, mock_clock):
    sender, receiver = watched.canaries
    async with running(replace(watched, canaries=[receiver], remote_senders=[sender])) as (observe, client):
        mock_clock.jump(31.0)
        observe(msgspec.structs.replace(trial(None, aspect=Aspect.SESSION), at=trio.current_time()))
        assert (await client.get("/healthz")).json() == {"ok": True, "why": "heartbeats are on schedule"}
        assert (await client.get("/api/status")).json()["state"] != "stopped"
        mock_clock.jump(31.0)
        assert (await client.get("/healthz")).status_code == 503
        assert (await client.get("/api/status")).json()["state"] == "stopped"


@pytest.mark.parametrize(
    ("successes", "traced"), [(None, set()), (0.0, set()), (1.0, {heartbeat().trace_id})]
)
async def test_latencies_link_only_to_traces_that_are_exported(watched, successes, traced):
    async with running(replace(watched, successes=successes)) as (observe, client):
        end = closed(heartbeat(), settled(heartbeat(), FAR))
        for event in (*end.settled, end):
            observe(event)
        page = (await client.get("/metrics", headers={"accept": "application/openmetrics-text"})).text
        samples = [
            sample for family in openmetrics.text_string_to_metric_families(page) for sample in family.samples
        ]
        assert {sample.exemplar.labels["trace_id"] for sample in samples if sample.exemplar} == traced


async def test_the_backlog_and_the_losses_of_the_journal_are_metrics(watched, clock):
    async with running(watched) as (_, client):
        with trio.fail_after(HANG_S):
            while "traces.failures" not in (await client.get("/metrics")).text:  # noqa: ASYNC110 - a file gives no signal
                await trio.sleep(0.01)
            assert await sample(client, "canary_journal_waiting", follower="traces.failures") == 1
            assert await sample(client, "canary_journal_dropped_total", what="unwritten") == 3
            with open_journal(watched.journal, "demo", WALL_OFFSET_S) as journal:
                journal.append([failed(heartbeat(3))])
            clock.jump(JOURNAL_CHECK_S)
            while await sample(client, "canary_journal_waiting", follower="traces.failures") != 2:  # noqa: ASYNC110 - a file gives no signal
                await trio.sleep(0.01)
        assert await sample(client, "canary_journal_size_bytes") > 4096
        damaged = watched.journal.with_name("damaged")
        damaged.write_bytes(b"no database" * 1000)
        damaged.replace(watched.journal)
        clock.jump(JOURNAL_CHECK_S)
        await trio.sleep(0.1)
        assert await sample(client, "canary_journal_waiting", follower="traces.failures") == 2


async def test_the_size_of_the_journal_includes_its_write_ahead_log(watched):
    with open_journal(watched.journal, "demo", WALL_OFFSET_S) as journal:
        journal.append([failed(heartbeat(3))])
        files = list(watched.journal.parent.glob("journal.sqlite*"))
        async with running(watched) as (_, client):
            with trio.fail_after(HANG_S):
                while "canary_journal_size_bytes{" not in (await client.get("/metrics")).text:  # noqa: ASYNC110 - a file gives no signal
                    await trio.sleep(0.01)
            sizes = {file.name: file.stat().st_size for file in files}
            assert await sample(client, "canary_journal_size_bytes") == (
                sizes["journal.sqlite"] + sizes["journal.sqlite-wal"]
            )
    assert sizes["journal.sqlite-wal"] > 0


def resident_bytes():
    return 1024 * int(re.search(r"VmRSS:\s+(\d+) kB", Path("/proc/self/status").read_text())[1])


async def test_loop_lag_memory_cpu_time_and_garbage_collections_are_measured(watched, clock):
    callbacks = [*gc.callbacks]
    async with running(watched) as (_, client):
        with trio.fail_after(HANG_S):
            while await sample(client, "canary_loop_lag_seconds_count") < 4:
                clock.jump(LOOP_CHECK_S)
        assert 0 <= await sample(client, "canary_loop_lag_seconds_sum") < HANG_S
        memory = await sample(client, "process_resident_memory_bytes")
        assert memory == pytest.approx(resident_bytes(), rel=0.2)
        assert await sample(client, "process_cpu_seconds_total") > 0.01
        before = await sample(client, "canary_collection_pause_seconds_count")
        gc.collect(0)
        assert await sample(client, "canary_collection_pause_seconds_count") > before
        assert 0 < await sample(client, "canary_collection_pause_seconds_sum") < HANG_S
    assert gc.callbacks == callbacks


async def test_the_state_of_the_agent_has_what_is_configured(watched):
    view, runbook = "http://jaeger/{trace_id}", "http://wiki/{kind}"
    configured = replace(watched, trace_view=lambda: view, runbook=runbook, instance="b")
    async with running(configured) as (observe, client):
        observe(Sent(heartbeat(), trio.current_time()))
        found = (await client.get("/api/status")).json()
    names = ("fleet", "agent", "instance", "version", "regions", "sent", "routes", "trace_view", "runbook")
    expected = ["demo", "laptop", "b", "1.2.3", ["us-east"], 1, 1, view, runbook]
    assert [found[name] for name in names] == expected
    assert 0 <= found["wall"] - found["started_wall"] < HANG_S


async def test_the_state_of_the_agent_counts_deliveries_and_successes_that_the_judge_has_joined(watched):
    now, of = trio.current_time(), heartbeat(due_at=trio.current_time())
    leak = msgspec.structs.replace(trial(Kind.MISDELIVERED), due_at=now, at=now)
    async with running(watched) as (observe, client):
        observe(deliveries(of, settled(of, FAR)))
        observe(leak)
        observe(Successes(Aspect.LEAK, now, now, of.id, (leak.route,), (leak.labels,)))
        found = (await client.get("/api/status")).json()
    assert (found["cells"][0]["reach"], found["shards"][0]["leaked"]) == (1.0, 0.5)


@pytest.mark.parametrize(
    ("several", "name"),
    [
        ({}, "laptop"),
        ({"instance_id": "laptop/us-east/b"}, "laptop/us-east/b"),
    ],
    ids=["one agent", "several agents"],
)
async def test_pushed_metrics_name_the_agent_that_they_are_from(watched, several, name):
    with http_collector() as (url, came):
        push = PushConfig(url, "http/protobuf", 0.02)
        async with monitoring(replace(watched, listen="", push=push, **several)):
            await until(lambda: came)
    attributes = {
        pair.key: pair.value.string_value for pair in came[0][1].resource_metrics[0].resource.attributes
    }
    assert attributes.items() >= {
        ("service.name", "canary"),
        ("service.namespace", "demo"),
        ("service.instance.id", name),
        ("service.version", "1.2.3"),
    }
    metric = came[0][1].resource_metrics[0].scope_metrics[0].metrics[0]
    labels = {pair.key: pair.value.string_value for pair in metric.sum.data_points[0].attributes}
    assert (metric.name, labels["fleet"]) == ("canary.heartbeats.sent", "demo")


@pytest.mark.parametrize(
    ("protocol", "collector"), [("http/protobuf", http_collector), ("grpc", grpc_collector)]
)
async def test_metrics_are_pushed_at_the_interval_over_the_protocol_and_with_the_time(
    watched, mock_clock, protocol, collector
):
    collected_at = []
    began_wall = time.time()
    with collector() as (url, came):
        settings = replace(
            watched,
            listen="",
            push=PushConfig(url, protocol, 30.0),
            evidence=lambda: collected_at.append(trio.current_time()) or {"us-east": {Kind.UNDELIVERED: 2.5}},
        )
        async with monitoring(settings):
            await trio.testing.wait_all_tasks_blocked()
            began_at = trio.current_time()
            for seconds, pushes in ((29.9, 0), (0.2, 1)):
                mock_clock.jump(seconds)
                await trio.testing.wait_all_tasks_blocked()
                assert len(collected_at) == pushes
    assert collected_at == [pytest.approx(began_at + 30.1)] * 2  # the last push is at the end
    metrics = came[-1][1].resource_metrics[0].scope_metrics[0].metrics
    (evidence,) = (one for one in metrics if one.name == "canary.evidence")
    assert began_wall <= evidence.gauge.data_points[0].time_unix_nano / 1e9 <= time.time()


async def test_the_operator_reads_that_the_collector_does_not_accept_metrics(watched, mock_clock):
    lines = []
    with http_collector(lambda names: (503, "text/plain", b"")) as (url, _):
        push = PushConfig(url, "http/protobuf", 60.0)
        async with monitoring(replace(watched, listen="", push=push, say=lines.append)):
            pass
    assert [line.partition(";")[0] for line in lines] == [
        "metrics: the collector does not accept them (HTTP 503)"
    ]


async def test_an_address_in_use_is_reported_before_anything_runs(watched):
    with socket.create_server(tuple_of(watched.listen)), pytest.raises(EndpointError, match="--listen"):
        async with monitoring(watched):
            raise AssertionError("it runs")


async def test_an_invalid_web_configuration_is_reported_before_anything_runs(watched, tmp_path):
    (tmp_path / "web-config.yml").write_text("rate_limit: {interval: 1s}")
    with pytest.raises(EndpointError, match=r"web-config.yml: rate_limit: is not supported"):
        async with monitoring(replace(watched, web_config=tmp_path / "web-config.yml")):
            raise AssertionError("it runs")


def tuple_of(listen):
    host, port = listen.split(":")
    return host, int(port)


async def test_a_failed_reload_shows_in_the_metrics_and_the_status_until_one_succeeds(watched):
    problems = ["shard eu: the key is wrong"]
    async with running(replace(watched, reload_problem=lambda: "".join(problems))) as (_, client):
        assert await sample(client, "canary_reload_failed") == 1
        status = (await client.get("/api/status")).json()
        assert status["reload_problem"] == problems[0]
        assert status["text"].endswith(f"the previous configuration is in effect: {problems[0]}.")
        problems.clear()
        assert await sample(client, "canary_reload_failed") == 0
        assert "reload" not in (await client.get("/api/status")).json()["text"]


async def test_a_bug_is_counted_by_part_and_shows_in_the_status_for_a_while(watched, mock_clock):
    with supervising(print, Random(1)):
        async with running(watched) as (_, client):
            for _ in range(2):
                with isolated("peers"):
                    raise KeyError
            assert await sample(client, "canary_bugs_total", part="peers") == 2
            assert (await client.get("/api/status")).json()["failing_parts"] == ["peers"]
            mock_clock.jump(RECOVERED_AFTER_S + 1)
            assert (await client.get("/api/status")).json()["failing_parts"] == []


async def test_metrics_are_pushed_again_after_a_bug(watched, clock):
    clock.rate = 20
    has_recovered = trio.Event()

    def evidence():
        if supervisor.bugs.total() < 2:
            raise KeyError
        has_recovered.set()
        return {}

    push = PushConfig(f"http://127.0.0.1:{free_port()}", "http/protobuf", 0.1)
    with supervising(print, Random(1)) as supervisor, trio.fail_after(HANG_S * clock.rate):
        async with monitoring(replace(watched, listen="", push=push, evidence=evidence)):
            await has_recovered.wait()
    assert supervisor.bugs.keys() == {"push of metrics"}

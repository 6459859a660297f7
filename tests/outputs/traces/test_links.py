"""The links from an incident into Jaeger's pages. `tests/e2e/` follows them in a real Jaeger."""

import json
from urllib.parse import parse_qsl, urlsplit

import pytest
from msgspec.structs import replace

from canary.events import trace_id
from canary.outputs.alerts.receivers.alertmanager_alerts import alerts_of
from canary.outputs.alerts.receivers.webhook import webhook_body
from canary.outputs.traces.links import AHEAD_S, MARGIN_S, JaegerLinks, jaeger_links
from tests.outputs.alerts.notices import AT, told
from tests.outputs.records import heartbeat, incident

VIEW = "https://example.com/jaeger/trace/{trace_id}"
FAILED, HEALTHY = heartbeat(2).id, heartbeat(1).id
CHOSEN = {"trace_region": "eu", "compared": (FAILED, HEALTHY)}
OPEN = replace(incident(), onset_wall=1000.0, opened_wall=1004.0, last_failure_wall=1100.0, **CHOSEN)


def query(**changes: object) -> dict[str, str]:
    address = urlsplit(jaeger_links(replace(OPEN, **changes), VIEW, "a fleet & more").search)
    assert address.path == "/jaeger/search"
    return dict(parse_qsl(address.query, strict_parsing=True))


def test_the_search_names_the_fleet_the_shard_and_the_time():
    found = query(resolved_wall=1300.0)
    assert found["service"] == "canary-eu"
    tags = {"canary.failed": "true", "canary.fleet": "a fleet & more", "canary.shard": "us-east"}
    assert json.loads(found["tags"]) == tags
    assert (int(found["start"]) / 1e6, int(found["end"]) / 1e6) == (1000 - MARGIN_S, 1100 + MARGIN_S)


def test_the_search_of_an_open_incident_also_finds_what_fails_after_the_alert():
    assert int(query(resolved_wall=None)["end"]) / 1e6 == 1100 + AHEAD_S


def test_the_search_of_several_shards_leaves_out_none_of_them():
    assert "canary.shard" not in json.loads(query(shards=("eu", "us"))["tags"])


def test_compare_has_the_healthy_trace_first():
    link = jaeger_links(OPEN, VIEW, "demo").compare
    assert link == f"https://example.com/jaeger/trace/{trace_id(HEALTHY)}...{trace_id(FAILED)}"
    assert jaeger_links(replace(OPEN, compared=()), VIEW, "demo").compare == ""


@pytest.mark.parametrize("view", ["", "https://grafana.example.com/explore?query={trace_id}", f"{VIEW}?"])
def test_another_viewer_gets_no_links(view):
    assert jaeger_links(OPEN, view, "demo") == JaegerLinks()


def test_alerts_have_both_links_only_while_the_collector_accepts_traces():
    notice = told(**CHOSEN)
    assert all(notice.jaeger)
    assert set(notice.jaeger) <= set(notice.links.values())
    data = json.loads(webhook_body(notice, "opened"))["data"]
    assert (data["failed_traces"], data["compare"]) == notice.jaeger
    notes = alerts_of(notice, None, AT, 60.0)[0]["annotations"]
    assert (notes["failed_traces_url"], notes["compare_url"]) == notice.jaeger
    assert notice.without_links().jaeger == JaegerLinks()


def test_the_search_names_the_incident_as_its_traces_do():
    assert json.loads(query(traced_as="i7")["tags"])["canary.incident"] == "i7"


@pytest.mark.parametrize("base", ["https://signoz.example.com", "https://example.com/app/apm/link-to"])
def test_jaegers_path_alone_does_not_identify_jaeger(base):
    assert jaeger_links(OPEN, base + "/trace/{trace_id}", "demo") == JaegerLinks()
    assert jaeger_links(OPEN, base + "/trace/{trace_id}#jaeger", "demo").search.startswith(f"{base}/search?")

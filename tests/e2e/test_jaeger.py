"""Tests the Jaeger of `tools/jaeger.py`: it accepts OTLP over HTTP and returns traces by both of its query
APIs.
"""

import httpx
import pytest
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor

from tests.support.proving import ROOT

pytestmark = pytest.mark.e2e


def send_span(jaeger, service: str, name: str) -> str:
    """Send one span and return its trace id in hex."""
    provider = TracerProvider(resource=Resource.create({"service.name": service}))
    provider.add_span_processor(SimpleSpanProcessor(OTLPSpanExporter(f"{jaeger.otlp_url}/v1/traces")))
    with provider.get_tracer("test").start_as_current_span(name) as span:
        span.set_attribute("chat.node", "us-east-1")
    provider.shutdown()
    return f"{span.get_span_context().trace_id:032x}"


def test_a_span_sent_by_otlp_is_found_by_the_query_api(jaeger):
    trace_id = send_span(jaeger, "one-span", "heartbeat")
    (trace,) = jaeger.wait_traces("one-span", operation="heartbeat", tags='{"chat.node":"us-east-1"}')
    assert trace["traceID"] == trace_id
    assert [span["operationName"] for span in trace["spans"]] == ["heartbeat"]


def test_a_trace_is_read_by_its_id_in_otlp_form(jaeger):
    trace_id = send_span(jaeger, "by-id", "heartbeat")
    jaeger.wait_traces("by-id")
    answer = httpx.get(f"{jaeger.query_url}/api/v3/traces/{trace_id}").raise_for_status().json()
    (resource,) = answer["result"]["resourceSpans"]
    assert resource["scopeSpans"][0]["spans"][0]["name"] == "heartbeat"


def test_the_web_pages_are_served_from_the_folder_that_the_user_names(later_jaeger, tmp_path, monkeypatch):
    """Jaeger writes its version into the first page, and serves `static/` as it is."""
    (tmp_path / "static").mkdir()
    (tmp_path / "static" / "app.js").write_text("show(traces)")
    (tmp_path / "index.html").write_text("<script>const JAEGER_VERSION = DEFAULT_VERSION;</script>")
    monkeypatch.setenv("JAEGER_UI", str(tmp_path))
    with later_jaeger.running() as jaeger:
        page = httpx.get(f"{jaeger.query_url}/search").raise_for_status().text
        assert page.startswith("<script>const JAEGER_VERSION = {")
        assert "v2.12.0" in page
        assert httpx.get(f"{jaeger.query_url}/static/app.js").text == "show(traces)"


@pytest.mark.parametrize("with_filter", [False, True])
def test_jaeger_works_with_the_settings_of_the_compose_example(later_jaeger, tmp_path, with_filter):
    folder, ports = ROOT / "deploy" / "compose", later_jaeger.ports
    text = (folder / "jaeger.yaml").read_text().replace("/etc/jaeger", str(folder))
    if with_filter:
        text = text.replace("# - tail", "- tail").replace("90s", "1s")
    (tmp_path / "jaeger.yaml").write_text(text)
    (tmp_path / "index.html").write_text("<script>const JAEGER_CONFIG = DEFAULT_CONFIG;</script>")
    listeners = {
        "receivers.otlp.protocols.http": "JAEGER_OTLP_HTTP_PORT",
        "receivers.otlp.protocols.grpc": "JAEGER_OTLP_GRPC_PORT",
        "extensions.jaeger_query.http": "JAEGER_QUERY_PORT",
        "extensions.jaeger_query.grpc": "JAEGER_QUERY_GRPC_PORT",
    }
    local = [f"--set={key}.endpoint=127.0.0.1:{ports[name]}" for key, name in listeners.items()]
    pages = f"--set=extensions.jaeger_query.ui.assets_path={tmp_path}"
    with later_jaeger.running(f"--config={tmp_path}/jaeger.yaml", pages, *local) as jaeger:
        send_span(jaeger, "composed", "heartbeat")
        assert len(jaeger.wait_traces("composed")) == 1
        assert '"topTagPrefixes":["canary.verdict"' in httpx.get(f"{jaeger.query_url}/search").text

"""The spans of a node belong to the caller's trace, as received by a separate OTLP receiver."""

import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

TRACE = "0af7651916cd43dd8448eb211c80319c"
PARENT = "b7ad6b7169203331"


@pytest.fixture
def collector():
    """An OTLP receiver: its URL, and the list of received spans as pairs (attributes of the resource,
    span).
    """
    spans = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["content-length"]))
            for resource in ExportTraceServiceRequest.FromString(body).resource_spans:
                attributes = {fact.key: fact.value.string_value for fact in resource.resource.attributes}
                spans.extend((attributes, span) for scope in resource.scope_spans for span in scope.spans)
            self.send_response(200)
            self.end_headers()

        def log_message(self, format, *args):
            return

    server = ThreadingHTTPServer(("127.47.0.1", 0), Handler)
    thread = threading.Thread(target=server.serve_forever, args=(0.02,))
    thread.start()
    yield f"http://127.47.0.1:{server.server_port}", spans
    server.shutdown()
    thread.join()
    server.server_close()


@pytest.fixture
def traced(start, cluster_of, tmp_path):
    def go(otlp, nodes):
        up = start(tmp_path / "state", "--net", 46, "--regions", "traced", "--nodes", nodes, "--otlp", otlp)
        up.wait_ready()
        return cluster_of(up, "traced")

    return go


def send_traced(cluster, user, channel=None):
    channel = channel or cluster.make_channel(user)
    return cluster.http.post(
        f"{cluster.url(1)}/channels/messaging/{channel}/message",
        params={"api_key": cluster.up.ready["api_key"]},
        headers={"authorization": cluster.token(user), "traceparent": f"00-{TRACE}-{PARENT}-01"},
        json={"message": {"text": "x"}},
    )


@pytest.mark.slow
def test_the_spans_join_the_callers_trace_and_a_live_event_carries_that_of_its_node(
    collector, traced, name, connected
):
    address, spans = collector
    cluster, alice = traced(address, nodes=3), name("alice")
    channel = cluster.make_channel(alice)
    client = connected(cluster, alice, node=2)
    cluster.watch(client, channel, node=2)
    message = send_traced(cluster, alice, channel).json()["message"]["id"]
    event = client.until(type="message.new")[-1]
    cluster.up.process.terminate()
    assert cluster.up.ended() == 0, "a node exports its remaining spans when it ends"
    joined = [(attributes, span) for attributes, span in spans if span.trace_id.hex() == TRACE]
    by_name = {span.name: span for _, span in joined}
    assert by_name["accept"].parent_span_id.hex() == PARENT
    assert by_name["accept"].kind == by_name["accept"].SPAN_KIND_SERVER
    assert by_name["store"].parent_span_id == by_name["accept"].span_id
    fan_outs = [(attributes["chat.node"], span) for attributes, span in joined if span.name == "fan out"]
    assert sorted(node for node, _ in fan_outs) == ["traced-1", "traced-2", "traced-3"]
    assert {span.parent_span_id for _, span in fan_outs} == {by_name["accept"].span_id}
    attributes = {fact.key: fact.value.string_value for fact in by_name["store"].attributes}
    assert (attributes["chat.node"], attributes["chat.build"]) == ("traced-1", "good-1")
    assert attributes["messaging.message.id"] == message
    assert all(attributes["service.name"] == attributes["chat.node"] for attributes, _ in joined)
    own = dict(fan_outs)["traced-2"]
    assert event["traceparent"] == f"00-{TRACE}-{own.span_id.hex()}-01"
    assert event["span_start_ns"] == own.start_time_unix_nano


@pytest.mark.slow
def test_an_unreachable_collector_delays_neither_calls_nor_the_shutdown(traced, name):
    cluster = traced("http://127.47.0.1:9", nodes=1)
    assert send_traced(cluster, name("alice")).elapsed.total_seconds() < 8.0
    cluster.up.process.send_signal(15)
    assert cluster.up.ended() == 0

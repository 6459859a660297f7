"""What each answer of a collector means, over real connections."""

import errno
import socket
import threading
import time
from contextlib import contextmanager, suppress

import pytest
import trustme
from grpc import StatusCode
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import (
    ExportMetricsServiceRequest,
    ExportMetricsServiceResponse,
)

from canary.journal import Author
from canary.outputs.otlp.collector import (
    REFUSALS_MAX,
    ExportAnswer,
    ExportOutcome,
    GrpcCollector,
    HttpCollector,
    _no_answer_reason,
    deliver,
    halve_last,
    open_transport,
)
from canary.outputs.traces.builder import spans_of
from tests.outputs.collector import Collector
from tests.outputs.collector import GrpcCollector as GrpcReceiver
from tests.outputs.metrics.collectors import grpc_collector, http_collector
from tests.outputs.records import failed, heartbeat
from tests.support.ports import free_port

ACCEPTED, REFUSED, UNAVAILABLE = ExportOutcome
SPANS = spans_of(failed(heartbeat()), Author("demo", "laptop", "1.0"))


def answer_over_http(**options):
    with Collector(**options) as receiver:
        collector = HttpCollector(receiver.endpoint)
        collector.take(SPANS)
    return collector.last


def answer_over_grpc(*options):
    with GrpcReceiver(*options) as receiver:
        collector = GrpcCollector(receiver.endpoint)
        collector.take(SPANS)
    return collector.last


@pytest.mark.parametrize(
    ("status", "outcome"),
    [
        *((status, UNAVAILABLE) for status in (302, 429, 502, 503, 504)),
        *((status, REFUSED) for status in (400, 401, 404, 408, 413, 422, 500, 501)),
    ],
)
def test_http_statuses_are_retryable_as_in_the_specification(status, outcome):
    assert answer_over_http(answer=lambda spans: status).outcome is outcome


def test_grpc_codes_are_retryable_as_in_the_specification():
    retryable = {"CANCELLED", "DEADLINE_EXCEEDED", "ABORTED", "OUT_OF_RANGE", "UNAVAILABLE", "DATA_LOSS"}
    with GrpcReceiver(lambda spans: code) as receiver:
        for code in set(StatusCode) - {StatusCode.OK}:
            collector = GrpcCollector(receiver.endpoint)
            collector.take(SPANS[:1])
            assert collector.last.outcome is (UNAVAILABLE if code.name in retryable else REFUSED), code
            assert collector.last.reason == f'gRPC {code.name}: "as told"'


def test_an_exhausted_grpc_collector_is_asked_again_only_if_it_names_a_pause():
    answer = answer_over_grpc(lambda spans: StatusCode.RESOURCE_EXHAUSTED, 2.5)
    assert (answer.outcome, answer.retry_after_s) == (UNAVAILABLE, 2.5)


def test_a_pause_is_read_from_the_header_of_an_http_answer():
    answer = answer_over_http(answer=lambda spans: 503, headers={"Retry-After": "7"})
    assert (answer.outcome, answer.retry_after_s) == (UNAVAILABLE, 7)


def test_a_web_page_is_not_taken_for_success():
    """The port of Jaeger's web pages answers every path so."""
    answer = answer_over_http(page=b"<!doctype html><title>Jaeger UI</title>")
    assert answer.outcome is UNAVAILABLE
    assert (
        'HTTP 200 with "text/html" is not the answer of an OTLP receiver; is the port wrong?' in answer.reason
    )


@pytest.mark.parametrize("signal", ["traces", "metrics"])
@pytest.mark.parametrize(
    ("status", "media_type", "body", "outcome"),
    [
        (200, "", b"", ACCEPTED),
        (204, "", b"", ACCEPTED),
        (202, "application/x-protobuf", b"", ACCEPTED),
        (200, "application/protobuf", b"\n\0", ACCEPTED),
        (202, "application/json", b"{}", ACCEPTED),
        (200, "application/json", b'{"partialSuccess": {}}', ACCEPTED),
        (200, "", b"<html>", UNAVAILABLE),
        (302, "", b"", UNAVAILABLE),
    ],
)
def test_a_success_may_have_no_body_or_any_encoding_of_otlp(signal, status, media_type, body, outcome):
    with http_collector(lambda _: (status, media_type, body)) as (url, _):
        answer = open_transport(signal, url, "http/protobuf").send(ExportMetricsServiceRequest())
    assert answer.outcome is outcome


@pytest.mark.parametrize("body", [b'{"id": "7", "status": "queued"}', b"OK", b"[]", b"null", b"1", b"{\xff"])
def test_another_answer_of_a_store_is_a_success_with_a_warning(body):
    answer = answer_to_metrics("application/json", body)
    assert (answer.outcome, answer.reason) == (ACCEPTED, "")
    assert "if nothing appears there, check the address" in answer.warning


def test_unknown_fields_do_not_hide_a_partial_success():
    body = b'{"id": "7", "partialSuccess": {"rejectedDataPoints": 2}}'
    assert answer_to_metrics("application/json", body).rejected == 2


def test_a_partial_success_that_rejects_nothing_is_a_warning():
    body = b'{"partialSuccess": {"errorMessage": "quota at 90%"}}'
    assert answer_to_metrics("application/json", body) == ExportAnswer(warning='"quota at 90%"')


def answer_to_metrics(media_type, body):
    with http_collector(lambda _: (200, media_type, body)) as (url, _):
        return open_transport("metrics", url, "http/protobuf").send(ExportMetricsServiceRequest())


def test_the_port_of_the_other_protocol_is_named_as_the_cause():
    with GrpcReceiver() as receiver:
        http = HttpCollector(receiver.endpoint)
        assert not http.take(SPANS)
    with Collector() as receiver:
        grpc = GrpcCollector(receiver.endpoint)
        assert not grpc.take(SPANS)
    assert (http.last.outcome, grpc.last.outcome) == (UNAVAILABLE, UNAVAILABLE)
    assert "is the port wrong? OTLP over HTTP has port 4318 by default, over gRPC 4317" in http.reason
    assert "is the port wrong? OTLP over gRPC has port 4317 by default" in grpc.reason


@pytest.mark.parametrize("ask", [lambda take: answer_over_http(answer=take), answer_over_grpc])
def test_a_partial_success_counts_the_rejected_spans(ask):
    answer = ask(lambda spans: spans[:2])
    assert answer == ExportAnswer(ACCEPTED, 'partial success: "no such span, please"', rejected=2)


def test_metrics_have_a_service_and_answers_of_their_own():
    partial = ExportMetricsServiceResponse()
    partial.partial_success.rejected_data_points = 2
    said = (200, "application/x-protobuf", partial.SerializeToString())
    with http_collector(lambda names: said) as (http, _), grpc_collector() as (grpc, came):
        answers = [
            open_transport("metrics", url, protocol).send(ExportMetricsServiceRequest())
            for url, protocol in ((http, "http/protobuf"), (grpc, "grpc"))
        ]
    assert answers == [ExportAnswer(ACCEPTED, "partial success", rejected=2), ExportAnswer()]
    assert len(came) == 1


def test_a_collector_that_repeats_the_token_does_not_bring_it_into_messages(monkeypatch):
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_HEADERS", "x-key=told")
    assert answer_over_http(answer=lambda spans: 401).reason == 'HTTP 401: "as ********"'


@contextmanager
def endless(first, then):
    """Listen on a port that answers each request with `first`, then with `then` again and again."""
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def serve():
            with suppress(OSError):
                while True:
                    client, _ = listener.accept()
                    with client, suppress(OSError):
                        client.recv(65536)
                        client.sendall(first)
                        while True:
                            client.sendall(then)
                            time.sleep(0.05)

        threading.Thread(target=serve, daemon=True).start()
        yield f"http://127.0.0.1:{listener.getsockname()[1]}"
        listener.shutdown(socket.SHUT_RDWR)


def answer_to_bytes(first, then=b""):
    """Return the answer of a collector that takes no spans from a server with this `endless` response."""
    with endless(first, then) as endpoint:
        collector = HttpCollector(endpoint)
        assert not collector.take(SPANS)
    return collector.last


HEAD = b"HTTP/1.1 200 OK\r\ncontent-type: application/x-protobuf\r\n"


@pytest.mark.parametrize(
    ("first", "then"),
    [(HEAD, b"a"), (HEAD + b"transfer-encoding: chunked\r\n\r\n", b"1\r\na\r\n")],
    ids=["headers", "body"],
)
def test_an_answer_that_never_ends_ends_the_request_at_its_time_limit(first, then, monkeypatch):
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_TIMEOUT", "0.5")
    assert answer_to_bytes(first, then) == ExportAnswer(UNAVAILABLE, "no answer within 0.5 s")


def answered_with(text):
    """Return the answer of a collector that refuses the request with this text."""
    head = (
        f"HTTP/1.1 400 no\r\ncontent-type: text/plain; charset=utf-8\r\ncontent-length: {len(text)}\r\n\r\n"
    )
    return answer_to_bytes((head + text).encode(), b"x")


def test_the_first_line_of_a_plain_text_is_the_reason_of_a_refusal():
    assert answered_with("too old\nand more") == ExportAnswer(REFUSED, 'HTTP 400: "too old"')


def test_a_secret_is_hidden_also_where_the_text_of_the_collector_is_cut(monkeypatch):
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_HEADERS", "x-key=sesame-and-much-more")
    assert "sesame" not in answered_with("x" * 85 + " sesame-and-much-more").reason


def test_a_long_answer_of_another_server_is_not_read_to_its_end_and_no_success():
    """These bytes are valid in protobuf: unknown fields."""
    answer = answer_to_bytes(HEAD + b"\r\n", b"x" * 600_000)
    assert answer.outcome is UNAVAILABLE
    assert "more than 1,000,000 bytes, which no OTLP receiver answers" in answer.reason


def test_an_answer_with_the_right_type_that_is_no_protobuf_is_no_success():
    assert answer_to_bytes(HEAD + b"content-length: 7\r\n\r\n<title>").outcome is UNAVAILABLE


def test_an_answer_that_is_cut_off_is_no_success():
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def serve():
            client, _ = listener.accept()
            with client:
                client.recv(65536)
                client.sendall(HEAD + b"content-length: 10\r\n\r\n\n")
                client.shutdown(socket.SHUT_WR)
                while client.recv(65536):  # unread bytes would reset the connection
                    pass

        threading.Thread(target=serve, daemon=True).start()
        collector = HttpCollector(f"http://127.0.0.1:{listener.getsockname()[1]}")
        assert not collector.take(SPANS)
    assert collector.last.outcome is UNAVAILABLE
    assert "peer closed connection" in collector.reason


def test_a_collector_has_a_url_without_secrets_and_the_variables_that_it_ignores(monkeypatch):
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_TIMEOUT", "soon")
    collector = HttpCollector("http://me:sesame@127.0.0.1:1/otlp?key=sesame")
    assert collector.url == "http://127.0.0.1:1/otlp"
    assert ["OTEL_EXPORTER_OTLP_TIMEOUT" in line for line in collector.ignored] == [True]


def test_a_collector_over_grpc_may_have_an_address_in_the_form_of_grpc():
    with GrpcReceiver() as grpc:
        assert GrpcCollector(grpc.endpoint.replace("http://", "dns:///")).take(SPANS)


def test_the_configured_headers_are_sent_and_leave_the_type_of_the_content_as_it_is(monkeypatch):
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_HEADERS", "x-team=chat")
    with GrpcReceiver() as grpc:
        assert GrpcCollector(f"{grpc.endpoint}/v1/traces?a=b").take(SPANS)
    assert ("x-team", "chat") in grpc.metadata
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_HEADERS", "x-team=chat,content-type=text/plain")
    with Collector() as http:
        assert HttpCollector(http.endpoint).take(SPANS)
    ((_, headers),) = http.requests
    assert (headers["x-team"], headers["content-type"]) == ("chat", "application/x-protobuf")


@pytest.mark.parametrize("is_silent", [False, True])
@pytest.mark.parametrize(
    ("receiver", "collector"), [(Collector, HttpCollector), (GrpcReceiver, GrpcCollector)]
)
def test_traces_are_sent_through_the_proxy_of_the_environment(monkeypatch, receiver, collector, is_silent):
    """This proxy refuses connections, or does not answer."""
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_TIMEOUT", "0.3")
    with socket.create_server(("127.0.0.1", 0)) as listener, receiver() as behind:
        proxy = f"http://127.0.0.1:{listener.getsockname()[1] if is_silent else free_port()}"
        for name in ("NO_PROXY", "no_proxy", "http_proxy"):
            monkeypatch.delenv(name, raising=False)
        monkeypatch.setenv("HTTP_PROXY", proxy)
        client = collector(behind.endpoint)
        assert not client.take(SPANS)
    assert (client.last.outcome, behind.spans) == (UNAVAILABLE, [])
    if collector is HttpCollector:
        assert client.reason.startswith("no answer")
        assert client.reason.endswith(f"; sent through the proxy {proxy}")


@pytest.mark.parametrize(
    ("receiver", "collector"), [(Collector, HttpCollector), (GrpcReceiver, GrpcCollector)]
)
def test_a_collector_that_is_back_gets_the_next_request_at_once(receiver, collector):
    restarted = receiver()
    with restarted:
        pass  # reserves a port, which is closed from now on
    client = collector(restarted.endpoint)
    assert not client.take(SPANS)
    with restarted:
        assert client.take(SPANS)


@pytest.mark.parametrize("kind", [HttpCollector, GrpcCollector])
def test_a_missing_certificate_file_is_named(kind, monkeypatch, tmp_path):
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_CERTIFICATE", str(tmp_path / "none.pem"))
    collector = kind("https://127.0.0.1:1")
    assert not collector.take(SPANS)
    assert collector.last.outcome is UNAVAILABLE
    assert f"cannot read {tmp_path}/none.pem" in collector.reason


def test_a_key_file_that_this_user_may_not_read_is_named():
    """The error is made here, because root can read every file."""
    error = PermissionError(errno.EACCES, "Permission denied", "/etc/ssl/private/key.pem")
    reason = _no_answer_reason(error)
    assert reason == "cannot read /etc/ssl/private/key.pem: Permission denied; OTEL_EXPORTER_OTLP_* names it"


@pytest.mark.parametrize(
    ("variable", "value", "reason"),
    [
        ("ENDPOINT", "http://köln..example.test", "missing an 'http://'"),
        ("ENDPOINT", "http://a..b:4318", "missing an 'http://'"),
    ],
)
def test_a_variable_that_http_cannot_carry_is_the_reason_that_nothing_was_sent(
    monkeypatch, variable, value, reason
):
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", "http://127.0.0.1:1")
    monkeypatch.setenv(f"OTEL_EXPORTER_OTLP_{variable}", value)
    collector = HttpCollector(None)
    assert not collector.take(SPANS)
    assert collector.last.outcome is UNAVAILABLE
    assert reason in collector.reason


@pytest.mark.parametrize("compression", ["gzip", "deflate"])
def test_requests_are_compressed_on_request(compression, monkeypatch):
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_COMPRESSION", compression)
    with Collector() as http, GrpcReceiver() as grpc:
        assert HttpCollector(http.endpoint).take(SPANS)
        assert GrpcCollector(grpc.endpoint).take(SPANS)
    assert len(http.spans) == len(grpc.spans) == len(SPANS)
    ((_, headers),) = http.requests
    assert headers["content-encoding"] == compression
    assert headers["content-type"] == "application/x-protobuf"
    assert headers["user-agent"].startswith("canary-fleet/")


@pytest.mark.parametrize("protocol", ["http", "grpc"])
def test_a_collector_that_asks_for_a_certificate_of_the_client_gets_it(protocol, monkeypatch, tmp_path):
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    own = authority.issue_cert("agent.example")
    own.private_key_pem.write_to_path(tmp_path / "own.key")
    own.cert_chain_pems[0].write_to_path(tmp_path / "own.pem")
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_CERTIFICATE", str(tmp_path / "ca.pem"))
    receiver, collector = (Collector, HttpCollector) if protocol == "http" else (GrpcReceiver, GrpcCollector)
    with receiver(certificate=authority.issue_cert("localhost"), clients=authority) as asking:
        assert not collector(asking.endpoint).take(SPANS)
        monkeypatch.setenv("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE", str(tmp_path / "own.pem"))
        monkeypatch.setenv("OTEL_EXPORTER_OTLP_CLIENT_KEY", str(tmp_path / "own.key"))
        assert collector(asking.endpoint).take(SPANS)


def test_only_the_variable_of_the_specification_names_the_authority(monkeypatch, tmp_path):
    right = trustme.CA()
    right.cert_pem.write_to_path(tmp_path / "right.pem")
    monkeypatch.setenv("REQUESTS_CA_BUNDLE", str(tmp_path / "right.pem"))
    with Collector(certificate=right.issue_cert("localhost")) as receiver:
        collector = HttpCollector(receiver.endpoint)
        assert not collector.take(SPANS)
        monkeypatch.setenv("OTEL_EXPORTER_OTLP_CERTIFICATE", str(tmp_path / "right.pem"))
        assert HttpCollector(receiver.endpoint).take(SPANS)
        monkeypatch.setenv(
            "OTEL_EXPORTER_OTLP_CERTIFICATE", str(tmp_path)
        )  # a folder, here without hashed names
        collector = HttpCollector(receiver.endpoint)
        assert not collector.take(SPANS)
        assert "TLS failed: CERTIFICATE_VERIFY_FAILED" in collector.reason


# --- dividing what is refused -------------------------------------------------------------------------------


def delivered(items, refuses, answers_empty=True, size=lambda item: 1):
    """Deliver the items to a collector that refuses some of them.

    Return the accepted, refused and waiting ones, and the requests.
    """
    requests, taken, lost = [], [], []

    def send(group):
        requests.append(group)
        bad = any(map(refuses, group)) or (not group and not answers_empty)
        return ExportAnswer(REFUSED if bad else ACCEPTED)

    def settled(group, answer):
        (taken if answer.outcome is ACCEPTED else lost).extend(group)

    waiting = [items]
    deliver(waiting, send, settled, size)
    return taken, lost, [item for group in reversed(waiting) for item in group], requests


def test_a_huge_item_is_isolated_in_two_steps():
    """Otherwise, each of ten requests would be nearly as large as the first."""
    items = [1] * 500 + [9_000] + [1] * 100
    taken, lost, _, requests = delivered(items, lambda item: item > 4_000, size=int)
    assert (len(taken), lost) == (600, [9_000])
    assert [len(request) for request in requests if 9_000 in request] == [601, 101, 1]


@pytest.mark.parametrize(
    ("group", "halves"),
    [
        ([1, 2, 3, 4], [[3, 4], [1, 2]]),
        ([9000, 1, 1], [[1, 1], [9000]]),
        ([1, 1, 9000], [[9000], [1, 1]]),
        ([9000], [[9000]]),
    ],
)
def test_a_group_is_divided_by_the_size_of_its_items_and_its_first_part_is_sent_next(group, halves):
    waiting = [[7], group]
    assert halve_last(waiting, int) is (len(group) > 1)
    assert waiting == [[7], *halves]


@pytest.mark.parametrize("bad", [[0, 41, 99], range(0, 100, 7)])
def test_only_the_refused_items_are_given_up(bad):
    """Even if they are refused more than REFUSALS_MAX times in all, as long as others are accepted between
    them.
    """
    taken, lost, waiting, _ = delivered(range(100), lambda item: item in bad)
    assert taken == [item for item in range(100) if item not in bad]
    assert lost == list(bad)
    assert not waiting


def test_a_collector_that_refuses_even_an_empty_request_keeps_everything_waiting():
    taken, lost, waiting, requests = delivered(range(100), lambda item: True, answers_empty=False)
    assert (taken, lost, waiting) == ([], [], list(range(100)))
    assert len(requests) == 2


def test_a_collector_that_refuses_everything_gets_few_requests_at_a_time():
    taken, lost, waiting, requests = delivered(range(1000), lambda item: True)
    assert not taken
    assert lost
    assert lost + waiting == list(range(1000))
    assert len([group for group in requests if group]) == REFUSALS_MAX + 1

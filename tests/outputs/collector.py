"""Small OTLP receivers for traces over HTTP and gRPC.

They can reject requests or single spans, and ask for a pause. The one for HTTP can also hang, stop and
restart.
"""

import gzip
import ssl
import threading
import zlib
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import grpc
from google.rpc.error_details_pb2 import RetryInfo
from google.rpc.status_pb2 import Status
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2_grpc
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import (
    ExportTraceServiceRequest,
    ExportTraceServiceResponse,
)

from tests.outputs.receiver import stop_serving
from tests.support.proving import HANG_S


class Span:
    """One received span, with its resource and attributes as plain values."""

    def __init__(self, proto, resource):
        self.name = proto.name
        self.trace_id, self.id, self.parent = (
            each.hex() for each in (proto.trace_id, proto.span_id, proto.parent_span_id)
        )
        self.kind = proto.kind
        self.start_s, self.end_s = proto.start_time_unix_nano / 1e9, proto.end_time_unix_nano / 1e9
        self.failed = proto.status.code == 2
        self.message = proto.status.message
        self.attributes = {pair.key: _value(pair.value) for pair in proto.attributes}
        self.resource = {pair.key: _value(pair.value) for pair in resource.attributes}

    @property
    def service(self):
        return self.resource["service.name"]


class Collector:
    """OTLP/HTTP receiver that listens on loopback inside `with`.

    `answer(spans)` returns the HTTP status of each request, or the list of spans that a partial success
    rejects. Requests with more than `bytes_max` bytes get status 413. `headers` are added to each answer. A
    `page` replaces each answer by an HTML page with status 200, and nothing is stored. With a `certificate`
    of trustme it uses TLS. It then accepts only clients with a certificate of the authority `clients`, if
    this is given. `forward` is called with what is accepted.
    """

    def __init__(self, answer: Callable[[list[Span]], int | list[Span]] = lambda spans: 200, **options):
        self.answer = answer
        self.bytes_max = options.pop("bytes_max", float("inf"))
        self.headers = options.pop("headers", {})
        self.page = options.pop("page", b"")
        self.certificate = options.pop("certificate", None)
        self.clients = options.pop("clients", None)
        self.forward = options.pop("forward", None)
        assert not options
        self.spans: list[Span] = []
        self.requests: list[tuple[int, dict[str, str]]] = []
        self.paths: set[str] = set()
        self.hang = threading.Event()
        self._changed = threading.Condition()
        self._server = None
        self._port = 0

    @property
    def endpoint(self):
        return f"https://localhost:{self._port}" if self.certificate else f"http://127.0.0.1:{self._port}"

    def __enter__(self):
        self._server = ThreadingHTTPServer(("127.0.0.1", self._port), self._handler())
        if self.certificate:
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            self.certificate.configure_cert(tls)
            if self.clients:
                self.clients.configure_trust(tls)
                tls.verify_mode = ssl.CERT_REQUIRED
            self._server.socket = tls.wrap_socket(self._server.socket, True, do_handshake_on_connect=False)
        self._server.daemon_threads = True
        self._port = self._server.server_port
        threading.Thread(target=self._server.serve_forever, daemon=True).start()
        return self

    def __exit__(self, *_):
        self.hang.set()
        stop_serving(self._server)

    def wait(self, condition, within_s=HANG_S):
        with self._changed:
            assert self._changed.wait_for(lambda: condition(self), within_s), (
                f"{len(self.spans)} spans, {len(self.requests)} requests"
            )

    def named(self, name):
        return [span for span in self.spans if span.name == name]

    def _handler(collector):
        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_POST(self):
                body = self.rfile.read(int(self.headers["content-length"]))
                collector.paths.add(self.path)
                assert self.path.partition("?")[0] == "/v1/traces"
                status, said = collector._take(body, dict(self.headers))
                self.send_response(status)
                self.send_header("content-type", "text/html" if collector.page else "application/x-protobuf")
                self.send_header("content-length", str(len(said)))
                for header in collector.headers.items():
                    self.send_header(*header)
                with suppress(ConnectionError):  # the client has stopped waiting
                    self.end_headers()
                    self.wfile.write(said)

            def log_message(self, *_):
                pass

        return Handler

    def _take(self, body, headers):
        decompress = {"gzip": gzip.decompress, "deflate": zlib.decompress}.get(
            headers.get("content-encoding"), bytes
        )
        request = ExportTraceServiceRequest.FromString(decompress(body))
        spans = spans_of(request)
        answer = 413 if len(body) > self.bytes_max else self.answer(spans)
        status, rejected = (200, answer) if isinstance(answer, list) else (answer, [])
        if self.forward and status == 200:
            self.forward(without(request, rejected))
        with self._changed:
            self.requests.append((status, headers))
            if status == 200 and not self.page:
                self.spans += [span for span in spans if span not in rejected]
            self._changed.notify_all()
        if status == HANG:
            self.hang.wait()
        if self.page:
            return status, self.page
        return status, (
            response(rejected) if status == 200 else Status(message="as told")
        ).SerializeToString()


HANG = 599


def response(rejected: list[Span]) -> ExportTraceServiceResponse:
    """Return a full success, or a partial one if spans are rejected."""
    full = ExportTraceServiceResponse()
    if rejected:
        full.partial_success.rejected_spans = len(rejected)
        full.partial_success.error_message = "no such span, please"
    return full


def spans_of(request: ExportTraceServiceRequest) -> list[Span]:
    return [
        Span(proto, resource.resource)
        for resource in request.resource_spans
        for scope in resource.scope_spans
        for proto in scope.spans
    ]


def without(request: ExportTraceServiceRequest, rejected: list[Span]) -> ExportTraceServiceRequest:
    """Remove spans from a request, and return it."""
    ids = {span.id for span in rejected}
    for resource in request.resource_spans:
        for scope in resource.scope_spans:
            kept = [span for span in scope.spans if span.span_id.hex() not in ids]
            del scope.spans[:]
            scope.spans.extend(kept)
    return request


class Fussy:
    """An `answer` of a collector that refuses one span in ten and one request in ten, and counts both."""

    def __init__(self, unavailable: int | grpc.StatusCode) -> None:
        self.unavailable = unavailable
        self.requests = 0
        self.rejected: list[Span] = []

    def __call__(self, spans: list[Span]) -> int | grpc.StatusCode | list[Span]:
        self.requests += 1
        if self.requests % 10 == 1:
            return self.unavailable
        bad = [span for span in spans if int(span.id, 16) % 10 == 0]
        self.rejected += bad
        return bad


def _value(value):
    kind = value.WhichOneof("value")
    if kind == "array_value":
        return [_value(each) for each in value.array_value.values]
    return getattr(value, kind)


class GrpcCollector(trace_service_pb2_grpc.TraceServiceServicer):
    """OTLP/gRPC receiver that listens on loopback inside `with`.

    It refuses messages above 4 MiB, the default of gRPC. `answer(spans)` returns the status of each request,
    or the list of spans that a partial success rejects. `retry_after_s` is the RetryInfo of each error; None:
    errors have none. `certificate`, `clients` and `forward` are those of `Collector`.
    """

    def __init__(
        self,
        answer: Callable[[list[Span]], grpc.StatusCode | list[Span]] = lambda spans: grpc.StatusCode.OK,
        retry_after_s: float | None = None,
        certificate=None,
        clients=None,
        forward=None,
    ):
        self.answer = answer
        self.retry_after_s = retry_after_s
        self.certificate = certificate
        self.clients = clients
        self.forward = forward
        self._port = 0
        self.spans: list[Span] = []
        self.requests: list[grpc.StatusCode] = []
        self.metadata: list[tuple[str, str]] = []

    def Export(self, request, context):
        self.metadata += [tuple(pair) for pair in context.invocation_metadata()]
        spans = spans_of(request)
        answer = self.answer(spans)
        code, rejected = (grpc.StatusCode.OK, answer) if isinstance(answer, list) else (answer, [])
        self.requests.append(code)
        if code is not grpc.StatusCode.OK:
            if self.retry_after_s is not None:
                status, info = Status(code=code.value[0]), RetryInfo()
                info.retry_delay.FromMilliseconds(round(1000 * self.retry_after_s))
                status.details.add().Pack(info)
                context.set_trailing_metadata([("grpc-status-details-bin", status.SerializeToString())])
            context.abort(code, "as told")
        if self.forward:
            self.forward(without(request, rejected))
        self.spans += [span for span in spans if span not in rejected]
        return response(rejected)

    def named(self, name):
        return [span for span in self.spans if span.name == name]

    def __enter__(self):
        self._server = grpc.server(ThreadPoolExecutor(2))
        trace_service_pb2_grpc.add_TraceServiceServicer_to_server(self, self._server)
        address = f"127.0.0.1:{self._port}"
        if self.certificate:
            pair = (
                self.certificate.private_key_pem.bytes(),
                b"".join(each.bytes() for each in self.certificate.cert_chain_pems),
            )
            trusted = self.clients and self.clients.cert_pem.bytes()
            credentials = grpc.ssl_server_credentials([pair], trusted, require_client_auth=bool(trusted))
            self._port = self._server.add_secure_port(address, credentials)
        else:
            self._port = self._server.add_insecure_port(address)
        self.endpoint = (
            f"https://localhost:{self._port}" if self.certificate else f"http://127.0.0.1:{self._port}"
        )
        self._server.start()
        return self

    def __exit__(self, *_):
        self._server.stop(None).wait()

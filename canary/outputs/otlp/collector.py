"""Sends requests to an OTLP collector over HTTP or gRPC, and decides what each answer means for the data.

The rules are those of the OTLP specification: `docs/specification.md` in the repository
open-telemetry/opentelemetry-proto. The exporters of OpenTelemetry's SDK for Python (1.45) are not used, only
its encoder. Over HTTP they count every answer below 400 as success, also a web page. Over gRPC they discard
the answer, and with it the number of rejected spans.
"""

import gzip
import os
import ssl
import zlib
from bisect import bisect_right
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from importlib import import_module
from itertools import accumulate
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

import httpx
import trio
from google.protobuf import json_format
from google.protobuf.message import DecodeError, Message
from google.rpc.error_details_pb2 import RetryInfo  # type: ignore[import-untyped]
from google.rpc.status_pb2 import Status  # type: ignore[import-untyped]
from opentelemetry.exporter.otlp.proto.common.trace_encoder import encode_spans
from opentelemetry.sdk.trace import ReadableSpan

import canary as package
from canary.backoff import retry_after_s
from canary.config.proxies import Proxy, UnusableProxy
from canary.config.secrecy import shown_name
from canary.http.body import read_body
from canary.http.certificates import certificate_remedy
from canary.outputs.otlp.settings import PORTS, OtlpSettings, read_settings
from canary.outputs.proxies import grpc_proxy_options, httpx_proxy, proxy_to, with_proxy
from canary.outputs.text import quoted

if TYPE_CHECKING:
    import grpc

RETRYABLE_STATUSES = frozenset({429, 502, 503, 504})
"""HTTP statuses after which the same data may be sent again: "Retryable Response Codes" in the
specification.
"""

RETRYABLE_CODES = frozenset(
    {"CANCELLED", "DEADLINE_EXCEEDED", "ABORTED", "OUT_OF_RANGE", "UNAVAILABLE", "DATA_LOSS"}
)
"""gRPC codes after which the same data may be sent again: the table under "OTLP/gRPC Response, Failures".

RESOURCE_EXHAUSTED belongs to them only if the answer contains a RetryInfo. Without one, the message may be
too large.
"""

ANSWER_BYTES_MAX = 1_000_000
"""Longest answer that is read.

An answer of a collector has some hundred bytes; a longer one comes from another server.
"""

MEDIA_TYPE = "application/x-protobuf"

REFUSALS_MAX = 30
"""Refusals in a row after which `deliver` pauses.

A collector that refuses one span of a batch causes about 20 requests, because the batch is halved until the
span is found. One that refuses everything would cause 2,000 for each batch.
"""


class ExportOutcome(Enum):
    """The result of one request to a trace or metrics collector: accepted, refused or unavailable."""

    ACCEPTED = auto()
    REFUSED = auto()
    """The collector refuses this data. Sending the same again cannot succeed."""
    UNAVAILABLE = auto()
    """The request got no answer, the answer of another server, or one that allows sending the same data
    again.
    """


@dataclass(frozen=True, slots=True)
class ExportAnswer:
    """A collector's answer to one request: its result, the error text, and when to try again."""

    outcome: ExportOutcome = ExportOutcome.ACCEPTED
    reason: str = ""
    """Status and text of an error, or of a partial success. Empty if everything was accepted."""
    rejected: int = 0
    """Spans or data points that the collector rejected while it accepted the others (`partial_success`)."""
    retry_after_s: float = 0.0
    """How long the collector asks to wait before the next request. The sender limits it."""
    warning: str = ""
    """What the operator should read, although everything was accepted."""


class OtlpTransport(Protocol):
    """A connection to a collector that accepts traces or metrics in the OpenTelemetry protocol (OTLP).

    `send` sends one request, and waits for its answer for at most `OtlpSettings.timeout_s` seconds.
    """

    settings: OtlpSettings

    def send(self, request: Message) -> ExportAnswer: ...

    def close(self) -> None: ...


def open_transport(signal: str, endpoint: str | None, protocol: str) -> OtlpTransport:
    """Return a transport to a collector. The arguments are those of `read_settings`."""
    settings = read_settings(signal, endpoint, protocol)
    return GrpcTransport(settings, signal) if protocol == "grpc" else HttpTransport(settings, signal)


def _equal_size(item: object) -> int:
    return 1


def deliver[T](
    waiting: list[Sequence[T]],
    send: Callable[[Sequence[T]], ExportAnswer],
    settled: Callable[[Sequence[T], ExportAnswer], None],
    size: Callable[[T], int] = _equal_size,
) -> ExportAnswer:
    """Send groups of items, such as spans, to a collector until it accepts or refuses all, or is unavailable.

    The last group of `waiting` is sent first. Each finished group is removed and passed to `settled` with its
    answer. A refused group is halved by `size` until the refused items are found, so that the others are
    accepted.

    A group counts as refused only if the collector accepts an empty request right afterwards, as the OTLP
    specification recommends. Otherwise the address, the credentials or the collector itself are at fault, and
    the data is kept.

    Returns an ACCEPTED answer if all groups are finished, even if some items were refused. Otherwise returns
    the answer after which sending stopped.
    """
    refusals = 0
    while waiting:
        group = waiting[-1]
        answer = send(group) if group else ExportAnswer()
        match answer.outcome:
            case ExportOutcome.ACCEPTED:
                refusals = 0
            case ExportOutcome.UNAVAILABLE:
                return answer
            case ExportOutcome.REFUSED:
                if refusals == REFUSALS_MAX or send(()).outcome is not ExportOutcome.ACCEPTED:
                    return answer
                refusals += 1
                if halve_last(waiting, size):
                    continue
        waiting.pop()
        settled(group, answer)
    return ExportAnswer()


def halve_last[T](waiting: list[Sequence[T]], size: Callable[[T], int] = _equal_size) -> bool:
    """Replace the last group by its two halves.

    Return False, and change nothing, if it has fewer than two items. `[[1, 2, 3, 4]]` becomes
    `[[3, 4], [1, 2]]`: the first half comes last, because the last group is sent next. The halves are about
    equal by `size`. Otherwise a group with one huge item would be sent again and again, almost as large as
    before.
    """
    group = waiting[-1]
    if len(group) < 2:
        return False
    sizes = list(accumulate(map(size, group)))
    middle = min(max(1, bisect_right(sizes, sizes[-1] // 2)), len(group) - 1)
    waiting[-1:] = [group[middle:], group[:middle]]
    return True


# --- traces -------------------------------------------------------------------------------------------------


class _TraceCollector:
    def __init__(self, endpoint: str | None, protocol: str) -> None:
        self._transport = open_transport("traces", endpoint, protocol)
        self.url = self._transport.settings.shown_url
        self.ignored = self._transport.settings.ignored
        self.last = ExportAnswer()

    @property
    def reason(self) -> str:
        return self.last.reason

    @property
    def took_last(self) -> bool:
        return self.last.outcome is ExportOutcome.ACCEPTED

    def take(self, spans: Sequence[ReadableSpan]) -> bool:
        """Send spans once, and return True if the collector accepted them.

        `last` keeps its complete answer.
        """
        self.last = self._transport.send(encode_spans(spans))
        return self.took_last


class HttpCollector(_TraceCollector):
    """A client that sends trace spans to an OpenTelemetry collector over HTTP (OTLP/HTTP).

    `endpoint` is the URL of the collector. If it is None, environment variables such as
    OTEL_EXPORTER_OTLP_ENDPOINT apply.
    """

    def __init__(self, endpoint: str | None) -> None:
        super().__init__(endpoint, "http/protobuf")


class GrpcCollector(_TraceCollector):
    """A client that sends trace spans to an OpenTelemetry collector over gRPC (OTLP/gRPC).

    `endpoint` is the URL of the collector. If it is None, environment variables such as
    OTEL_EXPORTER_OTLP_ENDPOINT apply.
    """

    def __init__(self, endpoint: str | None) -> None:
        super().__init__(endpoint, "grpc")


# --- HTTP ---------------------------------------------------------------------------------------------------


class HttpTransport:
    """An `OtlpTransport` over HTTP, with a new connection for each request.

    One time limit covers the name lookup, the connection, the request and the whole answer, also if the
    server sends it byte by byte.
    """

    def __init__(self, settings: OtlpSettings, signal: str) -> None:
        self.settings = settings
        self._response = _response_type(signal)
        self._headers = {
            "user-agent": f"canary-fleet/{package.__version__}",
            "accept-encoding": "identity",
            **settings.headers,
            "content-type": MEDIA_TYPE,
        }
        if settings.compression != "none":
            self._headers["content-encoding"] = settings.compression
        self._tls: ssl.SSLContext | None = None

    def send(self, request: Message) -> ExportAnswer:
        body = _compress(request.SerializeToString(), self.settings.compression)
        proxy = None
        try:
            proxy = proxy_to(self.settings.url)
            response, content = trio.run(self._post, body, proxy)
        except trio.TooSlowError:
            return self._unanswered(with_proxy(f"no answer within {self.settings.timeout_s:g} s", proxy))
        except UnusableProxy as error:
            return self._unanswered(str(error))
        except (OSError, UnicodeError, httpx.HTTPError, httpx.InvalidURL) as error:
            return self._unanswered(with_proxy(_no_answer_reason(error), proxy))
        return self._read(response, content)

    def close(self) -> None:
        # No connection stays open.
        ...

    def _unanswered(self, reason: str) -> ExportAnswer:
        self._tls = None  # the files may have been renewed
        return ExportAnswer(ExportOutcome.UNAVAILABLE, reason)

    async def _post(self, body: bytes, proxy: Proxy | None) -> tuple[httpx.Response, bytes]:
        if self._tls is None and self.settings.url.startswith("https"):
            self._tls = _tls_context(self.settings)
        # Without https there is no certificate to verify, and reading the trusted ones takes 20 ms.
        async with httpx.AsyncClient(
            verify=self._tls or False, timeout=None, proxy=httpx_proxy(proxy, None), trust_env=False
        ) as client:
            # The time limit begins here, because the first client of a process imports httpcore.
            with trio.fail_after(self.settings.timeout_s):
                request = client.stream("POST", self.settings.url, content=body, headers=self._headers)
                async with request as response:
                    return response, await _content(response)

    def _read(self, response: httpx.Response, content: bytes) -> ExportAnswer:
        status, said = response.status_code, f"HTTP {response.status_code}"
        media_type = response.headers.get("content-type", "").partition(";")[0].strip().lower()
        if status >= 400:
            if media_type == MEDIA_TYPE and (message := _parse(Status, content)) is not None:
                said += _quoted(message.message, self.settings)
            elif media_type == "text/plain":  # Prometheus answers so, with one line for each refused sample
                said += _quoted(content.decode(errors="replace").partition("\n")[0], self.settings)
            if status in RETRYABLE_STATUSES:
                wait_s = retry_after_s(response.headers.get("retry-after", ""))
                return ExportAnswer(ExportOutcome.UNAVAILABLE, said, retry_after_s=wait_s)
            return ExportAnswer(ExportOutcome.REFUSED, said)
        said += f" with {quoted(media_type)}" if media_type else " without a media type"
        said += " is not the answer of an OTLP receiver"
        usual_port = f"OTLP over HTTP has port {PORTS['http/protobuf']} by default"
        if not response.is_success or content.lstrip().startswith(b"<"):  # a redirect, or a web page
            return ExportAnswer(ExportOutcome.UNAVAILABLE, f"{said}; is the port wrong? {usual_port}")
        reply = _reply(self._response, media_type, content)
        if reply is None:
            return ExportAnswer(warning=f"{said}; if nothing appears there, check the address. {usual_port}")
        return _accepted(reply, self.settings)


async def _content(response: httpx.Response) -> bytes:
    # Part of an answer could look like a full success, so one that is too long is an error.
    content = await read_body(response, ANSWER_BYTES_MAX)
    if len(content) > ANSWER_BYTES_MAX:
        raise httpx.RemoteProtocolError(
            f"more than {ANSWER_BYTES_MAX:,} bytes, which no OTLP receiver answers; is the port wrong?"
        )
    return content


def _compress(body: bytes, compression: str) -> bytes:
    match compression:
        case "gzip":
            return gzip.compress(body)
        case "deflate":
            return zlib.compress(body)
        case _:
            return body


def _tls_context(settings: OtlpSettings) -> ssl.SSLContext:
    # Raises OSError also for a file that is not a certificate.
    trusted = settings.ca_file
    for file in filter(None, (trusted, settings.client_certificate, settings.client_key)):
        os.stat(file)  # the error of `ssl` for a missing file does not name it
    if not trusted:
        context = httpx.create_ssl_context()
    elif Path(trusted).is_dir():
        context = ssl.create_default_context(capath=trusted)
    else:
        context = ssl.create_default_context(cafile=trusted)
    if settings.client_certificate:
        context.load_cert_chain(settings.client_certificate, settings.client_key)
    return context


def _no_answer_reason(error: BaseException) -> str:
    # The text names the remedy if the user can correct the cause.
    cause: BaseException | None = error
    while cause is not None and not isinstance(cause, OSError):
        cause = cause.__cause__ or cause.__context__
    if isinstance(cause, ssl.SSLError):
        if remedy := certificate_remedy(cause):
            return f"TLS failed: {cause.reason}{remedy}"
        return (
            f"TLS failed: {cause.reason or cause}; OTEL_EXPORTER_OTLP_CERTIFICATE names the CA to trust, "
            "if it is a private one"
        )
    if isinstance(error, httpx.RemoteProtocolError) and "illegal" in str(error):  # "illegal status line"
        return (
            f"no answer in HTTP/1.1; is the port wrong? OTLP over HTTP has port {PORTS['http/protobuf']} by "
            f"default, over gRPC {PORTS['grpc']}"
        )
    if isinstance(cause, OSError) and cause.filename:
        name = shown_name(str(cause.filename))
        return f"cannot read {name}: {cause.strerror}; OTEL_EXPORTER_OTLP_* names it"
    return f"no answer: {cause or error or type(error).__name__}"


# --- gRPC ---------------------------------------------------------------------------------------------------


class GrpcTransport:
    """An `OtlpTransport` over gRPC.

    The channel is opened anew after a request without an answer. A new channel reads the certificates again
    and connects at once, while gRPC's own reconnection waits up to two minutes.
    """

    def __init__(self, settings: OtlpSettings, signal: str) -> None:
        # gRPC's C library writes lines of its own to standard error when a connection ends. `reason` has its
        # errors.
        os.environ.setdefault("GRPC_VERBOSITY", "NONE")
        self.settings = settings
        self._response = _response_type(signal)
        self._method = f"/{_SERVICES[signal]}/Export"
        self._channel: grpc.Channel | None = None

    def send(self, request: Message) -> ExportAnswer:
        import grpc  # imported only when used: it takes 20 MB and half a second

        try:
            self._channel = self._channel or _open_channel(self.settings)
            export = self._channel.unary_unary(
                self._method,
                request_serializer=type(request).SerializeToString,
                response_deserializer=self._response.FromString,
            )
            reply = export(
                request, timeout=self.settings.timeout_s, metadata=tuple(self.settings.headers.items())
            )
        except UnusableProxy as error:
            return ExportAnswer(ExportOutcome.UNAVAILABLE, str(error))
        except OSError as error:
            return ExportAnswer(ExportOutcome.UNAVAILABLE, _no_answer_reason(error))
        except grpc.RpcError as error:
            answer = self._read_error(error)
            if answer.outcome is ExportOutcome.UNAVAILABLE:
                self.close()
            return answer
        return _accepted(reply, self.settings)

    def close(self) -> None:
        if self._channel is not None:
            self._channel.close()
        self._channel = None

    def _read_error(self, error: Any) -> ExportAnswer:
        code = error.code().name
        details = error.details() or ""
        said = f"gRPC {code}{_quoted(details, self.settings)}"
        if "HTTP/2" in details:  # "Failed parsing HTTP/2": the text of gRPC's own client
            said += f"; is the port wrong? OTLP over gRPC has port {PORTS['grpc']} by default"
        wait_s = _retry_delay_s(error.trailing_metadata() or ())
        if code in RETRYABLE_CODES or (code == "RESOURCE_EXHAUSTED" and wait_s is not None):
            return ExportAnswer(ExportOutcome.UNAVAILABLE, said, retry_after_s=wait_s or 0.0)
        return ExportAnswer(ExportOutcome.REFUSED, said)


def _open_channel(settings: OtlpSettings) -> grpc.Channel:
    # Raises OSError if a TLS file cannot be read, and UnusableProxy.
    import grpc

    scheme, _, rest = settings.url.partition("://")
    options = [
        ("grpc.primary_user_agent", f"canary-fleet/{package.__version__}"),
        ("grpc.use_local_subchannel_pool", 1),  # otherwise a new channel inherits the pause of the old one
        ("grpc.max_receive_message_length", ANSWER_BYTES_MAX),
        *grpc_proxy_options(settings.url),
    ]
    compression = grpc.Compression.Gzip if settings.compression == "gzip" else None
    # gRPC has addresses of its own, such as `unix:///run/collector`.
    target = rest.partition("/")[0].partition("?")[0] if scheme in ("http", "https") else settings.url
    if scheme != "https":
        return grpc.insecure_channel(target, options, compression)
    files = (settings.ca_file, settings.client_key, settings.client_certificate)
    trusted, key, certificate = (Path(file).read_bytes() if file else None for file in files)
    credentials = grpc.ssl_channel_credentials(trusted, key, certificate)
    return grpc.secure_channel(target, credentials, options, compression)


def _retry_delay_s(metadata: Sequence[tuple[str, str | bytes]]) -> float | None:
    # From the RetryInfo among the details of a gRPC status.
    details = dict(metadata).get("grpc-status-details-bin")
    status = _parse(Status, details) if isinstance(details, bytes) else None
    for detail in status.details if status is not None else ():
        info = RetryInfo()
        if detail.Is(RetryInfo.DESCRIPTOR) and detail.Unpack(info):
            delay_s: float = info.retry_delay.ToNanoseconds() / 1e9
            return max(0.0, delay_s)
    return None


# --- messages -----------------------------------------------------------------------------------------------

_SERVICES = {
    "traces": "opentelemetry.proto.collector.trace.v1.TraceService",
    "metrics": "opentelemetry.proto.collector.metrics.v1.MetricsService",
}


def _response_type(signal: str) -> type[Message]:
    package, _, service = _SERVICES[signal].rpartition(".")
    module = import_module(f"{package}.{package.split('.')[-2]}_service_pb2")
    response: type[Message] = getattr(module, f"Export{service}Response")
    return response


def _parse[M: Message](kind: type[M], content: bytes) -> M | None:
    try:
        return kind.FromString(content)
    except DecodeError:
        return None


def _reply[M: Message](kind: type[M], media_type: str, content: bytes) -> M | None:
    """Return the message in the body of a successful answer, or None if it has none of OTLP.

    Receivers keep to the specification only in part: VictoriaTraces and Prometheus send no body and no type.
    """
    if not content or media_type.endswith("protobuf"):
        return _parse(kind, content)
    try:
        reply = json_format.Parse(content, kind(), ignore_unknown_fields=True)
    except json_format.ParseError, UnicodeError:
        return None
    return reply if reply.ListFields() or content.strip() == b"{}" else None


def _accepted(reply: Any, settings: OtlpSettings) -> ExportAnswer:
    # After a partial success nothing is sent again: "The client MUST NOT retry the request when it receives a
    # partial success response".
    partial = reply.partial_success
    rejected = partial.rejected_spans if hasattr(partial, "rejected_spans") else partial.rejected_data_points
    message = _quoted(partial.error_message, settings)
    if rejected > 0:
        return ExportAnswer(reason=f"partial success{message}", rejected=rejected)
    return ExportAnswer(warning=message.removeprefix(": "))


def _quoted(text: str, settings: OtlpSettings) -> str:
    # The text comes from a collector, which may repeat secrets that it was sent.
    return f": {quoted(settings.without_secrets(text))}" if text else ""

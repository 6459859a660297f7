"""Reads how to reach an OTLP collector.

That follows from the configured endpoint and the standard OTEL_EXPORTER_OTLP_* variables.
The variables are those of the OpenTelemetry specification, `specification/protocol/exporter.md`. A variable
for one signal (OTEL_EXPORTER_OTLP_TRACES_HEADERS) takes precedence over the general one
(OTEL_EXPORTER_OTLP_HEADERS).
"""

import base64
import math
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple
from urllib.parse import SplitResult, unquote, unquote_to_bytes, urlsplit

from canary.config.table import is_url

PORTS = {"http/protobuf": 4318, "grpc": 4317}
"""Default port of OTLP for each protocol."""

TIMEOUT_DEFAULT_S = 10.0
TIMEOUT_MAX_S = 60.0
"""Longest time for one request.

OTEL_EXPORTER_OTLP_TIMEOUT is in milliseconds by the specification and in seconds in OpenTelemetry's SDK for
Python. Canary reads seconds, as the SDK does. With this limit, a value in milliseconds such as 10000 means
one minute, not three hours.
"""

COMPRESSIONS = {"http/protobuf": ("none", "gzip", "deflate"), "grpc": ("none", "gzip")}
"""Supported compressions of each protocol.

Collectors written in Go refuse gRPC requests that are compressed with `deflate`.
"""

SECRET_LENGTH_MIN = 4
"""Shorter header values, such as the number of a tenant, are not hidden in messages: they occur in ordinary
words.
"""


class _Fixed(NamedTuple):
    """What canary does in place of following a standard variable."""

    values: tuple[str, ...]
    """The values that ask for this anyway."""
    remedy: str


_FIXED_FOR_BOTH = {
    "OTEL_SDK_DISABLED": _Fixed(("false",), "to export nothing, set no endpoint"),
    "OTEL_SERVICE_NAME": _Fixed(("canary",), "the rules and links need canary's own names"),
}
_FIXED = {
    "traces": {
        **_FIXED_FOR_BOTH,
        "OTEL_TRACES_EXPORTER": _Fixed(("otlp", "none"), "canary exports only OTLP"),
        "OTEL_TRACES_SAMPLER": _Fixed((), "set `[traces] successes`"),
    },
    "metrics": {
        **_FIXED_FOR_BOTH,
        "OTEL_METRICS_EXPORTER": _Fixed(("otlp", "none"), "canary pushes only OTLP"),
        "OTEL_METRIC_EXPORT_INTERVAL": _Fixed((), "set `[metrics] interval`"),
        "OTEL_EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE": _Fixed(
            ("cumulative",), "canary pushes totals; for deltas, push to a collector with `cumulativetodelta`"
        ),
        "OTEL_EXPORTER_OTLP_METRICS_DEFAULT_HISTOGRAM_AGGREGATION": _Fixed(
            ("base2_exponential_bucket_histogram",),
            "canary pushes exponential histograms; for fixed buckets, scrape /metrics",
        ),
    },
}
"""By signal and name of the variable."""

_HEADER_NAME = re.compile(r"[a-z0-9_.-]+")
"""The names that both HTTP and gRPC allow."""
_SIGNAL_PATH = re.compile(r"/v1/(traces|metrics|logs)/?$")


@dataclass(frozen=True, slots=True)
class OtlpSettings:
    """Settings for requests to an OpenTelemetry collector: address, headers, TLS files and limits."""

    url: str = field(repr=False)
    """Where to send requests. May contain a key in its query."""
    shown_url: str
    """The endpoint for messages, as it was given but without its query and credentials."""
    headers: Mapping[str, str] = field(default_factory=dict, repr=False)
    """Headers of every request, with names in lower case."""
    timeout_s: float = TIMEOUT_DEFAULT_S
    compression: str = "none"
    ca_file: str | None = None
    client_certificate: str | None = None
    client_key: str | None = None
    ignored: tuple[str, ...] = ()
    """One message for each variable that is invalid, or that canary does not follow."""

    def without_secrets(self, text: str) -> str:
        """Return the text with all secrets of these settings replaced by asterisks.

        Secrets are the values of headers and of the URL's query. A collector may repeat them in an error
        message.
        """
        query = [pair.partition("=")[2] for pair in urlsplit(self.url).query.split("&")]
        for value in (*self.headers.values(), *query):
            for secret in (value, value.partition(" ")[2], unquote(value)):
                text = text.replace(secret, "********") if len(secret) >= SECRET_LENGTH_MIN else text
        return text


def read_settings(
    signal: str, endpoint: str | None, protocol: str, environ: Mapping[str, str] = os.environ
) -> OtlpSettings:
    """Return the settings for `signal` (`traces` or `metrics`) with `protocol` (`http/protobuf` or `grpc`).

    `endpoint` is a URL such as http://collector:4318, and may already have the path of a signal (/v1/traces).
    If it is None or empty, the standard variables such as OTEL_EXPORTER_OTLP_ENDPOINT apply. An invalid
    variable is reported in `ignored`.
    """

    def variable(name: str) -> str:
        own = environ.get(f"OTEL_EXPORTER_OTLP_{signal.upper()}_{name}")
        return (own or environ.get(f"OTEL_EXPORTER_OTLP_{name}") or "").strip()

    exact = "" if endpoint else environ.get(f"OTEL_EXPORTER_OTLP_{signal.upper()}_ENDPOINT", "").strip()
    base = endpoint or exact or variable("ENDPOINT") or f"http://localhost:{PORTS[protocol]}"
    if "://" not in base:  # gRPC allows an address without a scheme
        base = f"{'http' if variable('INSECURE').lower() == 'true' else 'https'}://{base}"
    ignored = list(_unfollowed(signal, environ))
    if variable("PROTOCOL") not in ("", *PORTS):
        ignored.append(f"OTEL_EXPORTER_OTLP_PROTOCOL is ignored: canary has only {' and '.join(PORTS)}")
    parts = _split(base, protocol, ignored)
    address = parts._replace(netloc=parts.netloc.rpartition("@")[2])
    shown = address._replace(query="", fragment="")
    if protocol != "grpc" and not exact:  # the specification uses the URL for one signal as it is
        address = address._replace(path=f"{_SIGNAL_PATH.sub('', address.path.rstrip('/'))}/v1/{signal}")
    return OtlpSettings(
        url=address.geturl(),
        shown_url=shown.geturl(),
        headers=_credentials(parts) | _headers(variable("HEADERS"), ignored),
        timeout_s=_timeout_s(variable("TIMEOUT"), ignored),
        compression=_compression(variable("COMPRESSION"), protocol, ignored),
        ca_file=variable("CERTIFICATE") or None,
        client_certificate=variable("CLIENT_CERTIFICATE") or None,
        client_key=variable("CLIENT_KEY") or None,
        ignored=tuple(ignored),
    )


def protocol_at(url: str, environ: Mapping[str, str] = os.environ) -> str:
    """Return the protocol for traces to a valid URL from the command line.

    It follows from its port, or else from the environment.
    """
    named = environ.get("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL") or environ.get("OTEL_EXPORTER_OTLP_PROTOCOL")
    by_port = (protocol for protocol, port in PORTS.items() if port == urlsplit(url).port)
    return next(by_port, "grpc" if named == "grpc" else "http/protobuf")


def _unfollowed(signal: str, environ: Mapping[str, str]) -> Iterator[str]:
    for name, fixed in _FIXED[signal].items():
        if environ.get(name, "").strip().lower() not in ("", *fixed.values):
            yield f"{name} is ignored: {fixed.remedy}"


def _split(url: str, protocol: str, ignored: list[str]) -> SplitResult:
    with suppress(ValueError):
        parts = urlsplit(url)
        # gRPC has addresses of its own, such as `unix:///run/collector`.
        is_valid = protocol == "grpc" or is_url(url)
        if is_valid and "@" not in parts.path + parts.fragment:  # else a password has a `/` or `#`
            return parts
    # The text is not repeated, because it may contain a key.
    ignored.append("the endpoint in OTEL_EXPORTER_OTLP_* is not a URL; write it like http://collector:4318")
    return urlsplit("")


def _credentials(url: SplitResult) -> dict[str, str]:
    # From the user and password in the URL.
    if "@" not in url.netloc:
        return {}
    pair = unquote_to_bytes(os.fsencode(url.netloc.rpartition("@")[0]))
    return {"authorization": f"Basic {base64.b64encode(pair).decode()}"}


def _headers(text: str, ignored: list[str]) -> dict[str, str]:
    # The SDK's parser logs an invalid entry with its token, and HTTP clients quote an invalid value.
    headers = {}
    for number, entry in enumerate(text.split(","), 1):
        name, _, value = (part.strip() for part in entry.partition("="))
        name = name.lower()
        value = value if " " in value else unquote(value).strip()  # as in the SDK, a space means plain text
        if _HEADER_NAME.fullmatch(name) and value.strip("=") and value.isascii() and value.isprintable():
            headers[name] = value
        elif entry.strip():
            ignored.append(
                f"OTEL_EXPORTER_OTLP_HEADERS: entry {number} is not sent; write it as NAME=VALUE in ASCII, "
                "such as Authorization=Bearer%20TOKEN"
            )
    return headers


def _timeout_s(text: str, ignored: list[str]) -> float:
    try:
        value = float(text or TIMEOUT_DEFAULT_S)
    except ValueError:
        value = math.nan
    if value > 0:
        return min(value, TIMEOUT_MAX_S)
    ignored.append(
        f'OTEL_EXPORTER_OTLP_TIMEOUT: "{text}" is not a number of seconds above 0; '
        f"{TIMEOUT_DEFAULT_S:.0f} s apply"
    )
    return TIMEOUT_DEFAULT_S


def _compression(text: str, protocol: str, ignored: list[str]) -> str:
    value = text.lower() or "none"
    if value in COMPRESSIONS[protocol]:
        return value
    ignored.append(
        f'OTEL_EXPORTER_OTLP_COMPRESSION: "{text}" is none of {", ".join(COMPRESSIONS[protocol])}; '
        "requests are not compressed"
    )
    return "none"

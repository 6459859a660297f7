"""Writes metrics in the formats that Prometheus reads: its text format, OpenMetrics text, and protobuf.

Every format has each histogram as a classic one, with powers of two as bounds. These are also bounds of the
original buckets, so all counts are exact. Protobuf has it as a native histogram too, with the full
resolution. OpenMetrics and protobuf have exemplars, which link a latency to a trace.

The protobuf messages are those of `io.prometheus.client` (github.com/prometheus/client_model, metrics.proto).
No Python package contains them, so the fields that are written are declared here.
"""

from collections.abc import Iterable, Iterator, Mapping
from functools import cache, lru_cache
from io import BytesIO
from math import inf
from typing import Any, NamedTuple

from canary.outputs.metrics.definitions import Family, Instrument, MetricType
from canary.outputs.metrics.histogram import BUCKETS_PER_DOUBLING, SCALE, SMALLEST, Exemplar, Histogram

TEXT = "text/plain; version=0.0.4; charset=utf-8"
OPENMETRICS = "application/openmetrics-text; version=1.0.0; charset=utf-8"
PROTOBUF = "application/vnd.google.protobuf; proto=io.prometheus.client.MetricFamily; encoding=delimited"

LABELS_KEPT = 10_000
"""Labels whose escaped text is kept for the next scrape, which takes a third of the time then.

Each route repeats those of others.
"""

UNITS = {"s": "_seconds", "By": "_bytes", "1": "_ratio", "": ""}
"""Unit in OpenTelemetry -> suffix of the name in Prometheus."""


def exposition(families: Iterable[Family], constant: Mapping[str, str], accept: str) -> tuple[str, bytes]:
    """Return the content type and body of all metrics, in the Prometheus format that `Accept` selects.

    The labels `constant` are added to every metric.
    """
    content_type = negotiated(accept)
    if content_type == PROTOBUF:
        from google.protobuf import proto  # imported only when a request accepts protobuf, here and below

        body = BytesIO()
        for family in families:
            if family.points:
                proto.serialize_length_prefixed(_family(family, constant), body)
        return PROTOBUF, body.getvalue()
    is_open, common = content_type == OPENMETRICS, [_label_text(*label) for label in constant.items()]
    text = "".join([line for family in families for line in _lines(family, common, is_open)])
    return content_type, (text + "# EOF\n" * is_open).encode()


def negotiated(accept: str) -> str:
    """Return the content type that an `Accept` header prefers among TEXT, OPENMETRICS and PROTOBUF.

    The result is TEXT if the header names none of them.
    """
    preferred, quality = TEXT, 0.0
    for one in accept.split(","):
        media_type, *rest = (part.strip().lower() for part in one.split(";"))
        given = {name.strip(): value.strip(' "') for name, _, value in (part.partition("=") for part in rest)}
        wanted = _quality(given.pop("q", "1"))
        for content_type in (TEXT, OPENMETRICS, PROTOBUF):
            offered, *parameters = content_type.lower().split("; ")
            # A request for another version or encoding of the format is not one for this content type.
            fits = all(
                given.get(name, value) == value
                for name, _, value in (each.partition("=") for each in parameters)
            )
            if media_type == offered and fits and wanted > quality:
                preferred, quality = content_type, wanted
    return preferred


def _quality(text: str) -> float:
    try:
        return float(text)
    except ValueError:
        return 0.0


def prometheus_name(instrument: Instrument) -> str:
    """Return the name of a metric in Prometheus, such as `canary_heartbeats_sent_total`.

    As OpenTelemetry specifies, the name contains the unit and, for a counter, `_total`.
    """
    total = "_total" if instrument.form is MetricType.COUNTER else ""
    return instrument.name.replace(".", "_") + UNITS[instrument.unit] + total


# --- classic histograms -------------------------------------------------------------------------------------


class ClassicBucket(NamedTuple):
    """A Prometheus bucket: its upper bound, the number of values up to it, and the latest exemplar."""

    bound: float
    cumulative: int
    exemplar: Exemplar | None


def classic_buckets(histogram: Histogram) -> Iterator[ClassicBucket]:
    """Yield a histogram as the buckets of a classic Prometheus histogram, in ascending order.

    Each bucket has an upper bound and the number of all values up to it. The bounds are powers of two, and
    the last one is infinite.
    """
    bounds_log2 = histogram.bounds_log2
    last = bounds_log2[-1] + 1
    exemplars: dict[int, Exemplar] = {}
    for doubling, exemplar in sorted(histogram.exemplars.items(), key=lambda item: item[1].wall):
        exemplars[min(max(doubling, bounds_log2[0]), last)] = exemplar
    for power in bounds_log2:
        end = power * BUCKETS_PER_DOUBLING
        below = sum(count for index, count in histogram.buckets.items() if index < end)
        yield ClassicBucket(2.0**power, histogram.zeros + below, exemplars.get(power))
    yield ClassicBucket(inf, histogram.count, exemplars.get(last))


# --- text ---------------------------------------------------------------------------------------------------


def _lines(family: Family, common: list[str], is_open: bool) -> Iterator[str]:
    # The format is OpenMetrics if `is_open`, else the text format of Prometheus. `common`: labels that every
    # metric has.
    instrument, points = family
    if not points:
        return
    name = prometheus_name(instrument)
    family_name = name.removesuffix("_total") if is_open else name
    yield f"# HELP {family_name} {_escaped(instrument.meaning, quoted=is_open)}\n"
    yield f"# TYPE {family_name} {instrument.form.value}\n"
    for values, value in points:
        labels = ",".join([*common, *map(_label_text, instrument.labels, values, strict=True)])
        if isinstance(value, Histogram):
            for bound, count, exemplar in classic_buckets(value):
                text = _exemplar_text(exemplar) if exemplar and is_open else ""
                le = _label_text("le", "+Inf" if bound == inf else repr(bound))
                yield f"{name}_bucket{{{labels}{',' * bool(labels)}{le}}} {count}{text}\n"
            inside = f"{{{labels}}}" if labels else ""
            yield f"{name}_sum{inside} {value.total!r}\n"
            yield f"{name}_count{inside} {value.count}\n"
        else:
            yield f"{name}{{{labels}}} {value!r}\n" if labels else f"{name} {value!r}\n"


def _exemplar_text(exemplar: Exemplar) -> str:
    return f' # {{trace_id="{exemplar.trace_id}"}} {exemplar.value!r} {exemplar.wall:.3f}'


@lru_cache(LABELS_KEPT)
def _label_text(name: str, value: str) -> str:
    return f'{name}="{_escaped(value, quoted=True)}"'


def _escaped(text: str, quoted: bool = False) -> str:
    plain = text.replace("\\", r"\\").replace("\n", r"\n")
    return plain.replace('"', r"\"") if quoted else plain


# --- protobuf -----------------------------------------------------------------------------------------------

_FIELDS = {
    "LabelPair": [("name", 1, "string"), ("value", 2, "string")],
    "Gauge": [("value", 1, "double")],
    "Counter": [("value", 1, "double")],
    "Timestamp": [("seconds", 1, "int64"), ("nanos", 2, "int32")],
    "Exemplar": [("label", 1, "*LabelPair"), ("value", 2, "double"), ("timestamp", 3, "Timestamp")],
    "Bucket": [("cumulative_count", 1, "uint64"), ("upper_bound", 2, "double"), ("exemplar", 3, "Exemplar")],
    "BucketSpan": [("offset", 1, "sint32"), ("length", 2, "uint32")],
    "Histogram": [
        ("sample_count", 1, "uint64"),
        ("sample_sum", 2, "double"),
        ("bucket", 3, "*Bucket"),
        ("schema", 5, "sint32"),
        ("zero_threshold", 6, "double"),
        ("zero_count", 7, "uint64"),
        ("positive_span", 12, "*BucketSpan"),
        ("positive_delta", 13, "*sint64"),
    ],
    "Metric": [
        ("label", 1, "*LabelPair"),
        ("gauge", 2, "Gauge"),
        ("counter", 3, "Counter"),
        ("histogram", 7, "Histogram"),
    ],
    "MetricFamily": [
        ("name", 1, "string"),
        ("help", 2, "string"),
        ("type", 3, "MetricType"),
        ("metric", 4, "*Metric"),
    ],
}
_TYPES = {MetricType.COUNTER: 0, MetricType.GAUGE: 1, MetricType.HISTOGRAM: 4}


@cache
def _message(name: str) -> Any:
    """Return the Python class for a protobuf message of Prometheus's metric format, such as `Counter`."""
    from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

    kinds = descriptor_pb2.FieldDescriptorProto
    package = "io.prometheus.client"
    # Prometheus' own file has the syntax proto2.
    file = descriptor_pb2.FileDescriptorProto(name="metrics.proto", package=package, syntax="proto2")
    kind = file.enum_type.add(name="MetricType")
    for value, number in (("COUNTER", 0), ("GAUGE", 1), ("HISTOGRAM", 4)):
        kind.value.add(name=value, number=number)
    for message, fields in _FIELDS.items():
        declared = file.message_type.add(name=message)
        for field, number, of in fields:
            label = kinds.LABEL_REPEATED if of.startswith("*") else kinds.LABEL_OPTIONAL
            added = declared.field.add(name=field, number=number, label=label)
            plain = of.removeprefix("*")
            if plain.islower() or plain[-1].isdigit():
                added.type = getattr(kinds, f"TYPE_{plain.upper()}")
            else:
                added.type = kinds.TYPE_ENUM if plain == "MetricType" else kinds.TYPE_MESSAGE
                added.type_name = f".{package}.{plain}"
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    return message_factory.GetMessageClass(pool.FindMessageTypeByName(f"{package}.{name}"))


def _family(family: Family, constant: Mapping[str, str]) -> Any:
    instrument = family.instrument
    message = _message("MetricFamily")(
        name=prometheus_name(instrument), help=instrument.meaning, type=_TYPES[instrument.form]
    )
    for values, value in family.points:
        metric = message.metric.add()
        for name, text in (*constant.items(), *zip(instrument.labels, values, strict=True)):
            metric.label.add(name=name, value=text)
        if isinstance(value, Histogram):
            _fill(metric.histogram, value)
        elif instrument.form is MetricType.COUNTER:
            metric.counter.value = value
        else:
            metric.gauge.value = value
    return message


def _fill(message: Any, histogram: Histogram) -> None:
    # The message gets a classic and a native histogram. Prometheus stores the native one if its configuration
    # has `scrape_native_histograms`, else the classic one. It finds the exemplars of both in the classic
    # buckets.
    message.sample_count, message.sample_sum = histogram.count, histogram.total
    for bound, count, exemplar in classic_buckets(histogram):
        bucket = message.bucket.add(upper_bound=bound, cumulative_count=count)
        if exemplar is not None:
            bucket.exemplar.label.add(name="trace_id", value=exemplar.trace_id)
            bucket.exemplar.value = exemplar.value
            seconds, part = divmod(exemplar.wall, 1)
            # The message is that of google.protobuf.Timestamp under another name, which its encoding does not
            # contain.
            bucket.exemplar.timestamp.seconds, bucket.exemplar.timestamp.nanos = int(seconds), int(part * 1e9)
    message.schema, message.zero_threshold, message.zero_count = SCALE, SMALLEST, histogram.zeros
    # Bucket i here is bucket i + 1 in Prometheus, which numbers them by their upper bounds. Each count is
    # written as the difference from the one before.
    before = next_index = 0
    for index in sorted(histogram.buckets):
        if not message.positive_span or index != next_index:
            offset = index + 1 if not message.positive_span else index - next_index
            message.positive_span.add(offset=offset, length=0)
        message.positive_span[-1].length += 1
        message.positive_delta.append(histogram.buckets[index] - before)
        before, next_index = histogram.buckets[index], index + 1
    if not histogram.buckets:  # an empty span marks the histogram as a native one
        message.positive_span.add(offset=0, length=0)

"""Pushes metrics to an OTLP collector at an interval, in the data types of the OpenTelemetry SDK.

A thread encodes and sends them, which takes some milliseconds each time. A push that fails is not sent again,
because the next one contains the current totals: only resolution is lost. If the collector is down, slow, or
refuses metrics, this is reported once. The OTEL_EXPORTER_OTLP_* variables apply. Headers from them are never
printed, because they may hold secrets.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import Any

import trio
from opentelemetry.exporter.otlp.proto.common.metrics_encoder import encode_metrics
from opentelemetry.sdk.metrics import Exemplar
from opentelemetry.sdk.metrics.export import (
    AggregationTemporality,
    Buckets,
    ExponentialHistogram,
    ExponentialHistogramDataPoint,
    Gauge,
    Metric,
    MetricExporter,
    MetricExportResult,
    MetricsData,
    NumberDataPoint,
    ResourceMetrics,
    ScopeMetrics,
    Sum,
)
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.util.instrumentation import InstrumentationScope

from canary.outputs.metrics.definitions import Family, Instrument, LabelValues, MetricType
from canary.outputs.metrics.histogram import SCALE, Histogram
from canary.outputs.otlp.collector import (
    ExportAnswer,
    ExportOutcome,
    OtlpTransport,
    deliver,
    open_transport,
)

LAST_PUSH_S = 2.0
"""Time limit for the last push, when the agent ends."""

_CUMULATIVE = AggregationTemporality.CUMULATIVE


def open_exporter(endpoint: str | None, protocol: str) -> MetricExporter:
    """Return an exporter that sends metrics to an OTLP collector.

    `endpoint` is the collector's base URL; None takes it from the variables OTEL_EXPORTER_OTLP_*. `protocol`
    is `http/protobuf` or `grpc`.
    """
    return OtlpMetricExporter(open_transport("metrics", endpoint, protocol))


class OtlpMetricExporter(MetricExporter):
    """Sends metrics to an OpenTelemetry collector, over HTTP or gRPC.

    Refused and unanswered requests are handled by the rules that `collector.py` also applies to traces.
    """

    def __init__(self, transport: OtlpTransport) -> None:
        super().__init__()
        self.ignored = transport.settings.ignored
        """One message for each OTEL_* variable that is ignored."""
        self.reason = ""
        """Why the collector did not accept everything in the last push, or an empty string."""
        self.warning = ""
        """The last warning that came with an accepted push."""
        self._transport = transport

    def export(
        self, metrics_data: MetricsData, timeout_millis: float = 10_000, **kwargs: Any
    ) -> MetricExportResult:
        """Send metrics to the collector. Return SUCCESS if it accepted all of them, else FAILURE.

        If the collector refuses one metric, it can still accept the others. A failed export is not retried.
        The time limit is set by the variable OTEL_EXPORTER_OTLP_TIMEOUT; `timeout_millis` is ignored.
        """
        refused = 0
        reason = ""

        def settled(metrics: Sequence[Metric], answer: ExportAnswer) -> None:
            nonlocal refused, reason
            points = sum(len(metric.data.data_points) for metric in metrics)
            refused += points if answer.outcome is ExportOutcome.REFUSED else answer.rejected
            reason = answer.reason or reason
            self.warning = answer.warning or self.warning

        (resource,) = metrics_data.resource_metrics
        (scope,) = resource.scope_metrics

        def send(metrics: Sequence[Metric]) -> ExportAnswer:
            part = ScopeMetrics(scope.scope, metrics, scope.schema_url)
            whole = ResourceMetrics(resource.resource, [part], resource.schema_url)
            return self._transport.send(encode_metrics(MetricsData([whole] if metrics else [])))

        answer = deliver([scope.metrics], send, settled)
        self.reason = answer.reason or (f"{refused} data points refused: {reason}" if refused else "")
        return MetricExportResult.FAILURE if self.reason else MetricExportResult.SUCCESS

    def force_flush(self, timeout_millis: float = 10_000) -> bool:
        """Return True at once, because no metrics are buffered."""
        return True

    def shutdown(self, timeout_millis: float = 30_000, **kwargs: Any) -> None:
        """Close the connection to the OpenTelemetry collector at once. The arguments are ignored."""
        self._transport.close()


async def keep_pushing(
    collect: Callable[[], Iterable[Family]],
    exporter: MetricExporter,
    resource: Resource,
    interval_s: float,
    clock: Callable[[], float],
    say: Callable[[str], None],
    constant: Mapping[str, str] = MappingProxyType({}),
    started_wall: float | None = None,
) -> None:
    """Send the result of `collect` to a collector every `interval_s` until cancelled, and once at the end.

    Args:
        clock: returns the present Unix time.
        say: is called with a message when the collector stops accepting metrics, and when it accepts them
            again.
        constant: attributes that are added to every data point.
        started_wall: when the counters were zero, if that is not now.
    """
    zero_wall = clock() if started_wall is None else started_wall
    thread, is_taken, has_warned = trio.CapacityLimiter(1), True, False

    async def push() -> None:
        nonlocal is_taken, has_warned
        data = metrics_data(collect(), resource, zero_wall, clock(), constant)
        result = await trio.to_thread.run_sync(exporter.export, data, limiter=thread, abandon_on_cancel=True)
        taken, is_taken = is_taken, result is MetricExportResult.SUCCESS
        if taken and not is_taken:
            reason = f" ({exporter.reason})" if isinstance(exporter, OtlpMetricExporter) else ""
            say(
                f"metrics: the collector does not accept them{reason}; counting continues, "
                "and the next push has the new totals"
            )
        elif is_taken and not taken:
            say("metrics: the collector accepts them again")
        if isinstance(exporter, OtlpMetricExporter) and exporter.warning and not has_warned:
            has_warned = True
            say(f"metrics: the collector accepts them, with a warning: {exporter.warning}")

    for line in exporter.ignored if isinstance(exporter, OtlpMetricExporter) else ():
        say(f"metrics: {line}")
    try:
        while True:
            await trio.sleep(interval_s)
            await push()
    finally:
        with trio.move_on_after(LAST_PUSH_S, shield=True):
            await push()


def metrics_data(
    families: Iterable[Family],
    resource: Resource,
    started_wall: float,
    now_wall: float,
    constant: Mapping[str, str] = MappingProxyType({}),
) -> MetricsData:
    """Convert metrics to the data types of the OpenTelemetry SDK.

    `started_wall` is the Unix time at which all counters were zero. The attributes `constant` are added to
    every data point.
    """
    times = round(started_wall * 1e9), round(now_wall * 1e9)
    metrics = [_metric(family, times, constant) for family in families if family.points]
    scope = ScopeMetrics(InstrumentationScope("canary"), metrics, "")
    return MetricsData([ResourceMetrics(resource, [scope], "")])


def _metric(family: Family, times: tuple[int, int], constant: Mapping[str, str]) -> Metric:
    instrument, points = family
    described = instrument.name, instrument.meaning, instrument.unit
    if instrument.form is MetricType.HISTOGRAM:
        histograms = [
            _histogram(value, {**constant, **_attributes(instrument, labels)}, times)
            for labels, value in points
            if isinstance(value, Histogram)
        ]
        return Metric(*described, ExponentialHistogram(histograms, _CUMULATIVE))
    numbers = [
        NumberDataPoint({**constant, **_attributes(instrument, labels)}, *times, value)
        for labels, value in points
        if not isinstance(value, Histogram)
    ]
    is_sum = instrument.form is MetricType.COUNTER
    return Metric(*described, Sum(numbers, _CUMULATIVE, is_monotonic=True) if is_sum else Gauge(numbers))


def _histogram(
    value: Histogram, attributes: Mapping[str, str], times: tuple[int, int]
) -> ExponentialHistogramDataPoint:
    first = min(value.buckets, default=0)
    last = max(value.buckets, default=-1)
    return ExponentialHistogramDataPoint(
        attributes,
        *times,
        count=value.count,
        sum=value.total,
        scale=SCALE,
        zero_count=value.zeros,
        positive=Buckets(first, [value.buckets[index] for index in range(first, last + 1)]),
        negative=Buckets(0, []),
        flags=0,
        min=value.least,
        max=value.most,
        exemplars=_exemplars(value),
    )


def _exemplars(histogram: Histogram) -> list[Exemplar]:
    # In the order of time, because Prometheus ignores an exemplar that is older than one before it.
    return [
        Exemplar({}, one.value, round(one.wall * 1e9), int(one.span_id, 16), int(one.trace_id, 16))
        for one in sorted(histogram.exemplars.values(), key=lambda one: one.wall)
        if one.span_id
    ]


def _attributes(instrument: Instrument, labels: LabelValues) -> dict[str, str]:
    return dict(zip(instrument.labels, labels, strict=True))

"""Metrics over OTLP: what the SDK's exporter sends, decoded with the protocol's own messages."""

import pytest
import trio
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import (
    ExportMetricsServiceResponse,
)
from opentelemetry.proto.metrics.v1.metrics_pb2 import AggregationTemporality
from opentelemetry.sdk.metrics.export import MetricExporter, MetricExportResult
from opentelemetry.sdk.resources import Resource

from canary.outputs.metrics import definitions as metrics
from canary.outputs.metrics.definitions import Family
from canary.outputs.metrics.histogram import Exemplar, Histogram
from canary.outputs.metrics.push import keep_pushing, metrics_data, open_exporter
from tests.journal.journals import until
from tests.outputs.metrics.collectors import grpc_collector, http_collector
from tests.support.proving import HANG_S

RESOURCE = Resource({"service.name": "canary"})


def families():
    lags = Histogram()
    for value in (0.001, 0.002, 0.002, 0.0):
        lags.observe(value)
    return [
        Family(metrics.SENT, [(("us-east", "a"), 3), (("us-east", "b"), 4)]),
        Family(metrics.REACH, [(("us-east",), 0.5)]),
        Family(metrics.SEND_LAG, [(("us-east",), lags), (("eu",), Histogram())]),
        Family(metrics.EVIDENCE, []),
    ]


def attributes_of(point):
    return {pair.key: pair.value.string_value for pair in point.attributes}


async def push(url, protocol="http/protobuf", pushed=None):
    """Push these families once, by default `families()`.

    Return the result and why not everything was accepted.
    """
    exporter = open_exporter(url, protocol)
    data = metrics_data(pushed or families(), RESOURCE, 1000.0, 1010.0, {"fleet": "f"})
    result = await trio.to_thread.run_sync(exporter.export, data)
    exporter.shutdown()
    return result, exporter.reason


@pytest.mark.parametrize(
    ("protocol", "collector", "path"),
    [("http/protobuf", http_collector, "/v1/metrics"), ("grpc", grpc_collector, "grpc")],
)
async def test_counters_gauges_and_histograms_arrive_with_their_types(protocol, collector, path):
    with collector() as (url, came):
        assert await push(url, protocol) == (MetricExportResult.SUCCESS, "")
    ((used, request),) = came
    assert used == path
    (sent, reach, lag) = request.resource_metrics[0].scope_metrics[0].metrics
    assert sent.description == metrics.SENT.meaning
    assert [point.as_int for point in sent.sum.data_points] == [3, 4]
    assert [point.count for point in lag.exponential_histogram.data_points] == [4, 0]
    assert attributes_of(sent.sum.data_points[0]) == {"fleet": "f", "shard": "us-east", "sender": "a"}
    assert attributes_of(reach.gauge.data_points[0]) == {"fleet": "f", "shard": "us-east"}
    assert (sent.name, reach.name, lag.name) == ("canary.heartbeats.sent", "canary.reach", "canary.send.lag")
    assert sent.sum.is_monotonic
    assert sent.sum.data_points[0].start_time_unix_nano == 1000 * 10**9
    assert sent.sum.data_points[0].time_unix_nano == 1010 * 10**9
    cumulative = AggregationTemporality.AGGREGATION_TEMPORALITY_CUMULATIVE
    assert sent.sum.aggregation_temporality == lag.exponential_histogram.aggregation_temporality == cumulative
    assert (reach.unit, reach.gauge.data_points[0].as_double) == ("1", 0.5)
    point = lag.exponential_histogram.data_points[0]
    assert (point.count, point.zero_count, point.scale) == (4, 1, 3)
    assert (point.sum, point.min, point.max) == (0.005, 0.0, 0.002)
    assert point.positive.bucket_counts == [1, *[0] * 7, 2]
    assert 2 ** (point.positive.offset / 8) < 0.001 <= 2 ** ((point.positive.offset + 1) / 8)
    assert attributes_of(point) == {"fleet": "f", "shard": "us-east"}


async def test_exemplars_arrive_in_the_order_of_time_and_lead_to_a_trace():
    lags = Histogram()
    for value, wall in ((0.5, 1002.0), (0.1, 1001.0)):
        lags.observe(value)
        lags.add_exemplar(Exemplar(value, f"{round(wall):032x}", wall, "00000000000000ab"))
    lags.add_exemplar(Exemplar(8.0, f"{7:032x}", 1003.0))  # a trace without a known span
    with http_collector() as (url, came):
        await push(url, pushed=[Family(metrics.SEND_DURATION, [(("s", "r"), lags)])])
    ((_, request),) = came
    (metric,) = request.resource_metrics[0].scope_metrics[0].metrics
    (point,) = metric.exponential_histogram.data_points
    sent = [(one.as_double, one.trace_id.hex(), one.span_id.hex()) for one in point.exemplars]
    assert sent == [
        (0.1, f"{1001:032x}", "00000000000000ab"),
        (0.5, f"{1002:032x}", "00000000000000ab"),
    ]
    assert point.exemplars[0].time_unix_nano == 1001 * 10**9
    assert attributes_of(point) == {"fleet": "f", "shard": "s", "sender_region": "r"}


def test_a_gauge_at_zero_is_pushed_because_the_collector_would_keep_its_last_value():
    data = metrics_data([Family(metrics.REACH, [(("us-east",), 0.0)])], RESOURCE, 1000.0, 1010.0)
    (metric,) = data.resource_metrics[0].scope_metrics[0].metrics
    assert [point.value for point in metric.data.data_points] == [0.0]


async def test_a_push_succeeds_after_one_that_failed():
    statuses = [503, 200]
    with http_collector(lambda names: (statuses.pop(0), "", b"")) as (url, _):
        exporter, data = (
            open_exporter(url, "http/protobuf"),
            metrics_data(families(), RESOURCE, 1000.0, 1010.0),
        )
        results = [await trio.to_thread.run_sync(exporter.export, data) for _ in range(2)]
        exporter.shutdown()
    assert results == [MetricExportResult.FAILURE, MetricExportResult.SUCCESS]


async def test_a_refused_metric_does_not_keep_the_others_from_arriving():
    taken = []

    def answer(names):
        if "canary.reach" in names:
            return 400, "text/plain", b"no"
        taken.extend(names)
        return 200, "", b""

    with http_collector(answer) as (url, _):
        assert await push(url) == (MetricExportResult.FAILURE, '1 data points refused: HTTP 400: "no"')
    assert taken == ["canary.heartbeats.sent", "canary.send.lag"]


async def test_rejected_data_points_are_reported_and_not_sent_again():
    partial = ExportMetricsServiceResponse()
    partial.partial_success.rejected_data_points = 2
    partial.partial_success.error_message = "too old"
    with http_collector(lambda names: (200, "application/x-protobuf", partial.SerializeToString())) as (
        url,
        came,
    ):
        result, reason = await push(url)
    assert (result, reason) == (
        MetricExportResult.FAILURE,
        '2 data points refused: partial success: "too old"',
    )
    assert len(came) == 1


async def test_a_failed_push_is_one_request_and_one_message_with_the_reason():
    """The next push has the current totals, so that nothing is sent again."""
    messages, pushes = [], []

    def collect():
        pushes.append(1)
        return families()

    with http_collector(lambda names: (503, "text/plain", b"")) as (url, came):
        exporter = open_exporter(f"{url}/v1/traces", "http/protobuf")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(
                keep_pushing, collect, exporter, RESOURCE, 0.02, lambda: 1000.0, messages.append
            )
            await until(lambda: len(came) >= 3)
            nursery.cancel_scope.cancel()
    assert {path for path, _ in came} == {"/v1/metrics"}
    assert len(came) <= len(pushes)
    assert messages == [
        (
            "metrics: the collector does not accept them (HTTP 503); counting continues, "
            "and the next push has the new totals"
        )
    ]


class FailingExporter(MetricExporter):
    """Fails for the first `failures` pushes, then accepts all."""

    def __init__(self, failures):
        super().__init__()
        self.failures, self.taken = failures, []

    def export(self, metrics_data, timeout_millis=10_000, **kwargs):
        if self.failures:
            self.failures -= 1
            return MetricExportResult.FAILURE
        self.taken.append(metrics_data)
        return MetricExportResult.SUCCESS

    def force_flush(self, timeout_millis=10_000):
        return True

    def shutdown(self, timeout_millis=30_000, **kwargs):
        pass


async def test_a_collector_that_is_down_is_reported_once_and_gets_the_totals_later():
    exporter, accepted = FailingExporter(3), trio.Event()
    messages = []

    def say(text):
        messages.append(text)
        if "accepts them again" in text:
            accepted.set()

    with trio.fail_after(HANG_S):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_pushing, families, exporter, RESOURCE, 0.02, lambda: 1000.0, say)
            await accepted.wait()
            nursery.cancel_scope.cancel()
    assert len(messages) == 2
    assert "does not accept them" in messages[0]
    assert exporter.taken


async def test_the_final_totals_are_pushed_at_the_end():
    exporter = FailingExporter(0)
    with trio.move_on_after(0.05):
        await keep_pushing(families, exporter, RESOURCE, 60.0, lambda: 1000.0, print)
    assert len(exporter.taken) == 1


async def test_the_counters_of_all_pushes_count_from_the_start_of_the_agent():
    """A collector takes a later start for a restart, and adds the totals again."""
    exporter, now = FailingExporter(0), iter(range(1000, 2000))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(keep_pushing, families, exporter, RESOURCE, 0.001, lambda: float(next(now)), print)
        await until(lambda: len(exporter.taken) >= 3)
        nursery.cancel_scope.cancel()
    sent = [
        data.resource_metrics[0].scope_metrics[0].metrics[0].data.data_points[0] for data in exporter.taken
    ]
    assert {point.start_time_unix_nano for point in sent} == {1000 * 10**9}
    assert sent[0].time_unix_nano < sent[1].time_unix_nano < sent[2].time_unix_nano


async def test_an_invalid_variable_is_reported(monkeypatch):
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_TIMEOUT", "soon")
    messages = []
    with http_collector() as (url, _), trio.move_on_after(0):
        exporter = open_exporter(url, "http/protobuf")
        await keep_pushing(families, exporter, RESOURCE, 60.0, lambda: 1000.0, messages.append)
    assert [text.partition(" is not")[0] for text in messages] == [
        'metrics: OTEL_EXPORTER_OTLP_TIMEOUT: "soon"'
    ]

"""All formats, read back: text by Prometheus' own Python parsers, protobuf message by message."""

from io import BytesIO
from random import Random

import pytest
from google.protobuf import proto
from prometheus_client.openmetrics import parser as openmetrics
from prometheus_client.parser import text_string_to_metric_families

from canary.outputs.metrics import definitions as metrics
from canary.outputs.metrics.definitions import Family
from canary.outputs.metrics.exposition import (
    OPENMETRICS,
    PROTOBUF,
    TEXT,
    _message,
    exposition,
    negotiated,
    prometheus_name,
)
from canary.outputs.metrics.histogram import Exemplar, Histogram

FLEET = {"fleet": "demo"}
NATIVE = (
    "application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;encoding=delimited,*/*;q=0.1"
)


def latencies(*values):
    histogram = Histogram()
    for value in values:
        histogram.observe(value)
    return Family(metrics.LATENCY, [(("us-east", "us-east", "singapore"), histogram)])


def text_of(*families):
    kind, body = exposition(families, FLEET, "text/plain")
    assert kind == TEXT
    return {family.name: family for family in text_string_to_metric_families(body.decode())}


def protobuf_of(*families):
    kind, body = exposition(families, FLEET, NATIVE)
    assert kind == PROTOBUF
    stream, found = BytesIO(body), []
    while (message := proto.parse_length_prefixed(_message("MetricFamily"), stream)) is not None:
        found.append(message)
    return found


def buckets_of(histogram):
    """Decode spans and differences into counts by Prometheus' bucket index."""
    counts, index, count = {}, 0, 0
    deltas = iter(histogram.positive_delta)
    for span in histogram.positive_span:
        index += span.offset
        for _ in range(span.length):
            count += next(deltas)
            counts[index] = count
            index += 1
    return counts


def test_a_name_contains_the_unit_and_total():
    assert prometheus_name(metrics.SENT) == "canary_heartbeats_sent_total"
    assert prometheus_name(metrics.LATENCY) == "canary_delivery_latency_seconds"
    assert prometheus_name(metrics.CPU) == "process_cpu_seconds_total"
    assert prometheus_name(metrics.MEMORY) == "process_resident_memory_bytes"
    assert prometheus_name(metrics.REACH) == "canary_reach_ratio"
    assert len({prometheus_name(one) for one in metrics.INSTRUMENTS}) == len(metrics.INSTRUMENTS)


def test_prometheus_own_parser_reads_the_text():
    counted = Family(metrics.SENT, [(("us-east", 'a"b\\c\nd'), 7)])
    (sample,) = text_of(counted)["canary_heartbeats_sent"].samples
    assert sample.labels == {"fleet": "demo", "shard": "us-east", "sender": 'a"b\\c\nd'}
    assert sample.value == 7.0


def test_a_classic_histogram_counts_exactly_at_powers_of_two():
    values = [2.0**-10, 0.002, 0.25, 0.2500001, 0.5, 3.0, 20.0, 0.0]
    found = text_of(latencies(*values))["canary_delivery_latency_seconds"]
    by_bound = {
        float(sample.labels["le"]): sample.value
        for sample in found.samples
        if sample.name.endswith("_bucket")
    }
    for bound, count in by_bound.items():
        assert count == sum(value <= bound for value in values), bound
    assert max(by_bound) == float("inf")
    totals = {sample.name: sample.value for sample in found.samples if "bucket" not in sample.name}
    assert totals["canary_delivery_latency_seconds_count"] == len(values)
    assert totals["canary_delivery_latency_seconds_sum"] == pytest.approx(sum(values))


@pytest.mark.parametrize(("accept", "total", "end"), [(TEXT, "_total", ""), (OPENMETRICS, "", "# EOF\n")])
def test_the_text_has_the_constant_labels_the_descriptions_and_all_values(accept, total, end):
    families = [
        Family(metrics.REACH, [(("eu",), 0.75), (("us",), 1.0)]),
        Family(metrics.STALLED_TIME, [((), 2.5)]),
    ]
    assert exposition(families, {"fleet": "demo", "zone": "a"}, accept) == (
        accept,
        f"""\
# HELP canary_reach_ratio {metrics.REACH.meaning}
# TYPE canary_reach_ratio gauge
canary_reach_ratio{{fleet="demo",zone="a",shard="eu"}} 0.75
canary_reach_ratio{{fleet="demo",zone="a",shard="us"}} 1.0
# HELP canary_stalled_time_seconds{total} {metrics.STALLED_TIME.meaning}
# TYPE canary_stalled_time_seconds{total} counter
canary_stalled_time_seconds_total{{fleet="demo",zone="a"}} 2.5
{end}""".encode(),
    )


def test_without_any_label_the_text_has_no_braces():
    pauses = latencies(0.25, 20.0).points[0][1]
    families = [Family(metrics.LOOP_LAG, [((), pauses)]), Family(metrics.BLIND, [((), 1)])]
    lines = exposition(families, {}, "text/plain")[1].decode().splitlines()
    assert [line for line in lines if not line.startswith("#")][-6:] == [
        'canary_loop_lag_seconds_bucket{le="8.0"} 1',
        'canary_loop_lag_seconds_bucket{le="16.0"} 1',
        'canary_loop_lag_seconds_bucket{le="+Inf"} 2',
        "canary_loop_lag_seconds_sum 20.25",
        "canary_loop_lag_seconds_count 2",
        "canary_blind 1",
    ]


def test_a_metric_without_values_is_left_out():
    assert exposition([Family(metrics.REACH, [])], FLEET, "text/plain")[1] == b""
    assert protobuf_of(Family(metrics.REACH, [])) == []


def test_protobuf_has_the_same_names_labels_and_values():
    (counted, gauge) = protobuf_of(
        Family(metrics.SENT, [(("us-east", "a"), 7), (("eu", "b"), 8)]),
        Family(metrics.REACH, [(("us-east",), 0.5)]),
    )
    assert (counted.name, counted.help) == ("canary_heartbeats_sent_total", metrics.SENT.meaning)
    metric, other = counted.metric
    assert (counted.type, other.counter.value) == (0, 8)
    assert [(pair.name, pair.value) for pair in metric.label] == [
        ("fleet", "demo"),
        ("shard", "us-east"),
        ("sender", "a"),
    ]
    assert metric.counter.value == 7
    assert (gauge.type, gauge.metric[0].gauge.value) == (1, 0.5)


def test_a_native_histogram_has_each_value_in_the_right_bucket():
    """Prometheus' bucket i of schema 3 contains (2^((i-1)/8), 2^(i/8)]."""
    random = Random(3)
    values = [random.lognormvariate(-3, 2) for _ in range(500)] + [0.0, 0.0, 1.0, 2.0, 0.5]
    (family,) = protobuf_of(latencies(*values))
    histogram = family.metric[0].histogram
    assert (family.type, histogram.schema, histogram.zero_count) == (4, 3, 2)
    assert histogram.sample_count == len(values)
    assert histogram.sample_sum == pytest.approx(sum(values))
    found = buckets_of(histogram)
    for index, count in found.items():
        low, high = 2.0 ** ((index - 1) / 8), 2.0 ** (index / 8)
        assert count == sum(low < value <= high for value in values), index
    assert sum(found.values()) + histogram.zero_count == len(values)


@pytest.mark.parametrize("value", [0.004, 0.99, 1.05, 1.1, 30.0])
def test_a_native_histogram_may_begin_with_any_bucket(value):
    """Also with the first one above a second, whose number in the histogram is 0."""
    (family,) = protobuf_of(latencies(value))
    ((index, count),) = buckets_of(family.metric[0].histogram).items()
    assert count == 1
    assert 2.0 ** ((index - 1) / 8) < value <= 2.0 ** (index / 8)


def test_an_empty_histogram_is_marked_as_native():
    (family,) = protobuf_of(latencies())
    assert len(family.metric[0].histogram.positive_span) == 1


def test_protobuf_has_the_classic_buckets_as_well():
    values = [0.0, 2.0**-10, 0.002, 0.25, 0.2500001, 20.0]
    (family,) = protobuf_of(latencies(*values))
    buckets = family.metric[0].histogram.bucket
    assert [bucket.upper_bound for bucket in buckets] == [
        *(2.0**power for power in range(-10, 5)),
        float("inf"),
    ]
    for bucket in buckets:
        assert bucket.cumulative_count == sum(value <= bucket.upper_bound for value in values)


# --- exemplars ----------------------------------------------------------------------------------------------

TRACED = [
    Exemplar(0.0, "00", 1_700_000_000.5),
    Exemplar(0.0004, "01", 1_700_000_001.25),  # in the first classic bucket, like the one before
    Exemplar(0.25, "02", 1_700_000_002.0),
    Exemplar(0.2500001, "03", 1_700_000_003.0),
    Exemplar(0.3, "04", 1_700_000_002.0),  # older than the one before
    Exemplar(100.0, "05", 1_700_000_004.0),
    Exemplar(900.0, "06", 1_700_000_003.0),  # older, and also above all bounds
]
SHOWN = {2.0**-10: TRACED[1], 0.25: TRACED[2], 0.5: TRACED[3], float("inf"): TRACED[5]}


def traced_latencies():
    family = latencies(*(exemplar.value for exemplar in TRACED))
    for exemplar in TRACED:
        family.points[0][1].add_exemplar(exemplar)
    return family


def test_openmetrics_has_the_latest_exemplar_of_each_bucket():
    kind, body = exposition([traced_latencies()], FLEET, OPENMETRICS)
    assert kind == OPENMETRICS
    (family,) = openmetrics.text_string_to_metric_families(body.decode())
    assert {
        float(sample.labels["le"]): Exemplar(
            sample.exemplar.value, sample.exemplar.labels["trace_id"], float(sample.exemplar.timestamp)
        )
        for sample in family.samples
        if sample.exemplar
    } == SHOWN


def test_protobuf_has_the_latest_exemplar_of_each_bucket():
    (family,) = protobuf_of(traced_latencies())
    found = {}
    for bucket in family.metric[0].histogram.bucket:
        if bucket.HasField("exemplar"):
            (label,) = bucket.exemplar.label
            assert label.name == "trace_id"
            at = bucket.exemplar.timestamp
            wall = at.seconds + at.nanos / 1e9
            found[bucket.upper_bound] = Exemplar(bucket.exemplar.value, label.value, wall)
    assert found == SHOWN


def test_the_text_format_has_no_exemplars():
    assert "trace_id" not in exposition([traced_latencies()], FLEET, "text/plain")[1].decode()


def test_openmetrics_names_a_counter_without_total():
    counted = Family(metrics.SENT, [(("us-east", 'a"b\\c\nd'), 7)])
    (family,) = openmetrics.text_string_to_metric_families(
        exposition([counted], FLEET, OPENMETRICS)[1].decode()
    )
    assert (family.name, family.type) == ("canary_heartbeats_sent", "counter")
    (sample,) = family.samples
    assert (sample.name, sample.value) == ("canary_heartbeats_sent_total", 7)
    assert sample.labels == {"fleet": "demo", "shard": "us-east", "sender": 'a"b\\c\nd'}


# --- the choice of the format -------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("accept", "content_type"),
    [
        ("", TEXT),
        ("*/*", TEXT),
        ("text/html", TEXT),
        ("text/plain;version=0.0.4;q=0.5,*/*;q=0.1", TEXT),
        ("application/openmetrics-text", OPENMETRICS),
        ("application/openmetrics-text; version=1.0.0; charset=utf-8", OPENMETRICS),
        ("application/openmetrics-text;version=0.0.1,text/plain;version=0.0.4;q=0.5", TEXT),
        ("application/openmetrics-text;q=0,text/plain;q=0.1", TEXT),
        ("application/openmetrics-text;q=high", TEXT),
        ("text/plain;q=0.3,application/openmetrics-text;q=0.7", OPENMETRICS),
        (NATIVE, PROTOBUF),
        (NATIVE.replace("delimited", "text"), TEXT),
        # Prometheus 2.42 without and with native histograms
        (
            "application/openmetrics-text;version=1.0.0,application/openmetrics-text;version=0.0.1;q=0.75,"
            "text/plain;version=0.0.4;q=0.5,*/*;q=0.1",
            OPENMETRICS,
        ),
        (
            "application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;encoding=delimited,"
            "application/openmetrics-text;version=1.0.0;q=0.8,application/openmetrics-text;version=0.0.1;q=0.75,"
            "text/plain;version=0.0.4;q=0.5,*/*;q=0.1",
            PROTOBUF,
        ),
        # Prometheus 3 with `scrape_protocols: [PrometheusText0.0.4, PrometheusProto]`
        (
            "text/plain;version=0.0.4;q=0.6,application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;"
            "encoding=delimited;q=0.5,*/*;q=0.4",
            TEXT,
        ),
    ],
)
def test_the_request_selects_the_format_that_it_prefers(accept, content_type):
    assert negotiated(accept) == content_type

import pytest

from canary.config import parse
from canary.drivers.plugins import Drivers
from canary.outputs.otlp.settings import TIMEOUT_DEFAULT_S, TIMEOUT_MAX_S, read_settings

HTTP = "http/protobuf"


def settings(endpoint=None, protocol=HTTP, signal="traces", **variables):
    environ = {f"OTEL_EXPORTER_OTLP_{name}": value for name, value in variables.items()}
    return read_settings(signal, endpoint, protocol, environ)


@pytest.mark.parametrize(
    "endpoint",
    [
        "http://collector:4318",
        "http://collector:4318/",
        "http://collector:4318/v1/traces",
        "http://collector:4318/v1/metrics/",
    ],
)
def test_an_endpoint_is_accepted_with_and_without_the_path_of_a_signal(endpoint):
    assert settings(endpoint).url == "http://collector:4318/v1/traces"
    assert settings(endpoint, signal="metrics").url == "http://collector:4318/v1/metrics"
    assert settings(ENDPOINT=endpoint).url == "http://collector:4318/v1/traces"


def test_a_path_and_a_query_of_the_endpoint_are_kept():
    assert settings("https://host/otlp?key=sesame").url == "https://host/otlp/v1/traces?key=sesame"


def test_the_endpoint_variable_of_one_signal_is_used_as_it_is():
    both = {"TRACES_ENDPOINT": "http://a/own", "ENDPOINT": "http://b"}
    assert settings(**both).url == "http://a/own"
    assert settings(**both, signal="metrics").url == "http://b/v1/metrics"
    assert settings("http://c", **both).url == "http://c/v1/traces"
    assert settings("http://c/own", "grpc").url == "http://c/own"


def test_grpc_has_addresses_of_its_own():
    assert settings("unix:///run/collector", "grpc").url == "unix:/run/collector"  # the same to gRPC


@pytest.mark.parametrize(("protocol", "url"), [(HTTP, "4318/v1/traces"), ("grpc", "4317")])
def test_without_an_endpoint_the_default_port_of_the_protocol_applies(protocol, url):
    assert settings(protocol=protocol).url == f"http://localhost:{url}"


@pytest.mark.parametrize(("insecure", "scheme"), [("true", "http"), ("", "https")])
def test_an_address_without_a_scheme_uses_tls_unless_it_is_switched_off(insecure, scheme):
    assert (
        settings(protocol="grpc", ENDPOINT="collector:4317", INSECURE=insecure).url
        == f"{scheme}://collector:4317"
    )


def test_a_timeout_is_in_seconds_and_limited():
    assert settings(TIMEOUT="2.5").timeout_s == 2.5
    assert (
        settings(TIMEOUT="10000").timeout_s == TIMEOUT_MAX_S
    )  # 10 s in the milliseconds of the specification
    assert settings(TIMEOUT="3", TRACES_TIMEOUT="4").timeout_s == 4


@pytest.mark.parametrize("timeout", ["soon", "0", "-1", "nan"])
def test_an_invalid_timeout_is_reported_and_the_default_applies(timeout):
    found = settings(TIMEOUT=timeout)
    assert found.timeout_s == TIMEOUT_DEFAULT_S
    assert found.ignored == (
        f'OTEL_EXPORTER_OTLP_TIMEOUT: "{timeout}" is not a number of seconds above 0; 10 s apply',
    )


def test_the_files_for_tls_and_the_compression_come_from_their_variables():
    files = {"CERTIFICATE": "ca.pem", "CLIENT_CERTIFICATE": "own.pem", "CLIENT_KEY": "own.key"}
    found = settings(**files, COMPRESSION="GZIP")
    assert (found.ca_file, found.client_certificate, found.client_key) == tuple(files.values())
    assert found.compression == "gzip"
    found = settings()
    assert (found.ca_file, found.compression, found.timeout_s, found.ignored) == (None, "none", 10, ())


def test_an_unknown_compression_and_an_invalid_endpoint_are_reported():
    (compression,) = settings(COMPRESSION="zip").ignored
    assert '"zip" is none of none, gzip, deflate' in compression
    for url in ("http://[sesame", "http://sesame..example", "sesame://collector", "http://sesame:99999"):
        (endpoint,) = settings(ENDPOINT=url).ignored
        assert "is not a URL" in endpoint
        assert "sesame" not in endpoint


def test_grpc_requests_are_not_compressed_with_deflate():
    assert settings(COMPRESSION="deflate").compression == "deflate"
    found = settings(protocol="grpc", COMPRESSION="deflate")
    assert found.compression == "none"
    assert "requests are not compressed" in found.ignored[0]


def test_secrets_are_in_no_text_for_people():
    found = settings(
        "https://agent:sesame@host/otlp?a=b&key=sesame-2",
        HEADERS="authorization=Bearer%20sesame-3,x-tenant=1",
    )
    assert found.shown_url == "https://host/otlp"
    assert "sesame" not in repr(found)
    assert found.headers == {"authorization": "Bearer sesame-3", "x-tenant": "1"}
    assert found.without_secrets("HTTP 401: sesame-3 and sesame-2") == "HTTP 401: ******** and ********"
    for password in ("sesame", "s%65same"):
        given = settings(f"https://agent:{password}@host")
        assert given.headers == {"authorization": "Basic YWdlbnQ6c2VzYW1l"}
    both = settings("https://a:b@c@host", HEADERS="x-tenant=1")  # the password is b@c
    assert (both.url, both.headers) == (
        "https://host/v1/traces",
        {"authorization": "Basic YTpiQGM=", "x-tenant": "1"},
    )


def test_a_secret_is_hidden_in_both_forms_and_a_short_value_is_no_secret():
    """The number of a tenant, for example, occurs in ordinary words."""
    found = settings("https://host?key=se%2Fsame", HEADERS="x-tenant=17,x-pin=1234")
    assert (
        found.without_secrets("se/same, se%2Fsame, 17 spans, 1234")
        == "********, ********, 17 spans, ********"
    )


def test_an_invalid_header_is_named_by_its_number_and_the_others_are_sent():
    found = settings(
        "https://host", HEADERS="X-Tenant = a%2Cb,Authorization: Basic sesame==,x-key=a %41,x-name=%C3%BC,"
    )
    assert found.headers == {"x-tenant": "a,b", "x-key": "a %41"}
    assert [line.split()[2] for line in found.ignored] == ["2", "4"]


@pytest.mark.parametrize(("signal", "endpoints"), [("METRICS", ("", None)), ("TRACES", (None, ""))])
def test_the_exporter_none_turns_one_signal_off(signal, endpoints):
    environ = {"OTEL_EXPORTER_OTLP_ENDPOINT": "http://host", f"OTEL_{signal}_EXPORTER": "none", "S": "s"}
    config = parse(
        'shards.a = { url = "http://a", api_key = "k", secret_env = "S" }', environ, str, Drivers()
    )
    assert (config.traces.endpoint, config.metrics.endpoint) == endpoints


@pytest.mark.parametrize(
    ("signal", "name", "followed", "other"),
    [
        ("metrics", "OTEL_EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE", "CUMULATIVE", "delta"),
        (
            "metrics",
            "OTEL_EXPORTER_OTLP_METRICS_DEFAULT_HISTOGRAM_AGGREGATION",
            "",
            "explicit_bucket_histogram",
        ),
        ("metrics", "OTEL_METRIC_EXPORT_INTERVAL", "", "60000"),
        ("traces", "OTEL_TRACES_SAMPLER", "", "always_on"),
        ("traces", "OTEL_TRACES_EXPORTER", "otlp", "zipkin"),
        ("traces", "OTEL_SDK_DISABLED", "false", "true"),
        ("traces", "OTEL_EXPORTER_OTLP_PROTOCOL", "grpc", "http/json"),
    ],
)
def test_a_standard_variable_that_canary_does_not_follow_is_named(signal, name, followed, other):
    assert read_settings(signal, None, HTTP, {name: followed}).ignored == ()
    (line,) = read_settings(signal, None, HTTP, {name: other}).ignored
    assert line.startswith(f"{name} is ignored: ")

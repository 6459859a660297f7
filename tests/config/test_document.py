"""What the environment adds to the configuration file, and the keys for the way to a shard."""

import pytest

from canary.capabilities import Capabilities
from canary.config import (
    Config,
    ConfigError,
    Destination,
    Key,
    Metrics,
    OwnHealth,
    Secret,
    Shard,
    keys,
    parse,
    parse_agent,
)
from canary.drivers.stream import CAPABILITIES

TEXT = """\
[regions.east]
watches = ["east"]

[shards.east]
api_key = "key"
secret_env = "EAST_SECRET"
nodes = { east-1 = "http://10.0.0.1" }
"""


NODES = 'nodes = { east-1 = "http://10.0.0.1" }'


def read(text: str = TEXT, **environ: str) -> Config:
    return parse(text, {"EAST_SECRET": "hunter2", **environ}, lambda _: "", {"stream": CAPABILITIES})


def test_without_an_endpoint_nothing_is_exported():
    config = read(OTEL_EXPORTER_OTLP_PROTOCOL="grpc")
    assert config.traces.endpoint is config.metrics.endpoint is None


def test_the_general_variables_apply_to_traces_and_metrics():
    config = read(OTEL_EXPORTER_OTLP_ENDPOINT="http://127.0.0.1:1", OTEL_EXPORTER_OTLP_PROTOCOL="grpc")
    for section in (config.traces, config.metrics):
        assert (section.endpoint, section.protocol) == ("", "grpc")  # the exporter reads the endpoint itself


def test_the_endpoint_of_one_signal_applies_to_that_signal_only():
    config = read(OTEL_EXPORTER_OTLP_TRACES_ENDPOINT="http://127.0.0.1:1")
    assert (config.traces.endpoint, config.metrics.endpoint) == ("", None)


def test_a_protocol_of_the_environment_that_canary_does_not_have_is_ignored():
    assert read(OTEL_EXPORTER_OTLP_PROTOCOL="http/json").traces.protocol == "http/protobuf"


@pytest.mark.parametrize(("signal", "other"), [("TRACES", "METRICS"), ("METRICS", "TRACES")])
def test_the_variable_of_one_signal_has_priority_over_the_general_one(signal: str, other: str):
    environ = {
        "OTEL_EXPORTER_OTLP_PROTOCOL": "grpc",
        f"OTEL_EXPORTER_OTLP_{signal}_PROTOCOL": "http/protobuf",
    }
    config = read(**environ)
    protocols = {"TRACES": config.traces.protocol, "METRICS": config.metrics.protocol}
    assert protocols == {signal: "http/protobuf", other: "grpc"}


def test_the_configuration_file_has_priority_over_the_variables():
    text = f'{TEXT}\n[traces]\nendpoint = "http://127.0.0.1:2/"\nprotocol = "http/protobuf"\n'
    config = read(
        text, OTEL_EXPORTER_OTLP_TRACES_ENDPOINT="http://127.0.0.1:1", OTEL_EXPORTER_OTLP_PROTOCOL="grpc"
    )
    assert (config.traces.endpoint, config.traces.protocol) == ("http://127.0.0.1:2", "http/protobuf")
    assert config.metrics.endpoint is None


# --- errors -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("before", "after", "problem"),
    [
        (
            "[regions.east]",
            'fleet = "my fleet"\n[regions.east]',
            "line 1: fleet: a name is made of a-z, 0-9 and `-`",
        ),
        (
            '["east"]',
            '["${WATCHED}"]',
            "line 2: regions.east.watches: the environment variable WATCHED is not set; "
            "set it, or write `$${WATCHED}` for the text itself",
        ),
        (
            "http://10.0.0.1",
            "${ADDRESS}",
            "line 7: shards.east.nodes.east-1: the environment variable ADDRESS is not set; "
            "set it, or write `$${ADDRESS}` for the text itself",
        ),
        ('"key"', "key", "line 5: not TOML: Invalid value (column 11)"),
        (
            "[shards.east]",
            "[regions.east]",
            "line 4: not TOML: Cannot declare ('regions', 'east') twice (column 14)",
        ),
        (
            'api_key = "key"',
            'driver = "straem"',
            "line 5: shards.east.driver: must be one of stream; did you mean `stream`?",
        ),
        (
            '"key"',
            '\u00a0"key"',
            "line 5: not TOML: Invalid value (column 11); "
            "the line contains the character '\\xa0', write a plain \" or space",
        ),
        (TEXT, "fleet = ", "not TOML: Invalid value (at end of document)"),
        ('"key"', '"key"\nchannel = ""', "line 6: shards.east.channel: is empty"),
        (NODES, "", "line 4: shards.east.nodes: missing"),
        (
            NODES,
            'url = "http://a"\ncanaries = "3"',
            "line 8: shards.east.canaries: must be a whole number, without quotes",
        ),
        ("[regions.east]", "agent.peers = []\n[regions.east]", "line 1: agent.peers: is empty"),
        (
            "[regions.east]",
            'journal.size_max = "5"\n[regions.east]',
            'line 1: journal.size_max: "5" is not a size; write it like "500MB" or "2GB"',
        ),
        (
            'secret_env = "EAST_SECRET"',
            'secret_file = "s"\ntoken_command = ["issue", "{user}"]',
            "line 7: shards.east.token_command: give either the secret or the command, not both",
        ),
    ],
)
def test_a_mistake_is_one_error(before: str, after: str, problem: str):
    with pytest.raises(ConfigError) as invalid:
        read(TEXT.replace(before, after))
    assert str(invalid.value) == problem


def test_each_key_has_its_type_and_default_in_the_reference():
    found = keys(TEXT.replace(NODES, 'url = "http://a"'), {"stream": CAPABILITIES})
    expected = {
        "fleet": Key("a name of a-z, 0-9 and `-`", "canary"),
        "heartbeat.period": Key("a duration", 1.0),
        "shards.east.driver": Key("one of stream", "stream"),
        "heartbeat.audit_each": Key("a whole number from 1 on", 5),
        "traces.successes": Key("a number from 0 to 1", 0.1),
        "metrics.protocol": Key("one of http/protobuf, grpc", "http/protobuf"),
        "journal.size_max": Key("a size", 10**9),
        "regions.east.watches": Key("a list of names", None),
        "shards.east.canaries": Key("a whole number from 1 to 100", 3),
        "shards.east.secret_env": Key("the name of an environment variable", None),
        "shards.east.ca_file": Key("a path, as seen from this file", ""),
    }
    assert {path: found[path] for path in expected} == expected
    assert found["shards.east.api_key"].default is None


def test_the_error_about_a_missing_secret_of_the_demo_names_the_command_that_creates_it():
    def read_file(name: str) -> str:
        raise FileNotFoundError(2, "No such file or directory")

    text = TEXT.replace('secret_env = "EAST_SECRET"', 'secret_file = ".cluster/secret"')
    with pytest.raises(ConfigError, match=r"No such file or directory; `python -m cluster up` creates it$"):
        parse(text, {}, read_file, {"stream": CAPABILITIES})


def test_errors_without_a_line_come_first():
    with pytest.raises(ConfigError) as invalid:
        read('[heartbeat]\nperiod = "0s"\n')
    assert str(invalid.value).splitlines() == [
        "shards: missing",
        "line 2: heartbeat.period: must be longer than 0s",
    ]


class Drivers(dict[str, Capabilities]):
    """The installed drivers, of which `pigeon` lacks a library."""

    def __getitem__(self, name: str) -> Capabilities:
        if name == "pigeon":
            raise ImportError("no module named wings")
        return super().__getitem__(name)


def test_the_keys_of_a_driver_that_cannot_be_loaded_are_not_checked():
    text = TEXT.replace('api_key = "key"', 'driver = "pigeon"\nwings = "2"')
    with pytest.raises(ConfigError) as invalid:
        parse(text, {"EAST_SECRET": "s"}, lambda _: "", Drivers(stream=CAPABILITIES, pigeon=CAPABILITIES))
    assert str(invalid.value) == (
        "line 5: shards.east.driver: the driver `pigeon` cannot be loaded: no module named wings"
    )


# --- alerts -------------------------------------------------------------------------------------------------

MAIL = 'kind = "email"\nserver = "a:25"\nsender = "a@b.c"\nto = ["a@b.c", "b@b.c"]\n'


def destination(lines: str) -> Destination:
    text = f'[heartbeat]\nperiod = "10s"\ndeadline = "10s"\n[alerts.x]\n{lines}\n{TEXT}'
    (found,) = read(text, HOOK="a" * 43 + "=", PAGER="0" * 33).alerts.destinations
    return found


def test_an_unusual_alert_destination_is_valid():
    mail = destination(MAIL + 'tls = "none"')
    assert (mail.tls, mail.to) == ("none", ("a@b.c", "b@b.c"))
    hook = destination('kind = "webhook"\nurl = "http://a"\nsecret_env = "HOOK"')
    assert hook.secret == Secret("a" * 43 + "=")
    assert destination('kind = "heartbeat"\nurl = "http://a"\ninterval = "10s"').interval_s == 10.0


@pytest.mark.parametrize(
    ("lines", "problem"),
    [
        (MAIL.replace('to = ["a@b.c", "b@b.c"]\n', ""), "line 4: alerts.x.to: missing"),
        (MAIL.replace('"b@b.c"', '"b@b.c, c@b.c"'), 'line 8: alerts.x.to: "b@b.c, c@b.c" is not an address'),
        (
            'kind = "heartbeat"\nurl = "http://a"\nfail = "/a b"',
            "line 7: alerts.x.fail: must begin with a slash",
        ),
        (
            'kind = "heartbeat"\nurl = "http://a"\ninterval = "9s"',
            "line 7: alerts.x.interval: must not be shorter than the period of heartbeats",
        ),
        (
            'kind = "pagerduty"\nrouting_key_env = "PAGER"',
            "line 6: alerts.x.routing_key_env: must be 32 letters and digits",
        ),
    ],
)
def test_an_alert_destination_that_cannot_work_is_an_error(lines: str, problem: str):
    with pytest.raises(ConfigError) as invalid:
        destination(lines)
    assert str(invalid.value).startswith(problem)
    assert len(invalid.value.problems) == 1


# --- how a shard is reached ---------------------------------------------------------------------------------


def shard_with(lines: str, files: dict[str, str] | None = None, **environ: str) -> Shard:
    """Return the shard of TEXT with additional lines in its table."""
    text = TEXT.replace("[shards.east]\n", f"[shards.east]\n{lines}\n")
    read_file = (files or {}).__getitem__
    config = parse(
        text, {"EAST_SECRET": "hunter2", **environ}, read_file, {"stream": CAPABILITIES}, folder="/etc"
    )
    return config.shard("east")


def test_a_shard_without_these_keys_is_reached_directly():
    shard = shard_with("")
    assert (shard.proxy, shard.headers, shard.ca_file, shard.certificate_file) == (None, {}, "", "")


@pytest.mark.parametrize(
    ("line", "proxy"),
    [
        ('proxy = "env"', "env"),
        ('proxy = "http://proxy.example:3128"', "http://proxy.example:3128"),
        ('proxy_env = "PROXY"', "http://me:secret@proxy.example:3128"),
        ('proxy_file = "proxy"', "https://me:secret@proxy.example"),
    ],
)
def test_a_proxy_with_credentials_comes_from_a_variable_or_a_file(line: str, proxy: str):
    files = {"proxy": "https://me:secret@proxy.example\n"}
    shard = shard_with(line, files, PROXY="http://me:secret@proxy.example:3128")
    assert shard.proxy is not None
    assert shard.proxy.reveal() == proxy


def test_a_client_certificate_may_contain_its_key_and_a_channels_type_may_have_a_hyphen():
    shard = shard_with('certificate_file = "both.pem"\nchannel = "my-team_1:c!"', {"both.pem": ""})
    assert (shard.certificate_file, shard.channel) == ("/etc/both.pem", "my-team_1:c!")


def test_headers_can_be_secrets():
    lines = 'headers = { X-Tenant = "acme", X-Token_env = "TOKEN", X-Key_file = "key", X_file_id = "7" }'
    headers = shard_with(lines, {"key": "hunter4\n"}, TOKEN="hunter3").headers
    assert {name: value.reveal() for name, value in headers.items()} == {
        "X-Tenant": "acme",
        "X-Token": "hunter3",
        "X-Key": "hunter4",
        "X_file_id": "7",
    }


def test_tls_files_are_relative_to_the_configuration():
    files = dict.fromkeys(("ca.pem", "/abs/cert.pem", "key.pem"), "pem")
    shard = shard_with('ca_file = "ca.pem"\ncertificate_file = "/abs/cert.pem"\nkey_file = "key.pem"', files)
    assert shard.ca_file == "/etc/ca.pem"
    assert (shard.certificate_file, shard.key_file) == ("/abs/cert.pem", "/etc/key.pem")


@pytest.mark.parametrize(
    ("line", "problem"),
    [
        (
            'proxy = "http://me:secret@proxy.example"',
            "proxy: must not contain credentials; use `proxy_env` or `proxy_file`",
        ),
        ('proxy = "socks5://proxy.example"', "proxy: this proxy is of the type socks5://; give the address"),
        ('proxy_env = "PROXY"', "proxy_env: this proxy is of the type ftp://; give the address"),
        ('headers.Host = "a"', "headers.Host: canary sets this header itself"),
        ('headers.Traceparent = "a"', "headers.Traceparent: canary sets this header itself"),
        ('headers.User-Agent = "a"', "headers.User-Agent: canary sets this header itself"),
        ('headers.Sec-WebSocket-Key = "a"', "headers.Sec-WebSocket-Key: canary sets this header itself"),
        ('headers.authorization = "a"', "headers.authorization: canary sets this header itself"),
        ('headers."a b" = "a"', "headers.a b: is not the name of an HTTP header"),
        ('headers = { X-A = "a", x-a_env = "PROXY" }', "headers.x-a_env: gives this header a second time"),
        ('headers.X-A = "ä"', "headers.X-A: must be of ASCII letters and signs, on one line"),
        ('headers.X-A = "a\\r\\nX-B: b"', "headers.X-A: must be of ASCII letters and signs, on one line"),
        ('key_file = "key"', "key_file: needs its certificate: give `certificate_file`"),
        ('ca_file = "gone"', "ca_file: cannot read gone: "),
        ('certificate_file = "key"\nkey_file = "gone"', "key_file: cannot read gone: "),
    ],
)
def test_an_invalid_proxy_header_or_tls_file_is_reported_without_secrets(line: str, problem: str):
    def read_file(name: str) -> str:
        if name == "gone":
            raise FileNotFoundError(2, "No such file or directory")
        return "pem"

    text = TEXT.replace("[shards.east]\n", f"[shards.east]\n{line}\n")
    environ = {"EAST_SECRET": "hunter2", "PROXY": "ftp://me:secret@a"}
    with pytest.raises(ConfigError) as invalid:
        parse(text, environ, read_file, {"stream": CAPABILITIES})
    assert f"shards.east.{problem}" in str(invalid.value)
    assert "secret@" not in str(invalid.value)


# --- environment variables in values ------------------------------------------------------------------------


def test_variables_are_replaced_in_all_texts():
    text = TEXT.replace("http://10.0.0.1", "https://${NODE}.${DOMAIN}:8443").replace(
        '["east"]', '["${WATCHED}"]'
    )
    config = read(text, NODE="one", DOMAIN="chat.example", WATCHED="east")
    assert config.shards[0].entries[0].url == "https://one.chat.example:8443"
    assert config.regions[0].watches == ("east",)


@pytest.mark.parametrize(
    ("written", "value"),
    [
        ("$${KEY}", "${KEY}"),
        ("$$${KEY}", "$${KEY}"),
        ("US$", "US$"),
        ("a$$b", "a$$b"),
        ("$UNSET", "$UNSET"),
        ("$${", "${"),
    ],
)
def test_every_other_dollar_is_an_ordinary_character(written: str, value: str):
    config = read(TEXT.replace('api_key = "key"', f'api_key = "{written}"'), KEY="wrong")
    assert config.shards[0].options["api_key"] == value


@pytest.mark.parametrize("written", ["$KEY", "a-$KEY", "$(KEY)", "%KEY%", "$env:KEY"])
def test_another_spelling_of_a_variable_that_is_set_is_refused(written: str):
    with pytest.raises(ConfigError, match=r"KEY is not replaced in this spelling; write `\$\{KEY\}`"):
        read(TEXT.replace('"key"', f'"{written}"'), KEY="k")


def test_a_variable_without_quotes_is_explained():
    with pytest.raises(ConfigError, match="put a variable in quotes"):
        read(TEXT.replace('"key"', "${KEY}"))


def test_variables_give_numbers():
    text = f'[heartbeat]\naudit_each = "${{EACH}}"\n[traces]\nsuccesses = "${{SHARE:-0.5}}"\n{TEXT}'
    config = read(text, EACH="7\n")
    assert (config.heartbeat.audit_each, config.traces.successes) == (7, 0.5)
    with pytest.raises(ConfigError, match="audit_each: must be a whole number"):
        read(text, EACH="7.5")


@pytest.mark.parametrize(
    ("written", "value"),
    [
        ('["b", "c"]', ""),
        ('"${L}"', "b,c"),
        ('"${L}"', "b c"),
        ('"${L}"', '["b", "c"]'),
        ('["${L}"]', "b, c"),
        ('["b", "${L}"]', "c"),
    ],
)
def test_a_list_is_written_out_or_given_by_variables(written: str, value: str):
    config = read(TEXT.replace('["east"]', f'["east"]\ninstances = {written}'), L=value)
    assert config.regions[0].instances == ("b", "c")


@pytest.mark.parametrize(
    ("place", "problem"),
    [('"http://10.0.0.1"', '"${NAME}" is not a URL'), ('"east"', "there is no shard `${NAME}`")],
)
def test_an_error_shows_the_name_of_a_variable_and_not_its_value(place: str, problem: str):
    with pytest.raises(ConfigError) as invalid:
        read(TEXT.replace(place, '"${NAME}"'), NAME="hunter2")
    assert problem in str(invalid.value)
    assert "hunter2" not in str(invalid.value)


@pytest.mark.parametrize(
    ("lines", "channel", "problem"),
    [
        ('["b", "B"]', "h", "line 3: regions.east.instances: a name is made of a-z, 0-9 and `-`"),
        ('["b", "b"]', "h", "line 3: regions.east.instances: names something twice"),
        ('["b"]', "h" * 55, "line 6: shards.east.channel: is too long: the instance `b` would use "),
        ('["z", "aaa"]', "h" * 53, "line 6: shards.east.channel: is too long: the instance `aaa` would use "),
    ],
)
def test_an_instance_needs_a_name_and_room_for_its_channel(lines: str, channel: str, problem: str):
    text = TEXT.replace('["east"]', f'["east"]\ninstances = {lines}')
    with pytest.raises(ConfigError) as invalid:
        read(text.replace("[shards.east]", f'[shards.east]\nchannel = "canary:{channel}"'))
    assert str(invalid.value).startswith(problem)


def test_the_channel_of_an_instance_may_have_64_letters():
    text = TEXT.replace('["east"]', '["east"]\ninstances = ["aaa"]')
    (shard,) = read(text.replace('"key"', f'"key"\nchannel = "canary:{"h" * 52}"')).shards
    assert len(shard.of_instance("aaa").channels[1].removeprefix("canary:")) == 64


def test_recurring_maintenance_is_part_of_the_configuration():
    lines = 'start = "02:30"\nduration = "45m"\ntime_zone = "UTC"\nwhy = "backup"'
    assert [one.name for one in read(f"{TEXT}[maintenance.weekly]\n{lines}\n").maintenance] == ["weekly"]


def test_the_peers_are_web_addresses_without_credentials():
    assert read().agent.peers == ()
    config = read(f'[agent]\npeers = ["http://a:9464/ ", "https://b"]\n{TEXT}')
    assert config.agent.peers == ("http://a:9464", "https://b")
    with pytest.raises(ConfigError, match=r"agent.peers: a URL must not contain credentials"):
        read(f'[agent]\npeers = ["http://me:secret@a"]\n{TEXT}')


def test_the_sections_about_the_agent_can_be_read_without_the_secrets_of_the_shards():
    text = f'[agent]\npeers = ["${{PEER}}"]\n[metrics]\nlisten = ":1"\n{TEXT}'
    text = text.replace('":1"', '":1"\nweb_config_file = "web.yml"')
    agent, metrics = parse_agent(f"\ufeff{text}", {"PEER": "http://a"}, folder="/etc")
    assert (agent.peers, metrics.listen, metrics.web_config_file) == (("http://a",), ":1", "/etc/web.yml")
    assert parse_agent(TEXT, {}) == (OwnHealth(), Metrics())
    with pytest.raises(ConfigError, match="the environment variable PEER is not set"):
        parse_agent(text, {})
    with pytest.raises(ConfigError, match="not TOML"):
        parse_agent("[", {})


def test_a_shard_has_two_channels_unless_it_names_a_number():
    assert shard_with("", {}).channels == ("canary:heartbeats", "canary:heartbeats-2")
    assert shard_with('channel = "team:c"').channels == ("team:c", "team:c-2")
    assert shard_with("channels = 1", {}).channels == ("canary:heartbeats",)
    assert shard_with("channels = 24", {}).channels[-2:] == ("canary:heartbeats-23", "canary:heartbeats-24")


@pytest.mark.parametrize(
    ("lines", "problem"),
    [
        ("channels = 65", "channels: must be from 1 to 64"),
        (f'channels = 10\nchannel = "a:{"h" * 55}"', "an id of at most 54 letters"),
        ('keep_heartbeats = "2m"', "keep_heartbeats: must be at least 160s"),
    ],
)
def test_channels_and_the_time_for_which_heartbeats_are_kept_have_limits(lines: str, problem: str):
    with pytest.raises(ConfigError, match=problem):
        shard_with(lines, {})


@pytest.mark.parametrize(
    ("lines", "problem"),
    [
        ("min_nodes = 101", "must be from 1 to 100"),
        ("min_nodes = 2\ncanaries = 1", "one test client cannot test delivery between nodes"),
        ("min_nodes = 2\naddress_per_node = true", "is for a load balancer"),
    ],
)
def test_min_nodes_needs_a_load_balancer_and_two_canaries(lines: str, problem: str):
    shard = '[shards.east]\napi_key = "key"\nsecret_env = "SECRET"\nurl = "http://chat"\n'
    with pytest.raises(ConfigError, match=f"min_nodes: {problem}"):
        parse(
            f'regions.east.watches = ["east"]\n{shard}{lines}', {"SECRET": "s"}, str, {"stream": CAPABILITIES}
        )

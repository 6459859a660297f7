"""regions.toml becomes a Config, or all its errors are reported at once, each with its place and a remedy."""

import json
import pickle
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from canary.config import (
    Alerts,
    Config,
    ConfigError,
    Destination,
    Detection,
    Heartbeats,
    Metrics,
    OwnHealth,
    Retention,
    Secret,
    Traces,
    parse,
)
from canary.drivers.stream import CAPABILITIES
from tests.support.proving import ROOT

DRIVERS = {"stream": CAPABILITIES}
CANARIES_MAX = 100
SHIPPED = ROOT / "regions.toml"
SMALL = """\
[regions.east]
watches = ["east"]

[shards.east]
api_key = "key"
secret_env = "EAST_SECRET"

[shards.east.nodes]
east-1 = "http://10.0.0.1"
east-2 = { url = "https://10.0.0.2:8443/", from = { east = "http://127.0.0.1:1" } }
"""
ENVIRON = {"EAST_SECRET": " hunter2\n"}


def read_nothing(path: str) -> str:
    raise FileNotFoundError(2, "No such file or directory")


def read(text: str, environ: Mapping[str, str] = ENVIRON) -> Config:
    return parse(text, environ, read_nothing, DRIVERS)


def problems(text: str, environ: Mapping[str, str] = ENVIRON) -> list[str]:
    with pytest.raises(ConfigError) as caught:
        read(text, environ)
    assert str(caught.value).splitlines() == [str(problem) for problem in caught.value.problems]
    return [str(problem) for problem in caught.value.problems]


def changed(before: str, after: str) -> str:
    assert before in SMALL
    return SMALL.replace(before, after, 1)


# --- what is right ------------------------------------------------------------------------------------------


def test_the_shipped_configuration_is_valid_and_has_the_documented_values():
    config = parse(SHIPPED.read_text(), {}, lambda path: f"the secret in {path}", DRIVERS)
    assert config.fleet == "demo"
    assert [shard.name for shard in config.shards] == ["us-east", "singapore"]
    assert config.shard("singapore").secret.reveal() == "the secret in .cluster/secret"
    names = [entry.name for entry in config.shard("us-east").entries]
    assert names == ["us-east-1", "us-east-2", "us-east-3"]
    assert config.shard("us-east").entries[0].seen_from == {"singapore": "http://127.1.2.1:8800"}
    assert config.heartbeat == Heartbeats()
    assert config.detection == replace(Detection(), resolve_hold_s=10.0)
    assert config.traces.endpoint == "http://127.0.0.1:4318"


def test_a_missing_key_has_its_default():
    config = read(SMALL)
    assert (config.fleet, config.heartbeat, config.detection) == ("canary", Heartbeats(), Detection())
    assert (config.traces, config.metrics, config.journal) == (Traces(), Metrics(), Retention())
    assert config.agent == OwnHealth((), 60.0)
    assert config.shard("east").region == "east"
    assert (config.region("east").watches, config.region("east").instances) == (("east",), ())
    assert config.alerts == Alerts()


def test_the_defaults_are_those_that_fleets_rely_on():
    """A changed default changes the load on the chat, or the alerts, of every fleet that leaves out the
    key.
    """
    assert Heartbeats() == Heartbeats(1.0, 5.0, 3.0, 10.0, 5, 180.0)
    assert Detection() == Detection(0.001, 0.5, 30 * 86400.0, 3600.0, 120.0, 10.0)
    assert Traces() == Traces(None, "http/protobuf", 0.1, "http://127.0.0.1:16686/trace/{trace_id}")
    assert Metrics() == Metrics("", None, "http/protobuf", 15.0, "")
    assert Retention() == Retention(30 * 86400.0, 10**9)


SETTINGS = """\
[heartbeat]
period = "2s"
deadline = "8s"
pause_allowance = "7s"
audit_window = "11s"
audit_each = 3
renew = "40s"
[detection]
tolerated_loss = 0.05
tolerated_latency = "1500ms"
page_budget = "20d"
suspect_budget = "2h"
resolve_hold = "30s"
session_down = "15s"
[traces]
endpoint = "http://127.0.0.1:1"
protocol = "grpc"
successes = 1
view = "https://traces.example.com/{trace_id}"
[metrics]
listen = ":9464"
endpoint = "http://127.0.0.1:2"
interval = "30s"
web_config_file = "web.yml"
[journal]
keep = "7d"
size_max = "2GB"
"""


def test_each_setting_is_read_from_its_own_key():
    files = {"web.yml": ""}
    config = parse(SETTINGS + SMALL, ENVIRON, files.__getitem__, DRIVERS, folder="/etc")
    assert config.heartbeat == Heartbeats(2.0, 8.0, 7.0, 11.0, 3, 40.0)
    assert config.detection == Detection(0.05, 1.5, 20 * 86400.0, 7200.0, 30.0, 15.0)
    assert config.traces == Traces("http://127.0.0.1:1", "grpc", 1.0, "https://traces.example.com/{trace_id}")
    assert config.metrics == Metrics(":9464", "http://127.0.0.1:2", "http/protobuf", 30.0, "/etc/web.yml")
    assert config.journal == Retention(7 * 86400.0, 2 * 10**9)


def test_the_default_renewal_interval_of_sessions_grows_with_a_long_heartbeat_period():
    for period, renew_s in (("1s", 180.0), ("18s", 180.0), ("1m", 600.0)):
        assert read(f'[heartbeat]\nperiod = "{period}"\n{SMALL}').heartbeat.renew_s == renew_s
    assert read(f'[heartbeat]\nperiod = "2s"\nrenew = "20s"\n{SMALL}').heartbeat.renew_s == 20.0


@pytest.mark.parametrize("renew", ["0s", "19s"])
def test_a_session_is_not_renewed_before_it_was_used(renew: str):
    told = problems(f'[heartbeat]\nperiod = "2s"\nrenew = "{renew}"\n{SMALL}')
    assert "line 3: heartbeat.renew: must be at least 10 periods" in told


def test_a_channels_name_leaves_room_for_those_derived_from_it():
    text = changed('api_key = "key"', f'api_key = "key"\nchannel = "team:{"c" * 55}"')
    assert read(text)
    assert "with an id of at most 55 letters" in problems(text.replace("team:", "team:c"))[0]


def test_a_node_is_a_url_or_a_table_with_an_address_for_each_region():
    first, second = read(SMALL).shard("east").entries
    assert (first.name, first.url, first.seen_from) == ("east-1", "http://10.0.0.1", {})
    assert (first.node, second.node) == ("east-1", "east-2")
    assert (second.url, second.seen_from) == ("https://10.0.0.2:8443", {"east": "http://127.0.0.1:1"})


def test_the_driver_decides_how_an_address_may_start():
    text = changed("http://10.0.0.1", "xmpps://10.0.0.1")
    assert '"xmpps://10.0.0.1" is not a URL' in problems(text)[0]
    drivers = {"stream": replace(CAPABILITIES, schemes=("http", "https", "xmpps"))}
    text = text.replace("http://127.0.0.1:1", "xmpps://127.0.0.1:1")
    first, second = parse(text, ENVIRON, read_nothing, drivers).shard("east").entries
    assert (first.url, second.seen_from["east"]) == ("xmpps://10.0.0.1", "xmpps://127.0.0.1:1")


def test_a_shard_behind_a_load_balancer_has_one_entry_for_each_configured_canary():
    nodes = SMALL[SMALL.index("[shards.east.nodes]") :]
    text = changed(nodes, 'url = "https://chat.example.com/"\ncanaries = 2\n')
    entries = read(text).shard("east").entries
    assert [(entry.name, entry.url, entry.node) for entry in entries] == [
        ("east-door-1", "https://chat.example.com", ""),
        ("east-door-2", "https://chat.example.com", ""),
    ]
    assert len(read(text.replace("canaries = 2\n", "")).shard("east").entries) == 3
    most = text.replace("canaries = 2", f"canaries = {CANARIES_MAX}")
    assert len(read(most).shard("east").entries) == CANARIES_MAX


def test_the_agent_section_has_control_targets_and_the_delay_of_the_alarm():
    said = 'control = ["https://example.com", "tcp://10.0.0.1:53"]\nvoid_alarm = "2m"\n'
    config = read(f"[agent]\n{said}{SMALL}")
    assert config.agent == OwnHealth(("https://example.com", "tcp://10.0.0.1:53"), 120.0)


@pytest.mark.parametrize(
    ("control", "error"),
    [
        ('"https://example.com"', "must be a list of texts"),
        ("[1]", "must be a list of texts"),
        ('["example.com"]', '"example.com" is not a valid address; write it like "https://example.com" or'),
        ('["tcp://10.0.0.1"]', '"tcp://10.0.0.1" is not a valid address'),
        ('["tcp://10.0.0.1:99999"]', "is not a valid address"),
        ('["https://example.com", "tcp://10.0.0.1:0"]', "is not a valid address"),
        ('["tcp://10.0.0.1:53/path"]', "is not a valid address"),
        ('["https://user:secret@example.com"]', "a URL must not contain credentials"),
    ],
)
def test_a_control_target_must_be_an_address_that_accepts_connections(control: str, error: str):
    with pytest.raises(ConfigError) as wrong:
        read(f"[agent]\ncontrol = {control}\n{SMALL}")
    (problem,) = wrong.value.problems
    assert (problem.path, problem.line) == ("agent.control", 2)
    assert error in problem.text
    assert "secret" not in problem.text


# --- what is wrong: one error for each mistake, with its place ----------------------------------------------


@pytest.mark.parametrize(
    ("before", "after", "error"),
    [
        (
            'api_key = "key"',
            'api_key = "key"\nchanel = "a:b"',
            "line 6: shards.east.chanel: unknown key; did you mean `channel`?",
        ),
        ('api_key = "key"', "", "line 4: shards.east.api_key: missing"),
        ('api_key = "key"', 'api_key = ""', "line 5: shards.east.api_key: is empty"),
        ('api_key = "key"', "api_key = 7", "line 5: shards.east.api_key: must be a text, in quotes"),
        (
            '["east"]',
            '"east"',
            'line 2: regions.east.watches: must be a list of names, in brackets: ["a", "b"]',
        ),
        ('["east"]', '["east", 7]', "line 2: regions.east.watches: must be a list of names"),
        ('["east"]', "[]", "line 2: regions.east.watches: is empty"),
        ('["east"]', '["east", "east"]', "line 2: regions.east.watches: names something twice"),
        (
            '["east"]',
            '["east", "eats"]',
            "line 2: regions.east.watches: there is no shard `eats`; did you mean `east`?",
        ),
        (
            'api_key = "key"',
            'api_key = "key"\nregion = "eats"',
            "line 6: shards.east.region: there is no region `eats`; did you mean `east`?",
        ),
        (
            "[regions.east]",
            "[regions.West]\nwatches = ['east']\n[regions.east]",
            "line 1: regions.West: a name is made of a-z, 0-9 and `-`",
        ),
        ('api_key = "key"', 'api_key = "key"\nregion = ""', "line 6: shards.east.region: is empty"),
        (
            'api_key = "key"',
            'api_key = "key"\nchannel = "heartbeats"',
            'line 6: shards.east.channel: must read `type:id`, such as "canary:heartbeats", '
            "with an id of at most 55 letters",
        ),
        (
            "[shards.east.nodes]",
            'url = "http://a"\n[shards.east.nodes]',
            "line 8: shards.east.url: beside `nodes`, write the address of the load balancer as `public_url`",
        ),
        (
            'east-1 = "http://10.0.0.1"',
            "east-1 = 7",
            "line 9: shards.east.nodes.east-1: must be a URL, in quotes",
        ),
        ('east-1 = "http://10.0.0.1"', "east-1 = {}", "line 9: shards.east.nodes.east-1.url: missing"),
        ("east-1 =", "East-1 =", "line 9: shards.east.nodes.East-1: a name is made of a-z, 0-9 and `-`"),
        ("from = {", "form = {", "line 10: shards.east.nodes.east-2.form: unknown key; did you mean `from`?"),
        (
            "from = { east =",
            'from = { east = "http://a", eats =',
            "line 10: shards.east.nodes.east-2.from.eats: there is no region `eats`; did you mean `east`?",
        ),
    ],
)
def test_an_invalid_line_is_one_error_with_its_place_and_reason(before: str, after: str, error: str):
    assert problems(changed(before, after)) == [error]


def test_an_error_has_its_line_also_in_a_table_with_a_comment_or_a_quoted_name():
    for header in ("[shards.east]  # the first", '[shards."east"]', "[ shards . east ]"):
        text = changed("[shards.east]", header).replace('api_key = "key"', '"api_key" = 7')
        assert problems(text) == ["line 5: shards.east.api_key: must be a text, in quotes"]
        assert problems(text.replace('"api_key" = 7', "")) == ["line 4: shards.east.api_key: missing"]


@pytest.mark.parametrize(
    "url", ["10.0.0.1", "ftp://10.0.0.1", "http://", "http://[::1", "http://a:99999", "http://a:0"]
)
def test_an_invalid_url_is_an_error_with_an_example(url: str):
    assert problems(changed("http://10.0.0.1", url)) == [
        f'line 9: shards.east.nodes.east-1: "{url}" is not a URL; write it like "https://chat.example.com"'
    ]


@pytest.mark.parametrize("table", ["regions", "shards", "alerts", "maintenance"])
def test_a_name_with_a_dot_is_an_error(table: str):
    text = SMALL + f'[{table}."chat.eu"]\nurl = "http://10.0.0.1"\n'
    assert any(
        f"{table}.chat.eu: a name is made of a-z, 0-9 and `-`" in problem for problem in problems(text)
    )


@pytest.mark.parametrize("part", ["?app=1", "#chat", "/v1?"])
def test_a_chat_url_with_more_than_a_path_is_an_error(part: str):
    url = f"http://10.0.0.1{part}"
    assert problems(changed("http://10.0.0.1", url)) == [
        (
            f'line 9: shards.east.nodes.east-1: "{url}" must end before its `?` or `#`, '
            "because canary appends paths to it"
        )
    ]


@pytest.mark.parametrize(
    ("written", "expected"),
    [
        ("http://10.0.0.1/\\n", "http://10.0.0.1"),
        ("\\ufeff http://10.0.0.1 ", "http://10.0.0.1"),
        ("http://[fe80::1%25eth0]:80", "http://[fe80::1%eth0]:80"),
        ("http://[fe80::1%eth0]", "http://[fe80::1%eth0]"),
        ("http://[fe80::1%25]", "http://[fe80::1%25]"),
    ],
)
def test_a_url_is_read_as_http_clients_need_it(written: str, expected: str):
    assert read(changed("http://10.0.0.1", written)).shards[0].entries[0].url == expected


def test_a_url_with_a_line_end_inside_is_an_error():
    assert "is not a URL" in problems(changed("http://10.0.0.1", "http://10.0.0.1/a\\tb"))[0]


def top(table: str, line: str) -> str:
    return f"[{table}]\n{line}\n{SMALL}"


@pytest.mark.parametrize(
    ("table", "line", "error"),
    [
        ("heartbeat", 'period = "1"', '"1" is not a duration; write it like "500ms", "5s", "1h30m" or "30d"'),
        ("heartbeat", 'deadline = "5"', '"5" is not a duration'),  # and no error about the other times
        ("heartbeat", "period = 1", 'must be a duration such as "500ms", "5s" or "30d"'),
        ("heartbeat", 'period = ""', "is empty"),
        ("heartbeat", 'period = "0s"', "must be longer than 0s"),
        ("heartbeat", 'pause_allowance = "4.5s"', "must be at least 1s shorter than the deadline"),
        ("detection", 'page_budget = "0d"', "must be longer than 0s"),
        ("detection", "tolerated_loss = 0", "must be a number from 1e-06 to 0.05"),
        ("detection", "tolerated_loss = 0.06", "must be a number from 1e-06 to 0.05"),
        ("detection", "tolerated_loss = nan", "must be a number from 1e-06 to 0.05"),
        ("detection", "tolerated_loss = true", "must be a number from 1e-06 to 0.05"),
        ("metrics", 'listen = "localhost"', '"localhost" is not an address to listen on; write it like '),
        ("traces", "successes = 1.1", "must be a number from 0 to 1"),
        ("traces", 'endpoint = ""', "is empty"),
        ("traces", 'view = "http://jaeger"', "must be a URL with one `{trace_id}` in it"),
        ("traces", 'view = "http://jaeger/{trace_id}/{0}"', "must be a URL with one `{trace_id}` in it"),
    ],
)
def test_a_setting_outside_its_range_is_refused(table: str, line: str, error: str):
    (problem,) = problems(top(table, line))
    assert problem.startswith(f"line 2: {table}.{line.split(' ')[0]}: {error}")


def test_a_share_may_be_at_the_lower_end_of_its_range():
    assert read(top("traces", "successes = 0")).traces.successes == 0.0
    assert read(top("detection", "tolerated_loss = 1e-6")).detection.tolerated_loss == 1e-6


@pytest.mark.parametrize("count", [0, -1, CANARIES_MAX + 1])
def test_the_number_of_canaries_behind_a_load_balancer_is_limited(count: int):
    nodes = SMALL[SMALL.index("[shards.east.nodes]") :]
    text = changed(nodes, f'url = "http://a"\ncanaries = {count}\n')
    assert problems(text) == [f"line 9: shards.east.canaries: must be from 1 to {CANARIES_MAX}"]


def test_an_empty_table_is_an_error_with_its_name():
    text = SMALL[: SMALL.index("[shards.east.nodes]")] + "nodes = {}\n"
    assert problems(text) == ["line 8: shards.east.nodes: names no node"]
    assert "line 1: regions: is empty" in problems("regions = {}\n" + SMALL[SMALL.index("[shards") :])
    assert problems("") == ["shards: missing"]


def test_a_value_in_place_of_a_table_is_one_error():
    text = changed("[regions.east]", "[regions]\nwest = 7\n[regions.east]")
    assert problems(text) == ["line 2: regions.west: must be a table"]


def test_a_shard_that_its_own_region_does_not_watch_would_have_no_sender():
    text = changed(
        "[shards.east]",
        "[shards.west]\nregion = 'east'\napi_key = 'k'\nsecret_env = 'EAST_SECRET'\n"
        "nodes = { west-1 = 'http://a' }\n[shards.east]",
    )
    assert problems(text) == [
        "line 4: shards.west: its own region does not watch it, "
        "so no test client would send; add it to regions.east.watches"
    ]


def test_a_node_name_belongs_to_one_shard():
    text = SMALL.replace('["east"]', '["east", "west"]') + (
        "[shards.west]\nregion = 'east'\napi_key = 'k'\nsecret_env = 'EAST_SECRET'\n"
        "nodes = { east-1 = 'http://a' }\n"
    )
    assert problems(text) == [
        "line 15: shards.west.nodes.east-1: duplicate name: shard `east` has a node of this name"
    ]


def test_all_errors_are_reported_at_once_in_the_order_of_the_file():
    text = (
        SMALL.replace("watches", "watchs")
        .replace('api_key = "key"', "")
        .replace("http://10.0.0.1", "nowhere")
        .replace("{ east =", '{ mars = "http://a", moon =')
    )
    text = f'[heartbeat]\nperiod = "soon"\n{text}\n[nonsense]\n'
    places = [problem.split(": ")[1] for problem in problems(text)]
    assert places == [
        "heartbeat.period",
        "regions.east.watches",
        "regions.east.watchs",
        "shards.east.api_key",
        "shards.east.nodes.east-1",
        "shards.east.nodes.east-2.from.mars",
        "shards.east.nodes.east-2.from.moon",
        "nonsense",
    ]


# --- secrets ------------------------------------------------------------------------------------------------


def test_a_secret_comes_from_the_environment_or_a_file_without_its_white_space():
    assert read(SMALL).shard("east").secret.reveal() == "hunter2"
    text = changed('secret_env = "EAST_SECRET"', 'secret_file = "there"')
    assert (
        parse(text, {}, {"there": "hunter2\n"}.__getitem__, DRIVERS).shard("east").secret.reveal()
        == "hunter2"
    )


def test_a_variable_that_is_not_text_is_an_error():
    environ = {"EAST_SECRET": "hunter\udcff", "KEY": "\udcff"}
    assert problems(SMALL, environ) == [
        "line 6: shards.east.secret_env: the environment variable EAST_SECRET is not UTF-8"
    ]
    assert problems(changed('"key"', '"${KEY}"'), environ) == [
        "line 5: shards.east.api_key: the environment variable KEY is not UTF-8"
    ]


def test_a_command_that_issues_tokens_replaces_the_secret():
    text = changed('secret_env = "EAST_SECRET"', 'token_command = ["issue", "--user={user}"]')
    shard = read(text, {}).shard("east")
    assert (shard.token_command, shard.secret.reveal()) == (("issue", "--user={user}"), "")


def test_only_a_driver_with_tokens_has_a_command_that_issues_them():
    text = changed('secret_env = "EAST_SECRET"', 'token_command = ["issue", "--user={user}"]')
    for driver in (
        replace(CAPABILITIES, user_claim="sub", opaque_tokens=False),
        replace(CAPABILITIES, user_claim="", opaque_tokens=True),
    ):
        assert parse(text, {}, read_nothing, {"stream": driver}).shard("east").token_command
    without = replace(CAPABILITIES, user_claim="", opaque_tokens=False)
    with pytest.raises(ConfigError, match="token_command: unknown key"):
        parse(text, {}, read_nothing, {"stream": without})


@pytest.mark.parametrize(
    ("command", "problem"),
    [
        ("'issue {user}'", 'must be a list of texts: a program and its arguments, in brackets: ["a", "b"]'),
        ("[]", "is empty"),
        ("['issue']", "must have an argument with `{user}`, which stands for the user's id"),
        ("['{user}']", "must have an argument with `{user}`, which stands for the user's id"),
        ('["issue", "{user}\\u0000"]', "must not contain a null character"),
        (
            "['issue', '{user}']\nsecret_env = 'EAST_SECRET'",
            "give either the secret or the command, not both",
        ),
    ],
)
def test_an_unusable_token_command_is_reported(command: str, problem: str):
    text = changed('secret_env = "EAST_SECRET"', f"token_command = {command}")
    assert f"line 6: shards.east.token_command: {problem}" in problems(text)


def test_a_secret_appears_in_no_repr_and_no_text():
    config = read(SMALL)
    for shown in (repr(config), str(config), f"{config.shard('east').secret}", repr(Secret("hunter2"))):
        assert "hunter2" not in shown


@pytest.mark.parametrize(
    ("line", "error"),
    [
        (
            'secret = "hunter2"',
            (
                "line 6: shards.east.secret: a secret must not be in this file; "
                "use `secret_env` or `secret_file`"
            ),
        ),
        (
            'secret = "hunter2"\nsecret_env = "EAST_SECRET"',
            (
                "line 6: shards.east.secret: a secret must not be in this file; "
                "use `secret_env` or `secret_file`"
            ),
        ),
        (
            'secret_env = "hunter2"',
            (
                "line 6: shards.east.secret_env: must be the name of an environment variable, "
                "such as US_EAST_SECRET"
            ),
        ),
        ('secret_env = ""', "line 6: shards.east.secret_env: is empty"),
        (
            'secret_env = "WEST_SECRET"',
            "line 6: shards.east.secret_env: missing secret: the environment variable WEST_SECRET is not set",
        ),
        (
            'secret_file = "there"',
            "line 6: shards.east.secret_file: missing secret: cannot read there: No such file or directory",
        ),
        ("", "line 4: shards.east.secret: missing secret: give either `secret_env` or `secret_file`"),
        (
            'secret_env = "EAST_SECRET"\nsecret_file = "there"',
            "line 4: shards.east.secret: missing secret: give either `secret_env` or `secret_file`",
        ),
    ],
)
def test_a_missing_or_misplaced_secret_is_one_error_that_does_not_show_it(line: str, error: str):
    assert problems(changed('secret_env = "EAST_SECRET"', line)) == [error]
    assert "hunter2" not in error


def test_a_url_with_credentials_is_refused_without_showing_them():
    for url in ("http://user:hunter2@chat", "ftp://user:hunter2@chat", "user:hunter2@chat"):
        assert problems(changed("http://10.0.0.1", url)) == [
            "line 9: shards.east.nodes.east-1: a URL must not contain credentials"
        ]


@pytest.mark.parametrize(
    ("read_file", "why"),
    [
        (lambda path: " \n", "there is empty"),
        (lambda path: b"\xff".decode(), "cannot read there: it is not text"),
    ],
)
def test_a_secret_file_without_a_secret_is_refused(read_file, why: str):
    text = changed('secret_env = "EAST_SECRET"', 'secret_file = "there"')
    with pytest.raises(ConfigError, match=why):
        parse(text, {}, read_file, DRIVERS)


# --- anything -----------------------------------------------------------------------------------------------


@given(st.text(max_size=40), st.integers(0, len(SMALL)), st.integers(0, 60))
def test_any_text_is_parsed_or_raises_config_error(noise: str, start: int, length: int):
    with suppress(ConfigError):
        assert read(SMALL[:start] + noise + SMALL[start + length :]).shards


@pytest.mark.parametrize("each", ["0", "-1", "2.5", "true", '"5"'])
def test_the_sampling_interval_of_lookups_is_a_whole_number(each: str):
    assert read(f"[heartbeat]\naudit_each = 1\n{SMALL}").heartbeat.audit_each == 1
    (told,) = problems(f"[heartbeat]\naudit_each = {each}\n{SMALL}")
    assert "line 2: heartbeat.audit_each: must be a whole number from 1 on" in told


@pytest.mark.parametrize("table", ["heartbeat", "detection", "traces", "metrics", "journal", "agent"])
def test_an_unknown_key_is_an_error_in_every_table(table):
    assert problems(f"{SMALL}\n[{table}]\nodd = 1\n") == [f"line 13: {table}.odd: unknown key"]


# --- alerts -------------------------------------------------------------------------------------------------

KEY = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
TOLD = {
    **ENVIRON,
    "HOOK": KEY,
    "CHAT": "https://chat.example.com/services/hush/ ",
    "TOKEN": "hush",
    "PAGER": "0" * 32,
    "NEAR": "http://[fe80::1%25eth0]/ping/",
    "LINES": "hush\nhush",
}


def told(text: str) -> Alerts:
    return read(SMALL + text, TOLD).alerts


def mistakes(text: str) -> list[str]:
    """Return the errors in these lines, without line numbers, which would count from the start of the whole
    file.
    """
    found = problems(SMALL + text, TOLD)
    assert all(problem.startswith("line ") for problem in found)
    return [problem.partition(": ")[2] for problem in found]


def test_alertmanager_webhook_and_slack_destinations_are_read():
    alerts = told("""
[alerts]
runbook = "https://wiki.example.com/{kind}"
[alerts.oncall]
kind = "alertmanager"
urls = ["http://am-1:9093/", "http://am-2:9093"]
user = "canary"
token_env = "TOKEN"
[alerts.hook]
kind = "webhook"
url = "https://hook.example.com/in"
secret_env = "HOOK"
[alerts.chat]
kind = "slack"
url_env = "CHAT"
""")
    assert alerts.runbook == "https://wiki.example.com/{kind}"
    assert alerts.destinations == (
        Destination(
            "oncall",
            "alertmanager",
            (Secret("http://am-1:9093/"), Secret("http://am-2:9093")),
            Secret("hush"),
            "canary",
        ),
        Destination("hook", "webhook", (Secret("https://hook.example.com/in"),), Secret(KEY)),
        Destination("chat", "slack", (Secret("https://chat.example.com/services/hush/"),)),
    )
    assert "hush" not in repr(alerts)


def test_pagerduty_email_and_a_heartbeat_need_few_keys():
    pager, mail, ping = told("""
[alerts.pager]
kind = "pagerduty"
routing_key_env = "PAGER"
[alerts.mail]
kind = "email"
server = "smtp.example.com:465"
sender = "canary@example.com"
to = ["a@example.com", "b@example.com"]
[alerts.ping]
kind = "heartbeat"
url_env = "CHAT"
""").destinations
    assert pager.urls == (Secret("https://events.pagerduty.com/v2/enqueue"),)
    assert (pager.secret, pager.severity, pager.gets_tickets) == (Secret("0" * 32), "critical", False)
    assert (mail.server, mail.tls) == ("smtp.example.com:465", "tls")
    assert mail.to == ("a@example.com", "b@example.com")
    assert (ping.interval_s, ping.fail) == (60.0, "")


def test_each_key_of_a_destination_is_read():
    pager, mail, ping, manager = told("""
[alerts.pager]
kind = "pagerduty"
url = "https://events.eu.pagerduty.com/v2/enqueue/"
routing_key_env = "PAGER"
severity = "warning"
[alerts.mail]
kind = "email"
server = "smtp.example.com:587"
sender = "canary@example.com"
to = ["a@example.com"]
user = "me"
password_env = "TOKEN"
[alerts.ping]
kind = "heartbeat"
url_env = "NEAR"
interval = "1s"
fail = "/fail"
[alerts.manager]
kind = "alertmanager"
url = "http://a"
expires = "1d"
""").destinations
    assert pager.urls == (Secret("https://events.eu.pagerduty.com/v2/enqueue/"),)
    assert pager.severity == "warning"
    assert (mail.tls, mail.sender) == ("starttls", "canary@example.com")
    assert (mail.user, mail.secret) == ("me", Secret("hush"))
    assert ping == Destination(
        "ping", "heartbeat", (Secret("http://[fe80::1%eth0]/ping/"),), interval_s=1.0, fail="/fail"
    )
    assert manager.expires_s == 86400.0


def test_an_alert_expires_after_four_minutes_or_more():
    text = '[alerts.x]\nkind = "alertmanager"\nurl = "http://a"\n'
    for line, expires_s in (("", None), ('expires = "4m"\n', 240.0), ('expires = "5m"\n', 300.0)):
        (destination,) = told(text + line).destinations
        assert destination.expires_s == expires_s


MAIL = 'kind = "email"\nserver = "a:25"\nsender = "a@b.c"\nto = ["a@b.c"]\n'


@pytest.mark.parametrize(
    ("lines", "mistake"),
    [
        (
            'kind = "pagerduty"\nrouting_key_env = "TOKEN"',
            "alerts.x.routing_key_env: must be 32 letters and digits: the integration key",
        ),
        (
            'kind = "pagerduty"\nrouting_key_env = "PAGER"\nseverity = "page"',
            "alerts.x.severity: must be one of critical, error, warning, info",
        ),
        (
            MAIL.replace("a:25", "a"),
            'alerts.x.server: "a" is not an address; write it like "smtp.example.com:587"',
        ),
        (
            MAIL.replace("a:25", "a:99999"),
            'alerts.x.server: "a:99999" is not an address; write it like "smtp.example.com:587"',
        ),
        (MAIL.replace('["a@b.c"]', "[]"), "alerts.x.to: is empty"),
        (
            MAIL.replace('["a@b.c"]', '["On Call a@b.c"]'),
            'alerts.x.to: "On Call a@b.c" is not an address; write it like "oncall@example.com"',
        ),
        (MAIL + 'password_env = "TOKEN"', "alerts.x.user: missing: the password needs a user name"),
        (MAIL + 'user = "me"', "alerts.x.user: needs its password: give `password_env` or `password_file`"),
        (
            MAIL + 'user = "me"\npassword_env = "TOKEN"\ntls = "none"',
            "alerts.x.tls: must not be none with a `user`",
        ),
        (
            'kind = "heartbeat"\nurl = "http://a"\nfail = "fail"',
            'alerts.x.fail: must begin with a slash, such as "/fail"',
        ),
        (
            'kind = "heartbeat"\nurl = "http://a"\ninterval = "500ms"',
            "alerts.x.interval: must not be shorter than the period of heartbeats",
        ),
        (
            MAIL.replace('"a@b.c"\nto', '"a b@c"\nto'),
            'alerts.x.sender: "a b@c" is not an address; write it like "oncall@example.com"',
        ),
        ('kind = "pager"', "alerts.x.kind: must be one of alertmanager, webhook, slack"),
        ('url = "http://a"', "alerts.x.kind: missing"),
        (
            'kind = "alertmanager"',
            "alerts.x.url: missing: give `url`, or `url_env` or `url_file` where it is a secret",
        ),
        ('kind = "alertmanager"\nurls = []', "alerts.x.urls: is empty"),
        ('kind = "alertmanager"\nurl = "http://a"\nexpires = "3m"', "alerts.x.expires: must be at least 4m"),
        (
            'kind = "alertmanager"\nurls = ["http://a", "am:9093"]',
            'alerts.x.urls: "am:9093" is not a URL; write it like "https://chat.example.com"',
        ),
        ('kind = "alertmanager"\nurl = "http://a"\nurls = ["http://b"]', "alerts.x.url: unknown key"),
        (
            'kind = "alertmanager"\nurl = "http://a"\ntoken = "t"',
            "alerts.x.token: a secret must not be in this file; use `token_env` or `token_file`",
        ),
        (
            'kind = "alertmanager"\nurl = "http://a"\ntoken_env = "LINES"',
            "alerts.x.token_env: must be of ASCII letters and signs, on one line",
        ),
        (
            'kind = "alertmanager"\nurl = "http://a"\nuser = "me"',
            "alerts.x.user: needs its password: give `token_env` or `token_file`",
        ),
        (
            'kind = "webhook"\nurl = "http://a"',
            "alerts.x.secret: missing secret: give either `secret_env` or `secret_file`",
        ),
        (
            'kind = "webhook"\nurl = "http://a"\nsecret_env = "TOKEN"',
            (
                "alerts.x.secret_env: must be at least 24 bytes in base64; make one with: "
                'echo "whsec_$(openssl rand -base64 32)"'
            ),
        ),
        (
            'kind = "slack"\nurl = "https://chat.example.com/services/hush"',
            "alerts.x.url: a secret must not be in this file; use `url_env` or `url_file`",
        ),
        ('kind = "slack"\nurl_env = "TOKEN"', "alerts.x.url_env: its content is not a URL"),
        ('kind = "heartbeat"\nurl = "hook"', 'alerts.x.url: "hook" is not a URL; write it like'),
        ('kind = "slack"\nurl_env = "CHAT"\nuser = "me"', "alerts.x.user: unknown key"),
    ],
    ids=str,
)
def test_an_invalid_alert_destination_is_one_error_without_secrets(lines: str, mistake: str):
    (found,) = mistakes(f"[alerts.x]\n{lines}\n")
    assert found.startswith(mistake)
    assert "hush" not in found


def test_alertmanager_gets_the_operators_labels_but_keeps_those_of_canary():
    start = '[alerts.x]\nkind = "alertmanager"\nurl = "http://a"\n[alerts.x.labels]\n'
    (destination,) = told(start + 'team = "chat"\n').destinations
    assert destination.labels == {"team": "chat"}
    for name in ("alertname", "agent", "fleet", "kind", "severity", "shard"):
        (mistake,) = mistakes(f'{start}{name} = "x"\n')
        remedy = "choose its value with the key `severity`" if name == "severity" else "use another name"
        assert mistake == f"alerts.x.labels.{name}: canary sets this label itself; {remedy}"
    assert mistakes(start + 'severity = "info"\nmy-team = "chat"\n') == [
        "alerts.x.labels.severity: canary sets this label itself; choose its value with the key `severity`",
        (
            "alerts.x.labels.my-team: a label's name is made of letters, digits and `_`, "
            "and begins with no digit"
        ),
    ]


def test_a_webhook_has_at_most_two_signing_keys():
    text = SMALL + '[alerts.x]\nkind = "webhook"\nurl = "http://a"\nsecret_env = "HOOK"\n'
    (destination,) = read(text, {**TOLD, "HOOK": f"{KEY}\n{KEY}"}).alerts.destinations
    assert destination.secret.reveal() == f"{KEY}\n{KEY}"
    (problem,) = problems(text, {**TOLD, "HOOK": f"{KEY}\n{KEY[:-1]}"})
    assert "must be at least 24 bytes in base64" in problem
    (problem,) = problems(text, {**TOLD, "HOOK": f"{KEY}\n{KEY}\n{KEY}"})
    assert "must contain at most 2 keys, one on each line: the new and the old one" in problem


def test_a_runbook_must_be_a_url_and_a_destination_must_be_a_table():
    assert mistakes('[alerts]\nrunbook = "wiki"\noncall = "http://a"\n') == [
        'alerts.runbook: "wiki" is not a URL; write it like "https://chat.example.com"',
        "alerts.oncall: must be a table",
    ]
    assert mistakes('[alerts.On_Call]\nkind = "heartbeat"\nurl = "http://a"\n') == [
        "alerts.On_Call: a name is made of a-z, 0-9 and `-`"
    ]


def test_a_command_that_sends_no_alerts_needs_no_secrets_of_their_destinations():
    text = SMALL + '[alerts.chat]\nkind = "slack"\nurl_env = "NOT_SET"\n'
    assert parse(text, ENVIRON, read_nothing, DRIVERS, alerts=False).alerts == Alerts()
    (problem,) = problems(text)
    assert "the environment variable NOT_SET is not set" in problem


@pytest.mark.parametrize(
    "host", ["chat..example.test", ".example.test", f"{'a' * 64}.test", "chat example.test"]
)
def test_a_host_that_no_system_can_look_up_is_rejected(host: str):
    changed = SMALL.replace("http://10.0.0.1", f"http://{host}")
    assert problems(changed) == [
        f'line 9: shards.east.nodes.east-1: "http://{host}" is not a URL; write it like "https://chat.example.com"'
    ]
    control = f'[agent]\ncontrol = ["https://{host}"]\n{SMALL}'
    assert [problem.partition(" is not")[2] for problem in problems(control)] == [
        ' a valid address; write it like "https://example.com" or "tcp://10.0.0.1:53"'
    ]


def test_a_typographic_quote_is_named_as_the_cause():
    (problem,) = problems(SMALL.replace('"key"', "\u201ckey\u201d"))
    assert problem.startswith("line 5: not TOML")
    assert problem.endswith("; the line contains the character '\\u201c', write a plain \" or space")


def test_a_secret_is_read_without_the_mark_and_line_ends_that_editors_add():
    text = SMALL.replace('secret_env = "EAST_SECRET"', 'secret_file = "secret"')
    config = parse("\ufeff" + text, {}, lambda _: "\ufeffthe secret \r\n", DRIVERS)
    assert config.shard("east").secret.reveal() == "the secret"


@pytest.mark.parametrize(
    "encode", [json.dumps, msgspec.json.encode, msgspec.to_builtins, pickle.dumps, repr, str]
)
def test_no_library_writes_a_secret(encode):
    with suppress(TypeError):
        assert "hunter2" not in str(encode(Secret("hunter2")))


def test_secrets_are_equal_if_their_values_are():
    """Shards with the same proxy share one way to the network."""
    assert Secret("one") == Secret("one") != Secret("two")
    assert Secret("one") != "one"
    assert (str(Secret("one")), repr(Secret("one"))) == ("********", "Secret(********)")


def test_a_secret_follows_its_file_and_keeps_the_last_valid_value():
    content = ["old"]

    def read_file(path: str) -> str:
        if not content:
            raise FileNotFoundError(path)
        return content[0]

    text = SMALL.replace('secret_env = "EAST_SECRET"', 'secret_file = "secret"')
    secret = parse(text, {}, read_file, DRIVERS).shard("east").secret
    assert secret.reveal() == "old"
    content[0] = "\n"  # the file was truncated and is not yet written
    assert secret.reveal() == "old"
    content[0] = "new\n"
    assert secret.reveal() == "new"
    content.clear()
    assert secret.reveal() == "new"


def test_an_invalid_new_signing_key_does_not_replace_the_valid_one():
    keys = ["whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"]
    text = f'{SMALL}\n[alerts.x]\nkind = "webhook"\nurl = "http://a"\nsecret_file = "key"\n'
    (destination,) = parse(text, {"EAST_SECRET": "s"}, lambda _: keys[0], DRIVERS).alerts.destinations
    keys.insert(0, "too short")
    assert destination.secret.reveal() == keys[1]

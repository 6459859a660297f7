"""Values as people type them: each is read as meant, or gets the right spelling."""

import click
import pytest

from canary.cli.chat import capabilities
from canary.cli.options import parse_duration
from canary.config import Config, ConfigError, parse
from canary.config.hints import LIBRARIES, OTHER_NAMES
from canary.drivers.custom.framings import PRESETS
from canary.drivers.plugins import Drivers

SHARD = 'shards.chat.api_key = "key"\nshards.chat.secret_env = "SECRET"\nshards.chat.nodes.a = "http://a"'


def read(line: str) -> Config:
    return parse(f"{line}\n{SHARD}", {"SECRET": "secret"}, str, Drivers())


@pytest.mark.parametrize(("typed", "seconds"), [("6min", 360), ("90m", 5400), ("1H30M", 5400)])
def test_a_time_with_one_reading_has_no_warning(typed, seconds):
    config = read(f'journal.keep = "{typed}"')
    assert (config.journal.keep_s, config.warnings) == (seconds, ())


def test_heartbeats_may_be_kept_for_minutes():
    assert read('shards.chat.keep_heartbeats = "10m"').shards[0].keep_heartbeats_s == 600


def test_an_option_that_may_mean_months_is_refused():
    with pytest.raises(click.BadParameter, match='write "2min" or "60d"'):
        parse_duration(None, None, "2M")


@pytest.mark.parametrize("key", ["detection.tolerated_latency", "objectives.latency"])
def test_a_latency_above_the_deadline_loads_with_a_warning(key):
    (warning,) = read(f'{key} = "8s"').warnings
    assert warning.startswith(f"line 1: {key}: is above the deadline of 5s")
    assert read(f'{key} = "8s"\nshards.chat.deadline = "10s"').warnings == ()


@pytest.mark.parametrize(
    ("line", "hint"),
    [
        ('journal.keep = "6 months"', '"180d"'),
        ('journal.keep = "6m"', 'may mean minutes or months; write "6min" or "180d"'),
        ('shards.chat.keep_heartbeats = "1 M"', 'write "1min" or "30d"'),
        ('detection.page_budget = "2M"', 'write "2min" or "60d"'),
        ('journal.keep = "1y"', '"365d"'),
        ('journal.keep = "Forever"', '"3650d"'),
        ('shards.chat.keep_heartbeats = "forever"', "for no limit, write `false`"),
        ("shards.chat.keep_heartbeats = true", "not a switch"),
        ("traces.protocol = true", "one of http/protobuf, grpc"),
        ('traces.protocol = "gRPC"', "`grpc`"),
        ('traces.successes = "1%"', "0.01"),
        ('shards.chat.nodes.b = "ws://b/socket"', "with http://"),
        ('traces.endpoint = "wss://b"', "with https://"),
    ],
)
def test_a_wrong_value_is_one_error_with_the_right_one(line, hint):
    with pytest.raises(ConfigError) as raised:
        read(line)
    (problem,) = raised.value.problems
    assert hint in problem.text


@pytest.mark.parametrize(
    ("typed", "hint"),
    [
        ("Open WebUI", "`open-webui`"),
        ("Rocket.Chat", "`rocketchat`"),
        ("IRC", "`ergo`"),
        ("SocketIO", "`custom` with the preset `socket.io`"),
        ("zulip", "`custom`"),
    ],
)
def test_the_name_of_a_product_leads_to_its_driver_in_a_file_and_an_option(typed, hint):
    with pytest.raises(ConfigError, match=hint):
        read(f'shards.chat.driver = "{typed}"')
    with pytest.raises(ConfigError, match=hint):
        capabilities(typed)


def test_the_hints_name_what_exists():
    assert set(LIBRARIES) == PRESETS.keys() - {"json"}
    assert OTHER_NAMES.keys() <= set(Drivers())

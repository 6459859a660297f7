"""Settings that can only go wrong cause a warning, and similar ones that can work cause none."""

from random import Random

import pytest

from canary.cli.actions.pitfalls import pitfall_warnings, schedule_warnings, storage_warnings
from canary.config import parse
from canary.drivers.plugins import Drivers
from canary.plan import make_plan
from canary.usage import usage_of
from tests.support.proving import invoke

SHARD = '[shards.eu]\nurl = "{}"\napi_key = "k"\nsecret_env = "SECRET"\n'
ENVIRON = {"SECRET": "s" * 32}
PEERS = 'agent.peers = ["{}"]\nmetrics.listen = "{}"'
PROBES = 'probes = {{ url = "{}", listen = "{}" }}'


def warnings_of(settings: str, chat: str = "https://chat.example.com") -> list[str]:
    config = parse(f"{settings}\n{SHARD.format(chat)}", ENVIRON, lambda _: "", Drivers())
    return list(pitfall_warnings(make_plan(config, Random(0)), config.metrics.listen))


@pytest.mark.parametrize(
    ("settings", "words"),
    [
        (PEERS.format("http://eu:9464", "127.0.0.1:9464"), '[metrics] listen = ":9464"'),
        (PEERS.format("http://eu:9000", "[::1]:9000"), '[metrics] listen = ":9000"'),
        (PROBES.format("http://eu:9465", "localhost:9465"), '[probes] listen = ":9465"'),
        ('agent.control = ["https://example.com", "tcp://127.0.0.53:53"]', "names this machine"),
        ('agent.control = ["tcp://CHAT.example.com:443"]', "only the chat's own hosts"),
    ],
)
def test_a_setting_that_can_only_go_wrong_causes_one_warning(settings, words):
    (warning,) = warnings_of(settings)
    assert words in warning


@pytest.mark.parametrize(
    "settings",
    [
        "",
        PEERS.format("http://eu:9464", ":9464"),
        PEERS.format("http://127.0.0.2:9464", "127.0.0.1:9464"),
        PEERS.format("https://proxy/canary", "127.0.0.1:9464"),
        PROBES.format("https://proxy/hooks", "127.0.0.1:9465"),
        'agent.control = ["https://chat.example.com", "https://example.com"]',
    ],
)
def test_a_setting_that_can_work_causes_none(settings):
    assert warnings_of(settings) == []


def test_a_chat_on_this_machine_may_have_its_control_target_there():
    assert warnings_of('agent.control = ["tcp://127.0.0.1:1"]', "http://127.0.0.1:2") == []


@pytest.mark.parametrize("options", [(), ("--region", "eu")])
def test_a_run_warns_at_its_start(tmp_path, options):
    """A journal that is a folder ends the run before it connects."""
    (tmp_path / "regions.toml").write_text(
        'heartbeat.period = "2s"\nregions = { eu.watches = ["eu"], us.watches = ["eu"] }\n'
        'agent.peers = ["http://127.0.0.1:1", "http://127.0.0.1:2"]\n'
        'alerts.alive = { kind = "heartbeat", url = "http://127.0.0.1:1" }\n'
        + SHARD.format("http://127.0.0.1:1")
    )
    (tmp_path / "canary.sqlite").mkdir()
    done = invoke("run", "--for", "1m", *options, cwd=tmp_path, **ENVIRON)
    assert "No destination gets alerts about eu" in done.stderr
    assert ("Start it with --region" in done.stderr) == (not options)


def test_a_wrong_address_to_listen_on_stays_an_error_of_usage(tmp_path):
    peers = 'agent.peers = ["http://127.0.0.1:1"]\n'
    (tmp_path / "regions.toml").write_text(peers + SHARD.format("http://127.0.0.1:1"))
    done = invoke("run", "--listen", "nowhere", cwd=tmp_path, **ENVIRON)
    assert (done.code, "nowhere" in done.stderr) == (2, True)


STREAM = SHARD.format("https://chat.example.com")
KEEP = 'keep_heartbeats = "1d"\n'
DESCRIBED = """[shards.eu]
driver = "custom"
url = "https://chat.example.com"
connect.path = "/"
send.frame = { id = "{uuid}", text = "{text}" }
"""
DELETE = 'events.delete = { frame.delete = "{target}", arrives.deleted = "{target}" }\n'
TWO_REGIONS = """regions = { eu.watches = ["eu"], us.watches = ["eu"] }
agent.peers = ["http://eu:9464", "http://us:9464"]
alerts.pager = { kind = "alertmanager", url = "http://pager", min_regions = 2 }
"""
PAGE = """
regions.eu.watches = ["eu"]
[shards.eu]
driver = "browser"
region = "eu"
url = "https://chat.example.com"
box = "#message"
"""


def plan_of(text: str, *regions: str):
    return make_plan(parse(text, ENVIRON, lambda _: "", Drivers()), Random(0), regions)


@pytest.mark.parametrize(
    ("text", "words"),
    [
        (STREAM + "keep_heartbeats = false", "a month in eu. To delete old ones: remove `keep_heartbeats"),
        (STREAM, ""),
        (DESCRIBED + DELETE + 'history.get = "/messages"', ""),
        (DESCRIBED + 'history.get = "/messages"', "describe `events.delete`"),
        (DESCRIBED, ""),
        (PAGE, "give the room a retention policy"),
    ],
)
def test_a_file_that_fills_the_chat_causes_a_warning(text, words):
    plan = plan_of(text)
    assert [words in one for one in storage_warnings(plan.config, usage_of([plan]))] == [True] * bool(words)


@pytest.mark.parametrize(
    ("text", "regions", "for_s", "words"),
    [
        (TWO_REGIONS + STREAM, ["us"], 120, "alerts.pager.min_regions has no effect"),
        (TWO_REGIONS + STREAM, [], 120, ""),
        (STREAM + KEEP, [], 30, ""),
        (TWO_REGIONS + STREAM + KEEP, [], 30, "deleting begins after 60 s"),
        (TWO_REGIONS + STREAM + KEEP, [], 120, ""),
        (TWO_REGIONS + DESCRIBED + DELETE + KEEP, [], 120, "describe `old_messages`"),
    ],
)
def test_a_key_without_effect_in_a_scheduled_run_causes_a_warning(text, regions, for_s, words):
    warnings = schedule_warnings(plan_of(text, *regions), for_s)
    assert [words in one for one in warnings] == [True] * bool(words)

"""The plan that a command makes from the configuration file, and where `canary status` finds the agents."""

from functools import partial
from pathlib import Path
from random import Random

import pytest

from canary.cli.configuration import configured_agents, load_plan
from canary.loading.config_file import load_config
from canary.plan import make_plan, of_shards


@pytest.mark.parametrize(
    ("text", "urls"),
    [
        ('[metrics]\nlisten = ":9464"', ["http://127.0.0.1:9464"]),
        ('[metrics]\nlisten = "0.0.0.0:9464"', ["http://127.0.0.1:9464"]),
        ('[metrics]\nlisten = "[::1]:9464"', ["http://[::1]:9464"]),
        ('[metrics]\nlisten = "eu.example.com:9464"', ["http://eu.example.com:9464"]),
        (
            '[metrics]\nlisten = ":9464"\n[agent]\npeers = ["https://a", "https://b"]',
            ["https://a", "https://b"],
        ),
        ("", []),
    ],
)
def test_the_agents_are_the_configured_peers_or_else_the_one_that_listens_here(
    tmp_path: Path, text: str, urls: list[str]
):
    (tmp_path / "regions.toml").write_text(text)
    assert configured_agents(str(tmp_path / "regions.toml"))[0] == urls


FLEET = """\
[regions.eu]
watches = ["east", "west"]
instances = ["b"]
[regions.us]
watches = ["east", "west"]
instances = ["b"]
[shards.east]
region = "eu"
api_key = "key"
secret_file = "secret"
url = "http://127.0.0.1:1"
[shards.west]
region = "us"
api_key = "key"
secret_file = "secret"
url = "http://127.0.0.1:2"
[alerts.hook]
kind = "webhook"
url = "http://127.0.0.1:3"
secret_file = "%s"
"""


def test_a_command_uses_the_plan_that_its_options_ask_for(tmp_path: Path):
    """A path in the configuration is relative to its folder.

    Only some commands need the secrets of alert destinations.
    """
    path = tmp_path / "regions.toml"
    path.write_text(FLEET % "none")
    (tmp_path / "secret").write_text("whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw")
    only_east = partial(of_shards, shards=("east",))
    plan = load_plan(str(path), ("us",), 7, only_east, outsiders=False, instance="b")
    config = load_config(str(path))
    assert config.shard("west").secret.reveal().startswith("whsec_")
    assert plan == make_plan(only_east(config), Random(7), ("us",), outsiders=False, instance="b")
    with pytest.raises(SystemExit):
        load_plan(str(path), alerts=True)
    path.write_text(FLEET % "secret")
    assert len(load_plan(str(path), alerts=True).config.alerts.destinations) == 1


def test_a_configuration_that_cannot_be_read_is_one_line_with_the_remedy(tmp_path: Path, capsys):
    with pytest.raises(SystemExit) as ended:
        load_plan(str(tmp_path))
    remedy = "give another with --config, or create one: canary init"
    assert ended.value.code == 2
    assert capsys.readouterr().err == f"canary: {tmp_path}: cannot be read: Is a directory; {remedy}\n"

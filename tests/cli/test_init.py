"""`canary init` writes a valid configuration. `test_on_cluster.py` tries it on a running chat."""

import locale
import re
from functools import partial
from pathlib import Path
from random import Random

import pytest

from canary.cli.actions.init import connect
from canary.cli.chat import Chat, configuration_text, parse_chat
from canary.config import Secret
from canary.drivers.plugins import Drivers
from canary.plan import make_plan
from canary.recipes import RECIPES
from tests.drivers.centrifugo.server import Server
from tests.drivers.conftest import OddNetwork
from tests.drivers.matrixserver import Homeserver, InMemory
from tests.drivers.xmppserver import XmppServer
from tests.support.proving import ROOT, invoke


class ToHomeserver(InMemory):
    def for_shard(self, _):
        return self


@pytest.mark.parametrize("driver", ["matrix", "xmpp"])
async def test_the_test_connection_creates_the_users_of_a_check(driver, nursery):
    settings = {"domain": "canary.test"} if driver == "xmpp" else {}
    chat = Chat(("http://127.0.0.1:1",), driver, settings, secret_file="typed", secret=Secret("a password"))
    server = XmppServer(nursery) if driver == "xmpp" else Homeserver(secret="a password")
    network = server if driver == "xmpp" else ToHomeserver({"*": server})
    await connect(parse_chat(chat, configuration_text(chat), Path()), network)
    numbers = (1, 2, 3)
    assert server.passwords.keys() == {
        f"here-{place}-chat-door-{number}-check" for place in ("at", "outside") for number in numbers
    }


async def test_the_test_connection_to_centrifugo_subscribes_to_the_channels_of_a_check(nursery):
    chat = Chat(("http://127.0.0.1:1",), "centrifugo", secret_file="typed", secret=Secret("a secret" * 4))
    server, network = Server(), OddNetwork(nursery)
    network.websocket = server.serve
    await connect(parse_chat(chat, configuration_text(chat), Path()), network)
    assert {one["channel"] for one in server.asked("subscribe")} == {
        "canary:heartbeats-check",
        "canary:heartbeats-check-2",
    }


def test_environment_variables_replace_the_default_files(tmp_path):
    environ = {"CANARY_CONFIG": str(tmp_path / "c.toml"), "CANARY_JOURNAL": str(tmp_path / "j.sqlite")}
    assert f"{tmp_path}/c.toml: cannot be read" in invoke("check", **environ).stderr
    assert f"{tmp_path}/j.sqlite" in invoke("incidents", **environ).stderr
    assert "other.toml: cannot be read" in invoke("check", "--config", "other.toml", **environ).stderr


def test_letters_beyond_ascii_are_kept_in_a_locale_without_them(tmp_path, request):
    request.addfinalizer(partial(locale.setlocale, locale.LC_CTYPE, locale.setlocale(locale.LC_CTYPE)))
    locale.setlocale(locale.LC_CTYPE, "C")
    team = "team=käse".encode().decode("ascii", "surrogateescape")  # as Python reads an argument there
    words = ["http://127.0.0.1:1", "--set", team, "--api-key", "x", "--secret-env", "CHAT", "--offline"]
    assert invoke("init", *words, cwd=tmp_path, CHAT="secret").code == 0
    assert 'team = "käse"' in (tmp_path / "regions.toml").read_text(encoding="utf-8")


@pytest.mark.parametrize(
    "setting",
    ["allow_people=true", "test_login=false", "unnamed_nodes=true", "address_per_node=true", "min_nodes=2"],
)
def test_a_flag_or_count_of_the_shard_is_written_without_quotes(tmp_path, setting):
    words = ["http://localhost:1", "--set", setting, "--api-key", "x", "--secret-env", "CHAT"]
    assert invoke("init", *words, "--offline", cwd=tmp_path, CHAT="secret").code == 0
    assert setting.replace("=", " = ") in (tmp_path / "regions.toml").read_text()


@pytest.mark.parametrize("setting", ["channels=3", "users=12"])
def test_a_count_that_init_writes_itself_is_refused_by_name(tmp_path, setting):
    words = ["http://127.0.0.1:1", "--set", setting, "--api-key", "x", "--secret-env", "CHAT"]
    done = invoke("init", *words, "--offline", cwd=tmp_path, CHAT="secret")
    assert (done.code, f"--set {setting}: " in done.stderr) == (2, True)


def test_an_existing_file_is_not_changed(tmp_path):
    (tmp_path / "regions.toml").write_text("mine")
    done = invoke("init", "http://127.0.0.1:1", cwd=tmp_path)
    assert done.code == 2
    assert done.complaints == [
        "regions.toml exists already and is not changed; name a new file with --config, or delete it"
    ]
    assert (tmp_path / "regions.toml").read_text() == "mine"


@pytest.mark.parametrize(
    ("words", "complaint"),
    [
        (["init"], "give the URL of the chat"),
        (["init", "http://127.0.0.1:1"], "--api-key: missing"),
        (["init", "http://127.0.0.1:1"], "without --driver"),
        (["init", "http://127.0.0.1:1", "--driver", "xmpp", "--secret-env", "CHAT"], "--set domain: missing"),
        (
            ["init", "http://127.0.0.1:1", "--driver", "irc"],
            "there is no driver `irc`; there are browser, centrifugo, custom, ergo, matrix",
        ),
        (
            ["init", "http://127.0.0.1:1", "--secret-file", "none"],
            "cannot read none: No such file or directory",
        ),
        (["init", "--config", "none/regions.toml"], "cannot write none/regions.toml: no such directory"),
        (["check", "http://127.0.0.1:1", "mars"], "give either regions of the configuration, or URLs"),
        (
            ["check", "http://127.0.0.1:1", "--config", "x"],
            "--config and --shard cannot be combined with a URL",
        ),
        (["check", "--api-key", "x"], "need the URL of a chat"),
    ],
)
def test_without_a_terminal_nothing_is_asked_and_a_mistake_is_named(tmp_path, words, complaint):
    done = invoke(*words, cwd=tmp_path, CHAT="secret")
    assert done.code == 2
    assert complaint in done.stderr
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    "urls", [("https://chat.test",), ("a=https://a.test", "b=https://b.test")], ids=["one", "nodes"]
)
@pytest.mark.parametrize("driver", Drivers())
def test_the_configuration_is_valid_also_with_every_commented_key(monkeypatch, driver, urls):
    monkeypatch.setenv("SLACK_URL", "https://hooks.slack.test/x")
    needed = {option.name: 'a "${B}"' for option in Drivers()[driver].options if option.default is None}
    chat = Chat(urls, driver, needed, secret_file="typed", secret=Secret("secret"))
    text = configuration_text(chat)
    plan = make_plan(parse_chat(chat, text, ROOT), Random(0))
    assert all(factor >= 2 for factor in plan.speedups.values())
    assert driver in RECIPES or needed.items() <= plan.config.shards[0].options.items()
    everything = re.sub(r"^# (\[[a-z.]+\]|[a-z_]+ = .*)$", r"\1", text, flags=re.MULTILINE)
    config = parse_chat(chat, everything, Path())
    assert config.metrics.listen


@pytest.mark.parametrize("driver", ["centrifugo", "matrix"])
def test_the_file_has_the_settings_with_at_most_one_line_of_comment_each(tmp_path, driver):
    words = ["http://127.0.0.1:1", "--driver", driver, "--secret-env", "CHAT", "--offline"]
    assert invoke("init", *words, cwd=tmp_path, CHAT="secret" * 6).code == 0
    text = (tmp_path / "regions.toml").read_text().partition("# [alerts")[0]
    assert not re.search(r"^#.*\n#", text, re.MULTILINE), text
    assert len(text.splitlines()) < 40

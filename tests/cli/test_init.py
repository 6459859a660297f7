"""`canary init` writes a working configuration for a chat, and `canary check URL` needs none."""

import os
import re
import tomllib
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest

from canary.cli.actions.init import connect
from canary.cli.chat import Chat, configuration_text, parse_chat
from canary.config import Secret
from canary.drivers.plugins import Drivers
from canary.plan import make_plan
from tests.drivers.centrifugo.server import Server
from tests.drivers.conftest import OddNetwork
from tests.drivers.matrixserver import Homeserver, InMemory
from tests.drivers.xmppserver import XmppServer
from tests.outputs.collector import Collector
from tests.proving import ROOT, Cluster, canary, cluster_running, invoke, wait_until
from tests.terminal import terminal

NET = 200


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    place = tmp_path_factory.mktemp("init") / "cluster"
    with cluster_running(place, NET, "--regions", "us-east", "--nodes", 1) as cluster:
        yield cluster


@pytest.fixture
def chat(cluster: Cluster) -> list[str]:
    """Return the arguments that describe the cluster, except for its secret."""
    return [cluster.nodes("us-east")["us-east-1"]["url"], "--api-key", cluster.ready["api_key"]]


def test_three_commands_lead_to_a_verdict(cluster, chat, tmp_path):
    """The first command is `pip install`."""
    done = invoke(
        "init", *chat, "--secret-file", cluster.ready["secret_file"], cwd=tmp_path, secret=cluster.secret
    )
    assert done.code == 0, done.stderr
    assert "\n  canary check" in done.stdout
    assert done.stdout.splitlines()[-1].startswith("No alert destination is set yet")
    assert [path.name for path in tmp_path.iterdir()] == ["regions.toml"]
    shard = tomllib.loads((tmp_path / "regions.toml").read_text())["shards"]["chat"]
    assert set(shard["functions"]) == Drivers()["stream"].functions.keys() - {"webhook"}, done.stderr
    assert (shard["channels"], shard["keep_heartbeats"]) == (24, "1d")
    assert "\n  login: Stream has no login" in done.stderr
    done = invoke(
        "check", "--only", "edit,search", cwd=tmp_path, secret=cluster.secret
    )  # the README types the whole check
    assert done.code == 0, done.stderr
    assert "HEALTHY" in done.stdout
    assert "All checked functions work (2)." in " ".join(done.stdout.split())


@pytest.mark.parametrize("status", [200, 401])
def test_the_collector_is_written_only_if_it_accepts_traces(cluster, chat, tmp_path, status):
    words = [*chat, "--secret-file", cluster.ready["secret_file"], "--functions", "text"]
    with Collector(lambda spans: status) as collector:
        done = invoke("init", *words, "--otlp", collector.endpoint, cwd=tmp_path)
    written = [tomllib.loads(path.read_text())["traces"]["endpoint"] for path in tmp_path.iterdir()]
    assert (done.code, written) == ((0, [collector.endpoint]) if status == 200 else (2, []))


def test_a_check_of_an_address_needs_no_configuration(cluster, chat, tmp_path):
    done = invoke(
        "check",
        *chat,
        "--secret-env",
        "CHAT",
        "--json",
        cwd=tmp_path,
        CHAT=cluster.secret,
        secret=cluster.secret,
    )
    assert done.code == 0, done.stderr
    assert done.json["delivered"] == 2 * 9
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
def test_on_a_terminal_init_asks_for_what_is_missing_and_hides_the_secret(cluster, chat, tmp_path):
    path = tmp_path / "mine.toml"
    answers = [
        ("as clients use it", chat[0]),
        ("Driver", "stream"),
        ("(api_key)", chat[2]),
        ("Secret (not shown)", "a wrong secret that is long enough"),
        ("Try again?", ""),
        ("as clients use it", ""),
        ("Driver", ""),
        ("(api_key)", ""),
        ("Enter keeps the last one", cluster.secret),
        ("collector", ""),
    ]
    with terminal("init", "--config", path, "--functions", "text") as shown:
        read = 0
        for question, answer in answers:
            wait_until(lambda question=question, read=read: question in shown.text[read:])
            read = shown.text.index(question, read) + len(question)
            os.write(shown.master, f"{answer}\n".encode())
        assert shown.wait_ended() == 0, shown.text
    assert cluster.secret not in shown.text
    secret = tmp_path / "mine.secret"
    assert secret.stat().st_mode & 0o777 == 0o600
    assert secret.read_text().strip() == cluster.secret
    assert 'secret_file = "mine.secret"' in path.read_text()
    assert "functions = []" in path.read_text()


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


def test_a_wrong_secret_leaves_no_file(chat, tmp_path):
    done = invoke("init", *chat, "--secret-env", "CHAT", cwd=tmp_path, CHAT="x" * 40)
    assert done.code == 2
    assert "is not the one of this `api_key`" in done.complaints[1]
    assert done.complaints[-1] == "no configuration was written"
    assert list(tmp_path.iterdir()) == []


def test_environment_variables_replace_the_default_files(tmp_path):
    environ = {"CANARY_CONFIG": str(tmp_path / "c.toml"), "CANARY_JOURNAL": str(tmp_path / "j.sqlite")}
    assert f"{tmp_path}/c.toml: cannot be read" in invoke("check", **environ).stderr
    assert f"{tmp_path}/j.sqlite" in invoke("incidents", **environ).stderr
    assert "other.toml: cannot be read" in invoke("check", "--config", "other.toml", **environ).stderr


def test_letters_beyond_ascii_are_kept_in_a_locale_without_them(tmp_path):
    words = [
        "http://127.0.0.1:1",
        "--set",
        "team=käse",
        "--api-key",
        "x",
        "--secret-env",
        "CHAT",
        "--offline",
    ]
    environ = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0", "CHAT": "secret"}
    assert canary("init", *words, cwd=tmp_path, **environ).code == 0
    assert 'team = "käse"' in (tmp_path / "regions.toml").read_text(encoding="utf-8")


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
            "there is no driver `irc`; there are centrifugo, custom, matrix",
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
    needed = {option.name: 'a "${b}"' for option in Drivers()[driver].options if option.default is None}
    chat = Chat(urls, driver, needed, secret_file="typed", secret=Secret("secret"))
    text = configuration_text(chat)
    plan = make_plan(parse_chat(chat, text, ROOT), Random(0))
    assert all(factor >= 2 for factor in plan.speedups.values())
    assert needed.items() <= plan.config.shards[0].options.items()
    everything = re.sub(r"^# (\[[a-z.]+\]|[a-z_]+ = .*)$", r"\1", text, flags=re.MULTILINE)
    config = parse_chat(chat, everything, Path())
    assert config.agent.control
    assert config.metrics.listen

"""With a single server, `canary init` writes a file whose first check is healthy."""

import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.servers.centrifugo import AUDIENCE, ISSUER, Centrifugo
from tests.servers.synapse import installed_running
from tests.support.proving import canary
from tests.support.terminal import terminal

pytestmark = pytest.mark.servers

COMMAND_S = 300.0

Server = tuple[list[str], str]
"""The arguments of `canary init`, and the secret."""


class OneCentrifugo(Centrifugo):
    network = "127.0.28"
    names = ("n1",)


@pytest.fixture(params=["centrifugo", pytest.param("matrix", marks=pytest.mark.long)])
def server(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Server]:
    options = [f"--driver={request.param}", "--secret-env=CHAT_SECRET"]
    if request.param == "matrix":
        with installed_running(tmp_path / "server", f"{OneCentrifugo.network}.2") as synapse:
            yield [synapse.url, *options, f"--set=sessions={tmp_path / 'sessions'}"], synapse.secret
    else:
        with OneCentrifugo(tmp_path / "server") as chat:
            yield (
                [chat.urls["n1"], *options, f"--set=audience={AUDIENCE}", f"--set=issuer={ISSUER}"],
                chat.secret,
            )


def healthy_check(path: Path, secret: str) -> str:
    done = canary("check", "--config", path, within_s=COMMAND_S, secret=secret, CHAT_SECRET=secret)
    assert (done.code, done.stdout.startswith("HEALTHY")) == (0, True), done.stdout + done.stderr
    return " ".join(done.stdout.split())


def test_on_a_terminal_the_operator_declares_one_node(server: Server, tmp_path: Path):
    (words, secret), path = server, tmp_path / "regions.toml"
    with terminal("init", *words, "--config", path, CHAT_SECRET=secret) as shown:
        shown.answer("How many nodes", "1", COMMAND_S)
        shown.answer("collector", "")
        shown.answer("Where should alerts go", "")
        assert shown.wait_ended() == 0, shown.text
    assert tomllib.loads(path.read_text())["shards"]["chat"]["min_nodes"] == 1
    assert "between nodes is not shown" not in healthy_check(path, secret)


def test_after_a_script_the_check_states_what_is_not_shown(server: Server, tmp_path: Path):
    (words, secret), path = server, tmp_path / "regions.toml"
    done = canary("init", *words, "--config", path, within_s=COMMAND_S, secret=secret, CHAT_SECRET=secret)
    assert done.code == 0, done
    assert "between nodes is not shown" in healthy_check(path, secret)

"""The commands with which an operator begins, on a real Dendrite."""

import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.servers.dendrite import dendrite_running
from tests.servers.synapse import Installed
from tests.support.proving import canary

pytestmark = [pytest.mark.servers, pytest.mark.long, pytest.mark.alone]

COMMAND_S = 600.0


@pytest.fixture(scope="module")
def dendrite(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Installed]:
    with dendrite_running(tmp_path_factory.mktemp("matrix") / "dendrite") as dendrite:
        yield dendrite


def require_success(dendrite: Installed, place: Path, *words: str) -> str:
    done = canary(*words, cwd=place, within_s=COMMAND_S, secret=dendrite.secret, CHAT_SECRET=dendrite.secret)
    assert done.code == 0, done.stdout + done.stderr
    return done.stdout


def test_what_init_writes_passes_a_check_twice(dendrite: Installed, tmp_path: Path):
    require_success(
        dendrite, tmp_path, "init", dendrite.url, "--driver", "matrix", "--secret-env", "CHAT_SECRET"
    )
    (shard,) = tomllib.loads((tmp_path / "regions.toml").read_text())["shards"].values()
    assert {"delete", "attachment", "unread_count"} <= set(shard["functions"])
    assert {"search", "presence"}.isdisjoint(shard["functions"])  # off in a new installation
    for _ in range(2):
        require_success(dendrite, tmp_path, "check")


def test_the_driver_passes_all_its_checks(dendrite: Installed, tmp_path: Path):
    words = ("driver-check", dendrite.url, "--driver", "matrix", "--secret-env", "CHAT_SECRET")
    print(require_success(dendrite, tmp_path, *words).splitlines()[-1])

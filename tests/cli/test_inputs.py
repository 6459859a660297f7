"""No option that names an output may destroy an input."""

import os
from pathlib import Path

import pytest

from tests.journal.journals import written
from tests.outputs.records import closed, heartbeat
from tests.support.proving import invoke

CONFIG = """\
[metrics]
web_config_file = "web.yml"
[regions.r]
watches = ["s"]
[shards.s]
region = "r"
api_key = "k"
secret_file = "${KEYS:-keys}/secret"
url = "http://127.0.0.1:9"
"""
WRITERS = [
    ("report", "-o"),
    ("check", "--junit"),
    ("gate", "--candidate", "2", "--junit"),
    ("driver-check", "--config", "regions.toml", "--junit"),
    ("rehearse", "2020-12-09", "--json"),
]


@pytest.fixture
def place(tmp_path: Path) -> Path:
    (tmp_path / "keys").mkdir()
    for name, text in {
        "regions.toml": CONFIG,
        "other.toml": CONFIG,
        "keys/secret": "x",
        "keys/tls": "key",
        "web.yml": "tls_server_config: {key_file: keys/tls}",
    }.items():
        (tmp_path / name).write_text(text)
    written(tmp_path / "canary.sqlite", closed(heartbeat()))
    written(tmp_path / "eu.sqlite")
    (tmp_path / "soft").symlink_to("keys/secret")
    (tmp_path / "dangling").symlink_to("eu.sqlite-journal")
    (tmp_path / "hard").hardlink_to(tmp_path / "keys/secret")
    return tmp_path


def contents(place: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in place.rglob("*") if path.is_file()}


@pytest.mark.parametrize("words", WRITERS, ids=lambda words: words[0])
def test_no_command_writes_its_result_over_an_input(place, words):
    before = contents(place)
    for target in (
        *("canary.sqlite", "canary.sqlite-wal", "canary.sqlite.sent", "eu.sqlite", "eu.sqlite-shm"),
        *("regions.toml", "other.toml", "keys/../keys/secret", "web.yml", "keys/tls"),
        *("soft", "hard", "dangling"),
    ):
        done = invoke(*words, target, cwd=place)
        assert done.code == 2
        assert f" {target} would overwrite " in done.stderr
    assert contents(place) == before


@pytest.mark.parametrize(
    ("words", "what"),
    [
        ("run --journal keys/secret", "the file that `secret_file` of regions.toml names"),
        ("run --journal eu.sqlite-wal", "a part of the journal"),
        ("run --config new.sent --journal new", "the configuration new.sent"),
        ("check --config new-wal --journal new", "the configuration new-wal"),
        ("check --journal new --junit ./new", "the journal new"),
        ("check http://127.0.0.1:9 --secret-file key --junit key", "the secret key"),
        ("rehearse mine.toml --json mine.toml", "the scenario mine.toml"),
    ],
)
def test_the_files_of_one_command_must_differ(place, words, what):
    done = invoke(*words.split(), cwd=place)
    assert done.code == 2
    assert f"would overwrite {what}" in done.stderr


def test_an_earlier_result_is_replaced_and_a_device_is_written(place):
    (place / "report.html").write_text("old")
    assert invoke("report", cwd=place).code == 0
    assert "<html" in (place / "report.html").read_text()
    assert invoke("report", "-o", os.devnull, cwd=place).code == 0

"""Every example in `--help` runs as printed, in a folder that has the files, shards and incidents that the
examples name.

A command that would connect to something is stopped when it starts its event loop: it has then accepted its
arguments.
"""

import io
import re
import shlex
import shutil
import time
from collections.abc import Iterator
from pathlib import Path

import click
import pytest
import trio
from click.testing import CliRunner
from msgspec.structs import replace

from canary.cli import cli
from canary.events import Change, Closed, IncidentChanged
from canary.journal import open_journal
from canary.journal.maintenance import agent_notes
from tests.cli.virtual_time import SleeplessTime
from tests.outputs.records import WALL_OFFSET_S, failed, heartbeat
from tests.outputs.report.outages import outage

pytestmark = pytest.mark.usefixtures("rough_promises")

SHARDS = ("us-east", "eu", "eu-1", "eu-2")
SECRET = "s" * 32
CONFIG = f"""\
[metrics]
listen = "127.0.0.1:0"
[alerts.oncall]
kind = "alertmanager"
url = "http://127.0.0.1:9"
[regions.singapore]
watches = {list(SHARDS)}
instances = ["b"]
""" + "".join(
    f'[shards.{name}]\nregion = "singapore"\napi_key = "k"\nsecret_file = "key"\n'
    f'nodes = {{ {name}-a = "http://127.0.0.1:9", {name}-b = "http://127.0.0.2:9" }}\n'
    for name in SHARDS
)


class Connecting(BaseException):
    """The command has started its event loop."""


class Keyboard(io.BytesIO):
    def isatty(self) -> bool:
        return True


def examples(command: click.Command) -> Iterator[str]:
    for block in re.findall(r"\x08\n(.*?)(?:\n\s*\n|\Z)", command.help or "", re.DOTALL):
        # An explanation follows two spaces, and a redirection is the shell's business.
        yield from re.findall(r"(?:^|\| |&& ) *(canary .*?)(?:  | > |$)", block, re.MULTILINE)
    for child in getattr(command, "commands", {}).values():
        yield from examples(child)


@pytest.fixture
def place(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    def connect(*_: object) -> None:
        raise Connecting

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(trio, "run", connect)
    monkeypatch.setattr("webbrowser.open", lambda _: True)
    monkeypatch.setattr("canary.cli.actions.maintenance.time", SleeplessTime())
    for name in ("SECRET", "STREAM_SECRET", "SYNAPSE_SECRET"):
        monkeypatch.setenv(name, SECRET)
    (tmp_path / "key").write_text(SECRET)
    return tmp_path


@pytest.fixture(scope="module")
def journals(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a folder with the journals that the examples name."""
    place = tmp_path_factory.mktemp("journals")
    events = [
        replace(one, incident=replace(one.incident, id="20201209T113006Z"))
        if isinstance(one, IncidentChanged)
        else one
        for one in outage()
        if not isinstance(one, Closed) or one.heartbeat.seq % 10 == 0
    ]
    recent = heartbeat(999, time.time() - WALL_OFFSET_S - 60)
    events.append(failed(replace(recent, id="5f2c.us-east-at-us-east-1.42")))
    for name in ("canary", "eu", "us"):
        with open_journal(
            place / f"{name}.sqlite", "test", WALL_OFFSET_S, notes=agent_notes([], SHARDS)
        ) as journal:
            journal.append(events)
    still_open = [one for one in events if isinstance(one, IncidentChanged) and one.change is Change.OPENED]
    with open_journal(place / "open.sqlite", "test", WALL_OFFSET_S) as journal:
        journal.append(still_open)
    return place


def test_every_command_has_an_example():
    assert {example.split()[1] for example in examples(cli)} == cli.commands.keys()


@pytest.mark.parametrize("example", dict.fromkeys(examples(cli)))
def test_an_example_runs_as_printed(place, journals, example):
    words, typed = shlex.split(example)[1:], SECRET
    if words[0] in ("incidents", "report", "trace", "maintenance"):
        shutil.copytree(journals, place, dirs_exist_ok=True)
    if words[0] == "ack":
        shutil.copy(journals / "open.sqlite", place / "canary.sqlite")
    if words[0] != "init":
        for name in ("regions", "mine", "ours"):
            (place / f"{name}.toml").write_text(CONFIG)
    elif len(words) == 1:  # it asks on a terminal
        typed = Keyboard(f"http://127.0.0.1:9\nstream\nkey\n{SECRET}\n".encode())
    try:
        done = CliRunner().invoke(cli, words, typed, catch_exceptions=False)
    except Connecting:
        return
    assert done.exit_code == 0, done.output

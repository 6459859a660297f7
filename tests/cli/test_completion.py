"""Tests the completion scripts in the real shells. `make tools-e2e` installs fish and zsh."""

import os
import select
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import click
import pytest
from msgspec.structs import replace

from canary.cli.completion import completion, incident_ids
from canary.events import Change, IncidentChanged, trace_id
from canary.journal import open_journal
from tests.outputs.records import WALL_OFFSET_S, incident
from tests.support.proving import CANARY, HANG_S, ROOT, invoke
from tests.support.terminal import start_in_terminal

BASH = """\
source "{script}"
COMP_WORDS=({words}); COMP_CWORD=$(( ${{#COMP_WORDS[@]}} - 1 ))
compopt() {{ :; }}   # the real one fails outside of an edited command line
_canary_completion canary
printf '%s\\n' "${{COMPREPLY[@]}}"
"""


@pytest.fixture(scope="module")
def scripts() -> dict[str, str]:
    return {shell: invoke("completion", shell).stdout for shell in ("bash", "zsh", "fish")}


@pytest.fixture
def place(tmp_path: Path, scripts: dict[str, str]) -> Path:
    """Return a folder with a configuration of two regions and the completion scripts."""
    (tmp_path / "regions.toml").write_text((ROOT / "regions.toml").read_text())
    (tmp_path / "other.toml").write_text("[shards.mars]\n[regions.phobos]\n")
    for shell, script in scripts.items():
        (tmp_path / f"script.{shell}").write_text(script)
    return tmp_path


def run(place: Path, *command: str) -> str:
    environ = os.environ | {"PATH": f"{CANARY.parent}:{os.environ['PATH']}"}
    done = subprocess.run(command, capture_output=True, text=True, cwd=place, env=environ, timeout=HANG_S)
    assert done.stderr == ""
    return done.stdout


def in_bash(place: Path, line: str) -> list[str]:
    words = " ".join(f"'{word}'" for word in line.split(" "))
    return run(place, "bash", "-c", BASH.format(script=place / "script.bash", words=words)).split()


def in_fish(place: Path, line: str) -> list[str]:
    script = f'source "{place}/script.fish"; complete -C "{line}"'
    return [
        found.partition("\t")[0] for found in run(place, "fish", "--no-config", "-c", script).splitlines()
    ]


def in_process(place: Path, line: str) -> list[str]:
    asked = {"_CANARY_COMPLETE": "bash_complete", "COMP_WORDS": line, "COMP_CWORD": str(line.count(" "))}
    return [one.removeprefix("plain,") for one in invoke(cwd=place, **asked).stdout.split()]


FISH = pytest.param(in_fish, marks=pytest.mark.e2e)


@pytest.mark.parametrize(
    ("line", "offered"),
    [
        ("canary che", {"check"}),
        ("canary check --sh", {"--shard"}),
        ("canary check --shard ", {"us-east", "singapore"}),
        ("canary check sing", {"singapore"}),
        ("canary check --config other.toml --shard ", {"mars"}),
        ("canary check --config other.toml ", {"phobos"}),
        ("canary check --config nowhere.toml --shard ", set()),
        ("canary run --region us", {"us-east"}),
        ("canary gate --shard s", {"singapore"}),
        (
            "canary rehearse 2020-12-09-g",
            {f"2020-12-09-{rest}" for rest in ("gated", "gated-good-build", "good-build")},
        ),
        ("canary rehearse --only local-f", {"local-fanout", "local-fanout-everywhere"}),
        ("canary driver-check --only deli", {"delivery"}),
        ("canary completion ", {"bash", "zsh", "fish"}),
    ],
)
def test_the_tab_key_completes_a_word(place, line, offered):
    assert set(in_process(place, line)) == offered


@pytest.mark.parametrize("complete", [in_bash, FISH])
def test_a_shell_passes_the_whole_line(complete: Callable[[Path, str], list[str]], place):
    assert complete(place, "canary check --config other.toml --shard ") == ["mars"]
    assert complete(place, "canary check --config nowhere.toml --shard ") == []


@pytest.mark.parametrize("complete", [in_process, FISH])
def test_the_tab_key_completes_the_example_heartbeats_of_incidents_and_their_trace_ids(complete, place):
    opened = incident()
    with open_journal(place / "canary.sqlite", "test", WALL_OFFSET_S) as journal:
        journal.append([IncidentChanged(opened, Change.OPENED, "", 100.0)])
    example = opened.examples[0]
    assert set(complete(place, "canary trace ")) == set(opened.examples)
    trace = trace_id(example)
    assert complete(place, f"canary trace {trace[:8]}") == [trace]


@pytest.mark.e2e
def test_the_tab_key_completes_in_an_interactive_zsh(place):
    """The test uses a terminal, because zsh completes nothing without one."""
    shell = place / "zdot"
    shell.mkdir()
    (shell / "_canary").write_text((place / "script.zsh").read_text())
    (shell / ".zshrc").write_text(f"fpath+={shell}\nautoload -U compinit; compinit -u\nPS1='ready> '\n")
    environ = os.environ | {
        "ZDOTDIR": str(shell),
        "PATH": f"{CANARY.parent}:{os.environ['PATH']}",
        "TERM": "dumb",
    }
    pid, master = start_in_terminal(["zsh", "-i"], place, environ)
    try:
        read_until(master, "ready> ")
        os.write(master, b"canary check --shard sing\t")
        read_until(master, "singapore ")
    finally:
        os.close(master)
        os.waitpid(pid, 0)


def read_until(master: int, wanted: str, within_s: float = HANG_S) -> None:
    seen, give_up_at = "", time.monotonic() + within_s
    while wanted not in seen:
        ready, _, _ = select.select([master], [], [], max(0.0, give_up_at - time.monotonic()))
        assert ready, seen
        seen += os.read(master, 4096).decode(errors="replace")


def test_an_unknown_shell_is_an_error_that_lists_the_supported_ones():
    done = invoke("completion", "csh")
    assert done.code == 2
    assert "'csh' is not one of 'bash', 'zsh', 'fish'" in done.stderr


def test_the_newest_incident_of_all_journals_is_offered_first(tmp_path):
    journals = {"one.sqlite": {"i1": 100.0, "i3": 300.0}, "two.sqlite": {"i2": 200.0}}
    for file, incidents in journals.items():
        with open_journal(tmp_path / file, "test", WALL_OFFSET_S) as journal:
            for name, at in incidents.items():
                opened = replace(
                    incident(name=name), onset_wall=WALL_OFFSET_S + at, opened_wall=WALL_OFFSET_S + at
                )
                journal.append([IncidentChanged(opened, Change.OPENED, "", at)])
    context = click.Context(completion)
    context.params["journals"] = [tmp_path / file for file in ("one.sqlite", "gone.sqlite", "two.sqlite")]
    assert [item.value for item in incident_ids(context, click.Argument(["id"]), "i")] == ["i3", "i2", "i1"]

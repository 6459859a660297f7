"""`canary --help` and completion list the commands without importing them."""

import os
import re
import subprocess
import sys
from importlib import import_module
from inspect import signature

import click
import pytest
from click.testing import CliRunner

from canary.cli import COMMANDS, cli
from canary.journal import follow
from tests.support.proving import ROOT

COMPLETE = {"_CANARY_COMPLETE": "bash_complete"}
SLOW = {
    "trio",
    "rich",
    "httpx",
    "msgspec",
    "opentelemetry",
    "asyncio",
    "importlib.resources",
    "importlib.metadata",
}
AGENT = {"canary.agent", "canary.fleet", "canary.rehearsal", "canary.conformance", "opentelemetry", "jinja2"}


PRINTS_MODULES = """
import contextlib, shlex, sys
from canary.cli import main
for command in sys.argv[1:]:
    sys.argv = shlex.split(command)
    with contextlib.suppress(SystemExit):
        main()
    print("modules:", *sys.modules, file=sys.stderr)
"""
"""A program that runs each argument as a command, and then prints the modules that are imported so far."""


@pytest.mark.parametrize(
    ("environ", "unneeded"),
    [
        (COMPLETE | {"COMP_WORDS": "canary check --shard ", "COMP_CWORD": "3"}, {"canary": SLOW}),
        (
            {},
            {
                "canary --help": SLOW,
                "canary --version": SLOW,
                "canary check --help": SLOW,
                "canary incidents --journal /nowhere": AGENT | {"trio", "httpx", "canary.drivers"},
            },
        ),
        (
            {},
            {
                "canary config --config /nowhere": AGENT | {"canary.journal"},
                "canary check --config /nowhere": {"canary.rehearsal", "canary.conformance", "jinja2"},
            },
        ),
    ],
    ids=["completion", "help, incidents", "config, check"],
)
def test_a_command_imports_only_what_it_needs(environ, unneeded):
    command = [sys.executable, "-c", PRINTS_MODULES, *unneeded]
    done = subprocess.run(command, capture_output=True, text=True, cwd=ROOT, env=os.environ | environ)
    loaded = [set(line.split()) for line in done.stderr.splitlines() if line.startswith("modules:")]
    for modules, (words, forbidden) in zip(loaded, unneeded.items(), strict=True):
        assert not modules & forbidden, words
    assert not environ or "click.shell_completion" in loaded[0]


@pytest.mark.parametrize("name", sorted(COMMANDS.keys() - {"completion"}))
def test_the_arguments_and_options_of_a_command_are_those_of_its_action(name):
    actions = import_module(f"canary.cli.actions.{name.replace('-', '_')}")
    for command in getattr(cli.commands[name], "commands", {name: cli.commands[name]}).values():
        declared = {parameter.name for parameter in command.params if parameter.expose_value}
        taken = set(signature(getattr(actions, command.callback.__name__)).parameters)
        own = declared & signature(command.callback).parameters.keys()  # such as one that chooses the action
        assert taken | own == declared


def test_an_unknown_command_is_an_error_with_a_suggestion():
    result = CliRunner().invoke(cli, ["chekc"])
    assert result.exit_code == 2
    assert "No such command 'chekc'. Did you mean 'check'?" in result.output


def test_a_command_can_be_added_as_to_any_group():
    group = type(cli)({})
    group.add_command(click.Command("own", help="Do something."))
    assert list(group.commands) == ["own"]
    assert CliRunner().invoke(group, ["own"]).exit_code == 0


LOST = "from canary.cli.group import *\nwith exit_if_output_is_lost():\n    print(1)\n    sys.exit({})"


@pytest.mark.parametrize(
    ("words", "code"),
    [
        (["-m", "canary", "config", "--example"], 3),
        (["-m", "canary", "--help"], 3),
        (["-c", LOST.format(0)], 0),
        (["-c", LOST.format(1)], 1),
    ],
)
def test_a_command_whose_output_is_lost_does_not_report_a_failure_of_the_chat(words, code):
    with open("/dev/full", "w") as full:
        command, environ = [sys.executable, *words], os.environ | {"PYTHONUNBUFFERED": ""}
        done = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, text=True, cwd=ROOT, env=environ)
    problem = "canary: cannot write to standard output: No space left on device\n"
    assert (done.returncode, done.stderr) == (code, problem)


@pytest.fixture
def config(tmp_path):
    path = tmp_path / "regions.toml"
    shard = 'region = "r"\nurl = "http://127.0.0.1:9"\napi_key = "k"\nsecret_env = "HOME"'
    path.write_text(f'[regions.r]\nwatches = ["s"]\n[shards.s]\n{shard}\n')
    return path


@pytest.mark.slow
def test_a_table_for_a_reader_that_has_ended_is_no_failure_of_the_chat(config):
    reading, writing = os.pipe()
    os.close(reading)
    command = [sys.executable, "-m", "canary", "config", "--config", config]
    done = subprocess.run(command, stdout=writing, stderr=subprocess.PIPE, text=True, cwd=ROOT)
    os.close(writing)
    assert (done.returncode, done.stderr) == (3, "")


@pytest.mark.slow
def test_an_agent_runs_with_all_standard_streams_closed(config, tmp_path):
    run = f"-m canary run --for 1s --config {config} --journal {tmp_path / 'j.sqlite'}"
    done = subprocess.run(["sh", "-c", f"exec {sys.executable} {run} <&- >&- 2>&-"], cwd=ROOT)
    assert done.returncode == 3  # no chat answers there
    with follow(tmp_path / "j.sqlite") as journal:
        assert journal.last_heartbeat() == 0


def test_the_help_lists_each_command_once_and_those_for_the_start_first():
    _, listing = CliRunner().invoke(cli, ["--help"]).output.split("Get started:")
    names = re.findall(r"^  ([\w-]+)  ", listing, re.MULTILINE)
    assert names[:4] == ["demo", "init", "check", "run"]
    assert sorted(names) == sorted(COMMANDS)

"""Implements `canary check --trial`.

It runs the trial of `canary init` on a configuration file, and prints the lines that it lacks.
"""

import logging
import os
import tomllib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click
import trio

from canary.api.spot_check import plan_check
from canary.capabilities import Draft, DraftKey
from canary.cli.chat import toml_value
from canary.cli.console import say
from canary.config import Shard, parse
from canary.config.table import key_lines
from canary.drivers.network import Sockets
from canary.drivers.plugins import Drivers
from canary.events import Canary
from canary.loading.config_file import read_config_text
from canary.loading.encoding import file_reader
from canary.plan import Plan

FRAMES = logging.getLogger("canary.frames")


@contextmanager
def detailed_errors() -> Iterator[None]:
    """Let the errors of a described chat state what was sent and expected, during a `with` block."""
    FRAMES.setLevel(logging.INFO)
    try:
        yield
    finally:
        FRAMES.setLevel(logging.NOTSET)


def try_descriptions(plan: Plan, path: Path, regions: tuple[str, ...]) -> bool:
    """Try each described shard of a plan, print what its description lacks, and return True if nothing.

    Raises DriverError if no message passes, and click.UsageError if no shard is described.
    """
    shards = [plan.config.shard(load.shard) for load in plan.loads]
    described = [shard for shard in shards if shard.driver.guide and shard.driver.guide.complete]
    if not described:
        raise click.UsageError("--trial applies only to a chat that the configuration describes")
    text, is_complete = read_config_text(path).removeprefix("\ufeff"), True
    for shard in described:
        say(f"Trying the description of {shard.name} ...")
        draft = _tried(shard, text, path.parent, regions)
        lines = list(lines_to_add(text, shard.name, draft.keys))
        lines += [f"# On {shard.name}, {gap}." for gap in draft.gaps]
        is_accepted = shard.unnamed_nodes and not draft.nodes
        is_complete = is_complete and not draft.keys and (is_accepted or not draft.gaps)
        click.echo("\n".join(lines) or f"The description of {shard.name} lacks nothing.")
    return is_complete


def _tried(shard: Shard, text: str, folder: Path, regions: tuple[str, ...]) -> Draft:
    """Return a draft with the keys that the shard lacks."""

    def read(draft: Draft) -> tuple[Shard, Sequence[Canary]]:
        changed = with_keys(text, shard.name, draft.keys)
        config = parse(changed, os.environ, file_reader(folder), Drivers(), False, str(folder.absolute()))
        plan = plan_check(config, regions, (shard.name,), ())
        return plan.config.shard(shard.name), plan.canaries

    guide, nothing = shard.driver.guide, Draft([], needs_secret=False)
    assert guide is not None
    assert guide.complete is not None
    return trio.run(guide.complete, nothing, read, Sockets(shard=shard), lambda found: say(f"  {found}"))


def with_keys(text: str, shard: str, keys: Sequence[DraftKey]) -> str:
    """Return a configuration with these keys of a shard.

    In a list of steps, a key belongs to the last one.
    """
    document = tomllib.loads(text)
    document.pop("maintenance", None)  # it may have TOML's dates, and a trial does not need it
    for key in keys:
        *tables, name = key.name.split(".")
        table = document["shards"][shard]
        for part in tables:
            table = table.setdefault(part, {})
            table = table[-1] if isinstance(table, list) else table
        table[name] = key.value
    lines = "\n".join(f"{name} = {toml_value(value)}" for name, value in document.items())
    return lines.replace("$${", "${")  # `toml_value` has escaped the file's variables


def lines_to_add(text: str, shard: str, keys: Sequence[DraftKey]) -> Iterator[str]:
    """Yield each key as a line of TOML, after a comment with its reason and its place in a configuration."""
    lines, numbers = text.splitlines(), key_lines(text)
    for key in keys:
        table, _, name = key.name.rpartition(".")
        number = numbers.get(f"shards.{shard}.{table}")
        line = lines[number - 1].strip() if number else ""
        own_number = numbers.get(f"shards.{shard}.{key.name}")
        written = lines[own_number - 1].partition("=")[0].strip() if own_number else ""
        if written.rpartition(".")[2] == name:
            place, name = f"in place of line {own_number}", written
        elif isinstance(_value_at(tomllib.loads(text)["shards"][shard], table), list):
            place = f"in the last step of `{table}`"
        elif line.startswith("["):
            place = f"below [shards.{shard}.{table}]"
        elif line.partition("=")[0].strip() == table != "":
            place = f"inside the braces of `{table}`, line {number}"
        else:
            place, name = f"below [shards.{shard}]", key.name
        yield f"# {key.means} Write {place}:"
        yield f"{name} = {toml_value(key.value)}"


def _value_at(table: Any, path: str) -> Any:
    for part in path.split("."):
        table = table.get(part, {})
    return table

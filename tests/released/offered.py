"""Lists what this version offers to programs, one on each line: `python -m tests.released.offered`.

    canary.wire.heartbeat_id epoch sender seq    a class or function, with its arguments
    canary.drivers.Driver.prepare self canaries  a method; an attribute or constant has no arguments
    $ canary check --journal --json              a command with its arguments and options
    key shards.NAME.url                          a key of regions.toml
    metric canary_heartbeats_total               a metric, as Prometheus has it
    attribute canary.verdict                     a span attribute

The Python names are those of `docs/reference/python.md`. `interface.txt` is the list of the last release.
"""

import inspect
from collections.abc import Iterator
from enum import EnumType
from importlib import import_module
from typing import Any, NewType

import click

import cluster.__main__
from canary.cli import cli
from tools import python_interface


def offered() -> Iterator[str]:
    for module, name in python_interface.names():
        yield from _thing(module, name)
    yield from _commands("canary", cli)
    yield from _commands("cluster", cluster.__main__.main)
    yield from _names()


def parameters(thing: Any) -> dict[str, inspect.Parameter]:
    """Return the parameters of a callable by name.

    Empty if it is no callable, or if Python has no signature for it.
    """
    if isinstance(thing, EnumType | NewType):
        return {}  # its signature belongs to Python, and differs between versions
    try:
        return dict(inspect.signature(thing).parameters)
    except TypeError, ValueError:
        return {}


def _thing(module: str, name: str) -> Iterator[str]:
    value = getattr(import_module(module), name)
    yield " ".join([f"{module}.{name}", *parameters(value)])
    for member in vars(value) if inspect.isclass(value) else ():
        if not member.startswith("_"):
            yield " ".join([f"{module}.{name}.{member}", *parameters(getattr(value, member))])


def _commands(path: str, command: click.Command) -> Iterator[str]:
    yield " ".join(
        ["$", path, *(word for one in command.params for word in (*one.opts, *one.secondary_opts))]
    )
    for name, below in sorted(getattr(command, "commands", {}).items()):
        yield from _commands(f"{path} {name}", below)


def _names() -> Iterator[str]:
    from canary.outputs.metrics.definitions import INSTRUMENTS
    from canary.outputs.metrics.exposition import prometheus_name
    from canary.outputs.traces.spans import ATTRIBUTES
    from tools.reference.keys import configuration

    section = ""
    for line in configuration().splitlines():
        if line.startswith("## "):
            section = line.strip("#` []") + "." if "[" in line else ""
        elif line.startswith("| `"):
            yield from (f"key {section}{key}" for key in line.split(" | ")[0].split("`")[1::2])
    yield from (f"metric {prometheus_name(one)}" for one in INSTRUMENTS)
    yield from (f"attribute {name}" for name in ATTRIBUTES)


if __name__ == "__main__":
    print("\n".join(sorted(offered())))

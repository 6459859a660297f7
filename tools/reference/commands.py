"""The pages of the commands, from their `--help` texts."""

import inspect
import re
from collections.abc import Iterator
from textwrap import dedent

import click

import canary.cli
import canary.events
import canary.rehearsal.score
import cluster.__main__
from tools.reference.text import MADE, one_line, prose, table

CLI = """\
# Commands

<!-- {made} from the help texts -->

## Exit codes

{codes}

The section of each command says what its exit codes mean exactly.
A command that cannot write its output, for example because the disk is full, exits with 3.

{commands}
"""

CLUSTER = """\
# Commands of the test cluster

{made} from the `--help` texts. `python -m cluster` runs the chat on which incidents are rehearsed.
It uses the exit codes 0, 1 and 2 [as `canary` does](../reference/cli.md#exit-codes).

{commands}
"""


def cli() -> str:
    parts = _commands(canary.cli.cli, click.Context(canary.cli.cli, info_name="canary"))
    codes = re.findall(r"(\d+) +(.*?)(?=   *\d  |\n|$)", canary.cli.__doc__ or "")
    rows = [(code, prose(meaning)) for code, meaning in sorted(codes)]
    return CLI.format(made=MADE, codes=table(("exit", "means"), rows), commands="\n\n".join(parts))


def cluster_cli() -> str:
    main = cluster.__main__.main
    parts = _commands(main, click.Context(main, info_name="python -m cluster"))
    return CLUSTER.format(made=MADE, commands="\n\n".join(parts))


def _commands(command: click.Command, context: click.Context) -> Iterator[str]:
    """Yield a section for the command and for each of its subcommands."""
    usage = " ".join([context.command_path, *command.collect_usage_pieces(context)])
    yield "\n\n".join(
        [f"## {context.command_path}", f"`{usage}`", *_help(command), *_options(command, context)]
    )
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            below = command.commands[name]
            yield from _commands(below, click.Context(below, info_name=name, parent=context))


def _help(command: click.Command) -> Iterator[str]:
    """Yield the paragraphs of the help text. A paragraph after `\\b` keeps its lines."""
    for paragraph in inspect.cleandoc(command.help or "").split("\n\n"):
        if paragraph.startswith("\b"):
            yield f"```text\n{dedent(paragraph.removeprefix(chr(8)).strip(chr(10)))}\n```"
        elif paragraph.startswith("Exit codes: "):
            codes = re.findall(r"(\d+) (.*?)(?:[,;.] (?=\d+ )|\.$)", one_line(paragraph))
            yield table(("exit code", "means"), [(code, prose(meaning)) for code, meaning in codes])
        else:
            yield prose(one_line(paragraph))


def _options(command: click.Command, context: click.Context) -> Iterator[str]:
    rows = []
    for option in command.params:
        if isinstance(option, click.Option) and (record := option.get_help_record(context)):
            names, words = record
            means, _, extra = words.removesuffix("]").partition("  [")
            rows.append((f"`{names}`", extra.removeprefix("default: "), prose(means)))
    if rows:
        yield table(("option", "default", "means"), rows)

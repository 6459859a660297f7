"""The page of the commands, from their `--help` texts."""

import inspect
import re
from collections import Counter
from collections.abc import Iterator

import click

import canary.cli
from tools.reference.text import MADE, Row, one_line, prose, table

CLI = """\
# Commands

<!-- {made} from the help texts -->

`canary COMMAND --help` adds explanations and examples.

## Exit codes

{codes}

A command that cannot write its output, for example because the disk is full, exits with 3.

## Shared options

{shared}

{commands}
"""


def cli() -> str:
    contexts = list(_contexts(click.Context(canary.cli.cli, info_name="canary")))
    uses = Counter(row for context in contexts for row in _options(context))
    # An option can have several meanings. Only its most frequent one is shared.
    shared = dict(row for row, count in reversed(uses.most_common()) if count > 1)
    codes = re.findall(r"(\d+) +(.*?)(?=   *\d  |\n|$)", canary.cli.__doc__ or "")
    return CLI.format(
        made=MADE,
        codes=table(("exit", "means"), [(code, prose(meaning)) for code, meaning in sorted(codes)]),
        shared=table(("option", "means"), sorted(shared.items())),
        commands="\n\n".join(part for context in contexts for part in _section(context, shared)),
    )


def _contexts(context: click.Context) -> Iterator[click.Context]:
    """Yield the context of a command, and those of all its subcommands."""
    yield context
    if isinstance(group := context.command, click.Group):
        for name in group.list_commands(context):
            yield from _contexts(click.Context(group.commands[name], info_name=name, parent=context))


def _section(context: click.Context, shared: dict[str, str]) -> Iterator[str]:
    summary, *paragraphs = inspect.cleandoc(context.command.help or "").split("\n\n")
    usage = " ".join([context.command_path, *context.command.collect_usage_pieces(context)[1:]])
    options = list(_options(context))
    yield f"## {context.command_path}"
    yield f"`{usage}`: {prose(one_line(summary))}"
    own: list[Row] = [row for row in options if row not in shared.items()]
    if own:
        yield table(("option", "means"), own)
    if names := [re.sub(" .*", "`", row[0]) for row in options if row not in own]:
        yield f"Shared options: {', '.join(names)}."
    for text in map(one_line, paragraphs):
        # The table at the top of the page explains 0 and 2.
        if text.startswith("Exit codes: ") and re.search(r"[,;] [13] ", text):
            yield prose(text)


def _options(context: click.Context) -> Iterator[tuple[str, str]]:
    for option in context.command.params:
        if isinstance(option, click.Option) and (record := option.get_help_record(context)):
            names, meaning = record
            yield f"`{names}`", prose(one_line(meaning))

"""Declares the options and the help of `canary report`. `canary.cli.actions.report` is what it does."""

from pathlib import Path
from typing import Any

import click

from canary.cli.completion import incident_ids, shard_names
from canary.cli.options import journals_option, json_option, parse_duration
from canary.cli.writing import OutputOption, WritingCommand


@click.command(cls=WritingCommand)
@click.argument("name", required=False, metavar="[ID]", shell_complete=incident_ids)
@click.option(
    "--incident",
    metavar="ID",
    shell_complete=incident_ids,
    help="The same as the argument ID.",
)
@click.option(
    "--since",
    callback=parse_duration,
    metavar="DURATION",
    help='Report this much of the recent past instead of an incident, such as "1h".',
)
@click.option(
    "--month", metavar="YYYY-MM", help='Report the service levels of this month in UTC, or of the "last" one.'
)
@click.option(
    "--shard",
    "shards",
    multiple=True,
    shell_complete=shard_names,
    help="Report the service levels of only this shard; may be repeated.",
)
@click.option(
    "--config",
    "config_path",
    type=click.Path(),
    help=(
        "Configuration file with the objectives. Default: those in CANARY_CONFIG or regions.toml, "
        "else those that the agent ran with."
    ),
)
@click.option(
    "-o",
    "--output",
    "output",
    cls=OutputOption,
    type=click.Path(path_type=Path, dir_okay=False),
    default=Path("report.html"),
    show_default=True,
    help="File to write.",
)
@click.option("--open", "is_opened", is_flag=True, help="Open the page in the browser.")
@journals_option
@json_option
@click.option("--markdown", "as_markdown", is_flag=True, help="Print the service levels as Markdown.")
def report(**options: Any) -> None:
    """Write an incident or a month as one HTML page.

    `canary report` writes an HTML page that shows what failed, where, when, and on what evidence. It covers
    the last incident, or the one whose ID you give, with a minute before and after it. If there was no
    incident, it covers the last hour of the journal, the file in which `canary run` stores its results. The
    page loads nothing from the network, so it can be printed or attached. --json prints the same data and
    writes no page.

    --month and --since report service levels: availability, error budgets, incidents and latency of each
    shard.

    Exit codes: 0 the report was written, and all service level objectives were met; 1 an objective was
    missed; 2 no such incident, no heartbeat yet, or no journal; 3 canary watched too little of the period to
    judge the objectives, or one of several journals cannot be read.

    \b
    canary report                                 the last incident
    canary report --open                          the same, and open it in the browser
    canary report 20201209T113006Z                another one, by its ID in `canary incidents`
    canary report --since 24h -o day.html         the last day
    canary report --month last --markdown         were the objectives kept?
    canary report --journal eu.sqlite --journal us.sqlite
    """
    from canary.cli.actions.report import report  # here because it loads most of canary

    report(**options)

"""Declares the options and the help of `canary incidents`. `canary.cli.actions.incidents` is what it does."""

from typing import Any

import click

from canary.cli.completion import incident_ids
from canary.cli.options import journals_option, json_option, parse_duration


@click.command()
@click.argument("name", required=False, metavar="[ID]", shell_complete=incident_ids)
@click.option("--incident", metavar="ID", shell_complete=incident_ids, help="The same as the argument ID.")
@click.option(
    "--since",
    callback=parse_duration,
    metavar="DURATION",
    help='List only the incidents that were open in this much of the recent past, such as "24h".',
)
@click.option("--open", "open_only", is_flag=True, help="List only unresolved incidents.")
@click.option(
    "--details",
    is_flag=True,
    help="Add the statistics, why the place is named, and why the incident has ended.",
)
@click.option("--markdown", is_flag=True, help="Print a draft post-mortem of the incident ID in Markdown.")
@journals_option
@json_option
def incidents(**options: Any) -> None:
    """List the incidents in the journal, or show one.

    For each incident, the output says what fails for users, where and since when, which deploy came before,
    and what to do next. It also names the trace of a failed message. ID selects one incident; without it, all
    are listed.

    If you give the journals of several agents, incidents with the same cause are shown as one incident, with
    a list of the agents that saw it.

    Exit codes: 0 the incidents were printed, even if one is open; 2 no such incident, or no journal; 3
    incomplete, because one of several journals cannot be read, or a full disk may hide an incident.

    \b
    canary incidents                                 list all incidents
    canary incidents --since 24h                     those of the last day
    canary incidents --open --json                   list the unresolved ones as JSON
    canary incidents 20201209T113006Z --markdown     draft a post-mortem
    canary incidents --journal eu.sqlite --journal us.sqlite
    """
    from canary.cli.actions.incidents import incidents  # here because it loads most of canary

    incidents(**options)

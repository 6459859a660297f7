"""Declares the options and the help of `canary config`. `canary.cli.actions.config` is what it does."""

from typing import Any

import click

from canary.cli.completion import region_names
from canary.cli.options import config_option, instance_option, json_option, shard_option
from canary.recipes import RECIPES


@click.command()
@click.option(
    "--details",
    "with_details",
    is_flag=True,
    help=(
        "Also show the load against the chat's limits, the usage in a month, "
        "and the time until an alarm for each share of lost messages."
    ),
)
@click.option(
    "--example",
    is_flag=True,
    help="Print an example configuration with two regions and two shards, then exit.",
)
@click.option("--schema", is_flag=True, help="Print the JSON Schema of the configuration, then exit.")
@click.option(
    "--recipe",
    type=click.Choice(list(RECIPES)),
    metavar="NAME",
    help="Print how a driver such as mattermost describes its chat, as a configuration to edit, then exit.",
)
@click.option(
    "--region",
    "regions",
    multiple=True,
    shell_complete=region_names,
    help="Show only the clients of this region; may be repeated. Default: all regions.",
)
@shard_option
@instance_option
@config_option
@json_option
def config(**options: Any) -> None:
    """Check the configuration and show what canary would do.

    `canary config` shows what is watched, the load on the chat, how soon a failure is reported, and warnings.
    Nothing is sent, so only `canary check` finds out whether the chat accepts the credentials.

    Exit codes: 0 the configuration is valid; 2 it is invalid, or its load would exceed a rate limit of the
    chat. Every problem is printed with its line in the file.

    \b
    canary config                             check regions.toml in this directory
    canary config --region singapore          what `canary run --region singapore` does
    canary config --config ours.toml --json   print the whole plan as JSON

    To create a first configuration, use `canary init`.
    """
    from canary.cli.actions.config import config  # here because it loads most of canary

    config(**options)

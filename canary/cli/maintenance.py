"""Declares the options and the help of `canary maintenance`.

`canary.cli.actions.maintenance` is what it does.
"""

from typing import Any

import click

from canary.cli.completion import shard_names
from canary.cli.options import journal_option, json_option, parse_duration, parse_moment


@click.group()
def maintenance() -> None:
    """Hold alerts back during planned work.

    During maintenance, the agent continues to monitor and to record incidents. Only the alerts about the
    chosen shards wait. If the chat still fails after the maintenance, the alert is sent then. If it has
    recovered before, no alert is sent.

    A maintenance window is stored in an agent's journal, so type `canary maintenance` on that agent's
    machine. The other agents in `[agent] peers` copy the window within seconds. Write maintenance that recurs
    into the configuration, in a table [maintenance.NAME].

    \b
    canary maintenance start 30m --shard eu --why "move of the database"
    canary maintenance list
    canary maintenance end
    """


@maintenance.command()
@click.argument("duration_s", metavar="DURATION", callback=parse_duration)
@click.option(
    "--shard",
    "shards",
    multiple=True,
    shell_complete=shard_names,
    help="Hold only alerts about this shard; may be repeated. Default: all shards.",
)
@click.option(
    "--why",
    default="planned work",
    show_default=True,
    metavar="TEXT",
    help="The reason, for other people and for reports.",
)
@click.option(
    "--at",
    "begin_wall",
    metavar="TIME",
    callback=parse_moment,
    help=(
        'Begin then and not now: a time with its time zone, such as "2026-12-24T02:00Z", '
        '"2026-12-24 02:00 Europe/Berlin", or "02:00 UTC" for the next such time.'
    ),
)
@journal_option
def start(**options: Any) -> None:
    """Start maintenance now, or plan it with --at.

    DURATION is the length of the maintenance, such as "30m" or "2h", and at most 7 days. The maintenance ends
    by itself after this time.

    Exit codes: 0 the maintenance was started or planned; 2 usage error, no such shard, or no journal of a
    running agent.

    \b
    canary maintenance start 30m --why "move of the database"
    canary maintenance start 2h --shard eu --why "new load balancer" --at "02:00 UTC"
    """
    from canary.cli.actions.maintenance import start  # here because it loads most of canary

    start(**options)


@maintenance.command()
@click.argument("ids", nargs=-1, metavar="[ID]...")
@journal_option
def end(**options: Any) -> None:
    """End maintenance early, or cancel planned maintenance.

    Each ID selects one maintenance window; `canary maintenance list` shows the IDs. Without an ID, all
    current windows end, also those started on other agents. If the chat is still failing, you then get the
    alert.

    Exit codes: 0 the maintenance has ended, or none was in effect; 2 no such maintenance, or no journal.
    """
    from canary.cli.actions.maintenance import end  # here because it loads most of canary

    end(**options)


@maintenance.command("list")
@journal_option
@json_option
def list_(**options: Any) -> None:
    """List the maintenance that is in effect or planned.

    For maintenance that recurs, the list shows when it begins next.

    Exit codes: 0 the maintenance was listed, 2 the journal file of the agent does not exist.
    """
    from canary.cli.actions.maintenance import list_  # here because it loads most of canary

    list_(**options)

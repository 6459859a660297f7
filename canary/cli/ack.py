"""Declares the options and the help of `canary ack`. `canary.cli.actions.ack` is what it does."""

from typing import Any

import click

from canary.cli.completion import incident_ids
from canary.cli.options import journal_option, parse_duration


@click.command()
@click.argument("name", required=False, metavar="[ID]", shell_complete=incident_ids)
@click.option(
    "--for",
    "duration_s",
    callback=parse_duration,
    metavar="DURATION",
    help='End the acknowledgement after this time at the latest, such as "1h". At most 7 days.',
)
@click.option(
    "--note", default="", metavar="TEXT", help="For other people. The live page and the status show it."
)
@journal_option
def ack(**options: Any) -> None:
    """Stop the updates and reminders of an incident.

    After `canary ack`, you get no further alerts about the incident until it ends or gets worse. If another
    node or chat function begins to fail, you get a new page. The incident still lowers the reported
    availability. You can also acknowledge an alert about an agent that does not answer or cannot test the
    chat.

    ID is the id of the incident, from the last line of its alert or from `canary status`. You can leave it
    out if only one incident is open.

    Type `canary ack` on the machine of any running agent, because it writes to that agent's journal. The
    other agents in `[agent] peers` copy the acknowledgement within seconds.

    Exit codes: 0 acknowledged; 2 usage error, no such open incident, or no journal.

    \b
    canary ack
    canary ack 20201209T113006Z --for 1h --note "rolling back"
    """
    from canary.cli.actions.ack import ack  # here because it loads most of canary

    ack(**options)

"""`canary ack`: stores the acknowledgement of an open incident in the journal of an agent."""

import getpass
import os
import time
from collections.abc import Sequence
from pathlib import Path
from secrets import token_hex

import click

from canary.cli.actions.journals import full_disk_warning
from canary.cli.actions.maintenance import open_for_writing
from canary.cli.console import exit_with
from canary.events.acknowledgements import Acknowledgement
from canary.journal.acknowledgements import (
    NOTE_MAX,
    NamedIncident,
    read_open_incidents,
    store_acknowledgement,
)
from canary.journal.maintenance import DURATION_MAX_S
from canary.outputs.briefing import briefing
from canary.outputs.status.coordination import abridged, acknowledgement_text
from canary.outputs.text import one_line


def ack(name: str | None, duration_s: float | None, note: str, journal: Path) -> None:
    """Run `canary ack`. The arguments are its options."""
    if duration_s is not None and not 0 < duration_s <= DURATION_MAX_S:
        raise click.BadParameter("it must be more than 0 and at most 7d", param_hint="--for")
    if len(note) > NOTE_MAX:
        raise click.BadParameter(
            f"it has {len(note)} characters; write at most {NOTE_MAX}", param_hint="--note"
        )
    now_wall = time.time()
    with open_for_writing(journal) as follower:
        chosen = _chosen(read_open_incidents(follower, now_wall), name, journal)
        acknowledgement = Acknowledgement(
            id=token_hex(8),
            incidents=chosen.ids,
            state=chosen.incident and abridged(chosen.incident),
            at_wall=now_wall,
            until_wall=None if duration_s is None else now_wall + duration_s,
            note=one_line(note),
            by=one_line(_account()),
        )
        store_acknowledgement(follower, acknowledgement)
    click.echo(_line(chosen))
    click.echo(acknowledgement_text(acknowledgement))
    click.echo(
        "No update or reminder is sent unless it gets worse. A failure elsewhere pages again. "
        "Its end is sent."
    )


def _chosen(incidents: Sequence[NamedIncident], name: str | None, journal: Path) -> NamedIncident:
    """Return the incident with the id `name`, or the only one.

    Otherwise exit with an error that lists those that are open.
    """
    if not incidents:
        exit_with(full_disk_warning([journal]) or f"{journal}: no incident is open")
    # Two agents may have given one id to different incidents. The first id of each is unique.
    found = [one for one in incidents if name in (None, one.ids[0])] or [
        one for one in incidents if name in one.ids
    ]
    if name is None:  # the person has not heard of one that maintenance has hidden
        found = [one for one in found if not one.incident or one.incident.alerted_wall is not None] or found
    if len(found) == 1:
        return found[0]
    problem = "several incidents are open" if found else f"no open incident has the id {one_line(name or '')}"
    listed = "".join(f"\n  {_line(one)}" for one in incidents)
    exit_with(f"{journal}: {problem}; give one of these ids:{listed}")


def _line(named: NamedIncident) -> str:
    return (
        f"{one_line(named.ids[0])}  "
        f"{one_line(briefing(named.incident).headline if named.incident else named.summary)}"
    )


def _account() -> str:
    # The journal belongs to the account of the agent, so people run the command with sudo.
    try:
        return os.environ.get("SUDO_USER") or getpass.getuser()
    except KeyError, OSError:  # a container's user may have no name
        return ""

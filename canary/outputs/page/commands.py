"""Words the commands that the live page offers to copy. The page itself changes nothing."""

from collections.abc import Iterable
from pathlib import Path
from shlex import join
from typing import NamedTuple

from canary.events import MaintenanceWindow
from canary.outputs.status.fleet_status import FleetIncident
from canary.outputs.text import one_line

COMMAND_MAX = 1000
"""A longer command is left out, because a part of it would do something else. Peers supply its words."""


class Command(NamedTuple):
    purpose: str
    line: str
    """For a POSIX shell on the machine of the agent that serves the page, in any folder."""


def incident_commands(reported: FleetIncident, journal: Path) -> list[Command]:
    """Return the commands that stop those alerts of an incident that would still be sent."""
    incident = reported.incident
    if not incident.is_failing or incident.maintenance:
        return []
    commands = [] if reported.acknowledgement else [_acknowledge(journal, incident.id)]
    commands.append(_hold(journal, incident.shards))
    return [command for command in commands if len(command.line) <= COMMAND_MAX]


def general_commands(journal: Path) -> list[Command]:
    """Return the commands for a reader who has no particular incident in view."""
    return [
        _acknowledge(journal),
        _hold(journal),
        Command("End the hold", _line(journal, "maintenance", "end")),
    ]


def end_command(window: MaintenanceWindow, is_current: bool, journal: Path) -> Command:
    return Command("End it" if is_current else "Cancel it", _line(journal, "maintenance", "end", window.id))


def _acknowledge(journal: Path, *incident: str) -> Command:
    return Command("Acknowledge", _line(journal, "ack", *incident, "--for", "1h", "--note", "investigating"))


def _hold(journal: Path, shards: Iterable[str] = ()) -> Command:
    options = [word for shard in shards for word in ("--shard", shard)]
    return Command("Hold alerts", _line(journal, "maintenance", "start", "30m", *options, "--why", "repair"))


def _line(journal: Path, *words: str) -> str:
    return join(["canary", *map(one_line, words), "--journal", str(journal.absolute())])

"""The commands that the live page offers. `tests/e2e/test_live_page.py` runs them."""

import shlex
from pathlib import Path

import click
import pytest
from msgspec.structs import replace

from canary.cli import cli
from canary.events.acknowledgements import Acknowledgement
from canary.outputs.page.commands import end_command, general_commands, incident_commands
from canary.outputs.status.fleet_status import FleetIncident
from tests.outputs.page.demo_fleet import RECOVERING_INCIDENT, TEXT_INCIDENT
from tests.outputs.records import maintenance

JOURNAL = Path("/var/lib/my canary/canary.sqlite")
GIVEN = Acknowledgement("a1", (TEXT_INCIDENT.id,), TEXT_INCIDENT, 0.0)


def parsed(line):
    """Return the arguments and options that the command line gives its subcommand."""
    _, *words = shlex.split(line)
    command = cli
    while isinstance(command, click.Group):
        _, command, words = command.resolve_command(click.Context(command), words)
    return command.make_context("canary", words).params


def test_canary_accepts_each_command_and_finds_the_journal_from_any_folder():
    commands = [*general_commands(JOURNAL), end_command(maintenance().window, True, JOURNAL)]
    assert [parsed(command.line)["journal"] for command in commands] == [JOURNAL] * 4
    assert parsed(general_commands(Path("here"))[0].line)["journal"] == Path.cwd() / "here"


def test_the_names_from_a_peer_stay_single_words():
    incident = replace(TEXT_INCIDENT, id="a b; echo", shards=("it's", "$(echo)"))
    acknowledge, hold = incident_commands(FleetIncident(incident, ()), JOURNAL)
    assert parsed(acknowledge.line)["name"] == incident.id
    assert parsed(hold.line)["shards"] == incident.shards
    assert "'$(echo)'" in hold.line


@pytest.mark.parametrize(
    ("reported", "purposes"),
    [
        (FleetIncident(TEXT_INCIDENT, (), GIVEN), ["Hold alerts"]),
        (FleetIncident(replace(TEXT_INCIDENT, shards=("x" * 2000,)), ()), ["Acknowledge"]),
        (FleetIncident(replace(TEXT_INCIDENT, maintenance="new disks"), ()), []),
        (FleetIncident(RECOVERING_INCIDENT, ()), []),
    ],
)
def test_a_command_is_offered_only_whole_and_where_it_stops_an_alert(reported, purposes):
    assert [command.purpose for command in incident_commands(reported, JOURNAL)] == purposes

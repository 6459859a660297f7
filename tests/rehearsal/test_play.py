"""Tests that the steps of a scenario become valid commands to the cluster. tests/e2e plays whole
scenarios.
"""

import click
import pytest

from canary.rehearsal.play import order_of
from canary.rehearsal.scenario import parse_scenario
from cluster.__main__ import main

TEXT = """\
title = "t"
cluster = { regions = ["east"], nodes = 3, build = "good-1" }
step = [{ STEP }]
expect = {}
"""


def parsed(words: tuple[str, ...]) -> tuple[str, dict[str, object]]:
    """Parse words as the cluster's command line does. Return the command and its arguments."""
    command: click.Command = main
    path, left = [], list(words)
    while isinstance(command, click.Group):
        name, command, left = command.resolve_command(click.Context(command), left)
        path.append(name or "")
    context = command.make_context(path[-1], left)
    given = {name: value for name, value in context.params.items() if value is not None}
    given = {name: value for name, value in given.items() if value is not False and value != ()}
    return " ".join(path), {name: value for name, value in given.items() if name != "state"}


@pytest.mark.parametrize(
    ("step", "command", "given"),
    [
        ('do = "deploy", build = "deaf"', "deploy", {"build": "deaf", "pause": 0.0}),
        (
            'do = "deploy", build = "deaf", node = "east-2", pause = "2s"',
            "deploy",
            {"build": "deaf", "nodes": ("east-2",), "pause": 2.0},
        ),
        ('do = "rollback", pause = "500ms"', "rollback", {"pause": 0.5}),
        ('do = "fault", kind = "pause", target = "east-2"', "fault pause", {"target": "east-2"}),
        ('do = "fault", kind = "quorum", target = "east"', "fault quorum", {"target": "east"}),
        (
            'do = "fault", kind = "cut", target = "a->b", both_ways = true',
            "fault wan",
            {"client_region": "a", "node_region": "b", "what": "cut", "both_ways": True},
        ),
        (
            'do = "fault", kind = "stall", target = "a->b"',
            "fault wan",
            {"client_region": "a", "node_region": "b", "what": "stall"},
        ),
        ('do = "heal", target = "a->b"', "fault heal", {"targets": ("a->b",)}),
        ('do = "heal"', "fault heal", {}),
    ],
)
def test_every_kind_of_step_becomes_a_valid_command_to_the_cluster(
    step: str, command: str, given: dict[str, object]
):
    (read,) = parse_scenario("x", TEXT.replace("STEP", step)).steps
    assert parsed(order_of(read)) == (command, given)

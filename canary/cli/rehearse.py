"""Declares the options and the help of `canary rehearse`. `canary.cli.actions.rehearse` is what it does."""

from pathlib import Path
from typing import Any

import click
from click.shell_completion import CompletionItem

from canary.cli.options import config_option
from canary.cli.scenarios import CATALOGUE, known_scenarios
from canary.cli.writing import OutputOption, WritingCommand


def _scenario_names(_: click.Context, __: click.Parameter, incomplete: str) -> list[CompletionItem]:
    # If no scenario matches, the shell completes a file name.
    names = [name for name in known_scenarios() if name.startswith(incomplete)]
    return [CompletionItem(name) for name in names] or [CompletionItem(incomplete, type="file")]


def _fault_names(_: click.Context, __: click.Parameter, incomplete: str) -> list[str]:
    from canary.rehearsal.catalogue import parse_catalogue

    faults = parse_catalogue(CATALOGUE.read_text(encoding="utf-8")).faults
    return [fault.name for fault in faults if fault.name.startswith(incomplete)]


@click.command(name="rehearse", cls=WritingCommand)
@click.argument("scenario", required=False, shell_complete=_scenario_names)
@click.option(
    "--all", "whole", is_flag=True, help="Play every fault of the catalogue scenarios/catalogue/faults.toml."
)
@click.option(
    "--only",
    multiple=True,
    metavar="FAULT",
    shell_complete=_fault_names,
    help="Play only this fault of the catalogue; may be repeated.",
)
@click.option("--list", "listed", is_flag=True, help="Print the catalogue as a Markdown table, then exit.")
@click.option(
    "--repeat",
    type=click.IntRange(min=1),
    default=1,
    show_default=True,
    help="Play each fault of the catalogue this many times.",
)
@click.option(
    "--json",
    "score_path",
    cls=OutputOption,
    result_format="json",
    help="Write the score to this file as JSON. For a SCENARIO with one agent, "
    "every event is written beside it: with score.json, to score.events.jsonl. "
    "Without this option, the score of a SCENARIO is in score.json beside the journal.",
)
@click.option(
    "--pace",
    type=click.FloatRange(min=0.1),
    default=1.0,
    show_default=True,
    help="Speed of the scenario: 2 halves every wait.",
)
@click.option(
    "--seed",
    type=int,
    default=0,
    show_default=True,
    help="Make the send times repeatable: the same seed gives the same times.",
)
@click.option(
    "--agents",
    type=click.Choice(["one", "per-region"]),
    default="one",
    show_default=True,
    help="Play a SCENARIO with one agent for all regions, or with an agent process for each region.",
)
@click.option(
    "--balancer",
    type=click.Choice(["round-robin", "least-connections"]),
    help="Play a SCENARIO behind one address for each region. A load balancer chooses the nodes in this way.",
)
@click.option(
    "--net",
    type=int,
    help="Use the addresses from 127.(N+1).0.0 on, so that the cluster can run beside another.",
)
@click.option(
    "--keep",
    type=click.Path(path_type=Path),
    help="New directory for the journal and the delivery logs; default: .rehearsals/SCENARIO.",
)
@click.option(
    "--listen",
    metavar="HOST:PORT",
    default="",
    help="Serve the agent's live page on this address while a SCENARIO is played, such as 127.0.0.1:9464.",
)
@click.option(
    "--otlp",
    help="OTLP endpoint for the traces of the cluster's nodes; default: the one in the configuration.",
)
@click.option(
    "--verbose",
    is_flag=True,
    help="Print the agent's full log while a SCENARIO is played, in place of its alerts or the live screen.",
)
@config_option
def rehearse_command(**options: Any) -> None:
    """Replay an incident on a local cluster and score the monitor.

    `canary rehearse` starts a small chat service on this machine, the test cluster, and injects faults into
    it. It then compares what canary reported with the cluster's own log of deliveries.

    SCENARIO is the incident to play: the name of one that comes with canary, or the path of a file. --all
    instead plays each fault in canary's built-in catalogue, on several test clusters at once. It prints a
    confusion matrix, which compares the injected faults with the reported ones.

    Exit codes: 0 canary reported the injected faults as expected, 1 it did not, 2 usage or configuration
    error, 3 inconclusive: this machine was too busy, or the cluster did not start or failed.

    \b
    canary rehearse 2020-12-09                               a real incident; takes about a minute
    canary rehearse 2020-12-09 --agents per-region           the same with an agent for each region
    canary rehearse 2020-12-09 --balancer round-robin        the same behind one address
    canary rehearse 2020-12-09-good-build --json score.json  the same rollout without the fault
    canary rehearse --all                                    the whole catalogue, less than ten minutes
    canary rehearse --only twice --only leak --repeat 3      two of its faults, three times each
    """
    from canary.cli.actions.rehearse import rehearse_command  # here because it loads most of canary

    rehearse_command(**options)

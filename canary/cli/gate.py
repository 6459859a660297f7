"""Declares the options and the help of `canary gate`. `canary.cli.actions.gate` is what it does."""

from pathlib import Path
from typing import Any

import click

from canary.cli.options import (
    config_option,
    json_option,
    junit_option,
    only_option,
    parse_duration,
    parse_share,
    shard_option,
)
from canary.cli.writing import WritingCommand


@click.command(cls=WritingCommand)
@click.option(
    "--candidate",
    required=True,
    help="Build to judge, by the name that its nodes report, or the ReplicaSet of its pods.",
)
@click.option("--baseline", help="Compare only with this build; default: with all other builds.")
@click.option(
    "--exclude-loss",
    "excluded_loss",
    default="5%",
    show_default=True,
    callback=parse_share,
    metavar="SHARE",
    help="Promote the build once it is certain that no path through it loses this share of messages or more.",
)
@click.option(
    "--latency-tolerance",
    "latency_tolerance_s",
    default="100ms",
    metavar="DURATION",
    show_default=True,
    callback=parse_duration,
    help=(
        "Do not promote a build on which a fifth of the deliveries or more take this much longer than on "
        "the other builds."
    ),
)
@click.option(
    "--timeout",
    "timeout_s",
    default="10m",
    metavar="DURATION",
    show_default=True,
    callback=parse_duration,
    help="Stop after this time and exit with 3, inconclusive.",
)
@shard_option
@only_option
@click.option(
    "--journal",
    type=click.Path(path_type=Path),
    help="Keep the journal in this new file, for `canary trace --journal`, "
    "and wait up to 3 seconds after the decision for the result of a "
    "lost message.",
)
@junit_option
@config_option
@json_option
def gate(**options: Any) -> None:
    """Decide whether a new build delivers as well as the old one.

    Run `canary gate` after each step of a rolling deploy, while old and new nodes are in service. It sends
    heartbeats between all pairs of nodes, with its own users and channels, and exits as soon as the result is
    certain. It does not change the deployment: the exit code says what to do next.

    The gate approves a build once it is sure that the build loses less than 5% of the messages, on every path
    between nodes. --exclude-loss sets another share. The new build must also be as fast as the old one, and
    connecting, reading the history and the configured `functions` must work on it.

    With --journal, the gate keeps its results in a file. If the new build loses messages, the gate then
    prints a command that shows the trace of one of them.

    Exit codes: 0 continue the rollout of the new build, 1 roll it back, 2 configuration error, 3
    inconclusive.

    Pause the rollout if `canary gate` exits with any code other than 0 and 1.

    \b
    canary gate --candidate 7.3.1
    canary gate --candidate 7.3.1 --exclude-loss 1% --timeout 15m --junit gate.xml
    """
    from canary.cli.actions.gate import gate  # here because it loads most of canary

    gate(**options)

"""Declares the options and the help of `canary check`. `canary.cli.actions.check` is what it does."""

from pathlib import Path
from typing import Any

import click

from canary.cli.completion import region_names
from canary.cli.options import (
    chat_options,
    config_option,
    json_option,
    junit_option,
    only_option,
    parse_duration,
    shard_option,
)
from canary.cli.writing import WritingCommand


@click.command(cls=WritingCommand)
@click.argument("regions", nargs=-1, metavar="[REGION|URL]...", shell_complete=region_names)
@click.option(
    "--region",
    "region_options",
    multiple=True,
    shell_complete=region_names,
    help="Check from this region, like the argument REGION; may be repeated. Default: all regions.",
)
@shard_option
@only_option
@click.option(
    "--heartbeats",
    type=click.IntRange(min=1),
    metavar="N",
    help=(
        "Heartbeats that each sender sends. Default: 2, or more if the `channels` of a shard, "
        "--max-p95 and similar options need that."
    ),
)
@click.option(
    "--max-p50", metavar="DURATION", callback=parse_duration, help="Highest median latency to accept."
)
@click.option(
    "--max-p95",
    metavar="DURATION",
    callback=parse_duration,
    help='Highest latency to accept for 95% of the deliveries on each shard, such as "300ms".',
)
@click.option(
    "--max-p99", metavar="DURATION", callback=parse_duration, help="The same for 99% of the deliveries."
)
@click.option(
    "--watch",
    is_flag=True,
    help=(
        "Repeat the check until Ctrl-C, and show the results in one table. "
        "The exit code is that of the worst check."
    ),
)
@click.option(
    "--frames",
    is_flag=True,
    help="Print all that is sent and received to standard error, with secrets masked. Only for shards with "
    "the driver `custom`.",
)
@click.option(
    "--trial",
    is_flag=True,
    help=(
        "Instead of the check, try a description as `canary init` does, and print the lines that it lacks. "
        "Exit code 1 if there are any."
    ),
)
@chat_options
@click.option(
    "--journal",
    type=click.Path(path_type=Path),
    help="Keep the journal in this new file, for `canary trace --journal`.",
)
@junit_option
@click.option(
    "--quiet", "-q", is_flag=True, help="Print nothing if healthy, else only the diagnosis. For cron."
)
@config_option
@json_option
def check(**options: Any) -> None:
    """Check delivery now with a few heartbeats; print the verdict, a table and the next step.

    If a shard lists `functions`, such as edits or search, the check also tests each of them once through each
    node.

    The check sends the traces of failed heartbeats to the configured collector, such as Jaeger. If that
    fails, it saves its results in the temporary directory, and prints a command that shows the traces from
    there.

    If you give `canary check` the URL of a chat, it reads no configuration file. Options such as --driver
    then describe the chat, and on a terminal the command asks for what is missing. To check several nodes,
    give each as NAME=URL.

    Ctrl-C ends the check and prints what is known by then.

    Exit codes: 0 healthy, 1 failing, 2 configuration error, 3 inconclusive, 4 slow: nothing failed, but a
    latency is above --max-p50, --max-p95 or --max-p99. 130 ended by Ctrl-C or SIGTERM.

    \b
    canary check                            from every region, all shards
    canary check singapore --shard us-east  from one region, one shard
    canary check https://chat.example.com --api-key abc --secret-env STREAM_SECRET --set min_nodes=2
    canary check --only text                only messages, in five seconds
    canary check --max-p95 300ms            fail also if messages arrive late
    canary check --watch                    repeat it, for example during a deploy
    canary check --quiet                    for cron: no output while healthy
    canary check --junit check.xml          for CI
    """
    from canary.cli.actions.check import check  # here because it loads most of canary

    check(**options)

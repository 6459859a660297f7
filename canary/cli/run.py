"""Declares the options and the help of `canary run`. `canary.cli.actions.run` is what it does."""

from contextlib import nullcontext
from pathlib import Path
from typing import Any

import click

from canary.cli.completion import region_names
from canary.cli.options import (
    config_option,
    instance_option,
    journal_option,
    json_option,
    parse_duration,
    shard_option,
)
from canary.cli.unattended import load_env_file, output_only_on_failure


@click.command()
@click.option(
    "--region",
    "regions",
    multiple=True,
    shell_complete=region_names,
    help="Run only the clients of this region; may be repeated. Default: all regions.",
)
@shard_option
@instance_option
@click.option(
    "--for",
    "for_s",
    metavar="DURATION",
    callback=parse_duration,
    help='Stop after this time, such as "5m", with an exit code that gives the result. '
    "An incident resolves after half of this time "
    "without a failure, if `[detection] resolve_hold` is longer.",
)
@click.option(
    "--listen",
    metavar="HOST:PORT",
    help="Serve the live page, /metrics, /healthz and /readyz on this address instead of `[metrics] listen` "
    "of the configuration; `:PORT` stands for "
    "all IPv4 and IPv6 addresses, and `none` serves nothing. With --for, only this option counts, "
    "because a permanent agent may use the configured address.",
)
@click.option("--seed", type=int, help="Make the send times repeatable: the same seed gives the same times.")
@config_option
@journal_option
@json_option
@click.option(
    "--json-changes",
    is_flag=True,
    help=(
        "Like --json, but print only changes: sessions, alarms, incidents, "
        "maintenance and faults of the agent. For a log that is kept."
    ),
)
@click.option(
    "--verbose",
    is_flag=True,
    help=(
        "Print the full log as lines, also on a terminal: each ended session, failed call and alarm, "
        "and the whole text of each update."
    ),
)
@click.option(
    "--quiet",
    is_flag=True,
    help="With --for: print the log at the end, and only if the exit code is not 0, "
    "or if the journal or an alert destination has failed.",
)
@click.option(
    "--env-file",
    type=click.Path(path_type=Path),
    help="Read environment variables, such as secrets, from the lines NAME=VALUE of this file.",
)
def run(quiet: bool, env_file: Path | None, **options: Any) -> None:
    """Monitor continuously, or for a limited time.

    On a terminal, `canary run` shows a live screen. Otherwise it prints a log, in which a repeated line is
    counted instead of printed again.

    After Ctrl-C or SIGTERM, the agent stops sending, waits for the last heartbeats, and exits. A second
    signal ends it at once. After SIGHUP, it reads the configuration again. If that has errors, it prints them
    and keeps the old configuration.

    Exit codes: 0 the agent was stopped, or a run with --for found no incident; 1 a run with --for found an
    incident; 2 configuration error; 3 a run with --for was inconclusive.

    `canary run --for` is inconclusive if it found no incident, but cannot call the chat healthy either. That
    happens if a shard went untested, if its availability was below 95 %, or if a test of a chat function
    failed.

    A long `canary run --for` is also inconclusive if a chat function, such as search, never had a result. The
    run counts as long if it lasts for at least two test intervals of that function.

    \b
    canary run                              all regions, until stopped
    canary run --region singapore --json    one region, every event as a line of JSON
    canary run --json-changes               a JSON log without single heartbeats
    canary run --shard eu-1 --shard eu-2    these shards, if one agent cannot monitor all of them
    canary run --instance b                 the second agent of a region, on another machine
    canary run --for 5m                     a scheduled run
    """
    if quiet and options["for_s"] is None:
        raise click.UsageError("--quiet needs --for")
    with output_only_on_failure() if quiet else nullcontext():
        if env_file is not None:
            load_env_file(env_file)
        from canary.cli.actions.run import run  # here because it loads most of canary

        run(**options)

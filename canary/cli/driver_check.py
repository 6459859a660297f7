"""Declares the options and the help of `canary driver-check`.

`canary.cli.actions.driver_check` is what it does.
"""

from typing import Any

import click
from click.shell_completion import CompletionItem

from canary.cli.completion import shard_names
from canary.cli.options import (
    driver_option,
    json_option,
    junit_option,
    secret_env_option,
    secret_file_option,
    settings_option,
)
from canary.cli.writing import WritingCommand


def _known_checks(
    context: click.Context, parameter: click.Parameter, names: tuple[str, ...]
) -> tuple[str, ...]:
    # Reports a name that is not one of a check.
    return tuple(_check_choice().convert(name, parameter, context) for name in names)


def _check_names(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[CompletionItem]:
    return _check_choice().shell_complete(context, parameter, incomplete)


def _check_choice() -> click.Choice[str]:
    from canary.cli.actions.driver_check import DUTIES

    return click.Choice(list(DUTIES))


@click.command("driver-check", cls=WritingCommand)
@click.argument("urls", nargs=-1, metavar="[NAME=]URL...")
@driver_option
@secret_env_option
@secret_file_option
@settings_option
@click.option(
    "--config",
    "config_path",
    type=click.Path(),
    help="Read addresses, driver and secret from this configuration file instead.",
)
@click.option(
    "--shard",
    "shard_name",
    shell_complete=shard_names,
    help="Shard of that configuration to test against; needed if it has several.",
)
@click.option(
    "--only",
    multiple=True,
    callback=_known_checks,
    shell_complete=_check_names,
    metavar="CHECK",
    help="Run only this check; may be repeated.",
)
@junit_option
@json_option
def driver_check(**options: Any) -> None:
    """Test a chat driver against a real server.

    A driver connects canary to one kind of chat service. `canary driver-check` runs one check for each thing
    that a driver must do, which takes one to three minutes in all. Give the URL of every server node. If the
    nodes report their names, write NAME=URL, so that the command can verify them.

    `canary driver-check` creates its own users and channels, and stays within the rate limits that the driver
    declares. The server must be healthy, because a check cannot distinguish a fault of the server from one of
    the driver.

    Exit codes: 0 no check failed, 1 at least one failed, 2 usage or configuration error or wrong secret, 3
    the server did not answer.

    \b
    canary driver-check http://127.0.0.1:8008 --driver matrix --secret-env SECRET
    canary driver-check n1=http://10.0.0.1 n2=http://10.0.0.2 --secret-file key --set api_key=abc
    canary driver-check --config regions.toml --shard us-east
    canary driver-check --config regions.toml --shard us-east --only delivery --only sent-once
    """
    from canary.cli.actions.driver_check import driver_check  # here because it loads most of canary

    driver_check(**options)

"""Declares the options and the help of `canary alerts`. `canary.cli.actions.alerts` is what it does."""

from typing import Any

import click

from canary.cli.options import config_option, json_option


@click.command()
@click.option("--test", is_flag=True, help="Send one test alert to every destination. It really pages.")
@config_option
@json_option
def alerts(**options: Any) -> None:
    """List the alert destinations, or send each a test alert (with --test).

    A destination is a service that gets alerts, such as Slack, and has a table [alerts.NAME] in the
    configuration. `canary alerts` does not print the URLs of destinations, because they may contain secrets.

    The test alert really pages, so warn the person on call first.

    Exit codes: 0 all destinations accepted the test alert, or were listed; 1 at least one refused; 2
    configuration error, or no destination configured.

    \b
    canary alerts                             list the destinations, send nothing
    canary alerts --test --config mine.toml   send a test alert to each
    """
    from canary.cli.actions.alerts import alerts  # here because it loads most of canary

    alerts(**options)

"""Declares the options and the help of `canary demo`. `canary.cli.actions.demo` is what it does."""

from typing import Any

import click


@click.command()
@click.option(
    "--listen",
    metavar="HOST:PORT",
    default="127.0.0.1:0",
    help="Serve the live page on this address. Port 0 is any free port.",
)
@click.option("--stay", is_flag=True, help="Wait for Ctrl-C at the end, also without a terminal.")
def demo(**options: Any) -> None:
    """Watch a simulated chat fail and recover.

    The simulated chat of `canary demo` has three nodes, and runs inside canary's own process. One node gets a
    faulty build that passes no messages to the other nodes, and is then rolled back. The test clients, the
    detection and the screens are those of `canary run`. The demo takes about a minute, needs no
    configuration, and leaves no file. In a terminal, it then serves the live page and the incident's report
    until Ctrl-C. Otherwise it prints the report and ends.

    Exit codes: 0 canary reported the simulated failure and its end, 2 usage error, 3 canary missed one of
    the two, 130 interrupted earlier.

    \b
    canary demo
    canary demo --stay --listen 127.0.0.1:9464
    """
    from canary.cli.actions.demo import demo  # here because it loads most of canary

    demo(**options)

"""Declares the options and the help of `canary init`. `canary.cli.actions.init` is what it does."""

from typing import Any

import click

from canary.cli.options import chat_options, config_option, function_names, parse_functions


@click.command()
@click.argument("urls", nargs=-1, metavar="[URL|NAME=URL]...")
@chat_options
@click.option("--offline", is_flag=True, help="Write the configuration without connecting to the chat.")
@click.option(
    "--functions",
    multiple=True,
    metavar="NAME,...",
    callback=parse_functions,
    shell_complete=function_names,
    help=(
        "List these functions without trying any; `text` lists none. Default: try all, "
        "and list those that work."
    ),
)
@click.option(
    "--calls",
    type=click.IntRange(min=1),
    metavar="NUMBER",
    help="Write the shortest periods with which the fleet makes at most so many calls to the "
    "chat in a month. "
    "Default: for hosted Stream the calls of its smallest plan, otherwise no limit.",
)
@click.option(
    "--otlp",
    metavar="URL",
    help=(
        "The OpenTelemetry collector or Jaeger that gets the traces, such as http://127.0.0.1:4318. "
        "It is tried first."
    ),
)
@config_option
def init(**options: Any) -> None:
    """Write a configuration for your own chat service.

    Give `canary init` the address at which clients reach your chat, or NAME=URL for each of its nodes. On a
    terminal, it asks for any missing settings, how many nodes are behind one address, and where to send
    alerts. In a script it asks nothing; there, `--set min_nodes=1` declares a single node.

    `canary init` creates accounts and channels for test clients in your chat, and tries each function, such
    as edits and attachments. It writes the functions that work into the configuration, and says why it left
    the others out. The file switches on the live page, a dashboard that only this machine can open.

    With `--driver custom`, `canary init` recognises your chat's realtime library, such as Socket.IO, and asks
    for the names of your events. It then sends a few messages to learn whether the chat acknowledges them,
    and how long they may be. If a step fails, it offers to write the configuration anyway; correct the file,
    and test it with `canary check --trial`. Without a terminal it writes a template for the library in `--set
    preset=NAME`.

    `canary init` never changes an existing file. A secret that was typed, or read from a pipe with
    `--secret-file -`, is stored beside the configuration, in a file that only you can read.

    Exit codes: 0 the configuration was written, 2 usage or configuration error, 3 the chat did not answer.

    If `canary init` fails, its output says whether it has written a draft for you to complete.

    \b
    canary init                                                        ask for everything
    canary init https://chat.example.com --driver matrix --secret-env SYNAPSE_SECRET
    pass show chat | canary init https://chat.example.com --api-key abc --secret-file -
    canary init n1=https://n1.example.com n2=https://n2.example.com --driver centrifugo --secret-file key
    """
    from canary.cli.actions.init import init  # here because it loads most of canary

    init(**options)

"""Declares the options and the help of `canary trace`. `canary.cli.actions.trace` is what it does."""

from typing import Any

import click

from canary.cli.completion import example_heartbeats
from canary.cli.options import journals_option, json_option


@click.command()
@click.argument("heartbeat", required=False, metavar="[ID]", shell_complete=example_heartbeats)
@click.option(
    "--last-failed", is_flag=True, help="Show the last heartbeat that failed in any way, with its age."
)
@click.option(
    "--send",
    is_flag=False,
    flag_value="",
    metavar="[URL]",
    help="Send the traces to this OpenTelemetry collector or Jaeger. Default: OTEL_EXPORTER_OTLP_ENDPOINT, or http://localhost:4318.",
)
@journals_option
@json_option
def trace(send: str | None = None, **options: Any) -> None:
    """Show the path of one heartbeat, probe or attempt to connect.

    `canary trace` shows which test clients received a heartbeat, when, and what went wrong. It has the same
    spans as Jaeger, but reads them from the journal.

    Give `canary trace` an ID from an alert, from `canary incidents` or from Jaeger. It can be the id of a
    trace, a heartbeat, a probe or an attempt to connect. With the id of an incident, the command shows one of
    that incident's failures. Without an ID, it shows the last heartbeat.

    A probe is one test of a chat function, such as editing. Canary runs several probes together, and `canary
    trace` shows them all in one trace.

    With --send, `canary trace` sends traces to a collector such as Jaeger, instead of printing one. Without
    an ID it sends all traces in the journal. With the ID of an incident it sends that incident's traces, and
    with any other ID one trace.

    Exit codes: 0 the traces were printed or sent; 2 no such heartbeat or incident, or no journal; 3
    incomplete, because one of several journals cannot be read, or the collector did not accept everything.

    \b
    canary trace --last-failed
    canary trace 5f2c.us-east-at-us-east-1.42
    canary trace --send http://127.0.0.1:4318
    """
    if send is not None:
        from canary.cli.actions import trace_send  # here because it loads most of canary

        return trace_send.send(send, **options)
    from canary.cli.actions.trace import trace  # here because it loads most of canary

    return trace(**options)

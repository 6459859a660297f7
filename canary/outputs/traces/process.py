"""Runs the trace exporter as a process beside an agent, or once after a run.

The exporter is a process of its own so that the agent does not import what it needs. This module starts,
restarts and ends that process; it makes no spans.
"""

import os
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random
from typing import NamedTuple

import trio

from canary.backoff import backoff_s
from canary.supervision import keep_running

PART = "export of traces"
"""For the supervisor."""

BUG_STATUS = 70
"""The exit code of an exporter that a bug has ended: EX_SOFTWARE of `sysexits.h`."""

DRAIN_S = 5.0
"""How long the exporter may go on after the agent has ended: enough for 20,000 spans to a healthy
collector.
"""

START_MAX_S = 60.0
"""How long the start of the exporter may take.

It takes a second of CPU time, which is ten on a busy machine.
"""

RESTART_FIRST_S, RESTART_MAX_S = 1.0, 30.0
LIVED_WELL_S = 60.0
"""An exporter that ran this long counts as healthy: the pauses before its restarts begin at RESTART_FIRST_S
again.
"""


class ExporterBug(Exception):
    """A bug in the exporter's process.

    That process reports its place; the supervisor counts it as this exception.
    """


class TraceExport(NamedTuple):
    """The settings of a trace export: the journal, and the collector that receives the traces."""

    journal: Path
    endpoint: str | None
    """Base URL of the OTLP receiver. None or an empty string: the one in OTEL_EXPORTER_OTLP_*."""
    protocol: str = "http/protobuf"
    successes: float = 1.0
    """Share of the successful heartbeats to export, 0 to 1. All others are always exported."""
    short_names: bool = False
    """As `[traces] short_names`."""


@asynccontextmanager
async def exporter_process(export: TraceExport, say: Callable[[str], None]) -> AsyncIterator[None]:
    """Run the exporter's process for the length of an `async with` block.

    `say` gets messages for the operator. The journal must exist already. The process is restarted if it ends
    too early. When the block ends, it has DRAIN_S to send the rest.
    """
    stopping = trio.Event()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(keep_running, PART, _export_until_stopped, export, stopping, say)
        try:
            yield
        finally:
            stopping.set()
            nursery.cancel_scope.cancel()  # ends only the pause after a bug: the export is shielded


async def export_rest(export: TraceExport, say: Callable[[str], None], *, within_s: float = DRAIN_S) -> bool:
    """Send the remaining traces of a finished run.

    Return whether all were sent. `say` gets messages for the operator. This takes at most `within_s` after
    the start of the process, and DRAIN_S more while the collector accepts its requests.
    Traces that the collector refused as malformed count as sent; the journal counts them.
    """
    stopping = trio.Event()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_set_after, stopping, START_MAX_S + within_s)
        status = await _run_once(export, stopping, say, "--until-drained", "--within", str(within_s))
        nursery.cancel_scope.cancel()
    return status == 0


async def _set_after(stopping: trio.Event, after_s: float) -> None:
    await trio.sleep(after_s)
    stopping.set()


def _command(export: TraceExport) -> list[str]:
    command = [sys.executable, "-m", "canary.outputs.traces.exporter", "--journal", str(export.journal)]
    command += ["--protocol", export.protocol, "--successes", str(export.successes)]
    if export.short_names:
        command.append("--short-names")
    return [*command, "--parent", str(os.getpid())]


def _environ(export: TraceExport) -> dict[str, str]:
    # An endpoint may contain a key. Every user of the machine can read the arguments of a process, but only
    # its owner and root the environment.
    environ = dict(os.environ)
    if export.endpoint:
        environ.pop("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", None)  # it would take precedence
        environ["OTEL_EXPORTER_OTLP_ENDPOINT"] = export.endpoint
    return environ


async def _export_until_stopped(
    export: TraceExport, stopping: trio.Event, say: Callable[[str], None]
) -> None:
    # The cancel scope is shielded so that a cancelled agent still exports its traces. All waits after
    # `stopping` are bounded.
    failures, random = 0, Random()
    with trio.CancelScope(shield=True):
        while not stopping.is_set():
            began_at = trio.current_time()
            status = await _run_once(export, stopping, say)
            if stopping.is_set():
                return
            if status == BUG_STATUS:
                raise ExporterBug
            failures = 1 if trio.current_time() - began_at > LIVED_WELL_S else failures + 1
            pause_s = backoff_s(failures, RESTART_FIRST_S, RESTART_MAX_S, random)
            say(f"the trace exporter ended with status {status}; it starts again in {pause_s:.0f} s")
            with trio.move_on_after(pause_s):
                await stopping.wait()


async def _run_once(
    export: TraceExport, stopping: trio.Event, say: Callable[[str], None], *options: str
) -> int | None:
    process = await trio.lowlevel.open_process(
        [*_command(export), *options],
        env=_environ(export),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        # Ctrl-C must reach only the agent, which then gives the exporter time to finish.
        start_new_session=True,
    )
    assert process.stderr is not None
    try:
        async with trio.open_nursery() as enders:
            enders.start_soon(_end_when, stopping, process)
            await _repeat_lines(process.stderr, say)  # until the process ends or closes its standard error
            await process.wait()
            enders.cancel_scope.cancel()
    finally:
        # After a bug the process still runs, and its lock on the journal would keep the next one from
        # exporting.
        process.kill()
        with trio.move_on_after(DRAIN_S, shield=True):
            await process.wait()
        await trio.aclose_forcefully(process.stderr)
    return process.returncode


async def _repeat_lines(stderr: trio.abc.ReceiveStream, say: Callable[[str], None]) -> None:
    rest = b""
    async for chunk in stderr:
        *lines, rest = (rest + chunk).split(b"\n")
        for line in lines:
            say(f"traces: {line.decode(errors='replace')}")


async def _end_when(stopping: trio.Event, process: trio.Process) -> None:
    await stopping.wait()
    process.terminate()
    with trio.move_on_after(DRAIN_S + 1.0):
        await process.wait()
        return
    process.kill()

"""Implements `canary check --watch`: repeats the check until Ctrl-C, and shows the results in one table."""

import sys
import time
from collections.abc import AsyncIterable, AsyncIterator
from contextlib import suppress
from pathlib import Path
from shutil import rmtree

import msgspec
import trio
from rich.console import Group, RenderableType
from rich.text import Text

from canary.cli.actions.check_run import CommandCheck
from canary.cli.actions.journal_file import journal_at
from canary.cli.console import can_redraw, output_console, write
from canary.cli.signals import run_until_signal
from canary.events import Event
from canary.judge.spotcheck import Health
from canary.outputs.console.check_history import CheckHistory
from canary.outputs.console.redrawing import show_live
from canary.outputs.console.spotcheck import SpotCheckView
from canary.outputs.console.summary import HEALTH_STYLES, Summary, render_summary
from canary.outputs.console.terminal import TextConsole, WrappedText
from canary.outputs.text import clock_text, json_text

PAUSE_S = 5.0
"""Time between two checks.

Each one opens its sessions anew, and a chat may limit how often a user connects.
"""


async def watch_checks(check: CommandCheck, as_json: bool) -> Health | None:
    """Repeat the check until Ctrl-C or SIGTERM, and return the worst result, or None if no check completed.

    A terminal shows one table, in which new results replace the old ones. Otherwise each result is printed as
    a line of text, or of JSON with `as_json`.
    """
    is_live = can_redraw() and sys.stderr.isatty() and not as_json
    watch = _Watch(check, is_live)
    with suppress(KeyboardInterrupt):
        while True:
            summary, took_s = await watch.check_once()
            if as_json:
                write(_json_line(summary, took_s))
            elif not is_live:
                write(f"{clock_text(time.time())}  {summary.shown_health.name}  {summary.diagnosis}\n")
            if summary.interrupted:
                break
            await run_until_signal(watch.pause)
    if not as_json:
        console = output_console()
        if is_live and watch.history.last is not None:
            console.print(render_summary(watch.history.last), soft_wrap=True)
        console.print(WrappedText(watch.history.text()), soft_wrap=True)
    return watch.history.health


class _Watch:
    """Repeats a spot check, and shows the results in a table on the terminal if `is_live` is set."""

    def __init__(self, check: CommandCheck, is_live: bool) -> None:
        self.history = CheckHistory()
        self._check = check
        self._is_live = is_live
        self._view = SpotCheckView(check.plan.canaries, check.plan.routes, check.beats)
        self._kept: Path | None = None
        """The journal of the last check that failed, if no collector has its traces."""

    async def check_once(self) -> tuple[Summary, float]:
        """Run one check, and return its summary and its duration in seconds."""
        self._view.begin()
        with journal_at(None, "check") as journal:
            summary, took_s = await self._check.run(journal, [self._show] if self._is_live else [])
        if journal.is_kept:
            if self._kept is not None:
                rmtree(self._kept.parent)  # otherwise a long outage would fill the disk
            self._kept = journal.path
        self.history.add(summary, time.time())
        self._view.finish(summary)
        return summary, took_s

    async def pause(self) -> None:
        """Wait 5 s until the next check is due. A table on the terminal stays visible meanwhile."""
        if self._is_live:
            await self._show(_no_events(PAUSE_S))
        else:
            await trio.sleep(PAUSE_S)

    async def _show(self, events: AsyncIterable[Event]) -> None:
        # Removes the table at the end of `events`, so that the next call draws it in the same place.
        console = TextConsole(stderr=True)
        await show_live(events, self._view.observe, self._picture, console, transient=True)

    def _picture(self, width: int, height: int) -> RenderableType:
        # The result stands above the table, because a low terminal cuts off the end.
        texts = []
        if (last := self.history.last) is not None:
            diagnosis = f"{last.shown_health.name}  {last.diagnosis}"
            texts = [Text(diagnosis, style=HEALTH_STYLES[last.shown_health]), Text(self.history.text())]
        for text in texts:
            text.truncate(width, overflow="ellipsis")
        return Group(*texts, self._view.render(width, height))


def _json_line(summary: Summary, took_s: float) -> str:
    fields = msgspec.to_builtins(summary) | {"health": summary.health.name.lower(), "took_s": took_s}
    return f"{json_text({'wall': round(time.time(), 3), **fields})}\n"


async def _no_events(for_s: float) -> AsyncIterator[Event]:
    """Wait for `for_s` seconds without yielding an event, and then end."""
    events: tuple[Event, ...] = ()
    await trio.sleep(for_s)
    for event in events:
        yield event

"""The view of a running agent on standard output: a live screen, lines, or JSON.

A command shows it inside `background_output`, which handles a reader that stops or ends.
"""

import shutil
import sys
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Collection
from functools import partial
from pathlib import Path

import trio

from canary.agent import View
from canary.cli.console import can_redraw, trace_command, write
from canary.cli.default_files import DEFAULT_JOURNAL
from canary.errors import UserError
from canary.events import EVENT_NAMES, Event
from canary.outputs.console.changes import CHANGES, write_changes
from canary.outputs.console.redrawing import REFRESH_S
from canary.outputs.console.screen import run_screen
from canary.outputs.console.shown_ids import ShownIds
from canary.outputs.feed import SelectiveView
from canary.outputs.live import OBSERVED
from canary.outputs.log.brief import BriefLog
from canary.outputs.log.entries import TICKS, UNLOGGED, LogBuilder, LogEntry
from canary.outputs.log.lines import plain_line, run_lines, write_log
from canary.outputs.log.short_lines import short_lines
from canary.outputs.traces.view import CollectorState
from canary.plan import Plan
from canary.supervision import isolated, keep_running


def view_of(
    plan: Plan,
    offset_s: float,
    as_json: bool,
    journal: Path = DEFAULT_JOURNAL,
    steps: Collection[LogEntry] = (),
    is_verbose: bool = False,
    page: Callable[[], str] = str,
) -> View:
    """Return the view of an agent's events.

    That is a live screen on a terminal, otherwise lines of text; with `as_json`, lines of JSON.
    Call the view once, with all events. `offset_s` is Unix time minus the agent's monotonic time. `journal`
    is named in the commands that the output suggests. `steps` are log entries from outside the agent, which
    the live screen shows among its own; entries may be added while it is shown. `is_verbose` selects the
    lines of the full log, also on a terminal. `page` returns the URL of the live page, which is empty while
    none is served.
    """
    collector, ids = CollectorState(journal), ShownIds(journal)
    readers = [collector.keep_reading, *([ids.keep_reading] if plan.config.agent.peers else [])]
    trace_view = plan.config.traces.view
    command = trace_command(journal)
    if as_json:
        return partial(_keep_showing, partial(run_lines, write=write, as_json=True, wall_offset_s=offset_s))
    restart_s = {one.name: plan.config.session_down_s(one.shard) for one in (*plan.canaries, *plan.reserve)}
    make_log = LogBuilder if is_verbose else partial(BriefLog, restart_s=restart_s)
    log = make_log(offset_s, trace_view, command, lambda: collector.accepts, alert_id=ids.of)
    text_of: Callable[[LogEntry], str] = partial(short_lines, width=shutil.get_terminal_size().columns)
    if not sys.stdout.isatty():
        text_of = plain_line
    lines = partial(write_log, log=log, write=write, text_of=text_of)
    if is_verbose or not can_redraw():
        view = partial(_with_readers, partial(_keep_showing, lines), readers)
        needs = dict.fromkeys(EVENT_NAMES.keys() - UNLOGGED | TICKS, log.needs)
        return SelectiveView(view, needs, skips_successes=True)
    screen = partial(
        run_screen,
        fleet=plan.config.fleet,
        wall_offset_s=offset_s,
        trace_view=trace_view,
        trace_command=command,
        steps=steps,
        has_collector=lambda: collector.accepts,
        probes=plan.probes,
        page=page,
        has_one_account=plan.has_one_account,
        alert_id=ids.of,
    )
    # A new screen would lack the open incidents and look healthy. Lines show only what happens from then on.
    view = partial(_with_readers, partial(_keep_showing, screen, after_bug=lines), readers)
    observed = dict.fromkeys(OBSERVED, lambda _: True)
    return SelectiveView(view, observed, skips_successes=True, gathered_s=REFRESH_S)


def changes_view(offset_s: float) -> View:
    """Return an async function that prints the changes among an agent's events as lines of JSON.

    `offset_s` is Unix time minus the agent's monotonic time, in seconds.
    """
    lines = partial(write_changes, write=write, wall_offset_s=offset_s)
    return SelectiveView(partial(_keep_showing, lines), dict.fromkeys(CHANGES, lambda _: True))


async def _with_readers(
    view: View, readers: Collection[Callable[[], Awaitable[None]]], events: AsyncIterable[Event]
) -> None:
    async with trio.open_nursery() as nursery:
        for read in readers:
            nursery.start_soon(keep_running, "console", read)
        await view(events)
        nursery.cancel_scope.cancel()


async def _keep_showing(view: View, events: AsyncIterable[Event], after_bug: View | None = None) -> None:
    """Pass all events to `view`.

    After a bug in it, pass the remaining ones to `after_bug`, or to `view` again. The next event starts the
    view again, not a timer. During a backoff the events would pile up, and delay the end of the agent.
    """
    remaining = aiter(events)
    if await _shows_all(view, remaining):
        return
    async for event in remaining:
        if await _shows_all(after_bug or view, _Resumed(event, remaining)):
            return


async def _shows_all(view: View, events: AsyncIterable[Event]) -> bool:
    with isolated("console", fatal=(UserError,)):
        await view(events)
        return True
    return False


class _Resumed:
    """An iterator of one event that was read already, and of the events after it."""

    def __init__(self, first: Event, remaining: AsyncIterator[Event]) -> None:
        self._unread = [first]
        self._remaining = remaining

    def __aiter__(self) -> _Resumed:
        return self

    async def __anext__(self) -> Event:
        if self._unread:
            return self._unread.pop()
        return await anext(self._remaining)

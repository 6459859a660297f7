"""Draws the live screen: the overall state, the delivery matrices, latencies, open incidents, and the latest log entries.

`ScreenState` collects the events, `render` draws a state at a given size, and `run_screen` does both until the events end.
Failures are marked with `!` and a number below 100%, so that they show without colours too.
"""

import math
from collections import deque
from collections.abc import AsyncIterable, Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from textwrap import wrap

import trio
from rich.console import Console, ConsoleDimensions, Group, RenderableType
from rich.live import Live
from rich.text import Text

from canary.events import (
    Availability,
    Event,
    HeartbeatId,
)
from canary.judge.availability import by_shard, total
from canary.judge.coverage import one_node_text, single_nodes
from canary.judge.spotcheck import MatrixPlace
from canary.outputs.availability import share_text, unwatched_text
from canary.outputs.briefing import briefing
from canary.outputs.console.function_states import STYLES, function_lines
from canary.outputs.console.terminal import TextConsole
from canary.outputs.functions import FunctionStatus, LatestProbes
from canary.outputs.live import TREND_STEP_S, LiveState
from canary.outputs.log.lines import LogBuilder, LogEntry
from canary.outputs.status.agent_status import (
    BLIND,
    OK,
    UNKNOWN_STATE,
    median_and_p99,
    overall_state,
    shard_state,
)
from canary.outputs.text import (
    clock_text,
    incident_label,
    latency_error_text,
    maintenance_text,
    one_line,
    percent,
    same_line,
    short_names,
    trace_text,
)
from canary.outputs.trend import level_bars, share_bars
from canary.probe_plan import ProbeGroup

REFRESH_S = 0.25
"""Seconds between two pictures."""
NEW_BUILD_S = 30.0
"""Seconds for which a changed build is marked with `*`."""
FEED_MAX = 40
"""Log entries that are kept."""
FEED_MIN = 3
"""Log entries that are shown at least. A low terminal gets no empty lines above them."""
TREND_LAG_S = 4.0
"""A bar is drawn this many seconds after the end of its time. Before, a missing heartbeat may not be overdue yet (`pause_allowance`), and
the availability would look better than it is."""
TREND_MAX, TREND_MIN = 60, 4
"""The most and the fewest bars of a trend. A terminal that is too narrow for the fewest gets no trends."""
INCIDENTS_MAX = 3
"""Incidents shown in full. The others are only counted."""
FUNCTIONS_MAX = 4
"""The same for the functions of a shard that need attention."""


@dataclass(slots=True)
class ScreenState(LiveState):
    """The data that the live screen of `canary run` shows. Pass every event of the agent to `observe`, in order."""

    feed: deque[LogEntry] = field(default_factory=lambda: deque(maxlen=FEED_MAX))
    trace_command: str = "canary trace"
    """The command that shows a trace if there is no URL. The id of a heartbeat follows it."""
    has_collector: Callable[[], bool] = lambda: True
    """Returns whether the collector accepts traces at present. While it does not, the screen shows no URL of a trace."""
    steps: Collection[LogEntry] = ()
    """Log entries from outside the agent, which are shown among its own, such as the steps of a rehearsal."""
    _log: LogBuilder = field(init=False)

    def __post_init__(self) -> None:
        self._log = LogBuilder(self.wall_offset_s)

    def observe(self, event: Event) -> None:
        self.feed.extend(self._log.observe(event))
        LiveState.observe(self, event)  # `super()` does not work in a dataclass with slots


# --- drawing -------------------------------------------------------------------------------------------------------

_STATE_STYLES = STYLES | {BLIND: "bold white on red"}
_MARK_STYLES = {
    "page": "bold red",
    "suspect": "bold yellow",
    "incident": "bold red",
    "blind": "bold white on red",
    "planned": "bold yellow",
    "clock": "bold yellow",
    "resolved": "green",
    "ok": "green",
    "rehearse": "bold cyan",
}
_Cells = dict[MatrixPlace, float | None]
"""The share of the last heartbeats that arrived in time, for each pair of nodes. None if there is no current result."""
_ShardStates = dict[str, tuple[str, str]]
"""The state of each shard, as a word and as a sentence."""
_CELL_WIDTH = 5
_LABEL_WIDTH_MAX = 26
_CORNER = "accepted \\ received"


def render(state: ScreenState, width: int, height: int) -> RenderableType:
    """Return the live screen for `width` columns and `height` lines: the state of the shards, and the latest log entries."""
    if state.now == -math.inf:
        return Text(f"canary {state.fleet}  attaching", no_wrap=True, overflow="ellipsis")
    cells = state.cells()
    shards, functions = _shard_states(state), state.functions()
    top = [
        *_header(state, shards, functions),
        *_own_faults(state),
        *_maintenance(state),
        *_untested(state, cells, width),
        Text(""),
        *function_lines(functions, width, FUNCTIONS_MAX),
        *([Text("")] if functions else []),
        *_shards(state, shards, cells, width),
        *_incidents(state, width),
    ]
    if len(top) + FEED_MIN + 1 > height:
        top = [line for line in top if line.plain]
    feed = _feed(state, max(FEED_MIN, height - len(top) - 2))
    lines = [*top, Text(""), *feed]
    for line in lines:
        line.plain = same_line(line.plain)  # names of nodes and builds come from the shard
        line.no_wrap, line.overflow = True, "ellipsis"
        line.truncate(width, overflow="ellipsis")
    # The terminal prints `^C` behind the last line. If that were wrapped, the next picture would begin a line too low.
    lines[-1].truncate(max(1, width - len("^C")), overflow="ellipsis")
    return Group(*lines)


def _header(state: ScreenState, shards: _ShardStates, functions: Sequence[FunctionStatus]) -> Iterator[Text]:
    found, sentence = overall_state(state, {name: word for name, (word, _) in shards.items()}, "", functions)
    if found in (OK, UNKNOWN_STATE) and not shards:
        found, sentence = UNKNOWN_STATE, "No heartbeat was judged yet."
    yield Text.assemble((f" {found.upper()} ", _STATE_STYLES[found]), f"  {sentence}")
    recent = total(state.availability.recent(state.now))
    yield Text.assemble(
        ("canary ", "bold"),
        f"{state.fleet}  {clock_text(state.wall)}  availability ",
        (
            share_text(recent.share),
            "dim" if recent.unwatched and not recent.failed else _share_style(recent.share),
        ),
        f" in {state.availability.window_s:g} s",
        (unwatched_text(recent), "bold yellow"),
        f"  {state.sent} heartbeats sent",
    )


def _shard_states(state: ScreenState) -> _ShardStates:
    rates, recent = state.rates(), by_shard(state.availability.recent(state.now))
    silent = set(state.last_nodes.values()) - set(state.sessions.values())
    states = {}
    for shard in sorted({*(cell.shard for cell in rates), *state.reach_trends, *state.tiers}):
        nodes = sorted(silent & {cell.receiver_node for cell in rates if cell.shard == shard})
        states[shard] = shard_state(shard, state, rates, recent.get(shard, Availability()), nodes)
    return states


def _untested(state: ScreenState, cells: _Cells, width: int) -> Iterator[Text]:
    if None in state.sessions.values():
        return  # a canary without a session may reach another node
    nodes = [(cell.shard, node) for cell in cells for node in (cell.sender_node, cell.receiver_node)]
    for shard, node in single_nodes(nodes).items():
        if shard in state.reach_trends:  # by then each route has had a heartbeat
            yield from (Text(line, style="bold yellow") for line in wrap(one_node_text(shard, node), width))


def _own_faults(state: ScreenState) -> Iterator[Text]:
    if state.blind is not None:
        since = clock_text(state.blind.since_at + state.wall_offset_s)
        words = f"! THIS AGENT IS BLIND since {since}: {one_line(state.blind.reason)}"
        yield Text(words, style="bold white on red")
    if state.clock is not None:
        yield Text(f"! {one_line(state.clock.reason)}", style="bold yellow")


def _maintenance(state: ScreenState) -> Iterator[Text]:
    for window in state.maintenance.values():
        yield Text(maintenance_text(window), style="bold yellow")


def _shards(state: ScreenState, shards: _ShardStates, cells: _Cells, width: int) -> Iterator[Text]:
    if not shards:
        yield Text("no heartbeat was due yet", style="dim")
        yield Text("")
    longest = max((len(_node_text(state, cell.sender_node)) for cell in cells), default=0)
    label_width = min(max(longest, len(_CORNER)) + 1, _LABEL_WIDTH_MAX)
    for shard, (word, sentence) in shards.items():
        yield _shard_title(state, shard, word)
        if word == UNKNOWN_STATE:
            yield Text(f"! {sentence}", style="bold yellow")
        yield from _trends(state, shard, width)
        if here := {cell: reach for cell, reach in cells.items() if cell.shard == shard}:
            yield from _matrix(state, here, label_width, width)
        if leaked := state.leaked(shard):
            yield Text(f"! {percent(leaked)} reaches canaries outside the channel", style="bold red")
        yield Text("")


def _shard_title(state: ScreenState, shard: str, word: str) -> Text:
    error_s = state.latency_errors.get(shard, 0.0)
    parts = []
    for words, together in (("same region", True), ("cross-region", False)):
        if latencies := state.latencies.get((shard, together)):
            p50_s, p99_s = median_and_p99(latencies)
            error = latency_error_text(p50_s, error_s)
            parts.append(f"{words} {_milliseconds(p50_s)}/{_milliseconds(p99_s)} ms{error}")
    return Text.assemble(
        (f"{shard} ", "bold"),
        "text " if any(group.shard == shard for group in state.probes.groups) else "",
        (word.upper(), _STATE_STYLES[word]),
        (f"  may lose {state.tolerated[shard]:.2%}" if shard in state.tolerated else "", "dim"),
        (f"  latency p50/p99 {', '.join(parts)}" if parts else "", "dim"),
    )


def _trends(state: ScreenState, shard: str, width: int) -> Iterator[Text]:
    # Bars for the availability and for the mean latency of each ten seconds. The latest are at the right.
    if shard not in state.reach_trends:
        return
    near, far = (state.latency_trends.get((shard, together)) for together in (True, False))
    latencies = {"same region": near, "cross-region": far} if near and far else {"latency": near or far}
    names = ["availability", *latencies]
    count = min((width - sum(len(f"  {name} ") for name in names)) // len(names), TREND_MAX)
    judged_at = state.now - TREND_LAG_S - TREND_STEP_S
    shares = state.reach_trends[shard].ratios(judged_at, max(count, 0))
    first = next((number for number, share in enumerate(shares) if share is not None), count)
    if count < TREND_MIN or first == count:
        return
    line = Text.assemble(("availability ", "dim"))
    for share in shares[first:]:
        line.append(share_bars([share]), _share_style(share))
    for name, trend in latencies.items():
        if trend is not None:
            line.append(f"  {name} ", "dim")
            line.append(level_bars(trend.ratios(judged_at, count)[first:]))
    yield line


def _matrix(state: ScreenState, cells: _Cells, label_width: int, width: int) -> Iterator[Text]:
    # A row stands for a node that accepted heartbeats, a column for a node that delivered them. The columns are grouped
    # by region, the shard's own region first. All `cells` must belong to the same shard.
    shard = next(iter(cells)).shard
    if label_width + _columns_width(_columns(cells)) > width:
        cells = _by_region(cells)
    columns = sorted(_columns(cells), key=lambda column: (column[0] != state.homes[shard], column))
    yield _matrix_head(columns, label_width)
    for node in sorted({cell.sender_node for cell in cells}):
        line = Text(_fitted(_node_text(state, node), label_width))
        for region, receiver_node in columns:
            line.append(" " * _group_gap(columns, region, receiver_node))
            line.append_text(_cell_text(cells, MatrixPlace(shard, node, region, receiver_node)))
        yield line


def _columns(cells: Iterable[MatrixPlace]) -> list[tuple[str, str]]:
    return sorted({(cell.receiver_region, cell.receiver_node) for cell in cells})


def _matrix_head(columns: list[tuple[str, str]], label_width: int) -> Text:
    head = Text(_fitted(_CORNER, label_width), style="dim")
    short = short_names([node for _, node in columns])
    for region, node in columns:
        gap = _group_gap(columns, region, node)
        head.append(f" {region}:" if gap else "")
        head.append(short[node][1 - _CELL_WIDTH :].rjust(_CELL_WIDTH))  # a space separates it from the next
    return head


def _columns_width(columns: list[tuple[str, str]]) -> int:
    return sum(_CELL_WIDTH + _group_gap(columns, *column) for column in columns)


def _group_gap(columns: list[tuple[str, str]], region: str, node: str) -> int:
    # The name of a region needs room before its first column only.
    first = next(column for column in columns if column[0] == region)
    return len(region) + 2 if (region, node) == first else 0


def _by_region(cells: _Cells) -> _Cells:
    # For terminals that are too narrow for a column for each node: each region has one column, with the mean of their
    # shares.
    shares: dict[MatrixPlace, list[float]] = {}
    for cell, reach in cells.items():
        shares.setdefault(cell._replace(receiver_node="all"), []).extend([] if reach is None else [reach])
    return {cell: sum(found) / len(found) if found else None for cell, found in shares.items()}


def _cell_text(cells: _Cells, cell: MatrixPlace) -> Text:
    if cell not in cells:
        return Text("-".rjust(_CELL_WIDTH), style="dim")
    reach = cells[cell]
    if reach is None:
        return Text("...".rjust(_CELL_WIDTH), style="dim")
    return Text(f"{'' if reach == 1 else '!'}{percent(reach)}".rjust(_CELL_WIDTH), style=_share_style(reach))


def _node_text(state: ScreenState, node: str) -> str:
    changed_at = state.build_changed_at.get(node)
    new = changed_at is not None and state.now - changed_at < NEW_BUILD_S
    return f"{node} {state.builds.get(node, '')}{'*' if new else ''}"


def _incidents(state: ScreenState, width: int) -> Iterator[Text]:
    if not state.incidents:
        listening = sum(map(len, state.outsiders.values()))
        outside = f"; {listening} listening outside the channel" if listening else ""
        yield Text(f"no incident is open{outside}", style="dim")
    lines_max = 3 if width >= 80 else 1  # on a narrow screen, wrapped lines would displace the log
    for incident in state.gravest_incidents()[:INCIDENTS_MAX]:
        brief = briefing(incident, state.wall - incident.onset_wall)
        style = "bold yellow" if incident.is_ticket else "bold red"
        yield Text(f"! {incident_label(incident)}  {brief.headline}", style=style)
        for text in brief.lines:
            yield from map(
                Text,
                wrap(
                    text,
                    width,
                    initial_indent="  ",
                    subsequent_indent="  ",
                    break_on_hyphens=False,
                    max_lines=lines_max,
                ),
            )
        for example in incident.examples[:1]:
            yield _trace_line(example, state, width)
    if len(state.incidents) > INCIDENTS_MAX:
        yield Text(f"! and {len(state.incidents) - INCIDENTS_MAX} more incidents", style="bold red")


def _trace_line(example: HeartbeatId, state: ScreenState, width: int) -> Text:
    view = state.trace_view if state.has_collector() else ""
    line = f"  {trace_text(example, view, state.trace_command)}"
    if not view and len(line) > width:  # a command without the end of its id is useless
        line = f"  {state.trace_command} --last-failed"
    return Text(line)


def _feed(state: ScreenState, lines: int) -> list[Text]:
    entries = list(state.feed)
    if state.steps:
        entries = sorted([*entries, *state.steps], key=lambda entry: entry.wall)
    return [
        Text.assemble(
            (f"{clock_text(told.wall)} ", "dim"),
            (f"{told.mark.upper():<9}", _MARK_STYLES.get(told.mark, "")),
            told.text,
        )
        for told in entries[-lines:]
    ]


def _share_style(share: float | None) -> str:
    if share is None:
        return "dim"
    if share == 1:
        return "green"
    return "bold red" if share < 0.5 else "bold yellow"


def _milliseconds(seconds: float) -> str:
    value_ms = seconds * 1000
    return f"{value_ms:.1f}" if value_ms < 10 else f"{value_ms:.0f}"


def _fitted(text: str, width: int) -> str:
    return text.ljust(width) if len(text) <= width else text[: width - 1] + "…"


# --- the output ----------------------------------------------------------------------------------------------------


Picture = Callable[[int, int], RenderableType]
"""Draws the current picture. The arguments are the numbers of columns and of lines."""


async def run_screen(
    events: AsyncIterable[Event],
    fleet: str,
    wall_offset_s: float,
    trace_view: str = "",
    console: Console | None = None,
    trace_command: str = "canary trace",
    steps: Collection[LogEntry] = (),
    has_collector: Callable[[], bool] = lambda: True,
    probes: Sequence[ProbeGroup] = (),
) -> None:
    """Show the live screen until `events` ends. The last picture stays in the terminal.

    Args:
        wall_offset_s: Unix time minus the agent's monotonic time.
        trace_view: URL of the page that shows a trace, with `{trace_id}` in place of the id.
        trace_command: the command that shows a trace if there is no URL. The id of a heartbeat follows it.
        steps: log entries that the agent did not write, such as the steps of a rehearsal. They are shown among its own. Entries
            may be added while the screen runs.
        has_collector: returns whether the collector accepts traces at present. While it does not, no URL is shown.
        probes: the functions that the agent probes.
    """
    state = ScreenState(
        fleet,
        wall_offset_s,
        trace_view,
        trace_command=trace_command,
        has_collector=has_collector,
        steps=steps,
        probes=LatestProbes(probes),
    )
    await show_live(events, state.observe, partial(render, state), console or TextConsole())


async def show_live(
    events: AsyncIterable[Event],
    observe: Callable[[Event], None],
    picture: Picture,
    console: Console,
    transient: bool = False,
) -> None:
    """Pass each event to `observe`, and redraw the terminal four times a second, until `events` ends.

    `picture` returns what to draw, given the numbers of columns and lines. With `transient`, the last picture is removed. A
    thread writes to the terminal, so a terminal that accepts no output (Ctrl-S, a slow line) does not delay the caller.
    """
    live = Live(console=console, auto_refresh=False, vertical_overflow="crop", transient=transient)
    drawing = _Drawing(picture, live, console.size)
    with live:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(drawing.keep_drawing)
            async for event in events:
                observe(event)
            nursery.cancel_scope.cancel()
        drawing.show(drawing.next_picture())


@dataclass(slots=True)
class _Drawing:
    picture: Picture
    live: Live
    size: ConsoleDimensions
    """The size of the terminal when the last picture was drawn."""

    async def keep_drawing(self) -> None:
        while True:
            await trio.to_thread.run_sync(self.show, self.next_picture())
            await trio.sleep(REFRESH_S)

    def next_picture(self) -> RenderableType:
        return self.picture(self.live.console.width, self.live.console.height)

    def show(self, drawn: RenderableType) -> None:
        console = self.live.console
        if console.size != self.size:
            # A terminal that is resized wraps the last picture anew, so its lines can no longer be found and replaced.
            self.size = console.size
            console.clear()
        self.live.update(drawn, refresh=True)

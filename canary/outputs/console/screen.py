"""Draws the live screen.

It has the overall state, the delivery matrices, latencies, open incidents, and the latest log entries.
`ScreenState` collects the events, `render` draws a state at a given size, and `run_screen` does both until
the events end. A word or a mark repeats what each colour means.
"""

import math
from collections import deque
from collections.abc import AsyncIterable, Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from functools import cache, partial
from itertools import islice
from operator import attrgetter
from textwrap import TextWrapper, wrap

from msgspec.structs import replace
from rich.console import Console, Group, RenderableType
from rich.text import Text

from canary.config.document import DEFAULT_FLEET
from canary.events import (
    UNKNOWN,
    Availability,
    Event,
    HeartbeatId,
    Incident,
    IncidentId,
    NodeCoverage,
    RowState,
)
from canary.judge.availability import by_shard, total
from canary.judge.coverage import beside_incidents, forbids_green, present_gaps, warning_text
from canary.judge.spotcheck import MatrixPlace
from canary.lists import number_text
from canary.outputs.availability import share_text, states_share, unwatched_text
from canary.outputs.briefing import briefing
from canary.outputs.briefing.wordings import latency_text
from canary.outputs.cell_reading import CellReading
from canary.outputs.console.briefings import HEADLINE_STYLES, body_texts
from canary.outputs.console.function_states import STYLES, function_lines
from canary.outputs.console.grid import GridCell, grid_lines
from canary.outputs.console.redrawing import show_live
from canary.outputs.console.screen_log import ScreenLog, feed_lines
from canary.outputs.console.terminal import TextConsole, hanging_indent
from canary.outputs.functions import (
    OK,
    PAGE,
    STARTING,
    TICKET,
    UNKNOWN_STATE,
    FunctionStatus,
    LatestProbes,
    few_names_text,
    shown_state,
)
from canary.outputs.live import TREND_STEP_S, LiveBatch, LiveState
from canary.outputs.log.entries import LogEntry
from canary.outputs.node_matrix import NO_LIMIT
from canary.outputs.status.agent_status import (
    BLIND,
    ORDER,
    latency_quantiles,
    overall_state,
    shard_state,
    with_gaps,
)
from canary.outputs.text import (
    clock_text,
    latency_error_text,
    maintenance_text,
    one_line,
    percent,
    same_line,
    trace_text,
)
from canary.outputs.trend import level_bars, share_bars
from canary.probe_plan import ProbeGroup
from canary.supervision import current_supervisor

NEW_BUILD_S = 30.0
"""Seconds for which a changed build is marked with `*`."""
FEED_MAX = 40
"""Log entries that are kept."""
FEED_MIN = 3
"""Log entries for which a low terminal makes room by showing less detail above them."""
TREND_LAG_S = 4.0
"""A bar is drawn this many seconds after the end of its time. Before, a missing heartbeat may not be overdue
yet (`pause_allowance`), and the availability would look better than it is.
"""
TREND_MAX, TREND_MIN = 60, 4
"""The most and the fewest bars of a trend. A terminal that is too narrow for the fewest gets no trends."""
INCIDENTS_MAX = 3
"""Incidents shown in full. The others are only counted."""
FUNCTIONS_MAX = 4
"""The same for the functions of a shard that need attention."""
FEW_ROWS = 4
"""The rows of a matrix in a low terminal."""


@dataclass(slots=True)
class ScreenState(LiveState):
    """The data that the live screen of `canary run` shows.

    Pass every event of the agent to `observe`, in order.
    """

    feed: deque[LogEntry] = field(default_factory=lambda: deque(maxlen=FEED_MAX))
    trace_command: str = "canary trace"
    """The command that shows a trace if there is no URL. The id of a heartbeat follows it."""
    has_collector: Callable[[], bool] = lambda: True
    """Returns whether the collector accepts traces at present.

    While it does not, the screen shows no URL of a trace.
    """
    steps: Collection[LogEntry] = ()
    """Log entries from outside the agent, which are shown among its own, such as the steps of a rehearsal."""
    page: Callable[[], str] = str
    """Returns the URL of the live page, or an empty text."""
    alert_id: Callable[[Incident], IncidentId] = attrgetter("id")
    """As in `LogBuilder`."""
    _log: ScreenLog = field(init=False)

    def __post_init__(self) -> None:
        self._log = ScreenLog(self.wall_offset_s, alert_id=self.alert_id)

    def observe(self, event: Event | LiveBatch) -> None:
        if isinstance(event, LiveBatch):
            self.observe_batch(event)
            return
        LiveState.observe(self, event)  # `super()` does not work in a dataclass with slots
        if self._log.needs(event):
            self.feed.extend(self._log.observe(event))


# --- drawing ------------------------------------------------------------------------------------------------

_STATE_STYLES = STYLES | {BLIND: "bold white on red"}
_Cells = dict[MatrixPlace, CellReading]
_ShardStates = dict[str, tuple[str, str]]
"""The state of each shard, as a word and as a sentence."""


class _Detail(IntEnum):
    """How much the screen shows. Each level leaves out what the levels before it do."""

    ALL = 0
    NO_GAPS = 1
    NO_TRENDS = 2
    SMALL_HEALTHY_MATRICES = 3
    NO_HEALTHY_MATRICES = 4
    NO_HEALTHY_SHARDS = 5
    SMALL_MATRICES = 6
    SHORT_INCIDENTS = 7


def render(state: ScreenState, width: int, height: int) -> RenderableType:
    """Return the live screen for `width` columns and `height` lines.

    It has open incidents, the shards, and the latest log entries.
    A low terminal gets less detail, and then loses the last lines. So the next step comes early.
    """
    if state.now == -math.inf:
        return Group(*_verdict_lines(STARTING, "The test clients connect.", width))
    cells = state.readings()
    shards = _shard_states(state)
    functions = state.functions()
    gaps = _gaps(state, cells)
    verdict = _verdict(state, shards, functions, gaps, width)
    head = [
        *_figures(state, width),
        *_own_faults(state),
        *_nodes_down(state),
        *_maintenance(state),
        *_untested(gaps, width),
        Text(""),
    ]
    # While text fails on a shard, that is why its other functions are not measured.
    failing = {shard for shard in shards if states_share(state.text_incidents(shard))}
    functions = [
        status for status in functions if status.state != UNKNOWN_STATE or status.shard not in failing
    ]
    function_rows = [*function_lines(functions, width, FUNCTIONS_MAX), Text("")] if functions else []
    # Most levels of detail have the same matrices and incidents, which take most of the time.
    matrix = cache(partial(_matrix, state, cells, width))
    incidents = cache(lambda is_short: [*_incidents(state, width, is_short)])
    for detail in _Detail:
        top = [*verdict, *incidents(detail >= _Detail.SHORT_INCIDENTS), *head, *function_rows]
        top += islice(_shards(state, shards, matrix, width, detail), 2 * height)  # half may be gaps
        if detail >= _Detail.NO_GAPS:
            top = [*(line for line in top if line.plain), Text("")]
        if len(top) + FEED_MIN < height:
            break
    entries = sorted([*state.feed, *state.steps], key=lambda entry: entry.wall)
    # The cursor needs a line below the last one.
    lines = [*top, *feed_lines(entries, width - len("^C"), height - len(top) - 1)][: max(1, height - 1)]
    for line in lines:
        line.plain = same_line(line.plain)  # names of nodes and builds come from the shard
        line.no_wrap, line.overflow = True, "ellipsis"
        line.truncate(width, overflow="ellipsis")
    # The terminal prints `^C` behind the last line. If that were wrapped, the next picture would begin a line
    # too low.
    lines[-1].truncate(max(1, width - len("^C")), overflow="ellipsis")
    return Group(*lines)


def _verdict(
    state: ScreenState,
    shards: _ShardStates,
    functions: Sequence[FunctionStatus],
    gaps: Sequence[NodeCoverage],
    width: int,
) -> list[Text]:
    """Return the overall state, unless the headlines of the incidents show it."""
    shard_words = {shard: word for shard, (word, _) in shards.items()}
    word, sentence = overall_state(state, shard_words, "", functions, _failing_parts())
    word, sentence = with_gaps(word, sentence, [gap for gap in gaps if forbids_green(gap)])
    if word in (OK, UNKNOWN_STATE) and not shards:
        word, sentence = UNKNOWN_STATE, "No heartbeat was judged yet."
    return [] if word in (PAGE, TICKET) and state.incidents else _verdict_lines(word, sentence, width)


def _failing_parts() -> Sequence[str]:
    supervisor = current_supervisor()
    return supervisor.failing_parts() if supervisor else ()


def _verdict_lines(word: str, sentence: str, width: int, style: str = "") -> list[Text]:
    badge = f" {word.upper()} "
    first, *others = _wrapped(f"{badge} {sentence}", width)
    return [
        Text.assemble((badge, _STATE_STYLES[word]), (first[len(badge) :], style)),
        *(Text(line, style) for line in others),
    ]


def _wrapped(text: str, width: int, lines_max: int = 3) -> list[str]:
    wrapper = TextWrapper(
        max(width, 30),
        "",
        hanging_indent(text),
        break_on_hyphens=False,
        max_lines=lines_max,
        placeholder=" …",
    )
    return wrapper.wrap(text)


def _availability_line(state: ScreenState) -> Text:
    recent = total(state.availability.recent(state.now))
    unwatched = unwatched_text(recent)
    if states_share(state.incidents.values()):
        return Text(unwatched.removeprefix("; "), "bold yellow")
    is_unproven = (recent.unwatched or state.incidents) and not recent.failed
    line = Text.assemble(
        "availability ",
        (share_text(recent.share), "dim" if is_unproven else _share_style(recent.share)),
        f" in {state.availability.window_s:g} s",
        (unwatched, "bold yellow"),
    )
    within_regions = [one for (_, is_same), kept in state.latencies.items() if is_same for one in kept]
    if within_regions and not state.incidents:
        median_s, p95_s = latency_quantiles(within_regions, 0.5, 0.95)
        line.append(f"   latency: median {latency_text(median_s)}, p95 {latency_text(p95_s)}")
    return line


def _figures(state: ScreenState, width: int) -> Iterator[Text]:
    if line := _availability_line(state):
        yield line
    facts = [clock_text(state.wall), f"{number_text(state.sent, 'heartbeat')} sent"]
    facts += [f"live page {page}"] if (page := state.page()) else []
    facts += [f"fleet {state.fleet}"] if state.fleet != DEFAULT_FLEET else []
    if listening := sum(map(len, state.outsiders.values())):
        facts.append(f"{number_text(listening, 'test client')} listening for leaks")
    while len(facts) > 1 and len("   ".join(facts)) > width:
        facts.pop()
    yield Text("   ".join(facts), "dim")


def _shard_states(state: ScreenState) -> _ShardStates:
    rates = state.rates()
    recent = by_shard(state.availability.recent(state.now))
    nodes_without_session = set(state.last_nodes.values()) - set(state.sessions.values())
    states = {}
    for shard in sorted({*(cell.shard for cell in rates), *state.reach_trends, *state.tiers}):
        nodes = sorted(nodes_without_session & {cell.receiver_node for cell in rates if cell.shard == shard})
        states[shard] = shard_state(shard, state, rates, recent.get(shard, Availability()), nodes)
    return states


def _gaps(state: ScreenState, cells: _Cells) -> list[NodeCoverage]:
    if None in state.sessions.values():
        return []  # a canary without a session may reach another node
    nodes = [(cell.shard, node) for cell in cells for node in (cell.sender_node, cell.receiver_node)]
    gaps = beside_incidents(present_gaps(nodes, state.reached), state.incidents.values())
    return [gap for gap in gaps if gap.shard in state.reach_trends]  # by then each route has had a heartbeat


def _untested(gaps: Sequence[NodeCoverage], width: int) -> Iterator[Text]:
    for gap in gaps:
        yield from (Text(line, style="bold yellow") for line in wrap(one_line(warning_text(gap)), width))


def _own_faults(state: ScreenState) -> Iterator[Text]:
    if state.blind is not None:
        since = clock_text(state.blind.since_at + state.wall_offset_s)
        words = f"! THIS AGENT IS BLIND since {since}: {one_line(state.blind.reason)}"
        yield Text(words, style="bold white on red")
    if state.incidents and (parts := _failing_parts()):
        yield Text(f"! A bug in canary has interrupted: {', '.join(parts)}", style="bold yellow")
    if state.clock is not None:
        yield Text(f"! {one_line(state.clock.reason)}", style="bold yellow")


def _nodes_down(state: ScreenState) -> Iterator[Text]:
    if nodes := state.nodes_down():
        yield Text(f"! DOWN, no client is connected: {', '.join(nodes)}", style="bold red")


def _maintenance(state: ScreenState) -> Iterator[Text]:
    for window in state.maintenance.values():
        yield Text(maintenance_text(window), style="bold yellow")


def _shards(
    state: ScreenState,
    shards: _ShardStates,
    matrix: Callable[[str, int], list[Text]],
    width: int,
    detail: _Detail,
) -> Iterator[Text]:
    """Yield the lines of each shard, first those of the shards that need attention."""
    if not shards:
        yield Text("no heartbeat was due yet", style="dim")
        yield Text("")
    healthy = [shard for shard, (word, _) in shards.items() if word == OK and not state.leaked(shard)]
    only_counted = healthy if detail >= _Detail.NO_HEALTHY_SHARDS and len(healthy) > 1 else []
    for shard in sorted(shards.keys() - only_counted, key=lambda name: (ORDER.index(shards[name][0]), name)):
        word, sentence = shards[shard]
        yield _shard_title(state, shard, word)
        if word == UNKNOWN_STATE:
            yield Text(f"! {sentence}", style="bold yellow")
        if detail < _Detail.NO_TRENDS:
            yield from _trends(state, shard, width)
        if word != OK or detail < _Detail.NO_HEALTHY_MATRICES:
            small_from = _Detail.SMALL_HEALTHY_MATRICES if word == OK else _Detail.SMALL_MATRICES
            yield from matrix(shard, FEW_ROWS if detail >= small_from else NO_LIMIT)
        if leaked := state.leaked(shard):
            yield Text(f"! {percent(leaked)} reaches test clients outside the channel", style="bold red")
        yield Text("")
    if only_counted:
        count, names = f"{len(only_counted)} shards ", f"  {few_names_text(only_counted)}"
        yield Text.assemble((count, "bold"), (OK.upper(), _STATE_STYLES[OK]), (names, "dim"))


def _shard_title(state: ScreenState, shard: str, word: str) -> Text:
    error_s = state.latency_errors.get(shard, 0.0)
    parts = []
    for words, is_same_region in (("same region", True), ("cross-region", False)):
        if latencies := state.latencies.get((shard, is_same_region)):
            p50_s, p95_s = latency_quantiles(latencies, 0.5, 0.95)
            error = "" if is_same_region else latency_error_text(p50_s, error_s)
            parts.append(f"{words} {_milliseconds(p50_s)}/{_milliseconds(p95_s)} ms{error}")
    title = Text.assemble((f"{shard} ", "bold"))
    if any(group.shard == shard for group in state.probes.groups):
        title.append("text ")  # the functions have states of their own
    if incidents := state.text_incidents(shard):
        word = shown_state(incidents)
    title.append(word.upper(), _STATE_STYLES[word])
    if shard in state.tolerated:
        title.append(f"  may lose {state.tolerated[shard]:.2%}", "dim")
    # Those of a single region are at the top. During an incident, its rows and the grid are more recent.
    if parts and not incidents and state.latencies.keys() != {(shard, True)}:
        title.append(f"  median/p95 {', '.join(parts)}", "dim")
    return title


def _trends(state: ScreenState, shard: str, width: int) -> Iterator[Text]:
    """Yield a line of bars for the availability and the mean latency of each ten seconds, if any fit.

    The latest are at the right.
    """
    if shard not in state.reach_trends:
        return
    same_region = state.latency_trends.get((shard, True))
    cross_region = state.latency_trends.get((shard, False))
    if same_region and cross_region:
        latencies = {"same region": same_region, "cross-region": cross_region}
    elif only := same_region or cross_region:
        latencies = {"latency": only}
    else:
        latencies = {}
    # A latency has its room before it has results, so that the bars do not move then.
    names = ["availability", *(latencies or ["latency"])]
    room = width - sum(len(f"  {name} ") for name in names)
    bar_count = min(room // len(names), TREND_MAX)
    if bar_count < TREND_MIN:
        return

    judged_at = state.now - TREND_LAG_S - TREND_STEP_S
    shares = state.reach_trends[shard].ratios(judged_at, bar_count)
    first_known = next((number for number, share in enumerate(shares) if share is not None), None)
    if first_known is None:
        return
    line = Text.assemble(("availability ", "dim"))
    for share in shares[first_known:]:
        line.append(share_bars([share]), _share_style(share))
    for name, trend in latencies.items():
        line.append(f"  {name} ", "dim")
        line.append(level_bars(trend.ratios(judged_at, bar_count)[first_known:]))
    yield line


def _matrix(state: ScreenState, cells: _Cells, width: int, shard: str, rows_max: int) -> list[Text]:
    places = [place for place in cells if place.shard == shard]
    if not places:
        return []
    builds = {node: _build_text(state, node) for node in {place.sender_node for place in places}}
    grid = [GridCell(*place, cells[place], builds[place.sender_node]) for place in places]
    alarms = {node: "DOWN" for node in state.nodes_down() if node in builds}
    return grid_lines(grid, alarms, width, state.homes[shard], rows_max)


def _build_text(state: ScreenState, node: str) -> str:
    is_new = state.now - state.build_changed_at.get(node, -math.inf) < NEW_BUILD_S
    return state.builds.get(node, UNKNOWN) + ("*" if is_new else "")


def _incidents(state: ScreenState, width: int, is_short: bool) -> Iterator[Text]:
    failing_first = sorted(state.gravest_incidents(), key=lambda incident: bool(incident.recovering))
    for incident in failing_first[:INCIDENTS_MAX]:
        yield from _incident_lines(incident, state, width, is_short)
    if len(state.incidents) > INCIDENTS_MAX:
        yield Text(f"! and {len(state.incidents) - INCIDENTS_MAX} more incidents", style="bold red")


def _incident_lines(incident: Incident, state: ScreenState, width: int, is_short: bool) -> Iterator[Text]:
    brief = briefing(incident, state.wall - incident.onset_wall)
    word = shown_state([incident])
    yield from _verdict_lines(word, brief.headline, width, HEADLINE_STYLES[word])
    if is_short:
        brief = replace(
            brief, rows=tuple(row for row in brief.rows if row.state in (RowState.FAILING, RowState.SLOW))
        )
    for part in body_texts(brief):
        is_cut = is_short and part.text.strip() not in brief.notes
        yield from (Text(line, part.style) for line in _wrapped(part.text, width, 1 if is_cut else 4))
    yield Text(f"  Incident {state.alert_id(incident)}", "dim")
    if incident.examples:
        yield _trace_line(incident.examples[0], state, width)
    yield Text("")


def _trace_line(example: HeartbeatId, state: ScreenState, width: int) -> Text:
    view = state.trace_view if state.has_collector() else ""
    line = f"  {trace_text(example, view, state.trace_command)}"
    if not view and len(line) > width:  # a command without the end of its id is useless
        line = f"  {state.trace_command} --last-failed"
    return Text(line, "dim")


def _share_style(share: float | None) -> str:
    if share is None:
        return "dim"
    if share == 1:
        return "green"
    return "bold red" if share < 0.5 else "bold yellow"


def _milliseconds(seconds: float) -> str:
    value_ms = seconds * 1000
    return f"{value_ms:.1f}" if value_ms < 10 else f"{value_ms:.0f}"


# --- the output ---------------------------------------------------------------------------------------------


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
    page: Callable[[], str] = str,
    alert_id: Callable[[Incident], IncidentId] = attrgetter("id"),
    has_one_account: bool = False,
) -> None:
    """Show the live screen until `events` ends. The last picture stays in the terminal.

    Args:
        wall_offset_s: Unix time minus the agent's monotonic time.
        trace_view: URL of the page that shows a trace, with `{trace_id}` in place of the id.
        trace_command: the command that shows a trace if there is no URL. The id of a heartbeat follows it.
        steps: log entries that the agent did not write, such as the steps of a rehearsal. They are shown
            among its own. Entries may be added while the screen runs.
        has_collector: returns whether the collector accepts traces at present. While it does not, no URL is
            shown.
        probes: the functions that the agent probes.
        page, alert_id, has_one_account: as in `ScreenState`.
    """
    state = ScreenState(
        fleet,
        wall_offset_s,
        trace_view,
        trace_command=trace_command,
        has_collector=has_collector,
        steps=steps,
        probes=LatestProbes(probes),
        page=page,
        has_one_account=has_one_account,
        alert_id=alert_id,
    )
    await show_live(events, state.observe, partial(render, state), console or TextConsole())

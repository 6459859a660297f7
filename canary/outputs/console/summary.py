"""Writes the result of a spot check as tables, sentences and JUnit: the output of `canary check`.

`canary/judge/spotcheck/` decides the result, and `diagnosis.py` explains it. This module writes neither to a
terminal nor to a file.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import dataclass, replace

import msgspec
from rich.console import Console, ConsoleOptions, Group, RenderableType
from rich.text import Text

from canary.config import Shard
from canary.events import (
    Activity,
    Availability,
    CanaryName,
    Event,
    HeartbeatId,
    NodeCoverage,
    RowState,
    Scope,
    Tried,
    Verdict,
    trace_id,
    trace_url,
)
from canary.judge.coverage import warning_text
from canary.judge.probe_results import FunctionState
from canary.judge.spotcheck import (
    Health,
    SilentNode,
    SpotCheckCell,
    SpotCheckResult,
    judge_spot_check,
    silent_nodes,
)
from canary.judge.spotcheck.arrivals import is_all_repeated, is_not_echoed
from canary.judge.spotcheck.functions import CheckedFunction
from canary.judge.spotcheck.latency import LatencyLimit, MeasuredLatency
from canary.judge.spotcheck.rows import spot_rows
from canary.judge.spotcheck.slowdowns import find_slowdowns
from canary.outputs.availability import availability_text
from canary.outputs.briefing.wordings import sentences
from canary.outputs.cell_reading import CellReading
from canary.outputs.console.briefings import row_texts
from canary.outputs.console.diagnosis import CheckBriefing, diagnose, limit_text, sessions_text
from canary.outputs.console.follow_up import FollowUp
from canary.outputs.console.functions import (
    CheckedFunctionTables,
    function_cases,
    function_names_text,
    function_text,
    having,
    with_where,
)
from canary.outputs.console.grid import GridCell, grid_lines
from canary.outputs.console.terminal import WrappedText
from canary.outputs.junit import Case, CaseOutcome, junit_text
from canary.outputs.text import (
    EXAMPLES_MAX,
    one_line,
    same_line,
)

NO_FOLLOW_UP = FollowUp()
HEALTHY_GRIDS_MAX = 3
GRID_ROWS_MAX, GRID_WIDTH_MAX = 6, 120
"""The width matters in a pipe, which has none of its own."""


class ExampleTrace(msgspec.Struct, frozen=True):
    """A message that was not delivered correctly, with the id and the URL of its trace."""

    heartbeat: str
    trace_id: str
    url: str | None
    """The page that shows the trace; None if no collector has it."""


class Summary(msgspec.Struct, frozen=True):
    """The result of the command `canary check` in words and numbers.

    `canary check --json` prints these fields.
    """

    health: Health
    diagnosis: str
    """One line: what is wrong and where, or that nothing is."""
    next_step: str
    """What to do now, with the command to run or the page to open; empty if there is nothing to do."""
    examples: list[ExampleTrace]
    """Some heartbeats that show the failure of `diagnosis`, or else a probe that failed."""
    heartbeats: int
    """The number of deliveries: a heartbeat counts once for each receiver."""
    delivered: int
    judged: int
    """Deliveries that arrived in time or failed. The others say nothing about the shard, for example because
    the receiver had no session.
    """
    failures: dict[str, int]
    """How often each kind of failure occurred: in deliveries, look-ups, leaks and answers to sends."""
    cells: list[SpotCheckCell]
    troubles: dict[str, str]
    """Canaries without a session, each with the reason."""
    silent_nodes: list[SilentNode] = []
    """Configured nodes on which no canary has a session."""
    latencies: list[MeasuredLatency] = []
    """The latency of each shard for each limit that the user has set, such as `--max-p95`."""
    interrupted: bool = False
    """True if Ctrl-C or SIGTERM ended the check.

    The other fields then contain what was known at that time.
    """
    availability: float | None = None
    """The share of the due deliveries that arrived in time, from 0 to 1. None if none was due and watched."""
    deliveries: Availability = Availability()
    """The counts behind `availability`."""
    warnings: list[str] = []
    """What the check did not test, and what it saw and did not count as a failure."""
    functions: list[CheckedFunction] = []
    """The result of each function that a shard lists, besides text."""
    diagnosed_function: int | None = None
    """The index in `functions` of the failure that `diagnosis` describes, if it describes one."""
    diagnosed_latencies: list[int] = []
    """The indexes in `latencies` of those that `diagnosis` describes."""
    briefing: CheckBriefing = CheckBriefing()
    """The parts of `diagnosis` and `next_step`, and the rows connect, send, receive and history."""

    @property
    def shown_health(self) -> Health:
        """The result for people. For programs, a slow chat is healthy unless it exceeds their limit."""
        is_slow = self.health is Health.HEALTHY and any(cell.is_slow for cell in self.cells)
        return Health.SLOW if is_slow else self.health


def summarise(
    events: Iterable[Event],
    troubles: Mapping[CanaryName, str] | None,
    scope: Scope | None,
    evidence: FollowUp = NO_FOLLOW_UP,
    limits: Sequence[LatencyLimit] = (),
) -> Summary:
    """Return the result of `canary check` in words and numbers, given all its events.

    Args:
        troubles: the reason for each canary that could not connect. None if the check was interrupted.
        scope: where heartbeats went missing, or None if that is unknown.
        evidence: links and commands that the result can propose as the next step, such as the URL of a trace.
    """
    events = list(events)
    min_nodes = {shard.name: shard.min_nodes for shard in evidence.shards}
    result = judge_spot_check(events, troubles, limits, evidence.probes, min_nodes)
    slowdowns = find_slowdowns(result.settled, evidence.tolerated_latency_s)
    counted = spot_rows(result, events, evidence.canaries, slowdowns)
    if not any(shard.driver.oracles for shard in evidence.shards):
        rows = [row for row in counted.rows if row.tests or row.activity is not Activity.HISTORY]
        counted = counted._replace(rows=rows)
    diagnosis = diagnose(result, counted, slowdowns, scope, evidence)
    brief, slow_places = diagnosis.briefing, {place for one in slowdowns for place in one.places}
    return Summary(
        health=result.health,
        diagnosis=sentences(brief.headline, brief.where),
        next_step=sentences(brief.next_step, *brief.example),
        briefing=brief,
        examples=[_example(heartbeat, evidence) for heartbeat in diagnosis.traces[:EXAMPLES_MAX]],
        heartbeats=len(result.settled),
        delivered=result.delivered,
        judged=result.judged,
        failures={kind.value: count for kind, count in result.kinds.most_common()},
        cells=[msgspec.structs.replace(cell, is_slow=cell.place in slow_places) for cell in result.cells()],
        troubles={str(name): why for name, why in result.troubles.items()},
        silent_nodes=silent_nodes(evidence.canaries, result.troubles),
        latencies=result.latencies,
        interrupted=result.is_interrupted,
        availability=result.availability.share,
        deliveries=result.availability,
        warnings=[
            same_line(text) for text in (*_advice(result, evidence.shards), *_warnings(result, diagnosis.gap))
        ],
        functions=list(map(with_where, result.functions)),
        diagnosed_function=result.functions.index(diagnosis.function) if diagnosis.function else None,
        diagnosed_latencies=[result.latencies.index(latency) for latency in diagnosis.latencies],
    )


def _advice(result: SpotCheckResult, shards: Sequence[Shard]) -> Iterator[str]:
    for shard in shards:
        heartbeats = [closed.heartbeat for closed in result.closed if closed.heartbeat.shard == shard.name]
        used = {heartbeat.shape.channel for heartbeat in heartbeats}
        if shard.channel_count > 2 and 0 < len(used) < shard.channel_count:
            yield (
                f"{shard.name}: the check used only {len(used)} of {shard.channel_count} channels; "
                "more --heartbeats reach the others."
            )
        if shard.driver.setup and result.text_health is Health.FAILING:
            yield f"{shard.name}: If it has never worked, check its setup. {shard.driver.setup}"
        if (guide := shard.driver.guide) is not None:
            if guide.if_repeated and is_all_repeated(result, shard.name):
                yield f"{shard.name}: {guide.if_repeated}"
            if guide.if_not_echoed and is_not_echoed(result, shard.name):
                yield f"{shard.name}: {guide.if_not_echoed}"
    yield from not_judged_lines(shards)


def not_judged_lines(shards: Iterable[Shard]) -> list[str]:
    """Return a sentence for each shard on which canary cannot judge everything."""
    return [
        f"Not everything can be judged on {shard.name}: {'; '.join(shard.driver.not_judged)}."
        for shard in shards
        if shard.driver.not_judged
    ]


def _warnings(result: SpotCheckResult, diagnosed: NodeCoverage | None) -> Iterator[str]:
    if result.remarks and result.text_health is not Health.HEALTHY:
        yield f"Noted at a send: {result.remarks[0]}"
    yield from (warning_text(gap) for gap in result.gaps if gap != diagnosed)
    if result.endings and result.text_health is not Health.FAILING:
        yield f"Sessions ended, as in a restart: {sessions_text(result.endings)}."
    if result.forbidden:
        yield f"Not looked up: {forbidden_text(result.forbidden[0])}"


def forbidden_text(call: Tried) -> str:
    """Return the error and the remedy of a read that the chat has never permitted."""
    return same_line(f"{call.error}; {call.remedy}")


def _example(heartbeat: HeartbeatId, follow_up: FollowUp) -> ExampleTrace:
    url = trace_url(follow_up.view, heartbeat) if follow_up.view else None
    return ExampleTrace(heartbeat, trace_id(heartbeat), url)


# --- for CI -------------------------------------------------------------------------------------------------


def junit(summary: Summary, took_s: float) -> str:
    """Return the result of `canary check` as JUnit XML.

    The suite has one test case for the overall result, one for each pair of nodes between which heartbeats
    were sent, one for each canary that could not connect, and one for each function on each node.
    """
    warned = [Case("canary.check.warnings", text, CaseOutcome.SKIPPED) for text in summary.warnings]
    overall = replace(_diagnosis_case(summary), output=_availability_text(summary))
    cases = [overall, *_cell_cases(summary), *function_cases(summary.functions), *warned]
    return junit_text("canary check", cases, took_s)


def _diagnosis_case(summary: Summary) -> Case:
    if summary.health is Health.HEALTHY:
        return Case("canary.check", "diagnosis")
    return Case(
        "canary.check",
        "diagnosis",
        _unhealthy(summary),
        message=summary.diagnosis,
        type=_failure_type(summary),
        text=diagnosis_text(summary),
    )


def _failure_type(summary: Summary) -> str:
    kinds = list(summary.failures)
    kinds += [checked.kind.value for checked in summary.functions if checked.kind]
    if kinds:
        return kinds[0]
    if summary.health is Health.SLOW:
        return "slow"
    return "no-session" if summary.troubles else "not-judged"


def _cell_cases(summary: Summary) -> Iterator[Case]:
    # A cell that could not be judged is `skipped`, because a passed case would mean that the shard delivers.
    for cell in summary.cells:
        name = f"accepted on {cell.sender_node}, received on {cell.receiver_node} in {cell.receiver_region}"
        case = Case(f"canary.check.{cell.shard}", name)
        if failures := cell.failures:
            counts = ", ".join(f"{count} {kind}" for kind, count in failures.items())
            # A result that is no failure by itself fails the cell if the failed check has counted it.
            is_counted = summary.health is Health.FAILING and failures.keys() & summary.failures.keys()
            case = replace(
                case,
                outcome=CaseOutcome.FAILURE if cell.is_failing or is_counted else CaseOutcome.SKIPPED,
                message=f"of {cell.heartbeats} deliveries {counts}",
                type=next(iter(failures)),
            )
        yield case
    for canary, why in summary.troubles.items():
        yield Case("canary.check.sessions", canary, _unhealthy(summary), one_line(why), "no-session")


def _unhealthy(summary: Summary) -> CaseOutcome:
    has_failed = summary.health in (Health.FAILING, Health.SLOW)
    return CaseOutcome.FAILURE if has_failed else CaseOutcome.ERROR


# --- for a person -------------------------------------------------------------------------------------------


HEALTH_STYLES = {
    Health.HEALTHY: "green",
    Health.FAILING: "bold red",
    Health.INCONCLUSIVE: "yellow",
    Health.SLOW: "bold yellow",
}


def render_summary(summary: Summary) -> RenderableType:
    """Return the screen of `canary check`: the verdict with the next step, the tables, and remarks.

    Print it with Rich's option `soft_wrap`, so that commands stay on one line and can be copied.
    """
    blocks: list[Sequence[RenderableType]] = [_verdict_texts(summary)]
    blocks += ([grid] for grid in matrices(summary.cells, summary.silent_nodes))
    blocks.append([CheckedFunctionTables(summary.functions)] if summary.functions else [])
    blocks.append([WrappedText(line) for line in _closing_lines(summary)])
    return Group(*[part for block in blocks if block for part in (Text(), *block)][1:])


def diagnosis_text(summary: Summary) -> str:
    """Return the screen of `canary check` without its tables, as lines of text."""
    return "\n".join([*(line.text for line in _verdict_texts(summary)), *_closing_lines(summary)])


def _verdict_texts(summary: Summary) -> list[WrappedText]:
    brief, health = summary.briefing, summary.shown_health
    texts = [
        WrappedText(f"{health.name}  {brief.headline or summary.diagnosis}", HEALTH_STYLES[health]),
        *row_texts(brief.rows),
    ]
    notes = filter(None, (brief.where, brief.next_step))
    return [*texts, *(WrappedText(f"  {note}") for note in notes)]


def _closing_lines(summary: Summary) -> list[str]:
    lines = list(summary.briefing.example)
    # Unlike the rows, the availability counts what clients without a session have missed.
    if summary.deliveries.failed and summary.troubles:
        lines.append(_availability_text(summary))
    lines += _function_lines(summary)
    for index, latency in enumerate(summary.latencies):
        if index not in summary.diagnosed_latencies:
            lines.append(limit_text(latency))
    lines += summary.warnings
    return [line for line in lines if line]


def _function_lines(summary: Summary) -> Iterator[str]:
    """Yield the failed and the switched-off functions that the diagnosis does not describe."""
    failed = having(summary.functions, FunctionState.FAILED)
    if failed and summary.failures:  # the failure of text messages may explain them all
        yield f"These functions fail as well: {function_names_text(failed)}."
    else:
        if summary.diagnosed_function is not None:
            failed.remove(summary.functions[summary.diagnosed_function])
        yield from map(function_text, failed)
    yield from map(function_text, having(summary.functions, FunctionState.OFF))


def _availability_text(summary: Summary) -> str:
    # Empty if the check is inconclusive: this machine may have caused the failures.
    is_known = summary.deliveries.due and summary.health is not Health.INCONCLUSIVE
    if not is_known:
        return ""
    flags = Counter[str]()
    for cell in summary.cells:
        flags.update(cell.flags)
    if not flags:
        return availability_text(summary.deliveries)
    # Availability counts a damaged message that is in time. Alone it would seem to contradict the diagnosis.
    damaged = ", ".join(f"{count} {flag}" for flag, count in flags.most_common())
    if summary.deliveries.failed:
        return f"{availability_text(summary.deliveries)}; of those that arrived {damaged}"
    return f"{summary.delivered} of {summary.heartbeats} deliveries in time, but {damaged}"


def matrices(cells: Sequence[SpotCheckCell], silent: Sequence[SilentNode] = ()) -> list[RenderableType]:
    """Return the grid of each shard, first those with trouble. Beside these, many others are only counted.

    The rows of the `silent` nodes are marked with `no session`.
    """
    troubled = {cell.shard for cell in cells if _reading(cell).state is not RowState.OK}
    troubled |= {node.shard for node in silent}
    healthy = sorted({cell.shard for cell in cells} - troubled)
    shards = [*sorted(troubled), *healthy]
    grids: list[RenderableType] = [
        _Grid(
            f"shard {shard}" if len(shards) > 1 else "",
            [cell for cell in cells if cell.shard == shard],
            {node.node for node in silent if node.shard == shard},
        )
        for shard in shards
    ]
    if troubled and len(healthy) > HEALTHY_GRIDS_MAX:
        grids[len(troubled) :] = [Text(f"Every delivery was in time on {len(healthy)} other shards.")]
    return grids


@dataclass(frozen=True, slots=True)
class _Grid:
    title: str
    cells: Sequence[SpotCheckCell]
    silent: Set[str]

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> Iterable[RenderableType]:
        if self.title:
            yield Text(self.title, "bold")
        cells = [GridCell(*cell.place, _reading(cell)) for cell in self.cells]
        alarms, width = dict.fromkeys(self.silent, "no session"), min(options.max_width, GRID_WIDTH_MAX)
        yield from grid_lines(cells, alarms, width, rows_max=GRID_ROWS_MAX)


def _reading(cell: SpotCheckCell) -> CellReading:
    counted = cell.heartbeats - cell.verdicts.get(Verdict.VOID.value, 0)  # those prove nothing about the chat
    if cell.delivered == counted < cell.heartbeats or not counted:
        return CellReading()
    latency_s = None if cell.latency_ms is None else cell.latency_ms / 1000
    damage = max(cell.flags, key=cell.flags.__getitem__, default="") if cell.delivered == counted else ""
    return CellReading(cell.delivered / counted, latency_s, is_slow=cell.is_slow, damage=damage)

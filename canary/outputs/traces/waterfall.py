"""Draws one heartbeat, round of probes or attempt as a waterfall in the terminal, from the journal alone.

It shows the same spans that the exporter sends, so it matches the view in Jaeger.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from typing import NamedTuple

from msgspec import UNSET
from msgspec.structs import replace
from opentelemetry.sdk.trace import ReadableSpan
from opentelemetry.trace import StatusCode
from rich.cells import cell_len
from rich.console import Console, ConsoleOptions, Group, RenderableType, RenderResult
from rich.table import Table
from rich.text import Text

from canary.events import UNKNOWN, Attempted, Closed, Kind, Probed, Verdict, round_of, trace_id
from canary.journal import Author
from canary.judge.failures import failures
from canary.judge.spotcheck import UNJUDGED
from canary.outputs.functions import failure_text, few_names_text
from canary.outputs.text import kind_text, one_line, same_line
from canary.outputs.traces import spans
from canary.outputs.traces.attempts import attempt_spans, failing_stage
from canary.outputs.traces.builder import SLOW, SLOWER, is_slower, spans_of
from canary.outputs.traces.rounds import probe_spans

BAR_WIDTH, BAR_WIDTH_MIN = 24, 5
"""In terminal cells.

In a narrow terminal the bars become shorter, so that every place and result can be read.
"""
PLACE_WIDTH_MAX, RESULT_WIDTH, RESULT_WIDTH_MIN = 24, 30, 12
"""Longer places are cut, and longer results are wrapped, in terminal cells."""
COLUMN_GAP = 2
NO_AUTHOR = Author("")
"""Stands for the agent, which a waterfall does not show."""
EIGHTHS = " ▏▎▍▌▋▊▉█"

_UNJUDGED = frozenset(verdict.value for verdict in UNJUDGED)


class Row(NamedTuple):
    """One span in a waterfall: its name, place, duration and result."""

    name: str
    place: str
    """Node of the span, or the canary that received the heartbeat.

    The region is added where two rows would look alike.
    """
    begin: float
    """Start and end as shares of the whole trace, 0 to 1."""
    end: float
    took: str
    result: str
    failed: bool
    unknown: bool
    """Whether the result on this route could not be determined, so it is neither a success nor a failure."""
    is_top: bool = False
    """True for a row that is not indented although it is not the first: a probe."""


class Waterfall(NamedTuple):
    """A trace as a text chart, with one line for each span."""

    took: str
    """Time from the start of the first span to the end of the last, such as `5.4 s`."""
    rows: list[Row]
    """The root span first, then the others by start time."""


def waterfall_of(closed: Closed) -> Waterfall:
    """Return the waterfall of a heartbeat.

    That of another agent's heartbeat has the spans that this agent has data for.
    """
    root, *children = spans_of(replace(closed, remote=False, reported_wall=UNSET), NO_AUTHOR)
    children.sort(key=lambda span: (span.start_time or 0, span.end_time or 0))
    begin, end = root.start_time or 0, root.end_time or 0  # the root lasts as long as all others
    return Waterfall(_took(end - begin), list(_rows([root, *children], begin, max(end - begin, 1))))


def _rows(shown: Sequence[ReadableSpan], begin: int, lasted: int) -> Iterator[Row]:
    alike = Counter((span.name, _place(span)) for span in shown)
    for span in shown:
        first, last = span.start_time or 0, span.end_time or 0
        place = _place(span)
        attributes = span.attributes or {}
        is_unknown = attributes.get(spans.VERDICT) in _UNJUDGED
        is_error = span.status.status_code is StatusCode.ERROR
        is_one_of_several = bool(place) and alike[span.name, place] > 1
        yield Row(
            name=span.name,
            place=f"{place} {span.resource.attributes.get(spans.REGION, '')}" if is_one_of_several else place,
            begin=(first - begin) / lasted,
            end=(last - begin) / lasted,
            took=_took(last - first),
            result=_result(span),
            failed=is_error and (spans.KIND in attributes or not is_unknown),
            unknown=is_unknown,
        )


def round_waterfall(probes: Sequence[Probed], name: str = "") -> Waterfall:
    """Return a row for each probe of a round.

    Those that failed, and the one with the id `name`, come first and have their steps.
    """
    first = [one for one in _named_first(probes, name) if one.has_failed or one.id == name]
    shown = [span for one in first for span in probe_spans(one, NO_AUTHOR)]
    shown += [probe_spans(one, NO_AUTHOR)[0] for one in probes if one not in first]
    begin = min(span.start_time or 0 for span in shown)
    lasted = max(span.end_time or 0 for span in shown) - begin
    rows = [
        row._replace(
            name=span.name.partition(" ")[2] or span.name,
            place=str((span.attributes or {}).get(spans.NODE, "")),
            result=one_line(span.status.description or "ok"),
            failed=spans.KIND in (span.attributes or {}),
            unknown=not span.status.is_ok,
            is_top=span.name.startswith(f"{spans.PROBE.name} "),
        )
        for span, row in zip(shown, _rows(shown, begin, lasted), strict=True)
    ]
    return Waterfall(_took(lasted), rows)


def _named_first(probes: Sequence[Probed], name: str) -> list[Probed]:
    return sorted(probes, key=lambda one: one.id != name)


def round_text(probes: Sequence[Probed]) -> str:
    """Return a line that identifies a round of probes: its id, shard and due time."""
    return f"{round_of(probes[0].id)}  shard {probes[0].shard}, due {_due_text(probes[0].due_wall)}"


def round_result_text(probes: Sequence[Probed], name: str = "") -> str:
    """Describe the result of a round in one line: the probes that failed, else those that were not judged.

    `name` comes first.
    """
    probes = _named_first(probes, name)
    unjudged = [one for one in probes if not any(seen.is_judged for seen in one.observations)]
    for word, found in (("FAILED", [one for one in probes if one.has_failed]), ("NOT JUDGED", unjudged)):
        if found:
            also = few_names_text(one.function for one in found[1:])
            return f"{word}  {found[0].function}: {failure_text(found[0])}" + (
                f"; also {also}" if also else ""
            )
    return f"WORKED  {len(probes)} probe{'s'[: len(probes) != 1]} so far"


def render_round(probes: Sequence[Probed], name: str = "") -> RenderableType:
    """Return a round's trace for the terminal, as `render_waterfall` does.

    For `name` see `round_waterfall`.
    """
    waterfall = round_waterfall(probes, name)
    colour = _colour(any(row.failed for row in waterfall.rows), any(row.unknown for row in waterfall.rows))
    headline = Text(f"{round_text(probes)}\ntrace {trace_id(probes[0].id)}", style="dim")
    return Group(Text(round_result_text(probes, name), style=f"bold {colour}"), headline, _Chart(waterfall))


def attempt_waterfall(attempt: Attempted) -> Waterfall:
    """Return a row for an attempt, and one for each of its stages."""
    shown = attempt_spans(attempt, NO_AUTHOR)
    begin = shown[0].start_time or 0
    lasted = (shown[0].end_time or 0) - begin
    rows, depths = [], dict[int, int]()
    for span, row in zip(shown, _rows(shown, begin, lasted), strict=True):
        fields = span.attributes or {}
        depth = depths[span.context.span_id] = depths.get(span.parent.span_id, 0) + 1 if span.parent else 0
        address = ":".join(
            str(fields[key]) for key in (spans.SERVER_ADDRESS, spans.SERVER_PORT) if key in fields
        )
        result = str(fields.get(spans.ERROR_TYPE) or fields.get(spans.HTTP_STATUS, "ok"))
        rows.append(
            row._replace(
                name="  " * (depth - 1) + span.name,
                place=address if span.parent else attempt.node,
                result="failed" if row.failed and not span.parent else result,
            )
        )
    return Waterfall(_took(lasted), rows)


def attempt_text(attempt: Attempted) -> str:
    """Return a line that identifies an attempt: its id, shard and begin."""
    return f"{attempt.id}  shard {attempt.shard}, began {_due_text(attempt.began_at)}"


def attempt_result_text(attempt: Attempted) -> str:
    """Describe the result of an attempt in one line."""
    if not attempt.error:
        return "CONNECTED"
    stage = failing_stage(attempt)
    return f"FAILED  {stage.name if stage else attempt.operation.value}: {same_line(attempt.error)}"


def render_attempt(attempt: Attempted) -> RenderableType:
    """Return an attempt's trace for the terminal, as `render_waterfall` does."""
    headline = Text(f"{attempt_text(attempt)}\ntrace {trace_id(attempt.id)}", style="dim")
    result = Text(attempt_result_text(attempt), style=f"bold {_colour(bool(attempt.error), False)}")
    return Group(result, headline, _Chart(attempt_waterfall(attempt)))


def render_waterfall(closed: Closed) -> RenderableType:
    """Return a heartbeat's trace for the terminal: its result in one sentence, then a bar for each span."""
    result = Text(
        result_text(closed),
        style=f"bold {_colour(bool(failures(closed) or closed.slower_at), not _is_judged(closed))}",
    )
    return Group(result, _headline(closed), _Chart(waterfall_of(closed)))


def _headline(closed: Closed) -> Text:
    return Text(f"{heartbeat_text(closed)}\ntrace {closed.heartbeat.trace_id}", style="dim")


def heartbeat_text(closed: Closed) -> str:
    """Return a line that identifies a heartbeat: its id, shard, due time, size, text and channel."""
    heartbeat = closed.heartbeat
    shape = f"{heartbeat.shape.size} {heartbeat.shape.text} in {heartbeat.shape.channel}"
    return f"{heartbeat.id}  shard {heartbeat.shard}, due {_due_text(heartbeat.due_wall)}, {shape}"


def _due_text(wall: float) -> str:
    return datetime.fromtimestamp(wall, UTC).isoformat(" ", "milliseconds").replace("+00:00", " UTC")


def result_text(closed: Closed) -> str:
    """Describe the worst result of a heartbeat's routes in one line.

    An unknown result counts as worse than a success.
    """
    if failed := failures(closed):
        return f"{failed[0].kind.value.upper()}  {kind_text(failed[0].kind)}: {failed[0].reason}"
    if any(is_slower(closed, settled) for settled in closed.settled):
        return f"{SLOW.upper()}  {SLOWER}"
    if not closed.settled:
        return f"NOT JUDGED  {closed.answer}"
    worst_first = sorted(closed.settled, key=lambda settled: spans.WORST_FIRST.index(settled.verdict))
    verdicts = " and ".join(dict.fromkeys(settled.verdict.value for settled in worst_first)).upper()
    if _is_judged(closed):
        return f"{verdicts}  {closed.answer}"
    return (
        f"{verdicts}  neither a success nor a failure, because the result is unknown: {worst_first[0].reason}"
    )


def _is_judged(closed: Closed) -> bool:
    return bool(closed.settled) and not any(settled.verdict.value in _UNJUDGED for settled in closed.settled)


def _colour(is_failed: bool, is_unknown: bool) -> str:
    return "red" if is_failed else "yellow" if is_unknown else "green"


class _Chart(NamedTuple):
    waterfall: Waterfall

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        yield _table(self.waterfall, options.max_width)


def _table(waterfall: Waterfall, width: int) -> Table:
    # Rich would take the room from the results, because only they can be wrapped.
    rows = waterfall.rows
    span = max(cell_len(row.name) + 2 for row in rows)
    took = max(4, *(cell_len(row.took) for row in rows))
    place = min(PLACE_WIDTH_MAX, max(2, *(cell_len(row.place) for row in rows)))
    spare = width - span - took - place - 4 * COLUMN_GAP
    longest = min(RESULT_WIDTH, max(cell_len(row.result) for row in rows))
    result = max(RESULT_WIDTH_MIN, min(longest, spare - BAR_WIDTH_MIN))
    bar = max(BAR_WIDTH_MIN, min(BAR_WIDTH, spare - result))
    place = max(2, min(place, width - span - took - result - bar - 4 * COLUMN_GAP))
    table = Table(box=None, pad_edge=False, header_style="dim")
    table.add_column("span", no_wrap=True, width=span)
    table.add_column("at", no_wrap=True, width=place)
    scale = f"0 {waterfall.took:>{bar - 2}}"
    table.add_column(scale if len(scale) <= bar else waterfall.took, no_wrap=True, width=bar)
    table.add_column("took", justify="right", no_wrap=True, width=took)
    table.add_column("result", overflow="fold")
    for number, row in enumerate(waterfall.rows):
        table.add_row(
            f"  {row.name}" if number and not row.is_top else row.name,
            _cut(row.place, place),
            Text(_bar(row, bar), style=_colour(row.failed, row.unknown)),
            row.took,
            Text(row.result, style=_colour(row.failed, row.unknown) if row.failed or row.unknown else ""),
        )
    return table


def _cut(name: str, width: int) -> str:
    # The ends of names distinguish them: `us-east-1` and `us-east-2`.
    return name if cell_len(name) <= width else f"…{name[1 - width :]}"


def _bar(row: Row, width: int) -> str:
    # In eighths of a cell. Even the shortest span gets one eighth.
    first = min(round(row.begin * 8 * width), 8 * width - 1)
    last = max(round(row.end * 8 * width), first + 1)
    lead, full = first // 8, last // 8 - first // 8
    # Unicode has no block that begins inside a cell, so each bar begins at the start of a cell.
    return " " * lead + "█" * full + (EIGHTHS[last % 8] if last % 8 else "")


def _took(nanoseconds: int) -> str:
    seconds = nanoseconds / 1e9
    return f"{seconds:.1f} s" if seconds >= 1 else f"{1000 * seconds:.0f} ms"


def _place(span: ReadableSpan) -> str:
    attributes = span.attributes or {} if span.parent else {}  # the row of `send` has the root's node
    for key in (spans.ROUTE_RECEIVER_NODE, spans.NODE, spans.ROUTE_RECEIVER, spans.CLIENT_ID):
        if key in attributes:
            return str(attributes[key])
    return ""


def _result(span: ReadableSpan) -> str:
    attributes = span.attributes or {}
    kind = attributes.get(spans.KIND)
    if spans.ORACLE in attributes:
        result = "found" if attributes[spans.FOUND] else str(kind or "not found")
        return (
            f"{result}, asked {attributes[spans.LOOKUPS]!s} times" if spans.LOOKUPS in attributes else result
        )
    if spans.ANSWER in attributes and spans.VERDICT not in attributes:
        build = attributes.get(spans.BUILD, UNKNOWN)
        answer = f"{attributes[spans.ANSWER]!s}{', not stored' if kind == Kind.LOST.value else ''}"
        return answer + ("" if build == UNKNOWN else f" ({build!s})")
    words = [attributes.get(spans.VERDICT), kind]
    if spans.SLOW in attributes and words == [Verdict.DELIVERED.value, Kind.LATE.value]:
        return SLOW
    return ", ".join(dict.fromkeys(str(word) for word in words if word))

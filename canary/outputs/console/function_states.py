"""Draws the present state of the probed functions by node, for the live screen and `canary status`."""

from collections.abc import Iterable, Iterator, Sequence
from textwrap import wrap

from rich.text import Text

from canary.lists import short_list_text
from canary.outputs.functions import (
    CELL_WORDS,
    OK,
    PAGE,
    RECOVERING,
    STARTING,
    SUSPECT,
    TICKET,
    UNKNOWN_STATE,
    FunctionStatus,
    FunctionTable,
    few_names_text,
    function_tables,
)
from canary.outputs.names import short_names
from canary.outputs.text import one_line

STYLES = {
    OK: "green",
    SUSPECT: "bold yellow",
    TICKET: "bold black on yellow",
    PAGE: "bold white on red",
    RECOVERING: "bold cyan",
    STARTING: "bold",
    UNKNOWN_STATE: "bold yellow",
}

_STATE_WIDTH = len(RECOVERING) + 1
_CELL_WIDTH = len(CELL_WORDS[PAGE]) + 2


def function_lines(
    functions: Iterable[FunctionStatus], width: int, rows_max: int | None = None
) -> Iterator[Text]:
    """Yield, for each shard, a row for each failing function, gravest first, then the names of the others.

    No line is longer than `width`. With `rows_max`, further rows are only counted, and each list of names
    takes one line.
    """
    for table in _joined(function_tables(functions)):
        for line in _lines(table, width, rows_max):
            line.truncate(width, overflow="ellipsis")
            yield line


def _joined(tables: Iterable[FunctionTable]) -> Iterator[FunctionTable]:
    """Yield one table for all shards that have the same results and no failure."""
    alike: dict[object, list[FunctionTable]] = {}
    for table in tables:
        unmeasured = tuple((reason, *names) for reason, names in table.unmeasured.items())
        alike.setdefault(table.shard if table.rows else (unmeasured, *table.working), []).append(table)
    for first, *others in alike.values():
        yield first._replace(shard=short_list_text([table.shard for table in (first, *others)], 2))


def _lines(table: FunctionTable, width: int, rows_max: int | None) -> Iterator[Text]:
    shown = table.rows[:rows_max]
    if shown:
        yield from _failing_lines(table, shown, width)
    if others := [status.function for status in table.rows[len(shown) :]]:
        yield Text(one_line(f"! and {len(others)} more: {', '.join(others)}"), "bold yellow")

    for text, style in _name_lists(table, rows_max):
        if rows_max:
            yield Text(one_line(text), style)
        else:
            for line in wrap(one_line(text), width, subsequent_indent="  ", break_on_hyphens=False):
                yield Text(line, style)


def _name_lists(table: FunctionTable, rows_max: int | None) -> Iterator[tuple[str, str]]:
    """Yield a text and its style for each reason why functions are not measured, and for those that work."""
    for reason, functions in list(table.unmeasured.items())[:rows_max]:
        # On a single line, all names would leave no room for the reason.
        names = few_names_text(functions) if rows_max else ", ".join(functions)
        yield f"? {table.shard}, not measured ({len(functions)}): {names}; {reason}", "bold yellow"
    if table.working:
        yield f"{table.shard}, ok on every node ({len(table.working)}): {', '.join(table.working)}", "green"


def _failing_lines(table: FunctionTable, shown: Sequence[FunctionStatus], width: int) -> Iterator[Text]:
    title = f"functions of {one_line(table.shard)}"
    longest_name = max(len(status.function) for status in shown)
    label_width = max(len(title), len("!  ") + longest_name + _STATE_WIDTH)
    headings = {node: one_line(name) for node, name in short_names(table.nodes).items()}
    cell_widths = {node: max(_CELL_WIDTH, len(heading) + 2) for node, heading in headings.items()}
    if label_width + sum(cell_widths.values()) > width:
        cell_widths = {}

    head = "".join(headings[node].rjust(cell_width) for node, cell_width in cell_widths.items())
    yield Text(title.ljust(label_width) + head, "dim")
    for status in shown:
        yield _row(status, label_width, cell_widths)


def _row(status: FunctionStatus, label_width: int, cell_widths: dict[str, int]) -> Text:
    """Draw a function that fails.

    Without `cell_widths` the nodes do not fit side by side, so only those that fail are named.
    """
    line = Text(f"! {one_line(status.function)}".ljust(label_width - _STATE_WIDTH + 1))
    line.append(status.shown_state.upper(), STYLES[status.shown_state])
    line.pad_right(label_width - len(line))
    for node, cell_width in cell_widths.items():
        node_state, word = status.cell(node)
        line.append(" " * (cell_width - len(word)))
        line.append(word, STYLES[node_state])

    text = status.text
    if status.failing_nodes and not cell_widths:
        text = f"{', '.join(status.failing_nodes)}: {text}"
    line.append(f"  {one_line(text)}")
    return line

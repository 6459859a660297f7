"""Writes the results of the functions in a spot check as a table by node, as sentences and as JUnit cases."""

from collections.abc import Iterable, Iterator, Sequence

from msgspec.structs import replace
from rich.console import Console, ConsoleOptions, RenderableType
from rich.text import Text

from canary.events import UNKNOWN, Kind, RowState, Topology
from canary.judge.place.failing_paths import FailingPaths
from canary.judge.place.place import Place, scope_place
from canary.judge.probe_results import FunctionState
from canary.judge.spotcheck.functions import CheckedFunction
from canary.outputs.briefing import Briefing, symptom_text
from canary.outputs.briefing.advice import Findings
from canary.outputs.briefing.advice_words import advice_text
from canary.outputs.briefing.next_step import advice_for
from canary.outputs.briefing.place_words import paths_text, place_text
from canary.outputs.briefing.rows import BriefingRow
from canary.outputs.briefing.wordings import latency_text, names_text
from canary.outputs.console.terminal import WrappedText, aligned
from canary.outputs.functions import CELL_WORDS, OK, PAGE, UNKNOWN_STATE, switched_off_text
from canary.outputs.junit import Case, CaseOutcome
from canary.outputs.names import short_names
from canary.outputs.text import one_line, same_line

CELLS = {
    FunctionState.OK: (CELL_WORDS[OK], "green"),
    FunctionState.FAILED: (CELL_WORDS[PAGE], "bold red"),
    FunctionState.OFF: ("off", "yellow"),
    FunctionState.UNJUDGED: (CELL_WORDS[UNKNOWN_STATE], "yellow"),
}
"""The text and style of a node's cell."""

ONLY_NAMED = {FunctionState.OK: "Functions that work", FunctionState.UNCHECKED: "Not checked"}

OUTCOMES = {
    FunctionState.OK: None,
    FunctionState.FAILED: CaseOutcome.FAILURE,
    FunctionState.OFF: CaseOutcome.ERROR,
    FunctionState.UNJUDGED: CaseOutcome.SKIPPED,
    FunctionState.UNCHECKED: CaseOutcome.SKIPPED,
}


def having(functions: Iterable[CheckedFunction], state: FunctionState) -> list[CheckedFunction]:
    """Return the functions with this result."""
    return [checked for checked in functions if checked.state is state]


def function_names_text(functions: Iterable[CheckedFunction]) -> str:
    """Return the names of the functions, each once, such as `edit, typing`."""
    return ", ".join(dict.fromkeys(checked.function for checked in functions))


def function_text(checked: CheckedFunction) -> str:
    """Return the result of a function in one line: for a failure the step, where and why."""
    name = f"{checked.shard}: {checked.function}"
    match checked.state:
        case FunctionState.OK:
            return f"{name} works, but {checked.reason}." if checked.reason else f"{name} works."
        case FunctionState.UNCHECKED:
            if checked.reason:
                return one_line(f"{name} is not checked: {checked.reason}.")
            return f"{name} is not checked. Only `canary run` probes it."
        case FunctionState.UNJUDGED:
            return one_line(f"{name} could not be judged: {checked.reason}.")
        case FunctionState.OFF:
            switched_off = switched_off_text(name, checked.reason, checked.remedy)
            return one_line(f"{switched_off}. Or remove it from `functions` in [shards.{checked.shard}]")
        case FunctionState.FAILED:
            brief = replace(function_briefing(checked), next_step="")
            return one_line(f"{brief.text} {function_error_text(checked)}")


def function_briefing(checked: CheckedFunction) -> Briefing:
    """Describe a function that has failed, with the words and the advice of an alert."""
    kind, nodes = checked.kind or Kind.UNDELIVERED, checked.nodes.keys() - {UNKNOWN}
    failing = tuple(sorted(node for node in nodes if checked.nodes[node] is FunctionState.FAILED))
    paths = FailingPaths(at_nodes=failing if len(failing) < len(nodes) else (), functions=(checked.function,))
    findings = Findings(Place((paths,)), kind, function=checked.function)
    tests = checked.failed + checked.worked
    row = BriefingRow(
        checked.function, RowState.FAILING, f"{checked.failed} of {tests} failed", tests, checked.failed
    )
    return Briefing(
        headline=f"{checked.shard}: {symptom_text(kind, function=checked.function)}",
        rows=(row,),
        where=place_text(_place_of(checked), is_over=False),
        next_step=advice_text(advice_for(findings), findings),
    )


def with_where(checked: CheckedFunction) -> CheckedFunction:
    return replace(checked, where="; ".join(map(paths_text, _place_of(checked).paths)))


def _place_of(checked: CheckedFunction) -> Place:
    return scope_place(checked.scope, checked.kind or Kind.UNDELIVERED, Topology(), function=checked.function)


def function_error_text(checked: CheckedFunction) -> str:
    """Return the step in which a function has failed, with the error. Empty if there is none."""
    if not checked.reason:
        return ""
    label = f"Step `{checked.step}`" if checked.step else "Reason"
    remedy = f"; {checked.remedy}" if checked.remedy else ""
    return f"{label}: {checked.reason}{remedy}."


def function_cases(functions: Iterable[CheckedFunction]) -> Iterator[Case]:
    """Yield a JUnit case for each function on each node.

    The function itself gets one if no node has its result.
    """
    for checked in functions:
        for node, state in checked.nodes.items():
            yield _case(checked, f"{checked.function} on {node}", state)
        if not _is_shown_by_a_node(checked):
            yield _case(checked, checked.function, checked.state)


def _case(checked: CheckedFunction, name: str, state: FunctionState) -> Case:
    kind = checked.kind.value if checked.kind and state is FunctionState.FAILED else state.value
    classname = f"canary.check.{checked.shard}.functions"
    return Case(classname, name, OUTCOMES[state], function_text(checked), kind)


def _is_shown_by_a_node(checked: CheckedFunction) -> bool:
    # Each node can be without fault while the function has no result, as after an interruption.
    return checked.state in checked.nodes.values()


class CheckedFunctionTables:
    """For each shard, a table by node of the functions that need attention, and the names of the others."""

    def __init__(self, functions: Sequence[CheckedFunction]) -> None:
        self._functions = functions

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> Iterable[RenderableType]:
        for shard in dict.fromkeys(checked.shard for checked in self._functions):
            of_shard = [checked for checked in self._functions if checked.shard == shard]
            if notable := [checked for checked in of_shard if checked.state not in ONLY_NAMED]:
                yield from _table(shard, notable, options.max_width)
            for state, words in ONLY_NAMED.items():
                if named := having(of_shard, state):
                    yield WrappedText(f"{words} on {shard}: {function_names_text(named)}.")
            for checked in of_shard:
                if checked.reply_ms:
                    yield WrappedText(f"Times of a reply on {shard}: {_reply_times_text(checked)}.")


def _reply_times_text(checked: CheckedFunction) -> str:
    return ", ".join(f"{part.value} {latency_text(ms / 1000)}" for part, ms in checked.reply_ms.items())


def _table(shard: str, functions: Sequence[CheckedFunction], width: int) -> list[Text]:
    """Return the first fitting layout: columns with full names of nodes, with short names, or no columns."""
    nodes = sorted({node for checked in functions for node in checked.nodes})
    title = Text(f"functions of {shard}", "bold")
    rows = []
    for checked in functions:
        cells = [_cell(checked.nodes.get(node)) for node in nodes]
        rows.append([Text(checked.function), *cells, _note(checked)])

    for names in (nodes, short_names(nodes).values()):
        head = [title, *(Text(same_line(name), "bold") for name in names), Text()]
        lines = aligned([head, *rows])
        if all(line.cell_len <= width for line in lines):
            return lines

    head = [title, Text(f"on {len(nodes)} nodes", "bold")]
    rows = [[Text(checked.function), _nodes_by_state(checked)] for checked in functions]
    return aligned([head, *rows])


def _cell(state: FunctionState | None) -> Text:
    return Text("-", "dim") if state is None else Text(*CELLS[state])


def _note(checked: CheckedFunction) -> Text:
    if checked.state in (FunctionState.OK, FunctionState.FAILED):
        return Text()
    return Text(checked.state.value.replace("-", " "), "yellow")


def _nodes_by_state(checked: CheckedFunction) -> Text:
    """Return a text such as `FAILED on n2; ok on 19 others`."""
    parts = [] if _is_shown_by_a_node(checked) else [_note(checked)]
    for state in (FunctionState.FAILED, FunctionState.OFF, FunctionState.UNJUDGED, FunctionState.OK):
        nodes = [node for node, node_state in checked.nodes.items() if node_state is state]
        if not nodes:
            continue
        if len(nodes) == len(checked.nodes):
            which = "all"
        elif state is FunctionState.OK:
            which = f"{len(nodes)} others"
        else:
            which = same_line(names_text(sorted(nodes)))
        word, style = CELLS[state]
        if state is FunctionState.UNJUDGED:
            word = "not judged"  # a question mark is clear only in a column
        parts.append(Text(f"{word} on {which}", style))
    return Text("; ").join(parts)

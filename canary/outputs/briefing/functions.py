"""Words the failures of the functions that canary probes, such as `edits do not arrive`.

The words of each function are in its entry of `FUNCTIONS`. `[is|was]` has the present and the past tense.
"""

from collections.abc import Sequence

from canary.events import FailureRecord, Incident, Kind
from canary.functions import ARRIVE_ALTERED, DO_NOT_ARRIVE, FUNCTIONS, FunctionWording, Trait
from canary.judge.place.suspects import described_parts
from canary.lists import list_text, number_text
from canary.outputs.briefing.wordings import in_tense
from canary.outputs.text import duration_text, one_line

_VERBS = {
    Kind.LATE: "[are|were] late",
    Kind.REJECTED: "[are|were] refused",
    Kind.UNACKED: "[get|got] a server error or no answer",
    Kind.DUPLICATED: "[arrive|arrived] more than once",
    Kind.UNMEASURED: "[cannot|could not] be tested",
}
"""The kinds of failure that have the same words for all functions."""

_RATE_LIMITED = "[are|were] refused by a rate limit (HTTP 429)"

HEADLINE_FUNCTIONS_MAX = 6
"""Most functions that a headline names. Each has a row below it."""


def function_wording(function: str) -> FunctionWording:
    """Return the words for a function, also for an unknown one that an agent of a later version reports."""
    if function in FUNCTIONS:
        return FUNCTIONS[function].wording
    return FunctionWording(
        noun=f"uses of {one_line(function)}",
        check="the logs of the nodes",
        missing=DO_NOT_ARRIVE,
        wrong=ARRIVE_ALTERED,
    )


def _is_a_call(function: str) -> bool:
    """Return True if users wait for the function's result, and False if it is an event that reaches them."""
    known = FUNCTIONS.get(function)
    return known is not None and (known.is_local or Trait.READS in known.traits)


def names_slow_part(function: str) -> bool:
    """Return True if the reason of a late result states which of its parts was slow."""
    return function in FUNCTIONS and Trait.COSTS_MONEY in FUNCTIONS[function].traits


def function_symptom(function: str, kind: Kind, is_over: bool = False) -> str:
    """Return what users suffer if a function fails in this way, such as `typing indicators do not arrive`."""
    noun, verb = _noun_and_verb(function, kind)
    return f"{noun} {in_tense(verb, is_over)}"


def _noun_and_verb(function: str, kind: Kind, late_s: float | None = None) -> tuple[str, str]:
    wording = function_wording(function)
    match kind:
        case Kind.MISDELIVERED:
            return "removed members", "still [get|got] messages"
        case Kind.UNDELIVERED:
            return wording.noun, wording.missing
        case Kind.CORRUPTED:
            return wording.noun, wording.wrong
        case Kind.LATE if late_s and not _is_a_call(function):
            return wording.noun, f"[arrive|arrived] {_late_text(late_s)} late"
        case Kind.LATE if late_s:
            return wording.noun, f"[are|were] late and [take|took] {_late_text(late_s)}"
    return wording.noun, _VERBS.get(kind, "[fail|failed]")


def _late_text(late_s: float) -> str:
    return f"{late_s:.0f} s" if late_s < 120 else duration_text(late_s)


def functions_symptom(incident: Incident) -> str:
    """Return the clause of a headline, such as `edits and deletions do not arrive; searches are refused`."""
    parts = described_parts(incident)
    symptom = _symptoms(parts[:HEADLINE_FUNCTIONS_MAX], is_over=incident.has_stopped)
    if further := len(parts[HEADLINE_FUNCTIONS_MAX:]):
        symptom += f" (and {number_text(further, 'more function')})"
    return symptom


def _symptoms(parts: Sequence[FailureRecord], is_over: bool) -> str:
    """Return one clause for each way of failing, with all functions that fail in that way."""
    longest_s = max((part.late_s for part in parts if part.late_s is not None), default=0.0)
    nouns_by_verb: dict[str, list[str]] = {}
    for part in parts:
        late_s = part.late_s
        # Functions that are late from one cause differ by some seconds, so the longest time stands for all.
        if late_s is not None and 2 * late_s > longest_s:
            late_s = longest_s
        noun, verb = _noun_and_verb(part.function, part.kind, late_s)
        if part.is_rate_limited and part.kind is Kind.REJECTED:
            verb = _RATE_LIMITED
        nouns_by_verb.setdefault(verb, []).append(noun)
    clauses = [f"{list_text(nouns)} {in_tense(verb, is_over)}" for verb, nouns in nouns_by_verb.items()]
    return "; ".join(clauses)


def nouns_text(parts: Sequence[FailureRecord]) -> str:
    """Return the functions of these records as a list, such as `edits and deletions`."""
    nouns = [function_wording(part.function).noun for part in parts[:HEADLINE_FUNCTIONS_MAX]]
    if further := len(parts[HEADLINE_FUNCTIONS_MAX:]):
        nouns.append(number_text(further, "more function"))
    return list_text(nouns)

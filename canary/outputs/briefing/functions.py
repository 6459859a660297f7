"""The words of briefings for the functions that canary probes. Each function has its own in its record."""

from canary.events import Kind
from canary.functions import ARRIVE_ALTERED, DO_NOT_ARRIVE, FUNCTIONS, FunctionWording
from canary.outputs.briefing.wordings import in_tense
from canary.outputs.text import one_line

_SUFFERS = {
    Kind.LATE: "[take|took] too long",
    Kind.REJECTED: "[are|were] refused",
    Kind.UNACKED: "[get|got] a server error or no answer",
    Kind.DUPLICATED: "[arrive|arrived] more than once",
    Kind.UNMEASURED: "[cannot|could not] be tested",
}
"""The kinds of failure that have the same words for all functions."""


def function_wording(function: str) -> FunctionWording:
    """Return the words for a function. An agent of a later version may report one that this version does not have."""
    if function in FUNCTIONS:
        return FUNCTIONS[function].wording
    return FunctionWording(
        noun=f"uses of {one_line(function)}",
        check="the logs of the nodes",
        missing=DO_NOT_ARRIVE,
        wrong=ARRIVE_ALTERED,
    )


def is_local(function: str) -> bool:
    """Return True if a probe of this function uses only one node. False for a function that this version does not have."""
    return function in FUNCTIONS and FUNCTIONS[function].is_local


def function_symptom(function: str, kind: Kind, is_over: bool = False) -> str:
    """Return what users suffer if a function fails in this way, such as `typing indicators do not arrive`."""
    wording = function_wording(function)
    match kind:
        case Kind.MISDELIVERED:
            return in_tense("removed members still [get|got] messages", is_over)
        case Kind.UNDELIVERED:
            suffers = wording.missing
        case Kind.CORRUPTED:
            suffers = wording.wrong
        case _:
            suffers = _SUFFERS.get(kind, "[fail|failed]")
    return f"{wording.noun} {in_tense(suffers, is_over)}"

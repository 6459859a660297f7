"""Writes the decision of `canary gate` as lines of text and as JUnit."""

from collections.abc import Iterator
from dataclasses import replace

from rich.text import Text

from canary.events import Rate, trace_id
from canary.judge.gate import Coverage, Decision, GateAnswer, Reason, stratum_text
from canary.judge.gate.calls import ComparedCalls
from canary.judge.gate.evidence import BOUND
from canary.judge.gate.functions import ComparedFunction, Comparison
from canary.judge.gate.latency import SLOW_EXCLUDED, SLOW_TOLERATED, ComparedLatency
from canary.outputs.briefing.wordings import latency_text
from canary.outputs.console.terminal import aligned
from canary.outputs.junit import Case, CaseOutcome, junit_text
from canary.outputs.text import one_line, rate_text, same_line

ANSWER_TEXTS = {
    GateAnswer.PROMOTE: "PROMOTE",
    GateAnswer.ROLL_BACK: "ROLL BACK",
    GateAnswer.INCONCLUSIVE: "INCONCLUSIVE",
}

NAME_MAX = 12
"""With a longer name of a build, such as the hash of a commit, the table would exceed 80 columns."""

RESULT_WORDS = {None: "ok", CaseOutcome.FAILURE: "FAILED", CaseOutcome.SKIPPED: "undecided"}

ONLY_NAMED = {
    Comparison.WORKS: "Functions that work",
    Comparison.UNMEASURED: "Functions not measured",
    Comparison.UNCHECKED: "Functions not checked",
}
"""Functions with these results have no row. A line with this beginning lists them."""

_Row = tuple[str, str, str, str]
"""A test, its figures for the candidate and for the baseline, and its result."""


def decision_text(decision: Decision, command: str = "") -> str:
    """Return the result of `canary gate` as lines of text.

    The first line is the decision, such as `PROMOTE` or `ROLL BACK`, with its reason. A table of the tests
    follows. `command` is the beginning of a command that shows a trace, such as `canary trace`. If it is
    empty, the text has a trace id instead.
    """
    rows = [
        ("", decision.candidate, "baseline", "result"),
        *_loss_rows(decision),
        *_latency_rows(decision),
        *_call_rows(decision),
    ]
    name = decision.candidate if len(decision.candidate) <= NAME_MAX else "candidate"
    table = aligned(
        [[Text(same_line(cell.replace(decision.candidate, name))) for cell in row] for row in rows]
    )
    lines = [
        f"{ANSWER_TEXTS[decision.answer]}: {same_line(decision.text)}",
        "",
        *(line.plain for line in table),
    ]
    notes = list(_notes(decision))
    if decision.examples:
        example = decision.examples[0]
        trace = f"{command} {example}" if command else f"trace {trace_id(example)}  {example}"
        notes.append(f"A failed message: {trace}")
    return "\n".join([*lines, "", *notes]).rstrip()


def _loss_rows(decision: Decision) -> Iterator[_Row]:
    title = f"{'faulty' if decision.wrong else 'missing'} messages, limit {100 * decision.excluded_loss:g}%"
    # The paths have no total above them: a message takes several, so their counts do not add up.
    yield title, "", "", ""
    for path in decision.strata:
        result = RESULT_WORDS[_loss_outcome(decision, path)]
        yield (
            f"  {stratum_text(path.stratum)}",
            _count_text(Rate(path.missed, path.missed + path.clean)),
            "",
            result,
        )
    if decision.messages_beside.total:
        yield "  baseline -> baseline", "", _count_text(decision.messages_beside), ""


def _latency_rows(decision: Decision) -> Iterator[_Row]:
    compared = {stratum_text(path.stratum): path.latency for path in decision.strata if path.latency}
    yield (
        f"median latency, limit +{decision.latency_tolerance_ms:g} ms",
        "",
        "",
        "" if compared else "not compared",
    )
    for path, latency in compared.items():
        result = RESULT_WORDS[None if latency.is_within_tolerance else CaseOutcome.SKIPPED]
        if not latency.is_within_tolerance and latency.slow_share > SLOW_TOLERATED:
            result = f"{latency.slow_share:.0%} slower"
        yield (
            f"  {path}",
            latency_text(latency.median_ms / 1000),
            latency_text(latency.baseline_median_ms / 1000),
            result,
        )


def _call_rows(decision: Decision) -> Iterator[_Row]:
    if tests := list(_calls_and_functions(decision)):
        yield "failed requests", "", "", ""
    for name, test, result in tests:
        yield f"  {name}", _count_text(test.failed), _count_text(test.failed_beside), result


def _calls_and_functions(decision: Decision) -> Iterator[tuple[str, ComparedCalls | ComparedFunction, str]]:
    """Yield the name, counts and result of each kind of call, and of each function that has failed."""
    for calls in decision.calls:
        yield calls.call.value, calls, RESULT_WORDS[_call_outcome(decision, calls)]
    for compared in decision.functions:
        if compared.result not in ONLY_NAMED:
            yield compared.function, compared, compared.result.value.replace("-", " ")


def _notes(decision: Decision) -> Iterator[str]:
    if decision.wrong:
        counts = ", ".join(f"{count} {fault}" for fault, count in decision.wrong.items())
        yield f"Faults other than loss: {counts}."
    for result, title in ONLY_NAMED.items():
        if names := [one.function for one in decision.functions if one.result is result]:
            yield f"{title}: {', '.join(names)}."
    reasons = (one.error for one in decision.functions if one.result is Comparison.UNMEASURED)
    for reason in dict.fromkeys(filter(None, reasons)):
        yield f"Why not measured: {one_line(reason)}"
    for name, test, _ in _calls_and_functions(decision):
        if test.error:
            yield f"Last error of {name}: {one_line(test.error)}"


def _count_text(rate: Rate) -> str:
    return f"{rate.missed} of {rate.total}" if rate.total else "-"


def _loss_outcome(decision: Decision, path: Coverage) -> CaseOutcome | None:
    if not path.clean_needed:
        return None
    return (
        CaseOutcome.FAILURE
        if path.missed and decision.answer is GateAnswer.ROLL_BACK
        else CaseOutcome.SKIPPED
    )


def _call_outcome(decision: Decision, calls: ComparedCalls) -> CaseOutcome | None:
    if not calls.is_in_doubt:
        return None
    return CaseOutcome.FAILURE if decision.answer is GateAnswer.ROLL_BACK else CaseOutcome.SKIPPED


def progress_text(coverage: tuple[Coverage, ...]) -> str:
    """Return one line about the first item of `coverage`, which needs the most further messages.

    Example: `v2 -> v1, other node: 12 messages clean, 0 missed, 48 more clean ones
    needed`. A node with the build `v2` accepted these messages, and another node with `v1` delivered them.
    """
    if not coverage:
        return "no heartbeat has passed the candidate yet"
    return _path_line(coverage[0])


def junit(decision: Decision, took_s: float) -> str:
    """Return the result of `canary gate` as JUnit XML.

    The suite has one test case for the decision, and one for each path, such as from the candidate to the
    baseline. Cases for the latency, for each kind of call and for each function follow.
    """
    cases = [
        _decision_case(decision),
        *_stratum_cases(decision),
        _latency_case(decision),
        *_call_cases(decision),
        *_function_cases(decision),
    ]
    return junit_text("canary gate", cases, took_s)


def _decision_case(decision: Decision) -> Case:
    if decision.answer is GateAnswer.PROMOTE:
        return Case(_classname(decision), "promote")
    outcome = CaseOutcome.FAILURE if decision.answer is GateAnswer.ROLL_BACK else CaseOutcome.ERROR
    return Case(
        _classname(decision),
        "promote",
        outcome,
        message=decision.text,
        type=decision.reason.value,
        text=decision_text(decision),
    )


def _stratum_cases(decision: Decision) -> Iterator[Case]:
    for coverage in decision.strata:
        case = Case(_classname(decision), stratum_text(coverage.stratum))
        if outcome := _loss_outcome(decision, coverage):
            case = replace(case, outcome=outcome, message=_coverage_text(coverage))
        yield case


def _latency_case(decision: Decision) -> Case:
    lines = list(_latency_lines(decision))
    case = Case(_classname(decision), "latency", output="\n".join(lines))
    compared = [coverage.latency for coverage in decision.strata if coverage.latency]
    if decision.reason is Reason.CANDIDATE_SLOWER:
        return replace(case, outcome=CaseOutcome.FAILURE, message=decision.text)
    if compared and all(latency.is_within_tolerance for latency in compared):
        return case
    return replace(case, outcome=CaseOutcome.SKIPPED, message="too few messages were compared")


def _call_cases(decision: Decision) -> Iterator[Case]:
    for calls in decision.calls:
        outcome = _call_outcome(decision, calls)
        yield Case(_classname(decision), calls.call.value, outcome, _calls_text(calls))


def _function_cases(decision: Decision) -> Iterator[Case]:
    outcomes = {Comparison.WORKS: None, Comparison.BROKEN: CaseOutcome.FAILURE}
    for compared in decision.functions:
        outcome = outcomes.get(compared.result, CaseOutcome.SKIPPED)
        yield Case(
            f"{_classname(decision)}.functions",
            compared.function,
            outcome,
            _function_text(compared),
            compared.result.value,
        )


def _function_text(compared: ComparedFunction) -> str:
    result = compared.result.value.replace("-", " ")
    return f"{result}; {_calls_text(compared)}" if compared.failed.total else result


def _latency_lines(decision: Decision) -> Iterator[str]:
    compared = {
        stratum_text(coverage.stratum): coverage.latency for coverage in decision.strata if coverage.latency
    }
    if not compared:
        yield (
            "latency not compared: that needs deliveries on the candidate and on another build of "
            "the same shard"
        )
        return
    for path, latency in compared.items():
        yield f"latency {path}: {_latency_text(latency)}"
    yield (
        f"latency tolerance {decision.latency_tolerance_ms:g} ms: {SLOW_TOLERATED:.0%} of the deliveries "
        f"may be slower than the baseline by more, {SLOW_EXCLUDED:.0%} may not; "
        f"error rate at most 1 in {BOUND:.0f}"
    )


def _latency_text(latency: ComparedLatency) -> str:
    return (
        f"median {latency.median_ms:g} ms, baseline {latency.baseline_median_ms:g} ms; "
        f"{max(latency.slow_share, 0.0):.0%} slower in {latency.messages} messages"
    )


def _calls_text(compared: ComparedCalls | ComparedFunction) -> str:
    error = f"; last error: {one_line(compared.error)}" if compared.error else ""
    return f"failed {rate_text(compared.failed)}; beside it: {rate_text(compared.failed_beside)}{error}"


def _classname(decision: Decision) -> str:
    return f"canary.gate.{decision.candidate}"


def _path_line(coverage: Coverage) -> str:
    return f"{stratum_text(coverage.stratum)}: {_coverage_text(coverage)}"


def _coverage_text(coverage: Coverage) -> str:
    need = f", {coverage.clean_needed} more clean ones needed" if coverage.clean_needed else ""
    return f"{coverage.clean} messages clean, {coverage.missed} missed{need}"

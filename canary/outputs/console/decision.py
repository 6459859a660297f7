"""Writes the decision of `canary gate` as lines of text and as JUnit."""

from collections.abc import Iterator
from dataclasses import replace

from canary.events import trace_id
from canary.judge.gate import Coverage, Decision, GateAnswer, Reason, stratum_text
from canary.judge.gate.calls import ComparedCalls
from canary.judge.gate.evidence import BOUND
from canary.judge.gate.functions import ComparedFunction, Comparison
from canary.judge.gate.latency import SLOW_EXCLUDED, SLOW_TOLERATED, ComparedLatency
from canary.outputs.junit import Case, CaseOutcome, junit_text
from canary.outputs.text import one_line, rate_text, same_line

ANSWER_TEXTS = {
    GateAnswer.PROMOTE: "PROMOTE",
    GateAnswer.ROLL_BACK: "ROLL BACK",
    GateAnswer.INCONCLUSIVE: "INCONCLUSIVE",
}


def decision_text(decision: Decision, command: str = "") -> str:
    """Return the result of `canary gate` as lines of text.

    The last line, with which the log of a rollout ends, is the decision, such as `PROMOTE` or `ROLL BACK`, with its reason.
    `command` is the beginning of a command that shows a trace, such as `canary trace`. If it is empty, the text has trace ids
    instead.
    """
    lines = [
        f"messages past {decision.candidate}: missing {rate_text(decision.messages)}; "
        f"beside it: {rate_text(decision.messages_beside)}"
    ]
    lines += [f"of these {fault}: {count}" for fault, count in decision.wrong.items()]
    lines += [_path_line(coverage) for coverage in decision.strata]
    lines += _latency_lines(decision)
    lines += [f"{calls.call.value}: {_calls_text(calls)}" for calls in decision.calls]
    lines += _function_lines(decision)
    for example in decision.examples:
        lines.append(
            f"its trace: {command} {example}" if command else f"trace {trace_id(example)}  {example}"
        )
    lines.append(f"{ANSWER_TEXTS[decision.answer]}: {same_line(decision.text)} ({decision.reason.value})")
    return "\n".join(lines)


def progress_text(coverage: tuple[Coverage, ...]) -> str:
    """Return one line about the first item of `coverage`, which needs the most further messages.

    Example: `v2 -> v1, other node: 12 messages clean, 0 missed, 48 more clean ones needed`. A node with the build `v2` accepted
    these messages, and another node with `v1` delivered them.
    """
    if not coverage:
        return "no heartbeat has passed the candidate yet"
    return _path_line(coverage[0])


def junit(decision: Decision, took_s: float) -> str:
    """Return the result of `canary gate` as JUnit XML.

    The suite has one test case for the decision, and one for each path, such as from the candidate to the baseline. Cases for
    the latency, for each kind of call and for each function follow.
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
        if coverage.clean_needed:
            failed = coverage.missed and decision.answer is GateAnswer.ROLL_BACK
            outcome = CaseOutcome.FAILURE if failed else CaseOutcome.SKIPPED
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
    if_in_doubt = CaseOutcome.FAILURE if decision.answer is GateAnswer.ROLL_BACK else CaseOutcome.SKIPPED
    for calls in decision.calls:
        outcome = if_in_doubt if calls.is_in_doubt else None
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


def _function_lines(decision: Decision) -> Iterator[str]:
    if working := [
        compared.function for compared in decision.functions if compared.result is Comparison.WORKS
    ]:
        yield f"functions that work on {decision.candidate}: {', '.join(working)}"
    for compared in decision.functions:
        if compared.result is not Comparison.WORKS:
            yield f"function {compared.function}: {_function_text(compared)}"


def _function_text(compared: ComparedFunction) -> str:
    result = compared.result.value.replace("-", " ")
    return f"{result}; {_calls_text(compared)}" if compared.failed.total else result


def _latency_lines(decision: Decision) -> Iterator[str]:
    compared = {
        stratum_text(coverage.stratum): coverage.latency for coverage in decision.strata if coverage.latency
    }
    if not compared:
        yield "latency not compared: that needs deliveries on the candidate and on another build of the same shard"
        return
    for path, latency in compared.items():
        yield f"latency {path}: {_latency_text(latency)}"
    yield (
        f"latency tolerance {decision.latency_tolerance_ms:g} ms: {SLOW_TOLERATED:.0%} of the deliveries may be slower than the baseline by more, "
        f"{SLOW_EXCLUDED:.0%} may not; error rate at most 1 in {BOUND:.0f}"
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

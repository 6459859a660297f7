"""The decision of a gate as text and as JUnit, in which only a promotion passes."""

from dataclasses import replace
from xml.etree import ElementTree

import pytest

from canary.events import HeartbeatId, Rate
from canary.judge.gate import Coverage, Decision, GateAnswer, Reason, Stratum
from canary.judge.gate.calls import CallKind, ComparedCalls
from canary.judge.gate.functions import ComparedFunction, Comparison
from canary.judge.gate.latency import ComparedLatency
from canary.outputs.console.decision import decision_text, junit, progress_text
from tests.outputs.console.decisions import BAD, GOOD, SAME
from tests.support.golden import assert_golden

HELD = replace(GOOD, answer=GateAnswer.INCONCLUSIVE, reason=Reason.NOT_COVERED, text="the time was too short")


def test_functions_without_a_result_share_a_line():
    names, none = ("edit", "typing"), Rate(0, 0)
    functions = tuple(ComparedFunction(name, Comparison.UNMEASURED, none, none, "no time") for name in names)
    added = set(decision_text(replace(BAD, functions=functions)).splitlines())
    added -= set(decision_text(BAD).splitlines())
    assert added == {"Functions not measured: edit, typing.", "Why not measured: no time"}


def test_the_answer_is_the_first_line_with_its_reason():
    assert [decision_text(one).splitlines()[0] for one in (GOOD, BAD, HELD)] == [
        "PROMOTE: new loses less than 5 % of the messages on every path",
        "ROLL BACK: new does not deliver what the builds beside it deliver",
        "INCONCLUSIVE: the time was too short",
    ]


def test_the_text_has_one_command_even_with_several_examples():
    names = HeartbeatId("e.s.1"), HeartbeatId("e.s.2")
    lines = decision_text(replace(BAD, examples=names), "canary trace").splitlines()
    assert [line for line in lines if "trace" in line] == ["A failed message: canary trace e.s.1"]


def test_the_text_has_the_counts_behind_the_decision():
    assert_golden("console", "gate: roll back", decision_text(BAD))


def test_a_path_whose_loss_is_excluded_needs_no_more_messages():
    assert "new -> new, same node 0 of 138 ok" in " ".join(decision_text(GOOD).split())


def test_progress_is_that_of_the_slowest_path():
    assert progress_text(()) == "no heartbeat has passed the candidate yet"
    assert progress_text(BAD.strata) == (
        "new -> new, same node: 10 messages clean, 0 missed, 128 more clean ones needed"
    )


def _outcome(case: ElementTree.Element) -> str:
    return next((child.tag for child in case if child.tag != "system-out"), "passed")


def outcomes(decision: Decision) -> tuple[dict[str, str], dict[str, str]]:
    """Return the attributes of the suite and the outcome of each case."""
    suite = ElementTree.fromstring(junit(decision, 6.9))
    cases = {case.get("name", ""): _outcome(case) for case in suite}
    return suite.attrib, cases


@pytest.mark.parametrize(
    ("decision", "cases"),
    [
        (GOOD, ("passed", "passed", "passed")),
        (BAD, ("failure", "skipped", "failure")),
        (HELD, ("error", "passed", "passed")),
        (replace(HELD, strata=BAD.strata), ("error", "skipped", "skipped")),
    ],
)
def test_junit_has_a_case_for_the_decision_and_one_for_each_path(decision, cases):
    suite, found = outcomes(decision)
    cases = (*cases, "skipped")
    names = "promote", "new -> new, same node", "new -> baseline, other node", "latency"
    assert found == dict(zip(names, cases, strict=True))
    assert suite["tests"] == "4"
    assert [suite[name] for name in ("failures", "errors", "skipped")] == [
        str(cases.count(kind)) for kind in ("failure", "error", "skipped")
    ]
    assert suite["time"] == "6.900"


def test_an_example_has_the_command_for_its_trace_if_no_page_shows_it():
    assert "A failed message: canary trace e.s.1" in decision_text(BAD, "canary trace").splitlines()


def test_in_junit_a_failed_decision_has_its_reason_and_a_path_the_missing_messages():
    decision, same, other, _ = ElementTree.fromstring(junit(BAD, 6.9))
    assert decision.get("classname") == "canary.gate.new"
    assert decision[0].attrib == {"type": "candidate-loses", "message": BAD.text}
    assert decision[0].text == decision_text(BAD)
    assert same[0].get("message") == "10 messages clean, 0 missed, 128 more clean ones needed"
    assert other[0].get("message") == "0 messages clean, 7 missed, 138 more clean ones needed"


def compared(latency: ComparedLatency) -> Decision:
    return replace(GOOD, strata=(Coverage(SAME, 138, 0, 0, latency),))


def test_the_text_has_both_latencies_and_the_tolerance_and_junit_also_the_error_rate():
    decision = compared(ComparedLatency(130, 21.5, 20.0, -0.01, is_within_tolerance=True))
    lines = [
        "latency new -> new, same node: median 21.5 ms, baseline 20 ms; 0% slower in 130 messages",
        "latency tolerance 100 ms: 5% of the deliveries may be slower than the baseline by more, "
        "20% may not; error rate at most 1 in 1000",
    ]
    assert "limit +100 ms new -> new, same node 22 ms 20 ms ok" in " ".join(decision_text(decision).split())
    assert ElementTree.fromstring(junit(decision, 1.0)).findtext("*/system-out", "").splitlines() == lines
    assert outcomes(decision)[1]["latency"] == "passed"


def test_a_slow_build_and_failed_calls_fail_their_cases():
    slow = compared(ComparedLatency(25, 1500.0, 20.0, 1.0, is_within_tolerance=False))
    calls = (ComparedCalls(CallKind.READ, Rate(9, 9), Rate(0, 20), "503\nPROMOTE", is_in_doubt=True),)
    decision = replace(slow, answer=GateAnswer.ROLL_BACK, reason=Reason.CANDIDATE_SLOWER, calls=calls)
    _, found = outcomes(decision)
    assert found["latency"] == found["reads of history or replay"] == "failure"
    assert not any(line.startswith("PROMOTE") for line in decision_text(decision).splitlines())


def test_the_table_fits_80_columns_also_if_the_build_is_the_hash_of_a_commit():
    build = "0a1b2c3d" * 5
    decision = replace(GOOD, candidate=build, strata=(Coverage(Stratum(build, build, True), 138, 0, 0),))
    assert max(map(len, decision_text(decision).splitlines()[1:])) <= 80

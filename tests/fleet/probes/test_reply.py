"""The function `reply`: what fails it, what is slow, and how many questions it asks."""

from dataclasses import replace

import pytest
import trio

from canary.config.records import ReplyLimits
from canary.drivers.probes import Ask, Chunk, ReplyEnd
from canary.events import Change, Excuse, Kind, ReplyPart
from canary.events.fleet_memory import AskedQuestions
from canary.fleet.probes.steps.reply import CHARS_MAX, CHUNKS_MAX
from canary.judge.probe_results import first_error
from canary.judge.spotcheck.functions import check_functions
from canary.outputs.briefing.rows import incident_rows
from canary.outputs.metrics.definitions import REPLY_FIRST_CHUNK
from canary.outputs.metrics.functions import FunctionMetrics
from canary.plan import Plan
from tests.fleet.probes.fake_chat import RIGHT_REPLY, FakeChat, Run, Script, plan_of, run

PERIOD_S = 90.0
"""Shorter than the default, because a virtual hour takes seconds."""
BEGIN, PARIS, END = RIGHT_REPLY

FAULTS: dict[str, tuple[Script, Kind, str]] = {
    "dead": ((), Kind.UNDELIVERED, "did not begin"),
    "only empty chunks": ([(0.1, Chunk(0, number=0))], Kind.UNDELIVERED, "did not begin"),
    "cut": ([BEGIN, PARIS], Kind.UNDELIVERED, "did not end"),
    "endless": ([PARIS] * 1000, Kind.UNDELIVERED, "did not end"),
    "slow": ([(3.5, PARIS[1]), END], Kind.LATE, "first chunk took 3.5 s"),
    "stall": ([BEGIN, (4.0, PARIS[1]), END], Kind.LATE, "stalled for 4.0 s"),
    "late end": ([BEGIN, PARIS, (4.0, END[1])], Kind.LATE, "stalled for 4.0 s"),
    "gap": (
        [(0.1, Chunk(0, "It", number=0)), (0.1, Chunk(0, "Paris", number=2)), END],
        Kind.CORRUPTED,
        "number 2 followed 0",
    ),
    "no first chunk": ([(0.1, Chunk(0, "Paris", number=2)), END], Kind.CORRUPTED, "first has the number 2"),
    "too few": ([PARIS, (0.1, ReplyEnd(0, count=2))], Kind.CORRUPTED, "sent 2 chunks, and 1 arrived"),
    "other text at the end": ([PARIS, (0.1, ReplyEnd(0, "It is Paris"))], Kind.CORRUPTED, "are missing"),
    "broken": ([PARIS, (0.1, ReplyEnd(0, problem="it broke"))], Kind.CORRUPTED, "after 1 chunk: it broke"),
    "sorry": ([(0.1, Chunk(0, "Sorry")), END], Kind.CORRUPTED, "lacks the expected text"),
    "edited away": ([PARIS, (0.1, Chunk(0, "Sorry", is_whole=True)), END], Kind.CORRUPTED, "lacks"),
    "empty": ([END], Kind.CORRUPTED, "is empty"),
    "huge": ([PARIS, (0.1, Chunk(0, "x" * CHARS_MAX))], Kind.CORRUPTED, "cut off"),
    "countless": ([PARIS, *[(0.0, Chunk(0))] * CHUNKS_MAX], Kind.CORRUPTED, "cut off"),
}


def checked(script: Script, nodes: int = 1) -> Run:
    return run(plan_of("reply", nodes=nodes, rounds=1), FakeChat(reply=lambda user: script))


def asked_at(result: Run) -> list[float]:
    return [at for at, _, action in result.chat.calls if isinstance(action, Ask)]


def agent_plan(nodes: int = 3, per_day: int = 1000) -> Plan:
    plan = plan_of("reply", nodes=nodes)
    (group,) = plan.probes
    group = replace(group, function=replace(group.function, period_s=PERIOD_S))
    probes = replace(plan.config.probes, reply=ReplyLimits(per_day))
    return replace(plan, probes=(group,), config=replace(plan.config, probes=probes))


@pytest.mark.parametrize("fault", FAULTS)
def test_a_check_names_the_part_that_fails_and_never_the_text(fault):
    script, kind, words = FAULTS[fault]
    result = checked(script)
    (function,) = check_functions(result.plan.probes, result.probed)
    assert (function.kind, words in function.reason) == (kind, True), function
    assert not any(text in repr(result.facts) for text in ("Sorry", "It is", "Paris"))
    assert result.chat.leftovers() == []


def test_one_question_yields_all_times():
    result = checked(RIGHT_REPLY)
    (function,) = check_functions(result.plan.probes, result.probed)
    times_ms = {ReplyPart.FIRST_CHUNK: 100, ReplyPart.LONGEST_PAUSE: 50, ReplyPart.TOTAL: 170}
    assert (function.reply_ms, len(asked_at(result))) == (pytest.approx(times_ms), 1)
    metrics = FunctionMetrics(result.plan.probes)
    metrics.handlers(result.probed[0])
    ((labels, histogram),) = dict(metrics.families(0.0, []))[REPLY_FIRST_CHUNK]
    assert (labels, histogram.total) == (("east",), pytest.approx(0.1))


def test_questions_that_are_due_together_take_turns():
    first, second, third = asked_at(checked([(2.0, PARIS[1]), END], nodes=3))
    assert min(second - first, third - second) > 2.0


@pytest.mark.parametrize("nodes", [pytest.param(1, marks=pytest.mark.slow), 3])
@pytest.mark.parametrize("fault", ["dead", "slow", "cut", "gap", "sorry"])
def test_a_fault_of_one_node_pages_within_three_periods_with_its_part_and_is_resolved(fault, nodes):
    script, kind, words = FAULTS[fault]
    begins_at, ends_at = 1.1 * PERIOD_S, 4 * PERIOD_S

    def reply(user):
        return script if user.node == node and begins_at < trio.current_time() < ends_at else RIGHT_REPLY

    plan = agent_plan(nodes)
    node = plan.probes[0].canaries[-1].node
    result = run(plan, FakeChat(reply=reply), 7 * PERIOD_S)
    page = result.pages["reply"]
    assert begins_at < page.at < begins_at + 3 * PERIOD_S
    assert page.incident.kind is kind
    assert words in incident_rows(page.incident)[-1].text
    assert nodes == 1 or node in repr(page.incident.scope.rules)
    assert result.changes[-1].change is Change.RESOLVED
    assert len(asked_at(result)) < nodes * (8 + 15)


@pytest.mark.slow
def test_with_the_default_period_the_first_page_names_the_node():
    chat = FakeChat({"reply"}, broken_at="east-3")
    assert "east-3" in repr(run(plan_of("reply"), chat, 700.0).pages["reply"].incident.scope.rules)


@pytest.mark.parametrize("first_s", [[5.0], [0.3] * 6 + [6.0]], ids=["always", "now and then"])
def test_an_agent_takes_a_model_that_is_usually_so_slow_as_healthy(first_s):
    times_s = iter(first_s * 100)
    result = run(agent_plan(), FakeChat(reply=lambda user: [(next(times_s), PARIS[1]), END]), 8 * PERIOD_S)
    assert result.functions(failed=True, unjudged=True) == set()


def test_the_usual_times_outlast_a_restart():
    memory: dict[str, AskedQuestions] = {}
    run(agent_plan(), FakeChat(), PERIOD_S, questions=memory)
    result = run(agent_plan(), FakeChat(reply=lambda user: FAULTS["slow"][0]), 2 * PERIOD_S, questions=memory)
    assert result.pages["reply"].incident.kind is Kind.LATE


def test_the_questions_of_a_day_are_capped_across_runs_and_the_rest_is_not_green():
    memory: dict[str, AskedQuestions] = {}
    runs = [run(agent_plan(per_day=10), FakeChat(), 2 * PERIOD_S, questions=memory) for _ in range(3)]
    assert sum(len(asked_at(result)) for result in runs) == 10
    assert {seen.cause for one in runs[-1].probed for seen in one.observations} == {Excuse.RATIONED}
    assert "per_day" in first_error(runs[-1].probed[0])
    memory["east"].day -= 1
    assert asked_at(run(agent_plan(per_day=10), FakeChat(), PERIOD_S, questions=memory))


def test_extra_questions_leave_the_regular_ones_their_share():
    memory: dict[str, AskedQuestions] = {}
    result = run(agent_plan(per_day=30), FakeChat({"reply"}), 6 * PERIOD_S + 2, questions=memory)
    assert (len(asked_at(result)), memory["east"].extra) == (18 + 6, 6)

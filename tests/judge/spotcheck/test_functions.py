"""The result of each function in a spot check, and what it does to the conclusion."""

import dataclasses

import pytest
from msgspec.structs import replace

from canary.events import UNKNOWN, Excuse, Kind, Shape
from canary.judge.probe_results import FunctionState
from canary.judge.spotcheck import Health, judge_spot_check, locate_losses
from canary.judge.spotcheck.functions import check_functions
from canary.outputs.console.functions import with_where
from tests.outputs.records import closed, failed, heartbeat
from tests.support.golden import assert_golden
from tests.support.probed import group, round_of, switched_off

EDIT = group("edit")
ALL = ["n1", "n2", "n3"]


@pytest.mark.parametrize(
    ("case", "fails", "nodes"),
    [
        ("receiver", lambda sender, receiver: receiver == "n2", ["n2"]),
        ("sender", lambda sender, receiver: sender == "n2", ["n2"]),
        ("sender to others", lambda sender, receiver: sender == "n2" != receiver, ["n2"]),
        ("both ends", lambda sender, receiver: "n2" in (sender, receiver), ["n2"]),
        ("fan-out", lambda sender, receiver: sender != receiver, ALL),
        ("everywhere", lambda sender, receiver: True, ALL),
        ("one pair", lambda sender, receiver: (sender, receiver) == ("n1", "n3"), ["n1", "n3"]),
    ],
)
def test_only_the_nodes_that_explain_the_failures_are_marked(case, fails, nodes):
    (checked,) = check_functions([EDIT], round_of(EDIT, fails))
    assert checked.nodes == {
        node: FunctionState.FAILED if node in nodes else FunctionState.OK for node in ALL
    }
    assert (checked.state, checked.step, checked.reason) == (FunctionState.FAILED, "wait", "no event")
    assert_golden("judge", f"function fails: {case}", with_where(checked).where)


@pytest.mark.parametrize(("kind", "nodes"), [(Kind.UNDELIVERED, ["n1", "n2"]), (Kind.REJECTED, ["n1"])])
def test_one_probe_to_the_next_node_blames_both_ends_unless_its_call_has_failed(kind, nodes):
    probes = [
        replace(probe, observations=tuple(one for one in probe.observations if one.receiver.node == to))
        for probe, to in zip(
            round_of(EDIT, lambda sender, _: sender == "n1", kind), ["n2", "n3", "n1"], strict=True
        )
    ]
    (checked,) = check_functions([EDIT], probes)
    assert [node for node, state in checked.nodes.items() if state is FunctionState.FAILED] == nodes


def health(of, probes, events=None) -> Health:
    text = [closed(heartbeat())] if events is None else events
    return judge_spot_check([*text, *probes], {}, probes=[of]).health


def test_a_function_that_only_makes_a_ticket_fails_the_check_too():
    typing = group("typing")
    assert health(typing, round_of(typing)) is Health.HEALTHY
    assert health(typing, round_of(typing, lambda sender, receiver: receiver == "n1")) is Health.FAILING


@pytest.mark.parametrize(
    "probes", [[], round_of(EDIT)[1:], round_of(EDIT, unjudged=lambda sender, receiver: receiver == "n3")]
)
def test_a_function_without_all_its_results_is_not_green(probes):
    assert check_functions([EDIT], probes)[0].state is FunctionState.UNJUDGED
    assert health(EDIT, probes) is Health.INCONCLUSIVE


def test_a_function_that_is_not_quick_is_not_checked():
    idle = group("idle_session")
    assert check_functions([idle], [])[0].state is FunctionState.UNCHECKED
    assert health(idle, []) is Health.HEALTHY


def test_calls_without_an_answer_count_only_if_the_network_works():
    probes = round_of(EDIT, lambda sender, receiver: True, Kind.UNACKED)
    assert (health(EDIT, probes), health(EDIT, probes, [])) == (Health.FAILING, Health.INCONCLUSIVE)


def test_a_function_is_switched_off_only_if_it_works_nowhere():
    first, *others = round_of(EDIT)
    (off,) = check_functions([EDIT], map(switched_off, [first, *others]))
    assert (off.state, off.remedy) == (FunctionState.OFF, "switch it on")
    (partly,) = check_functions([EDIT], [switched_off(first), *others])
    assert partly.state is FunctionState.FAILED
    assert [node for node, state in partly.nodes.items() if state is FunctionState.FAILED] == ["n1"]


@pytest.mark.parametrize(("made", "state"), [(0, FunctionState.UNCHECKED), (1, FunctionState.OK)])
def test_a_check_does_without_the_probes_that_a_rate_limit_allows_only_rarely(made, state):
    probes = round_of(EDIT)
    probes[made:] = [
        replace(
            one,
            observations=tuple(
                replace(seen, is_judged=False, cause=Excuse.RATIONED) for seen in one.observations
            ),
        )
        for one in probes[made:]
    ]
    assert check_functions([EDIT], probes)[0].state is state
    assert health(EDIT, probes) is Health.HEALTHY


@pytest.mark.parametrize(("size", "named"), [("small", ["c:3"]), ("large", ["c:3", "large"])])
def test_a_channel_in_which_nothing_arrives_is_named_alone_unless_the_size_explains_it(size, named):
    def sent(seq: int):
        shape = Shape(f"c:{seq}", size if seq == 3 else "small")
        one = (failed if seq == 3 else closed)(replace(heartbeat(seq), shape=shape))
        return replace(
            one,
            settled=tuple(replace(each, labels=replace(each.labels, shape=shape)) for each in one.settled),
        )

    events = [replace(one, settled=one.settled[-1:]) for one in map(sent, range(5))]
    (rule,) = locate_losses([one.settled[0] for one in events], 0.001).rules
    assert [value for ((_, value),) in rule.conjunctions] == named


def test_a_user_without_a_session_is_shown_under_the_name_that_the_chat_gave_its_node():
    misnamed = dataclasses.replace(
        EDIT, canaries=tuple(replace(one, node=f"my-{one.node}") for one in EDIT.canaries)
    )
    probes = [replace(one, sender=replace(one.sender, node=UNKNOWN)) for one in round_of(EDIT)]
    assert list(check_functions([misnamed], probes)[0].nodes) == ALL

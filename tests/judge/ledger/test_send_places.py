"""Behind a load balancer, a failed send counts at its session's node only while sends follow sessions."""

import pytest

from canary.drivers.codes import http_code
from canary.events import UNKNOWN, Aspect, Attached, Refused, SentAs, Unanswered
from canary.judge.ledger.send_places import FOLLOWING_MIN
from tests.judge.ledger_rig import FAR, SENDER, Rig


def accept(rig: Rig, node: str, times: int = 1) -> None:
    for _ in range(times):
        rig.ack(rig.send(answered=False), node)


def blamed_node(rig: Rig, answer: type[Refused | Unanswered] = Unanswered) -> str:
    rig.observe(answer(rig.send(answered=False).id, rig.now, "an error"))
    return rig.trials(Aspect.SEND)[-1].labels.sender.node


@pytest.mark.parametrize("answer", [Refused, Unanswered])
@pytest.mark.parametrize(("accepting", "blamed"), [("node-1", "node-1"), ("node-2", UNKNOWN)])
def test_a_failed_send_has_no_node_if_sends_leave_their_session(answer, accepting, blamed):
    rig = Rig()
    accept(rig, accepting)
    assert blamed_node(rig, answer) == blamed
    assert rig.trials(Aspect.SEND)[0].labels.sender.node == accepting


def sender_of_failure(rig: Rig, **answer) -> tuple[str, str]:
    rig.observe(Unanswered(rig.send(answered=False).id, rig.now, "an error", **answer))
    sender = rig.trials(Aspect.SEND)[-1].labels.sender
    return sender.node, sender.build


@pytest.mark.parametrize(
    ("answer", "place"),
    [
        ({"node": "node-9", "build": "b9"}, ("node-9", "b9")),
        ({"node": "node-9"}, ("node-9", UNKNOWN)),
        ({"node": "node-2"}, ("node-2", "b2")),  # a session on this node shows its build
        ({"build": "b9"}, (UNKNOWN, "b9")),
        ({"node": "upstream", "code": http_code(502)}, (UNKNOWN, UNKNOWN)),  # nginx has found no node
    ],
)
def test_a_failed_send_counts_where_its_answer_says(answer, place):
    rig = Rig()
    rig.observe(Attached(FAR, rig.now, "node-2", "b2", "c"))
    accept(rig, "node-2")
    assert sender_of_failure(rig, **answer) == place


@pytest.mark.parametrize(
    ("before", "after", "blamed"),
    [
        ("123", "12" * 6, "node-3"),
        ("123", "12" * 3, UNKNOWN),  # that may be chance
        ("123", "123" * 6, UNKNOWN),
        ("123", "1" * 20, UNKNOWN),  # two have stopped
        ("3" + "12" * 50, "12" * 6, UNKNOWN),  # it had left long before
        ("123" + "12" * 6, "", UNKNOWN),  # all may have stopped
    ],
)
def test_a_send_without_an_answer_counts_at_the_only_node_that_has_stopped_accepting(before, after, blamed):
    rig = Rig()
    for number in before:
        accept(rig, f"node-{number}")
    rig.now += 0.1
    hanging = rig.send(answered=False)
    rig.now += 0.1
    for number in after:
        accept(rig, f"node-{number}")
    rig.observe(Unanswered(hanging.id, rig.now, "no answer"))
    assert rig.trials(Aspect.SEND)[-1].labels.sender.node == blamed


def test_a_send_may_use_either_session_of_a_renewal():
    rig = Rig()
    first, second = rig.send(answered=False), rig.send(answered=False)
    rig.attach(SENDER, "node-2")
    rig.ack(first, "node-1")
    rig.ack(second, "node-2")
    assert blamed_node(rig) == "node-2"


def test_only_a_row_without_failures_shows_that_sends_follow_their_sessions_again():
    rig = Rig()
    accept(rig, "node-2")
    for _ in range(2):
        accept(rig, "node-1", FOLLOWING_MIN - 1)
        assert blamed_node(rig) == UNKNOWN
    accept(rig, "node-1", FOLLOWING_MIN)
    assert blamed_node(rig) == "node-1"


def test_the_send_of_a_visiting_account_counts_at_the_node_of_its_own_session():
    rig = Rig()
    accepted, refused = rig.send(answered=False), rig.send(answered=False)
    for heartbeat in (accepted, refused):
        rig.observe(SentAs(heartbeat.id, "spare-1", rig.now, "node-2"))
    rig.ack(accepted, "node-2")
    rig.observe(Refused(refused.id, rig.now, "an error"))
    assert rig.trials(Aspect.SEND)[-1].labels.sender.node == "node-2"
    assert blamed_node(rig) == "node-1"


@pytest.mark.parametrize(("elsewhere", "blamed"), [(2, "node-1"), (10, UNKNOWN)])
def test_a_few_sends_over_a_further_session_leave_the_others_their_node(elsewhere, blamed):
    rig = Rig()
    accept(rig, "node-1", 30)
    accept(rig, "node-2", elsewhere)
    assert blamed_node(rig) == blamed

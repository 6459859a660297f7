"""What a person on call gets after the faulty node has gone."""

import pytest
import trio

from tests.simulation.incidents.chat import BAD_BUILD, GOOD_BUILD, Node
from tests.simulation.incidents.play import play
from tests.simulation.incidents.script import CALM_S, Fault, Operator, Script

pytestmark = pytest.mark.slow

BAD_DEPLOY = Script("send", "lost", "new", "alone", 10, "new", "restart")


class LaterFault(Operator):
    """Five minutes after the rollback, all nodes lose messages."""

    async def play(self) -> None:
        await super().play()
        await trio.sleep(300.0)
        self.faults.append(fault := Fault("receive", "lost"))
        await self._spread(fault, self._chat.nodes, share=0.5)
        await trio.sleep(60.0)
        await self._repair(fault, "in place")


class CrashLoop(Operator):
    """The faulty node stops again and again, each time for twice as long, and is then rolled back."""

    async def play(self) -> None:
        chat, fault = self._chat, Fault("send", "lost", is_deployed=True)
        await trio.sleep(CALM_S[10])
        self.faults.append(fault)
        await self._spread(fault, chat.nodes[:1])
        for down_s in (10.0, 20.0, 40.0, 80.0):
            await trio.sleep(40.0)
            chat.remove(node := chat.nodes[-1])
            await trio.sleep(down_s)
            chat.nodes.append(Node(node.name, BAD_BUILD, node.defects))
        await trio.sleep(40.0)
        fault.repair_at = trio.current_time()
        await self._restart(chat.nodes[-1], GOOD_BUILD)


@pytest.mark.parametrize("seed", [1, 2])
def test_a_rollback_by_a_new_pod_recovers_within_a_minute_and_without_doubt(seed):
    played = play(BAD_DEPLOY, seed)
    page, recovering, end = played.messages
    assert [message.stage for message in played.messages] == ["PAGE", "RECOVERING", "RESOLVED"]
    assert 0 < recovering.at - played.faults[0].repair_at < 60
    assert page.briefing["nodes"] == ["n11"]
    assert "n11 was not tested again." in end.data["description"]
    assert not any("unobserved" in message.data for message in played.messages)
    assert not any(message.briefing.get("advice") for message in (recovering, end))


def test_a_later_fault_names_no_build_that_was_gone_when_it_began():
    played = play(BAD_DEPLOY, 1, LaterFault)
    later = [message for message in played.messages if message.at > played.faults[1].from_at]
    assert later[0].stage == "PAGE"
    assert [
        message.data["description"] for message in later if BAD_BUILD in message.data["description"]
    ] == []


def test_a_node_that_keeps_returning_is_not_gone():
    played = play(BAD_DEPLOY, 1, CrashLoop)
    of_fault = [message for message in played.messages if message.subject == played.messages[0].subject]
    assert {message.is_failing for message in of_fault if message.at < played.faults[0].repair_at} == {True}
    assert (of_fault[-1].stage, "unobserved" in of_fault[-1].data) == ("RESOLVED", False)

"""A gate behind one address promotes only what it has tested between nodes, or states that it has not."""

import pytest
from msgspec.structs import replace

from canary.events import UNKNOWN, End, Labels, NodesReached
from canary.judge.gate import Decision, GateAnswer
from canary.judge.gate.crossing import DeclaredNodes, untested_crossing
from tests.judge.gate.rollouts import NEW, OLD, Fleet, new_gate


class Nameless(Fleet):
    def deliver(self, name, route, labels, at, draw):
        sender, receiver = (replace(end, node=UNKNOWN) for end in (labels.sender, labels.receiver))
        super().deliver(name, route, replace(labels, sender=sender, receiver=receiver), at, draw)


def decide(fleet: type[Fleet], builds: tuple[str, ...], declared: DeclaredNodes) -> Decision:
    return fleet(builds, gate=new_gate(balanced={"shard": declared})).run(until=45)


@pytest.mark.parametrize(
    ("fleet", "builds", "declared", "answer", "warns"),
    [
        (Fleet, (NEW,), DeclaredNodes("chat", 3), GateAnswer.INCONCLUSIVE, True),
        (Fleet, (NEW,), DeclaredNodes("chat"), GateAnswer.INCONCLUSIVE, True),
        (Fleet, (NEW,), DeclaredNodes("chat", unnamed_nodes=True), GateAnswer.INCONCLUSIVE, True),
        (Fleet, (NEW,), DeclaredNodes("chat", 1), GateAnswer.PROMOTE, False),
        (Fleet, (NEW, NEW), DeclaredNodes("chat"), GateAnswer.PROMOTE, False),
        (Nameless, (NEW, NEW), DeclaredNodes("chat"), GateAnswer.INCONCLUSIVE, True),
        (Nameless, (NEW, NEW), DeclaredNodes("chat", 3), GateAnswer.INCONCLUSIVE, True),
        (Nameless, (NEW, NEW), DeclaredNodes("chat", 3, unnamed_nodes=True), GateAnswer.PROMOTE, True),
        (Nameless, (NEW, OLD), DeclaredNodes("chat", 3), GateAnswer.PROMOTE, False),
    ],
)
def test_only_names_or_builds_show_that_messages_crossed_nodes(fleet, builds, declared, answer, warns):
    decision = decide(fleet, builds, declared)
    assert (decision.answer, "between nodes is not shown" in decision.text) == (answer, warns)
    assert ("`min_nodes = 1`" in decision.text) == (answer is GateAnswer.INCONCLUSIVE)


@pytest.mark.parametrize(("node", "path"), [(0, "from new to another node"), (1, "from another node to new")])
def test_the_rollout_waits_if_all_sends_go_to_one_node(node, path):
    class OneSided(Fleet):
        def send(self, at, accepting, lane):
            if accepting != node:
                super().send(at, accepting, lane)

    decision = decide(OneSided, (NEW, OLD), DeclaredNodes("chat"))
    assert decision.answer is GateAnswer.INCONCLUSIVE
    assert path in decision.text


def test_a_shard_with_false_names_hides_no_untested_node_of_another():
    with_false_names = NodesReached("eu", 0.0, ("s1", "s2"), 0, ("s2",), has_false_names=True)
    with_untested_node = NodesReached("us", 0.0, ("us-1", "us-2"), 0, ("us-2",))
    reached = {"eu": with_false_names, "us": with_untested_node}
    assert untested_crossing(NEW, [], {}, reached) == ("nodes not tested: us-2", True)


@pytest.mark.parametrize("has_false_names", [False, True])
def test_each_shard_needs_a_crossing_in_one_of_its_copies(has_false_names):
    def route(shard: str, sender: str, receiver: str) -> Labels:
        return Labels(shard, *(End("here", node, NEW) for node in (sender, receiver)))

    routes = [route("eu", "a", "b"), route("us", "c", "d" if has_false_names else "c")]
    reached = {"us": NodesReached("us", 0.0, (), 0, has_false_names=has_false_names)}
    untested = untested_crossing(NEW, routes, {name: DeclaredNodes(name) for name in ("eu", "us")}, reached)
    assert untested.holds
    assert "not shown on us" in untested.text
    as_copies = untested_crossing(NEW, routes, dict.fromkeys(("eu", "us"), DeclaredNodes("chat")), reached)
    assert (as_copies is not None) == has_false_names

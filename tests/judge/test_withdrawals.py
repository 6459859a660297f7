"""The heartbeats that are under way when an added canary is withdrawn."""

from random import Random

import pytest

from canary.events import Attached, Discovered, Live, Outcome, Received, Settled, Stamp, Verdict, Withdrawn
from canary.judge.watch import watch_of
from canary.plan import make_plan
from tests.simulation.whole.deployment import ChatShape, Deployment, ShardEntry, nodes_of


@pytest.fixture
def receiving():
    """Return the judge of an agent that only receives, its added canary, and a heartbeat at 20 s."""
    shards = {"s0": ShardEntry("s0", 0, nodes_of("s0"), set())}
    chat = ChatShape("balancer", has_history=False, keys=("min_nodes = 3",))
    config = Deployment(5.0, 180.0, [["r0"], ["r1"]], shards, chat=chat).config()
    plan = make_plan(config, Random(1), ("r1",))
    watch = watch_of(plan, 0.0, str)
    for number, canary in enumerate((*plan.canaries, plan.reserve[0])):
        watch.observe(Attached(canary.name, 1.0, f"n{number}", "b1", str(number)))
    found = Discovered(f"e1.{plan.remote_senders[0].name}.0", "s0", 0, 20.0, 19.9, 19.9, 5.0)
    return watch, plan.reserve[0].name, found


@pytest.mark.parametrize(("arrives", "verdict"), [(True, Verdict.DELIVERED), (False, Verdict.VOID)])
def test_a_remote_heartbeat_that_becomes_known_after_the_withdrawal_is_judged(receiving, arrives, verdict):
    watch, added, found = receiving
    receipts = [Received(found.heartbeat, added, 20.1, Stamp.KERNEL, True)] if arrives else []
    findings = [one for fact in (Withdrawn(added, 19.95), found, *receipts) for one in watch.observe(fact)]
    settled = [one for one in (*findings, *watch.advance(60.0)) if isinstance(one, Settled)]
    assert {one.verdict for one in settled if one.route.receiver == added} == {verdict}


def test_giving_a_canary_back_excuses_no_other_receiver(receiving):
    watch, added, found = receiving
    watch.observe(found)
    findings = watch.observe(Withdrawn(added, 20.1, is_closed=True))
    outcomes = [(one.route.receiver, one.live) for one in findings if isinstance(one, Outcome)]
    assert outcomes == [(added, Live.EXCUSED)]

"""From a fault of the chat to the words for the person on call: a whole fleet, in virtual time."""

from itertools import pairwise

import pytest
import trio

from canary.events import Change, Kind, Measured
from canary.judge.availability import counts_of_run, total
from canary.judge.place.suspects import is_down, scope_nodes
from canary.outputs.briefing import briefing
from canary.testing.builds import Build
from tests.support.simulated import Simulation, simulate, two_nodes


@pytest.mark.slow
def test_a_broken_build_is_named_with_its_node_and_its_share_is_counted_while_it_lasts():
    async def timeline(run: Simulation) -> None:
        await trio.sleep(3)
        await run.network.restart("us-east-2", 1.0, Build("local-fanout", local_fanout=True))
        await trio.sleep(40)

    run = simulate(timeline)
    first, *later = (change.incident for change in run.incidents())
    assert (scope_nodes(first.scope), briefing(first).advice.names) == (["us-east-2"], ("local-fanout",))
    assert ("same_node", "no") in first.scope.rules[0].conjunctions[0]
    assert (first.stored.missed, first.unfound) == (0, 0)
    assert first.stored.total > 0
    assert "local-fanout" in briefing(first).next_step
    assert first.deliveries.share == pytest.approx(2 / 9, abs=0.05)  # of about 40 deliveries
    assert all(after.counted_wall - before.counted_wall < 7 for before, after in pairwise([first, *later]))
    assert later[-1].scope.rules[0].inside.missed > 60
    onset_at = run.pages()[0].onset_at
    available = total(one for one in counts_of_run(run.of(Measured)) if one.due_at >= onset_at).share
    assert 1 - later[-1].deliveries.share == pytest.approx(available, abs=0.01)


def test_messages_that_the_store_has_not_returned_are_not_called_stored():
    async def timeline(run: Simulation) -> None:
        await trio.sleep(3)
        await run.network.restart("us-east-2", 1.0, Build("lost", dropped=1.0, unstored=1.0))
        await trio.sleep(12)

    incidents = [change.incident for change in simulate(timeline, config=two_nodes()).incidents()]
    assert incidents
    assert all(
        incident.stored.missed or incident.unfound or incident.kind is Kind.LOST for incident in incidents
    )


@pytest.mark.slow
def test_a_dead_shard_is_down_from_the_first_alert_to_the_last():
    async def timeline(run: Simulation) -> None:
        await trio.sleep(3)
        async with trio.open_nursery() as nursery:
            for node in run.network.nodes:
                nursery.start_soon(run.network.restart, node, 30.0, None, None)
        await trio.sleep(90)

    *opened, resolved = simulate(timeline).incidents()
    assert opened
    assert resolved.change is Change.RESOLVED
    for change in (*opened, resolved):
        assert is_down(change.incident)
        assert [(len(outage.down), outage.nodes) for outage in change.incident.outages] == [(3, 3)]

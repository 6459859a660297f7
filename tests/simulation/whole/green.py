"""Checks against the chat's own record that an agent is green only if it has tested the nodes that it met."""

from collections.abc import Iterator

from tests.simulation.whole.deployment import shard_in_chat
from tests.simulation.whole.evidence import all_uses
from tests.simulation.whole.host import Life
from tests.simulation.whole.play import Run
from tests.simulation.whole.record import Use

MET_S, CROSSED_S = 280.0, 620.0
"""The times of the manual, with a margin."""
REPORTED_S = 5.0
"""An agent may need this long to report a node that it has met, unless the configuration lists it."""


def green_only_if_tested(run: Run) -> Iterator[str]:
    if run.options.chat.access == "balancer" and not run.options.chat.names_nodes:
        return  # the verdict says that delivery between nodes is not shown
    delivered = (use for use in all_uses(run) if use.what == "delivery" and not use.cause)
    crossed = [use for use in delivered if use.sender.node != use.receiver.node]
    for host in run.hosts:
        machine = host.machine.name
        here = [use for use in crossed if use.receiver.machine == machine]
        for life, at in ((one, at) for one in host.lives for at in one.green_at):
            recent = [use for use in here if max(life.from_at, at - CROSSED_S) <= use.at <= at]
            if untested := sorted(_untested(run, machine, life, recent, at)):
                yield f"{machine} was green at {at:.0f} s, and had not tested {', '.join(untested)}"


def _untested(run: Run, machine: str, life: Life, crossed: list[Use], at: float) -> Iterator[str]:
    reached, left = {use.receiver.node for use in crossed}, {use.sender.node for use in crossed}
    for load in life.plan.loads:
        met = _met(run, machine, life, load.shard, at)
        if len(met) > 1:
            yield from met - (reached & left if load.senders else reached)


def _met(run: Run, machine: str, life: Life, shard: str, at: float) -> set[str]:
    """Return the nodes that have opened a session lately, unless a disruption may have stopped them since."""
    names = {one.name for one in (*life.plan.canaries, *life.plan.reserve) if one.shard == shard}
    faults = [one for one in run.disruptions if one.shard in (None, "", shard_in_chat(shard))]
    met_by_at = at if run.options.chat.access == "nodes" else at - REPORTED_S
    return {
        one.party.node
        for one in run.site.service.record.connections.values()
        if one.party.machine == machine and one.party.user.name in names
        if life.from_at <= one.from_at <= met_by_at and one.until_at >= at - MET_S
        if one.until_at > at or not any(fault.touches(one.from_at, at) for fault in faults)
    }

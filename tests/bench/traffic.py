"""Makes the facts of a healthy fleet of any size, as its sockets would report them, without a socket."""

from collections.abc import Iterator
from copy import copy
from dataclasses import replace
from heapq import heappop, heappush
from itertools import groupby
from operator import itemgetter
from random import Random

from canary.events import (
    Acked,
    Alive,
    Attached,
    AuditDue,
    CanaryName,
    Fact,
    Heartbeat,
    IncidentId,
    Looked,
    Received,
    Sent,
    Stamp,
)
from canary.judge.watch import Watch
from canary.plan import Plan, make_plan, shape_of
from canary.wire import heartbeat_id
from tests.support.simulated import demo_config

WALL_OFFSET_S = 1_700_000_000.0

NEAR_S, FAR_S, LOOKUP_S = 0.009, 0.115, 0.05
"""Time to a receiver in the region of the sender, to one in the other region, and for a lookup."""

Moment = tuple[float, list[Fact]]
"""A time, and the facts that one pass of the event loop reads then."""


def fleet(shards: int) -> Plan:
    """Return the plan for copies of the shard `us-east` of the demo: 3 senders, 6 receivers and 3 outsiders
    on each.
    """
    config = demo_config()
    demo = config.shard("us-east")
    copies = tuple(
        replace(
            demo,
            name=f"shard-{number}",
            entries=tuple(
                replace(entry, name=f"node-{number}-{place}") for place, entry in enumerate(demo.entries)
            ),
        )
        for number in range(shards)
    )
    watched = tuple(shard.name for shard in copies)
    regions = tuple(replace(region, watches=watched) for region in config.regions)
    return make_plan(replace(config, shards=copies, regions=regions), Random(1))


def watch_over(plan: Plan) -> Watch:
    """Return a judge of this fleet, with a session for each canary."""
    watch = Watch(plan.config, plan.canaries, plan.routes, WALL_OFFSET_S, _no_incident)
    for canary in plan.canaries:
        watch.observe(Attached(canary.name, 0.0, canary.node, "good-1", canary.name))
    return watch


def _no_incident(opened_wall: float) -> IncidentId:
    raise AssertionError("a healthy fleet has an incident")


def traffic(plan: Plan, seconds: int) -> list[tuple[float, Fact]]:
    """Return all facts of a healthy fleet in order, with the answers to the lookups that the judge asks
    for.
    """
    nodes = {canary.name: canary.node for canary in plan.canaries}
    waiting = [(at, order, fact) for order, (at, fact) in enumerate(_sent_and_received(plan, seconds))]
    waiting.sort()
    watch, facts, order = watch_over(plan), list[tuple[float, Fact]](), len(waiting)
    while waiting:
        at, _, fact = heappop(waiting)
        facts.append((at, fact))
        for finding in [*watch.observe(fact), *watch.advance(at)]:
            if isinstance(finding, AuditDue):
                asker = finding.receivers[0]
                for oracle in finding.oracles:
                    answered_at, order = at + LOOKUP_S, order + 1
                    answer = Looked(finding.heartbeat.id, oracle, True, at, answered_at, nodes[asker], asker)
                    heappush(waiting, (answered_at, order, answer))
    return facts


def _sent_and_received(plan: Plan, seconds: int) -> Iterator[tuple[float, Fact]]:
    canaries = {canary.name: canary for canary in plan.canaries}
    receivers: dict[CanaryName, list[CanaryName]] = {}
    for route in plan.routes:
        receivers.setdefault(route.sender, []).append(route.receiver)
    channels = plan.config.shards[0].channels
    for seq in range(seconds):
        for name, receiving in receivers.items():
            sender, at = canaries[name], seq + plan.phase_s[name]
            shape = shape_of(name, seq, channels)
            beat = Heartbeat(
                heartbeat_id("e", name, seq), name, sender.shard, seq, at, at + WALL_OFFSET_S, shape
            )
            yield at, Sent(beat, at)
            yield at + 0.008, Acked(beat.id, at + 0.008, sender.node, "good-1")
            for receiver in receiving:
                arrived_at = at + (NEAR_S if canaries[receiver].region == sender.region else FAR_S)
                yield arrived_at, Received(beat.id, receiver, arrived_at, Stamp.KERNEL, True)
        for outsider in plan.canaries:
            if not outsider.member:
                yield seq + 0.25, Alive(outsider.name, seq + 0.25)
                yield seq + 0.75, Alive(outsider.name, seq + 0.75)


def by_second(facts: list[tuple[float, Fact]]) -> Iterator[list[Moment]]:
    """Yield the facts of one second after the other. They are new objects, as from a socket."""
    for _, second in groupby(facts, key=lambda timed: int(timed[0])):
        yield [(at, [copy(fact) for _, fact in those]) for at, those in groupby(second, key=itemgetter(0))]

"""Writes the journal of a demonstration fleet during a rollout like that of 9 December 2020: 36 routes, one
heartbeat a second.

The journal has two minutes without a fault, the faulty build `local-fanout` on one node after the other, the
rollback to the earlier build, and a minute without a fault.
"""

from collections.abc import Iterator
from pathlib import Path
from random import Random

from msgspec.structs import replace

from canary.events import (
    Alarm,
    Attached,
    CanaryName,
    Change,
    Closed,
    Detached,
    End,
    Event,
    Heartbeat,
    HeartbeatId,
    Incident,
    IncidentChanged,
    IncidentId,
    Kind,
    Labels,
    Looked,
    Oracle,
    Rate,
    Route,
    Rule,
    Scope,
    Settled,
    Shape,
    Stamp,
    Tier,
    Verdict,
)
from canary.journal import open_journal

BEGIN_WALL = 1_607_513_280.0  # 2020-12-09 11:28:00Z
REGIONS = ("us-east", "singapore")
NODES = (1, 2, 3)
CALM_S = 120
RESTART_S = 3.0
VIEW = "http://127.0.0.1:16686/trace/{trace_id}"
WHERE = (("sender.build", "local-fanout"), ("same_node", "no"))
EARLY = (("sender.node", "us-east-1"), ("same_node", "no"))


def write_rollout(path: Path, incident_s: int = 1800, begin_wall: float = BEGIN_WALL) -> None:
    """Write a journal to `path` that begins at `begin_wall`, with an incident that lasts `incident_s`
    seconds.
    """
    with open_journal(path, "demo", 0.0, trace_view=VIEW) as journal:
        journal.append(list(events(incident_s, begin_wall)))


def events(incident_s: int, begin_wall: float = BEGIN_WALL) -> Iterator[Event]:
    random = Random(1)
    yield from _sessions(incident_s, begin_wall)
    yield from _judgement(incident_s, begin_wall)
    for second in range(CALM_S + incident_s + 60):
        for region in REGIONS:
            for node in NODES:
                yield _closed(region, node, second, incident_s, begin_wall, random)


def _stage(node: int, incident_s: int) -> tuple[float, float]:
    """Return when the new build starts and ends on this node, in seconds from the begin of the journal."""
    return CALM_S + (node - 1) * incident_s / 6, CALM_S + incident_s - 20 + 3.0 * node


def _build(node: int, second: float, incident_s: int) -> str:
    begin, end = _stage(node, incident_s)
    return "local-fanout" if begin <= second < end else "good-1"


def _name(region: str, shard: str, node: int) -> CanaryName:
    return CanaryName(f"{region}-at-{shard}-{node}")


def _sessions(incident_s: int, begin_wall: float) -> Iterator[Event]:
    for node in NODES:
        begin, end = _stage(node, incident_s)
        for shard in REGIONS:
            name = f"{shard}-{node}"
            canaries = [_name(region, shard, node) for region in REGIONS]
            for canary in canaries:
                yield Attached(canary, begin_wall, name, "good-1", "c1")
            for wall, build in ((begin, "local-fanout"), (end, "good-1")):
                for canary in canaries:
                    yield Detached(
                        canary, begin_wall + wall - RESTART_S, "the chat closed with 1001 (going away)"
                    )
                for canary in canaries:
                    yield Attached(canary, begin_wall + wall, name, build, "c2")


def _judgement(incident_s: int, begin_wall: float) -> Iterator[Event]:
    onset, end = begin_wall + CALM_S, begin_wall + CALM_S + incident_s
    first, second = (Scope((Rule((found,), Rate(40, 40)),), Rate(0, 200)) for found in (EARLY, WHERE))
    opened = Incident(
        id=IncidentId("20201209T113006Z"),
        kind=Kind.UNDELIVERED,
        shards=REGIONS,
        scope=first,
        earlier=(),
        onset_wall=onset,
        opened_wall=onset + 6,
        resolved_wall=None,
        stored=Rate(0, 400),
        replayed=Rate(0, 400),
        routes=(),
        examples=(_id("us-east", 1, CALM_S + 1),),
    )
    for shard in REGIONS:
        yield _alarm(shard, Tier.SUSPECT, Tier.OK, onset + 2, onset)
        yield _alarm(shard, Tier.PAGE, Tier.SUSPECT, onset + 6, onset)
    yield IncidentChanged(opened, Change.OPENED, "page", onset + 6)
    known = replace(opened, scope=second, earlier=(first,))
    yield IncidentChanged(known, Change.UPDATED, "a second node", onset + incident_s / 6 + 5)
    resolved = replace(known, last_failure_wall=end, resolved_wall=end)
    yield IncidentChanged(resolved, Change.RESOLVED, "nothing missed", end)
    for shard in REGIONS:
        yield _alarm(shard, Tier.OK, Tier.PAGE, end, onset)


def _alarm(shard: str, tier: Tier, was: Tier, wall: float, onset: float) -> Alarm:
    route = Route(_name(shard, shard, 1), _name(shard, shard, 2))
    return Alarm(shard, tier, was, wall, 1e6, 0.66, onset, (route,))


def _id(shard: str, node: int, second: int) -> HeartbeatId:
    return HeartbeatId(f"e1.{_name(shard, shard, node)}.{second}")


def _closed(shard: str, node: int, second: int, incident_s: int, begin_wall: float, random: Random) -> Closed:
    due = begin_wall + second + node / 10
    build = _build(node, second, incident_s)
    shape = Shape(
        "canary:heartbeats" + ("-2" if second % 5 > 2 else ""),
        "large" if second % 7 < 2 else "small",
        "unicode" if second % 3 == 0 else "ascii",
    )
    heartbeat = Heartbeat(_id(shard, node, second), _name(shard, shard, node), shard, second, due, due, shape)
    sender = End(shard, f"{shard}-{node}", build)
    receivers = [
        (other, End(region, f"{shard}-{other}", _build(other, second, incident_s)))
        for region in REGIONS
        for other in NODES
    ]
    routes = tuple(
        _settled(heartbeat, other, Labels(shard, sender, receiver, shape, "old"), random)
        for other, receiver in receivers
    )
    failed = any(one.verdict is Verdict.UNDELIVERED for one in routes)
    looks = tuple(
        Looked(
            heartbeat.id,
            oracle,
            True,
            due + 3,
            due + 3.01,
            f"{shard}-{node % 3 + 1}",
            _name(shard, shard, node % 3 + 1),
        )
        for oracle in Oracle
        if failed
    )
    last = max(one.at for one in routes)
    return Closed(
        heartbeat, due + 0.001, due + 0.01, "accepted", f"{shard}-{node}", build, looks, routes, last
    )


def _settled(of: Heartbeat, other: int, labels: Labels, random: Random) -> Settled:
    missed = labels.sender.build == "local-fanout" and labels.sender.node != labels.receiver.node
    usual = 0.012 if labels.receiver.region == of.shard else 0.105
    took = None if missed else usual * random.lognormvariate(0, 0.25)
    return Settled(
        heartbeat=of.id,
        route=Route(of.sender, _name(labels.receiver.region, of.shard, other)),
        verdict=Verdict.UNDELIVERED if missed else Verdict.DELIVERED,
        reason="no receipt; stored and replayed" if missed else "arrived in time",
        at=of.due_at + (took or 5.01),
        received_at=None if took is None else of.due_at + took,
        latency_s=took,
        stamp=None if missed else Stamp.KERNEL,
        stored=True if missed else None,
        replayed=True if missed else None,
        flags=frozenset(),
        labels=labels,
    )

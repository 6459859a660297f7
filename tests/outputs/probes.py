"""Plans and results of probes on a shard with three nodes, for the tests of the journal and the outputs."""

from collections.abc import Collection

from msgspec.structs import replace

from canary.events import (
    Canary,
    CanaryName,
    Change,
    End,
    HeartbeatId,
    IncidentChanged,
    Kind,
    Observation,
    Probed,
    Rate,
    Route,
    Rule,
    Scope,
)
from canary.events.facts import ProbeStep
from canary.functions import FUNCTIONS
from canary.probe_plan import ProbeGroup
from tests.outputs.records import WALL_OFFSET_S, incident

NODES = ("us-east-1", "us-east-2", "us-east-3")
PROBERS = {node: CanaryName(f"{node}-probe") for node in NODES}


def group(function: str = "edit", shard: str = "us-east") -> ProbeGroup:
    canaries = tuple(
        Canary(name, "us-east", shard, "http://chat", True, node=node) for node, name in PROBERS.items()
    )
    routes = tuple(Route(one.name, other.name) for one in canaries for other in canaries if one != other)
    return ProbeGroup(FUNCTIONS[function], shard, canaries, routes)


def probed(
    function: str = "edit",
    due_at: float = 100.0,
    node: str = NODES[0],
    broken: Collection[str] = (),
    shard: str = "us-east",
) -> Probed:
    """Return the result of a probe through `node`. It does not reach the nodes `broken`."""
    observations = tuple(
        Observation(_end(other), Kind.UNDELIVERED, None, "no event within 15 s")
        if other in broken
        else Observation(_end(other), None, 0.02)
        for other in NODES
        if other != node
    )
    name = HeartbeatId(f"e1.{PROBERS[node]}.{int(due_at // 60)}.{function}")
    step = ProbeStep(function, PROBERS[node], due_at + 0.001, due_at + 0.01)
    at = due_at + (15.0 if any(one.failed for one in observations) else 0.02)
    return Probed(
        name, function, shard, _end(node), due_at, due_at + WALL_OFFSET_S, at, observations, (step,)
    )


def all_nodes(
    function: str = "edit", due_at: float = 100.0, broken: Collection[str] = (), shard: str = "us-east"
) -> list[Probed]:
    return [probed(function, due_at, node, broken, shard) for node in NODES]


def refused(of: Probed, error: str = "HTTP 500") -> Probed:
    observations = tuple(Observation(one.receiver, Kind.UNACKED, None, error) for one in of.observations)
    return replace(of, observations=observations, steps=(replace(of.steps[0], error=error),))


def skipped(of: Probed, remedy: str = "") -> Probed:
    observations = tuple(
        Observation(one.receiver, reason="no session", is_judged=False) for one in of.observations
    )
    return replace(of, observations=observations, steps=(), remedy=remedy)


def function_incident(
    function: str = "edit", at: float = 235.0, change: Change = Change.OPENED
) -> IncidentChanged:
    """Return a change of an incident in which a function does not reach the second node from the time
    100 on.
    """
    found = replace(
        incident(name=f"i-{function}"),
        function=function,
        is_ticket=not FUNCTIONS[function].pages,
        scope=Scope((Rule(((("receiver.node", NODES[1]),),), Rate(6, 6)),), Rate(0, 12)),
        opened_wall=WALL_OFFSET_S + 235.0,
        resolved_wall=WALL_OFFSET_S + at if change is Change.RESOLVED else None,
        stored=Rate(0, 0),
        replayed=Rate(0, 0),
        routes=(Route(PROBERS[NODES[0]], PROBERS[NODES[1]]),),
        examples=(probed(function).id,),
    )
    return IncidentChanged(found, change, "page", at)


def _end(node: str) -> End:
    return End("us-east", node, "good-1", PROBERS[node])

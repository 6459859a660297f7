"""The state of a small fleet: two nodes of the shard `us-east`, one sender and two receivers."""

from collections.abc import Sequence

from msgspec.structs import replace

from canary.events import Acked, Attached, Canary, Event, HeartbeatId, Live, Outcome, Route
from canary.outputs.functions import LatestProbes
from canary.outputs.live import LiveState
from canary.outputs.status.agent_status import AgentFacts, AgentStatus, agent_status
from tests.outputs.probes import group
from tests.outputs.records import FAR, NEAR, SENDER, WALL_OFFSET_S, heartbeat, labels, with_counts

CANARIES = [
    Canary(SENDER, "us-east", "us-east", "http://x", sends=True, node="us-east-1"),
    Canary(NEAR, "us-east", "us-east", "http://x", sends=False, node="us-east-1"),
    Canary(FAR, "us-east", "us-east", "http://y", sends=False, node="us-east-2"),
]
ROUTES = [Route(SENDER, NEAR), Route(SENDER, FAR)]
NOW = 110.0
VIEW = "http://127.0.0.1:16686/trace/{trace_id}"


def attached(at: float = 90.0) -> list[Event]:
    return [Attached(canary.name, at, canary.node, "good-1", "c") for canary in CANARIES]


def heard(seq: int, far: Live = Live.ARRIVED) -> list[Event]:
    """Return the events of one heartbeat that the near receiver gets.

    `far` is its result at the other one.
    """
    of = heartbeat(seq, 100.0 + seq)
    return [
        Acked(HeartbeatId(of.id), of.due_at, "us-east-1", "good-1"),
        *(
            Outcome(
                of.id,
                Route(SENDER, receiver),
                live,
                of.due_at,
                of.due_at,
                0.004 if live is Live.ARRIVED else None,
                labels(node),
            )
            for receiver, node, live in ((NEAR, "us-east-1", Live.ARRIVED), (FAR, "us-east-2", far))
        ),
    ]


def status_of(
    *events: Event, problem: str = "", now: float = NOW, text: str = "", functions: Sequence[str] = ()
) -> AgentStatus:
    """Return the state after these events. `text` is added to all names that the configuration contains."""
    state = LiveState("demo", WALL_OFFSET_S, probes=LatestProbes([*map(group, functions)]))
    for event in with_counts(*events):
        state.observe(event)
    canaries = [
        replace(one, region=one.region + text, shard=one.shard + text, node=one.node + text)
        for one in CANARIES
    ]
    about = AgentFacts(f"demo{text}", f"host{text}", "1.2.3", WALL_OFFSET_S, canaries, ROUTES, VIEW)
    return agent_status(about, state, now + WALL_OFFSET_S, problem)


HEALTHY = status_of(*attached(), *heard(1), *heard(2))

"""The demonstration fleet in the states that the live page must show: two agents, two shards of three nodes,
all functions.
"""

from itertools import product
from typing import NamedTuple

from msgspec.structs import replace

from canary.events import Deploy, FunctionPart, Incident, Rate
from canary.events.alarms import Recovering
from canary.functions import FUNCTIONS, TEXT
from canary.outputs.functions import FunctionStatus
from canary.outputs.status.agent_status import AgentStatus, CellStatus, PairStatus
from canary.outputs.status.fleet_status import FleetAgent
from tests.outputs.page.states import HEALTHY
from tests.outputs.probes import function_incident
from tests.outputs.records import heartbeat, incident

REGIONS = ("us-east", "singapore")
BROKEN_FUNCTIONS = ("edit", "delete", "reaction", "thread", "read_marker", "typing", "presence")


class Scene(NamedTuple):
    """The agent that serves the page, and its peer."""

    own: AgentStatus
    peer: FleetAgent


def nodes_of(shard: str) -> list[str]:
    return [f"{shard}-{number}" for number in (1, 2, 3)]


def agent(region: str, *incidents: Incident, shards: tuple[str, ...] = REGIONS) -> AgentStatus:
    """Return the status of the agent of a region.

    It probes the shards of its own region. The incidents are on `us-east`.
    """
    parts = {part.function: part for one in incidents for part in one.open_parts}
    text_fails = TEXT in parts and parts[TEXT].is_failing
    states, cells, functions = [], [], []
    for shard in shards:
        state = replace(HEALTHY.shards[0], name=shard)
        if shard == "us-east" and TEXT in parts:
            state = replace(state, state="page", is_recovering=not text_fails)
        states.append(state)
        for sender, receiver in product(nodes_of(shard), repeat=2):
            is_faulty = text_fails and shard == "us-east"
            reach = 0.0 if is_faulty and sender != receiver else 1.0
            cells.append(
                CellStatus(shard, sender, "local-fanout" if is_faulty else "good-1", region, receiver, reach)
            )
        if (shard == "singapore") == (region == "singapore"):
            for name in FUNCTIONS:
                functions.append(
                    _function(shard, name, region, parts.get(name) if shard == "us-east" else None)
                )
    return replace(
        HEALTHY,
        id=region,
        regions=(region,),
        wall=HEALTHY.wall + 130,
        state="page" if incidents else "ok",
        is_recovering=bool(incidents) and not any(one.is_failing for one in incidents),
        incidents=incidents,
        shards=tuple(states),
        pairs=tuple(PairStatus(shard, shard, region, 1.0) for shard in shards),
        cells=tuple(cells),
        functions=tuple(functions),
    )


def _function(shard: str, name: str, region: str, part: Incident | None) -> FunctionStatus:
    nodes = dict.fromkeys(nodes_of(shard), "ok")
    if part is None:
        return FunctionStatus(shard, name, region, "ok", "the last probes worked", nodes, 1.0)
    state = "ticket" if part.is_ticket else "page"
    nodes["us-east-2"] = state
    return FunctionStatus(
        shard, name, region, state, "it fails", nodes, 0.67, is_recovering=not part.is_failing
    )


def scene(*incidents: Incident, problem: str = "") -> Scene:
    """Return the fleet with these incidents.

    Both agents see one of text. `problem` is why the peer does not answer.
    """
    seen_from_afar = [one for one in incidents if one.function == TEXT]
    peer = FleetAgent("http://singapore:9464", agent("singapore", *seen_from_afar), problem)
    return Scene(agent("us-east", *incidents), peer)


_ONSET_WALL = incident().onset_wall
TEXT_INCIDENT = replace(
    incident(),
    examples=(heartbeat().id,),
    deliveries=Rate(6, 9),
    current=Rate(6, 9),
    last_failure_wall=_ONSET_WALL + 120,
    deploys=tuple(
        Deploy("us-east", node, "local-fanout", "good-1", _ONSET_WALL - 3) for node in nodes_of("us-east")
    ),
)
RECOVERING_INCIDENT = replace(
    TEXT_INCIDENT,
    current=Rate(0, 0),
    recovering=Recovering(_ONSET_WALL + 120, _ONSET_WALL + 240, ("local-fanout",)),
)
_PARTS = tuple(function_incident(name).incident for name in BROKEN_FUNCTIONS)
FUNCTION_INCIDENT = replace(_PARTS[0], parts=tuple(map(FunctionPart.of, _PARTS)))

SCENES = {
    "healthy": scene(),
    "text incident": scene(TEXT_INCIDENT),
    "function incident": scene(FUNCTION_INCIDENT),
    "recovering": scene(RECOVERING_INCIDENT),
    "dead agent": scene(problem="Connection refused"),
    "an incident and a dead agent": scene(TEXT_INCIDENT, problem="Connection refused"),
}

"""Makes fleets and the losses that they count under a fault, for the tests that locate faults."""

from collections.abc import Callable, Sequence
from functools import lru_cache
from random import Random
from typing import NamedTuple

from msgspec.structs import replace

from canary.events import (
    CanaryName,
    End,
    Labels,
    Rate,
    Route,
    Scope,
    Shape,
)
from canary.judge.place.scope import Cells

Loss = Callable[[Labels], float]
"""Returns the share of heartbeats that a route with these labels loses, from 0 to 1."""


class Place(NamedTuple):
    """A client: the region in which it runs, the node to which it connects, and the shard of that node."""

    name: str
    region: str
    shard: str
    node: str
    sends: bool


def one_region_per_node() -> list[Place]:
    """Return a fleet on 4 shards of 3 nodes, with one sending and receiving client per node: 36 routes, 2
    regions.
    """
    return [
        Place(f"c{shard}{node}", ("us", "eu")[node % 2], f"shard-{shard}", f"n{shard}{node}", True)
        for shard in range(4)
        for node in range(3)
    ]


def both_regions_per_node() -> list[Place]:
    """Return the fleet of the demonstration: 2 shards of 3 nodes, with a client per node in both regions.

    36 routes. Only the clients in a shard's own region send.
    """
    return [
        Place(f"{home}-{node}-{region}", region, home, f"{home}-{node}", region == home)
        for home in ("us", "sg")
        for node in range(3)
        for region in ("us", "sg")
    ]


def passages(places: Sequence[Place], builds: Callable[[Place], str]) -> dict[Route, Labels]:
    """Return every route of a fleet with its labels. `builds` gives the build of the node at a place."""
    return _passages(tuple((place, builds(place)) for place in places)).copy()


@lru_cache(maxsize=8)
def _passages(builds: tuple[tuple[Place, str], ...]) -> dict[Route, Labels]:
    ends = {place: End(place.region, place.node, build, place.name) for place, build in builds}
    return {
        Route(CanaryName(a.name), CanaryName(b.name)): Labels(a.shard, ends[a], ends[b])
        for a in ends
        for b in ends
        if a.sends and a.shard == b.shard
    }


def alone(places: Sequence[Place], builds: Callable[[Place], str]) -> dict[Route, Labels]:
    """Return a route from each client to itself, for events that involve only the client and its node."""
    ends = {place: End(place.region, place.node, builds(place), place.name) for place in places}
    return {
        Route(CanaryName(place.name), CanaryName(place.name)): Labels(place.shard, end, end)
        for place, end in ends.items()
    }


def rollout(stage: int, shards: Sequence[str] | None = None) -> Callable[[Place], str]:
    """Return `builds` for a rollout: the first `stage` nodes of these shards (None: of all) run build B, the
    others A.
    """
    return lambda place: (
        "B" if int(place.node[-1]) < stage and (shards is None or place.shard in shards) else "A"
    )


def local_fanout(labels: Labels) -> float:
    """Lose every message that build B accepts for a client of another node."""
    return float(labels.sender.build == "B" and labels.sender.node != labels.receiver.node)


def cells(routes: dict[Route, Labels], loss: Loss, heartbeats: int, random: Random) -> dict[Labels, Rate]:
    """Return the counted losses by label after this number of heartbeats on each route."""
    sums: dict[Labels, Rate] = {}
    for labels in routes.values():
        share, rate = loss(labels), sums.get(labels, Rate(0, 0))
        missed = sum(random.random() < share for _ in range(heartbeats))
        sums[labels] = Rate(rate.missed + missed, rate.total + heartbeats)
    return sums


def shaped(routes: dict[Route, Labels], loss: Loss, heartbeats: int, random: Random) -> dict[Labels, Rate]:
    """Return the counted losses like `cells`, for senders that vary their messages and receivers that renew
    their sessions.

    Each sender alternates between small and large messages, changes between ASCII and Unicode text after
    every second one, and changes the channel after every fourth. Each of them starts at a random point of
    this cycle.
    """
    ends = {end for route in routes for end in (route.sender, route.receiver)}
    begins = {end: random.randrange(16) for end in sorted(ends)}
    sums: dict[Labels, Rate] = {}
    for route, labels in routes.items():
        for number in range(heartbeats):
            sent, attached = begins[route.sender] + number, begins[route.receiver] + number
            shape = Shape(
                channel=f"messaging:{labels.shard}-{sent // 4 % 2}",
                size=("small", "large")[sent % 2],
                text=("ascii", "unicode")[sent // 2 % 2],
            )
            passage = replace(labels, shape=shape, session=("new", "old")[attached // 8 % 2])
            rate = sums.get(passage, Rate(0, 0))
            sums[passage] = Rate(rate.missed + (random.random() < loss(passage)), rate.total + 1)
    return sums


def said(scope: Scope) -> list[set[frozenset[str]]]:
    """Return the scope as readable sets: for each rule, its equivalent conjunctions."""
    return [
        {frozenset(f"{name}={value}" for name, value in words) for words in rule.conjunctions}
        for rule in scope.rules
    ]


def exactly(scope: Scope, counted: Cells, loss: Loss) -> bool:
    """Return whether the rules together cover exactly the labels that lose messages."""
    missing = sum(rate.total for labels, rate in counted.items() if loss(labels))
    inside = sum(rule.inside.total for rule in scope.rules)
    return inside == missing and scope.outside.missed == 0


NEW_BUILD_TO_OTHER_NODE = frozenset({"sender.build=B", "same_node=no"})


def own_region_per_node() -> list[Place]:
    """Return the clients of `both_regions_per_node` that are in the region of their shard.

    18 routes, which take half the time.
    """
    return [place for place in both_regions_per_node() if place.sends]


def only_shard_us() -> list[Place]:
    """Return the clients of `own_region_per_node` on the shard `us`.

    9 routes, for faults that need no second shard.
    """
    return own_region_per_node()[:3]

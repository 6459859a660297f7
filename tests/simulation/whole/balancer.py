"""The load balancer in front of a simulated shard, and the other clients that come and go through it."""

from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from heapq import heappop, heappush
from math import inf
from random import Random
from typing import NamedTuple

from tests.simulation.chat import Node

STAY_S = 120.0
"""The mean time for which another client stays connected."""


class Origin(NamedTuple):
    address: str
    user: str


class Choice(NamedTuple):
    at: float
    address: str
    node: Node


class Balancer:
    """Chooses a node for each new connection. `others` is the mean number of other clients.

    Those have no tasks. Their arrivals and departures are computed when a canary next connects.
    """

    def __init__(self, policy: str, others: int, random: Random) -> None:
        self.policy, self._others, self._random = policy, others, random
        self.connections = Counter[Node]()
        """The open connections at each node. The caller counts those of canaries."""
        self.drained: set[Node] = set()
        """These keep their connections, and get no new ones."""
        self.choices: list[Choice] = []
        """Those for canaries, from the first drain on."""
        self._turn = 0
        self._ranks: dict[tuple[str, Node], float] = {}
        self._arrives_at = -STAY_S if others else inf
        self._departures: list[tuple[float, Node]] = []

    def choose(self, nodes: Sequence[Node], client: Origin, at: float) -> Node:
        """Return one of the usable `nodes` for a new connection."""
        nodes = [node for node in nodes if node not in self.drained] or nodes
        self._pass_time(nodes, at)
        node = POLICIES[self.policy](self, nodes, client)
        if self.drained:
            self.choices.append(Choice(at, client.address, node))
        return node

    def reached_at(self, nodes: int, from_at: float) -> float:
        """Return when the connections of each agent from this time on had reached so many nodes, or inf."""
        reached, times = defaultdict[str, set[Node]](set), dict[str, float]()
        for at, address, node in (one for one in self.choices if one.at >= from_at):
            reached[address].add(node)
            if len(reached[address]) == nodes:
                times.setdefault(address, at)
        return max((times.get(address, inf) for address in reached), default=inf)

    def _pass_time(self, nodes: Sequence[Node], until_at: float) -> None:
        while (at := self._arrives_at) <= until_at:
            self._let_depart(at)
            node = POLICIES[self.policy](self, nodes, Origin("other", "other"))
            self.connections[node] += 1
            heappush(self._departures, (at + self._random.expovariate(1 / STAY_S), node))
            self._arrives_at += self._random.expovariate(self._others / STAY_S)
        self._let_depart(until_at)

    def _let_depart(self, until_at: float) -> None:
        while self._departures and self._departures[0][0] <= until_at:
            self.connections[heappop(self._departures)[1]] -= 1

    def _at_random(self, nodes: Sequence[Node], client: Origin) -> Node:
        return self._random.choice(nodes)

    def _in_turn(self, nodes: Sequence[Node], client: Origin) -> Node:
        self._turn += 1
        return nodes[self._turn % len(nodes)]

    def _least_connected(self, nodes: Sequence[Node], client: Origin) -> Node:
        least = min(self.connections[node] for node in nodes)
        return self._in_turn([node for node in nodes if self.connections[node] == least], client)

    def _by_source(self, nodes: Sequence[Node], client: Origin) -> Node:
        return self._by_hash(nodes, client.address)

    def _by_user(self, nodes: Sequence[Node], client: Origin) -> Node:
        return self._by_hash(nodes, client.user)

    def _by_hash(self, nodes: Sequence[Node], key: str) -> Node:
        # As with a consistent hash, a key moves only if its node goes, or to a node that comes.
        return max(nodes, key=lambda node: self._ranks.setdefault((key, node), self._random.random()))


POLICIES: dict[str, Callable[[Balancer, Sequence[Node], Origin], Node]] = {
    "random": Balancer._at_random,
    "round robin": Balancer._in_turn,
    "least connections": Balancer._least_connected,
    "by source": Balancer._by_source,
    "by user": Balancer._by_user,
}

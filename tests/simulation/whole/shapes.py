"""The ways in which a simulated chat is reached: at named nodes, behind a load balancer, or as pods with
changing addresses.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from random import Random

from canary.drivers.net.pinning import PIN
from canary.events import UNKNOWN, Canary
from tests.simulation.chat import HOP_NEAR_S, Node, World
from tests.simulation.clock import VirtualClock
from tests.simulation.whole.balancer import Balancer, Origin
from tests.simulation.whole.deployment import ChatShape, Deployment, whole_chat
from tests.simulation.whole.limits import Limiter
from tests.simulation.whole.machine import this_machine

CAPACITY = 1.75
"""A shard carries this many times the usual heartbeats, and queues the rest.

That is less than a suspect shard gets.
"""


class ShapedWorld(World):
    """A chat that is reached as `Deployment.chat` says.

    Only the nodes that the deployment lists are in service. The load balancer chooses a node for each new
    session, and sends the user's calls there too. It avoids the nodes that refuse connections, and notices no
    other fault.
    """

    deployment: Deployment

    def __init__(
        self, period_s: float, nodes: int, chat: ChatShape, random: Random, clock: VirtualClock
    ) -> None:
        super().__init__(whole_chat(period_s, nodes), random, clock)
        self.balancers = {shard: Balancer(chat.policy, chat.others, random) for shard in self.chats}
        self.banned: set[str] = set()
        """The accounts whose sessions and calls are refused."""
        self.limiters = {shard: Limiter() for shard in self.chats}
        self.pods: dict[str, Node] = {}
        """By each address that a node has ever had."""
        self._addresses: dict[str, str] = {}
        self._chosen: dict[tuple[str, ...], Node] = {}
        self._session_nodes: dict[tuple[str, ...], list[Node]] = {}
        for node in self.nodes.values():
            self.renew_address(node)

    def renew_address(self, node: Node) -> None:
        address = self._addresses[node.name] = f"10.1.0.{len(self.pods) + 1}"
        self.pods[address] = node

    def in_service(self, shard: str) -> list[Node]:
        entry = self.deployment.shards.get(shard)
        return [self.nodes[name] for name in sorted(entry.nodes)] if entry else self.nodes_of(shard)

    async def resolve(self, host: str) -> set[str]:
        if self.deployment.chat.access != "pods":
            return await super().resolve(host)
        await self.clock.sleep(HOP_NEAR_S)
        return {self._addresses[node.name] for node in self.in_service(self.nodes[host].shard)}

    def limit_capacity(self, shard: str) -> None:
        """Let the capacity follow the number of nodes in service."""
        queue = self.queues[shard]
        queue.period_s = queue.burst_s = self.deployment.period_of(shard)
        senders = len(self.in_service(shard)) * self.deployment.sending_regions(shard)
        queue.message_s = queue.period_s / senders / CAPACITY

    def shown(self, user: Canary, node: str, build: str) -> dict[str, str]:
        """Return the `node` and `build` that a driver finds in an answer to this user."""
        chat = self.deployment.chat
        return {
            "node": node if chat.names_nodes else user.node or UNKNOWN,
            "build": build if chat.names_builds else UNKNOWN,
        }

    @contextmanager
    def new_session(self, user: Canary) -> Iterator[None]:
        """Choose a node for a session that lasts for the block.

        The user's calls follow the newest session that is open.
        """
        key = _client(user)
        self._chosen.pop(key, None)
        nodes = self._session_nodes.setdefault(key, [])
        nodes.append(node := self.node_of(user))
        connections = self.balancers[self.by_url[user.url].shard].connections
        connections[node] += 1
        try:
            yield
        finally:
            connections[node] -= 1
            nodes.remove(node)
            if nodes:
                self._chosen[key] = nodes[-1]

    def node_of(self, canary: Canary) -> Node:
        if self.deployment.chat.access == "balancer":
            return self._balanced(canary)
        if (pin := PIN.get()) is None or (pod := self.pods.get(pin.address)) is None:
            return super().node_of(canary)
        is_current = self._addresses[pod.name] == pin.address
        return pod if is_current else Node(pod.name, pod.shard, pod.region, up=False)

    def _balanced(self, user: Canary) -> Node:
        shard = self.by_url[user.url].shard
        nodes = self.in_service(shard)
        usable = [node for node in nodes if node.up] or nodes
        if self._chosen.get(_client(user)) not in usable:
            origin, now = Origin(this_machine().name, user.name), self.clock.current_time()
            self._chosen[_client(user)] = self.balancers[shard].choose(usable, origin, now)
        return self._chosen[_client(user)]


def _client(user: Canary) -> tuple[str, ...]:
    # Agents share the spare accounts, but not their connections.
    return user.region, user.name, user.url

"""Follows on which nodes the canaries of one region on one shard are, and collects the facts for `rules`.

Behind a load balancer, it passes each new session to the four classes that learn from it:

    MetNodes  which nodes exist, and still answer
    Census    whether `min_nodes` are within reach
    Pinning   whether the balancer keeps each account on one node
    Drains    which nodes get no new sessions

Terms:

    member      a canary that is in the shard's channels, and whose node the balancer chooses
    reserve     further canaries. One *serves*, and is a member, only while a node needs it
    candidate   a new session, which the canary accepts or declines once its node is known
    reachable   a node that still answers, and is not drained
    hint        a node that only the answers to calls have named, and no session
    vacant      a reachable node or a hint that has no member

With an address for each node, nothing needs to be spread. `members` is then empty, and only `step` matters.
"""

from collections import Counter
from collections.abc import Sequence
from math import inf

import trio

from canary.bounded import put_bounded
from canary.config import Shard
from canary.config.document import NODES_MAX
from canary.events import UNKNOWN
from canary.fleet.client import Client
from canary.fleet.placement.census import Census
from canary.fleet.placement.drains import Drains
from canary.fleet.placement.met import MetNodes
from canary.fleet.placement.needs import Needs
from canary.fleet.placement.pinning import Pinning
from canary.fleet.placement.rules import SessionStep, step_for
from canary.fleet.reserve import Reserve
from canary.judge.turns import Turns

AWAIT_NODE_S = 90.0
"""After a node has lost its canary, the search has no pauses for this long. The node may return
with a faulty build at any moment."""


class Occupancy:
    """`census` and `met` are shared with the shard's other regions.

    Four methods change it. Call `note_candidate` for each new session, and then `note_arrival` if the session
    is accepted. Call `begin` once, and `advance` about once a second. All other methods answer questions.
    """

    def __init__(
        self,
        shard: Shard,
        clients: Sequence[Client],
        census: Census,
        met: MetNodes,
        turns: Turns,
        needs: Needs,
        reserve: Reserve | None,
    ) -> None:
        self.shard = shard
        self.clients = clients
        self.turns = turns
        self.census = census
        self.met = met
        self.needs = needs
        self.reserve = reserve
        self.drains = Drains(shard.min_nodes, turns.leave_after_s, turns.renew_s)
        self.pinning = Pinning()
        self.arrived_at = {client: -inf for client in clients if _is_spread_over_nodes(client)}
        """When each canary that is spread over the nodes began to test its node."""
        self.visited: dict[str, None] = {}
        """The nodes that have had a canary, the latest last."""
        self.peak_occupied = 0
        """The recent peak of the number of occupied nodes. If fewer are now, a node has probably stopped."""
        self.peak_at = -inf
        """When that peak was last seen. It is forgotten `AWAIT_NODE_S` later."""

    @property
    def is_behind_one_address(self) -> bool:
        """Whether a load balancer chooses the nodes of these canaries."""
        return bool(self.arrived_at)

    @property
    def is_spot_check(self) -> bool:
        return self.turns.is_spot_check

    @property
    def permits_turns(self) -> bool:
        """False if extra traffic is off, or the canaries are web pages."""
        return self.turns.every_s < inf

    @property
    def keeps_sessions(self) -> bool:
        """Whether a canary leaves its node only for one that has had no canary yet, as in a spot check."""
        return self.turns.renew_s == inf

    def spreads(self, client: Client) -> bool:
        """Return whether this canary is one of those that are spread over the nodes."""
        return client in self.arrived_at

    def step(self, client: Client, node: str = "", has_ended: bool = False) -> SessionStep:
        """Return what `rules` decides for the session of a canary, or its HTTP connection to `node`.

        `has_ended` is True if the canary cannot keep its present session.
        """
        node = node or client.node
        is_drained = node in self.drains.drained
        is_unwanted = not client.is_serving and self.reserve is not None and not self.reserve.can_grow
        # In a spot check, the first member stays on its node, and the others visit all nodes.
        stays_in_check = self.is_spot_check and client in self.members[:1]
        facts = self.needs.facts(client.canary.name, client.opened_at)
        facts = facts._replace(
            is_unwanted=is_unwanted,
            has_ended=has_ended,
            is_on_drained_node=is_drained,
            shares_drained_node=is_drained and _has_other_client(node, client, self.clients),
            is_long=facts.is_long or stays_in_check,
            is_surplus=self._is_surplus(client),
        )
        return step_for(facts)

    def _is_surplus(self, client: Client) -> bool:
        """Return True for a canary of the reserve whose node has another member, while nothing fails."""
        is_added = client.canary.is_reserve and self.spreads(client)
        if not is_added or not client.attached:
            return False
        if self.reserve is None or not self.reserve.may_shrink or self.is_spot_check:
            return False
        return _has_other_client(client.node, client, self.members) and self.has_stayed(client)

    def note_candidate(self, client: Client, node: str) -> None:
        """Record a session that has opened behind a load balancer, whether or not it will be used."""
        now = trio.current_time()
        occupied = self.occupied()
        if client.is_serving and not client.attached:
            self.met.note_end(client.last_node)  # it has lost its session, so that node may have stopped
            self.drains.note_end(client.last_node)
        if not is_named(node):
            return
        self.met.note_session(node, now)
        if self.spreads(client):
            self.census.count(node, occupied)
        has_moved = self.pinning.note_session(client.canary.name, client.node, node)
        if not self.pinning.is_stuck(client.canary.name):
            self.met.sampled_at = now
        # A session shows nothing about drains if the reported names are those of sessions and not of nodes,
        # or if its account may be pinned.
        if not (self.met.has_false_names or self.pinning.is_repeating):
            for drained in self.drains.note_session(node, now, has_moved, occupied):
                self.met.note_drain(drained)

    def note_arrival(self, client: Client, node: str) -> None:
        """Record that a canary has accepted a session on this node."""
        self.arrived_at[client] = trio.current_time()
        self.visited.pop(node, None)
        put_bounded(self.visited, node, None, NODES_MAX)

    def begin(self, now: float) -> None:
        """Record that the heartbeats begin. A stay on a node has tested nothing until now."""
        self.arrived_at = dict.fromkeys(self.arrived_at, now)
        self.visited = dict.fromkeys(self.occupied())

    def advance(self, now: float) -> None:
        occupied = self.occupied()
        self.met.note_alive((node for node in occupied if node not in self.drains.drained), now)
        if len(occupied) >= self.peak_occupied or now >= self.peak_at + AWAIT_NODE_S:
            self.peak_occupied = len(occupied)
            self.peak_at = now

    @property
    def members(self) -> list[Client]:
        """The canaries that are spread over the nodes, without the idle ones of the reserve."""
        return [client for client in self.arrived_at if client.is_serving]

    @property
    def is_spreading(self) -> bool:
        """Whether the configuration or the sessions suggest several nodes."""
        return self.shard.expects_several_nodes or len(self.census.nodes) > 1 or self.node_count > 1

    @property
    def can_add_canary(self) -> bool:
        """Whether a vacant node gets a canary of the reserve, now or soon."""
        has_reserve = self.reserve is not None and self.reserve.can_grow
        return has_reserve and self.permits_turns

    @property
    def node_count(self) -> int:
        """How many nodes should have a canary."""
        return max(self.shard.min_nodes, len(self._sought()))

    def occupied(self) -> Counter[str]:
        """Return the number of members on each named node."""
        return Counter(client.node for client in self.members if is_named(client.node))

    def vacant(self) -> set[str]:
        return self._sought() - self.occupied().keys()

    def reachable(self) -> set[str]:
        """Return the known nodes that still answer, and are not drained."""
        return self.met.nodes(trio.current_time()) - self.drains.drained.keys()

    def _sought(self) -> set[str]:
        """Return the nodes that should have a canary."""
        return self.reachable() | self.met.hints

    def awaits_node(self, now: float) -> bool:
        """Return True for `AWAIT_NODE_S` after a node has lost its canary, until as many have one again."""
        return now < self.peak_at + AWAIT_NODE_S and len(self.occupied()) < self.peak_occupied

    def has_stayed(self, client: Client) -> bool:
        """Return True if a canary has been on its node for long enough to show a fault there."""
        return trio.current_time() >= self.arrived_at[client] + self.turns.stay_s

    def loses_nothing(self, client: Client, node: str) -> bool:
        """Return True if as many nodes are occupied after this canary's move to `node`."""
        occupied = self.occupied()
        is_alone = occupied[client.node] == 1
        joins_another = node != client.node and node in occupied
        return not (is_alone and joins_another)

    def covers_more(self, client: Client, node: str) -> bool:
        """Return True if one more node is occupied after this canary's move to `node`."""
        occupied = self.occupied()
        return occupied[client.node] > 1 and node not in occupied

    def may_renew_on(self, client: Client, node: str) -> bool:
        """Return whether a regular renewal is accepted that has landed on `node`."""
        if self.can_add_canary and self.occupied()[client.node] == 1:
            # It is alone on its node, and the reserve serves the vacant ones, so it stays. Its node might
            # otherwise be vacant for long: with least connections, new sessions all go to the emptiest node
            # until that has filled.
            return node == client.node
        if self.needs.is_in_doubt(self.shard.name):
            # It must not join another canary. A failing session is kept, so canaries would gather on a faulty
            # node, and the share of failures would seem to grow.
            return node == client.node or node not in self.occupied()
        return self.loses_nothing(client, node)


def is_named(node: str) -> bool:
    return node not in ("", UNKNOWN)


def _is_spread_over_nodes(client: Client) -> bool:
    return client.canary.member and client.canary.is_balanced


def _has_other_client(node: str, client: Client, among: Sequence[Client]) -> bool:
    """Return True if a canary other than `client` has its session on this node."""
    return any(
        neighbour is not client and neighbour.attached and neighbour.node == node for neighbour in among
    )

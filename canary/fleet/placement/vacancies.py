"""Proposes candidates that bring a canary to a *vacant* node: one that should have a member, and has none.

A member that shares its node moves there. If no member shares one, the reserve adds a canary. The canaries
of the reserve are *idle*, without a session, until they are *added* as members. The others are *planned*.

Some balancers *pin* each account to one node. Reconnecting then moves no canary, so the idle canaries are
tried for their other accounts.
"""

from collections import Counter, deque
from collections.abc import Iterator, Sequence

from canary.fleet.client import Client
from canary.fleet.placement.goals import Candidate, Goal
from canary.fleet.placement.occupancy import Occupancy
from canary.fleet.placement.search_pace import SearchPace
from canary.fleet.reserve import ReserveClient

ACCOUNTS_PER_NODE = 5
"""If accounts are pinned to nodes, canary looks for further nodes with up to so many for each known one."""


class Vacancies:
    """For one region on one shard. It keeps no state of its own."""

    def __init__(self, occupancy: Occupancy, pace: SearchPace) -> None:
        self._occupancy = occupancy
        self._pace = pace
        self._reserve = occupancy.reserve

    def propose(self, sharing: Sequence[Client], now: float) -> Iterator[Candidate]:
        """Yield candidates, the most urgent first. `sharing` are the members that may leave a shared node."""
        yield from self._propose_recalled()
        # If the vacant nodes are missed again and again, an outsider may be in the way. With series of 12
        # tries, the 12th, 24th, ... candidate for SPREAD is that of such an outsider, if there is one.
        if self._pace.is_last_of_series(Goal.SPREAD):
            yield from self._propose_outsiders()
        if self._occupancy.pinning.is_pinned:
            yield from self._propose_idle_accounts()
            yield from self._propose_tried_account(sharing, now)
        else:
            yield from self._propose_sharing_member(sharing, now)
            yield from self._propose_addition(sharing, now)

    def _propose_recalled(self) -> Iterator[Candidate]:
        """Yield a canary of the reserve that was serving when the agent restarted during a failure.

        The failure may have shown on this canary, and only such routes can prove its end. So it returns even
        if no node is vacant. It uses the goal SPREAD, and accepts any node.
        """
        idle = self._next_idle()
        if idle is not None and idle.reserve.is_recalled(idle):
            yield Candidate(Goal.SPREAD, idle, lambda node: True)

    def _propose_outsiders(self) -> Iterator[Candidate]:
        """Yield the outsiders on vacant nodes, so that they leave.

        If the balancer prefers the least connections, an outsider's session may keep the members away from
        its node. A vacant node has no member, so each client there is an outsider.
        """
        vacant = self._occupancy.vacant()
        for client in self._occupancy.clients:
            if client.node in vacant:
                yield Candidate(Goal.SPREAD, client, lambda node: node not in vacant)

    def _propose_sharing_member(self, sharing: Sequence[Client], now: float) -> Iterator[Candidate]:
        """Yield a canary that shares its node, for a vacant node or that of an added canary."""
        members = self._occupancy.members
        planned_per_node = Counter(client.node for client in _planned(members))
        with_other_planned = [client for client in _planned(sharing) if planned_per_node[client.node] > 1]
        has_added_members = any(client.canary.is_reserve for client in members)
        if with_other_planned and has_added_members:
            # If it moves to the node of an added canary, that one can be withdrawn.
            client = self._next_of(with_other_planned)
            yield Candidate(Goal.SPREAD, client, lambda node: node not in planned_per_node)
        elif sharing and self._occupies_too_few(now):
            yield Candidate(Goal.SPREAD, self._next_of(sharing), self._is_unoccupied)

    def _propose_addition(self, sharing: Sequence[Client], now: float) -> Iterator[Candidate]:
        """Yield a canary of the reserve for a vacant node that no member can take."""
        occupancy = self._occupancy
        members = occupancy.members
        idle = self._next_idle()
        if idle is None:
            return
        if sharing or not all(client.node for client in members):
            return  # a member that shares its node, or is reconnecting, may still take the vacant node
        if not occupancy.met.has_repeated_name:
            return  # the names may be those of sessions. Each would look like a node, and get a canary
        # A node has just stopped, and the members are too few to occupy it again when it returns.
        lacks_canary_for_return = occupancy.awaits_node(now) and occupancy.peak_occupied > len(members)
        if lacks_canary_for_return or occupancy.vacant():
            yield Candidate(Goal.SPREAD, idle, self._is_unoccupied)

    def _propose_idle_accounts(self) -> Iterator[Candidate]:
        """Yield the idle canaries whose pinned account is untried, or is known to lead to a vacant node."""
        occupancy = self._occupancy
        nodes = occupancy.reachable()
        occupied = occupancy.occupied()
        vacant = nodes - occupied.keys()
        node_of_account = occupancy.pinning.nodes
        lacks_node = len(occupied) < max(occupancy.shard.min_nodes, len(nodes))
        # The chat has several nodes, and the accounts so far may all have missed a further one.
        may_find_node = len(nodes) > 1 and len(node_of_account) < ACCOUNTS_PER_NODE * len(nodes)
        idle_clients = self._reserve.idle if self._reserve else []
        for idle in idle_clients:
            node = node_of_account.get(idle.canary.name)
            is_untried = node is None
            if node in vacant or (is_untried and (lacks_node or may_find_node)):
                yield Candidate(Goal.ACCOUNT, idle, self._is_unoccupied)

    def _propose_tried_account(self, sharing: Sequence[Client], now: float) -> Iterator[Candidate]:
        """Yield a pinned account again, because the balancer moves some to a node that joins or returns."""
        if self._occupies_too_few(now):
            may_have_moved = [*sharing, *tried_idle_accounts(self._occupancy)]
            if may_have_moved:
                yield Candidate(Goal.SPREAD, self._next_of(may_have_moved), self._is_unoccupied)

    def _next_idle(self) -> ReserveClient | None:
        return self._reserve.next_idle() if self._reserve else None

    def _next_of(self, clients: Sequence[Client]) -> Client:
        return rotated(clients, self._pace)[0]

    def _occupies_too_few(self, now: float) -> bool:
        """Return True if a node has just stopped, or fewer are occupied than are known or configured."""
        occupancy = self._occupancy
        return occupancy.awaits_node(now) or len(occupancy.occupied()) < occupancy.node_count

    def _is_unoccupied(self, node: str) -> bool:
        return node not in self._occupancy.occupied()


def _planned(clients: Sequence[Client]) -> list[Client]:
    return [client for client in clients if not client.canary.is_reserve]


def tried_idle_accounts(occupancy: Occupancy) -> list[Client]:
    """Return the idle canaries whose account has been tried, if accounts have ever seemed pinned."""
    pinning = occupancy.pinning
    if occupancy.reserve is None or not pinning.was_pinned:
        return []
    return [client for client in occupancy.reserve.idle if client.canary.name in pinning.nodes]


def rotated(clients: Sequence[Client], pace: SearchPace) -> deque[Client]:
    """Return the clients in an order that rotates, because a balancer may choose the node by the account.

    Each client is first for two candidates in a row. If clients and nodes rotated in step, round robin could
    give each client the same node every time, and the accounts would look pinned.
    """
    order = deque(clients)
    order.rotate(pace.opened_count // 2)
    return order

"""Decides which canary opens a candidate behind a load balancer, and which node it looks for.

The aim is a canary on every node. Canaries that share a node look for a vacant one. If none shares, the
reserve adds one. If it cannot, the canaries take turns on the nodes.

    candidate   a new session, which the canary accepts or declines once its node is known
    member      a canary in the shard's channels. It is *planned* unless it is of the reserve
    reserve     further canaries. Each is *idle*, without a session, or has been *added* as a member
    outsider    a canary in no channel, which tests for leaks. It does not *occupy* its node
    vacant      a node that should have a member, and has none

Begin at `Searches.candidates`, which proposes a `Candidate` for each `Goal` that is not reached.
`SessionPlacement` opens one of them at a time: the first that `SearchPace` permits or, when a test of
connecting is due, the first of `for_test`, so that the test also looks for nodes.

Example: the nodes are `a`, `b` and `c`, and the canaries are on `a`, `a` and `b`. SPREAD is not reached.
A canary on `a` opens a candidate, which is declined if it lands on `a` or `b`, and accepted on `c`.

Some balancers *pin* each account to one node. Reconnecting then moves no canary, and only another account
can reach a vacant node; see `_propose_other_accounts`.
"""

from collections import Counter, deque
from collections.abc import Iterator, Sequence
from functools import partial
from operator import eq
from typing import NamedTuple

from canary.fleet.client import Client
from canary.fleet.placement.goals import Candidate, Goal
from canary.fleet.placement.occupancy import Occupancy
from canary.fleet.placement.rules import KEEPING, SessionStep
from canary.fleet.placement.search_pace import SearchPace
from canary.fleet.reserve import ReserveClient
from canary.judge.turns import TURN_TRIES

ACCOUNTS_PER_NODE = 5
"""If accounts are pinned to nodes, canary looks for further nodes with up to so many for each known one."""


class _Movers(NamedTuple):
    """The members that may move. In both lists, the one that has been on its node for longest is first."""

    movable: list[Client]
    """They may move for any goal."""
    sharing: list[Client]
    """They may leave a shared node for a vacant one. That includes those with the step KEEP_OR_SPREAD."""


class Searches:
    """Proposes the candidates of one region on one shard. It keeps no state of its own."""

    def __init__(self, occupancy: Occupancy, pace: SearchPace) -> None:
        self._occupancy = occupancy
        self._pace = pace
        self._met = occupancy.met
        self._turns = occupancy.turns
        self._reserve = occupancy.reserve

    def candidates(self, now: float) -> Iterator[Candidate]:
        """Yield candidates for each goal that is not reached, the most urgent first."""
        occupancy = self._occupancy
        occupied = occupancy.occupied()
        movable, sharing = self._movers(occupied)
        yield from self._propose_recalled()
        # If the vacant nodes are missed again and again, an outsider may be in the way. So with 12 quick
        # tries, the 12th, 24th, ... candidate for SPREAD is that of such an outsider, if there is one.
        if self._pace.is_last_of_series(Goal.SPREAD):
            yield from self._propose_outsiders()
        if occupancy.pinning.is_pinned:
            yield from self._propose_other_accounts(sharing, now)
        else:
            yield from self._propose_sharing_member(sharing, now)
            yield from self._propose_addition(sharing, now)
        yield from self._propose_renewal(movable)
        if movable and not sharing:  # a member that shares its node can move without leaving it vacant
            yield from self._propose_turn(movable[0], now)
        if occupied and (self._pace.keeps_exploring or not occupancy.census.is_decided):
            yield from self._propose_exploring(now)

    def for_test(self, now: float) -> Iterator[Candidate]:
        """Yield the candidates that can serve as a regular test of connecting."""
        for candidate in self.candidates(now):
            is_member = candidate.client in self._occupancy.members
            if candidate.goal is Goal.EXPLORE or (is_member and self._pace.replaces_exploring(candidate)):
                yield candidate

    def _movers(self, occupied: Counter[str]) -> _Movers:
        occupancy = self._occupancy
        movable: list[Client] = []
        sharing: list[Client] = []
        for client in sorted(occupancy.members, key=occupancy.arrived_at.__getitem__):
            if not client.attached:
                continue
            step = occupancy.step(client)
            if step not in KEEPING:
                movable.append(client)
            if occupied[client.node] > 1 and step is not SessionStep.KEEP:
                sharing.append(client)
        return _Movers(movable, sharing)

    def _next_idle(self) -> ReserveClient | None:
        return self._reserve.next_idle() if self._reserve else None

    def _propose_recalled(self) -> Iterator[Candidate]:
        """Yield a canary of the reserve that was serving when the agent restarted during a failure.

        The failure may have shown on this canary, and only such routes can prove its end. So it returns even
        if no node is vacant. It uses the goal SPREAD, and accepts any node.
        """
        idle = self._next_idle()
        if idle is not None and idle.reserve.is_recalled(idle):
            yield Candidate(Goal.SPREAD, idle, _wants_any_node)

    def _propose_outsiders(self) -> Iterator[Candidate]:
        """Yield the outsiders on vacant nodes, so that they leave.

        With least connections, the session of an outsider may keep the members away from its node. A vacant
        node has no member, so each client there is an outsider.
        """
        vacant = self._occupancy.vacant()
        for client in self._occupancy.clients:
            if client.node in vacant:
                yield Candidate(Goal.SPREAD, client, lambda node: node not in vacant)

    def _propose_sharing_member(self, sharing: Sequence[Client], now: float) -> Iterator[Candidate]:
        """Yield a canary that shares its node, for a vacant node."""
        occupancy = self._occupancy
        members = occupancy.members
        planned = [client for client in members if not client.canary.is_reserve]
        planned_on = Counter(client.node for client in planned)
        sharing_planned = [client for client in sharing if not client.canary.is_reserve]
        crowded = [client for client in sharing_planned if planned_on[client.node] > 1]
        has_added_members = len(planned) < len(members)
        if crowded and has_added_members:
            # Two planned canaries share a node. One may move to the node of an added canary, which can then
            # be withdrawn.
            yield Candidate(Goal.SPREAD, self._rotated(crowded)[0], lambda node: node not in planned_on)
        elif sharing and self._lacks_node(now):
            yield Candidate(Goal.SPREAD, self._rotated(sharing)[0], self._is_unoccupied)

    def _propose_addition(self, sharing: Sequence[Client], now: float) -> Iterator[Candidate]:
        """Yield a canary of the reserve for a vacant node that no member can take."""
        occupancy = self._occupancy
        members = occupancy.members
        idle = self._next_idle()
        if idle is None:
            return
        # A node has just stopped, and the members are too few to occupy it again when it returns.
        lacks_canary_for_return = occupancy.awaits_node(now) and occupancy.peak_occupied > len(members)
        needs_canary = lacks_canary_for_return or bool(occupancy.vacant())
        # A member that shares its node, or is reconnecting, may still take the vacant node.
        are_all_placed = not sharing and all(client.node for client in members)
        # Until a name has repeated, the names may be those of sessions. Each would look like a further node,
        # and get a canary.
        if needs_canary and are_all_placed and self._met.has_repeated_name:
            yield Candidate(Goal.SPREAD, idle, self._is_unoccupied)

    def _propose_other_accounts(self, sharing: Sequence[Client], now: float) -> Iterator[Candidate]:
        """Yield the idle canaries whose pinned account is untried, or is known to lead to a vacant node."""
        occupancy = self._occupancy
        nodes = occupancy.reachable()
        occupied = occupancy.occupied()
        vacant = nodes - occupied.keys()
        node_of_account = occupancy.pinning.nodes
        are_too_few = len(occupied) < max(occupancy.shard.min_nodes, len(nodes))
        # The chat has several nodes, and the accounts so far may all have missed a further one.
        may_be_more = len(nodes) > 1 and len(node_of_account) < ACCOUNTS_PER_NODE * len(nodes)
        idle_clients = self._reserve.idle if self._reserve else []
        for idle in idle_clients:
            node = node_of_account.get(idle.canary.name)
            is_worth_trying = node is None and (are_too_few or may_be_more)
            if is_worth_trying or node in vacant:
                yield Candidate(Goal.ACCOUNT, idle, self._is_unoccupied)
        # The balancer moves some accounts to a node that joins or returns. So known ones are tried again.
        if self._lacks_node(now):
            may_have_moved = [*sharing, *self._idle_accounts()]
            if may_have_moved:
                yield Candidate(Goal.SPREAD, self._rotated(may_have_moved)[0], self._is_unoccupied)

    def _propose_renewal(self, movable: Sequence[Client]) -> Iterator[Candidate]:
        """Yield the first canary whose regular renewal was declined."""
        for client in movable:
            if client in self._pace.renewal_tries_left:
                yield Candidate(Goal.RENEW, client, partial(self._occupancy.may_renew_on, client))
                return

    def _propose_turn(self, client: Client, now: float) -> Iterator[Candidate]:
        """Yield this canary, if it is time for its turn to another node."""
        occupancy = self._occupancy
        # `every_s` spaces the moves of all members, and `has_stayed` those of this one.
        is_time = now >= max(occupancy.arrived_at.values()) + self._turns.every_s
        if is_time and self.takes_turns() and occupancy.has_stayed(client):
            yield Candidate(Goal.TURN, client, partial(self._may_turn_to, client))

    def _propose_exploring(self, now: float) -> Iterator[Candidate]:
        """Yield candidates whose purpose is to show on which node a new session lands.

        They are declined, with two exceptions. An outsider leaves a node that may be drained. A canary of the
        reserve renews an old session, because it has no regular renewals.
        """
        occupancy = self._occupancy
        suspects = occupancy.drains.suspects
        for client in occupancy.clients:
            # With least connections, the outsider's own session may be why its node gets no new ones.
            if not client.canary.member and suspects(client.node):
                yield Candidate(Goal.EXPLORE, client, lambda node: not suspects(node))
        for client in self._rotated([*occupancy.members, *self._idle_accounts()]):
            if self._would_leave_too_soon(client):
                continue
            is_due_for_renewal = client.canary.is_reserve and client.opened_at <= now - self._turns.renew_s
            if is_due_for_renewal:
                yield Candidate(Goal.EXPLORE, client, partial(eq, client.node))  # it stays on its node
            else:
                yield Candidate(Goal.EXPLORE, client, _wants_no_node)

    def _would_leave_too_soon(self, client: Client) -> bool:
        """Return True if a candidate that cannot be declined would take a canary off a still untested node.

        That is accepted while an unknown node is likely.
        """
        if not client.must_use_newest_session or self._met.may_be_more:
            return False
        return not self._occupancy.has_stayed(client)

    def _idle_accounts(self) -> list[Client]:
        """Return the idle canaries whose account has been tried, if accounts have ever seemed pinned."""
        pinning = self._occupancy.pinning
        if self._reserve is None or not pinning.was_pinned:
            return []
        return [client for client in self._reserve.idle if client.canary.name in pinning.nodes]

    def _rotated(self, clients: Sequence[Client]) -> deque[Client]:
        """Return the clients in an order that rotates, because a balancer may choose the node by the account.

        Each client is first for two candidates in a row. If clients and nodes rotated in step, round robin
        could give each client the same node every time, and the accounts would look pinned.
        """
        order = deque(clients)
        order.rotate(self._pace.opened_count // 2)
        return order

    def _lacks_node(self, now: float) -> bool:
        """Return True if a node has just stopped, or fewer are occupied than are known or configured."""
        occupancy = self._occupancy
        return occupancy.awaits_node(now) or len(occupancy.occupied()) < occupancy.node_count

    def _is_unoccupied(self, node: str) -> bool:
        return node not in self._occupancy.occupied()

    def takes_turns(self) -> bool:
        """Return whether the canaries must move from node to node, to test them all."""
        occupancy = self._occupancy
        if not occupancy.permits_turns:
            return False
        has_names = not self._met.has_false_names and bool(occupancy.occupied())
        if not has_names:  # canary cannot see which nodes it has tested, so it must keep moving
            return occupancy.shard.min_nodes > 1 and not occupancy.keeps_sessions
        if occupancy.can_add_canary:
            return False  # the vacant nodes get canaries of their own
        if occupancy.keeps_sessions:  # it leaves a node only for one that is not tested yet
            return any(node not in occupancy.visited for node in occupancy.vacant())
        return occupancy.node_count > len(occupancy.members)

    def _may_turn_to(self, client: Client, node: str) -> bool:
        """Return whether a turn may end on this node.

        The first tries accept only that half of the vacant nodes which has been without a canary for longest.
        Example with 7 nodes and 3 members: the 5 nodes at which a canary has arrived most recently are
        declined, which are usually the 3 occupied and 2 of the 4 vacant ones. From try `TURN_TRIES` on, any
        vacant node is accepted.
        """
        occupancy = self._occupancy
        if occupancy.keeps_sessions:
            return node not in occupancy.visited
        # This is members + (nodes - members) // 2. `visited` has the latest arrival last.
        recent_count = (occupancy.node_count + len(occupancy.members)) // 2
        recent = list(occupancy.visited)[-recent_count:]
        is_last_try = self._pace.tries[Goal.TURN] >= TURN_TRIES
        return occupancy.loses_nothing(client, node) and (is_last_try or node not in recent)


def _wants_any_node(node: str) -> bool:
    return True


def _wants_no_node(node: str) -> bool:
    return False

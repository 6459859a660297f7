"""Decides for the canaries of one region on one shard which session is replaced, and by which new one.

A new session is only a candidate. It is declined if the old one must be kept, or if a node would lose its
only canary to a node that has one. Behind a load balancer, further candidates are opened for a `Goal`.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from math import inf

import trio

from canary.bounded import put_bounded
from canary.config import Shard
from canary.config.document import NODES_MAX
from canary.events import UNKNOWN
from canary.fleet.client import Client
from canary.fleet.placement.census import Census
from canary.fleet.placement.needs import Needs
from canary.judge.extra_budget import Budget, Extra
from canary.judge.turns import STEP_S, TURN_S, TURN_TRIES, Turns

QUICK_TRIES = 4
"""A search opens so many candidates for each node without a pause, and then one in every `TURN_S`."""

RESTART_S = 90.0
"""After one of `min_nodes` has lost its canary, the search has no pauses for this long. The node may return
with a faulty build at any moment."""

UNNOTICED_S = 10.0
"""A balancer may need this long to notice that a node has stopped. Until then, it refuses some sessions."""

SECOND_SESSIONS_MAX = 2
"""While an agent spreads its canaries over `min_nodes`, so many may have two sessions at the same time."""


class Goal(Enum):
    """Why a candidate is opened, the most urgent first."""

    SPREAD = auto()
    """Two canaries share a node, and another node may have none."""
    RENEW = auto()
    """A regular renewal has landed on the node of another canary."""
    COUNT = auto()
    """It is not known yet whether `min_nodes` are within reach."""
    TURN = auto()
    """There are more nodes than canaries, or the nodes have no names."""


@dataclass(slots=True)
class _Search:
    """One candidate. `wants` gets its node, and returns whether it meets the goal."""

    goal: Goal
    client: Client
    wants: Callable[[str], bool]
    is_answered: bool = False


class Placement:
    """Implements `canary.fleet.client.Placer`. Behind a load balancer, call `advance` about once a second."""

    def __init__(
        self, shard: Shard, clients: Sequence[Client], census: Census, turns: Turns, needs: Needs
    ) -> None:
        self.shard = shard
        self._clients = clients
        self.members = [one for one in clients if one.canary.member and one.canary.is_balanced]
        """The canaries that are spread over the nodes."""
        self._census = census
        self._turns = turns
        self._needs = needs
        self._search: _Search | None = None
        self._tries = Counter[Goal]()
        """The candidates for each goal since it was last met."""
        self._tried_at = dict.fromkeys(Goal, -inf)
        self._paused_until = -inf
        self._covered_at = -inf
        """When each of `min_nodes` last had a canary."""
        self._opened_at = dict.fromkeys(self.members, -inf)
        self._unrenewed: dict[Client, int] = {}
        """The canaries with the goal RENEW, each with the number of candidates that it has left."""
        self._visited: dict[str, None] = {}
        """The nodes that have had a canary, the latest last."""

    # --- which new session is accepted ----------------------------------------------------------------------

    def keeps(self, client: Client) -> bool:
        # In a spot check one canary stays, so that every node is tested with its node, in both directions.
        stays = self._turns.is_one_lap and client in self.members[:1]
        return stays or self._needs.keeps(client.canary.name)

    def accepts(self, client: Client, node: str, is_forced: bool) -> bool:
        if client not in self._opened_at:
            return is_forced or not self.keeps(client)
        search = self._search
        if search is not None and search.client is client and not search.is_answered:
            search.is_answered = True
            is_wanted = not _is_named(node) or search.wants(node)
            if is_wanted:
                del self._tries[search.goal]
        else:
            is_wanted = is_forced or self._is_tested(client) or self._accepts_renewal(client, node)
        if _is_named(node):
            self._census.count(node, self._occupied())
        if is_accepted := is_forced or (is_wanted and not self.keeps(client)):
            self._note_session(client, node)
        return is_accepted

    def _is_tested(self, client: Client) -> bool:
        """Return True if the search for a failure needs the next session of this canary, on any node."""
        return self._needs.is_due(client.canary.name, client.opened_at)

    def _accepts_renewal(self, client: Client, node: str) -> bool:
        if self._takes_turns() and not self._has_stayed(client, trio.current_time()):
            return False
        if self._loses_nothing(client, node):
            return True
        self._unrenewed.setdefault(client, self._quick_tries)
        return False

    def _loses_nothing(self, client: Client, node: str) -> bool:
        occupied = self._occupied()
        return node == client.node or occupied[client.node] != 1 or node not in occupied

    def _note_session(self, client: Client, node: str) -> None:
        self._opened_at[client] = trio.current_time()
        self._unrenewed.pop(client, None)
        self._visited.pop(node, None)
        put_bounded(self._visited, node, None, NODES_MAX)

    # --- when a candidate is opened -------------------------------------------------------------------------

    def has_room(self) -> bool:
        if self.shard.min_nodes < 2 or not self.members or self._turns.is_one_lap:
            return True
        return sum(client.has_two_sessions for client in self._clients) < SECOND_SESSIONS_MAX

    def advance(self, now: float, budget: Budget) -> None:
        """Open a candidate if one is due, and `budget` permits it. A `Goal` has one candidate at a time."""
        pay = partial(budget.spend, Extra.RENEWAL)
        for client in filter(self._is_tested, self._clients):
            client.renew_early(pay)
        if self._takes_turns() or self.shard.min_nodes > 1 or self._has_several_nodes():
            for client in self.members:
                client.prepare_renewal()
            if 1 < self.shard.min_nodes <= len(self._occupied()):
                self._covered_at = now
            is_replacing = any(client.has_two_sessions for client in self.members)
            if not is_replacing and self.has_room() and self._is_ready(now):
                for search in self._searches(now):
                    permits = budget.spend_on_stopped_node if self._seeks_stopped(search.goal, now) else pay
                    if self._is_due(search.goal, now) and self._begin(search, now, permits):
                        break

    def hurry(self, now: float, goals: Collection[Goal]) -> bool:
        """Open a candidate for one of `goals` without pause or budget. Return False if none is left to do."""
        if not self._is_ready(now):
            return self._search is not None
        occupied = self._occupied()
        may_find_more = self._census.has_enough is None or len(occupied) < len(self._census.nodes)
        searches = [one for one in self._searches(now) if one.goal in goals and occupied and may_find_more]
        any(self._begin(search, now, lambda _: True) for search in searches)
        return bool(searches)

    def awaits_node(self, now: float) -> bool:
        """Return True for `RESTART_S` after one of `min_nodes` has lost its canary, until it has one."""
        return now < self._covered_at + RESTART_S and len(self._occupied()) < self.shard.min_nodes

    def _seeks_stopped(self, goal: Goal, now: float) -> bool:
        return goal is Goal.SPREAD and self.awaits_node(now)

    def _is_ready(self, now: float) -> bool:
        """Return False while a candidate opens, and for a while after one has failed."""
        if self._search is not None and not self._search.client.is_connecting:
            if not self._search.is_answered:
                is_expected = self.awaits_node(now) and now < self._covered_at + UNNOTICED_S
                self._paused_until = now + (STEP_S if is_expected else TURN_S)
            self._search = None
        return self._search is None and now >= self._paused_until

    def _is_due(self, goal: Goal, now: float) -> bool:
        is_quick = goal is Goal.RENEW or self._tries[goal] < self._quick_tries
        return is_quick or self._seeks_stopped(goal, now) or now >= self._tried_at[goal] + TURN_S

    def _begin(self, search: _Search, now: float, pay: Callable[[float], bool]) -> bool:
        if self._seeks_stopped(search.goal, now):
            search.client.postpone_renewal()
        if not search.client.renew_early(pay):
            return False
        self._search, self._tried_at[search.goal] = search, now
        self._tries[search.goal] += 1
        if search.goal is Goal.RENEW:
            self._unrenewed[search.client] -= 1
            if not self._unrenewed[search.client]:
                del self._unrenewed[search.client]
        return True

    def _searches(self, now: float) -> Iterator[_Search]:
        """Yield a search for each goal that is not met, the most urgent first."""
        occupied = self._occupied()
        free = [one for one in self.members if one.attached and not self.keeps(one)]
        free.sort(key=self._opened_at.__getitem__)
        sharing = [one for one in free if occupied[one.node] > 1]
        if sharing and self._may_have_free_node():
            # Each tries in turn, because a balancer may choose by the user.
            client = sharing[self._tries[Goal.SPREAD] % len(sharing)]
            yield _Search(Goal.SPREAD, client, lambda node: node not in self._occupied())
        if unrenewed := next((one for one in free if one in self._unrenewed), None):
            yield _Search(Goal.RENEW, unrenewed, lambda node: self._loses_nothing(unrenewed, node))
        if not free or sharing:
            return
        if occupied and self._census.has_enough is None:
            yield _Search(Goal.COUNT, free[0], lambda _: False)
        is_time = now >= max(self._opened_at.values()) + self._turns.every_s
        if is_time and self._takes_turns() and self._has_stayed(free[0], now):
            yield _Search(Goal.TURN, free[0], lambda node: self._is_next(free[0], node))

    def _may_have_free_node(self) -> bool:
        is_exploring = self._has_several_nodes() and self._tries[Goal.SPREAD] < self._quick_tries
        return is_exploring or len(self._occupied()) < self._node_count

    def _takes_turns(self) -> bool:
        if self._turns.every_s == inf:
            return False
        if self._turns.is_one_lap:
            return len(self._visited) < self.shard.min_nodes and self._census.has_enough is not False
        covered = len(self.members) if self._occupied() else 1
        return self.shard.min_nodes > 1 and self._node_count > covered

    def _is_next(self, client: Client, node: str) -> bool:
        """Return whether a turn may end on this node. It prefers the half that has waited longest."""
        if self._turns.is_one_lap:
            return node not in self._visited
        recent = list(self._visited)[-((self._node_count + len(self.members)) // 2) :]
        is_last_try = self._tries[Goal.TURN] >= TURN_TRIES
        return self._loses_nothing(client, node) and (is_last_try or node not in recent)

    def _has_stayed(self, client: Client, now: float) -> bool:
        return now >= self._opened_at[client] + self._turns.stay_s

    def _occupied(self) -> Counter[str]:
        return Counter(client.node for client in self.members if _is_named(client.node))

    def _has_several_nodes(self) -> bool:
        return len({*self._census.nodes, *(one.node for one in self._clients if _is_named(one.node))}) > 1

    @property
    def _node_count(self) -> int:
        return max(self.shard.min_nodes, len(self._census.nodes))

    @property
    def _quick_tries(self) -> int:
        return QUICK_TRIES * max(self._node_count, 2)


def _is_named(node: str) -> bool:
    return node not in ("", UNKNOWN)

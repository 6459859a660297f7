"""Decides for the canaries of one region on one shard which session is replaced, and by which new one.

A new session is only a candidate. It is declined if the old one must be kept, or if a node would lose its
only canary to a node that has one. Behind a load balancer, further candidates are opened for a `Goal`.
A node for which no canary is free gets one of the reserve. Only without one do the canaries take turns.
"""

from collections import Counter, deque
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from math import inf
from operator import eq

import trio

from canary.bounded import put_bounded
from canary.config import Shard
from canary.config.document import NODES_MAX
from canary.events import UNKNOWN
from canary.fleet.client import Client
from canary.fleet.placement.census import Census
from canary.fleet.placement.met import MetNodes
from canary.fleet.placement.needs import Needs
from canary.fleet.reserve import Reserve, ReserveClient
from canary.judge.extra_budget import Budget, Extra
from canary.judge.turns import STEP_S, TURN_S, TURN_TRIES, Turns
from canary.plan import NODE_SEARCH_S

QUICK_TRIES = 4
"""A search opens so many candidates for each node without a pause, and then one in every `TURN_S`."""

HURRIED_TRIES = 12
"""The same at the start and in a spot check, after which that search ends."""

RESTART_S = 90.0
"""After a node has lost its canary, the search has no pauses for this long. The node may return
with a faulty build at any moment."""

UNNOTICED_S = 10.0
"""A balancer may need this long to notice that a node has stopped. Until then, it refuses some sessions."""

SECOND_SESSIONS_MAX = 2
"""While an agent spreads its canaries over the nodes, so many may have two sessions at the same time."""


class Goal(Enum):
    """Why a candidate is opened, the most urgent first."""

    SPREAD = auto()
    """A node may have no canary, while two share one or the reserve has one."""
    RENEW = auto()
    """A regular renewal has landed on the node of another canary."""
    TURN = auto()
    """There are more nodes than canaries, or the nodes have no names."""
    EXPLORE = auto()
    """A node may have joined, or it is not known yet whether `min_nodes` are within reach."""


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
        self._clients = clients
        self._census, self._met, self._reserve = census, met, reserve
        self._turns = turns
        self._needs = needs
        self._search: _Search | None = None
        self._tries = Counter[Goal]()
        """The candidates for each goal since it was last met."""
        self._tried_at = dict.fromkeys(Goal, -inf)
        self._paused_until = -inf
        self._covered_at = -inf
        self._covered = 0
        """How many nodes had a canary at `_covered_at`. It falls only `RESTART_S` later."""
        self._sought: set[str] = set()
        self._opened_at = {one: -inf for one in clients if one.canary.member and one.canary.is_balanced}
        self._last_nodes: dict[Client, str] = {}
        self._unrenewed: dict[Client, int] = {}
        """The canaries with the goal RENEW, each with the number of candidates that it has left."""
        self._visited: dict[str, None] = {}
        """The nodes that have had a canary, the latest last."""

    @property
    def members(self) -> list[Client]:
        """The canaries that are spread over the nodes."""
        return [one for one in self._opened_at if one.is_serving]

    @property
    def is_spreading(self) -> bool:
        """Whether the configuration or the sessions suggest several nodes."""
        return self.shard.expects_several_nodes or self._has_several_nodes()

    # --- which new session is accepted ----------------------------------------------------------------------

    def keeps(self, client: Client) -> bool:
        # In a spot check one canary stays, so that every node is tested with its node, in both directions.
        stays = self._turns.is_one_lap and client in self.members[:1]
        return stays or self._needs.keeps(client.canary.name)

    def _may_leave(self, client: Client, for_free_node: bool) -> bool:
        return not self.keeps(client) or (for_free_node and self._needs.only_searches(client.canary.name))

    def accepts(self, client: Client, node: str, is_forced: bool) -> bool:
        if client.canary.is_balanced:
            self._meet(client, node)
        if client not in self._opened_at:
            return is_forced or not client.is_serving or not self.keeps(client)
        search = self._search
        if search is not None and search.client is client and not search.is_answered:
            search.is_answered = True
            is_wanted = search.wants(node) if _is_named(node) else client.is_serving
            if is_wanted:
                del self._tries[search.goal]
        else:
            is_wanted = is_forced or self._accepts_renewal(client, node)
        if _is_named(node):
            self._census.count(node, self._occupied())
        occupied = self._occupied()
        covers_more = occupied[client.node] > 1 and node not in occupied
        may_leave = not client.is_serving or self._may_leave(client, covers_more)
        if is_accepted := is_forced or (is_wanted and may_leave):
            self._note_session(client, node)
        return is_accepted

    def _meet(self, client: Client, node: str) -> None:
        if client.is_serving and not client.attached:
            self._met.note_end(self._last_nodes.get(client, ""))
        if _is_named(node):
            self._met.note_session(node, trio.current_time())

    def _is_tested(self, client: Client) -> bool:
        """Return True if an open failure needs the next session of this canary."""
        return self._needs.is_due(client.canary.name, client.opened_at)

    def _accepts_renewal(self, client: Client, node: str) -> bool:
        if self._is_tested(client):
            return self._needs.is_searching(self.shard.name) or self._loses_nothing(client, node)
        if self._takes_turns() and not self._has_stayed(client, trio.current_time()):
            return False
        if self._may_renew_on(client, node):
            return True
        self._unrenewed.setdefault(client, self._quick_tries)
        return False

    def _may_renew_on(self, client: Client, node: str) -> bool:
        if self._needs.is_in_doubt(self.shard.name):
            # A failing session is kept, so canaries would gather on a faulty node and raise its share.
            return node == client.node or node not in self._occupied()
        return self._loses_nothing(client, node)

    def _loses_nothing(self, client: Client, node: str) -> bool:
        occupied = self._occupied()
        return node == client.node or occupied[client.node] != 1 or node not in occupied

    def _note_session(self, client: Client, node: str) -> None:
        self._opened_at[client], self._last_nodes[client] = trio.current_time(), node
        self._unrenewed.pop(client, None)
        self._visited.pop(node, None)
        put_bounded(self._visited, node, None, NODES_MAX)

    # --- when a candidate is opened -------------------------------------------------------------------------

    def begin(self, now: float) -> None:
        """Record that the heartbeats begin. A stay on a node has tested nothing until now."""
        self._opened_at = dict.fromkeys(self._opened_at, now)
        self._visited = dict.fromkeys(self._occupied())

    def has_room(self) -> bool:
        if not self._opened_at or not self.is_spreading or self._turns.is_one_lap:
            return True
        return sum(client.has_two_sessions for client in self._clients) < SECOND_SESSIONS_MAX

    def advance(self, now: float, budget: Budget) -> None:
        """Open a candidate if one is due, and `budget` permits it. A `Goal` has one candidate at a time."""
        pay = partial(budget.spend, Extra.RENEWAL)
        for client in filter(self._is_tested, self._clients):
            client.renew_early(pay)
        if self.is_spreading:
            for client in self.members:
                client.prepare_renewal()
            self._note_coverage(now)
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
        searches = [one for one in self._searches(now) if one.goal in goals and self._is_promising(one.goal)]
        if self.has_room():
            any(self._begin(search, now, lambda _: True) for search in searches)
        return bool(searches)

    def _is_promising(self, goal: Goal) -> bool:
        if not self._occupied():
            return False
        if self._census.has_enough is None:
            return True
        if goal is Goal.EXPLORE:
            return self._met.may_be_more
        return self._tries[goal] < HURRIED_TRIES * self.node_count and bool(self._vacant())

    def surplus(self, now: float) -> ReserveClient | None:
        """Return a reserve canary that has shared its node for long enough to be withdrawn."""
        if self._reserve is None or not self._reserve.may_shrink:
            return None
        occupied = Counter(one.node for one in self.members if one.attached)
        sharing = (one for one in reversed(self._reserve.clients) if occupied[one.node] > 1)
        return next((one for one in sharing if self._has_stayed(one, now) and not self.keeps(one)), None)

    def _note_coverage(self, now: float) -> None:
        occupied = self._occupied()
        self._met.note_alive(occupied, now)
        if len(occupied) >= self._covered or now >= self._covered_at + RESTART_S:
            self._covered, self._covered_at = len(occupied), now
        if (vacant := self._vacant()) - self._sought:
            del self._tries[Goal.SPREAD]
        self._sought = vacant

    def awaits_node(self, now: float) -> bool:
        """Return True for `RESTART_S` after a node has lost its canary, until as many have one again."""
        return now < self._covered_at + RESTART_S and len(self._occupied()) < self._covered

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
        if goal is Goal.EXPLORE and self._census.has_enough is not None:
            # Any new session could have met a new node.
            return now >= max(self._met.sampled_at, self._tried_at[goal]) + NODE_SEARCH_S
        is_quick = goal is Goal.RENEW or self._tries[goal] < self._quick_tries
        return is_quick or self._seeks_stopped(goal, now) or now >= self._tried_at[goal] + TURN_S

    def _begin(self, search: _Search, now: float, pay: Callable[[float], bool]) -> bool:
        if self._seeks_stopped(search.goal, now):
            search.client.postpone_renewal()
        client = search.client
        begin = client.enlist if isinstance(client, ReserveClient) and client.is_idle else client.renew_early
        if not begin(pay):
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
        attached = sorted((one for one in self.members if one.attached), key=self._opened_at.__getitem__)
        free = [one for one in attached if not self.keeps(one)]
        sharing = [
            one for one in attached if occupied[one.node] > 1 and self._may_leave(one, for_free_node=True)
        ]
        yield from self._spreading(sharing, now)
        if unrenewed := next((one for one in free if one in self._unrenewed), None):
            yield _Search(Goal.RENEW, unrenewed, partial(self._may_renew_on, unrenewed))
        if free and not sharing:
            is_time = now >= max(self._opened_at.values()) + self._turns.every_s
            if is_time and self._takes_turns() and self._has_stayed(free[0], now):
                yield _Search(Goal.TURN, free[0], lambda node: self._is_next(free[0], node))
        keeps_exploring = self._turns.every_s < inf and not self.shard.driver.opens_pages
        if occupied and (keeps_exploring or self._census.has_enough is None):
            yield from self._exploring(now)

    def _spreading(self, sharing: Sequence[Client], now: float) -> Iterator[_Search]:
        def is_free(node: str) -> bool:
            return node not in self._occupied()

        is_awaited = self.awaits_node(now)
        planned = Counter(one.node for one in self.members if not one.canary.is_reserve)
        crowded = [one for one in sharing if not one.canary.is_reserve and planned[one.node] > 1]
        if crowded and planned.total() < len(self.members):  # so that the reserve can be withdrawn
            yield _Search(Goal.SPREAD, crowded[0], lambda node: node not in planned)
        elif sharing and (is_awaited or len(self._occupied()) < self.node_count):
            # Each tries in turn, because a balancer may choose by the user.
            yield _Search(Goal.SPREAD, sharing[self._tries[Goal.SPREAD] % len(sharing)], is_free)
        if self._reserve is None or (idle := self._reserve.next_idle()) is None:
            return
        is_needed = bool(self._vacant()) or (is_awaited and self._covered > len(self.members))
        are_all_placed = not sharing and all(one.node for one in self.members)
        if self._reserve.is_recalled(idle):
            yield _Search(Goal.SPREAD, idle, lambda _: True)
        elif is_needed and are_all_placed and self._met.has_repeated_name:
            yield _Search(Goal.SPREAD, idle, is_free)

    def _exploring(self, now: float) -> Iterator[_Search]:
        """Yield candidates that only show their node. The reserve has no other renewals than these."""
        due_at = now - self._turns.renew_s
        old = [
            one for one in self.members if one.canary.is_reserve and one.attached and one.opened_at <= due_at
        ]
        scouts = deque(old or self.members)
        scouts.rotate(self._tries[Goal.EXPLORE])  # the node of one may get no new sessions
        for client in scouts:
            if not client.has_no_way_back or self._met.may_be_more or self._has_stayed(client, now):
                yield _Search(Goal.EXPLORE, client, partial(eq, client.node if old else None))

    def _vacant(self) -> set[str]:
        return self._met.nodes(trio.current_time()) - self._occupied().keys()

    def _takes_turns(self) -> bool:
        if self._turns.every_s == inf:
            return False
        if self._met.are_false or not self._occupied():
            return self.shard.min_nodes > 1 and self._turns.renew_s < inf
        if self._reserve is not None and self._reserve.can_grow:
            return False
        if self._turns.renew_s == inf:  # it leaves a node only for one that is not tested yet
            return not self._vacant() <= self._visited.keys()
        return self.node_count > len(self.members)

    def _is_next(self, client: Client, node: str) -> bool:
        """Return whether a turn may end on this node. It prefers the half that has waited longest."""
        if self._turns.renew_s == inf:
            return node not in self._visited
        recent = list(self._visited)[-((self.node_count + len(self.members)) // 2) :]
        is_last_try = self._tries[Goal.TURN] >= TURN_TRIES
        return self._loses_nothing(client, node) and (is_last_try or node not in recent)

    def _has_stayed(self, client: Client, now: float) -> bool:
        return now >= self._opened_at[client] + self._turns.stay_s

    def _occupied(self) -> Counter[str]:
        return Counter(client.node for client in self.members if _is_named(client.node))

    def _has_several_nodes(self) -> bool:
        return len(self._census.nodes) > 1 or len(self._met.nodes(trio.current_time())) > 1

    @property
    def node_count(self) -> int:
        return max(self.shard.min_nodes, len(self._met.nodes(trio.current_time())))

    @property
    def _quick_tries(self) -> int:
        return QUICK_TRIES * max(self.node_count, 2)


def _is_named(node: str) -> bool:
    return node not in ("", UNKNOWN)

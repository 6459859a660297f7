"""Decides which canary opens a candidate behind a load balancer, and which node it looks for.

A node for which no canary is free gets one of the reserve. Only without one do the canaries take turns.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from math import inf
from operator import eq

from canary.fleet.client import Client
from canary.fleet.placement.occupancy import Occupancy
from canary.fleet.placement.rules import KEEPING, Step
from canary.judge.turns import TURN_S, TURN_TRIES

QUICK_TRIES = 4
"""A search opens so many candidates for each node without a pause, and then one in every `TURN_S`."""

HURRIED_TRIES = 12
"""The same at the start and in a spot check, after which that search ends."""

SHIFT_S = 4.0
"""A spot check opens a candidate after so long without one. With round robin, its regular calls could
otherwise lead all sends past the same nodes."""

ACCOUNTS_PER_NODE = 5
"""Of accounts that are pinned to nodes, so many for each known node look for a further one."""


class Goal(Enum):
    """Why a candidate is opened, the most urgent first."""

    ACCOUNT = auto()
    """Reconnecting moves no account, and another account may reach a node without a canary."""
    SPREAD = auto()
    """A node may have no canary, while two share one or the reserve has one."""
    RENEW = auto()
    """A regular renewal has landed on the node of another canary."""
    TURN = auto()
    """There are more nodes than canaries, or the nodes have no names."""
    EXPLORE = auto()
    """A node may have joined or be drained, or it is not known yet whether `min_nodes` are within reach."""


@dataclass(slots=True)
class Candidate:
    """`wants` gets its node, and returns whether it meets the goal."""

    goal: Goal
    client: Client
    wants: Callable[[str], bool]
    is_answered: bool = False


class Searches:
    """For one region on one shard."""

    def __init__(self, occupancy: Occupancy) -> None:
        self._occupancy = occupancy
        self._met, self._turns, self._reserve = occupancy.met, occupancy.turns, occupancy.reserve
        self._keeps_exploring = self._turns.every_s < inf and not occupancy.shard.driver.opens_pages
        self._tries = Counter[Goal]()
        """The candidates for each goal since it was last met."""
        self._tried_at = dict.fromkeys(Goal, -inf)
        self._opened = 0
        self._sought: set[str] = set()
        self._unrenewed: dict[Client, int] = {}
        """The canaries with the goal RENEW, each with the number of candidates that it has left."""

    def note_vacancies(self) -> None:
        if (vacant := self._occupancy.vacant()) - self._sought:
            del self._tries[Goal.SPREAD]
        self._sought = vacant

    def note_opening(self, candidate: Candidate, now: float) -> None:
        self._tried_at[candidate.goal] = now
        self._tries[candidate.goal] += 1
        self._opened += 1
        if candidate.goal is Goal.RENEW:
            self._unrenewed[candidate.client] -= 1
            if not self._unrenewed[candidate.client]:
                del self._unrenewed[candidate.client]

    def note_met(self, goal: Goal) -> None:
        del self._tries[goal]

    def note_declined_renewal(self, client: Client) -> None:
        self._unrenewed.setdefault(client, self._quick_tries)

    def note_renewal(self, client: Client) -> None:
        self._unrenewed.pop(client, None)

    def is_due(self, candidate: Candidate, now: float) -> bool:
        goal = candidate.goal
        if goal is Goal.EXPLORE and self._occupancy.census.has_enough is not None:
            return self._occupancy.drains.is_in_doubt  # the regular ones are those of `ConnectSchedule`
        is_quick = goal in (Goal.ACCOUNT, Goal.RENEW) or self._tries[goal] < self._quick_tries
        if is_quick or self.seeks_stopped(goal, now):
            return True
        tests_drain = self._keeps_exploring and self._occupancy.drains.is_in_doubt
        return (tests_drain and self._replaces_exploring(candidate)) or now >= self._tried_at[goal] + TURN_S

    def for_test(self, now: float) -> Iterator[Candidate]:
        """Yield the candidates that can serve as a regular test of connecting."""
        for candidate in self.candidates(now):
            is_member = candidate.client in self._occupancy.members
            if candidate.goal is Goal.EXPLORE or (is_member and self._replaces_exploring(candidate)):
                yield candidate

    def _replaces_exploring(self, candidate: Candidate) -> bool:
        """Return True if a session that only tests is better opened for this candidate's goal.

        Those for EXPLORE would reach a vacant node too, but could not stay there.
        """
        occupancy, pinning = self._occupancy, self._occupancy.pinning
        may_cover_node = candidate.goal is Goal.SPREAD and bool(occupancy.vacant())
        is_stuck = pinning.is_repeating or pinning.is_stuck(candidate.client.canary.name)
        return may_cover_node and not is_stuck

    def is_promising(self, goal: Goal, now: float) -> bool:
        """Return whether a goal is worth another candidate at the start, or in a spot check."""
        occupancy = self._occupancy
        if not occupancy.occupied():
            return False
        if occupancy.census.has_enough is None or goal is Goal.ACCOUNT:
            return True
        if goal is Goal.EXPLORE:
            return self._met.may_be_more or now >= max(self._met.sampled_at, self._tried_at[goal]) + SHIFT_S
        return self._tries[goal] < HURRIED_TRIES * occupancy.node_count and bool(occupancy.vacant())

    def seeks_stopped(self, goal: Goal, now: float) -> bool:
        return goal is Goal.SPREAD and self._occupancy.awaits_node(now)

    def candidates(self, now: float) -> Iterator[Candidate]:
        """Yield candidates for each goal that is not met, the most urgent first."""
        occupancy, occupied = self._occupancy, self._occupancy.occupied()
        attached = (one for one in occupancy.members if one.attached)
        steps = {one: occupancy.step(one) for one in sorted(attached, key=occupancy.arrived_at.__getitem__)}
        free = [one for one, step in steps.items() if step not in KEEPING]
        sharing = [one for one, step in steps.items() if occupied[one.node] > 1 and step is not Step.KEEP]
        if self._reserve and (idle := self._reserve.next_idle()) and self._reserve.is_recalled(idle):
            yield Candidate(Goal.SPREAD, idle, lambda _: True)
        if (self._tries[Goal.SPREAD] + 1) % self._quick_tries == 0:  # the last try of each series
            yield from self._making_way()
        spreading = self._changing_accounts if occupancy.pinning.is_pinned else self._spreading
        yield from spreading(sharing, now)
        if unrenewed := next((one for one in free if one in self._unrenewed), None):
            yield Candidate(Goal.RENEW, unrenewed, partial(occupancy.may_renew_on, unrenewed))
        if free and not sharing:
            is_time = now >= max(occupancy.arrived_at.values()) + self._turns.every_s
            if is_time and self.takes_turns() and occupancy.has_stayed(free[0]):
                yield Candidate(Goal.TURN, free[0], partial(self._is_next, free[0]))
        if occupied and (self._keeps_exploring or occupancy.census.has_enough is None):
            yield from self._exploring(now)

    def _spreading(self, sharing: Sequence[Client], now: float) -> Iterator[Candidate]:
        occupancy, members = self._occupancy, self._occupancy.members
        planned = Counter(one.node for one in members if not one.canary.is_reserve)
        crowded = [one for one in sharing if not one.canary.is_reserve and planned[one.node] > 1]
        if crowded and planned.total() < len(members):  # so that the reserve can be withdrawn
            yield Candidate(Goal.SPREAD, self._in_turn(crowded)[0], lambda node: node not in planned)
        elif sharing and self._lacks_node(now):
            yield Candidate(Goal.SPREAD, self._in_turn(sharing)[0], self._is_free)
        if self._reserve is None or (idle := self._reserve.next_idle()) is None:
            return
        is_awaited = occupancy.awaits_node(now) and occupancy.covered > len(members)
        are_all_placed = not sharing and all(one.node for one in members)
        if (is_awaited or occupancy.vacant()) and are_all_placed and self._met.has_repeated_name:
            yield Candidate(Goal.SPREAD, idle, self._is_free)

    def _making_way(self) -> Iterator[Candidate]:
        """Move the outsiders off vacant nodes. With least connections, they keep the members away."""
        vacant = self._occupancy.vacant()
        for client in self._occupancy.clients:
            if client.node in vacant:
                yield Candidate(Goal.SPREAD, client, lambda node: node not in vacant)

    def _changing_accounts(self, sharing: Sequence[Client], now: float) -> Iterator[Candidate]:
        """Yield what replaces `_spreading` while each account is pinned to a node."""
        occupancy, nodes = self._occupancy, self._occupancy.reachable()
        reached, occupied = occupancy.pinning.nodes, occupancy.occupied()
        is_short = len(occupied) < max(occupancy.shard.min_nodes, len(nodes))
        may_be_more = len(nodes) > 1 and len(reached) < ACCOUNTS_PER_NODE * len(nodes)
        for idle in self._reserve.idle if self._reserve else ():
            is_worth_trying = idle.canary.name not in reached and (is_short or may_be_more)
            if is_worth_trying or reached.get(idle.canary.name) in nodes - occupied.keys():
                yield Candidate(Goal.ACCOUNT, idle, self._is_free)
        # A node that joins or returns takes accounts from the others.
        if self._lacks_node(now) and (movable := [*sharing, *self._idle_accounts()]):
            yield Candidate(Goal.SPREAD, self._in_turn(movable)[0], self._is_free)

    def _exploring(self, now: float) -> Iterator[Candidate]:
        """Yield candidates that only show their node. The reserve has no other renewals than these."""
        suspects = self._occupancy.drains.suspects
        for outsider in (one for one in self._occupancy.clients if not one.canary.member):
            if suspects(outsider.node):  # with least connections, its session may keep the others away
                yield Candidate(Goal.EXPLORE, outsider, lambda node: not suspects(node))
        for client in self._in_turn([*self._occupancy.members, *self._idle_accounts()]):
            is_old = client.canary.is_reserve and client.opened_at <= now - self._turns.renew_s
            if not client.has_no_way_back or self._met.may_be_more or self._occupancy.has_stayed(client):
                yield Candidate(Goal.EXPLORE, client, partial(eq, client.node if is_old else None))

    def _idle_accounts(self) -> list[Client]:
        """Return the idle canaries that have an account, if the balancer has pinned accounts to nodes."""
        pinning = self._occupancy.pinning
        idle = self._reserve.idle if self._reserve and pinning.was_pinned else []
        return [one for one in idle if one.canary.name in pinning.nodes]

    def _in_turn(self, clients: Sequence[Client]) -> deque[Client]:
        """Return them in the order in which they try, because a balancer may choose by the account.

        Each is first twice in a row. Otherwise round robin could look like such a balancer.
        """
        order = deque(clients)
        order.rotate(self._opened // 2)
        return order

    def _lacks_node(self, now: float) -> bool:
        occupancy = self._occupancy
        return occupancy.awaits_node(now) or len(occupancy.occupied()) < occupancy.node_count

    def _is_free(self, node: str) -> bool:
        return node not in self._occupancy.occupied()

    def takes_turns(self) -> bool:
        occupancy = self._occupancy
        if self._turns.every_s == inf:
            return False
        if self._met.are_false or not occupancy.occupied():
            return occupancy.shard.min_nodes > 1 and self._turns.renew_s < inf
        if occupancy.can_add_canary:
            return False
        if self._turns.renew_s == inf:  # it leaves a node only for one that is not tested yet
            return not occupancy.vacant() <= occupancy.visited.keys()
        return occupancy.node_count > len(occupancy.members)

    def _is_next(self, client: Client, node: str) -> bool:
        """Return whether a turn may end on this node. It prefers the half that has waited longest."""
        occupancy = self._occupancy
        if self._turns.renew_s == inf:
            return node not in occupancy.visited
        recent = list(occupancy.visited)[-((occupancy.node_count + len(occupancy.members)) // 2) :]
        is_last_try = self._tries[Goal.TURN] >= TURN_TRIES
        return occupancy.loses_nothing(client, node) and (is_last_try or node not in recent)

    @property
    def _quick_tries(self) -> int:
        return QUICK_TRIES * max(self._occupancy.node_count, 2)

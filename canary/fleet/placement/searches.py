"""Decides which canary opens a candidate behind a load balancer, and which node it looks for.

The aim is a canary on every node. Begin at `Searches.candidates`, which proposes, the most urgent first:

    SPREAD, ACCOUNT   bring a canary to a vacant node                              `vacancies.py`
    RENEW             repeat a regular renewal that was declined
    TURN              move from node to node, if the canaries are too few for all  `turn_taking.py`
    EXPLORE           see where new sessions land, to find new and drained nodes

`SessionPlacement` opens one proposal at a time: the first that `SearchPace` permits or, when a test of
connecting is due, the first of `for_test`, so that the test also looks for nodes.

Example: the nodes are `a`, `b` and `c`, and the canaries are on `a`, `a` and `b`. So `c` is *vacant*. A
canary on `a` opens a *candidate*: a new session, which it declines on `a` or `b`, and accepts on `c`.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import NamedTuple

from canary.fleet.client import Client
from canary.fleet.placement.goals import Candidate, Goal
from canary.fleet.placement.occupancy import Occupancy
from canary.fleet.placement.rules import KEEPING, SessionStep
from canary.fleet.placement.search_pace import SearchPace
from canary.fleet.placement.turn_taking import TurnTaking
from canary.fleet.placement.vacancies import Vacancies, rotated, tried_idle_accounts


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
        self._vacancies = Vacancies(occupancy, pace)
        self.turn_taking = TurnTaking(occupancy, pace)

    def candidates(self, now: float) -> Iterator[Candidate]:
        """Yield candidates for each goal that is not reached, the most urgent first."""
        occupancy = self._occupancy
        occupied = occupancy.occupied()
        movable, sharing = self._movers(occupied)
        yield from self._vacancies.propose(sharing, now)
        yield from self._propose_renewal(movable)
        if movable and not sharing:  # a member that shares its node can move without leaving it vacant
            yield from self.turn_taking.propose(movable[0], now)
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

    def _propose_renewal(self, movable: Sequence[Client]) -> Iterator[Candidate]:
        """Yield the first canary whose regular renewal was declined."""
        for client in movable:
            if client in self._pace.renewal_tries_left:
                yield Candidate(Goal.RENEW, client, partial(self._occupancy.may_renew_on, client))
                return

    def _propose_exploring(self, now: float) -> Iterator[Candidate]:
        """Yield candidates whose purpose is to show on which node a new session lands.

        They are declined, with two exceptions. An outsider leaves a node that may be drained. A canary of the
        reserve renews an old session, because it has no regular renewals.
        """
        occupancy = self._occupancy
        suspects = occupancy.drains.suspects
        for client in occupancy.clients:
            # If the balancer prefers the least connections, the outsider's own session may be why its node
            # gets no new ones.
            if not client.canary.member and suspects(client.node):
                yield Candidate(Goal.EXPLORE, client, lambda node: not suspects(node))
        for client in rotated([*occupancy.members, *tried_idle_accounts(occupancy)], self._pace):
            if self._would_leave_too_soon(client):
                continue
            is_session_old = client.opened_at <= now - occupancy.turns.renew_s
            if client.canary.is_reserve and is_session_old:
                yield Candidate(Goal.EXPLORE, client, _wants_only(client.node))
            else:
                yield Candidate(Goal.EXPLORE, client, _wants_no_node)

    def _would_leave_too_soon(self, client: Client) -> bool:
        """Return True if a candidate would take this canary off its node before it has tested that node."""
        if not client.must_use_newest_session:
            return False  # it can decline the candidate
        if self._occupancy.met.may_be_more:
            return False  # an unknown node is likely, and finding it comes first
        return not self._occupancy.has_stayed(client)


def _wants_only(wanted: str) -> Callable[[str], bool]:
    return lambda node: node == wanted


def _wants_no_node(node: str) -> bool:
    return False

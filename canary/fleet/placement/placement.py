"""Carries out `rules` for the canaries of one region on one shard: opens, accepts and closes sessions."""

from collections.abc import Callable, Collection
from functools import partial
from math import inf

import trio

from canary.events import Aspect, Fact, Tried
from canary.fleet.client import Client
from canary.fleet.placement.limit_rule import LimitRule
from canary.fleet.placement.occupancy import Occupancy, is_named
from canary.fleet.placement.rules import KEEPING, Step
from canary.fleet.placement.searches import Candidate, Goal, Searches
from canary.fleet.reserve import ReserveClient
from canary.judge.extra_budget import Budget, Extra
from canary.judge.turns import STEP_S, TURN_S

UNNOTICED_S = 10.0
"""A balancer may need this long to notice that a node has stopped. Until then, it refuses some sessions."""

HURRIED_STEP_S = 0.05
"""The pause between two candidates at the start, and in a spot check."""


class Placement:
    """Implements `canary.fleet.client.Placer`. Behind a load balancer, call `advance` about once a second."""

    def __init__(self, occupancy: Occupancy, limit_rule: LimitRule | None) -> None:
        self.occupancy, self._limit_rule = occupancy, limit_rule
        self._searches = Searches(occupancy)
        self._candidate: Candidate | None = None
        self._paused_until = -inf

    async def observe(self, client: Client, fact: Fact) -> None:
        if type(fact) is Tried and fact.error and not fact.excused and client.is_serving:
            self.occupancy.drains.note_failed_attempt()
        if type(fact) is Tried and _is_session_beside(fact) and client.canary.is_balanced:
            self.note_node(fact.node)
        if self._limit_rule is not None:
            await self._limit_rule.observe(client, fact)

    def note_node(self, node: str) -> None:
        if is_named(node):
            self.occupancy.met.note_session(node, trio.current_time())

    # --- which new session is accepted ----------------------------------------------------------------------

    def keeps(self, client: Client) -> bool:
        return self.occupancy.step(client) in KEEPING

    def accepts(self, client: Client, node: str, is_forced: bool) -> bool:
        occupancy = self.occupancy
        if client.canary.is_balanced:
            occupancy.note_candidate(client, node)
        step = occupancy.step(client, has_ended=is_forced)
        is_spread = client in occupancy.arrived_at
        is_wanted = self._wants(client, node, step)
        match step:
            case Step.OPEN | Step.LEAVE:
                is_accepted = True
            case Step.CLOSE:
                is_accepted = False
            case Step.KEEP if client.is_serving:
                is_accepted = False
            case Step.KEEP_OR_SPREAD if client.is_serving:
                is_accepted = is_spread and is_wanted and occupancy.covers_more(client, node)
            case _:
                is_accepted = is_wanted
        if is_accepted and is_spread:
            occupancy.note_arrival(client, node)
            self._searches.note_renewal(client)
        return is_accepted

    def _wants(self, client: Client, node: str, step: Step) -> bool:
        """Return whether a new session on this node serves the purpose for which it was opened."""
        occupancy, candidate = self.occupancy, self._candidate
        if candidate is not None and candidate.client is client and not candidate.is_answered:
            candidate.is_answered = True
            is_wanted = candidate.wants(node) if is_named(node) else client.is_serving
            if is_wanted:
                self._searches.note_met(candidate.goal)
            return is_wanted
        if client not in occupancy.arrived_at:
            return True
        if step is Step.SEARCH:
            needs, shard = occupancy.needs, client.canary.shard
            may_vacate = needs.is_searching(shard) and node not in needs.failing_nodes(shard)
            return may_vacate or occupancy.loses_nothing(client, node)
        if self._searches.takes_turns() and not occupancy.has_stayed(client):
            return False
        if occupancy.may_renew_on(client, node):
            return True
        self._searches.note_declined_renewal(client)
        return False

    # --- when a session is opened or closed -----------------------------------------------------------------

    def has_room(self) -> bool:
        """Behind one address, second sessions open one at a time, so that they fit into a limit."""
        occupancy = self.occupancy
        if not occupancy.arrived_at or not occupancy.is_spreading or occupancy.turns.is_one_lap:
            return True
        return not self._has_second_session

    @property
    def _has_second_session(self) -> bool:
        """That of a withdrawn canary counts too, while it is still read."""
        return any(client.has_two_sessions or client.is_closing for client in self.occupancy.clients)

    async def advance(self, now: float, budget: Budget) -> None:
        """Take the steps that are due, as far as `budget` permits."""
        occupancy, pay = self.occupancy, partial(budget.spend, Extra.RENEWAL)
        for client in (one for one in reversed(occupancy.clients) if one.is_serving):
            step = occupancy.step(client)
            if step is Step.SEARCH or (step is Step.LEAVE and not self._has_second_session):
                client.renew_early(pay)
            elif step is Step.CLOSE and isinstance(client, ReserveClient):
                await client.withdraw()
        if occupancy.is_spreading:
            for client in occupancy.clients:
                client.prepare_renewal()
            occupancy.advance(now)
            self._searches.note_vacancies()
            if self.has_room() and self._is_ready(now):
                self._open_next(now, budget)

    def _open_next(self, now: float, budget: Budget) -> None:
        for candidate in self._searches.candidates(now):
            pay = partial(self._pay, candidate.goal, budget)
            if self._searches.is_due(candidate, now) and self._open(candidate, now, pay):
                return

    def _pay(self, goal: Goal, budget: Budget, now: float) -> bool:
        if self._searches.seeks_stopped(goal, now):
            return budget.spend_on_stopped_node(now)
        return budget.spend(Extra.RENEWAL, now)

    def hurry(self, now: float, goals: Collection[Goal]) -> bool:
        """Open a candidate for one of `goals` without pause or budget. Return False if none is left to do."""
        if not self._is_ready(now):
            return self._candidate is not None
        wanted = (one for one in self._searches.candidates(now) if one.goal in goals)
        candidates = [one for one in wanted if self._searches.is_promising(one.goal, now)]
        if self.has_room():
            any(self._open(candidate, now, lambda _: True) for candidate in candidates)
        return bool(candidates)

    def _is_ready(self, now: float) -> bool:
        """Return False while a candidate opens, and for a while after one has failed."""
        if self._candidate is not None and not self._candidate.client.is_connecting:
            if not self._candidate.is_answered:
                self._paused_until = now + self._pause_s(self._candidate.client, now)
            self._candidate = None
        return self._candidate is None and now >= self._paused_until

    def _pause_s(self, client: Client, now: float) -> float:
        """Return the pause after a candidate that has failed."""
        is_restart = self.occupancy.awaits_node(now) and now < self.occupancy.covered_at + UNNOTICED_S
        # The reserve has its own pause. Its attempts do not count, so they must not hold up the others.
        return STEP_S if is_restart or not client.is_serving else TURN_S

    def _open(self, candidate: Candidate, now: float, pay: Callable[[float], bool]) -> bool:
        client = candidate.client
        if self._searches.seeks_stopped(candidate.goal, now):
            client.postpone_renewal()
        begin = client.enlist if isinstance(client, ReserveClient) and client.is_idle else client.renew_early
        if not begin(pay):
            return False
        self._candidate = candidate
        self._searches.note_opening(candidate, now)
        return True


def _is_session_beside(fact: Tried) -> bool:
    """Return True for a session of `Client.connect_beside`, about which `accepts` is not asked."""
    return fact.aspect is Aspect.CONNECT and fact.is_for_alert and not fact.error

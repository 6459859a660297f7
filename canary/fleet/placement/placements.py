"""Runs the placements of a fleet, and reports whether they reach enough nodes."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from math import inf
from random import Random
from typing import NoReturn

import trio

from canary.events import NodesReached
from canary.fleet.client import Client
from canary.fleet.placement.census import Census
from canary.fleet.placement.needs import Needs
from canary.fleet.placement.placement import Goal, Placement
from canary.fleet.placement.sends import SendPlacement
from canary.fleet.sender import ReportFact
from canary.judge.extra_budget import Budget
from canary.judge.turns import STEP_S, turns_of, turns_of_check
from canary.plan import Plan
from canary.supervision import isolated, keep_running

PART = "placement"
"""The name under which the supervisor counts the bugs in this package."""

SPREAD_S = 10.0
"""With `min_nodes`, the first heartbeats wait at most this long for the canaries to reach different nodes."""

HURRIED_STEP_S = 0.05
"""The pause between two candidates meanwhile, and in a spot check."""

RESTART_TRIES = 4
"""The candidates in each `STEP_S` while a node restarts, and half of the budget is left. With one, chance
would hide one of three nodes for five seconds after every eighth restart."""


class Placements:
    """Gives each client its placement. Call `start` when the clients have their first sessions.

    Args:
        is_check: the canaries visit `min_nodes` once, and quickly.
        keeps_sessions: the canaries take no turns.
    """

    def __init__(
        self, plan: Plan, clients: Sequence[Client], needs: Needs, *, is_check: bool, keeps_sessions: bool
    ) -> None:
        self._is_check = is_check
        self._shards = {shard.name: shard for shard in plan.config.shards}
        self._censuses = {name: Census(shard.min_nodes) for name, shard in self._shards.items()}
        self._reported: dict[str, tuple[str, ...]] = {}
        self._balanced: list[Placement] = []
        self._sends: list[SendPlacement] = []
        groups: dict[tuple[str, str], list[Client]] = {}
        for client in clients:
            groups.setdefault((client.canary.shard, client.canary.region), []).append(client)
        for (name, _), group in groups.items():
            shard = self._shards[name]
            turns = (turns_of_check if is_check else turns_of)(plan.config, shard)
            if keeps_sessions:
                turns = replace(turns, every_s=inf)
            placement = Placement(shard, group, self._censuses[name], turns, needs)
            for client in group:
                client.placer = placement
            if placement.members:
                self._balanced.append(placement)
            if placement.members and shard.min_nodes > 1:
                self._sends.append(SendPlacement(placement.members, shard.min_nodes, turns, placement.keeps))
        self._with_minimum = [one for one in self._balanced if one.shard.min_nodes > 1]
        for client in self._spread_clients():
            client.prepare_renewal()

    async def start(
        self, nursery: trio.Nursery, budgets: Mapping[str, Budget], tell: ReportFact, random: Random
    ) -> None:
        """Spread the canaries of the shards with `min_nodes`, and go on in a task of `nursery`."""
        with isolated(PART):
            await self._spread()
        if self._is_check and self._with_minimum:
            nursery.start_soon(keep_running, PART, self._keep_visiting)
        elif self._balanced and not self._is_check:
            nursery.start_soon(keep_running, PART, self._keep_placing, nursery, budgets, tell, random)

    def _spread_clients(self) -> list[Client]:
        return [client for placement in self._with_minimum for client in placement.members]

    def _hurry(self, *goals: Goal) -> bool:
        are_busy = [placement.hurry(trio.current_time(), goals) for placement in self._with_minimum]
        return any(are_busy)

    async def _spread(self) -> None:
        goals = (Goal.SPREAD,) if self._is_check else (Goal.SPREAD, Goal.COUNT)
        clients = self._spread_clients()
        with trio.move_on_after(SPREAD_S):
            # A replaced session would receive the first heartbeats in place of the new one.
            # It polls, because each step also opens the next candidate.
            while self._hurry(*goals) or any(one.has_two_sessions for one in clients):  # noqa: ASYNC110
                await trio.sleep(HURRIED_STEP_S)

    async def _keep_visiting(self) -> NoReturn:
        while True:
            await trio.sleep(HURRIED_STEP_S)
            for client in self._spread_clients():
                client.prepare_renewal()
            self._hurry(Goal.TURN)

    async def _keep_placing(
        self, nursery: trio.Nursery, budgets: Mapping[str, Budget], tell: ReportFact, random: Random
    ) -> NoReturn:
        while True:
            await self._report(tell)
            urgent = [one for one in self._with_minimum if _is_urgent(one, budgets[one.shard.name])]
            rounds = [urgent] * (RESTART_TRIES - 1) if urgent else []
            rounds.append(self._balanced)
            for placements in rounds:
                # At even intervals, round robin could give each candidate the same node.
                await trio.sleep(STEP_S / len(rounds) * random.uniform(0.5, 1.5))
                for placement in placements:
                    placement.advance(trio.current_time(), budgets[placement.shard.name])
            for sends in self._sends:
                sends.advance(trio.current_time(), nursery)

    async def _report(self, tell: ReportFact) -> None:
        for shard in (placement.shard for placement in self._balanced if placement.shard.min_nodes):
            census = self._censuses[shard.name]
            nodes = () if census.has_enough is None else census.nodes
            if nodes != self._reported.get(shard.name):
                self._reported[shard.name] = nodes
                await tell(NodesReached(shard.name, trio.current_time(), nodes, shard.min_nodes))


def _is_urgent(placement: Placement, budget: Budget) -> bool:
    now = trio.current_time()
    return placement.awaits_node(now) and budget.is_half_full(now)

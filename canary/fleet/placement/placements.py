"""Runs the placements of a fleet."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from math import inf
from random import Random
from typing import NoReturn

import trio

from canary.events import Attached, Canary
from canary.fleet.client import Client
from canary.fleet.placement.census import Census
from canary.fleet.placement.limit_rule import LimitRule
from canary.fleet.placement.met import MetNodes
from canary.fleet.placement.needs import Needs
from canary.fleet.placement.occupancy import Occupancy
from canary.fleet.placement.placement import HURRIED_STEP_S, Placement
from canary.fleet.placement.rules import Step, step_for
from canary.fleet.placement.searches import Goal
from canary.fleet.placement.sends import SendPlacement
from canary.fleet.reserve import Reserve
from canary.judge.extra_budget import Budget
from canary.judge.turns import SPREAD_S, STEP_S, turns_of, turns_of_check
from canary.plan import Plan
from canary.supervision import isolated, keep_running

PART = "placement"
"""The name under which the supervisor counts the bugs in this package."""

AT_START = Goal.ACCOUNT, Goal.SPREAD, Goal.EXPLORE

RESTART_TRIES = 4
"""The candidates in each `STEP_S` while a node restarts, and half of the budget is left. With one, chance
would hide one of three nodes for five seconds after every eighth restart."""


class Placements:
    """Gives each client its placement. Call `start` when the clients have their first sessions.

    Args:
        reserves, limit_rules: by shard.
        is_check: the canaries visit each node once, and quickly.
        keeps_sessions: the canaries leave their nodes only for those that have had none.
    """

    def __init__(
        self,
        plan: Plan,
        clients: Sequence[Client],
        needs: Needs,
        reserves: Mapping[str, Reserve],
        limit_rules: Mapping[str, LimitRule],
        *,
        is_check: bool,
        keeps_sessions: bool,
    ) -> None:
        self._is_check, self._needs = is_check, needs
        self._occupancies: dict[tuple[str, str], Occupancy] = {}
        self._shards = {shard.name: shard for shard in plan.config.shards}
        self.censuses = {name: Census(shard.min_nodes) for name, shard in self._shards.items()}
        self.met = {name: MetNodes() for name in self._shards}
        self._balanced: dict[Placement, SendPlacement] = {}
        groups: dict[tuple[str, str], list[Client]] = {}
        for client in clients:
            groups.setdefault((client.canary.shard, client.canary.region), []).append(client)
        for (name, region), group in groups.items():
            shard = self._shards[name]
            turns = (turns_of_check if is_check else turns_of)(plan.config, shard)
            if keeps_sessions:
                turns = replace(turns, renew_s=inf, leave_after_s=inf)
            reserve = reserves[name] if any(client.canary.is_reserve for client in group) else None
            occupancy = Occupancy(shard, group, self.censuses[name], self.met[name], turns, needs, reserve)
            self._occupancies[name, region] = occupancy
            placement = Placement(occupancy, limit_rules.get(name))
            for client in group:
                client.placer = placement
            if occupancy.members:
                self._balanced[placement] = SendPlacement(group, turns, occupancy.step)
                for client in group:
                    client.prepare_renewal()

    def needs_new_session(self, user: Canary, session: Attached) -> bool:
        """Return whether a user of the probes must replace its session."""
        occupancy = self._occupancies.get((user.shard, user.region))
        is_drained = occupancy is not None and session.at < occupancy.drains.drained.get(session.node, -inf)
        facts = self._needs.facts(user.name, session.at)._replace(is_on_drained_node=is_drained)
        return step_for(facts) in (Step.SEARCH, Step.LEAVE)

    async def start(self, nursery: trio.Nursery, budgets: Mapping[str, Budget], random: Random) -> None:
        """Spread the canaries over the nodes, and go on in a task of `nursery`."""
        with isolated(PART):
            await self._spread()
        for placement in self._balanced:
            placement.occupancy.begin(trio.current_time())
        if self._balanced and self._is_check:
            nursery.start_soon(keep_running, PART, self._keep_visiting, nursery)
        elif self._balanced:
            nursery.start_soon(keep_running, PART, self._keep_placing, nursery, budgets, random)

    def _spreading(self) -> list[Placement]:
        return [one for one in self._balanced if one.occupancy.is_spreading]

    def _members(self) -> list[Client]:
        return [client for one in self._spreading() for client in one.occupancy.members]

    def _hurry(self, *goals: Goal) -> bool:
        are_busy = [one.hurry(trio.current_time(), goals) for one in self._spreading()]
        return any(are_busy)

    async def _spread(self) -> None:
        with trio.move_on_after(SPREAD_S):
            # A replaced session would receive the first heartbeats in place of the new one.
            # It polls, because each step also opens the next candidate.
            while self._hurry(*AT_START) or any(one.has_two_sessions for one in self._members()):  # noqa: ASYNC110
                await trio.sleep(HURRIED_STEP_S)

    async def _keep_visiting(self, nursery: trio.Nursery) -> NoReturn:
        while True:
            await trio.sleep(HURRIED_STEP_S)
            for client in self._members():
                client.prepare_renewal()
            self._hurry(*AT_START, Goal.TURN)
            for placement, sends in self._balanced.items():
                sends.advance(trio.current_time(), nursery, placement.occupancy.node_count)

    async def _keep_placing(
        self, nursery: trio.Nursery, budgets: Mapping[str, Budget], random: Random
    ) -> NoReturn:
        while True:
            urgent = [one for one in self._balanced if _is_urgent(one.occupancy, budgets)]
            rounds = [urgent] * (RESTART_TRIES - 1) if urgent else []
            rounds.append([*self._balanced])
            for placements in rounds:
                # At even intervals, round robin could give each candidate the same node.
                await trio.sleep(STEP_S / len(rounds) * random.uniform(0.5, 1.5))
                for placement in placements:
                    await placement.advance(trio.current_time(), budgets[placement.occupancy.shard.name])
            for placement, sends in self._balanced.items():
                sends.advance(trio.current_time(), nursery, placement.occupancy.node_count)


def _is_urgent(occupancy: Occupancy, budgets: Mapping[str, Budget]) -> bool:
    now = trio.current_time()
    return occupancy.awaits_node(now) and budgets[occupancy.shard.name].is_half_full(now)

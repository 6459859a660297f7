"""Creates a `SessionPlacement` for each shard and region, passes it events, and runs all in one task.

`start` first spreads the canaries over the nodes, while the first heartbeats wait. One of two loops follows:

* `_keep_placing` gives each placement a *step* about once a second, in which it may open a session.
* `_keep_visiting` replaces that in a spot check. It moves the canaries through all nodes without a pause.

Between the steps, events request a *round* of tests: a few canaries each open a short session, so that the
judge learns whether clients can still connect. See `schedule.py`.

A *candidate* is a new session that a canary opens beside its old one, to see which node the load balancer
chooses. A shard's *budget* limits such extra traffic. `__init__.py` has the other terms of this package.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from math import inf
from random import Random
from typing import NamedTuple, NoReturn

import trio

from canary.events import ASPECTS, Alarm, Aspect, Attached, Canary, EventHandlers, RenewalDue, Tier, Tried
from canary.extra_budget import ExtraBudget
from canary.fleet.client import Client
from canary.fleet.placement.admission import ReserveAdmission
from canary.fleet.placement.census import Census
from canary.fleet.placement.goals import Goal
from canary.fleet.placement.met import MetNodes
from canary.fleet.placement.needs import Needs
from canary.fleet.placement.occupancy import Occupancy
from canary.fleet.placement.placement import HURRIED_STEP_S, SessionPlacement
from canary.fleet.placement.rules import SessionStep, step_for
from canary.fleet.placement.schedule import ConnectSchedule
from canary.fleet.placement.sends import SendPlacement
from canary.fleet.reserve import Reserve
from canary.judge.share.calls import RETEST_S
from canary.judge.turns import SPREAD_S, STEP_S, turns_of, turns_of_check
from canary.plan import Plan, connect_every_s
from canary.supervision import isolated, keep_running

PART = "placement"
"""The name under which the supervisor counts the bugs in this package."""

AT_START = Goal.ACCOUNT, Goal.SPREAD, Goal.EXPLORE
"""The goals for which the first heartbeats wait."""

ROOM_S = 5.0
"""After the spreading, the first heartbeats wait at most this long for the trial of the added canaries."""

URGENT_STEPS = 4
"""The steps in each `STEP_S` while a node restarts, or a failure waits for tests.

A candidate misses one of three nodes five times in a row with a chance of 1 in 8. With one step a second, a
restarted node would therefore often be without a canary for five seconds."""


class Vacancy(NamedTuple):
    known: int
    """The number of known nodes."""
    vacant: int
    """So many of them have no canary. 0 or less means that each has one."""


class Placements:
    """Gives each client its placement. Call `start` when the clients have their first sessions.

    Pass the events of the run to `handlers`.

    Args:
        reserves, admissions, budgets: by shard.
        is_connect_in_doubt: returns whether the judge has undecided or paging failures to connect to a shard.
        is_check: the run is a spot check, so the canaries visit each node once, and quickly.
        keeps_sessions: a canary leaves its node only for one that has had no canary yet.
    """

    def __init__(
        self,
        plan: Plan,
        clients: Sequence[Client],
        needs: Needs,
        reserves: Mapping[str, Reserve],
        admissions: Mapping[str, ReserveAdmission],
        budgets: Mapping[str, ExtraBudget],
        is_connect_in_doubt: Callable[[str], bool],
        *,
        is_check: bool,
        keeps_sessions: bool,
    ) -> None:
        self._is_check = is_check
        self._needs = needs
        self._budgets = budgets
        self.admissions = admissions
        self._placements: dict[str, dict[str, SessionPlacement]] = {}
        """By shard and region."""
        self._shard_of = {client.canary.name: client.canary.shard for client in clients}
        self._reads_fail_since: dict[str, float] = {}
        """By shard, when the first of the reads began that have failed in a row."""
        self.handlers = EventHandlers(
            {Alarm: self._follow_alarm, RenewalDue: self._note_renewal_due, Tried: self._note_read}
        )
        self._shards = {shard.name: shard for shard in plan.config.shards}
        self.censuses = {name: Census(shard.min_nodes) for name, shard in self._shards.items()}
        self.met = {name: MetNodes() for name in self._shards}
        self._balanced: dict[SessionPlacement, SendPlacement] = {}
        """The placements behind a load balancer, each with that of its senders' HTTP connections."""
        for (name, region), group in _by_shard_and_region(clients).items():
            shard = self._shards[name]
            turns = turns_of_check(plan.config, shard) if is_check else turns_of(plan.config, shard)
            if keeps_sessions:
                turns = replace(turns, renew_s=inf, leave_after_s=inf)
            reserve = reserves[name] if any(client.canary.is_reserve for client in group) else None
            occupancy = Occupancy(shard, group, self.censuses[name], self.met[name], turns, needs, reserve)
            every_s = connect_every_s(plan.config, shard)
            schedule = ConnectSchedule(group, every_s, partial(is_connect_in_doubt, name))
            self._add(SessionPlacement(occupancy, schedule, admissions.get(name)), region)

    def _add(self, placement: SessionPlacement, region: str) -> None:
        """Make a placement the placer of its clients. Behind a load balancer, place their sends too."""
        occupancy = placement.occupancy
        self._placements.setdefault(occupancy.shard.name, {})[region] = placement
        for client in occupancy.clients:
            client.placer = placement
        if occupancy.members:  # empty unless a load balancer chooses the nodes
            self._balanced[placement] = SendPlacement(occupancy.clients, occupancy.turns, occupancy.step)
            for client in occupancy.clients:
                client.prepare_renewal()

    def _follow_alarm(self, alarm: Alarm) -> None:
        # An alarm about sessions needs no rounds. Its failed attempts are repeated in any case, and with
        # pauses that spare the chat.
        is_about_sessions = ASPECTS[alarm.kind] in (Aspect.SESSION, Aspect.CONNECT)
        needs_tests = alarm.tier is not Tier.OK and not is_about_sessions
        for placement in self._placements.get(alarm.shard, {}).values():
            placement.schedule.note_alarm(alarm.onset_at if needs_tests else inf)  # inf ends the rounds
            self._test(placement)

    def _note_renewal_due(self, due: RenewalDue) -> None:
        self._request_round(self._shard_of[due.canary], due.at)

    def _note_read(self, call: Tried) -> None:
        """Request a round of tests from the second failed read in a row on.

        A proxy that accepts no further connection makes reads fail too. Without the tests, the page would
        blame the store.
        """
        shard = self._shard_of.get(call.canary)
        if shard is None or call.aspect is not Aspect.READ:
            return
        # A slow read had a connection, an excused one is canary's fault, and one with a remedy is forbidden.
        has_failed = bool(call.error) and not (call.is_slow or call.excused or call.remedy)
        if not has_failed:
            self._reads_fail_since.pop(shard, None)
        elif shard in self._reads_fail_since:
            # Tests count if they were made since the first of these reads, and are still recent.
            self._request_round(shard, max(self._reads_fail_since[shard], call.at - RETEST_S))
        else:
            self._reads_fail_since[shard] = call.began_at

    def _request_round(self, shard: str, from_at: float) -> None:
        for placement in self._placements[shard].values():
            placement.schedule.request_round(from_at)
            self._test(placement)

    def _test(self, placement: SessionPlacement) -> None:
        """Begin the tests of connecting that are due. A spot check makes none."""
        if not self._is_check:
            placement.test(trio.current_time(), self._budgets[placement.occupancy.shard.name])

    def needs_new_session(self, user: Canary, session: Attached) -> bool:
        """Return whether a user of the probes must replace its session."""
        placement = self._placements.get(user.shard, {}).get(user.region)
        is_drained = False
        if placement is not None:
            drained_at = placement.occupancy.drains.drained.get(session.node, -inf)
            is_drained = session.at < drained_at  # a later session shows that the node gets new ones again
        facts = self._needs.facts(user.name, session.at)._replace(is_on_drained_node=is_drained)
        return step_for(facts) in (SessionStep.SEARCH, SessionStep.LEAVE)

    def vacancy(self, shard: str) -> Vacancy:
        """Count the nodes behind a load balancer, for all regions together."""
        occupied: set[str] = set()
        reachable: set[str] = set()
        for placement in self._placements[shard].values():
            occupied.update(placement.occupancy.occupied())
            reachable.update(placement.occupancy.reachable())
        vacant = reachable - occupied
        return Vacancy(known=len(occupied) + len(vacant), vacant=len(vacant))

    async def start(self, nursery: trio.Nursery, random: Random) -> None:
        """Spread the canaries over the nodes, and go on in a task of `nursery`."""
        for admission in self.admissions.values():
            nursery.start_soon(keep_running, PART, admission.keep_trying)
        with isolated(PART):
            await self._spread()
        for admission in self.admissions.values():
            admission.begin()
        for placement in self._balanced:
            placement.occupancy.begin(trio.current_time())
        if not self._is_check:
            nursery.start_soon(keep_running, PART, self._keep_placing, nursery, random)
        elif self._balanced:
            nursery.start_soon(keep_running, PART, self._keep_visiting, nursery)

    def _spreading(self) -> list[SessionPlacement]:
        """Return the placements that seem to have several nodes behind their load balancer."""
        return [placement for placement in self._balanced if placement.occupancy.is_spreading]

    def _spreading_members(self) -> list[Client]:
        members = []
        for placement in self._spreading():
            members += placement.occupancy.members
        return members

    def _has_closing_session(self) -> bool:
        return any(client.is_closing for client in self._spreading_members())

    def _hurry(self, *goals: Goal) -> bool:
        """Let each placement open its next candidate. Return True if any has still something to do."""
        is_any_busy = False
        for placement in self._spreading():
            if placement.hurry(trio.current_time(), goals):
                is_any_busy = True
        return is_any_busy

    async def _spread(self) -> None:
        with trio.move_on_after(SPREAD_S):
            # Also wait until the replaced sessions have closed. They would receive the first heartbeats in
            # place of the new ones. The loop polls, because `_hurry` also opens the next candidate.
            while self._hurry(*AT_START) or self._has_closing_session():
                for placement in self._spreading():
                    self._test(placement)
                await trio.sleep(HURRIED_STEP_S)
        with trio.move_on_after(ROOM_S):  # at a full limit, the first heartbeats would be refused
            async with trio.open_nursery() as shards:
                for admission in self.admissions.values():
                    shards.start_soon(admission.make_room)

    async def _keep_visiting(self, nursery: trio.Nursery) -> NoReturn:
        """Move the canaries of a spot check from node to node."""
        while True:
            await trio.sleep(HURRIED_STEP_S)
            for client in self._spreading_members():
                client.prepare_renewal()
            self._hurry(*AT_START, Goal.TURN)
            self._place_sends(nursery)

    async def _keep_placing(self, nursery: trio.Nursery, random: Random) -> NoReturn:
        """Give each placement one step in about `STEP_S`, and the urgent ones `URGENT_STEPS`."""
        placements: list[SessionPlacement] = []
        for by_region in self._placements.values():
            placements += by_region.values()
        while True:
            urgent = [placement for placement in placements if self._is_urgent(placement)]
            steps = URGENT_STEPS if urgent else 1
            for step in range(1, steps + 1):
                # At even intervals, round robin could give each candidate the same node.
                await trio.sleep(STEP_S / steps * random.uniform(0.5, 1.5))
                due = placements if step == steps else urgent
                for placement in due:
                    await self._step(placement)
            self._place_sends(nursery)

    def _place_sends(self, nursery: trio.Nursery) -> None:
        for placement, sends in self._balanced.items():
            sends.advance(trio.current_time(), nursery, placement.occupancy.node_count)

    async def _step(self, placement: SessionPlacement) -> None:
        if placement in self._balanced:
            await placement.advance(trio.current_time(), self._budgets[placement.occupancy.shard.name])
        self._test(placement)

    def _is_urgent(self, placement: SessionPlacement) -> bool:
        if placement not in self._balanced:
            return False  # without a balancer, one step begins all tests that are due
        now = trio.current_time()
        occupancy = placement.occupancy
        # The faster search for a stopped node ends when half of the budget is spent.
        awaits_node = occupancy.awaits_node(now) and self._budgets[occupancy.shard.name].is_half_full(now)
        return awaits_node or placement.schedule.is_urgent(now)


def _by_shard_and_region(clients: Sequence[Client]) -> dict[tuple[str, str], list[Client]]:
    groups: dict[tuple[str, str], list[Client]] = {}
    for client in clients:
        groups.setdefault((client.canary.shard, client.canary.region), []).append(client)
    return groups

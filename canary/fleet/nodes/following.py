"""Gives the canaries and the probers their seats, and joins the parts of this package to the fleet.

A *seat* is a canary and the users that change their node together with it, such as its *probers*, which make
the probes. They have the same region and `entry`.

`canary.fleet.run` makes one `Following` for a fleet. For each shard with `address_per_node`, it joins these:

    NodeList       the addresses that DNS or Kubernetes lists now
    Seating        the rules that give each `Seat` of a region one of these addresses
    Occupants      the clients and the open sessions of one seat
    RoutedDriver   connects to the address of the seat
    ShardMoves     moves the open sessions there
    SeatFailures   keeps a seat with failures on its node

The canary at a shard's `public_url` has no seat. `WayInDriver` keeps its connections apart from the others.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from math import inf
from random import Random
from typing import cast
from urllib.parse import urlsplit

import trio
from msgspec import structs

from canary.config import Shard
from canary.drivers import Driver
from canary.drivers.network import DIAL_S, Network
from canary.events import Attached, Canary, Detached, EventHandlers, Fact, PathMeasured
from canary.events.fleet_memory import FleetMemory
from canary.fleet.client import Client, wait_first_attempts
from canary.fleet.nodes.listing import keep_reporting, of_listed_nodes, restore_list
from canary.fleet.nodes.moves import ShardMoves
from canary.fleet.nodes.node_list import NodeList
from canary.fleet.nodes.rollout import Rollout
from canary.fleet.nodes.routing import RoutedDriver
from canary.fleet.nodes.seat import Seat
from canary.fleet.nodes.seat_failures import SeatFailures
from canary.fleet.nodes.seats import LINGER_S, Seating, Stays
from canary.fleet.nodes.sessions import Occupants
from canary.fleet.nodes.sources import node_list_of
from canary.fleet.nodes.way_in import WayInDriver
from canary.fleet.reserve import Reserve
from canary.fleet.sender import ReportFact
from canary.functions import Role
from canary.plan import Plan
from canary.probe_plan import probe_users
from canary.supervision import keep_running

PART = "nodes"
"""The name under which the supervisor counts the bugs in this package."""


class Following:
    """Follows the nodes of all shards of a plan that have `address_per_node`. There may be none.

    Use `drivers` in place of the shards' own. Pass the facts of each canary through `reporter`, and the
    measured paths through `path_reporter`. Add `outputs` to those of the fleet, and call `start`.

    Args:
        takes_turns: False in a spot check, whose canaries change their node only if the list changes.
        memory: has the seats at which the run before has met failures, and gets those of this run.
        rollout: gets the lists, if a spot check will ask it afterwards.
    """

    def __init__(
        self,
        plan: Plan,
        drivers: Mapping[str, Driver],
        network: Network,
        random: Random,
        say: Callable[[str], None],
        takes_turns: bool,
        memory: FleetMemory | None = None,
        rollout: Rollout | None = None,
    ) -> None:
        self.drivers = dict(drivers)
        self.reserves: Mapping[str, Reserve] = {}
        """By shard. Set this before `start`."""
        self._timing = plan.config.heartbeat
        self._lists: dict[str, NodeList] = {}
        """By shard. Shards with the same source share a list, as the lanes of a gate do."""
        self._occupants: dict[str, Occupants] = {}
        """By the name of each canary and each prober."""
        wall_offset_s = network.wall() - trio.current_time()
        self._memory = memory or FleetMemory()
        self._failures = SeatFailures(self._occupants, self._memory, wall_offset_s)
        self._moves: list[ShardMoves] = []
        """One for each shard in `_lists`, from `start` on."""
        self._long_idle_users = _long_idle_users(plan)
        users = [user for user in (*plan.canaries, *plan.reserve, *probe_users(plan.probes)) if user.entry]
        lists_by_source: dict[tuple[str, str, int], NodeList] = {}
        for shard in map(plan.config.shard, drivers):
            if not shard.address_per_node:
                continue
            source = shard.nodes_host, shard.kubernetes_service, shard.ip_version
            if source not in lists_by_source:
                lists_by_source[source] = node_list_of(shard, network, say, is_check=not takes_turns)
                restore_list(lists_by_source[source], self._memory)
            self._lists[shard.name] = lists_by_source[source]
            if rollout is not None:
                rollout.urls[lists_by_source[source]] = shard.entries[0].url
            stays = _stays(plan, shard, takes_turns)
            occupants = _make_seats([user for user in users if user.shard == shard.name], stays, random)
            self._route(plan, shard, occupants)
        self._failures.restore()
        for name in {canary.shard for canary in plan.canaries if canary.is_at_way_in} & drivers.keys():
            self.drivers[name] = cast(Driver, WayInDriver(drivers[name], self.drivers[name]))

    def _route(self, plan: Plan, shard: Shard, by_user: Mapping[Canary, Occupants]) -> None:
        """Give the users of a shard their seats, and wrap its driver so that it connects there."""
        self._occupants.update({user.name: occupants for user, occupants in by_user.items()})
        by_seat = {(user.region, user.entry): occupants for user, occupants in by_user.items()}
        host = urlsplit(shard.entries[0].url).hostname or ""
        driver, node_list = self.drivers[shard.name], self._lists[shard.name]
        routed = RoutedDriver(driver, node_list, by_seat, host, plan.compared_builds)
        self.drivers[shard.name] = cast(Driver, routed)

    # --- what the fleet uses -------------------------------------------------------------------------------

    @property
    def outputs(self) -> list[EventHandlers]:
        """The handlers that count failures for the seats. Empty if no shard has `address_per_node`."""
        return [self._failures.handlers] if self._lists else []

    def reporter(self, canary: Canary, tell: ReportFact) -> ReportFact:
        """Return a function that passes a canary's facts to `tell`, after adding what only its seat has.

        `Detached` gets the node at which the canary has failed to connect. The first `Attached` on a new
        node gets the build of the seat's previous node.
        """
        occupants = self._occupants.get(canary.name)
        if occupants is None:
            return tell

        async def report(fact: Fact) -> None:
            if type(fact) is Detached and not fact.bug:
                fact = structs.replace(fact, node=occupants.failed_nodes.get(canary.name, ""))
            elif type(fact) is Attached and not occupants.is_elsewhere(canary):
                fact = structs.replace(fact, earlier_build=occupants.seat.earlier_build)
                occupants.seat.earlier_build = ""
            await tell(fact)

        return report

    def path_reporter(self, tell: ReportFact) -> ReportFact:
        """Return a function that passes facts to `tell`, without the unlisted nodes in `PathMeasured`.

        The address of a deleted pod acknowledges no packet, and that says nothing about the network. The
        other addresses are replaced by the names of their nodes.
        """

        async def report(fact: Fact) -> None:
            if type(fact) is PathMeasured and fact.shard in self._lists:
                fact = of_listed_nodes(fact, self._lists[fact.shard])
            await tell(fact)

        return report

    async def check_settings(self) -> None:
        """Raise a UserError if the operator must correct something before a source of nodes can be used."""
        for node_list in dict.fromkeys(self._lists.values()):
            await node_list.check_settings()

    def start(self, nursery: trio.Nursery, clients: Sequence[Client], tell: ReportFact | None = None) -> None:
        for node_list in dict.fromkeys(self._lists.values()):
            nursery.start_soon(keep_running, PART, node_list.keep_current)
            if tell is not None:
                shards = [shard for shard in self._lists if self._lists[shard] is node_list]
                report = partial(keep_reporting, node_list, shards, self._occupants.values(), self._memory)
                nursery.start_soon(keep_running, PART, report, tell)
        for shard, node_list in self._lists.items():
            shard_clients = [
                client for client in clients if client.canary.shard == shard and client.canary.entry
            ]
            for client in shard_clients:
                self._occupants[client.canary.name].clients.append(client)
            moves = ShardMoves(
                shard,
                node_list,
                shard_clients,
                self.reserves.get(shard),
                self._occupants,
                self._failures,
                self._timing.of(shard).period_s,
                self._long_idle_users,
            )
            self._moves.append(moves)
            nursery.start_soon(keep_running, PART, moves.keep_moving)

    async def wait_tried(self) -> None:
        """Wait until each canary with a seat has a session, or has failed.

        The wait has a limit, because a deleted pod may not answer.
        """
        clients = [client for client in self._clients() if client.is_serving]
        await wait_first_attempts(clients, (len(clients) + 1) * DIAL_S)

    async def spread(self) -> None:
        """Give the vacant addresses a canary of the reserve, and wait for their sessions. Needs `start`."""
        with trio.move_on_after(DIAL_S):
            # The reserve enlists one canary at a time, so this repeats the step until none is left.
            while True:
                is_enlisting = [await moves.fill_vacant_addresses() for moves in self._moves]
                if not any(is_enlisting):
                    return
                await trio.sleep(0.05)

    def listed_nodes(self, shard: str) -> tuple[str, ...]:
        return self._lists[shard].listed_names()

    def is_list_outdated(self, shard: str) -> bool:
        return self._lists[shard].is_outdated

    def occupied_nodes(self, shard: str) -> set[str]:
        return {client.node for client in self._clients() if client.canary.shard == shard}

    def unlisted_seats(self, shard: str) -> int:
        """Return how many seats of one region stay on nodes that are no longer listed."""
        return max((moves.unlisted_seats for moves in self._moves if moves.shard == shard), default=0)

    def _clients(self) -> list[Client]:
        """Return the clients of all seats. A client appears several times, once for each user of its seat."""
        return [client for occupants in self._occupants.values() for client in occupants.clients]


def _long_idle_users(plan: Plan) -> set[str]:
    names: set[str] = set()
    for group in plan.probes:
        for team in group.teams:
            names.update(user.name for user in team.users.get(Role.LONG_IDLE, ()))
    return names


def _stays(plan: Plan, shard: Shard, takes_turns: bool) -> Stays:
    if not takes_turns:
        return Stays(turn_s=inf)
    timing = plan.config.heartbeat.of(shard.name)
    is_gate = plan.probe_rounds is not None  # it judges the nodes that get users
    linger_s = 0.0 if is_gate else timing.leave_after_s or min(timing.renew_s, LINGER_S)
    return Stays(turn_s=timing.renew_s, linger_s=linger_s)


def _make_seats(users: Sequence[Canary], stays: Stays, random: Random) -> dict[Canary, Occupants]:
    """Return the seat of each of these users of one shard. Those of one region and entry share it."""
    seats_by_region: dict[str, dict[str, Seat]] = {}
    for user in users:
        seats_by_region.setdefault(user.region, {}).setdefault(user.entry, Seat())
    reserve_entries = {user.entry for user in users if user.is_reserve}
    occupants: dict[tuple[str, str], Occupants] = {}
    for region, seats in seats_by_region.items():
        planned_seats = [seat for entry, seat in seats.items() if entry not in reserve_entries]
        seating = Seating(planned_seats, stays, random)
        for entry, seat in seats.items():
            occupants[region, entry] = Occupants(seat, seating)
    return {user: occupants[user.region, user.entry] for user in users}

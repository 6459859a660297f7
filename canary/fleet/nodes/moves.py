"""Moves the canaries and the probers of one shard to the addresses of their seats.

A *seat* is a canary and the users that change their node with it, such as its *probers*, which make probes.
A `Seating` chooses the addresses of the seats of one region. The *reserve* are further canaries, which are
*enlisted* for the addresses that the planned seats leave vacant, and *withdrawn* when they are not needed.

Begin at `ShardMoves.keep_moving`. Once a second it passes the listed addresses to each `Seating`, and moves
each canary whose session is at another address than its seat.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import NoReturn

import trio

from canary.fleet.client import Client
from canary.fleet.nodes.node_list import NodeList
from canary.fleet.nodes.seat import SeatState
from canary.fleet.nodes.seat_failures import SeatFailures
from canary.fleet.nodes.seats import Seating
from canary.fleet.nodes.sessions import Occupants, RoutedSignals
from canary.fleet.reserve import Reserve, ReserveClient

CHECK_EVERY_S = 1.0

LONG_IDLE_STAY_S = 3600.0
"""A session that tests long idle times stays on its node for this long, unless the node leaves the list."""


class ShardMoves:
    """For one shard with `address_per_node`.

    Args:
        clients: those of this shard.
        occupants: by the name of each canary and each prober.
        period_s: that of the shard's heartbeats.
        long_idle_users: the names of the probers that test long idle times.
    """

    def __init__(
        self,
        shard: str,
        node_list: NodeList,
        clients: Sequence[Client],
        reserve: Reserve | None,
        occupants: Mapping[str, Occupants],
        failures: SeatFailures,
        period_s: float,
        long_idle_users: Collection[str],
    ) -> None:
        self.shard = shard
        self._node_list = node_list
        self._clients = clients
        self._reserve = reserve
        self._occupants = occupants
        self._failures = failures
        self._period_s = period_s
        self._long_idle_users = long_idle_users

    @property
    def unlisted_seats(self) -> int:
        """The most seats of one region that stay on nodes that are no longer listed."""
        return max((self._occupants_of(client).seating.unlisted_seats for client in self._clients), default=0)

    async def keep_moving(self) -> NoReturn:
        node_list = self._node_list
        all_occupants = dict.fromkeys(map(self._occupants_of, self._clients))
        seatings = dict.fromkeys(occupants.seating for occupants in all_occupants)
        while True:
            await trio.sleep(CHECK_EVERY_S)
            now = trio.current_time()
            if node_list.is_empty:
                # The nodes may still answer, but users are no longer led to them.
                for occupants in all_occupants:
                    occupants.end_sessions()
                continue
            if not node_list.addresses:
                continue  # the source has not listed a node yet
            for seating in seatings:
                self._move_seats(seating, now)
            await self.fill_vacant_addresses()
            for client in self._clients:
                if client.is_serving:
                    self._move_canary(client, now)
            for occupants in all_occupants:
                self._move_probers(occupants, now)

    def _move_seats(self, seating: Seating, now: float) -> None:
        """Apply the rules of `seats.py` to the planned seats of one region."""
        seating.follow(self._node_list.addresses, now)
        # During an incident, failures do not expire. The probes of a function may be many minutes apart, so a
        # seat could otherwise leave a faulty node between two failed ones.
        if self._failures.has_incident(self.shard):
            seating.keep_failures(now)
        # With a reserve, each canary sends only once in `stretch` periods. If that is 3, its next heartbeat
        # may come 2 periods later than usual, so it must stay that much longer on a node.
        stretch = 1.0 if self._reserve is None else self._reserve.stretch
        seating.take_turns(now, send_wait_s=(stretch - 1) * self._period_s)

    def _move_canary(self, client: Client, now: float) -> None:
        occupants = self._occupants_of(client)
        self._failures.store_seat(client.canary, now)
        occupants.apply_silence(client.canary)
        if occupants.is_elsewhere(client.canary):
            client.move()

    def _move_probers(self, occupants: Occupants, now: float) -> None:
        """End the probers' sessions on another node, once the canary has shown that the new one works.

        Each prober then opens a new session by itself.
        """
        for session in occupants.sessions:
            if not isinstance(session, RoutedSignals) or session.address == occupants.seat.address:
                continue
            is_long_idle = session.user.name in self._long_idle_users
            stays = is_long_idle and now < session.opened_at + LONG_IDLE_STAY_S
            can_follow_canary = occupants.seat.state is SeatState.CONNECTED and not stays
            if can_follow_canary or session.address not in self._node_list.addresses:
                session.end()

    async def fill_vacant_addresses(self) -> bool:
        """Move, withdraw and enlist the canaries of the reserve. Return True while one is being enlisted."""
        reserve, node_list = self._reserve, self._node_list
        if reserve is None or node_list.is_empty or not node_list.addresses:
            return False
        now = trio.current_time()
        seating = self._occupants_of(reserve.clients[0]).seating
        seating.reserve_size = len(reserve.clients) if reserve.can_grow else reserve.serving
        seating.follow(node_list.addresses, now)

        # Move or withdraw the canaries that are not needed where they are.
        busy_clients = [client for client in reserve.clients if client.is_serving or client.is_connecting]
        client_at = {self._occupants_of(client).seat: client for client in busy_clients}
        busy_seats = list(client_at)
        for surplus_seat in seating.move_reserve(busy_seats, now):
            if reserve.may_shrink:
                await client_at[surplus_seat].withdraw()

        # Enlist a further one, unless the last one is still connecting.
        if not all(client.is_serving for client in client_at.values()):
            return True
        # The next canary needs a vacant address, unless it is recalled: it served before a reload, during a
        # failure that is still open.
        idle = self._next_idle(reserve)
        if idle is None:
            return False
        seat = self._occupants_of(idle).seat
        if seating.vacant(busy_seats) or reserve.is_recalled(idle):
            seating.place_reserve(seat, busy_seats, now)
        elif not seating.hand_over(seat, now):
            return False
        return idle.enlist()

    def _next_idle(self, reserve: Reserve) -> ReserveClient | None:
        """Return the canary of the reserve to enlist next, or None.

        After a reload during a failure, the canaries that served before are recalled. The one that has met
        the most failures comes first, so that its pod is tested again soon.
        """
        usual = reserve.next_idle()
        if usual is None:
            return None
        recalled = [client for client in reserve.clients if client.is_idle and reserve.is_recalled(client)]
        return max(recalled, key=lambda client: self._occupants_of(client).seat.failures, default=usual)

    def _occupants_of(self, client: Client) -> Occupants:
        return self._occupants[client.canary.name]

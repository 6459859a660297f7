"""Decides on which listed address each seat belongs. It does no input or output.

A *seat* is a group of clients that change their node together: a canary, its outsider and its probers. A
region has a fixed number of *planned* seats, one for each of `Shard.entries`. The *reserve* adds seats while
there are more nodes than that. The rules, in this order:

1.  A seat whose address has left the list stays while it has its session, because the node's users do too.
    On a node that is not faulty it only *lingers*, for `linger_s`. It then goes to the address with the
    fewest seats. One planned seat is always on a listed address. If seats are scarce, only one lingers.
2.  No address has two seats more than another.
3.  With more addresses than seats, the seats take turns: quickly while an address has never had one, and else
    once in `turn_s`.
4.  The seats of the reserve, which have only a canary, fill the addresses that the others leave vacant.
    They also linger in place of the last planned seat.

A seat with failures takes no turn, because the incident would end while the fault lasts. The exception is
a failure of all seats: one of them then looks for a node that works. `next_seat.py` decides that.

`ShardMoves` applies the rules once a second. `Seating` only assigns the addresses, and the caller then moves
the sessions. Other modules record the `state`, the `build` and the failures of each `Seat`.
"""

from collections import Counter
from collections.abc import Sequence
from math import inf
from random import Random
from typing import NamedTuple

from canary.fleet.nodes.next_seat import next_to_move
from canary.fleet.nodes.seat import Seat, SeatState

MIN_STAY_S = 8.0
"""The shortest stay on a node before a turn.

It is long enough for a heartbeat that is lost there to become overdue, which keeps the seat on the node. It
is short enough for three canaries to reach twelve new nodes in 30 s."""

LINGER_S = 180.0
"""The default of `Stays.linger_s`. A deploy that waits for zero connections takes this much longer."""

NEVER = -inf


class Stays(NamedTuple):
    turn_s: float
    """How long a seat stays on a node before a regular turn. inf: the seats take no turns."""
    linger_s: float = 0.0
    """How long it stays on a node that has left the list, and is not faulty."""


class _AddressRank(NamedTuple):
    """The order of the addresses for a planned seat that moves. The smallest is the best."""

    seats: int
    is_old: bool
    """False for a node that has just joined."""
    vacated_at: float
    has_reserve: bool


class Seating:
    """The planned seats of one region on one shard.

    The seats of the reserve are not among `seats`. The methods for rule 4 get those in service as
    `reserve`.
    """

    def __init__(self, seats: Sequence[Seat], stays: Stays, random: Random) -> None:
        self.reserve_size = 0
        """How many seats the reserve can have now. The caller sets it."""
        self._seats = seats
        self._turn_s, self._linger_s = stays
        self._random = random
        self._addresses: tuple[str, ...] = ()
        self._vacated_at: dict[str, float] = {}
        """For each listed address, in random order: when a seat last left it, or `NEVER`."""
        self._joined: set[str] = set()
        """The addresses that were not in the first list, and have not had a planned seat."""
        self._given_up: tuple[str, float] | None = None
        """An address on which a planned seat could not linger, and when it left the list."""
        self._reserve_addresses: set[str] = set()
        """Where the seats of the reserve were at the last call of `move_reserve`."""

    @property
    def unlisted_seats(self) -> int:
        """The number of seats, with those of the reserve, on addresses that have left the list."""
        addresses = (*(seat.address for seat in self._seats), *self._reserve_addresses)
        return sum(not self._is_listed(address) for address in addresses if address)

    def keep_failures(self, now: float) -> None:
        """Keep the seats with recent failures on their listed addresses for another FAILURES_KEPT_S.

        Call this during an incident. A seat could otherwise leave a faulty node between two failed probes.
        """
        for seat in self._seats:
            if self._is_listed(seat.address) and seat.recent_failures(now):
                seat.failed_at = now

    # --- rules 1 and 2 --------------------------------------------------------------------------------------

    def follow(self, addresses: tuple[str, ...], now: float) -> None:
        """Apply rules 1 and 2 to the present addresses of the list. There must be at least one."""
        unlisted = [seat for seat in self._seats if seat.address not in addresses]
        if addresses != self._addresses:
            self._take_addresses(addresses, now)
            for seat in self._seats:
                seat.note_listed(seat not in unlisted, now)
        elif not unlisted:
            return
        # One planned seat must be left for a listed address: it has probers, and its first attempt counts.
        staying = self._seats_that_stay(unlisted, [], now)
        if len(staying) == len(self._seats):
            leaving = staying.pop()
            if all(seat.address != leaving.address for seat in staying):
                self._given_up = leaving.address, leaving.unlisted_at
        for seat in unlisted:
            if seat not in staying:
                self._move(seat, now)
        # Rule 2. The seat with the fewest failures moves, so that the others go on testing a faulty node.
        while crowded := self._crowded_seats():
            self._move(min(crowded, key=lambda seat: seat.recent_failures(now)), now)

    def _seats_that_stay(self, unlisted: Sequence[Seat], others: Sequence[Seat], now: float) -> list[Seat]:
        """Return those of `unlisted` that may stay on their addresses, the most important first.

        `others` are the further seats that stay on unlisted addresses. If the region has a single planned
        seat, none stays, not even one of the reserve.
        """
        if len(self._seats) == 1:
            return []
        faulty = [seat for seat in unlisted if seat.is_on_faulty_node(now)]
        staying = sorted(faulty, key=lambda seat: -seat.failures)
        spare_seats = max(len(self._seats) + self.reserve_size - len(self._addresses), 1)
        # Those with failures come first, and then the latest, whose node still has most users.
        for seat in sorted(unlisted, key=lambda seat: (-seat.recent_failures(now), -seat.unlisted_at)):
            taken = [other.address for other in (*others, *staying)]
            may_linger = seat.is_served_unlisted and now < seat.unlisted_at + self._linger_s
            if may_linger and seat.address not in taken and len(taken) < spare_seats:
                staying.append(seat)
        return staying

    def _take_addresses(self, addresses: tuple[str, ...], now: float) -> None:
        if self._addresses:
            new_addresses = {address for address in addresses if not self._is_listed(address)}
            self._joined = self._joined.intersection(addresses) | new_addresses
        else:
            for seat in self._seats:
                # This is the first list, so a seat has an address only if it had failures there in the run
                # before. They count as recent, because no test has shown a repair since.
                if seat.address in addresses:
                    seat.failed_at = now
        self._addresses = addresses
        # `_move` takes the first of equally good addresses. They are shuffled so that each spot check, and
        # each of a gate's copies of the shard, begins with other nodes.
        shuffled = self._random.sample(addresses, len(addresses))
        self._vacated_at = {address: self._vacated_at.get(address, NEVER) for address in shuffled}

    def _crowded_seats(self) -> list[Seat]:
        """Return the seats on the fullest addresses if these break rule 2, and otherwise none."""
        counts = self._seats_per_address()
        fewest = min(counts[address] for address in self._addresses)
        most = max(counts.values())
        if most <= fewest + 1:
            return []
        return [seat for seat in self._seats if counts[seat.address] == most]

    # --- rule 3 ---------------------------------------------------------------------------------------------

    def take_turns(self, now: float, send_wait_s: float = 0.0) -> None:
        """Move each seat whose turn is due. `send_wait_s` is how long the reserve delays a next heartbeat."""
        has_enough_seats = len(self._addresses) <= self._seats_per_address().total()
        if has_enough_seats or self._turn_s == inf:
            return
        while True:
            stay_s = MIN_STAY_S + send_wait_s if self._has_untested_address() else self._turn_s
            seat = next_to_move(self._seats, self._addresses, stay_s, now)
            if seat is None or (seat.state is SeatState.FAILING and not self._has_address_to_search()):
                return
            self._move(seat, now)

    def _has_address_to_search(self) -> bool:
        """Return True if a listed address has no seat, not even of the reserve."""
        return not self._reserve_addresses.union(self._seats_per_address()).issuperset(self._addresses)

    def _has_untested_address(self) -> bool:
        """Return True if a listed address has never had a planned seat."""
        counts = self._seats_per_address()
        return any(at == NEVER and not counts[address] for address, at in self._vacated_at.items())

    # --- rule 4 ---------------------------------------------------------------------------------------------

    def move_reserve(self, reserve: Sequence[Seat], now: float) -> list[Seat]:
        """Move each seat of the reserve that is of no use where it is. Return those that are not needed.

        Such a seat goes to a vacant address. Without one, a seat on a listed address is not needed, and a
        seat on an unlisted address goes to any listed one.
        """
        for seat in reserve:
            seat.note_listed(self._is_listed(seat.address), now)
        unlisted = [seat for seat in reserve if not self._is_listed(seat.address)]
        planned_unlisted = [seat for seat in self._seats if not self._is_listed(seat.address)]
        staying = self._seats_that_stay(unlisted, planned_unlisted, now)
        taken = set(self._seats_per_address())
        surplus = []
        # Of two seats on one address, the first one takes it. That is the one with more failures.
        for seat in sorted(reserve, key=lambda seat: -seat.recent_failures(now)):
            if seat in unlisted:
                is_useful = seat in staying
            else:
                is_useful = seat.address not in taken or seat.recent_failures(now) > 0
            if not is_useful:
                if self.vacant(reserve) or seat in unlisted:
                    self.place_reserve(seat, reserve, now)
                else:
                    surplus.append(seat)
            taken.add(seat.address)
        self._reserve_addresses = {seat.address for seat in reserve}
        return surplus

    def any_listed_address(self) -> str:
        return self._random.choice(self._addresses)

    def vacant(self, reserve: Sequence[Seat]) -> list[str]:
        taken = {seat.address for seat in (*self._seats, *reserve)}
        return [address for address in self._addresses if address not in taken]

    def place_reserve(self, seat: Seat, reserve: Sequence[Seat], now: float) -> None:
        """Move a seat of the reserve to a vacant address, or else to any.

        A seat that still has failures, such as those of the run before, returns to their address if that is
        vacant. They then count as recent again.
        """
        vacant = self.vacant(reserve)
        if seat.failures and seat.address in vacant:
            seat.failed_at = now
            return
        address = self._random.choice(vacant or self._addresses)
        # A seat that has never had a session has no previous node. A planned seat's build stands in for it.
        last_build = seat.build or self._seats[0].build
        seat.earlier_build = last_build if address in self._joined else ""
        seat.move(address, now)

    def hand_over(self, seat: Seat, now: float) -> bool:
        """Move a seat of the reserve to where a planned one could not linger. Return False if there is none.

        That is tried once, because the node may accept no new connection.
        """
        given_up, self._given_up = self._given_up, None
        if given_up is None or now >= given_up[1] + self._linger_s:
            return False
        seat.move(given_up[0], now)
        seat.unlisted_at, seat.earlier_build = given_up[1], ""
        return True

    # --- shared by the rules --------------------------------------------------------------------------------

    def _is_listed(self, address: str) -> bool:
        return address in self._vacated_at

    def _seats_per_address(self) -> Counter[str]:
        return Counter(seat.address for seat in self._seats if self._is_listed(seat.address))

    def _move(self, seat: Seat, now: float) -> None:
        """Move a planned seat to the best address."""
        counts = self._seats_per_address()

        def rank(address: str) -> _AddressRank:
            return _AddressRank(
                seats=counts[address],
                is_old=address not in self._joined,
                vacated_at=self._vacated_at[address],
                has_reserve=address in self._reserve_addresses,
            )

        address = min(self._vacated_at, key=rank)
        if self._is_listed(seat.address):
            self._vacated_at[seat.address] = now
        seat.earlier_build = seat.build if address in self._joined else ""
        self._joined.discard(address)
        seat.move(address, now)

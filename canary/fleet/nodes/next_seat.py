"""Chooses the seat that takes the next turn: a move to another node, so that all nodes are tested.

This is rule 3 of `seats.py`, which also chooses where the seat goes. Turns occur only in a region with more
listed addresses than seats.
"""

from collections import Counter
from collections.abc import Container, Sequence

from canary.fleet.nodes.seat import Seat, SeatState


def next_to_move(seats: Sequence[Seat], listed: Container[str], stay_s: float, now: float) -> Seat | None:
    """Return the seat whose turn is due, or None. A seat normally stays on its address for `stay_s`."""
    if len(seats) > 1 and all(seat.state is SeatState.FAILING for seat in seats):
        # The seat that moved last goes on to look for a node that works, and the others stay. Otherwise a
        # few dead nodes would look like the loss of all.
        return max(seats, key=lambda seat: seat.arrived_at)
    due = [seat for seat in _movable(seats, listed, now) if now >= seat.arrived_at + stay_s]
    return min(due, key=lambda seat: seat.arrived_at, default=None)


def _movable(seats: Sequence[Seat], listed: Container[str], now: float) -> list[Seat]:
    """Return the seats that may leave their nodes. Only those with a session on a listed address may."""
    connected = [seat for seat in seats if seat.address in listed and seat.state is SeatState.CONNECTED]
    if not connected:
        return []
    healthy = [seat for seat in connected if not seat.recent_failures(now)]

    # Each build keeps a canary if possible, so that a rollout is watched and a gate can compare.
    seats_per_build = Counter(seat.build for seat in connected)
    redundant = [seat for seat in healthy if seats_per_build[seat.build] > 1]
    if redundant:
        return redundant
    if any(seat.state is SeatState.MOVING for seat in seats):
        return []  # its arrival may make another seat redundant

    # The least useful seat leaves all the same. Otherwise the other nodes would never be tested.
    if healthy:
        return healthy
    if len(seats) == 1:
        return []  # the only seat stays with its failures
    # All connected seats have failures. A failed delivery counts at both its ends, so the seat with the
    # fewest is the least likely to be on the faulty node.
    leaving = min(connected, key=lambda seat: (seat.failures, seat.arrived_at))
    # If even its node admits no client, the next one will not either. The seat would lose its session there,
    # and that node would look down.
    return [] if leaving.admits_none else [leaving]

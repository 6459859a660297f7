"""The rules by which canaries spread over the addresses of a name."""

from collections import Counter
from random import Random

from canary.fleet.nodes.seat import Seat, SeatState
from canary.fleet.nodes.seats import Seating, Stays

TURN_S = 180.0


class Rig:
    """Seats whose canaries connect within a second, unless their address is `dead`."""

    def __init__(self, seats: int, nodes: int) -> None:
        self.seats = [Seat() for _ in range(seats)]
        self.seating = Seating(self.seats, Stays(TURN_S), Random(1))
        self.builds = {f"a{number}": "old" for number in range(nodes)}
        self.dead: set[str] = set()
        self.now = 0.0

    def run(self, seconds: int) -> Counter[str]:
        """Return for how many seconds each address has had a seat."""
        visits = Counter[str]()
        for _ in range(seconds):
            self.now += 1
            self.seating.follow(tuple(self.builds), self.now)
            self.seating.take_turns(self.now)
            for seat in self.seats:
                seat.state = SeatState.FAILING if seat.address in self.dead else SeatState.CONNECTED
                seat.build = self.builds[seat.address]
                visits[seat.address] += 1
        return visits


def test_seats_spread_evenly_and_move_only_when_they_must():
    rig = Rig(seats=6, nodes=2)
    assert rig.run(1) == {"a0": 3, "a1": 3}
    rig.builds["new"] = "old"
    assert rig.run(400) == {"a0": 800, "a1": 800, "new": 800}
    assert sorted(seat.arrived_at for seat in rig.seats) == [1, 1, 1, 1, 2, 2]
    del rig.builds["a0"]
    assert rig.run(1) == {"a1": 3, "new": 3}


def test_three_seats_reach_twelve_new_nodes_within_30_s():
    rig = Rig(seats=3, nodes=3)
    rig.run(10)
    new = {f"new{number}": "old" for number in range(12)}
    rig.builds |= new
    assert rig.run(28).keys() >= new.keys()


def test_all_nodes_get_equal_turns():
    rig = Rig(seats=3, nodes=9)
    rig.run(30)
    visits = rig.run(round(6 * TURN_S))
    assert visits.keys() == rig.builds.keys()
    assert max(visits.values()) < 1.1 * min(visits.values())


def test_the_only_node_of_a_build_keeps_its_seat():
    rig = Rig(seats=3, nodes=9)
    rig.builds["a4"] = "candidate"
    rig.run(30)
    visits = rig.run(1000)
    assert visits["a4"] == 1000
    assert visits.keys() == rig.builds.keys()


def test_dead_nodes_keep_their_seats_but_never_all_seats():
    rig = Rig(seats=3, nodes=9)
    rig.dead = {"a0", "a1", "a2", "a3"}
    rig.run(60)
    visits = rig.run(1000)
    assert sum(visits[address] == 1000 for address in rig.dead) == 2
    assert sum(seconds for address, seconds in visits.items() if address not in rig.dead) > 990

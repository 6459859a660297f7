"""Which changes of a share chance explains."""

from random import Random

import pytest

from canary.events import Rate
from canary.judge.record.rates import Sample, stretches

NODES = 10


def rounds_with(faulty_sends: list[int]) -> list[Sample]:
    """In each round, so many of ten heartbeats reach only their own node."""
    return [Sample(Rate(count * (NODES - 1), NODES**2), count) for count in faulty_sends]


@pytest.mark.parametrize("rounds", [12, 40, 200])
def test_chance_seldom_splits_a_steady_fault_whose_deliveries_fail_together(rounds):
    random, split = Random(rounds), 0
    for _ in range(40):
        counts = [sum(random.random() < 1 / NODES for _ in range(NODES)) for _ in range(rounds)]
        split += len(stretches(rounds_with(counts))) > 1
    assert split <= 3


@pytest.mark.parametrize(
    ("counts", "lengths"),
    [
        ([1] * 20, [20]),
        ([1] * 9 + [2] * 9, [9, 9]),
        ([1] * 9 + [10] * 2 + [1] * 9, [9, 2, 9]),
        ([1] * 9 + [4] * 9 + [8] * 9, [9, 9, 9]),
        ([1] + [0] * 30, [31]),
        ([], []),
    ],
)
def test_each_change_of_a_fault_that_chance_has_no_part_in_begins_a_stretch(counts, lengths):
    assert [part.stop - part.start for part in stretches(rounds_with(counts))] == lengths

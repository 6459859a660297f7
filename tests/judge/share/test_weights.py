"""Each node has the same weight in a share."""

from itertools import product

import pytest

from canary.events import Kind
from canary.judge.share.reading import evenly
from canary.judge.share.rows import Result, is_exact
from canary.judge.timeline.nodes import Placement

UNEVEN = {"a": "n1", "b": "n1", "c": "n2"}


def rounds(count, deaf):
    return [
        Result(at, at, receiver, Kind.UNDELIVERED if receiver in deaf else None, sender=sender)
        for at, sender, receiver in product(range(count), "abc", "abc")
    ]


def counts(results):
    return sum(one.is_affected for one in results), len(results)


@pytest.mark.parametrize(
    ("deaf", "expected"), [("ab", (2, 4)), ("c", (2, 4)), ("a", (3, 9)), ("b", (3, 9)), ("abc", (9, 9))]
)
def test_two_clients_on_a_node_count_once_if_the_node_decides_their_results(deaf, expected):
    assert counts(evenly(rounds(1, deaf), [Placement(0, UNEVEN)])) == expected


def test_a_test_counts_by_where_its_clients_were_at_its_time():
    placements = [Placement(0, UNEVEN | {"b": "n3"}), Placement(1, UNEVEN)]
    assert counts(evenly(rounds(2, "c"), placements)) == (3 + 2, 9 + 4)


def test_a_share_is_exact_only_after_whole_rounds_with_the_same_failures():
    assert is_exact(rounds(4, "c"))
    assert not is_exact(rounds(1, "c"))
    assert not is_exact(rounds(5, "c")[1:])
    assert not is_exact(rounds(4, "c") + rounds(4, "b"))

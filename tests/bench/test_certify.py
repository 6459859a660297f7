"""Checks the acceptance criteria of the detector with a few runs each; `make certify` does all runs."""

from collections.abc import Iterator

import pytest
from rich.console import Console

from tests.bench.certify import (
    CASES,
    AtMost,
    Between,
    Certified,
    OnAverage,
    Share,
    filled,
    numbered,
    play,
    table,
)

pytestmark = pytest.mark.bench


@pytest.fixture(scope="module")
def certified() -> Iterator[list[Certified]]:
    """Collect the lines of the table, and print it at the end."""
    lines: list[Certified] = []
    yield lines
    Console(width=160, highlight=False).print(
        "", table(lines), "15, 19: here a run is one day of the month. 21: a tenth of the budget."
    )


@pytest.mark.parametrize("case", range(len(CASES)), ids=[case.lines[0].text for case in CASES])
def test_the_criteria_of_a_case_are_met(case: int, certified: list[Certified]) -> None:
    lines = filled(case, play(case, range(CASES[case].few), seed=1, briefly=True), seed=1)
    certified += lines
    assert all(line.ok for line in lines)


def test_every_criterion_has_a_line_in_the_table() -> None:
    assert {line.number for case in CASES for line in case.lines} == set(range(1, 23))
    assert all(numbered(number) for number in range(1, 23))


def test_a_criterion_that_is_exceeded_fails() -> None:
    assert AtMost(2, 3).holds([2, 2])
    assert not AtMost(2, 3).holds([2, 2.1])
    assert AtMost(2, 3).holds([1] * 98 + [3] * 2)
    assert not AtMost(2, 3).holds([1] * 98 + [4] * 2)
    assert not OnAverage(0, "pages").holds([0, 1])
    assert not Share(0.98).holds([True] * 97 + [False] * 3)
    assert Between(300, 2400).holds([1, 0, 0])
    assert not Between(300, 300).holds([1])

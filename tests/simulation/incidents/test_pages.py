"""Faults with little evidence page all the same. Chance decides in each play, so most of several must."""

import pytest

from tests.simulation.incidents.play import play
from tests.simulation.incidents.script import Script

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    "script",
    [
        Script("send", "slow", "all", "growing", 3, "fixed", "in place"),
        Script("session", "cut", "all", "age limit", 3, "fixed", "in place"),
        # This fault lasts for four minutes.
        Script("history", "refused", "one", "alone", 12, "fixed", "in place", agent="stalls"),
    ],
    ids=["a slowdown in the first minute", "an age limit", "reads on one of twelve nodes"],
)
def test_a_fault_with_little_evidence_pages(script):
    assert sum(bool(play(script, seed).messages) for seed in range(3)) >= 2

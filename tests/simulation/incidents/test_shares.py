"""Generated incidents whose share is hard to count."""

import pytest

from tests.simulation.incidents.oracle import findings
from tests.simulation.incidents.play import play
from tests.simulation.incidents.script import Script

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("activity", "how", "course", "seed"),
    [
        ("login", "refused", "growing", 10),
        ("send", "timed out", "alone", 10),
        ("receive", "late", "alone", 10),
        ("connect", "timed out", "alone", 12),  # with 11, chance sends 10 of 17 attempts to the node
    ],
)
def test_a_fault_of_one_node_has_its_share_and_its_place(activity, how, course, seed):
    script = Script(activity, how, "one", course, 3, "fixed", "in place")
    assert list(findings(play(script, seed))) == []


@pytest.mark.parametrize(
    ("script", "seed"),
    [
        (Script("receive", "late", "new", "beside", 3, "fixed", "removal"), 691212),
        (Script("connect", "refused", "one", "beside", 3, "new", "removal"), 691195),
    ],
)
def test_the_removal_of_one_faulty_node_raises_the_share_of_the_other_without_a_page(script, seed):
    assert list(findings(play(script, seed))) == []


def test_the_page_for_a_total_lateness_counts_the_messages_that_are_only_overdue():
    script = Script("receive", "late", "one", "growing", 3, "new", "in place")
    assert list(findings(play(script, seed=691180))) == []

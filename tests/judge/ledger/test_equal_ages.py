"""Ends of sessions at one age are no accidents, unless restarts explain them."""

import pytest

from canary.events import Attached, Canary, CanaryName, Detached, Trial
from canary.judge.ledger.sessions import Sessions

NAMES = [CanaryName(name) for name in "abc"]


def persistent_at(ends_at: dict[str, list[int]]) -> list[float]:
    """All connect at 0 s, and again right after each end. Return the times of the persistent failures."""
    canaries = [Canary(name, "us", "s", f"http://{name}", sends=False, node=name) for name in NAMES]
    sessions, trials = Sessions(canaries, period_s=1.0, down_s=10.0), list[Trial]()
    for at in range(max(map(max, ends_at.values())) + 2):
        trials += sessions.advance(at)
        for name in NAMES:
            if has_ended := at in ends_at.get(name, ()):
                sessions.observe(Detached(name, at, "cut"))
            if has_ended or not at:
                sessions.observe(Attached(name, at, name, "v1", "c"))
    return sorted({trial.at - 1 for trial in trials if trial.is_persistent})


def test_the_third_time_that_most_sessions_end_at_one_age_is_persistent():
    assert persistent_at({name: [30, 60, 90, 120] for name in NAMES}) == [90, 120]


def test_a_session_that_is_older_than_the_limit_hides_nothing():
    assert persistent_at({"a": [5, 35, 65], "b": [15, 45, 75]}) == [65, 75]


@pytest.mark.parametrize(
    "ends_at",
    [
        {"a": [30, 60, 90, 120]},
        {"a": [30, 60], "b": [30, 60], "c": [30, 60]},
        {"a": [30, 70, 90, 140], "b": [30, 70, 90, 140]},
        {"a": [10, 40, 70, 100], "b": [10, 40, 70, 100], "c": [10]},
        {"a": [10, 310, 610, 910], "b": [30, 330, 630, 930], "c": [50, 350, 650, 950]},
    ],
    ids=["one node restarts", "two restarts of all", "other ages", "a new session lasts", "regular rollouts"],
)
def test_other_ends_are_accidents(ends_at):
    assert persistent_at(ends_at) == []

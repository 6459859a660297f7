"""Which sessions are the witnesses of a failure, and when they are lost."""

from collections.abc import Callable
from itertools import product
from math import inf

import pytest

from canary.events import UNKNOWN, Attached, Canary, Detached, End, Labels, Route
from canary.judge.incident.course.sightings import RouteResults, Sightings
from canary.judge.record.trial_record import TrialRecord
from canary.judge.timeline import Timeline

END = End("eu", UNKNOWN, UNKNOWN)


class Rig:
    """Three canaries. `fails` gets a sender and a receiver, and applies to the first three rounds."""

    def __init__(self, fails: Callable[[str, str], bool]) -> None:
        self.sessions = Timeline([Canary(name, "eu", "s", "http://s", True) for name in "abc"], 10.0, 0.0)
        self.sightings, self.now = Sightings(self.sessions, ends_sessions=False), 0.0
        self.routes = RouteResults(self.sessions)
        for name in "abc":
            self.sessions.observe(Attached(name, 0.0, UNKNOWN, UNKNOWN, ""))
        self.play(fails)

    def play(self, fails: Callable[[str, str], bool] = lambda *_: False) -> None:
        for _ in range(3):
            self.now += 1
            for ends in product("abc", repeat=2):
                trial = TrialRecord(None, Route(*ends), self.now, Labels("s", END, END), None)
                self.routes.note(trial, fails(*ends), clean_needed=2)
                if fails(*ends):
                    self.sightings.note_failure(trial)
                else:
                    self.sightings.note_success(trial, clean_needed=2)
            self.sightings.narrow_witnesses(self.routes.working())


def a_is_deaf(sender: str, receiver: str) -> bool:
    return receiver == "a"


@pytest.mark.parametrize(
    ("fails", "witnesses", "is_everywhere"),
    [
        pytest.param(a_is_deaf, "a", False, id="deaf"),
        pytest.param(lambda *ends: ends.count("a") == 1, "abc", False, id="cut off"),
        pytest.param(lambda *_: True, "abc", True, id="all"),
    ],
)
def test_the_witnesses_of_a_failure(fails, witnesses, is_everywhere):
    rig = Rig(fails)
    assert (rig.sightings.open_witnesses(), rig.routes.check_everywhere()) == (set(witnesses), is_everywhere)


def test_a_witness_that_works_again_is_kept_for_a_while_and_may_end():
    rig = Rig(a_is_deaf)
    rig.play()
    assert (rig.sightings.recent_witnesses(100.0), rig.sightings.recent_witnesses(200.0)) == ({"a"}, set())
    rig.sessions.observe(Detached("a", rig.now, "closed"))
    assert rig.sightings.take_lost(-inf) == []


def test_the_successes_of_a_new_session_do_not_count_for_the_witness():
    rig = Rig(a_is_deaf)
    rig.sessions.observe(Attached("a", rig.now + 0.5, UNKNOWN, UNKNOWN, ""))
    rig.play()
    assert len(rig.sightings.take_lost(-inf)) == 3


def test_a_route_that_is_no_longer_tested_is_lost():
    rig = Rig(a_is_deaf)
    assert [len(rig.sightings.take_lost(at)) for at in (rig.now, rig.now + 1)] == [0, 3]

"""The surprise of one round: what arrived, what is missing, and what is still silent."""

import pytest

from canary.config import Detection
from canary.events import Live
from canary.judge.detector.latencies import Latencies
from canary.judge.detector.rounds import SETTLED, LearnedRoute, Round, SilenceCutoff
from canary.judge.detector.silences import Silences

TOLERATED = Detection().tolerated_loss
PAIR = (0, 1)


def learned(place: int = 0) -> LearnedRoute:
    """Return a route whose heartbeats take 50 ms."""
    silences = Silences(prior=None)
    for _ in range(1000):
        silences.learn(0.05)
    return LearnedRoute(place, silences, Latencies(0.5))


def round_of(*states: Live | None, closed: bool = True) -> Round:
    """Return a round with one heartbeat in each of these states, due at 0 s, 1 s and so on; None is not sent
    yet.
    """
    made = Round(0, 0, [learned(place) for place in range(len(states))], TOLERATED, closed)
    made.live, made.due_at = [*states], [float(place) for place in range(len(states))]
    return made


def test_a_round_in_which_all_arrived_has_no_surprise() -> None:
    assert round_of(Live.ARRIVED, Live.ARRIVED).surprise(PAIR, SETTLED) == 0


def test_a_miss_is_as_surprising_as_it_is_rare_in_a_group_of_this_size() -> None:
    assert round_of(Live.MISSED).surprise((0,), SETTLED) == pytest.approx(1 / TOLERATED)
    assert round_of(Live.MISSED, Live.ARRIVED).surprise(PAIR, SETTLED) == pytest.approx(1 / (2 * TOLERATED))
    assert round_of(Live.MISSED, Live.EXCUSED).surprise(PAIR, SETTLED) == pytest.approx(1 / TOLERATED)


def test_a_round_in_which_all_were_excused_does_not_count() -> None:
    assert round_of(Live.EXCUSED, Live.EXCUSED).surprise(PAIR, SETTLED) is None


def test_an_open_round_proves_nothing_until_its_last_heartbeat_is_sent() -> None:
    assert round_of(Live.MISSED, None, closed=False).surprise(PAIR, SETTLED) == 1
    assert round_of(Live.MISSED, None, closed=True).surprise(PAIR, SETTLED) == pytest.approx(1 / TOLERATED)


def test_silence_becomes_more_surprising_with_its_age_but_never_as_much_as_a_miss() -> None:
    silent = round_of(Live.EXPECTED)
    surprises = [silent.surprise((0,), SilenceCutoff(age_s)) for age_s in (0.0, 0.2, 1.0, 3.0)]
    assert surprises[0] == 1
    assert surprises == sorted(surprises)
    assert 100 < surprises[-1] < 1 / TOLERATED


def test_silence_counts_towards_a_page_only_when_it_is_overdue() -> None:
    cutoff = SilenceCutoff(3.0, overdue_only=True)
    assert round_of(Live.EXPECTED).surprise((0,), cutoff) == 1
    assert round_of(Live.OVERDUE).surprise((0,), cutoff) > 100


def test_missing_heartbeats_are_dated_by_the_first_of_them() -> None:
    assert round_of(Live.ARRIVED, Live.MISSED, Live.OVERDUE).missing((0, 1, 2)) == (1.0, 2)


@pytest.mark.parametrize(
    ("due_at", "at", "behind"),
    [(9.0, 10.1, True), (9.0, 10.4, False), (10.1, 10.2, False)],
    ids=["right after the late one", "later by itself", "sent after the late one"],
)
def test_a_heartbeat_that_the_same_pause_held_up_is_not_late_again(
    due_at: float, at: float, behind: bool
) -> None:
    route = learned()
    route.late_at = 10.0
    assert route.is_behind_a_late_one(due_at, at) is behind

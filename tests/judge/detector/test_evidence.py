"""Scores that apply good rounds in bulk equal scores that are updated round by round."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from canary.judge.detector.evidence import CEILING, HEALTHY, START, Miss, RoundCounter, Stream, bet, mean

ROUNDS = st.lists(st.sampled_from([0.0, 0.0, 0.0, 2.0, 1000.0, 1e5]), max_size=60)


def stepped(surprises: list[float]) -> list[float]:
    scores = list(START)
    for surprise in surprises:
        scores = [min(score, CEILING) for score in bet((*scores,), surprise)]  # type: ignore[arg-type]
    return scores


def in_bulk(surprises: list[float], *, counted: bool = False) -> Stream:
    rounds = RoundCounter()
    stream = Stream(rounds, since=0)
    for number, surprise in enumerate(surprises):
        if not surprise:
            rounds.number += 1
        else:
            rounds.number += counted
            stream.bad(surprise, due_at=float(number), counted=counted)
    return stream


@given(ROUNDS, st.booleans())
def test_good_rounds_applied_in_bulk_give_the_same_scores_as_one_by_one(
    surprises: list[float], counted: bool
) -> None:
    assert in_bulk(surprises, counted=counted).scores() == pytest.approx(stepped(surprises), rel=1e-6)


@given(ROUNDS, ROUNDS)
def test_reading_scores_with_open_rounds_leaves_the_stream_unchanged(
    settled: list[float], opened: list[float]
) -> None:
    stream = in_bulk(settled)
    before = stream.scores()
    assert stream.scores(opened)[0] >= START[0] * (1 - 1e-9)
    assert stream.scores() == before


def test_a_healthy_stream_returns_to_the_steady_state() -> None:
    assert bet(START, 0.0) == pytest.approx(START)
    assert mean(START) == HEALTHY
    stream = in_bulk([1e5, 1e5, *[0.0] * 5000])
    assert stream.calm
    assert not in_bulk([1e5, *[0.0] * 100]).calm


def test_a_good_round_outside_the_shared_counter_counts_for_one_stream_only() -> None:
    rounds = RoundCounter()
    here, there = Stream(rounds, since=0), Stream(rounds, since=0)
    for stream in (here, there):
        stream.bad(1000.0, 0.0)
    here.good()
    assert here.scores() == pytest.approx(stepped([1000.0, 0.0]))
    assert there.scores() == pytest.approx(stepped([1000.0]))


def test_a_bad_round_replaces_its_good_one_unless_that_was_applied_already() -> None:
    rounds = RoundCounter(7)
    stream = Stream(rounds, since=7)
    rounds.number += 1
    assert stream.scores() == START  # reading the scores applies the good round
    stream.bad(1000.0, 0.0, counted=True)
    assert stream.scores() == pytest.approx(stepped([1000.0]))


def test_the_onset_is_the_first_miss_of_the_present_loss() -> None:
    stream = in_bulk([1000.0, *[0.0] * 50, 1000.0, 1000.0, 0.0, 1000.0])
    assert stream.onset() == (51.0, 0.75)
    assert stream.onset([Miss(1, 60.0, 1, 1000.0)]) == (51.0, 0.8)
    assert in_bulk([0.0]).onset() == (float("inf"), 0.0)


def test_no_score_exceeds_the_ceiling() -> None:
    assert max(in_bulk([1e5] * 50).scores()) == CEILING

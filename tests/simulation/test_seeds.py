"""Runs a few seeds of the simulation (`make sim` runs many), and tests that its checks detect wrong
results.
"""

import os
import subprocess
import sys
from dataclasses import replace
from functools import cache
from pathlib import Path

import pytest
from msgspec import structs

from canary.events import IncidentChanged, Live, Outcome, Received, Sent, Settled, Verdict
from tests.simulation.judgement import (
    bounded,
    failures,
    flagged,
    judged,
    paged_with_cause,
    possible,
    sent_once,
    settled_once,
)
from tests.simulation.play import Life, Run, draw, simulate

ROOT = Path(__file__).parent.parent.parent


@cache
def short(seed: int) -> Run:
    return simulate(replace(draw(seed), hours=0.5, gap_rounds=5.0))


@pytest.mark.parametrize("seed", [1, 2])
def test_a_simulated_run_passes_all_checks(seed: int):
    run = short(seed)
    assert failures(run) == [], run.options


def digest(seed: int, hash_seed: str) -> str:
    """Return the digest of a run in a new process, where neither earlier runs nor the hash seed of Python can
    affect it.
    """
    words = f"from tests.simulation.test_seeds import short; print(short({seed}).digest())"
    done = subprocess.run(
        [sys.executable, "-c", words],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=True,
    )
    return done.stdout.strip()


@pytest.mark.slow
def test_a_seed_gives_the_same_history_in_every_process():
    here = short(1).digest()
    assert digest(1, "1") == here
    assert short(2).digest() != here


# --- the checks detect wrong results ------------------------------------------------------------------------


@pytest.fixture(scope="module")
def played() -> Run:
    options = replace(draw(3), hours=0.75, period_s=30.0, unit_s=30.0, shards=1, regions=1, outsiders=False)
    return simulate(replace(options, kinds=frozenset({"local fan-out"}), gap_rounds=5.0, crowd=0.0))


@pytest.fixture
def disrupted(played: Run) -> Run:
    """Return a run with pages and several kinds of verdicts, for the tests to falsify."""
    lives = [Life(life.from_at, list(life.events)) for life in played.lives]
    return replace(played, lives=lives, disruptions=list(played.disruptions))


def swap(run: Run, kind: type, change) -> None:
    """Replace the first event of a kind for which `change` returns another event."""
    for life in run.lives:
        for place, (at, event) in enumerate(life.events):
            if isinstance(event, kind) and (other := change(event)) is not event:
                life.events[place] = at, other
                return
    raise AssertionError(f"no {kind.__name__} to change")


@pytest.mark.slow
def test_a_wrong_verdict_is_detected(disrupted: Run):
    def wrong(event: Settled) -> Settled:
        return (
            structs.replace(event, verdict=Verdict.UNDELIVERED)
            if event.verdict is Verdict.DELIVERED
            else event
        )

    swap(disrupted, Settled, wrong)
    assert list(judged(disrupted))
    assert list(possible(disrupted))
    assert list(settled_once(disrupted))  # the record of the heartbeat contradicts it too


def test_a_wrong_outcome_is_detected(disrupted: Run):
    swap(
        disrupted,
        Outcome,
        lambda event: structs.replace(event, live=Live.MISSED) if event.live is Live.ARRIVED else event,
    )
    assert list(judged(disrupted))


def test_a_missing_receipt_is_detected(disrupted: Run):
    swap(disrupted, Received, lambda event: structs.replace(event, receiver=event.receiver + "x"))
    assert list(possible(disrupted))


def test_a_heartbeat_sent_twice_is_detected(disrupted: Run):
    swap(
        disrupted,
        Sent,
        lambda event: event if event.heartbeat.seq else structs.replace(event, heartbeat=second(event)),
    )
    assert list(sent_once(disrupted))


def second(event: Sent):
    return structs.replace(event.heartbeat, id=event.heartbeat.id.replace(".0", ".1"))


def test_a_page_without_a_fault_and_a_fault_without_a_page_are_detected(disrupted: Run):
    assert disrupted.pages()
    for life in disrupted.lives:
        kept = [told for told in life.events if not isinstance(told[1], IncidentChanged)]
        life.events[:] = kept
    assert list(flagged(disrupted))
    disrupted.disruptions.clear()
    assert list(paged_with_cause(disrupted))


def test_a_judge_that_keeps_too_many_records_is_detected(disrupted: Run):
    assert list(bounded(disrupted)) == []
    assert list(bounded(disrupted, held_max=1000))

"""Tests gated rollouts on the real cluster: a faulty build is rolled back on its first node, a good one
reaches every node.
"""

import json
from pathlib import Path

import pytest

from canary.rehearsal.truth import read_truth
from tests.e2e.rehearsing import REHEARSAL_WITHIN_S, play
from tests.support.proving import ROOT, canary

pytestmark = [pytest.mark.e2e, pytest.mark.quiet]

GATED_NET, GOOD_NET = 80, 82


def lives(kept: Path, build: str) -> dict[str, list[tuple[str, float]]]:
    """Return the states and times of each node that ran this build, by the cluster's own log."""
    found: dict[str, list[tuple[str, float]]] = {}
    for event in read_truth(kept / "deliveries", 5.0).nodes:
        if event.build == build:
            found.setdefault(event.node, []).append((event.what, event.wall))
    return found


def test_a_gate_rolls_the_faulty_build_back_on_its_first_node_within_fifteen_seconds(tmp_path):
    played = play(tmp_path, "2020-12-09-gated", GATED_NET)
    assert played.score["failures"] == []
    assert played.done.code == 0
    assert played.score["exposed"] == ["us-east-1"]
    ((_, life),) = lives(played.kept, "local-fanout").items()
    times = dict(life)
    print(f"exposed for {times['drain'] - times['ready']:.1f} s")
    assert times["drain"] - times["ready"] < 15
    assert "gate after us-east-1: ROLL BACK" in played.done.stdout


@pytest.mark.long
def test_a_gate_that_cannot_run_ends_the_rehearsal_with_its_error(tmp_path):
    scenario, score = tmp_path / "mistyped.toml", tmp_path / "score.json"
    scenario.write_text((ROOT / "scenarios/2020-12-09-gated.toml").read_text().replace("--timeout", "--time"))
    done = canary("rehearse", scenario, "--net", GATED_NET, "--json", score, within_s=REHEARSAL_WITHIN_S)
    assert done.code == 2, done
    assert "No such option" in json.loads(score.read_text())["error"]


@pytest.mark.long
def test_a_gate_promotes_a_good_build_on_every_node_within_a_minute_each(tmp_path):
    played = play(tmp_path, "2020-12-09-gated-good-build", GOOD_NET)
    assert played.score["failures"] == []
    assert played.score["exposed"] == ["us-east-1", "us-east-2", "us-east-3"]
    print(f"promoted after {played.score['promoted_s']} s")
    assert max(played.score["promoted_s"]) < 60
    assert played.done.stdout.count(": PROMOTE: ") == 3

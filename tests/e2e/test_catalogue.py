"""Plays the whole fault catalogue on real clusters.

Every fault must be reported in time, with the expected kind and scope. The environment variable
CANARY_CATALOGUE sets how often each fault is played: 1 by default, 3 before a release.
With `short`, only one fault of each kind is played.
"""

import json
import os
import time
import tomllib
import uuid
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from canary.cli.actions.rehearse import load_catalogue
from canary.journal import follow
from canary.outputs.traces.resend import named_spans
from canary.rehearsal.play_catalogue import journal_path
from tests.e2e.surfaces import Play
from tests.support.proving import ROOT, Done, Json, canary, check_said, wait_until
from tests.support.terminal import processes_with, terminal

pytestmark = pytest.mark.catalogue

NET, TERMINAL_NET = 110, 130
IS_SHORT = os.environ.get("CANARY_CATALOGUE") == "short"
TIMES = 1 if IS_SHORT else int(os.environ.get("CANARY_CATALOGUE", "1"))
PLAYED_WITHIN_S = 600.0
"""Limit for playing the catalogue once, on two cores."""


def kinds_by_fault() -> dict[str, str]:
    """Return the faults to play, each with the kind that must be reported."""
    written = tomllib.loads((ROOT / "scenarios" / "catalogue" / "faults.toml").read_text())["fault"]
    kinds: dict[str, str] = {}
    for name, fault in written.items():
        kind = fault.get("kind", "nothing")
        if not IS_SHORT or kind not in kinds.values():
            kinds[name] = kind
    return kinds


@pytest.fixture(scope="module")
def place(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("catalogue")


@pytest.fixture(scope="module")
def played(place: Path) -> tuple[Done, Json]:
    words = ["--repeat", TIMES, "--net", NET, "--json", place / "score.json", "--keep", place / "kept"]
    faults = [f"--only={name}" for name in kinds_by_fault()] if IS_SHORT else ["--all"]
    done = canary("rehearse", *faults, *words, within_s=2 * TIMES * PLAYED_WITHIN_S)
    print(done.stdout)
    assert (place / "score.json").exists(), done.stdout + done.stderr
    return done, json.loads((place / "score.json").read_text())


def test_every_fault_of_the_catalogue_is_reported_as_expected(played):
    done, score = played
    assert score["failures"] == []
    assert score["ok"]
    assert done.code == 0


def test_each_fault_of_the_file_is_played_and_reported_with_its_expected_kind(played):
    _, score = played
    due = dict.fromkeys(kinds_by_fault().items(), TIMES)
    assert Counter((play["fault"], play["said"]) for play in score["plays"]) == due


def test_the_confusion_matrix_is_empty_outside_its_diagonal(played):
    _, score = played
    for row, cells in score["matrix"].items():
        assert set(cells) == {"nothing" if row == "healthy" else row}


def test_no_page_is_sent_while_no_fault_is_active(played):
    _, score = played
    assert score["false_pages"] == 0
    assert score["healthy_s"] > 4 * len(score["plays"])
    assert sum(play["heartbeats"] for play in score["plays"]) > 50 * len(score["plays"])


def kept_plays(place: Path, score: Json) -> Iterator[Play]:
    faults = {fault.name: fault for fault in load_catalogue(()).faults}
    for number, play in enumerate(score["plays"]):
        yield Play(faults[play["fault"]], journal_path(place / "kept", number, play["fault"]).parent)


def test_no_surface_shows_a_shard_with_a_fault_as_healthy(played, place):
    table = [(play.fault.name, play.healthy_on()) for play in kept_plays(place, played[1]) if play.fault.kind]
    assert [(fault, surfaces) for fault, surfaces in table if surfaces] == []


def test_each_page_names_a_trace_with_an_error(played, place):
    without = []
    for path in place.glob("kept/*/journal.sqlite"):
        with follow(path) as journal:
            for page in journal.incident_changes(journal.newest_transition(), first=True):
                spans = [
                    span for name in page.event.incident.examples[:1] for span in named_spans(journal, name)
                ]
                without += [path.parent.name] if all(span.status.is_ok for span in spans) else []
    assert without == []


def test_the_availability_is_within_two_points_of_that_in_the_log_of_the_cluster(played, place):
    logs = [*place.glob("kept/cluster-*/deliveries")]
    table = [
        (play.fault.name, play.true_availability(logs), *play.availabilities())
        for play in kept_plays(place, played[1])
    ]
    for fault, true, live, reported in table:
        print(f"{fault:28} log {true:7.2%}  live {live:7.2%}  report {reported:7.2%}")
    assert [fault for fault, true, *found in table if found != pytest.approx([true, true], abs=0.02)] == []


def test_the_catalogue_takes_less_than_ten_minutes(played):
    _, score = played
    assert score["took_s"] <= TIMES * PLAYED_WITHIN_S


def test_the_catalogue_shows_its_progress_on_a_terminal_and_ctrl_c_stops_every_process(tmp_path):
    mark, kept = uuid.uuid4().hex, tmp_path / "kept"
    words = ["rehearse", "--only", "deaf", "--only", "twice", "--net", TERMINAL_NET, "--keep", kept]
    with terminal(*words, CANARY_TEST_MARK=mark) as shown:
        wait_until(lambda: "fault active" in shown.text, within_s=60)
        assert (
            len(processes_with(mark)) > 12
        )  # two clusters of three nodes and three nats-servers, and the fleets
        shown.press_ctrl_c()
        assert shown.wait_ended(within_s=30) == 130
    check_said(shown.text)
    for word in ("0 of 2 played", "deaf", "twice", "attaching", "healthy"):
        assert word in shown.text
    left_by = time.monotonic() + 5
    while processes_with(mark) and time.monotonic() < left_by:
        time.sleep(0.05)
    assert processes_with(mark) == []
    assert not list(kept.glob("cluster-*/cluster"))

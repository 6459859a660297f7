"""Runs whole rehearsals with `canary rehearse`, and compares their results with the cluster's own log.

The environment variable CANARY_REHEARSALS sets the number of rehearsals for the medians: 1 by default, 10
before a release.
"""

import json
import os
import re
import socket
import time
import uuid
from statistics import median
from typing import Any

import pytest

from canary.outputs.log.short_lines import INDENT
from cluster.addresses import Layout
from tests.e2e.rehearsing import REHEARSAL_WITHIN_S, Played, play
from tests.support.proving import Done, Json, canary, check_said, wait_until
from tests.support.terminal import processes_with, terminal

pytestmark = [pytest.mark.e2e, pytest.mark.quiet]

NET, GOOD_NET, SINGLE_NET, TERMINAL_NET, REGIONAL_NET = 72, 74, 76, 78, 178
REHEARSALS = int(os.environ.get("CANARY_REHEARSALS", "1"))
FAULT = "sender.build=local-fanout, same_node=no"
FAILED = {"late", "undelivered", "unreplayed", "lost"}
REGIONS = ("us-east", "singapore")


# --- the incident itself ------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def rehearsals(tmp_path_factory: pytest.TempPathFactory) -> list[Played]:
    """Play the incident several times in a row, each time with another seed."""
    played = []
    for seed in range(1, REHEARSALS + 1):
        played.append(play(tmp_path_factory.mktemp("rehearsal"), "2020-12-09", NET, seed))
        print(json.dumps({"seed": seed, **played[-1].score}))
    return played


def figures(rehearsals: list[Played], name: str) -> list[Any]:
    """Return one field of the score, from every region of every rehearsal."""
    return [played.score["regions"][region][name] for played in rehearsals for region in REGIONS]


def test_every_rehearsal_passes_and_covers_every_route(rehearsals):
    for played in rehearsals:
        assert played.score["failures"] == []
        assert played.done.code == 0
        assert played.score["routes"] == played.score["routes_covered"] == 2 * 3 * 6
        assert played.score["false_pages"] == 0


def test_the_output_is_a_short_timeline_of_steps_and_alerts(rehearsals):
    for played in rehearsals:
        lines = (played.done.stdout + played.done.stderr).splitlines()
        assert sum(not line.startswith(INDENT) for line in lines) <= 40  # an alert counts once
        assert max(map(len, lines)) < 250
        marks = re.findall(r"^[\d:]+ UTC +(\w+)", played.done.stdout, re.MULTILINE)
        alerts = [mark for mark in marks if mark != "REHEARSE"]
        assert marks[0] == "REHEARSE"
        assert alerts[0] == "PAGE"
        assert set(alerts[1:]) <= {"UPDATE", "RECOVERING", "RESOLVED"}


@pytest.mark.parametrize(("figure", "within_s"), [("suspect_after_s", 4.0), ("page_after_s", 7.0)])
def test_suspect_and_page_come_in_time_after_the_first_withheld_delivery(rehearsals, figure, within_s):
    assert median(figures(rehearsals, figure)) <= within_s


def test_the_onset_is_estimated_within_a_second_and_a_half(rehearsals):
    assert median(map(abs, figures(rehearsals, "onset_error_s"))) <= 1.5


def test_every_rehearsal_reports_undelivered_with_store_and_replay_intact(rehearsals):
    assert set(figures(rehearsals, "kind")) == {"undelivered"}
    assert set(figures(rehearsals, "stored")) == {True}
    assert set(figures(rehearsals, "replayed")) == {True}


def test_the_scope_at_stage_two_is_exactly_the_fault(rehearsals):
    assert all(FAULT in scope for scope in figures(rehearsals, "scope_stage_1"))
    assert all(scope == [FAULT] for scope in figures(rehearsals, "scope_stage_2"))


def test_a_third_of_the_receivers_get_heartbeats_at_full_exposure(rehearsals):
    assert median(figures(rehearsals, "reach_full_exposure")) == pytest.approx(1 / 3, abs=0.03)


def test_exactly_the_withheld_deliveries_are_reported_as_undelivered(rehearsals):
    for played in rehearsals:
        assert played.score["withheld"] > 100
        assert played.score["missed"] == 0
        assert played.score["invented"] == 0


def test_no_verdict_contradicts_the_clusters_log(rehearsals):
    """This test reads the log by itself, so that an error in the code of the score cannot hide."""
    for played in rehearsals:
        log = played.cluster_log()
        user_of = {line["connection"]: line["user"] for line in log if line["what"] == "connect"}
        handed = {(line["message"], user_of[line["connection"]]) for line in log if line["what"] == "hand"}
        verdicts = played.verdicts()
        assert len(verdicts) > 1000
        called_failed = {key for key, verdict in verdicts.items() if verdict in FAILED}
        assert not called_failed & handed
        assert not {key for key, verdict in verdicts.items() if verdict == "delivered"} - handed
        assert not {verdict for verdict in verdicts.values() if verdict in ("lost", "unreplayed", "late")}


def test_the_incident_is_resolved_and_keeps_its_earlier_scopes(rehearsals):
    """The journal keeps the scope that was reported at stage 1."""
    for played in rehearsals:
        journal = played.kept / "journal.sqlite"
        incidents = canary("incidents", "--journal", journal, "--json").json
        assert {shard for incident in incidents for shard in incident["shards"]} == set(REGIONS)
        for incident in incidents:
            assert incident["kind"] == "undelivered"
            assert incident["resolved_wall"] is not None
            assert incident["earlier"]
            assert incident["examples"]
        in_words = canary("incidents", "--details", "--journal", journal).stdout
        assert "to clients of other nodes" in in_words
        assert "messages accepted on build local-fanout and received on another node" in in_words
        assert re.search(r"of messages did not arrive.*, from", in_words)


# --- one agent for each region ------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def regional(tmp_path_factory: pytest.TempPathFactory) -> tuple[Done, Json]:
    """Play the incident with an agent process for each region, and return the score."""
    score = tmp_path_factory.mktemp("regional") / "score.json"
    words = [
        "--agents",
        "per-region",
        "--net",
        REGIONAL_NET,
        "--json",
        score,
        "--keep",
        score.with_name("kept"),
    ]
    done = canary("rehearse", "2020-12-09", *words, within_s=REHEARSAL_WITHIN_S)
    assert score.exists(), done.stdout + done.stderr
    print(score.read_text())
    return done, json.loads(score.read_text())


def test_an_agent_for_each_region_covers_all_routes_and_reports_what_one_agent_does(regional, rehearsals):
    done, score = regional
    assert score["failures"] == []
    assert done.code == 0
    assert score["routes"] == score["routes_covered"] == 2 * 3 * 6
    assert (score["missed"], score["invented"], score["false_pages"]) == (0, 0, 0)
    assert score["pages"] == rehearsals[0].score["pages"]
    for seen in (score["regions"], *score["agents"].values()):
        for region, found in seen.items():
            single = rehearsals[0].score["regions"][region]
            assert (found["kind"], found["scope_stage_2"]) == (single["kind"], single["scope_stage_2"])


def test_people_are_alerted_as_soon_as_by_a_single_agent(regional, rehearsals):
    """The heartbeats of one rehearsal are due at other moments than those of another, so a difference of a
    period is chance.
    """
    _, score = regional
    for region in REGIONS:
        single = median(played.score["regions"][region]["page_after_s"] for played in rehearsals)
        assert score["regions"][region]["page_after_s"] <= single + 1.0


# --- rollouts that must cause no page -----------------------------------------------------------------------


def test_the_report_shows_the_rollout_and_the_routes_that_it_broke(rehearsals):
    for played in rehearsals:
        report = canary("report", "--journal", played.kept / "journal.sqlite", "--json").json
        builds = {lane["name"]: [segment["text"] for segment in lane["segments"]] for lane in report["nodes"]}
        assert len(builds) == 6
        assert {tuple(run) for run in builds.values()} == {("good-1", "local-fanout", "good-1")}
        for cell in report["cells"]:
            broken = cell["sender_build"] == "local-fanout" and cell["sender_node"] != cell["receiver_node"]
            assert cell["failed"]["missed"] == (cell["failed"]["total"] if broken else 0), cell
        undelivered = [one for one in played.verdicts().values() if one == "undelivered"]
        assert report["tried"]["kinds"] == {"undelivered": len(undelivered)}
        assert [example["failed"] for example in report["examples"]] == [True, True, True, False]


@pytest.mark.long
def test_a_rollout_of_a_good_build_causes_no_page_and_no_loss(tmp_path):
    played = play(tmp_path, "2020-12-09-good-build", GOOD_NET)
    assert played.done.code == 0
    assert played.pages() == []
    assert played.score["regions"]["us-east"]["kind"] is None
    assert set(played.score["verdicts"]) <= {"delivered", "detached"}
    assert played.score["verdicts"]["delivered"] > 500


@pytest.mark.long
def test_a_rollout_of_the_faulty_build_on_a_single_node_causes_no_page(tmp_path):
    played = play(tmp_path, "2020-12-09-one-node", SINGLE_NET)
    assert played.done.code == 0
    assert played.pages() == []
    builds = {line["build"] for line in played.cluster_log()}
    assert "local-fanout" in builds
    assert set(played.score["verdicts"]) <= {"delivered", "detached", "rejected"}
    after = [
        event for event in played.events if event["event"] == "acked" and event["build"] == "local-fanout"
    ]
    assert len(after) >= 10


# --- on a terminal ------------------------------------------------------------------------------------------


def listening(host: str, port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0


def test_the_screen_shows_the_incident_on_80_columns_and_ctrl_c_stops_every_process(tmp_path):
    mark, kept = uuid.uuid4().hex, tmp_path / "kept"
    words = ["rehearse", "2020-12-09", "--net", TERMINAL_NET, "--keep", kept]
    with terminal(*words, CANARY_TEST_MARK=mark) as shown:
        wait_until(lambda: "of messages do not arrive" in shown.text, within_s=60)
        wait_until(lambda: "Next: roll back local-fanout" in shown.text, within_s=10)
        assert len(processes_with(mark)) > 12  # six nodes, six nats-servers, the cluster and the agent
        shown.press_ctrl_c()
        assert shown.wait_ended(within_s=30) == 130
        text = shown.text
    check_said(text)
    for words in (
        "us-east-1",
        "singapore-3",
        "of messages do not arrive",
        "Where: messages sent through",
        "local-fanout",
        "PAGE",
    ):
        assert words in text
    assert max(len(line) for line in re.split(r"[\r\n]+", text)) <= 80
    left_by = time.monotonic() + 5
    while processes_with(mark) and time.monotonic() < left_by:
        time.sleep(0.05)
    assert processes_with(mark) == []
    layout = Layout(REGIONS, 3, TERMINAL_NET)
    assert [listener for listener in layout.listeners() if listening(*listener)] == []
    assert not (kept / "cluster").exists()

"""Whole incidents whose place, deploy or number of alerts is hard to get right."""

import pytest

from tests.simulation.incidents.oracle import findings
from tests.simulation.incidents.play import play
from tests.simulation.incidents.script import Script

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    "script",
    [
        Script("send", "refused", "new", "growing", 12, "new", "restart"),
        Script("history", "timed out", "one", "beside", 3, "fixed", "in place"),
        Script("connect", "refused", "new", "alone", 3, "new", "restart"),
        Script("history", "refused", "one", "growing", 3, "fixed", "in place"),
        Script("login", "refused", "all", "growing", 12, "new", "restart"),
    ],
    ids=str,
)
def test_each_fault_has_one_alert_with_its_place_and_its_deploy(script):
    aspects = ("missed", "headline", "place", "change", "duration", "harm")
    # With seed 1, chance delays the page for the reads until the second fault has begun.
    assert [one for one in findings(play(script, seed=2)) if one.aspect in aspects] == []


@pytest.mark.parametrize(
    ("script", "seed"),
    [
        (Script("history", "refused", "one", "alone", 3, "fixed", "in place"), 938733),
        (Script("history", "timed out", "one", "growing", 3, "fixed", "restart"), 938773),
        (Script("login", "timed out", "one", "alone", 12, "fixed", "restart"), 938762),
    ],
    ids=str,
)
def test_a_node_that_few_calls_reach_pages_until_its_repair(script, seed):
    assert list(findings(play(script, seed))) == []


def test_failed_reads_end_with_the_removal_of_their_node():
    played = play(Script("history", "refused", "one", "alone", 12, "new", "removal"), seed=1007)
    assert [one for one in findings(played) if one.aspect in ("duration", "early")] == []


def test_the_timeouts_of_one_of_twelve_nodes_do_not_use_up_the_budget_before_the_page():
    played = play(Script("connect", "timed out", "new", "alone", 12, "fixed", "restart"), seed=22019829)
    assert [finding for finding in findings(played) if finding.aspect == "missed"] == []


def test_a_client_that_cannot_reconnect_does_not_blame_its_last_node():
    played = play(Script("connect", "timed out", "new", "growing", 12, "new", "restart"), seed=938935)
    page = played.messages[0].briefing
    assert (page["nodes"], "closed its connections" in page["changed"]) == ([], True)
    assert [one for one in findings(played) if one.aspect == "harm"] == []


def test_the_first_page_names_the_node_before_the_statistics_could():
    played = play(Script("history", "refused", "one", "growing", 3, "fixed", "restart"), seed=43306640)
    assert "n1" in played.messages[0].briefing["where"]


@pytest.mark.parametrize(
    ("script", "seed"),
    [
        (Script("send", "slow", "one", "growing", 3, "fixed", "in place"), 5034),
        (Script("connect", "timed out", "one", "growing", 12, "new", "in place"), 5178),
    ],
    ids=str,
)
def test_the_first_node_is_no_longer_the_place_once_all_tests_fail(script, seed):
    assert [one for one in findings(play(script, seed)) if one.aspect == "place"] == []

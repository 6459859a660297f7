"""The states of several agents as one."""

import pytest
from msgspec.structs import replace

from canary.events import Change, IncidentChanged, Recovering
from canary.outputs.status.coordination import LastMessage, MessageStatus, PeerStatus, Thread
from canary.outputs.status.fleet_status import FleetAgent, fleet_status
from tests.outputs.page.states import HEALTHY, attached, status_of
from tests.outputs.page.views_rig import FAILING, peer

GONE = "Connection refused"


def cells(fleet):
    return {(row.shard, region): cell.state for row in fleet.rows for region, cell in row.cells.items()}


def test_a_fleet_is_ok_if_all_agents_are_and_each_agent_counts_once():
    again = FleetAgent("http://10.0.0.1:9464", peer("eu").status)
    fleet = fleet_status(HEALTHY, [FleetAgent("http://me:9464", HEALTHY), peer("eu"), again])
    assert (fleet.state, fleet.text) == ("ok", "All 2 agents answer, and none suspects a failure.")
    assert [(one.name, one.page) for one in fleet.agents] == [("eu", "http://eu:9464/"), ("us-east", "")]
    assert cells(fleet) == {("us-east", "eu"): "ok", ("us-east", "us-east"): "ok"}


@pytest.mark.parametrize(
    ("other", "state", "text", "cell"),
    [
        (peer("eu", problem=GONE), "unknown", "1 of 2 agents does not answer: eu.", "silent"),
        (FleetAgent("http://eu", None, GONE), "unknown", "1 of 2 agents does not answer: http://eu.", None),
        (FleetAgent("http://eu"), "unknown", "Not all agents have answered yet.", None),
        (peer("eu", state="blind", text="No network."), "blind", "Agent eu: No network.", "unknown"),
        (
            peer("eu", replace(HEALTHY, pairs=()), state="ok new", text="New."),
            "unknown",
            "Agent eu: New.",
            "unknown",
        ),
    ],
)
def test_what_is_not_measured_is_not_ok(other, state, text, cell):
    fleet = fleet_status(HEALTHY, [other])
    assert (fleet.state, fleet.text, cells(fleet).get(("us-east", "eu"))) == (state, text, cell)
    assert fleet.agents[0] == other


def test_a_region_shows_the_worst_result_of_its_agents_that_answer():
    dead, failing = peer("eu", problem=GONE, instance="b"), peer("eu", FAILING, instance="c")
    assert cells(fleet_status(HEALTHY, [dead, peer("eu")]))["us-east", "eu"] == "ok"
    assert cells(fleet_status(HEALTHY, [dead, peer("eu"), failing]))["us-east", "eu"] == "page"


def test_a_broken_shard_comes_first():
    own = replace(FAILING, shards=(replace(HEALTHY.shards[0], name="asia"), *FAILING.shards))
    assert [row.shard for row in fleet_status(own, [peer("eu")]).rows] == ["us-east", "asia"]


def test_agents_of_one_host_and_one_region_are_told_apart():
    other = FleetAgent("http://me:9465", replace(FAILING, id="other"))
    assert fleet_status(HEALTHY, [other]).state == "page"


def test_a_wrong_clock_neither_doubles_an_incident_nor_moves_its_onset():
    (incident,) = FAILING.incidents
    across = replace(incident, shards=("eu",))
    wrong = peer("eu", FAILING, wall=FAILING.wall - 9000, clock="wrong", incidents=(across.shifted(-9000),))
    (reported,) = fleet_status(FAILING, [wrong]).incidents
    assert reported.incident.onset_wall == pytest.approx(incident.onset_wall)


def test_an_agent_that_died_before_the_page_was_opened_has_its_name_and_its_shards():
    own = replace(HEALTHY, peers=(PeerStatus("http://eu", "x", "eu", ("paris",), 5.0, GONE),))
    fleet = fleet_status(own, [FleetAgent("http://eu", None, GONE)])
    assert (fleet.agents[0].name, fleet.agents[0].silent_since_wall) == ("eu", 5.0)
    assert cells(fleet)["paris", "eu"] == "silent"


def test_a_recovering_incident_is_open_for_programs_and_neither_red_nor_green_for_people():
    (incident,) = FAILING.incidents
    changed = IncidentChanged(replace(incident, recovering=Recovering(1.0, 121.0)), Change.UPDATED, "", 104.0)
    status = status_of(*attached(), changed)
    assert (status.state, status.is_recovering, status.shards[0].is_recovering) == ("page", True, True)
    assert fleet_status(status, []).state == "recovering"
    assert fleet_status(replace(status, blind_since_wall=1.0), []).state == "blind"
    assert fleet_status(status, [peer("eu", FAILING)]).state == "page"


@pytest.mark.parametrize(("id_there", "state"), [("own", "ok"), ("other", "unknown")])
def test_a_silent_address_is_this_agent_if_a_peer_reaches_it_there(id_there, state):
    other = peer("eu", peers=(PeerStatus("http://public", id_there),))
    fleet = fleet_status(replace(HEALTHY, id="own"), [other, FleetAgent("http://public", None, GONE)])
    assert fleet.state == state


def test_an_incident_has_the_id_of_its_alert_although_another_agent_has_opened_it_first():
    [first] = FAILING.incidents
    later = replace(first, id="later", opened_wall=first.opened_wall + 1)
    sent = MessageStatus("slack", "later", LastMessage(Thread("demo", "eu", "later"), 1, 0.0, 0.0))
    sender = peer("eu", replace(FAILING, incidents=(later,), messages=(sent,)))
    assert [one.incident.id for one in fleet_status(FAILING, [sender]).incidents] == ["later"]

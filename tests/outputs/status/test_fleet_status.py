"""The states of several agents as one, and how the live page shows them."""

import pytest
from msgspec.structs import replace

from canary.outputs.briefing import briefing
from canary.outputs.page.history import History
from canary.outputs.page.views import Views
from canary.outputs.status.fleet_status import FleetAgent, fleet_status
from tests.outputs.page.states import HEALTHY
from tests.outputs.page.views_rig import FAILING, links, page
from tests.outputs.report.html_pages import HOSTILE, Elements, words_of

GONE = "Connection refused"


def peer(region, status=HEALTHY, problem="", **changes):
    pairs = tuple(replace(pair, receiver_region=region) for pair in status.pairs)
    moved = replace(status, regions=(region,), pairs=pairs, **changes)
    return FleetAgent(f"http://{region}:9464", moved, problem)


def cells(fleet):
    return {(row.shard, region): cell.state for row in fleet.rows for region, cell in row.cells.items()}


@pytest.fixture
def shown(tmp_path):
    """Return a function that renders the live page of an agent with these peers."""
    journal = tmp_path / "canary.sqlite"
    return lambda own, *peers: page(Views(journal, History(journal), lambda: peers), "/", own)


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


def test_the_page_of_a_healthy_agent_begins_with_the_one_incident_of_its_peers(shown):
    public = peer("eu", FAILING, external_url="https://example.com/eu")
    text = shown(HEALTHY, public, peer("asia", FAILING), peer("africa", FAILING, GONE))
    said = words_of(text)
    assert "<title>PAGE demo</title>" in text
    assert (
        f"{briefing(FAILING.incidents[0]).headline}. 1 of 4 agents does not answer: africa. UNDELIVERED"
        in said
    )
    assert said.count("UNDELIVERED") == 1
    assert "Seen from asia ; eu" in said
    assert "asia eu africa us-east us-east text 50% PAGE 50% PAGE \N{EN DASH} NO ANSWER 100% OK" in said
    assert (
        f"NO ANSWER africa http://africa:9464 {GONE}. Its last answer, at 2023-11-14 22:15:10Z : us-east"
        in said
    )
    wanted = {"https://example.com/eu/incident?id=i1", "http://asia:9464/incident?id=i1"}
    assert wanted | {"http://africa:9464/#facts", "http://asia:9464/#shards"} <= set(links(text))


def test_an_incident_links_to_this_agent_if_it_has_a_record_of_it(shown):
    assert "runbook?kind=undelivered" in links(shown(FAILING, peer("eu", FAILING)))


def test_an_agent_without_peers_has_no_overview(shown):
    assert 'aria-label="All agents"></section>' in shown(HEALTHY)


def test_the_text_of_a_peer_stays_text(shown):
    def tags(text):
        (shard,), (incident,), script = FAILING.shards, FAILING.incidents, f"javascript:{text}"
        status = replace(
            peer(text, FAILING, text=text, untested=(text,), instance=text).status,
            shards=(replace(shard, name=text, state=text),),
            incidents=(replace(incident, id=text, shards=(text,), reason=text),),
            external_url=script,
            runbook=script,
            trace_view=script,
        )
        html = shown(HEALTHY, FleetAgent("http://a", status), FleetAgent("http://b", None, text))
        assert "javascript:" not in html
        return sorted((tag, *attributes) for tag, attributes in Elements(html).found)

    assert tags(HOSTILE) == tags("plain")

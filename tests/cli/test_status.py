"""`canary status` as a user types it; the agents are real servers of this process."""

from contextlib import contextmanager

import pytest
from msgspec.structs import replace

from canary.cli.actions.status import health_of
from canary.events import NodeCoverage, RoomPeople
from canary.http.server import HttpResponse
from canary.judge.spotcheck import Health
from canary.outputs.briefing import briefing
from canary.outputs.status.agent_status import RegionPairStatus
from canary.outputs.status.client import AgentAnswer
from canary.outputs.text import json_text
from canary.outputs.web.http_server import bind, serve_pages
from canary.outputs.web.ports import AgentPorts
from tests.cli.servers import in_thread
from tests.outputs.page.states import HEALTHY
from tests.outputs.records import incident, incident_changed, maintenance
from tests.support.proving import canary, invoke


@contextmanager
def agent(status, listener=None):
    """Serve the state of an agent in a thread, and yield its URL."""
    listener = listener or bind("127.0.0.1:0")
    pages = {"/api/status": lambda _: HttpResponse(200, "application/json", json_text(status).encode())}
    with in_thread(serve_pages, listener, pages):
        yield f"http://127.0.0.1:{listener.getsockname()[1]}"


@pytest.mark.slow
def test_agents_are_shown_in_one_table_and_a_silent_one_as_such():
    with agent(HEALTHY) as url:
        done = canary("status", url.removeprefix("http://"), "http://127.0.0.1:1")
        assert done.code == 3
        verdict, _, _, first, second, *_ = done.stdout.splitlines()
        assert verdict.startswith("UNKNOWN  127.0.0.1:1: The agent has not answered: ")
        assert "Connection refused" in verdict
        assert first.split()[:4] == [url.removeprefix("http://"), "us-east", "OK", "100%"]
        assert "NO ANSWER" in second
        assert canary("status", url).code == 0


def test_maintenance_is_shown_beside_the_state_of_its_agent():
    with agent(replace(HEALTHY, maintenance=(maintenance().window,))) as url:
        done = invoke("status", url)
        _, beside_state = done.stdout.split(HEALTHY.text)
        assert all(fact in beside_state for fact in ("us-east", "22:44:50 UTC", "new disks"))
        assert invoke("status", url, "--json").json[0]["status"]["maintenance"][0]["why"] == "new disks"


def test_one_incident_that_two_agents_report_is_shown_as_one():
    agents = [
        replace(HEALTHY, regions=(region,), state="page", incidents=(incident(name=name),))
        for region, name in (("eu", "i1"), ("us", "i2"))
    ]
    with agent(agents[0]) as one, agent(agents[1]) as other:
        shown, brief = invoke("status", one, other).stdout, briefing(incident())
    lines = [f"PAGE  {brief.headline}", *brief.lines, "Incident i1, seen by eu, us"]
    assert shown.startswith("\n  ".join(lines))
    assert shown.count(brief.headline) == 1


def test_a_healthy_agent_is_a_verdict_and_a_row_without_default_names():
    with agent(replace(HEALTHY, regions=("here",), fleet="canary")) as url:
        verdict, _, head, _ = invoke("status", url).stdout.splitlines()
    assert verdict == f"OK  {HEALTHY.text}"
    assert head.split() == ["agent", "state", "availability", "median", "p95", "routes", "up"]


def test_the_routes_of_each_agent_and_the_reach_between_regions_are_shown():
    near, far = RegionPairStatus("us", "us", "us", 1.0), RegionPairStatus("eu", "eu", "us", 0.5)
    first = replace(HEALTHY, id="a", regions=("us",), routes=18, region_pairs=(near, far))
    second = replace(first, id="b", instance="b", routes=7, region_pairs=(replace(far, reach=None),))
    with agent(first) as one, agent(second) as other:
        lines = [line.split() for line in invoke("status", one, other).stdout.splitlines()]
    assert lines[3][1:4] + lines[3][8:9] == ["us", "OK", "100%", "18"]
    assert lines[4][1:5] + lines[4][9:10] == ["us", "(b)", "OK", "100%", "7"]
    assert lines[5:] == [
        [],
        ["shard", "from", "to", "availability", "latency"],
        ["eu", "eu", "us", "50%"],
        ["eu", "eu", "us", "(b)", "-"],
        ["us", "us", "us", "100%"],
    ]


def test_a_slow_pair_of_regions_has_its_latency_beside_its_availability():
    near = HEALTHY.region_pairs[0]
    far = replace(near, receiver_region="eu", latency=replace(near.latency, p99_s=1.6))
    slow = replace(HEALTHY.cells[0], receiver_region="eu", latency_s=1.5, is_slow=True)
    with agent(replace(HEALTHY, region_pairs=(near, far), cells=(*HEALTHY.cells, slow))) as url:
        lines = invoke("status", url).stdout.splitlines()
    assert [" ".join(line.split()[2:]) for line in lines[-2:]] == ["eu 100% slow 1.5 s", "us-east 100% 4 ms"]


def test_the_configuration_names_the_agents(tmp_path):
    config = tmp_path / "regions.toml"
    with agent(replace(HEALTHY, state="page")) as url:
        config.write_text(f'[agent]\npeers = ["{url}"]\n[shards.us]\nsecret_env = "NOT_SET_HERE"\n')
        done = invoke("status", "--json", cwd=tmp_path)
        assert (done.code, done.json[0]["url"], done.json[0]["status"]["state"]) == (1, url, "page")
        config.write_text(f'[metrics]\nlisten = "{url.replace("http://127.0.0.1", "")}"\n')
        assert invoke("status", cwd=tmp_path).code == 1


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        (
            "",
            (
                "regions.toml: no agent is configured; give its URL, "
                "or set `[agent] peers` or `[metrics] listen`"
            ),
        ),
        ('[agent]\npeers = ["x"]', 'regions.toml: line 2: agent.peers: "x" is not a URL'),
    ],
)
def test_a_configuration_without_an_agent_is_one_clear_error(tmp_path, text, complaint):
    (tmp_path / "regions.toml").write_text(text)
    done = invoke("status", cwd=tmp_path)
    assert done.code == 2
    assert complaint in done.stderr


@pytest.mark.parametrize(
    ("states", "health"),
    [
        (["ok", "suspect"], Health.HEALTHY),
        (["ok", "unknown"], Health.INCONCLUSIVE),
        (["blind", None], Health.INCONCLUSIVE),
        (["page", None], Health.FAILING),
    ],
)
def test_the_exit_code_follows_the_gravest_state(states, health):
    answers = [AgentAnswer("x", state and replace(HEALTHY, state=state)) for state in states]
    assert health_of(answers) is health


def test_too_few_nodes_are_inconclusive_also_with_a_suspicion_or_their_ticket():
    failure = incident_changed().incident
    ticket = replace(failure, coverage=NodeCoverage("us-east", ("us-east-1",), 2))
    for state, incidents, health in (
        ("suspect", (), Health.INCONCLUSIVE),
        ("ticket", (ticket,), Health.INCONCLUSIVE),
        ("ticket", (ticket, failure), Health.FAILING),
    ):
        status = replace(HEALTHY, state=state, incidents=incidents, lacks_nodes=True)
        assert health_of([AgentAnswer("x", status)]) is health


@pytest.mark.parametrize(("state", "health"), [("ok", Health.HEALTHY), ("unknown", Health.INCONCLUSIVE)])
def test_with_a_ticket_about_people_the_shards_decide(state, health):
    ticket = replace(incident_changed().incident, people=RoomPeople(("general",), ("ada",), 1))
    shards = tuple(replace(shard, state=state) for shard in HEALTHY.shards)
    status = replace(HEALTHY, state="ticket", incidents=(ticket,), shards=shards)
    assert health_of([AgentAnswer("x", status)]) is health


def test_an_agent_with_a_failing_part_cannot_show_that_the_chat_is_healthy():
    suspect = replace(HEALTHY, state="suspect")
    with agent(suspect) as sound, agent(replace(suspect, failing_parts=("probes",))) as impaired:
        assert invoke("status", sound).code == Health.HEALTHY.value
        assert invoke("status", sound, impaired).code == Health.INCONCLUSIVE.value


def test_the_agent_of_the_own_file_is_asked_although_another_one_has_its_port(tmp_path):
    staging, prod, copy = (tmp_path / f"{name}.toml" for name in ("staging", "prod", "copy"))
    failing = replace(HEALTHY, config=str(prod), state="page", incidents=(incident(),))
    with agent(replace(HEALTHY, config=str(staging))) as url:
        listen = url.removeprefix("http://")
        for path, fleet in ((staging, "staging"), (prod, "prod"), (copy, "staging")):
            path.write_text(f'fleet = "{fleet}"\n[metrics]\nlisten = "{listen}"\nport_fallback = true\n')
        assert invoke("status", "--config", prod).code == 3
        with agent(failing, AgentPorts(prod).listener(listen, may_fall_back=True, say=print)):
            assert [invoke("status", "--config", path).code for path in (staging, prod, copy)] == [0, 1, 0]


def test_a_reload_keeps_the_port_although_the_configured_one_is_free_again(tmp_path):
    ports = AgentPorts(tmp_path / "regions.toml")
    with bind("127.0.0.1:0") as other:
        listen = f"127.0.0.1:{other.getsockname()[1]}"
        with ports.listener(listen, may_fall_back=True, say=print) as first:
            address = first.getsockname()
    with ports.listener(listen, may_fall_back=True, say=pytest.fail) as second:
        assert second.getsockname() == address

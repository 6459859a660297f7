"""Runs one real agent for each region on a small cluster, one of them on a machine whose clock is wrong.

A test in `test_rehearsal.py` plays the incident of 9 December 2020 with an agent for each region.
"""

import re
import sys
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack
from pathlib import Path

import jwt
import pytest

from canary.rehearsal.truth import read_truth
from tests.outputs.receiver import Receiver
from tests.support.proving import CANARY, Cluster, Running, canary_running, cluster_running, wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.quiet]

NET = 170
FAULTY_AGENT = Path(__file__).with_name("faulty_agent.py")
REGIONS = ("us-east", "singapore")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    place = tmp_path_factory.mktemp("agents") / "cluster"
    with cluster_running(place, NET, "--regions", ",".join(REGIONS), "--nodes", 3) as cluster:
        yield cluster


@pytest.mark.parametrize("wrong_s", [3, -3])
def test_a_machine_whose_clock_is_wrong_is_named_and_causes_no_page(cluster, tmp_path, wrong_s):
    config = cluster.config("[agent]", 'void_alarm = "3s"')
    orders = tmp_path / "orders"
    orders.write_text(f"clock {wrong_s}\n")
    programs = {"us-east": [CANARY], "singapore": [sys.executable, FAULTY_AGENT, orders]}
    with ExitStack() as stack:
        agents = [
            stack.enter_context(agent_running(region, config, tmp_path, program))
            for region, program in programs.items()
        ]
        right, wrong = agents
        named = wrong.wait_event("clock")
        assert re.fullmatch(
            (
                rf"the clock of this machine is about [234] s {'ahead of' if wrong_s > 0 else 'behind'} the "
                r"clocks of 6 chat servers"
            ),
            named["reason"],
        )
        for agent in agents:  # heartbeats of the other agent that were sent after that are judged
            wait_until(lambda agent=agent: remote_since(agent, named["wall"] + 5) >= 50)
        verdicts = {event["verdict"] for agent in agents for event in agent.events("settled")}
        assert verdicts <= {"delivered", "detached", "void"}
        assert [agent.events("alarm") for agent in agents] == [[], []]
        assert right.events("clock") == right.events("blind") == wrong.events("blind") == []


def test_agents_without_the_secret_judge_each_others_messages(cluster, tmp_path):
    """A program has a token for each user.

    The first agent creates the channels of both shards, also that of the other region.
    """
    tokens = tmp_path / "tokens"
    tokens.mkdir()
    names = [
        f"{far}-{what}-{node}"
        for far in REGIONS
        for what in ("at", "outside")
        for home in REGIONS
        for node in cluster.nodes(home)
    ]
    for name in names:
        (tokens / name).write_text(jwt.encode({"user_id": name}, jwt.Key.from_secret(cluster.secret)))
    config = cluster.config()
    issued = f'token_command = ["cat", "{tokens}/{{user}}"]'
    config.write_text(re.sub("secret_file = .*", f'{issued}\nchannel = "canary:issued"', config.read_text()))
    with ExitStack() as stack:
        agents = []
        for region in reversed(REGIONS):
            agents.append(stack.enter_context(agent_running(region, config, tmp_path)))
            agents[-1].wait_event("attached")
        for agent in agents:
            wait_until(lambda agent=agent: remote_since(agent, 0.0) >= 10)
        routes = {
            (one["route"]["sender"], one["route"]["receiver"])
            for agent in agents
            for one in agent.events("settled")
        }
        assert len(routes) == 36
        assert [agent.events("alarm") for agent in agents] == [[], []]


def test_the_other_region_pages_within_ten_seconds_while_the_home_agent_is_dead(cluster, tmp_path):
    """The incident of 9 December 2020 begins after the agent in us-east was killed."""
    with Receiver() as pager, ExitStack() as stack:
        listen = {region: f"127.{NET}.99.{number}:9464" for number, region in enumerate(REGIONS, 1)}
        config = cluster.config(
            'heartbeat.period = "2s"',  # six senders at 1 s would exceed a limit of Stream
            f"agent.peers = {[f'http://{address}' for address in listen.values()]}",
            f'alerts.pager = {{ kind = "alertmanager", url = "{pager.url}" }}',
        )
        config.write_text(config.read_text().replace("api_key", 'send_from = "all"\napi_key'))
        home, other = (
            stack.enter_context(agent_running(region, config, tmp_path, options=("--listen", address)))
            for region, address in listen.items()
        )
        wait_until(lambda: remote_since(other, 0.0) >= 12)
        home.kill()
        stack.callback(cluster.order, "rollback", "--pause", "0s")
        cluster.order("deploy", "--build", "local-fanout", "--region", "us-east", "--pause", "0s")
        incident = other.wait_event("incident")["incident"]
        pager.wait(lambda one: any(request.method == "POST" for request in one.requests))
    paged_wall = next(request.wall for request in pager.requests if request.method == "POST")
    took_s = paged_wall - min(read_truth(cluster.log, 5.0).withheld_walls(["us-east"]))
    print(f"paged {took_s:.1f} s after the first withheld delivery")
    assert (incident["kind"], incident["shards"]) == ("undelivered", ["us-east"])
    assert 0 < took_s < 10


def agent_running(
    region: str, config: Path, place: Path, program: Sequence[object] = (CANARY,), options: Sequence[str] = ()
) -> AbstractContextManager[Running]:
    """Run the agent of one region during the block. Its output and its journal go to `place`."""
    words = ["run", "--json", "--region", region, "--config", config, "--journal", place / f"{region}.sqlite"]
    return canary_running(*words, *options, out=place / f"{region}.jsonl", program=program)


def remote_since(agent: Running, wall: float) -> int:
    """Return how many heartbeats of other agents were delivered everywhere, by results that are newer than
    this Unix time.
    """
    found = [event for event in agent.events("closed") if event["remote"] and event["wall"] > wall]
    return sum({one["verdict"] for one in event["settled"]} == {"delivered"} for event in found)

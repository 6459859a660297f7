"""Probes on a real cluster: `canary check` names each broken function and its node, and an agent pages for
one and cleans up.
"""

import json
import re
import time
from collections.abc import Iterator
from datetime import datetime
from itertools import chain
from pathlib import Path

import httpx
import jwt
import pytest

from canary.drivers.stream.probes import SUPPORT
from canary.functions import FUNCTIONS, Reach
from cluster.builds import chance
from cluster.defects import DEFECTS
from tests.support.proving import Cluster, canary, canary_running, cluster_running, wait_until

pytestmark = pytest.mark.e2e

NET = 158
LISTENER = f"127.{NET + 1}.0.200:9465"
QUICK = [name for name in SUPPORT if FUNCTIONS[name].quick]
RELEASES = [
    {
        "us-east-1": "edit-typing-history-attachment",
        "us-east-2": "read_marker-search-member_removed",
        "us-east-3": "reaction-new_channel-webhook",
    },
    {
        "us-east-1": "thread-member_added-search_all-webhook_signature",
        "us-east-2": "delete-unread_count-catch_up",
        "us-east-3": "presence-direct_message-channel_list-attachment_upload",
    },
]
"""The defects of each node."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    place = tmp_path_factory.mktemp("functions") / "cluster"
    with cluster_running(place, NET, "--regions", "us-east", "--webhook", f"http://{LISTENER}/") as cluster:
        yield cluster


def config_of(cluster: Cluster, shard_key: str, *tables: str) -> Path:
    path = cluster.config(*tables)
    path.write_text(path.read_text().replace("[shards.us-east]\n", f"[shards.us-east]\n{shard_key}\n"))
    return path


def deploy(cluster: Cluster, build: str, *nodes: str) -> None:
    cluster.order("deploy", "--build", build, "--pause", "0s", *(f"--node={node}" for node in nodes))


def function_of(defect: str) -> str:
    return next(name for name in FUNCTIONS if defect.startswith(name))


def left_by_probes(cluster: Cluster) -> list[float]:
    """Return when each message and each new channel of a probe was created that the chat still stores, as
    Unix time.
    """
    url, everywhere = cluster.nodes("us-east")["us-east-1"]["url"], {"filter_conditions": {"type": "canary"}}
    login = {
        "api_key": cluster.ready["api_key"],
        "authorization": jwt.encode({"server": True}, jwt.Key.from_secret(cluster.secret)),
    }
    search = {"payload": json.dumps({**everywhere, "query": "probe", "limit": 100})}
    found = [one["message"] for one in httpx.get(f"{url}/search", params=login | search).json()["results"]]
    channels = httpx.post(f"{url}/channels", params=login, json={**everywhere, "limit": 30}).json()[
        "channels"
    ]
    found += [one["channel"] for one in channels]
    return [datetime.fromisoformat(one["created_at"]).timestamp() for one in found if "canary_probe" in one]


def test_broken_edits_page_once_until_a_good_rolling_deploy_and_a_killed_agent_leaves_nothing(
    cluster, tmp_path
):
    config = config_of(
        cluster,
        'functions = ["edit", "new_channel"]',
        *("[detection]", 'resolve_hold = "2s"', "[probes]"),
        *(f'{name} = {{ period = "3s", deadline = "3s" }}' for name in ("edit", "new_channel")),
    )
    run = ("run", "--json", "--config", config, "--journal", tmp_path / "journal.db")
    deploy(cluster, "broken:edit")
    with canary_running(*run, out=tmp_path / "first.jsonl") as agent:
        incident = agent.wait_event("incident")["incident"]
        wait_until(lambda: left_by_probes(cluster))
        agent.kill()
    assert (incident["function"], incident["kind"]) == ("edit", "undelivered")
    assert incident["paged_wall"]
    assert all(["same_node", "no"] in chain(*rule["conjunctions"]) for rule in incident["scope"]["rules"])
    killed_wall = time.time()
    with canary_running(*run, out=tmp_path / "second.jsonl") as agent:
        agent.wait_event("probed")
        cluster.order("deploy", "--build", "good-2", "--pause", "1s")
        agent.wait_event("incident", lambda event: event["change"] == "resolved")
        left = left_by_probes(cluster)
        assert {event["incident"]["id"] for event in agent.events("incident")} == {incident["id"]}
    assert all(wall > killed_wall for wall in left)
    assert len(left) <= 3 * 3, "each prober has at most a target, and a new channel with its message"


def test_the_releases_have_every_defect_that_a_check_has_the_time_for():
    deployed = {
        defect for release in RELEASES for defects in release.values() for defect in defects.split("-")
    }
    assert deployed == DEFECTS.keys() - {"idle_session"}


@pytest.mark.parametrize("release", RELEASES, ids=["first", "second"])
def test_a_check_names_exactly_the_broken_functions_and_their_nodes(cluster, release):
    for node, defects in release.items():
        deploy(cluster, f"broken:{defects}", node)
    listener = (f'listen = "{LISTENER}"', f'url = "http://{LISTENER}"')
    broken = {function_of(defect): node for node, defects in release.items() for defect in defects.split("-")}
    # Only the broken functions get a short deadline. The others end with their success, however busy the
    # machine is.
    deadlines = (f'{name} = {{ deadline = "5s" }}' for name in broken)
    config = config_of(cluster, f"functions = {json.dumps(QUICK)}", "[probes]", *listener, *deadlines)
    done = canary("check", "--json", "--config", config, secret=cluster.secret)
    assert (done.code, done.json["delivered"]) == (1, done.json["heartbeats"]), done.stdout + done.stderr
    rows = {row["function"]: row for row in done.json["functions"]}
    assert {name: row["state"] for name, row in rows.items()} == {
        name: "failed" if name in broken else "ok" for name in QUICK
    }
    for name, node in broken.items():
        named = {other for other, state in rows[name]["nodes"].items() if state == "failed"}
        # A function that is probed from one node to the next cannot tell in one round which of the two is at
        # fault.
        is_pair = FUNCTIONS[name].users.reach is Reach.NEXT
        assert named == {node} or (is_pair and node in named and len(named) == 2), rows[name]


def test_a_check_of_24_channels_names_the_tenth_that_is_broken(cluster):
    deploy(cluster, "tenth-of-channels")
    done = canary("check", "--json", "--config", config_of(cluster, "channels = 24"))
    named = set(re.findall(r"canary:[\w-]+", done.json["diagnosis"]))
    channels = ["canary:heartbeats-check", *(f"canary:heartbeats-check-{number}" for number in range(2, 25))]
    assert (done.code, named) == (1, {cid for cid in channels if chance(cid) < 0.1}), done.stdout

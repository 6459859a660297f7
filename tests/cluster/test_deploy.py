"""Rolling deploys: the order of the steps on a simulated shard, and deploys on a running cluster."""

import asyncio
import json
import subprocess
import sys

import pytest

from cluster.deploy import GateResult, NotHealthy, roll


class MemoryShard:
    """A shard whose nodes are entries in a dict. The node `sick` never becomes healthy."""

    region = "us-east"

    def __init__(self, *, sick: str | None = None) -> None:
        self.builds = dict.fromkeys(("us-east-1", "us-east-2", "us-east-3"), "good-1")
        self.down: set[str] = set()
        self.most_down = 0
        self.sick = sick

    @property
    def nodes(self):
        return list(self.builds)

    def build_of(self, node):
        return self.builds[node]

    async def stop(self, node):
        self.down.add(node)
        self.most_down = max(self.most_down, len(self.down))
        return True

    async def start(self, node, build):
        await asyncio.sleep(0)
        if node == self.sick:
            raise NotHealthy("it ended while starting")
        self.builds[node] = build
        self.down.remove(node)


def steps_of(shard, *, interrupted_after: int | None = None, pause_s: float = 0.0, **options):
    async def go():
        interrupted, events = asyncio.Event(), []
        async for event in roll(shard, dict.fromkeys(shard.nodes, "good-2"), pause_s, interrupted, **options):
            events.append((event["event"], event.get("node")))
            if len(events) == interrupted_after:
                interrupted.set()
        return events

    return asyncio.run(go())


def test_nodes_are_drained_restarted_and_checked_one_at_a_time():
    shard = MemoryShard()
    steps = steps_of(shard)
    one = [("drain", "us-east-1"), ("restart", "us-east-1"), ("healthy", "us-east-1")]
    assert steps[:3] == one
    assert [step for step, _ in steps] == ["drain", "restart", "healthy"] * 3 + ["deployed"]
    assert shard.most_down == 1
    assert set(shard.builds.values()) == {"good-2"}


def test_a_deploy_stops_at_the_first_node_that_does_not_become_healthy():
    shard = MemoryShard(sick="us-east-2")
    assert steps_of(shard)[-1] == ("failed", "us-east-2")
    assert shard.builds["us-east-3"] == "good-1"


def test_an_interrupted_deploy_finishes_its_current_node_and_makes_no_pause():
    shard = MemoryShard()
    steps = steps_of(shard, interrupted_after=1, pause_s=3600)
    assert steps[-2:] == [("healthy", "us-east-1"), ("interrupted", None)]
    assert list(shard.builds.values()) == ["good-2", "good-1", "good-1"]


def test_skip_current_skips_nodes_that_already_run_their_build():
    shard = MemoryShard()
    shard.builds["us-east-2"] = "good-2"
    steps = steps_of(shard, skip_current=True)
    assert [node for step, node in steps if step == "drain"] == ["us-east-1", "us-east-3"]


def gate_of(exit_codes: dict[str, int | None], calls: list[tuple[str, str, str]]):
    async def gate(node, build, before, interrupted):
        calls.append((node, build, before))
        return GateResult(exit_codes.get(node, 0), "words")

    return gate


def test_the_gate_runs_after_each_healthy_node_and_before_the_next():
    calls: list[tuple[str, str, str]] = []
    steps = steps_of(MemoryShard(), gate=gate_of({}, calls))
    assert [step for step, _ in steps] == ["drain", "restart", "healthy", "gated"] * 3 + ["deployed"]
    assert calls == [(f"us-east-{number}", "good-2", "good-1") for number in (1, 2, 3)]


@pytest.mark.parametrize(
    ("code", "end"), [(1, "refused"), (3, "held"), (2, "held"), (127, "held"), (-9, "held")]
)
def test_a_gate_that_does_not_approve_stops_the_deploy_at_that_node(code, end):
    shard, calls = MemoryShard(), []
    steps = steps_of(shard, gate=gate_of({"us-east-2": code}, calls))
    assert steps[-2:] == [("gated", "us-east-2"), (end, "us-east-2")]
    assert list(shard.builds.values()) == ["good-2", "good-2", "good-1"]


def test_interrupting_the_gate_interrupts_the_deploy():
    shard = MemoryShard()
    steps = steps_of(shard, gate=gate_of({"us-east-1": None}, []), interrupted_after=3)
    assert steps[-1] == ("interrupted", None)
    assert ("gated", "us-east-1") not in steps


# On a real cluster ------------------------------------------------------------------------------------------


def builds(cluster, region):
    nodes = cluster.events("status")[0]["regions"][region]["nodes"].values()
    return [(node["build"], node["state"]) for node in nodes]


def test_a_build_can_be_deployed_to_one_node_and_rolled_back(shared):
    events = shared.request("deploy", build="good-2", regions=[], nodes=["us-east-2"], pause_s=0)
    assert [event["node"] for event in events if event["event"] == "drain"] == ["us-east-2"]
    assert [build for build, _ in builds(shared, "us-east")] == ["good-1", "good-2", "good-1"]
    events = shared.request("rollback", regions=[], pause_s=0)
    assert [event["node"] for event in events if event["event"] == "drain"] == ["us-east-2"]
    assert builds(shared, "us-east") == [("good-1", "ready")] * 3


def test_a_call_sent_just_after_the_websockets_closed_is_still_served(shared, connected, name):
    user = name("alice")
    channel = shared.make_channel(user)
    client = connected(shared, user, 1)
    words = ["--build", "good-2", "--node", "us-east-1", "--json"]
    command = [sys.executable, "-m", "cluster", "deploy", "--state", str(shared.up.state), *words]
    try:
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as deploy:
            assert client.close_code() == 1001
            assert shared.send(user, 1, channel, text="on the way").status_code == 201
            assert deploy.wait() == 0
    finally:
        shared.events("rollback", "--region", "us-east", "--pause", "0")


def test_regions_are_deployed_in_parallel_and_a_node_closes_its_websockets_and_keeps_its_messages(
    shared, connected, name
):
    user = name("alice")
    channel = shared.make_channel(user)
    message = shared.send(user, 1, channel, text="before").json()["message"]["id"]
    sockets = [connected(shared, user, node) for node in (1, 2, 3)]
    try:
        events = shared.events("deploy", "--build", "good-2", "--pause", "0.1s")
        for region in ("us-east", "singapore"):
            steps = [event["event"] for event in events if event.get("region") == region]
            assert steps == ["drain", "restart", "healthy"] * 3 + ["deployed"]
            assert builds(shared, region) == [("good-2", "ready")] * 3
        order = [event["region"] for event in events if event["event"] == "drain"]
        assert set(order[:2]) == {"us-east", "singapore"}
        assert events[-1] == {"event": "done", "ok": True}
        assert [client.close_code() for client in sockets] == [1001, 1001, 1001]
        back = connected(shared, user, 1)
        assert back.hello["connection_id"].startswith("us-east-1.good-2.")
        stale = shared.watch(sockets[0], channel, node=1)
        assert (stale.status_code, stale.json()["code"]) == (400, 46)
        state = shared.watch(back, channel, node=2).json()
        assert [found["id"] for found in state["messages"]] == [message]
    finally:
        shared.events("rollback", "--pause", "0")
    assert builds(shared, "us-east") == builds(shared, "singapore") == [("good-1", "ready")] * 3


def test_a_rollback_stops_a_deploy_in_progress_also_while_its_gate_runs(shared):
    command = [sys.executable, "-m", "cluster", "deploy", "--state", str(shared.up.state), "--json"]
    words = ["--build", "good-2", "--region", "singapore", "--gate", "sleep 60"]
    with subprocess.Popen([*command, *words], stdout=subprocess.PIPE, text=True) as deploy:
        while "healthy" not in deploy.stdout.readline():
            pass
        refused = shared.run("deploy", "--build", "good-2", "--region", "singapore")
        assert refused.returncode == 2
        assert "under way in singapore" in refused.stderr
        events = shared.events("rollback", "--region", "singapore", "--pause", "0")
        assert "interrupted" in deploy.stdout.read()
    assert deploy.returncode == 1
    assert drained(events) == ["singapore-1"]
    assert builds(shared, "singapore") == [("good-1", "ready")] * 3


def gated(shared, gate: str):
    """Deploy good-2 with a gate, and return the exit code and the printed events."""
    done = shared.run("deploy", "--build", "good-2", "--pause", "0", "--json", "--gate", gate)
    return done.returncode, [json.loads(line) for line in done.stdout.splitlines()]


def drained(events):
    return [event["node"] for event in events if event["event"] == "drain"]


def test_a_build_refused_in_the_second_region_reaches_no_further_node_and_is_rolled_back_in_both(shared):
    code, events = gated(shared, 'echo it loses messages; test "$CLUSTER_NODE" != singapore-1')
    assert (code, events[-1]["reason"]) == (1, "refused")
    nodes = [f"us-east-{number}" for number in (1, 2, 3)]
    assert drained(events) == [*nodes, "singapore-1", *nodes, "singapore-1"]
    *_, answer = [event for event in events if event["event"] == "gated"]
    assert (answer["node"], answer["build"], answer["code"]) == ("singapore-1", "good-2", 1)
    assert answer["said"] == "it loses messages"
    for region in ("us-east", "singapore"):
        assert builds(shared, region) == [("good-1", "ready")] * 3
    assert "nothing was deployed" in shared.run("rollback").stderr


def test_any_other_exit_code_of_the_gate_holds_the_deploy_until_a_rollback(shared):
    code, events = gated(
        shared, 'test "$CLUSTER_NODE $CLUSTER_BUILD $CLUSTER_BEFORE" = "us-east-1 good-2 good-1" || exit 3'
    )
    try:
        assert code == 3
        assert drained(events) == ["us-east-1", "us-east-2"]
        assert events[-2]["event"] == "held"
        assert events[-1] == {"event": "done", "ok": False, "reason": "held", "held": True}
        assert [build for build, _ in builds(shared, "us-east")] == ["good-2", "good-2", "good-1"]
    finally:
        shared.events("rollback", "--pause", "0")
    assert builds(shared, "us-east") == [("good-1", "ready")] * 3


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (
            ("deploy", "--build", "nonsense"),
            "unknown build 'nonsense'; there are good-1, good-2, local-fanout",
        ),
        (("deploy", "--build", "good-2", "--region", "mars"), "no region mars; there are us-east, singapore"),
        (("deploy", "--build", "good-2", "--node", "us-east-9"), "no node us-east-9; there are us-east-1,"),
        (("rollback",), "nothing was deployed"),
        (("fault", "wan", "--from", "mars", "--to", "us-east", "--cut"), "no link mars->us-east"),
        (("fault", "wan", "--from", "us-east", "--to", "singapore"), "--stall, --cut or --heal"),
    ],
)
def test_an_invalid_request_prints_one_line_and_exits_with_2(shared, arguments, reason):
    done = shared.run(*arguments)
    assert done.returncode == 2
    assert reason in done.stderr
    assert done.stderr.count("\n") == 1

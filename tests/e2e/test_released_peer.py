"""A real agent of the last release as the peer of this one: no page is lost, and each alert ends."""

import subprocess
import sys
from contextlib import ExitStack

import pytest

from tests.outputs.receiver import Receiver
from tests.support.proving import CANARY, ROOT, canary, canary_running, cluster_running

pytestmark = [pytest.mark.e2e, pytest.mark.long]

NET, WAIT_S = 149, 240.0
LAST_RELEASE = "a3eab0c0"
"""The commit of 0.7.0."""


@pytest.mark.parametrize("killed", ["", "old", "new"])
def test_a_released_agent_as_a_peer(tmp_path, killed):
    source = subprocess.run(
        ["git", "archive", LAST_RELEASE, "canary"], cwd=ROOT, capture_output=True, check=False
    )
    if source.returncode:
        pytest.skip(f"this checkout has no commit {LAST_RELEASE}")
    subprocess.run(["tar", "-x"], cwd=tmp_path, input=source.stdout, check=True)
    # `-m` finds the package in the current folder first.
    programs, ports = {"old": [sys.executable, "-m", "canary"], "new": [CANARY]}, (9464, 9465)
    nodes = cluster_running(tmp_path / "nodes", NET, "--regions", "us-east", "--nodes", 3)
    with nodes as cluster, Receiver() as pager, Receiver() as chat, ExitStack() as stack:
        path = cluster.config(
            '[detection]\nresolve_hold = "5s"',
            f"[agent]\npeers = {[f'http://127.{NET}.99.1:{port}' for port in ports]}",
            f'[alerts.pager]\nkind = "pagerduty"\nurl = "{pager.url}"\nrouting_key_env = "KEY"',
            '[alerts.chat]\nkind = "slack"\nurl_env = "HOOK"',
        )
        path.write_text(path.read_text().replace("watches = ", 'instances = ["b"]\nwatches = '))
        agents = {}
        for name, instance, port in zip(programs, ("", "b"), ports, strict=True):
            words = [
                "run",
                "--json",
                "--config",
                path,
                "--journal",
                f"{name}.sqlite",
                "--listen",
                f"127.{NET}.99.1:{port}",
            ]
            environ = {"CANARY_INSTANCE": instance, "KEY": "0" * 32, "HOOK": chat.url}
            running = canary_running(
                *words, out=tmp_path / name, cwd=tmp_path, environ=environ, program=programs[name]
            )
            agents[name] = stack.enter_context(running)
            agents[name].wait_event("settled")

        journal = ["--journal", tmp_path / "new.sqlite"]
        for is_over, words in ((False, ["start", "1h", "--why", "work"]), (True, ["end"])):
            canary("maintenance", *words, *journal)
            agents["old"].wait_event("maintenance", lambda event, is_over=is_over: event["over"] == is_over)

        cluster.order("deploy", "--build", "local-fanout", "--region", "us-east", "--pause", "0s")
        for agent in agents.values():
            agent.wait_event("incident")
        pager.wait(lambda one: one.requests)
        chat.wait(lambda one: one.requests)
        assert len({one.json["dedup_key"] for one in pager.requests[:2]}) == 1
        if killed:
            agents[killed].kill()
        cluster.order("rollback", "--pause", "0s")
        pager.wait(lambda one: last_actions(one) == {"resolve"}, WAIT_S)
        chat.wait(lambda one: one.requests[-1].json["text"].startswith("*RESOLVED*"), WAIT_S)
    assert chat.requests[0].json["text"].startswith("*PAGE*")


def last_actions(pager: Receiver) -> set[str]:
    return set({one.json["dedup_key"]: one.json["event_action"] for one in pager.requests}.values())

"""A real agent that has few file descriptors."""

import os
import resource
import socket
import time
from contextlib import ExitStack

import httpx
import pytest

from canary.open_files import KEPT_MIN, OWN
from tests.outputs.receiver import Receiver
from tests.support.ports import free_port
from tests.support.proving import CANARY, canary_running, cluster_running, wait_until

pytestmark = pytest.mark.e2e

NET = 146
SPARE_FILES = 40
"""The number of files that the agent may open beside those that it has open at the start."""


def test_a_hundred_idle_connections_neither_blind_the_agent_nor_keep_prometheus_out(tmp_path):
    with ExitStack() as stack:
        cluster = stack.enter_context(
            cluster_running(tmp_path / "cluster", NET, "--regions", "us-east", "--nodes", 2)
        )
        port = free_port()
        config = cluster.config("[heartbeat]", 'renew = "10s"')  # renewals need file descriptors
        words = ["run", "--json", "--config", config, "--journal", tmp_path / "journal.sqlite"]
        agent = stack.enter_context(
            canary_running(*words, "--listen", f"127.0.0.1:{port}", out=tmp_path / "agent.jsonl")
        )
        agent.wait_event("settled")
        pid = agent.process.pid
        files_max = len(os.listdir(f"/proc/{pid}/fd")) + SPARE_FILES
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (files_max, files_max))

        for _ in range(100):
            stack.enter_context(socket.create_connection(("127.0.0.1", port)))
        page = httpx.get(f"http://127.0.0.1:{port}/metrics")
        assert page.status_code == 200
        assert "canary_" in page.text

        attached = len(agent.events("attached"))
        wait_until(lambda: len(agent.events("attached")) > attached, 30.0)
        time.sleep(3)
        assert agent.events("stalled") == []
        assert agent.events("detached") == []
        assert httpx.get(f"http://127.0.0.1:{port}/readyz").status_code == 200


def test_an_agent_whose_clients_lack_descriptors_still_sends_its_alert(tmp_path):
    with ExitStack() as stack:
        cluster = stack.enter_context(
            cluster_running(tmp_path / "cluster", NET, "--regions", "us-east", "--nodes", 3)
        )
        hook = stack.enter_context(Receiver())
        (url_file := tmp_path / "url").write_text(hook.url)
        alerts = "[alerts.hook]", 'kind = "slack"', f'url_file = "{url_file}"'
        config = cluster.config("[agent]", 'void_alarm = "3s"', *alerts)
        words = ["run", "--config", config, "--journal", tmp_path / "journal.sqlite", "--listen", "none"]
        # The agent starts, but its sessions and sends do not all fit.
        limited = "prlimit", f"--nofile=20:{OWN + KEPT_MIN + 6}", CANARY
        stack.enter_context(canary_running(*words, out=tmp_path / "agent.log", program=limited))
        hook.wait(lambda _: any(b"Too many open files" in request.body for request in hook.requests))
        assert "PAGE" in hook.requests[0].json["text"]

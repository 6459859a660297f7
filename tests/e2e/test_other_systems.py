"""The commands without what only Linux has, as on macOS and Windows.

`tests/other_system/sitecustomize.py` hides it.
"""

import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import httpx
import pytest

from tests.support.proving import HANG_S, ROOT, Cluster, canary, canary_running, cluster_running, wait_until

pytestmark = pytest.mark.e2e

NET = 120
AGENT = "127.0.0.1:19529"


def system(platform: str) -> dict[str, str]:
    return {"PYTHONPATH": str(ROOT / "tests" / "other_system"), "OTHER_SYSTEM": platform}


def python(platform: str, *words: str) -> subprocess.CompletedProcess[str]:
    environ = os.environ | system(platform)
    return subprocess.run(
        [sys.executable, *words], env=environ, capture_output=True, text=True, timeout=HANG_S
    )


@pytest.fixture
def cluster(tmp_path) -> Iterator[Cluster]:
    with cluster_running(tmp_path / "cluster", NET, "--regions", "us-east", "--nodes", 1) as cluster:
        yield cluster


@pytest.fixture
def collector() -> Iterator[tuple[str, list[bytes]]]:
    """An OTLP receiver: its URL, and the bodies that it has received."""
    bodies = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            bodies.append(self.rfile.read(int(self.headers["content-length"])))
            self.send_response(200)
            self.end_headers()

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_port}", bodies
        server.shutdown()


def page(path: str) -> str:
    """Return a page of the agent, or an empty text while it has none."""
    with suppress(httpx.TransportError):
        response = httpx.get(f"http://{AGENT}{path}", headers={"Accept": "text/html"}, trust_env=False)
        return response.text if response.is_success else ""
    return ""


def test_the_facilities_are_hidden_and_every_module_can_be_imported():
    done = python(
        "darwin",
        "-c",
        "import canary, importlib, os, pkgutil, select\n"
        "assert not hasattr(select, 'epoll') and not hasattr(os, 'sched_getaffinity')\n"
        "for module in pkgutil.walk_packages(canary.__path__, 'canary.'):\n"
        "    module.name.endswith('__main__') or importlib.import_module(module.name)\n"
        "open('/proc/self/statm')",
    )
    assert done.stderr.splitlines()[-1].endswith("No such file or directory: '/proc/self/statm'"), done.stderr


def test_the_commands_work_on_macos(cluster, collector, tmp_path):
    def run(*words: object) -> str:
        done = canary(*words, cwd=tmp_path, secret=cluster.secret, **system("darwin"))
        assert done.code == 0, done.stdout + done.stderr
        return done.stdout

    url, (endpoint, traces) = cluster.nodes("us-east")["us-east-1"]["url"], collector
    login = "--api-key", cluster.ready["api_key"], "--secret-file", cluster.ready["secret_file"]
    run("init", url, *login, "--set", "min_nodes=1")
    assert "a heartbeat of each sender" in run("config")
    assert "HEALTHY" in run("check", "--only", "edit")

    config = cluster.config(f'traces = {{ endpoint = "{endpoint}", successes = 1.0 }}')
    words = ("run", "--config", config, "--listen", AGENT)
    with canary_running(*words, out=tmp_path / "out", cwd=tmp_path, environ=system("darwin")) as agent:
        wait_until(lambda: 'verdict="delivered"' in page("/metrics"))
        wait_until(lambda: "us-east-1" in page("/"))
        wait_until(lambda: traces)
        assert "us-east" in run("status", f"http://{AGENT}")
        assert agent.end(signal.SIGTERM) == 0
    assert "Traceback" not in agent.err.read_text()
    run("incidents")


@pytest.mark.parametrize(
    ("platform", "words", "way_out"),
    [
        ("darwin", ("canary", "rehearse", "2020-12-09"), "container"),
        ("darwin", ("canary", "rehearse", "--all"), "container"),
        ("darwin", ("cluster", "up"), "container"),
        ("win32", ("cluster", "up"), "container"),
        ("win32", ("canary", "check"), "WSL"),
        ("win32", ("canary", "run"), "WSL"),
    ],
)
def test_a_command_that_cannot_work_says_so_in_one_line(platform, words, way_out):
    done = python(platform, "-m", *words)
    assert done.returncode == 2, done.stderr
    (line,) = done.stderr.splitlines()
    assert way_out in line

"""The first commands run from what `pip install` brings. A rehearsal names what else it needs."""

import os
import re
import shlex
import signal
import subprocess
import sys
import time
from pathlib import Path
from zipfile import ZipFile

import httpx
import pytest

from canary.loading.config_file import SCHEMA_FILE
from cluster.jetstream import find_binary
from tests.support.proving import HANG_S, ROOT, canary_running, check_said, cluster_running, wait_until

pytestmark = pytest.mark.slow

NET = 204
SCENARIO = "2020-12-09-one-node"


def run(*words: object, cwd: Path, code: int = 0) -> str:
    """Run a command outside of this repository and its environment, and return its output."""
    environ = {name: value for name, value in os.environ.items() if name not in ("PYTHONPATH", "VIRTUAL_ENV")}
    environ["PATH"] = "/usr/bin:/bin"
    done = subprocess.run(
        [*map(str, words)], input="", capture_output=True, text=True, cwd=cwd, env=environ, timeout=600
    )
    check_said(done.stdout + done.stderr)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build the wheel as `make wheel` does."""
    place = tmp_path_factory.mktemp("dist")
    run(sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", place, cwd=ROOT)
    return next(place.iterdir())


@pytest.fixture(params=["wheel", pytest.param("git", marks=pytest.mark.long)])
def canary(request: pytest.FixtureRequest, wheel: Path, tmp_path: Path) -> Path:
    """Install canary without extras into a new environment, and return its command."""
    place = wheel if request.param == "wheel" else f"git+{ROOT.as_uri()}"
    run(sys.executable, "-m", "venv", tmp_path / "venv", cwd=tmp_path)
    run(tmp_path / "venv/bin/pip", "install", "-q", place, cwd=tmp_path)
    return tmp_path / "venv/bin/canary"


@pytest.fixture
def empty(tmp_path: Path) -> Path:
    (tmp_path / "empty").mkdir()
    return tmp_path / "empty"


def watch_page(canary: Path, words: list[str], folder: Path, *states: str) -> None:
    """Run a command until its live page has shown these states, and print the time until each."""
    began_at = time.monotonic()
    with canary_running(*words, out=folder.parent / "log", cwd=folder, program=[canary]) as running:
        url = wait_until(lambda: re.search(r"live page.* (http\S+)\n", running.err.read_text()))[1]
        with httpx.Client(timeout=HANG_S) as client:
            client.get(url).raise_for_status()
            print(f"canary {words[0]}: serves its page after {time.monotonic() - began_at:.1f} s")
            for state in states:
                wait_until(lambda state=state: client.get(f"{url}api/status").json()["state"] == state)
                print(f"canary {words[0]}: {state} after {time.monotonic() - began_at:.1f} s")
        assert (running.end(signal.SIGTERM) if words[0] == "run" else running.ended()) == 0


@pytest.mark.long
def test_demo_init_check_and_run_need_nothing_else(canary, empty, tmp_path):
    watch_page(canary, ["demo"], empty, "page")
    assert list(empty.iterdir()) == []
    with cluster_running(tmp_path / "chat", NET, "--regions", "us-east") as chat:
        urls = [node["url"] for node in chat.nodes("us-east").values()]
        login = ["--api-key", chat.ready["api_key"], "--secret-file", chat.ready["secret_file"]]
        run(canary, "init", *urls, *login, cwd=empty)
        run(canary, "check", cwd=empty)
        watch_page(canary, ["run"], empty, "ok")


def test_the_wheel_has_the_schema_of_the_configuration(wheel):
    with ZipFile(wheel) as archive:
        assert archive.read(str(SCHEMA_FILE.relative_to(ROOT))) == SCHEMA_FILE.read_bytes()


def test_a_rehearsal_runs_from_an_empty_folder_or_names_what_is_missing(canary, empty, tmp_path):
    pip = canary.with_name("pip")
    said = run(canary, "rehearse", SCENARIO, cwd=empty, code=3)
    assert len(said.splitlines()) == 2  # the first line names what is being started
    remedy = said.partition("install them with: ")[2]
    assert remedy == "pip install 'canary-fleet[cluster]'\n"
    run(pip, *shlex.split(remedy)[1:], "-q", cwd=empty)
    if not Path("/usr/sbin/nats-server").exists():  # otherwise Debian's package is installed on this machine
        said = run(canary, "rehearse", SCENARIO, cwd=empty, code=3)
        assert len(said.splitlines()) == 2
        assert "nats-server not found; install it in one of these ways: `apt-get install nats-server`" in said
    (tmp_path / "venv/bin/nats-server").symlink_to(find_binary())
    assert "0 false pages" in run(canary, "rehearse", SCENARIO, "--net", NET, cwd=empty)

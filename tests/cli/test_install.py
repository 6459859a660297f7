"""A rehearsal runs from what `pip install` brings and nats-server, or the command names what is missing."""

import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from cluster.jetstream import find_binary
from tests.support.proving import ROOT, check_said

pytestmark = pytest.mark.slow

SCENARIO = "2020-12-09-one-node"


def run(*words: object, cwd: Path, code: int = 0) -> str:
    """Run a command outside of this repository and its environment, and return its output."""
    environ = {name: value for name, value in os.environ.items() if name not in ("PYTHONPATH", "VIRTUAL_ENV")}
    environ["PATH"] = "/usr/bin:/bin"
    done = subprocess.run(
        [*map(str, words)], capture_output=True, text=True, cwd=cwd, env=environ, timeout=600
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


@pytest.mark.parametrize("source", ["wheel", "git"])
def test_a_rehearsal_runs_from_an_empty_folder_or_names_what_is_missing(source, wheel, tmp_path):
    place = wheel if source == "wheel" else f"git+{ROOT.as_uri()}"
    run(sys.executable, "-m", "venv", tmp_path / "venv", cwd=tmp_path)
    pip, canary = (tmp_path / "venv/bin" / name for name in ("pip", "canary"))
    empty = tmp_path / "empty"
    empty.mkdir()
    run(pip, "install", "-q", place, cwd=empty)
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
    assert "0 false pages" in run(canary, "rehearse", SCENARIO, "--net", 204, cwd=empty)

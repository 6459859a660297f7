"""Locking a state directory, and ending the processes that a crashed cluster recorded in it."""

import json
import os
import subprocess
import sys
import time

import pytest

from cluster.children import process_identity
from cluster.state import SECRET_VARIABLE, StateDirectory, StateError, clean_up, is_live


@pytest.fixture
def sleeper():
    """A process that sleeps for ten minutes."""
    process = subprocess.Popen(["sleep", "600"])
    yield process
    process.kill()
    process.wait()


def write_remains(path, pid, started):
    """Create what a crashed `up` leaves behind: a directory with an unlocked lock file and a recorded
    process.
    """
    path.mkdir()
    (path / "lock").touch()
    (path / "cluster.json").write_text(json.dumps({"processes": {"n": {"pid": pid, "identity": started}}}))


def test_clean_up_kills_a_recorded_process_that_still_runs(tmp_path, sleeper):
    write_remains(tmp_path / "state", sleeper.pid, process_identity(sleeper.pid))
    clean_up(tmp_path / "state")
    assert sleeper.wait() == -9
    assert not (tmp_path / "state").exists()


def test_clean_up_does_not_kill_another_process_with_a_reused_id(tmp_path, sleeper):
    write_remains(tmp_path / "state", sleeper.pid, "12345")
    clean_up(tmp_path / "state")
    time.sleep(0.05)
    assert sleeper.poll() is None


def test_clean_up_succeeds_if_a_process_ends_just_before_it_is_killed(tmp_path, sleeper, monkeypatch):
    def kill_too_late(pid, signum):
        monkeypatch.undo()
        sleeper.kill()
        sleeper.wait()
        raise ProcessLookupError

    write_remains(tmp_path / "state", sleeper.pid, process_identity(sleeper.pid))
    monkeypatch.setattr(os, "kill", kill_too_late)
    clean_up(tmp_path / "state")
    assert not (tmp_path / "state").exists()


ENDS_AFTER_A_FORK = """
import os, pathlib, sys, time
from cluster.state import StateDirectory
StateDirectory.claim(pathlib.Path(sys.argv[1]))
if os.fork() == 0:
    time.sleep(0.2)
os._exit(0)
"""


def test_a_directory_is_not_live_if_only_a_forked_child_of_its_ended_owner_has_the_lock(tmp_path):
    subprocess.run([sys.executable, "-c", ENDS_AFTER_A_FORK, tmp_path / "state"], check=True)
    assert not is_live(tmp_path / "state")


def test_a_directory_is_live_while_it_is_claimed(tmp_path):
    path = tmp_path / "state"
    assert not is_live(path)
    owned = StateDirectory.claim(path)
    assert is_live(path)
    with pytest.raises(StateError, match="already running"):
        StateDirectory.claim(path)
    with pytest.raises(StateError, match="is running"):
        clean_up(path)
    owned.remove()
    assert not is_live(path)
    assert not path.exists()


def test_the_secret_is_random_unless_the_environment_variable_is_set(tmp_path, monkeypatch):
    owned = StateDirectory.claim(tmp_path / "state")
    assert owned.write_secret() != owned.write_secret()
    monkeypatch.setenv(SECRET_VARIABLE, "from outside")
    assert owned.write_secret() == owned.secret_file.read_text() == "from outside"
    owned.remove()


def test_a_process_has_an_identity_only_while_it_runs(sleeper):
    assert process_identity(os.getpid()) != process_identity(sleeper.pid)
    sleeper.kill()
    os.waitid(os.P_PID, sleeper.pid, os.WEXITED | os.WNOWAIT)
    assert process_identity(sleeper.pid) is None, "a zombie counts as ended"

"""Starting and stopping a cluster: what it needs, what it prints, and that it leaves nothing behind."""

import json
import os
import resource
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from cluster.__main__ import describe
from cluster.addresses import Layout
from tests.support.proving import HANG_S, ROOT, run_cluster, wait_until

SMALL = ("--regions", "lone", "--nodes", 1)


def can_connect(host: str, port: int) -> bool:
    with socket.socket() as probe:
        probe.settimeout(1)
        return probe.connect_ex((host, port)) == 0


def recorded(state: Path) -> int:
    """Return the number of processes that a starting cluster has recorded so far."""
    record = state / "cluster.json"
    return len(json.loads(record.read_text())["processes"]) if record.exists() else 0


def test_the_nodes_and_their_addresses_fit_into_eighty_columns():
    node = {"state": "ready", "build": "local-fanout", "url": "http://127.200.0.1:8800"}
    node["from"] = {"singapore": "http://127.200.2.1:8800", "us-east": "http://127.200.3.1:8800"}
    event = {
        "regions": {"r": {"nodes": {"singapore-1": node}}},
        "api_key": "k",
        "secret_file": "s",
        "log": "l",
    }
    lines = describe(event)
    assert max(map(len, lines)) <= 80
    assert [line.split()[-1] for line in lines[1:4]] == [node["url"], *node["from"].values()]
    assert len({line.index("http://") for line in lines[1:4]}) == 1


def assert_leaves_nothing(up):
    wait_until(lambda: up.processes() == [])
    assert [address for address in Layout(("lone",), 1, 45).listeners() if can_connect(*address)] == []
    assert not up.state.exists()


def test_the_ready_event_lists_every_node_address_and_credential(shared):
    ready = shared.up.ready
    assert ready["event"] == "ready"
    assert ready["regions"]["singapore"]["nodes"]["singapore-2"] == {
        "url": "http://127.42.0.2:8800",
        "build": "good-1",
        "state": "ready",
        "pid": ready["regions"]["singapore"]["nodes"]["singapore-2"]["pid"],
        "from": {"us-east": "http://127.42.1.2:8800"},
    }
    assert ready["api_key"] == "proving-ground"
    secret = Path(ready["secret_file"])
    assert secret.stat().st_mode & 0o777 == 0o600
    assert len(secret.read_text()) == 64
    # The cluster promises ten seconds on a machine without other load.
    assert ready["took_s"] > 0


@pytest.mark.slow
@pytest.mark.parametrize("signum", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_stops_the_cluster_and_leaves_nothing_behind(start, tmp_path, signum):
    up = start(tmp_path / "state", "--net", 45, *SMALL)
    up.wait_ready()
    assert len(up.processes()) == 4, "up, the spawner, one nats-server, one node"
    up.process.send_signal(signum)
    assert up.ended() == 0
    assert_leaves_nothing(up)


def test_down_stops_the_cluster_and_keeps_the_directory_given_with_log(start, tmp_path):
    up = start(tmp_path / "state", "--net", 45, *SMALL, "--log", tmp_path / "kept")
    up.wait_ready()
    assert run_cluster("down", "--state", up.state).stdout == "stopped\n"
    assert_leaves_nothing(up)
    assert up.ended() == 0
    facts = [
        json.loads(line)["what"] for line in (tmp_path / "kept" / "lone-1.jsonl").read_text().splitlines()
    ]
    assert facts == ["start", "ready", "drain", "stop"]


def test_if_up_is_killed_no_process_survives_and_down_removes_the_files(start, tmp_path):
    up = start(tmp_path / "state", "--net", 45, *SMALL)
    up.wait_ready()
    up.process.kill()
    wait_until(lambda: up.processes() == [])
    assert up.state.exists()
    assert run_cluster("status", "--state", up.state).returncode == 2
    assert "had crashed; its files are removed" in run_cluster("down", "--state", up.state).stdout
    assert_leaves_nothing(up)


@pytest.mark.parametrize(("processes", "signum"), [(2, signal.SIGTERM), (3, signal.SIGKILL)])
def test_a_cluster_stopped_while_it_starts_leaves_nothing_behind(start, tmp_path, signum, processes):
    up = start(tmp_path / "state", "--net", 45, *SMALL)
    wait_until(lambda: recorded(up.state) >= processes)
    up.process.send_signal(signum)
    assert up.ended() == (0 if signum == signal.SIGTERM else -signal.SIGKILL)
    assert run_cluster("down", "--state", up.state).returncode == 0
    assert_leaves_nothing(up)


@pytest.mark.slow
def test_up_can_reuse_the_state_directory_of_a_crashed_cluster(start, tmp_path):
    crashed = start(tmp_path / "state", "--net", 45, *SMALL)
    crashed.wait_ready()
    crashed.process.kill()
    crashed.ended()
    again = start(tmp_path / "state", "--net", 45, *SMALL)
    again.wait_ready()
    again.process.terminate()
    assert again.ended() == 0
    assert_leaves_nothing(again)


def test_a_node_that_dies_is_reported_and_a_deploy_restarts_it_or_fails_with_the_reason(start, tmp_path):
    """The cluster then stops by `--until-eof`."""
    up = start(tmp_path / "state", "--net", 45, *SMALL, "--until-eof", stdin=subprocess.PIPE)
    os.kill(up.wait_ready()["regions"]["lone"]["nodes"]["lone-1"]["pid"], signal.SIGKILL)
    assert up.process.stdout is not None
    event = json.loads(up.process.stdout.readline())
    assert (event["event"], event["process"], event["code"]) == ("died", "lone-1", -9)
    assert "dead" in run_cluster("status", "--state", up.state).stdout
    assert run_cluster("deploy", "--build", "good-2", "--state", up.state).returncode == 0
    assert "ready" in run_cluster("status", "--state", up.state).stdout

    for file in (up.state / "log").iterdir():
        file.unlink()
    (up.state / "log").rmdir()
    done = run_cluster("deploy", "--build", "good-1", "--state", up.state)
    assert done.returncode == 1
    assert "ended while starting: FileNotFoundError" in done.stdout
    up.process.stdin.close()
    assert up.ended() == 0
    assert_leaves_nothing(up)


# Refused options: one line on standard error, exit code 2 ---------------------------------------------------


@pytest.fixture
def run_here():
    """Return a function that runs a command in this process, and undo what `up` changes there before it
    refuses to start.
    """
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    yield run_cluster
    resource.setrlimit(resource.RLIMIT_NOFILE, limits)


def run_as_process(*arguments, **options):
    command = [sys.executable, "-m", "cluster", *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, timeout=HANG_S, cwd=ROOT, **options)


def refused(run, tmp_path, *arguments, **options):
    done = run("up", "--state", tmp_path / "state", *arguments, **options)
    assert done.returncode == 2
    assert done.stdout == ""
    assert done.stderr.count("\n") == 1, done.stderr
    assert not (tmp_path / "state").exists()
    return done.stderr


def test_a_port_in_use_is_reported(run_here, tmp_path):
    with socket.create_server(("127.48.0.1", 4222)):
        error_output = refused(run_here, tmp_path, "--net", 47, *SMALL)
    assert "127.48.0.1:4222 is in use" in error_output
    assert "--net N" in error_output


def test_a_second_cluster_in_the_same_state_directory_is_refused(shared, run_here):
    done = run_here("up", "--state", shared.up.state, "--net", 47, *SMALL)
    assert done.returncode == 2
    assert "a cluster is already running" in done.stderr
    assert shared.run("status").returncode == 0


def test_a_missing_nats_server_is_reported(run_here, tmp_path, monkeypatch):
    monkeypatch.setattr("shutil.which", lambda *_, **__: None)
    error_output = refused(run_here, tmp_path, "--net", 47, *SMALL)
    assert "nats-server not found" in error_output
    for way in ("apt-get install", "brew install", "go install", "https://"):
        assert way in error_output


def test_a_missing_package_is_reported_with_the_extra_that_installs_it(tmp_path):
    (tmp_path / "bare").mkdir()
    (tmp_path / "bare/sitecustomize.py").write_text("import sys\nsys.modules['nats'] = None\n")
    env = {**os.environ, "PYTHONPATH": str(tmp_path / "bare")}
    error_output = refused(run_as_process, tmp_path, "--net", 47, *SMALL, env=env)
    assert "missing (nats); install them with: pip install 'canary-fleet[cluster]'" in error_output


def test_a_limit_of_too_few_open_files_is_reported(tmp_path):
    def few_files():
        resource.setrlimit(resource.RLIMIT_NOFILE, (200, 200))

    error_output = refused(run_as_process, tmp_path, "--net", 47, *SMALL, preexec_fn=few_files)
    assert "too few open files allowed: 200" in error_output


@pytest.mark.parametrize(
    ("arguments", "error_output"),
    [
        (("--regions", "US East"), "bad region name 'US East'"),
        (("--regions", "a,b,a"), "a region is named twice"),
        (("--build", "nonsense"), "unknown build 'nonsense'; there are good-1, good-2, local-fanout"),
        (("--nodes", 0), "between 1 and 12 nodes"),
        (("--net", 240), "--net must be between"),
        (("--wan-jitter-ms", 100), "--wan-jitter-ms must be between 0 and the delay"),
    ],
)
def test_invalid_options_are_refused(run_here, tmp_path, arguments, error_output):
    assert error_output in refused(run_here, tmp_path, *arguments)


def test_a_directory_with_other_files_is_left_unchanged(run_here, tmp_path):
    (tmp_path / "thesis.txt").write_text("years of work")
    for command in ("up", "down"):
        done = run_here(command, "--state", tmp_path)
        assert done.returncode == 2
        assert "not a cluster's state" in done.stderr
    assert (tmp_path / "thesis.txt").exists()


def test_down_succeeds_and_reports_it_if_there_is_no_cluster(tmp_path):
    done = run_cluster("down", "--state", tmp_path / "none")
    assert done.returncode == 0
    assert done.stdout == f"there is no cluster in {tmp_path / 'none'}; name its directory with --state\n"


def test_help_contains_examples():
    for command in ((), ("up",), ("deploy",), ("fault",)):
        text = run_cluster(*command, "--help").stdout
        assert "python -m cluster" in text

"""The commands `check`, `gate`, `init` and `driver-check`, and a check from Python, on one real cluster."""

import json
import os
import re
import resource
import shlex
import signal
import socket
import tempfile
import time
import tomllib
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from canary.api import Health, check, check_async
from canary.drivers import Unauthorized
from canary.drivers.plugins import Drivers
from canary.journal import open_journal
from canary.loading.config_file import load_config
from tests.journal.journals import limited
from tests.outputs.collector import Collector
from tests.support.proving import (
    ROOT,
    Cluster,
    Done,
    Json,
    canary,
    canary_running,
    cluster_running,
    invoke,
    wait_until,
)
from tests.support.terminal import terminal

NET = 200
SECRET = "a secret that must never be seen anywhere"
DEADLINE_S = 100.0
"""A deadline of heartbeats that is reached only by a command which waits for it without need."""


def flat(text: str) -> str:
    return " ".join(text.split())


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Yield a cluster with one region of three nodes."""
    place = tmp_path_factory.mktemp("cli") / "cluster"
    with cluster_running(place, NET, "--regions", "us-east", "--nodes", 3) as cluster:
        yield cluster


def at(
    cluster: Cluster, path: Path, *words: object, run: Callable[..., Done] = invoke, **options: Any
) -> Done:
    return run(*words, "--config", path, secret=cluster.secret, **options)


def test_a_check_of_a_healthy_shard_measures_every_route_and_exits_with_0(cluster):
    path = cluster.config("[heartbeat]", f'deadline = "{DEADLINE_S:g}s"')
    done = at(cluster, path, "check", "--json")
    assert done.code == 0
    assert done.json["health"] == "healthy"
    # Two heartbeats of each sender, on nine routes.
    assert done.json["heartbeats"] == done.json["delivered"] == 2 * 9
    assert {(cell["sender_node"], cell["receiver_node"]) for cell in done.json["cells"]} == {
        (f"us-east-{sender}", f"us-east-{receiver}") for sender in (1, 2, 3) for receiver in (1, 2, 3)
    }
    assert done.stderr == ""
    assert done.json["took_s"] < DEADLINE_S, "the check waited although all heartbeats had arrived"


def test_a_check_prints_a_table_and_a_diagnosis_and_keeps_the_journal_that_the_option_names(
    cluster, tmp_path
):
    kept = tmp_path / "check.sqlite"
    done = at(cluster, cluster.config(), "check", "--journal", kept)
    assert done.code == 0
    assert "HEALTHY Every delivery was in time (18 of 18)." in flat(done.stdout)
    rows = [line for line in done.stdout.splitlines() if line.startswith("us-east-")]
    assert [row.count(" ms") for row in rows] == [3, 3, 3]
    assert "history ok" in flat(done.stdout)
    assert "DELIVERED" in invoke("trace", "--journal", kept).stdout


def test_a_quiet_check_of_a_healthy_shard_prints_nothing_and_writes_its_report(cluster, tmp_path):
    """Cron runs commands without a terminal and mails everything that they print."""
    report = tmp_path / "check.xml"
    done = at(cluster, cluster.config(), "check", "--quiet", "--junit", report, TMPDIR=str(tmp_path))
    assert (done.code, done.stdout, done.stderr) == (0, "", "")
    # Nine cells and the diagnosis.
    assert 'tests="10" failures="0" errors="0" skipped="0"' in report.read_text()
    assert list(tmp_path.iterdir()) == [report]


@pytest.mark.slow
def test_a_check_on_a_terminal_shows_progress_and_then_only_the_result(cluster):
    with terminal("check", "--config", cluster.config()) as shown:
        assert shown.wait_ended() == 0
    during, result = shown.text.rsplit("HEALTHY", 1)
    assert "attached 0 of 6 test clients" in during
    assert "waiting: us-east-at-us-east-1-check: no answer yet" in during
    assert "of 18 deliveries in time" in during
    assert "heartbeats delivered" not in result
    assert "Every delivery was in time" in result


@pytest.mark.slow
def test_sigterm_ends_a_check_and_deletes_its_temporary_files(cluster, tmp_path):
    place = tmp_path / "temporary"
    place.mkdir()
    environ = {"TMPDIR": str(place)}
    with canary_running(
        "check", "--config", cluster.config(), out=tmp_path / "out", environ=environ
    ) as running:
        wait_until(lambda: list(place.glob("canary-check-*/journal.sqlite")))
        assert running.end(signal.SIGTERM) == 130
    assert list(place.iterdir()) == []


@pytest.mark.slow
def test_a_check_above_its_latency_limit_exits_with_4_and_keeps_the_trace(cluster, tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    done = at(cluster, cluster.config(), "check", "--max-p95", "0.1ms", "--json")
    assert (done.code, done.json["health"]) == (4, "slow")
    (latency,) = done.json["latencies"]
    assert latency["latency_ms"] > latency["limit_ms"] == 0.1
    assert latency["deliveries"] >= latency["deliveries_min"] == 20
    _, _, command = done.json["next_step"].partition("See its trace: canary ")
    assert "DELIVERED" in invoke(*shlex.split(command)).stdout


def test_a_check_with_too_few_heartbeats_for_its_latency_limit_names_the_number_needed(cluster):
    done = at(cluster, cluster.config(), "check", "--max-p95", "30s", "--heartbeats", 1)
    assert done.code == 3
    assert "it needs 20 deliveries" in flat(done.stdout)
    assert "Next: leave out --heartbeats, or give at least 4." in done.stdout


@pytest.mark.slow
def test_ctrl_c_ends_a_check_and_prints_what_is_known(cluster):
    with terminal("check", "--heartbeats", 1000, "--config", cluster.config()) as shown:
        wait_until(lambda: re.search(r"[1-9]\d* of 9000 deliveries in time", shown.text))
        shown.press_ctrl_c()
        assert shown.wait_ended() == 130
        known = r"INCONCLUSIVE Interrupted: [1-9]\d* of 9000 deliveries were judged, all in time\."
        wait_until(lambda: re.search(known, flat(shown.text)))


@pytest.mark.slow
def test_an_interrupted_check_prints_json_too(cluster, tmp_path):
    words = ["check", "--heartbeats", 1000, "--json", "--config", cluster.config()]
    with canary_running(*words, out=tmp_path / "out", environ={"TMPDIR": str(tmp_path)}) as running:
        wait_until(lambda: list(tmp_path.glob("canary-check-*/journal.sqlite")))
        assert running.end(signal.SIGINT) == 130
    result = json.loads(running.out.read_text())
    assert (result["interrupted"], result["health"]) == (True, "inconclusive")


@pytest.mark.slow
def test_a_repeated_check_shows_one_table_and_ends_with_a_summary(cluster):
    with terminal("check", "--watch", "--config", cluster.config()) as shown:
        wait_until(lambda: "2 checks since" in shown.text)
        shown.press_ctrl_c()
        assert shown.wait_ended() == 0
        summary = (
            r"HEALTHY Every delivery was in time \(18 of 18\)\. .* \d checks since [\d:]+ UTC: \d healthy\.$"
        )
        wait_until(lambda: re.search(summary, flat(shown.text)))


def test_a_wrong_secret_is_reported_in_one_line(cluster, tmp_path):
    wrong = tmp_path / "secret"
    wrong.write_text(SECRET)
    done = at(cluster, cluster.config(secret_file=wrong), "check")
    assert done.code == 2
    (line,) = done.complaints
    assert "the secret of shard `us-east` is not the one of this `api_key`" in line
    assert SECRET not in line


def test_a_wrong_api_key_is_reported_in_one_line(cluster, tmp_path):
    path = cluster.config(api_key="another")
    done = at(cluster, path, "run", "--for", "20s", "--journal", tmp_path / "journal.sqlite")
    assert done.code == 2
    (line,) = done.complaints
    assert "the shard does not know this `api_key`: check `api_key` of shard `us-east`" in line


@pytest.mark.parametrize(
    ("hours", "complaint"),
    [
        pytest.param(-2, "this machine's clock is an hour or more behind the server's", id="expired"),
        pytest.param(2, "this machine's clock is ahead of the server's", id="not yet valid"),
    ],
)
def test_an_expired_token_is_reported_as_a_difference_of_the_clocks(cluster, monkeypatch, hours, complaint):
    """Tokens are created when they are needed, so only a wrong clock causes an expired one."""
    real = time.time
    monkeypatch.setattr(time, "time", lambda: real() + hours * 3600)
    done = at(cluster, cluster.config(), "check")
    assert done.code == 2
    (line,) = done.complaints
    assert complaint in line


@pytest.mark.slow
def test_a_check_of_a_shard_with_a_dead_node_fails_and_names_the_clients_without_a_session(cluster):
    path = cluster.config()
    os.kill(cluster.nodes("us-east")["us-east-3"]["pid"], signal.SIGKILL)
    try:
        done = at(cluster, path, "check", "--json")
    finally:
        cluster.order("deploy", "--build", "good-1", "--pause", "0s")
    assert done.code == 1
    assert done.json["health"] == "failing"
    assert list(done.json["troubles"]) == ["us-east-at-us-east-3-check", "us-east-outside-us-east-3-check"]
    assert "us-east-at-us-east-3-check has no session" in done.json["next_step"]
    assert "us-east-3 is down" in done.json["diagnosis"]
    assert done.json["silent_nodes"] == [{"shard": "us-east", "node": "us-east-3"}]
    assert "unknown" not in {cell["receiver_node"] for cell in done.json["cells"]}
    assert done.json["delivered"] >= 2 * 4  # between the two nodes that are alive


@pytest.mark.slow
def test_a_repeated_check_exits_with_the_worst_result(cluster, tmp_path):
    with canary_running(
        "check", "--watch", "--json", "--config", cluster.config(), out=tmp_path / "out"
    ) as running:

        def results() -> list[Json]:
            return [json.loads(line) for line in running.out.read_text().split("\n")[:-1]]

        wait_until(lambda: any(result["health"] == "healthy" for result in results()))
        cluster.order("deploy", "--build", "local-fanout", "--pause", "0s")
        try:
            wait_until(lambda: results()[-1]["health"] == "failing")
        finally:
            cluster.order("deploy", "--build", "good-1", "--pause", "0s")
        assert running.end(signal.SIGINT) == 1


@pytest.mark.slow
def test_a_gate_that_rolls_back_keeps_its_journal_and_names_the_command_for_a_trace(cluster, tmp_path):
    path = cluster.config()
    cluster.order("deploy", "--build", "local-fanout", "--node", "us-east-2", "--pause", "0s")
    try:
        words = ["gate", "--candidate", "local-fanout", "--journal", tmp_path / "gate.sqlite"]
        done = at(cluster, path, *words)
    finally:
        cluster.order("deploy", "--build", "good-1", "--pause", "0s")
    assert done.code == 1, done.stdout
    command = done.stdout.partition("A failed message: canary ")[2]
    assert "UNDELIVERED" in invoke(*command.split()).stdout, done.stdout


@pytest.mark.slow
def test_a_gate_promotes_a_good_build_on_the_real_cluster(cluster, tmp_path):
    """A loss of 20 % is ruled out quickly."""
    report = tmp_path / "gate.xml"
    words = ["gate", "--candidate", "good-1", "--exclude-loss", "20%", "--junit", report, "--json"]
    done = at(cluster, cluster.config(), *words, run=canary)
    assert done.code == 0
    assert (done.json["answer"], done.json["reason"]) == ("promote", "loss-excluded")
    assert {(path["stratum"]["accepted"], path["stratum"]["same_node"]) for path in done.json["strata"]} == {
        ("good-1", True),
        ("good-1", False),
    }
    assert 'failures="0" errors="0" skipped="1"' in report.read_text(), "no build to compare the latency with"


@pytest.fixture
def chat(cluster: Cluster) -> list[str]:
    """Return the arguments that describe the cluster, except for its secret."""
    return [cluster.nodes("us-east")["us-east-1"]["url"], "--api-key", cluster.ready["api_key"]]


def test_three_commands_lead_to_a_verdict(cluster, chat, tmp_path):
    """The first command is `pip install`."""
    options = "--secret-file", cluster.ready["secret_file"], "--set", "min_nodes=1"
    done = invoke("init", *chat, *options, cwd=tmp_path, secret=cluster.secret)
    assert done.code == 0, done.stderr
    assert "\n  canary check" in done.stdout
    assert done.stdout.splitlines()[-1].startswith("No alert destination is set yet")
    assert {path.name for path in tmp_path.iterdir()} == {"regions.toml", "regions.schema.json"}
    shard = tomllib.loads((tmp_path / "regions.toml").read_text())["shards"]["chat"]
    assert set(shard["functions"]) == Drivers()["stream"].functions.keys() - {"webhook"}, done.stderr
    assert shard["channels"] == 24
    assert "\n  login: Stream has no login" in done.stderr
    # examples/test-cluster/README.md types the whole check.
    done = invoke("check", "--only", "edit,search", cwd=tmp_path, secret=cluster.secret)
    assert done.code == 0, done.stderr
    assert "HEALTHY" in done.stdout
    assert "All checked functions work (2)." in " ".join(done.stdout.split())


@pytest.mark.parametrize("status", [200, 401])
def test_the_collector_is_written_only_if_it_accepts_traces(cluster, chat, tmp_path, status):
    words = [*chat, "--secret-file", cluster.ready["secret_file"], "--functions", "text"]
    with Collector(lambda spans: status) as collector:
        done = invoke("init", *words, "--otlp", collector.endpoint, cwd=tmp_path)
    written = [tomllib.loads(path.read_text())["traces"]["endpoint"] for path in tmp_path.glob("*.toml")]
    assert (done.code, written) == ((0, [collector.endpoint]) if status == 200 else (2, []))


@pytest.mark.slow
def test_the_configuration_of_the_readme_names_the_line_that_a_single_node_needs(cluster, chat, tmp_path):
    url, _, api_key = chat
    (text,) = re.findall(r"^```toml\n(.*?)^```", (ROOT / "README.md").read_text(), re.MULTILINE | re.DOTALL)
    local = text.replace("https://chat.example.com", url).replace("YOUR-API-KEY", api_key)
    assert "example.com" not in local
    (tmp_path / "regions.toml").write_text(local)
    checked = invoke("check", cwd=tmp_path, CHAT_SECRET=cluster.secret, secret=cluster.secret)
    assert (checked.code, "`min_nodes = 1`" in " ".join(checked.stdout.split())) == (3, True), checked
    (tmp_path / "regions.toml").write_text(local.replace("min_nodes = 2", "min_nodes = 1"))
    checked = invoke("check", cwd=tmp_path, CHAT_SECRET=cluster.secret, secret=cluster.secret)
    assert checked.code == 0, checked.stderr
    assert "HEALTHY" in checked.stdout
    watched = canary("run", "--for", "18s", cwd=tmp_path, CHAT_SECRET=cluster.secret, secret=cluster.secret)
    assert watched.code == 0, watched.stderr
    assert "no incident" in watched.stderr


def test_a_check_of_an_address_needs_no_configuration(cluster, chat, tmp_path):
    words = ["check", *chat, "--secret-env", "CHAT", "--json"]
    done = invoke(*words, cwd=tmp_path, CHAT=cluster.secret, secret=cluster.secret)
    assert (done.code, "`--set min_nodes=1`" in done.json["next_step"]) == (3, True), done
    done = invoke(*words, "--set", "min_nodes=1", cwd=tmp_path, CHAT=cluster.secret, secret=cluster.secret)
    assert done.code == 0, done.stderr
    assert done.json["delivered"] == 2 * 9
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
def test_on_a_terminal_init_asks_for_what_is_missing_and_hides_the_secret(cluster, chat, tmp_path):
    path = tmp_path / "mine.toml"
    answers = [
        ("as clients use it", "chat.example"),
        ("is not a URL", chat[0]),
        ("Driver", "stream"),
        ("(api_key)", chat[2]),
        ("Secret (not shown)", "a wrong secret that is long enough"),
        ("Try again?", ""),
        ("to change?", "secret"),
        ("Enter keeps the last one", cluster.secret),
        ("How many nodes", "1"),
        ("collector", ""),
        ("alerts go", "slack"),
        ("(not shown)", "no URL"),
        ("alerts go", "webhook"),
        ("(not shown)", "http://127.0.0.1:1/hook"),
    ]
    with terminal("init", "--config", path, "--functions", "text") as shown:
        read = 0
        for question, answer in answers:
            wait_until(lambda question=question, read=read: question in shown.text[read:])
            read = shown.text.index(question, read) + len(question)
            os.write(shown.master, f"{answer}\n".encode())
        assert shown.wait_ended() == 0, shown.text
    assert cluster.secret not in shown.text
    written = load_config(str(path), alerts=True)
    assert [one.kind for one in written.alerts.destinations] == ["webhook"]
    assert written.alerts.destinations[0].secret.reveal() not in shown.text
    assert "is assumed" not in shown.text
    assert written.metrics.listen == "127.0.0.1:9464"
    assert "/hook" not in shown.text + path.read_text()
    assert (tmp_path / "mine.alerts.secret").stat().st_mode & 0o777 == 0o600
    secret = tmp_path / "mine.secret"
    assert secret.stat().st_mode & 0o777 == 0o600
    assert secret.read_text().strip() == cluster.secret
    assert '\nnode_from = "header:X-Chat-Node"' in path.read_text()
    assert "\nmin_nodes = 1" in path.read_text()
    assert 'secret_file = "mine.secret"' in path.read_text()
    assert "functions = []" in path.read_text()


def test_a_wrong_secret_leaves_no_file(chat, tmp_path):
    done = invoke("init", *chat, "--secret-env", "CHAT", cwd=tmp_path, CHAT="x" * 40)
    assert done.code == 2
    assert "is not the one of this `api_key`" in done.complaints[1]
    assert done.complaints[-1] == "no configuration was written"
    assert list(tmp_path.iterdir()) == []


def test_a_check_from_python_in_another_thread_returns_its_result_and_prints_nothing(
    cluster, capfd, tmp_path
):
    with ThreadPoolExecutor() as pool:
        result = pool.submit(check, cluster.config(), shards=["us-east"], journal=tmp_path / "kept").result()
    assert (result.health, result.delivered, result.availability) == (Health.HEALTHY, 2 * 9, 1.0)
    assert (tmp_path / "kept").exists()
    assert capfd.readouterr() == ("", "")


async def test_a_wrong_secret_is_raised_in_python_without_a_group(cluster, tmp_path):
    (tmp_path / "secret").write_text("x" * 40)
    with pytest.raises(Unauthorized):
        await check_async(cluster.config(secret_file=tmp_path / "secret"))


def test_driver_check_reports_the_selected_checks_and_one_that_cannot_be_tested_does_not_fail(
    cluster, tmp_path
):
    """A webhook needs a listener, which the configuration does not have."""
    words = ["--only", "prepare", "--only", "function-webhook", "--junit", tmp_path / "driver.xml"]
    done = at(cluster, cluster.config(), "driver-check", *words)
    assert (done.code, done.complaints) == (0, ["1 of 1: prepare", "the functions"])
    assert "prepare passed" in flat(done.stdout)
    assert flat(done.stdout).endswith(
        "driver stream: 1 of 2 checks passed, 0 failed, 1 cannot be tested here"
    )
    assert 'tests="2" failures="0" errors="0" skipped="1"' in (tmp_path / "driver.xml").read_text()


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["", "the journal", "alerts"])
def test_a_healthy_quiet_run_prints_only_if_its_journal_or_a_destination_fails(cluster, tmp_path, fault):
    journal = tmp_path / "j.sqlite"
    with ExitStack() as stack:
        closed = stack.enter_context(socket.socket())
        closed.bind(("127.0.0.1", 0))
        destination = (
            ["[alerts.alive]", 'kind = "heartbeat"', 'url_env = "HOOK"'] if fault == "alerts" else []
        )
        path = cluster.config(*destination)
        if fault == "the journal":
            with open_journal(journal, "demo", 0.0):
                pass
            stack.enter_context(limited(resource.RLIMIT_FSIZE, 2**15))
        words = ["run", "--for", "5s", "--quiet", "--journal", journal]
        done = at(cluster, path, *words, HOOK=f"http://127.0.0.1:{closed.getsockname()[1]}")
    assert done.code == 0
    assert fault in done.stderr
    assert bool(done.stdout + done.stderr) == bool(fault)

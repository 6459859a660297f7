"""Tests agents as deploy/ runs them: overlapping, stopped by SIGTERM, from cron, from systemd, and as in the
container image.
"""

import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from canary import __version__
from canary.events import Verdict
from canary.journal import JournalError, follow, open_journal
from tests.e2e.booted_systemd import Systemd, systemd_running
from tests.outputs.receiver import Receiver
from tests.support.proving import (
    CANARY,
    ROOT,
    Cluster,
    Running,
    canary,
    canary_running,
    check_said,
    cluster_running,
    wait_until,
)

pytestmark = pytest.mark.e2e

NET = 90
NOBODY = 10001
"""User id of the container image."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with cluster_running(
        tmp_path_factory.mktemp("schedule") / "cluster", NET, "--regions", "us-east", "--nodes", 3
    ) as cluster:
        yield cluster


def runs(cluster: Cluster, journal: Path, *words: object) -> tuple[object, ...]:
    """Return the words of a `canary run` with a heartbeat every two seconds, so that two agents keep the rate
    limits.
    """
    config = cluster.config("[heartbeat]", 'period = "2s"')
    return ("run", "--json", "--config", config, "--journal", journal, *words)


# --- overlapping --------------------------------------------------------------------------------------------


def test_a_second_run_on_the_same_journal_fails_and_does_not_disturb_the_first(cluster, tmp_path):
    journal = tmp_path / "canary.sqlite"
    with canary_running(*runs(cluster, journal), out=tmp_path / "first") as first:
        first.wait_event("sent")
        second = canary(*runs(cluster, journal, "--for", "2s"))
        assert second.code == 2
        (line,) = second.complaints
        assert line.startswith(f"another agent (process {first.process.pid}) writes the journal {journal}")
        assert line.endswith("give this agent a journal of its own with --journal")
        assert first.end(signal.SIGTERM) == 0


def test_two_runs_with_separate_journals_do_not_disturb_each_other(cluster, tmp_path):
    """The runs share users, channels and nodes, but each judges only its own heartbeats."""
    journals = [tmp_path / name / "canary.sqlite" for name in ("one", "two")]
    one, two = (runs(cluster, journal, "--for", "12s") for journal in journals)
    with (
        canary_running(*one, out=tmp_path / "first") as first,
        canary_running(*two, out=tmp_path / "second") as second,
    ):
        assert (first.ended(), second.ended()) == (0, 0)
    epochs = [judged(journal) for journal in journals]
    assert len(epochs[0] | epochs[1]) == 2


def judged(journal: Path) -> set[str]:
    """Fail unless every heartbeat in the journal was delivered. Return their epochs, one for each run."""
    with follow(journal) as follower:
        rows = follower.heartbeats_after(0, 1000)
        assert follower.incidents() == []
    assert len(rows) >= 3 * 4
    assert {one.verdict for row in rows for one in row.closed.settled} == {Verdict.DELIVERED}
    return {row.closed.heartbeat.id.partition(".")[0] for row in rows}


# --- SIGTERM ------------------------------------------------------------------------------------------------


def test_sigterm_waits_for_a_verdict_on_every_sent_heartbeat(cluster, tmp_path):
    """systemd and Kubernetes stop a process with SIGTERM."""
    journal = tmp_path / "canary.sqlite"
    with canary_running(*runs(cluster, journal), out=tmp_path / "run") as run:
        run.wait_event("sent", lambda event: event["heartbeat"]["seq"] == 2)
        assert run.end(signal.SIGTERM) == 0
    assert check_all_settled(run, journal) >= 3 * 2


def check_all_settled(run: Running, journal: Path) -> int:
    sent = {event["heartbeat"]["id"] for event in run.events("sent")}
    with follow(journal) as follower:
        closed = {row.closed.heartbeat.id for row in follower.heartbeats_after(0, 1000)}
    with open_journal(journal, "test", 0.0) as reopened:
        assert reopened.unsettled() == []
    assert sent == closed
    return len(closed)


# --- from cron ----------------------------------------------------------------------------------------------


@pytest.fixture
def crontab(cluster, tmp_path) -> str:
    """Return the command of the shipped crontab, with the paths of this test."""
    secrets = tmp_path / "secrets"
    secrets.write_text(f"CHAT_SECRET={cluster.secret}\n")
    (line,) = [
        line for line in (ROOT / "deploy/cron/canary-check").read_text().splitlines() if line[:1] == "*"
    ]
    command = line.split(None, 6)[6]
    for there, here in {
        "/opt/canary/bin/canary": CANARY,
        "/etc/canary/regions.toml": from_environment(cluster),
        "/etc/canary/secrets": secrets,
        "/var/lib/canary-check/": f"{tmp_path}/",
    }.items():
        assert there in command
        command = command.replace(there, str(here))
    return command


def from_environment(cluster: Cluster, *extra: str) -> Path:
    """Write a configuration that takes the secret from the environment, so that every user can read the
    file.
    """
    path = cluster.config(*extra)
    lines = path.read_text().splitlines()
    given = ['secret_env = "CHAT_SECRET"' if line.startswith("secret_file") else line for line in lines]
    path.write_text("\n".join(given) + "\n")
    return path


def cron(command: str) -> subprocess.CompletedProcess[str]:
    """Run a command like cron: in a shell, with almost no environment. Cron mails all output."""
    environ = {"HOME": "/", "PATH": "/usr/bin:/bin", "PYTHONPATH": os.environ.get("PYTHONPATH", "")}
    return subprocess.run(
        ["/bin/sh", "-c", command], capture_output=True, text=True, env=environ, timeout=60, cwd="/"
    )


def test_cron_mails_only_the_diagnosis_of_a_failed_check(cluster, crontab):
    done = cron(crontab)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")
    pid = cluster.nodes("us-east")["us-east-3"]["pid"]
    os.kill(pid, signal.SIGKILL)
    try:
        done = cron(crontab)
    finally:
        cluster.order("deploy", "--build", "good-1", "--pause", "0s")
    assert done.returncode == 1
    assert done.stdout.startswith("FAILING  us-east: 33% of new connections fail")
    assert "us-east-3 is down" in done.stdout
    check_said(done.stdout + done.stderr, cluster.secret)


# --- one after the other ------------------------------------------------------------------------------------


def test_scheduled_runs_with_one_journal_page_once_and_resolve_the_incident(cluster, tmp_path):
    """The CronJob and the systemd timer keep the journal between runs.

    `resolve_hold` is longer than these runs.
    """
    key = tmp_path / "key"
    key.write_text("whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw")
    with Receiver() as receiver:
        destination = [
            "[alerts.oncall]",
            'kind = "webhook"',
            f'url = "{receiver.url}"',
            f'secret_file = "{key}"',
        ]
        words = [
            "run",
            "--for",
            "20s",
            "--config",
            cluster.config(*destination),
            "--journal",
            tmp_path / "j.sqlite",
        ]
        cluster.order("deploy", "--build", "local-fanout", "--pause", "0s")
        try:
            assert [canary(*words, within_s=90).code for _ in range(2)] == [1, 1]
        finally:
            cluster.order("rollback", "--pause", "0s")
        failing = [request.json["type"] for request in receiver.requests]
        assert failing.count("incident.opened") == 1
        assert "incident.resolved" not in failing
        assert canary(*words, within_s=90).code == 1  # the incident was open during this run
        assert receiver.requests[-1].json["type"] == "incident.resolved"
        assert len({request.json["data"]["subject"] for request in receiver.requests}) == 1
    assert canary(*words, within_s=90).code == 0


# --- like the container image -------------------------------------------------------------------------------

PYTHON = ROOT / ".python"

JAIL = """\
set -e
mount --make-rprivate /
mount --bind "$0" "$0"
mount -o remount,bind,ro /
awk '$5 != home && $5 !~ "^/(proc|sys|dev)" {print $5}' home="$0" /proc/self/mountinfo |
    while read -r place; do mount -o remount,bind,ro "$place" || true; done
cd "$0"
exec setpriv --reuid 10001 --regid 10001 --clear-groups --no-new-privs --bounding-set=-all --inh-caps=-all "$@"
"""  # noqa: E501 - a line of another language
"""Runs a command in a mount namespace where only the first argument can be written, as a user without any
privilege.
"""


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Install the wheel and its locked dependencies into a new venv, as the Containerfile does, and return
    `canary` in it. The venv and its Python are in one folder, which works wherever it is mounted.
    """
    place = tmp_path_factory.mktemp("image")
    uv, venv = CANARY.parent / "uv", place / "canary"
    python, settings = venv / "bin/python", venv / "pyvenv.cfg"
    assert PYTHON.exists(), "there is no Python that every user can run: python tools/image_python.py"
    shutil.copytree(PYTHON, place / "python", symlinks=True)
    into = ["pip", "install", "-q", "--python", python]
    for command in (
        [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", place],
        [uv, "venv", "-q", "--relocatable", "--python", place / "python/bin/python", venv],
        [uv, *into, "--require-hashes", "-r", ROOT / "deploy/requirements.lock"],
        [uv, *into, "--no-deps", "--no-index", place / f"canary_fleet-{__version__}-py3-none-any.whl"],
    ):
        done = subprocess.run(command, capture_output=True, text=True, cwd=ROOT, timeout=300)
        assert done.returncode == 0, done.stdout + done.stderr
    python.unlink()
    python.symlink_to("../../python/bin/python")
    settings.write_text(re.sub(r"home = .*\n", "", settings.read_text()))  # Python then follows the link
    open_to_all(place)
    return venv / "bin/canary"


def open_to_all(place: Path) -> None:
    """Let every user read a folder of pytest, which only its owner can open."""
    while place != Path(tempfile.gettempdir()):
        place.chmod(0o755)
        place = place.parent


@pytest.fixture
def jailed(cluster, tmp_path_factory) -> Callable[..., subprocess.Popen[str]]:
    """Return a function that starts a command as a non-root user, who can write only to the folder `home`."""
    if os.geteuid() != 0:
        pytest.skip("THE IMAGE IS NOT TESTED: only root can mount, and become its user")
    home = tmp_path_factory.mktemp("home")
    os.chown(home, NOBODY, NOBODY)

    def start(*words: object) -> subprocess.Popen[str]:
        command = ["unshare", "--mount", "sh", "-c", JAIL, home, *words]
        return subprocess.Popen(
            list(map(str, command)),
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            env={"PATH": "/usr/bin:/bin", "CHAT_SECRET": cluster.secret, "PYTHONDONTWRITEBYTECODE": "1"},
        )

    start.home = home
    return start


def wait_output(process: subprocess.Popen[str], within_s: float = 60) -> tuple[int, str]:
    out, err = process.communicate(timeout=within_s)
    check_said(out + err)
    return process.returncode, out + err


def test_run_and_check_work_as_a_non_root_user_on_a_read_only_file_system(cluster, installed, jailed):
    config = from_environment(cluster)
    config.chmod(0o644)
    open_to_all(config.parent)
    code, words = wait_output(jailed("sh", "-c", f"id -u; touch {config.parent}/x"))
    assert code != 0
    assert words.startswith(f"{NOBODY}\n")
    assert "cannot touch" in words
    journal = jailed.home / "canary.sqlite"
    code, words = wait_output(
        jailed(installed, "run", "--for", "4s", "--config", config, "--journal", journal)
    )
    assert code == 0, words
    code, words = wait_output(jailed(installed, "check", "--config", config))
    assert code == 0, words
    assert sorted(path.name for path in jailed.home.iterdir() if path.suffix == ".sqlite") == [journal.name]


def test_an_agent_of_a_non_root_user_waits_for_verdicts_on_sigterm(cluster, installed, jailed):
    config, journal = from_environment(cluster), jailed.home / "canary.sqlite"
    config.chmod(0o644)
    agent = jailed(installed, "run", "--json", "--config", config, "--journal", journal)
    wait_until(lambda: has_heartbeat(journal), 30)
    agent.send_signal(signal.SIGTERM)
    code, words = wait_output(agent)
    assert code == 0, words
    with open_journal(journal, "test", 0.0) as reopened:
        assert reopened.unsettled() == []


def has_heartbeat(journal: Path) -> bool:
    try:
        with follow(journal) as follower:
            return follower.last_heartbeat() > 0
    except JournalError:
        return False  # the journal does not exist yet, or is just being created


def test_the_wheel_contains_the_scenarios_and_an_example_configuration(installed, tmp_path):
    environ = {"PATH": "/usr/bin:/bin"}
    words = [installed, "rehearse", "no-such-day"]
    done = subprocess.run(words, capture_output=True, text=True, cwd=tmp_path, env=environ)
    assert done.returncode == 2
    assert "there are 2020-12-09, 2020-12-09-gated" in " ".join(done.stderr.split())
    words = [installed, "rehearse", "--list"]
    done = subprocess.run(words, capture_output=True, text=True, cwd=tmp_path, env=environ)
    assert done.stdout == canary("rehearse", "--list").stdout != ""


# --- from systemd -------------------------------------------------------------------------------------------


@pytest.fixture
def boot(cluster, installed) -> Iterator[Callable[..., Systemd]]:
    """Return a function that boots a system with the units of deploy/systemd/ and some changes: old text ->
    new text.
    """
    units = {unit.name: unit.read_text() for unit in (ROOT / "deploy/systemd").iterdir()}
    config = from_environment(cluster, "[heartbeat]", 'period = "2s"').read_text()
    files = {"canary/regions.toml": config, "canary/secrets": f"CHAT_SECRET={cluster.secret}\n"}

    with ExitStack() as stack:

        def go(changes: dict[str, str]) -> Systemd:
            for name, text in units.items():
                for old, new in changes.items():
                    text = text.replace(old, new)
                files[f"systemd/system/{name}"] = text
            return stack.enter_context(systemd_running(installed.parents[2], files))

        yield go


@pytest.mark.long
def test_systemd_starts_the_agent_as_a_dynamic_user_and_restarts_it_when_it_hangs(boot):
    note = "ExecStopPost=sh -c 'echo $SERVICE_RESULT >>$STATE_DIRECTORY/ended'"
    system = boot({"WatchdogSec=60": "WatchdogSec=8", "[Install]": f"{note}\n[Install]"})
    system.systemctl("start", "canary")  # returns when the agent judges deliveries
    assert system.show("canary", "ActiveState") == "active"
    state = system.state / "canary"
    wait_until(lambda: has_heartbeat(state / "canary.sqlite"))
    assert (state / "canary.sqlite").stat().st_uid > 60_000  # the ids of dynamic users
    system.systemctl("kill", "--kill-who=main", "--signal=STOP", "canary")
    wait_until(lambda: system.show("canary", "NRestarts") != "0")
    wait_until(lambda: system.show("canary", "ActiveState") == "active")
    system.systemctl("stop", "canary")
    assert (state / "ended").read_text().split() == ["watchdog", "success"]
    with open_journal(state / "canary.sqlite", "test", 0.0) as reopened:
        assert reopened.unsettled() == []


@pytest.mark.long
def test_a_timer_starts_no_second_run_while_one_is_active(boot):
    every_second = {"OnCalendar=*:0/15": "OnCalendar=*:*:*\nAccuracySec=1ms", "RandomizedDelaySec=60": ""}
    system = boot({"--for 2m": "--for 5s", **every_second})
    run = "canary-scheduled.service"
    system.systemctl("start", "canary-scheduled.timer")
    wait_until(lambda: system.show(run, "ActiveState") == "activating")
    first = system.show(run, "InvocationID")
    time.sleep(4)
    assert (system.show(run, "ActiveState"), system.show(run, "InvocationID")) == ("activating", first)
    wait_until(lambda: system.show(run, "InvocationID") != first)
    assert system.show(run, "Result") == "success"


@pytest.mark.long
def test_when_the_agent_is_stopped_only_its_main_process_gets_sigterm(boot):
    main = "trap 'echo main >>$STATE_DIRECTORY/got; sleep 1; exit 0' TERM"
    child = "trap 'echo child >>$STATE_DIRECTORY/got' TERM; while :; do sleep 0.1; done"
    service = boot(
        {
            "ExecStart=/opt/canary/bin/canary": f'ExecStart=sh -c "({child}) & {main}; wait" sh',
            "=notify": "=exec",
        }
    )
    service.systemctl("start", "canary")
    time.sleep(0.5)  # until the traps are set
    service.systemctl("stop", "canary")
    assert (service.state / "canary/got").read_text() == "main\n"
    assert service.show("canary", "ActiveState") == "inactive"

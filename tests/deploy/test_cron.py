"""Run the command of the cron example with the shell that cron uses and a stand-in for `canary`."""

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.deploy.manifests import DEPLOY
from tests.support.proving import HANG_S, ROOT

CRONTAB = DEPLOY / "cron/canary-check"
STATE = "/var/lib/canary-check"
CANARY = """#!/bin/sh
echo "$US_EAST_SECRET $*" > "$0.called"
echo "$FINDING"
exit 1
"""


@pytest.fixture
def host(tmp_path: Path) -> Iterator[Path]:
    """Create the folders and files that the example expects on a machine."""
    for folder in ("etc/canary", "opt/canary/bin", STATE[1:]):
        (tmp_path / folder).mkdir(parents=True)
    (tmp_path / "etc/canary/secrets").write_text("US_EAST_SECRET=s3cret\n")
    program = tmp_path / "opt/canary/bin/canary"
    program.write_text(CANARY)
    program.chmod(0o755)
    return tmp_path


def command(host: Path) -> str:
    """Return the command in the last line of the example, with its paths moved below `host`."""
    *_, line = CRONTAB.read_text().splitlines()
    *_, text = line.split(maxsplit=6)
    for folder in ("/etc/canary", "/opt/canary", STATE):
        assert folder in text
        text = text.replace(folder, f"{host}{folder}")
    return text


def run(host: Path) -> subprocess.CompletedProcess[str]:
    environ = {"PATH": "/usr/bin:/bin", "FINDING": "us-east: lost"}  # cron's own PATH
    return subprocess.run(
        ["/bin/sh", "-c", command(host)], env=environ, capture_output=True, text=True, timeout=HANG_S
    )


def test_a_check_gets_its_secrets_and_cron_gets_its_output_and_exit_code(host):
    done = run(host)
    assert (done.returncode, done.stdout, done.stderr) == (1, "us-east: lost\n", "")
    called = (host / "opt/canary/bin/canary.called").read_text()
    assert called == f"s3cret check --quiet --config {host}/etc/canary/regions.toml\n"


def test_a_check_that_is_skipped_because_of_the_lock_reports_it(host):
    lock = host / STATE[1:] / "lock"
    with subprocess.Popen(["flock", lock, "sh", "-c", "echo held; read end"], stdin=-1, stdout=-1) as holder:
        assert holder.stdout.readline() == b"held\n"
        done = run(host)
        holder.stdin.close()
    assert done.returncode == 75
    assert done.stdout.startswith("canary: skipped this check")
    assert str(lock) in done.stdout
    assert not (host / "opt/canary/bin/canary.called").exists()
    assert run(host).returncode == 1  # the lock is free again


def test_a_missing_folder_for_the_lock_is_an_error(host):
    (host / STATE[1:]).rmdir()
    done = run(host)
    assert done.returncode != 0
    assert "lock" in done.stderr


def test_the_how_to_makes_the_folder_private_to_the_user_of_the_check():
    how_to = (ROOT / "docs/howto/schedule.md").read_text()
    assert f"install -d -o canary -g canary -m 0700 {STATE}\n" in how_to

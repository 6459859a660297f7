"""Check the units with systemd's own tools.

Without `systemd-analyze`, the tests are skipped with a message in capitals.
"""

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.deploy.manifests import DEPLOY
from tests.support.proving import CANARY, HANG_S

UNITS = DEPLOY / "systemd"
SERVICES = sorted(UNITS.glob("*.service"))
TIMER = UNITS / "canary-scheduled.timer"
EXPOSURE_MAX = 20
"""Maximum exposure out of 100, as `systemd-analyze security` rates it.

The rest is network access, which canary needs.
"""

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.skipif(
        shutil.which("systemd-analyze") is None,
        reason="THE UNITS ARE NOT TESTED: no systemd-analyze here; apt-get install systemd",
    ),
]


@pytest.fixture
def installed(tmp_path: Path) -> Path:
    """Install the units into a folder, with the path of `canary` on this machine."""
    for unit in UNITS.iterdir():
        (tmp_path / unit.name).write_text(unit.read_text().replace("/opt/canary/bin/canary", str(CANARY)))
    return tmp_path


def verify(*units: Path) -> list[str]:
    """Return the complaints of `systemd-analyze verify`, one per line.

    Its exit code covers only some of them.
    """
    done = subprocess.run(
        ["systemd-analyze", "verify", "--man=no", *units], capture_output=True, text=True, timeout=HANG_S
    )
    complaints = (done.stdout + done.stderr).splitlines()
    assert complaints or done.returncode == 0
    return complaints


def security(unit: Path) -> int:
    words = ["--offline=true", "--no-pager", f"--threshold={EXPOSURE_MAX}", str(unit)]
    return subprocess.run(
        ["systemd-analyze", "security", *words], capture_output=True, timeout=HANG_S
    ).returncode


def test_systemd_accepts_the_units(installed):
    assert verify(*sorted(installed.iterdir())) == []


@pytest.mark.parametrize("unit", SERVICES, ids=lambda unit: unit.name)
def test_a_service_is_hardened(unit):
    assert security(unit) == 0


@pytest.mark.parametrize("unit", SERVICES, ids=lambda unit: unit.name)
def test_a_service_can_compare_its_clock_with_that_of_other_agents(unit):
    """systemd adds or removes the calls of each line in order, and `ProtectClock` removes those of the group
    `@clock`.
    """
    lines = [line for line in unit.read_text().splitlines() if line.startswith("SystemCallFilter=")]
    group = subprocess.run(
        ["systemd-analyze", "syscall-filter", "@clock"], capture_output=True, text=True
    ).stdout
    assert {"adjtimex", "clock_adjtime"} <= {*lines[-1].partition("=")[2].split()} <= {*group.split()}
    assert "settime" not in lines[-1]
    assert not {"ProtectClock=yes", "ProcSubset=pid"} & {*unit.read_text().splitlines()}
    assert "\nCapabilityBoundingSet=\n" in unit.read_text()


def test_systemd_waits_until_the_agent_judges_and_restarts_it_when_it_hangs():
    text = (UNITS / "canary.service").read_text()
    assert "\nType=notify\n" in text
    assert "\nWatchdogSec=60\n" in text


def test_the_unit_of_a_region_differs_from_that_of_all_regions_only_in_the_region():
    one = (UNITS / "canary@.service").read_text().partition("[Unit]")[2]
    every = (UNITS / "canary.service").read_text().partition("[Unit]")[2]
    assert "canary run --region %i --config" in one
    assert "StateDirectory=canary-%i\n" in one
    for own, common in (
        (" in %i", ""),
        ("--region %i ", ""),
        ("canary-%i", "canary"),
        ("canary@REGION", "canary"),
    ):
        one = one.replace(own, common)
    assert one == every


def test_the_timer_starts_the_scheduled_run_at_a_valid_time():
    settings = dict(line.split("=", 1) for line in TIMER.read_text().splitlines() if "=" in line)
    assert (UNITS / f"{TIMER.stem}.service").exists()
    words = ["systemd-analyze", "calendar", "--iterations=2", settings["OnCalendar"]]
    assert subprocess.run(words, capture_output=True).returncode == 0

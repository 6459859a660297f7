"""`canary maintenance` as a user types it: on the journal of an agent, beside a running one, and with
mistakes.
"""

import re
import shlex
import sqlite3
import time
from contextlib import closing
from pathlib import Path

import pytest

from canary.config import RecurringMaintenance
from canary.journal import open_journal
from canary.journal.maintenance import agent_notes
from tests.cli.virtual_time import SleeplessTime
from tests.journal.journals import written
from tests.support.proving import ROOT, canary, canary_running, invoke, wait_until

WHY = ("--why", "new disks")
DAILY = RecurringMaintenance("backup", "00:00", 3600.0, "UTC", "nightly\nbackup", shards=("eu",))


@pytest.fixture(autouse=True)
def impatient(monkeypatch):
    """Wait for an agent in virtual time, because most tests have none."""
    monkeypatch.setattr("canary.cli.actions.maintenance.time", SleeplessTime())


@pytest.fixture
def place(tmp_path: Path) -> Path:
    """Return a folder with the journal of an agent that has ended."""
    with open_journal(tmp_path / "canary.sqlite", "demo", 0.0, notes=agent_notes([], ["eu", "us"])):
        pass
    return tmp_path


def on(place: Path, *words: object):
    return invoke("maintenance", *words, cwd=place)


def test_maintenance_is_started_listed_and_ended(place):
    done = on(place, "start", "30m", "--shard", "eu", *WHY)
    assert done.code == 0
    assert done.stdout.startswith("in effect  20")
    assert "  eu\n  new disks [" in done.stdout
    assert "no running agent has confirmed this within 5 s" in done.stderr
    (window,) = on(place, "list", "--json").json
    assert (window["shards"], window["why"], window["in_effect"]) == (["eu"], "new disks", True)
    assert window["end_wall"] - window["begin_wall"] == pytest.approx(1800.0)
    assert on(place, "list").stdout == done.stdout
    assert on(place, "end").stdout == f"Ended: eu, new disks [{window['id']}]\n"
    assert on(place, "list").stdout == "No maintenance is in effect or planned.\n"
    done = on(place, "end")
    assert (done.code, done.stdout) == (0, "No maintenance is in effect.\n")


def test_maintenance_is_planned_and_cancelled_by_its_id(place):
    done = on(place, "start", "2h", *WHY, "--at", "2099-12-24T02:00+01:00")
    assert done.stderr == ""
    assert done.stdout == (
        "planned  2099-12-24 01:00:00 UTC to 2099-12-24 03:00:00 UTC  all shards\n"
        "  new disks [20991224T010000Z]\n"
    )
    assert on(place, "end").stdout == "No maintenance is in effect.\n"
    assert on(place, "end", "20991224T010000Z").stdout.startswith("Cancelled: all shards, new disks")
    assert on(place, "list", "--json").json == []


def test_maintenance_may_last_a_week_and_needs_no_reason(place):
    assert on(place, "start", "7d").code == 0


def test_two_maintenances_that_begin_together_have_different_ids(place):
    for shard in ("eu", "us"):
        on(place, "start", "1h", *WHY, "--shard", shard, "--at", "2099-01-01T00:00Z")
    assert [one["id"] for one in on(place, "list", "--json").json] == [
        "20990101T000000Z",
        "20990101T000000Z-2",
    ]


def test_recurring_maintenance_of_the_configuration_is_listed_on_one_line_and_can_be_skipped(tmp_path):
    with open_journal(tmp_path / "canary.sqlite", "demo", 0.0, notes=agent_notes([DAILY], ["eu"])):
        pass
    windows = on(tmp_path, "list", "--json").json
    assert {one["why"] for one in windows} == {"nightly\nbackup"}
    assert "\n  nightly backup [backup-20" in on(tmp_path, "list").stdout
    last = windows[-1]["id"]
    assert on(tmp_path, "end", last).code == 0
    assert last not in [one["id"] for one in on(tmp_path, "list", "--json").json]


@pytest.mark.parametrize(
    ("words", "complaint"),
    [
        (["start", "soon", *WHY], '"soon" is not a duration; write it like'),
        (["start", "0s", *WHY], "it must be more than 0 and at most 7d"),
        (["start", "169h", *WHY], "it must be more than 0 and at most 7d"),
        (["start", "1h", "--why", " "], "Invalid value for --why: it is empty"),
        (["start", "1h", *WHY, "--at", "2099-12-24 02:00"], '"2099-12-24 02:00" has no time zone; write it'),
        (["start", "1h", *WHY, "--at", "tomorrow"], '"tomorrow" is not a date and time; write it like'),
        (["start", "1h", *WHY, "--at", "2020-12-24T02:00Z"], "2020-12-24 02:00:00 UTC is in the past"),
        (
            ["start", "1h", *WHY, "--shard", "asia"],
            "canary: canary.sqlite: there is no shard `asia`; there are: eu, us",
        ),
        (["end", "nightly"], "there is no maintenance nightly; in effect or planned: nothing"),
        (["list", "--journal", "gone"], "there is no journal at gone; `canary run` writes one"),
    ],
)
def test_an_invalid_maintenance_command_is_one_clear_error(place, words, complaint):
    done = on(place, *words)
    assert done.code == 2
    assert complaint in done.stderr
    assert on(place, "list", "--json").json == []


def test_maintenance_cannot_be_started_in_a_journal_without_an_agent_of_this_version(tmp_path):
    written(tmp_path / "canary.sqlite")
    done = on(tmp_path, "start", "1h", *WHY)
    assert done.code == 2
    assert "this journal does not list its shards yet" in done.stderr


@pytest.mark.slow
def test_the_remedy_for_a_locked_journal_is_to_end_the_lock(place):
    with closing(sqlite3.connect(place / "canary.sqlite", isolation_level=None)) as other:
        other.execute("BEGIN IMMEDIATE")
        done = on(place, "start", "1h", *WHY)
    assert done.code == 2
    assert "database is locked; end the program that holds its lock" in done.stderr


@pytest.mark.slow
def test_a_running_agent_confirms_maintenance_and_reports_its_end(tmp_path):
    config = tmp_path / "regions.toml"
    config.write_text(
        '[regions.eu]\nwatches = ["eu"]\n[shards.eu]\napi_key = "key"\nsecret_env = "SECRET"\n'
        'nodes = { eu-1 = "http://127.0.0.1:1" }\n'
    )
    journal = tmp_path / "canary.sqlite"
    words = ("run", "--json", "--listen", "none", "--config", config, "--journal", journal)
    with canary_running(*words, out=tmp_path / "events", environ={"SECRET": "a secret"}) as agent:
        wait_until(agent.events)
        began = time.time()
        assert canary("maintenance", "start", "1h", *WHY, cwd=tmp_path).code == 0
        event = agent.wait_event("maintenance", lambda one: not one["over"])
        assert event["window"]["why"] == "new disks"
        assert event["wall"] >= began - 1.0
        assert on(tmp_path, "end").code == 0
        agent.wait_event("maintenance", lambda one: one["over"])


def test_each_command_of_the_how_to_works(place):
    page = (ROOT / "docs" / "howto" / "alerts.md").read_text()
    commands = re.findall(r"canary (maintenance (?:start|end|list)[^`\n]*)", page)
    assert len(commands) >= 5
    for command in commands:
        planned = on(place, "list", "--json").json
        done = invoke(
            *[planned[-1]["id"] if word == "ID" else word for word in shlex.split(command)], cwd=place
        )
        assert done.code == 0, (command, done.stderr)


def test_the_help_of_the_group_names_its_commands():
    shown = invoke("maintenance", "--help", cwd=ROOT).stdout
    assert all(command in shown for command in ("start", "end", "list"))

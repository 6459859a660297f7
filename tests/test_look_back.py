"""`canary incidents ID` and `canary report` as a user runs them."""

import sqlite3
import webbrowser
from contextlib import closing
from pathlib import Path

import pytest

from canary.journal import follow, open_journal
from tests.journal.several_agents import outage_away, write
from tests.outputs.records import WALL_OFFSET_S, closed, heartbeat
from tests.outputs.report.outages import VIEW, export_all, outage_journal
from tests.support.proving import invoke


@pytest.fixture
def journal(tmp_path: Path) -> Path:
    """Return a journal with one old incident, i1."""
    return outage_journal(tmp_path)


@pytest.fixture
def calm(tmp_path: Path) -> Path:
    path = tmp_path / "calm.sqlite"
    with open_journal(path, "test", WALL_OFFSET_S, trace_view=VIEW) as journal:
        journal.append([closed(heartbeat(seq, float(seq))) for seq in range(1, 20)])
    return path


def test_the_last_incident_becomes_a_page_and_one_sentence(journal, tmp_path):
    done = invoke("report", "--journal", journal, cwd=tmp_path)
    assert done.code == 0, done.stderr
    sentence, where = done.stderr.splitlines()
    assert sentence.startswith("us-east: messages did not arrive, from 22:15:00 UTC for 1 min")
    assert where == "Written to report.html."
    page = (tmp_path / "report.html").read_text()
    assert sentence in page
    assert page.rstrip().endswith("</html>")


def test_the_page_is_opened_in_the_browser_or_else_its_path_is_shown(journal, tmp_path, monkeypatch):
    script = tmp_path / "browser"
    script.write_text(f'#!/bin/sh\necho "$1" > {tmp_path}/opened\n')
    script.chmod(0o755)
    for program, said in (
        (script, "Written to report.html."),
        ("false", f"No browser was found. Open {tmp_path}/report.html"),
    ):
        monkeypatch.setattr(webbrowser, "open", webbrowser.GenericBrowser(str(program)).open)
        done = invoke("report", "--open", "--journal", journal, cwd=tmp_path)
        assert (done.code, done.complaints[1:]) == (0, [said])
    assert (tmp_path / "opened").read_text() == f"{(tmp_path / 'report.html').as_uri()}\n"


def test_a_report_covers_the_selected_incident_or_period(journal, calm, tmp_path):
    page = tmp_path / "page.html"
    assert invoke("report", "--incident", "i1", "--journal", journal, "-o", page).code == 0
    assert "incident <code>i1</code>" in page.read_text()
    assert invoke("report", "--since", "1h", "--journal", journal, "-o", page).code == 0
    assert "Nothing could be judged between" in page.read_text()
    assert invoke("report", "--journal", calm, "-o", page).code == 0
    assert "No incident in the " in page.read_text()


def test_only_traces_that_a_collector_took_have_links(journal, tmp_path):
    page = tmp_path / "page.html"
    failed = heartbeat(100, 100.0)
    url = f"http://127.0.0.1:16686/trace/{failed.trace_id}"

    def shown() -> list[str]:
        invoke("report", "--since", "9999d", "--journal", journal, "-o", page)
        return [
            invoke("incidents", "--journal", journal).stdout,
            invoke("trace", failed.id, "--journal", journal).stdout,
            page.read_text(),
        ]

    before = shown()
    assert not any("/trace/" in text for text in before)
    assert f"its trace: canary trace --journal {journal} " in before[0]
    with follow(journal) as follower:
        export_all(follower)
    assert [url in text for text in shown()[1:]] == [True, True]


def test_a_report_in_json_has_the_same_numbers_and_writes_no_page(journal, tmp_path):
    done = invoke("report", "--json", "--journal", journal, cwd=tmp_path)
    assert done.json["incident"]["id"] == "i1"
    assert done.json["tried"]["deliveries"] == {"missed": 50, "total": 120}
    assert not (tmp_path / "report.html").exists()


@pytest.mark.parametrize(
    ("words", "complaint"),
    [
        (["report", "--incident", "i9"], "no incident i9; the last ones are i1"),
        (
            ["report", "-o", "/dev/null/report.html"],
            "cannot write /dev/null/report.html: Not a directory",
        ),
        (["incidents", "i9"], "no incident i9; the last ones are i1"),
        (["incidents", "i9", "--markdown"], "no incident i9; the last ones are i1"),
    ],
)
def test_a_missing_record_is_an_error_in_one_line(journal, words, complaint):
    done = invoke(*words, "--journal", journal)
    assert done.code == 2
    (line,) = done.complaints
    assert complaint in line


@pytest.mark.parametrize(
    "words",
    [
        ["report", "--incident", "i1", "--since", "1h"],
        ["report", "--since", "0s"],
        ["report", "--open", "--json"],
        ["incidents", "i1", "--open"],
        ["incidents", "--markdown"],
        ["incidents", "i1", "--markdown", "--json"],
    ],
)
def test_contradictory_options_are_a_usage_error(journal, words):
    done = invoke(*words, "--journal", journal)
    assert done.code == 2
    assert "Error: " in done.stderr


def test_one_incident_is_shown_by_its_id(journal):
    one, every = invoke("incidents", "i1", "--journal", journal), invoke("incidents", "--journal", journal)
    assert one.stdout == every.stdout
    assert invoke("incidents", "i1", "--json", "--journal", journal).json["id"] == "i1"


def test_a_post_mortem_begins_with_what_is_known(journal):
    done = invoke("incidents", "i1", "--markdown", "--journal", journal)
    assert done.code == 0, done.stderr
    assert done.stdout.startswith(
        "# Undelivered on us-east, 2023-11-14\n\n## Summary\n\nus-east: messages did not"
    )
    assert done.stdout.endswith("| | | |\n")


def test_an_empty_journal_has_nothing_to_report(tmp_path):
    with open_journal(tmp_path / "canary.sqlite", "test", 0.0):
        pass
    done = invoke("report", cwd=tmp_path)
    assert done.code == 2
    assert done.complaints == ["canary.sqlite: no heartbeat yet"]


# --- several journals ---------------------------------------------------------------------------------------


@pytest.fixture
def two(journal, tmp_path: Path) -> list[object]:
    """Return the options that name the journals of two agents, which have both reported the incident i1."""
    path = write(tmp_path / "singapore.sqlite", outage_away())
    return ["--journal", journal, "--journal", path]


def test_two_agents_that_saw_one_incident_show_one(two):
    done = invoke("incidents", "--details", *two)
    assert done.code == 0, done.stderr
    assert done.stdout.count("RESOLVED  us-east") == 1
    assert "missing inside 96% (25/26), outside 0% (0/76)" in done.stdout
    assert (
        "  seen from us-east: UNDELIVERED, since 2023-11-14 22:15:00 UTC, resolved after 60 s [i1]\n"
        in done.stdout
    )
    assert (
        "  seen from singapore: UNDELIVERED, since 2023-11-14 22:15:01 UTC, resolved after 62 s [i7]\n"
        in done.stdout
    )
    assert f"canary trace --journal {two[1]} --journal {two[3]} e1." in done.stdout
    (found,) = invoke("incidents", "--json", *two).json
    assert [(one["agent"], one["incident"]["id"]) for one in found["seen_by"]] == [
        ("us-east", "i1"),
        ("singapore", "i7"),
    ]
    assert invoke("incidents", "i7", "--json", *two).json == found


def test_a_report_and_a_post_mortem_of_two_journals_count_the_deliveries_of_both(two, tmp_path):
    page = tmp_path / "page.html"
    assert invoke("report", *two, "-o", page).code == 0
    assert "<span>seen from us-east, singapore</span>" in page.read_text()
    assert invoke("report", "--json", *two).json["tried"]["deliveries"] == {"missed": 100, "total": 189}
    post_mortem = invoke("incidents", "i1", "--markdown", *two).stdout
    assert "Incident `i1` of fleet `test`, seen from `us-east`, `singapore`." in post_mortem


def test_the_trace_of_a_heartbeat_has_the_receivers_of_both_agents(two):
    name = heartbeat(100, 100.0).id
    assert len(invoke("trace", name, "--json", *two).json["settled"]) == 3
    assert invoke("trace", name, *two).stdout.count("receive") == 3
    assert invoke("trace", "--last-failed", "--json", *two).json["heartbeat"]["seq"] == 149


@pytest.mark.parametrize("command", [["incidents"], ["report"], ["trace"]])
def test_a_journal_that_cannot_be_read_is_named_and_the_others_are_shown(journal, tmp_path, command):
    (tmp_path / "broken.sqlite").write_bytes(b"no journal" * 1000)
    unreadable = ["--journal", tmp_path / "missing.sqlite", "--journal", tmp_path / "broken.sqlite"]
    done = invoke(*command, *unreadable, "--journal", journal, cwd=tmp_path)
    assert done.code == 3
    missing, broken, *_ = done.complaints
    assert missing == f"there is no journal at {tmp_path}/missing.sqlite; `canary run` writes one"
    assert broken.startswith(f"{tmp_path}/broken.sqlite is not a journal")
    shown = (tmp_path / "report.html").read_text() if command == ["report"] else done.stdout
    assert "us-east" in shown
    assert invoke(*command, *unreadable, cwd=tmp_path).code == 2


def test_a_journal_that_is_damaged_further_on_is_left_out(two, tmp_path):
    """The file opens, and only a row of an incident cannot be decoded."""
    with closing(sqlite3.connect(tmp_path / "singapore.sqlite")) as database, database:
        database.execute("UPDATE incidents SET body = x'00'")
    done = invoke("incidents", "--details", *two)
    assert done.code == 3
    (line,) = done.complaints
    assert line.startswith(f"the journal {tmp_path}/singapore.sqlite is damaged")
    assert "seen from us-east" in done.stdout
    assert "seen from singapore" not in done.stdout


def test_the_journal_in_the_environment_variable_may_have_a_colon_in_its_name(journal, tmp_path):
    journal.rename(tmp_path / "a:b.sqlite")
    assert invoke("incidents", CANARY_JOURNAL=str(tmp_path / "a:b.sqlite")).stdout.startswith("i1 ")


def test_report_and_incidents_take_an_incident_and_a_period_in_the_same_forms(journal):
    (listed,) = invoke("incidents", "--json", "--journal", journal).json
    for command in ("report", "incidents"):
        words = (command, "--json", "--journal", journal)
        assert invoke(*words, listed["id"]).json == invoke(*words, "--incident", listed["id"]).json
        assert invoke(*words, "other").code == 2
        assert invoke(*words, listed["id"], "--incident", "other").code == 2
        assert invoke(*words, listed["id"], "--since", "1h").code == 2
    assert invoke("incidents", "--since", "9000w", "--json", "--journal", journal).json == [listed]
    assert invoke("incidents", "--since", "1h", "--journal", journal).stdout == "No incident in this time.\n"

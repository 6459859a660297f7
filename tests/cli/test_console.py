"""Tests the width of printed text: it fits a terminal, and elsewhere is never wrapped.

Commands are never wrapped. Also the errors that end a command.
"""

from pathlib import Path
from random import Random

import pytest
import trio
from msgspec.structs import replace

from canary.cli.actions.rehearse import _exit_code
from canary.cli.catalogue import print_catalogue_score
from canary.cli.console import (
    can_redraw,
    exit_on_error,
    format_json,
    journal_words,
    output_console,
    trace_command,
)
from canary.cli.result_files import write_report
from canary.cli.view import view_of
from canary.config import ConfigError, Problem
from canary.errors import UserError
from canary.events import Detached
from canary.journal import JournalError
from canary.outputs.feed import Feed
from canary.plan import make_plan
from canary.rehearsal.confusion import FaultScore, catalogue_score
from tests.outputs.records import FAR, closed, heartbeat
from tests.support.simulated import own_regions


def test_a_long_line_is_wrapped_to_the_width_of_a_terminal_but_not_in_a_pipe(monkeypatch, capsys):
    monkeypatch.setenv("COLUMNS", "80")
    output_console().print("word " * 100)
    assert len(capsys.readouterr().out.splitlines()) == 1
    monkeypatch.setenv("FORCE_COLOR", "1")
    monkeypatch.setenv("TERM", "xterm")
    output_console().print("word " * 100)
    assert max(map(len, capsys.readouterr().out.splitlines())) <= 80


@pytest.mark.parametrize(("term", "redraws"), [("xterm", True), ("dumb", False)])
def test_a_terminal_that_only_adds_lines_gets_no_live_screen(monkeypatch, term, redraws):
    monkeypatch.setenv("TERM", term)
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    assert can_redraw() is redraws


def play(fault: str, failures: list[str]) -> FaultScore:
    return FaultScore(
        fault=fault,
        expected="late",
        said="late",
        also=[],
        scope_expected="",
        scope_said=[],
        reason="",
        flagged_after_s=1.0,
        flagged_within_s=2.0,
        resolved_after_s=3.0,
        healthy_s=4.0,
        false_pages=[],
        heartbeats=5,
        took_s=6.0,
        failures=failures,
    )


@pytest.mark.parametrize(
    ("plays", "many", "folder"),
    [
        ([play("late-8s", [])], "1 fault played", "000-late-8s"),
        ([play("late-8s", []), play("lost", [])], "2 faults played", "000-late-8s"),
        ([play("late-8s", []), play("lost", ["not reported"])], "2 faults played", "001-lost"),
    ],
)
@pytest.mark.parametrize("terminal", [True, False])
def test_the_catalogue_result_ends_with_the_journal_of_the_first_failed_play_on_one_line(
    monkeypatch, capsys, plays, many, folder, terminal
):
    monkeypatch.setenv("COLUMNS", "80")
    if terminal:
        monkeypatch.setenv("FORCE_COLOR", "1")
        monkeypatch.setenv("NO_COLOR", "1")
    work = Path("/a/long/way") / ("down" * 20)
    print_catalogue_score(catalogue_score(plays, 60.0), work)
    printed = capsys.readouterr().out
    assert f"{many} in 60 s" in printed
    command = f"canary incidents --journal {work}/{folder}/journal.sqlite"
    assert printed.splitlines()[-1] == f"See the incidents: {command}"


def test_a_catalogue_on_a_busy_machine_is_inconclusive_if_that_explains_every_failure(capsys):
    busy = replace(play("lost", ["not reported"]), inconclusive="this machine was too busy")
    score = catalogue_score([play("late-8s", []), busy], 60.0)
    assert _exit_code(score) == 3
    print_catalogue_score(score, Path("work"))
    printed = capsys.readouterr().out
    assert "INCONCLUSIVE  this machine was too busy" in printed
    assert "NOT AS EXPECTED" not in printed
    assert _exit_code(catalogue_score([play("late-8s", ["not reported"]), busy], 60.0)) == 1
    assert _exit_code(catalogue_score([play("late-8s", [])], 60.0)) == 0


async def test_a_line_of_the_log_appears_when_its_second_is_over(tmp_path, capsys, autojump_clock):
    """Also if no event follows that is logged itself, but only heartbeats that arrive."""
    plan, feed = make_plan(own_regions(), Random(1)), Feed()
    view = view_of(plan, 0.0, as_json=False, journal=tmp_path / "journal.sqlite")
    output = view.output(feed.put)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(view, feed)
        for event in (
            Detached(FAR, 100.0, "too slow"),
            closed(heartbeat(1, 100.5)),
            closed(heartbeat(2, 101.5)),
        ):
            assert capsys.readouterr().out == ""
            output(event)
            await trio.sleep(0.1)
        assert "1 test client detached from the chat: too slow" in capsys.readouterr().out
        feed.close()


def test_a_command_to_copy_names_the_journals_unless_there_is_only_the_default_one():
    usual, other = Path("canary.sqlite"), Path("of eu.sqlite")
    assert (journal_words(usual), trace_command(usual)) == ("", "canary trace")
    assert journal_words(usual, other) == " --journal canary.sqlite --journal 'of eu.sqlite'"
    assert trace_command(other) == "canary trace --journal 'of eu.sqlite'"


def test_json_is_indented_and_ends_with_a_line_end():
    assert format_json({"a": [1]}) == b'{\n  "a": [\n    1\n  ]\n}\n'


WRONG = ConfigError([Problem("fleet", 1, "is empty"), Problem("shards", None, "missing")])
FULL, LOCKED = UserError("no answer\nand no\x1bhope"), JournalError("another agent writes the journal")


@pytest.mark.parametrize(
    ("error", "code", "lines"),
    [
        (FULL, 3, ["no answer", "and no hope"]),
        (LOCKED, 2, ["another agent writes the journal"]),
        (WRONG, 2, ["a.toml: line 1: fleet: is empty", "a.toml: shards: missing"]),
        (KeyboardInterrupt(), 130, []),
        (
            BaseExceptionGroup("", [FULL, ExceptionGroup("", [LOCKED, FULL])]),
            2,
            ["no answer", "and no hope", "another agent writes the journal"],
        ),
        (BaseExceptionGroup("", [LOCKED, KeyboardInterrupt()]), 130, ["another agent writes the journal"]),
    ],
)
def test_a_known_error_ends_a_command_with_its_text_and_code(capsys, error, code, lines):
    with pytest.raises(SystemExit) as ended, exit_on_error("a.toml"):
        raise error
    assert ended.value.code == code
    assert capsys.readouterr().err.splitlines() == [f"canary: {line}" for line in lines]


def test_a_bug_beside_a_known_error_is_raised():
    with pytest.raises(ExceptionGroup), exit_on_error():
        raise ExceptionGroup("", [LOCKED, KeyError("a bug")])


def test_a_report_that_cannot_be_written_is_one_line_and_no_error(tmp_path, capsys):
    write_report(tmp_path / "report", "größer")
    assert (tmp_path / "report").read_text(encoding="utf-8") == "größer"
    write_report(tmp_path / "report" / "x", "text")
    assert capsys.readouterr().err == f"canary: cannot write {tmp_path}/report/x: Not a directory\n"

"""The file of `--junit` or `rehearse --json` describes this run, however it ends."""

import json
import os
import signal
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest

from canary.cli.result_files import UNFINISHED, ResultFile
from tests.cli.virtual_time import invoke_in_virtual_time
from tests.support.proving import HANG_S, canary_running, invoke, wait_until

PASSED = '<testsuite tests="1"><testcase name="yesterday"/></testsuite>'
CLOSED_PORT = (
    '[shards.chat]\ndriver = "stream"\nurl = "http://127.0.0.1:1"\napi_key = "k"\nsecret_env = "KEY"\n'
)
KEY = "s" * 32
GATE = ("gate", "--candidate", "new")


@pytest.fixture
def stale(tmp_path: Path) -> Path:
    """The result of an earlier run, beside a configuration."""
    (tmp_path / "regions.toml").write_text(CLOSED_PORT)
    path = tmp_path / "result.xml"
    path.write_text(PASSED)
    return path


def error_in(path: Path) -> str:
    (case,) = ElementTree.parse(path).getroot()
    return case.find("error").text


def test_missing_folders_are_made(stale, tmp_path):
    done = invoke_in_virtual_time("check", "--junit", "reports/chat/canary.xml", cwd=tmp_path, KEY=KEY)
    assert done.code == 3
    assert ElementTree.parse(tmp_path / "reports/chat/canary.xml").getroot()[0].get("name") == "diagnosis"


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        (["check", "--config", "none.toml"], "none.toml"),
        (["driver-check", "--config", "none.toml"], "none.toml"),
        ([*GATE, "--config", "none.toml"], "none.toml"),
        (["check", "--max-p95", "soon"], "is not a duration"),
        (["check", "--quite"], "No such option"),
        (["check", "--quiet", "--json"], "not both"),
        (["check", "--journal", "regions.toml"], "would overwrite the configuration"),
        (["check", "--journal", "."], "exists already"),
        (["gate"], "--candidate"),
    ],
)
def test_an_error_replaces_the_result_of_an_earlier_run(stale, tmp_path, words, reason):
    done = invoke(*words, "--junit", stale, cwd=tmp_path, KEY=KEY)
    assert done.code == 2
    assert reason in error_in(stale)


def test_a_wrong_option_does_not_lift_the_protection_of_inputs(stale, tmp_path):
    assert invoke("check", "--quite", "--junit", "regions.toml", cwd=tmp_path).code == 2
    assert (tmp_path / "regions.toml").read_text() == CLOSED_PORT


def test_a_rehearsal_that_does_not_begin_leaves_no_earlier_score_or_events(tmp_path):
    score, events = tmp_path / "score.json", tmp_path / "score.events.jsonl"
    score.write_text('{"ok": true}')
    events.write_text("{}\n")
    assert invoke("rehearse", "unknown", "--json", score, cwd=tmp_path).code == 2
    written = json.loads(score.read_text())
    assert (written["ok"], events.read_text()) == (False, "")
    assert "no scenario `unknown`" in written["error"]


def test_a_killed_command_leaves_an_error(stale, tmp_path, monkeypatch):
    monkeypatch.setenv("KEY", KEY)
    words = [*GATE, "--config", tmp_path / "regions.toml", "--journal", tmp_path / "j", "--junit", stale]
    with canary_running(*words, out=tmp_path / "out") as running:
        wait_until((tmp_path / "j").exists)
        running.process.send_signal(signal.SIGKILL)
        running.process.wait(HANG_S)
    assert error_in(stale) == UNFINISHED


@pytest.mark.parametrize(
    ("ending", "reason"), [(KeyError("a token"), "a bug in canary"), (KeyboardInterrupt(), "interrupted")]
)
def test_an_exception_is_named_without_its_text(stale, ending, reason):
    with pytest.raises(type(ending)), ResultFile(stale, "check", "junit").of_this_run():
        raise ending
    assert reason in error_in(stale)
    assert "a token" not in stale.read_text()


def end_with_result(path: Path, code: int) -> None:
    result = ResultFile(path, "check", "junit")
    with result.of_this_run():
        result.write(PASSED)
        sys.exit(code)


@pytest.mark.parametrize(("verdict", "code"), [(0, 2), (1, 1)])
def test_a_command_does_not_succeed_without_its_file(stale, capsys, verdict, code):
    with pytest.raises(SystemExit, match=str(code)):
        end_with_result(stale / "below", verdict)
    assert capsys.readouterr().err == f"canary: cannot write {stale}/below: Not a directory\n"


def test_a_pipe_gets_one_document():
    reading, writing = os.pipe()
    with os.fdopen(reading) as pipe:
        with os.fdopen(writing, "w"), pytest.raises(SystemExit):
            end_with_result(Path(f"/dev/fd/{writing}"), 0)
        assert pipe.read() == PASSED

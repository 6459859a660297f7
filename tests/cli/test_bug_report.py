"""What a command prints when a bug ends it."""

import os
import subprocess
import sys

import pytest

from canary.cli.bug_report import print_bug_report
from canary.errors import UserError
from tests.support.proving import ROOT


def raised(error: BaseException) -> BaseException:
    try:
        raise error
    except BaseException as caught:  # noqa: BLE001 - it is returned with its traceback
        return caught


def nested(error: BaseException, depth: int) -> BaseException:
    for _ in range(depth):
        error = raised(BaseExceptionGroup("Exceptions from Trio nursery", [error]))
    return error


def test_a_report_begins_with_the_bug_however_deep_and_whatever_is_beside_it(capsys):
    others = [raised(UserError("locked")), raised(KeyboardInterrupt())]
    bugs = [nested(raised(KeyError("s3cret")), 15) for _ in range(50)]
    print_bug_report(BaseExceptionGroup("", [*others, *bugs]))
    report = capsys.readouterr().err
    assert report.startswith(f"canary: KeyError in {__name__}:")
    assert report.count("KeyError") == 1
    assert "UserError" in report
    assert "s3cret" not in report
    assert len(report.splitlines()) < 10


def test_a_report_stays_short_with_endless_calls_and_causes(capsys):
    def recurse() -> None:
        recurse()

    with pytest.raises(RecursionError) as caught:
        recurse()
    caught.value.__cause__ = raised(OSError("s3cret"))
    caught.value.__cause__.__cause__ = caught.value
    print_bug_report(caught.value)
    report = capsys.readouterr().err
    assert "Caused by OSError in " in report
    assert "s3cret" not in report
    assert len(report.splitlines()) <= 20


def test_a_variable_adds_the_text_of_the_error(capsys, monkeypatch):
    monkeypatch.setenv("CANARY_TRACEBACK", "1")
    print_bug_report(nested(raised(KeyError("the key")), 15))
    assert "KeyError: 'the key'" in capsys.readouterr().err


def test_a_bug_ends_a_command_with_a_code_that_does_not_blame_the_chat():
    """Python itself would end with 1, on which a rollout behind `canary gate` rolls the build back."""
    program = "from canary.cli import cli, main; cli.command('divide')(lambda: 1 / 0); main()"
    environ = os.environ | {"CANARY_TRACEBACK": ""}
    done = subprocess.run(
        [sys.executable, "-c", program, "divide"], capture_output=True, text=True, cwd=ROOT, env=environ
    )
    assert done.returncode == 70
    assert done.stderr.startswith("canary: ZeroDivisionError in __main__:1")
    assert "Traceback" in done.stderr  # other tests search the output of agents for this word

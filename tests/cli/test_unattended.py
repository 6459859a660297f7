"""The options of `canary run` for cron."""

import os
import sys

import click
import pytest

from canary.cli.console import say, write
from canary.cli.unattended import load_env_file, output_only_on_failure
from tests.support.proving import invoke


def test_values_are_literal_unless_they_are_quoted(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "environ", {"A": "old"})
    (tmp_path / "secrets").write_text("# keys\nA=x?a=1&b=${A}#3\r\n\nexport B='two words' # new\n")
    load_env_file(tmp_path / "secrets")
    assert os.environ == {"A": "x?a=1&b=${A}#3", "B": "two words"}


@pytest.mark.parametrize("line", ["sesame", "KEY: sesame", "KEY='sesame", "KEY='open' sesame"])
def test_a_wrong_line_is_named_and_not_quoted(tmp_path, caplog, line):
    (tmp_path / "secrets").write_text(f"\n{line}\nNEXT='a'\n")
    with pytest.raises(click.BadParameter, match="line 2") as raised:
        load_env_file(tmp_path / "secrets")
    assert "sesame" not in str(raised.value)
    assert caplog.records == []


@pytest.mark.parametrize(("code", "shown"), [(0, ("", "")), (3, ("log\n", "result\n"))])
def test_only_a_run_that_is_not_healthy_prints(capsys, code, shown):
    def run():
        write("log\n")
        say("result")
        sys.exit(code)

    with pytest.raises(SystemExit, match=str(code)), output_only_on_failure():
        run()
    assert capsys.readouterr() == shown


@pytest.mark.parametrize(("options", "words"), [((), "needs --for"), (("--for", "1m"), "cannot be read")])
def test_a_quiet_run_prints_its_errors(tmp_path, options, words):
    done = invoke("run", "--quiet", *options, cwd=tmp_path)
    assert (done.code, words in done.stderr) == (2, True)

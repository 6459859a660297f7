"""Keeps the result file of a command, such as that of `--junit`, true for this run, however the run ends.

CI systems read whatever file they find. So a command first replaces the file of an earlier run by an error,
which is what remains after kill -9. Its result, or the reason why it has none, then replaces that error.
"""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Literal

import click

from canary.cli.console import ErrorExit, format_json, say
from canary.errors import bug_text
from canary.outputs.junit import Case, CaseOutcome, junit_text

UNFINISHED = "the command has not finished: it was killed, or still runs"


def write_file(path: Path, text: str) -> str:
    """Write a file, and create its folders. Return why that failed, or an empty string."""
    try:
        if not path.parent.exists():
            path.parent.mkdir(parents=True, exist_ok=True)
        # In place, because the file may be a link, a pipe, or mounted into a container.
        path.write_text(text, encoding="utf-8")
    except OSError as error:
        return f"cannot write {path}: {error.strerror}"
    return ""


def write_report(path: Path, text: str) -> None:
    """Write the result of a command, through its `ResultFile` if it has one. If that fails, print why."""
    context = click.get_current_context(silent=True)
    result = context.find_object(ResultFile) if context else None
    if result and result.path == path:
        result.write(text)
    elif problem := write_file(path, text):
        say(f"canary: {problem}")


class ResultFile:
    """The file for the result of one run of `command`, such as `check`."""

    def __init__(self, path: Path, command: str, file_format: Literal["junit", "json"]) -> None:
        self.path, self._command, self._format = path, command, file_format
        self._has_result = False
        self._problem = ""
        """Why the last write has failed."""

    @contextmanager
    def of_this_run(self) -> Iterator[None]:
        """Run the command in the `with` block. If it ends without a call of `write`, write the reason.

        A file that cannot be written turns the exit code 0 into 2. Other codes stay: they are the verdict.
        """
        is_stream = os.path.exists(self.path) and not os.path.isfile(self.path)
        if not is_stream:  # the reader of a pipe expects one document
            self.write_error(UNFINISHED)
        try:
            yield
        except BaseException as ending:
            if not self._has_result:
                self.write_error(_reason(ending))
            if self._problem and isinstance(ending, SystemExit) and not ending.code:
                sys.exit(2)
            raise

    def write(self, text: str) -> None:
        """Write the result. If that fails, print why."""
        self._has_result = True
        self._replace(text)

    def write_error(self, reason: str) -> None:
        """Write that there is no result, in a form that no reader takes for a success."""
        if self._format == "json":
            self._replace(format_json({"ok": False, "error": reason}).decode())
            return
        first_line = reason.partition("\n")[0]
        case = Case(f"canary.{self._command}", "result", CaseOutcome.ERROR, first_line, "no-result", reason)
        self._replace(junit_text(f"canary {self._command}", [case], 0.0))

    def _replace(self, text: str) -> None:
        reported, self._problem = self._problem, write_file(self.path, text)
        if self._problem not in ("", reported):
            say(f"canary: {self._problem}")


def _reason(ending: BaseException) -> str:
    match ending:
        case ErrorExit() if ending.lines:
            return "\n".join(ending.lines)
        case click.ClickException():
            return ending.format_message()
        case KeyboardInterrupt() | click.Abort() | SystemExit(code=130):
            return "the command was interrupted"
        case SystemExit():
            return f"the command ended without a result (exit code {ending.code})"
        case _:
            return f"a bug in canary has ended the command: {bug_text(ending)}"

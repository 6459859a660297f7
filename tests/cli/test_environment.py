"""An environment variable that a library cannot read is ignored with one line, and does not end the
program.
"""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
import websockets

from canary.cli.environment import ignore_invalid_numbers

READ_AS_NUMBER = re.compile(r'(?:int|float)\(\s*os\.environ\.get\(\s*"(\w+)"')


def left(name: str, text: str) -> tuple[bool, list[str]]:
    """Return whether the variable is kept, and the lines about it."""
    environ, lines = {name: text, "OTHER": "x"}, list[str]()
    ignore_invalid_numbers(environ, lines.append)
    assert environ["OTHER"] == "x"
    return name in environ, lines


def test_every_number_that_websockets_reads_at_its_import_is_checked():
    sources = Path(websockets.__file__).parent.rglob("*.py")
    names = {name for path in sources for name in READ_AS_NUMBER.findall(path.read_text())}
    assert len(names) > 8
    for name in names:
        kept, lines = left(name, "16k")
        assert not kept
        assert len(lines) == 1
        assert name in lines[0]


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("WEBSOCKETS_MAX_LOG_SIZE", "100"),
        ("WEBSOCKETS_BACKOFF_FACTOR", "1.5"),
        ("WEBSOCKETS_USER_AGENT", "canary"),
        ("OTEL_SPAN_EVENT_COUNT_LIMIT", "0"),
        ("OTEL_SERVICE_NAME", "canary"),
    ],
)
def test_a_valid_variable_is_kept(name, text):
    assert left(name, text) == (True, [])


@pytest.mark.parametrize("text", ["1.5", "-1", "one", "\x1b[31m"])
def test_an_invalid_number_is_named_in_one_printable_line(text):
    kept, (line,) = left("OTEL_SPAN_EVENT_COUNT_LIMIT", text)
    assert not kept
    assert line.isprintable()


def test_an_empty_variable_means_the_default():
    assert left("WEBSOCKETS_MAX_LOG_SIZE", "") == left("WEBSOCKETS_MAX_LOG_SIZE", " ") == (False, [])


def test_a_command_runs_with_variables_that_its_libraries_cannot_read():
    environ = os.environ | {"WEBSOCKETS_MAX_LOG_SIZE": "abc", "OTEL_SPAN_LINK_COUNT_LIMIT": "abc"}
    done = subprocess.run(
        [sys.executable, "-m", "canary", "driver-check", "--help"],
        env=environ,
        capture_output=True,
        text=True,
        check=True,
    )
    assert [line.split()[4] for line in done.stderr.splitlines()] == [
        "WEBSOCKETS_MAX_LOG_SIZE",
        "OTEL_SPAN_LINK_COUNT_LIMIT",
    ]

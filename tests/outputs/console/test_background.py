"""A reader that stops, or a full disk, holds up no write."""

import os
import re
import resource
import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout, suppress
from io import StringIO
from threading import Timer
from typing import TextIO

import pytest

from canary.outputs.console.background import BACKLOG_BYTES_MAX, PATIENCE_S, background_output, is_behind
from tests.journal.journals import limited
from tests.support.proving import HANG_S, wait_until

LINE_BYTES = 1000
LINES = 2 * BACKLOG_BYTES_MAX // LINE_BYTES


@contextmanager
def pipe() -> Iterator[tuple[TextIO, TextIO]]:
    reading, writing = os.pipe()
    with open(reading, encoding="ascii") as reader, open(writing, "w", encoding="ascii") as writer:
        yield reader, writer


def print_too_much() -> None:
    for number in range(LINES):
        print(str(number).ljust(LINE_BYTES - 1))


def dropped(text: str) -> int:
    return sum(map(int, re.findall(r"canary: (\d+) lines of [a-z ]*output were dropped", text)))


def reading_after(delay_s: float, reader: TextIO, lines: list[str]) -> Timer:
    thread = Timer(delay_s, lines.extend, [reader])
    thread.start()
    return thread


@pytest.mark.parametrize("is_blocking", [True, False])
def test_the_newest_lines_wait_for_the_reader_and_the_others_are_counted(is_blocking):
    lines: list[str] = []
    with pipe() as (reader, writer), redirect_stdout(writer), redirect_stderr(StringIO()) as errors:
        os.set_blocking(writer.fileno(), is_blocking)
        with background_output():
            print_too_much()
            assert is_behind(sys.stdout)
            reading = reading_after(0, reader, lines)
            wait_until(lambda: not is_behind(sys.stdout), HANG_S)
            assert dropped(errors.getvalue())
        writer.close()
        reading.join()
    numbers = [int(line) for line in lines]
    assert numbers == sorted(numbers)
    assert numbers[-1] == LINES - 1
    assert len(numbers) + dropped(errors.getvalue()) == LINES
    assert BACKLOG_BYTES_MAX < len(numbers) * LINE_BYTES < 1.5 * BACKLOG_BYTES_MAX


@pytest.mark.slow
def test_a_log_that_is_never_read_does_not_keep_a_command_from_ending():
    with pipe() as (reader, writer), redirect_stdout(writer), redirect_stderr(StringIO()) as errors:
        with background_output():
            print_too_much()
        os.set_blocking(reader.fileno(), False)
        taken = os.read(reader.fileno(), BACKLOG_BYTES_MAX)
    assert taken.endswith(b"\n")
    # The write that was in progress may have got through.
    assert 0 <= taken.count(b"\n") + dropped(errors.getvalue()) - LINES <= 4


@pytest.mark.slow
def test_a_result_waits_for_a_reader_that_has_stopped():
    lines: list[str] = []
    with pipe() as (reader, writer), redirect_stdout(writer), redirect_stderr(writer):
        with background_output():
            print_too_much()
            print("the result", file=sys.stderr)
            reading = reading_after(2.5 * PATIENCE_S, reader, lines)
        writer.close()
        reading.join()
    assert lines[-2] == "the result\n"
    assert len(lines) - 2 + dropped(lines[-1]) == LINES


@pytest.mark.slow
def test_after_ctrl_c_a_result_does_not_wait():
    with pipe() as (_, writer), redirect_stdout(writer), redirect_stderr(writer):
        with suppress(KeyboardInterrupt), background_output():
            print_too_much()
            stream = sys.stdout
            raise KeyboardInterrupt
        assert is_behind(stream)


def test_the_log_continues_when_its_disk_has_room_again(tmp_path):
    path = tmp_path / "log"
    with (
        path.open("w") as log,
        redirect_stdout(log),
        redirect_stderr(StringIO()) as errors,
        background_output(),
    ):
        print("before")
        with limited(resource.RLIMIT_FSIZE, 20):
            for number in range(3000):
                print(f"lost {number}")
            wait_until(lambda: not is_behind(sys.stdout), HANG_S)
        print("after")
    lines = path.read_text().splitlines()
    assert (lines[0], lines[-1]) == ("before", "after")
    assert errors.getvalue().count("standard output has gaps until there is room for it") == 1

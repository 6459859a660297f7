"""Output of all commands: text, JSON, tables and live views; and how known errors end a command."""

import os
import sys
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from shlex import quote
from typing import Any, NoReturn, TextIO

import msgspec
from rich.console import Console

from canary.cli.default_files import DEFAULT_JOURNAL
from canary.errors import UserError, innermost_errors
from canary.outputs.console.terminal import TextConsole, wrap
from canary.outputs.text import json_text, printable

PIPE_COLUMNS = 10_000
"""Width of tables that do not go to a terminal; wider than any table or line, so that nothing is wrapped."""


def write(line: str) -> None:
    """Write text to standard output and flush it, so that a pipe gets it at once. No line end is added."""
    sys.stdout.write(line)
    sys.stdout.flush()


def say(text: str) -> None:
    """Print text to standard error, without control characters. Do nothing if standard error is closed.

    On a terminal, lines are wrapped between words.
    """
    with suppress(OSError, ValueError):
        print(fitted(printable(text), sys.stderr), file=sys.stderr, flush=True)


def fitted(text: str, stream: TextIO) -> str:
    """Return the text with its lines wrapped between words, if `stream` is a terminal."""
    with suppress(OSError):
        if stream.isatty() and (width := os.get_terminal_size(stream.fileno()).columns):
            return wrap(text, width)
    return text


def print_json(value: Any) -> None:
    """Print a value as indented JSON to standard output."""
    sys.stdout.buffer.write(format_json(value))


def format_json(value: Any) -> bytes:
    """Return a value as indented JSON that ends with a newline."""
    return msgspec.json.format(json_text(value), indent=2).encode() + b"\n"


def output_console() -> Console:
    """Return a console for printing tables to standard output.

    In a pipe or a file, lines are neither wrapped nor cut off, because a reader there cannot widen the
    window.
    """
    console = TextConsole()
    if not console.is_terminal:
        console.width = PIPE_COLUMNS
    return console


def can_redraw() -> bool:
    """Return True if standard output is a terminal that can replace what it shows.

    One with `TERM=dumb` only adds lines.
    """
    return sys.stdout.isatty() and not Console().is_dumb_terminal


def trace_command(journal: Path, *others: Path) -> str:
    """Return the beginning of a command that shows a trace from one or more journal files.

    The id of the trace must follow. The result is `canary trace` for the default file, and otherwise, for
    example, `canary trace --journal old.sqlite`.
    """
    return f"canary trace{journal_words(journal, *others)}"


def journal_words(*journals: Path) -> str:
    """Return the options that name these journal files in a command, such as ` --journal old.sqlite`.

    The result begins with a space. It is empty for the default file.
    """
    if journals == (DEFAULT_JOURNAL,):
        return ""
    return "".join(f" --journal {quote(str(path))}" for path in journals)


# --- errors -------------------------------------------------------------------------------------------------


class ErrorExit(SystemExit):
    """Ends a command that has printed the errors in `lines`."""

    def __init__(self, code: int, lines: Sequence[str]) -> None:
        super().__init__(code)
        self.lines = lines


def exit_with(error: str) -> NoReturn:
    """Print an error to standard error and end the program with exit code 2."""
    say(f"canary: {error}")
    raise ErrorExit(2, [error])


def run_main[T](main: Callable[[], Awaitable[T]]) -> T:
    """Run the async function `main` with trio and return its result.

    If it raises a UserError, print the error and exit: with code 2 if the user can correct the error, else
    with code 3. After Ctrl-C, exit with code 130.
    """
    import trio  # here because the commands that only read the journal do not need it

    with exit_on_error():
        return trio.run(main)


KNOWN_ERRORS = (UserError, KeyboardInterrupt)
"""Errors with a text for the user. Any other exception is a bug."""


@contextmanager
def exit_on_error(config_path: str = "") -> Iterator[None]:
    """Run the `with` block. If it raises a UserError, print the error and exit.

    The exit code is 2 if the user can correct the error, and 3 if not. After Ctrl-C, it is 130. Any other
    exception is a bug, and passes. `config_path` is printed before each configuration error.
    """
    try:
        yield
    except KNOWN_ERRORS as error:
        _print_and_exit([error], config_path)
    except BaseExceptionGroup as group:
        _, unknown = group.split(KNOWN_ERRORS)
        if unknown is not None:
            raise
        _print_and_exit(innermost_errors(group), config_path)


def _print_and_exit(errors: Sequence[BaseException], config_path: str) -> NoReturn:
    """Print the errors to standard error, each text only once, and exit.

    The exit code is 130 after Ctrl-C, 2 if the user can correct one of the errors, and else 3. `config_path`
    is printed before each configuration error.
    """
    texts = list(dict.fromkeys(text for error in errors for text in _texts(error, config_path)))
    for text in texts:
        say(f"canary: {text}")
    raise ErrorExit(_exit_code(errors), texts)


def _texts(error: BaseException, config_path: str) -> list[str]:
    from canary.config import ConfigError  # here because a command without an error may not need it

    match error:
        case KeyboardInterrupt():
            return []
        case ConfigError() if config_path:
            return [f"{config_path}: {problem}" for problem in error.problems]
        case _:
            return str(error).splitlines()


def _exit_code(errors: Sequence[BaseException]) -> int:
    # 130 after Ctrl-C, 2 if the user can correct one of the errors, else 3 (inconclusive).
    if any(isinstance(error, KeyboardInterrupt) for error in errors):
        return 130
    codes = {error.exit_code for error in errors if isinstance(error, UserError)}
    return 2 if 2 in codes else 3

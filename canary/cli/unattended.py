"""What lets cron start `canary run` without a shell script: the options `--env-file` and `--quiet`."""

import logging
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from io import StringIO
from pathlib import Path

import click
from dotenv import dotenv_values

from canary.cli.environment import import_readers
from canary.loading.encoding import read_text


def load_env_file(path: Path) -> None:
    """Add the lines NAME=VALUE of a file to the environment. Raises click.BadParameter."""
    try:
        os.environ.update(_assignments(path))
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or error
        raise click.BadParameter(f"{path}: {reason}", param_hint="--env-file") from None
    import_readers()


def _assignments(path: Path) -> Iterator[tuple[str, str]]:
    # `dotenv_values` only logs a line that it cannot read. So it gets one at a time, and must return a value.
    logging.getLogger("dotenv").setLevel(logging.ERROR)
    for number, line in enumerate(map(str.strip, read_text(path).split("\n")), 1):
        if not line or line.startswith("#"):
            continue
        values = dotenv_values(stream=StringIO(line), interpolate=False)
        assignments = [(name, value) for name, value in values.items() if value is not None]
        if not assignments:
            # The line is not quoted, because it has a secret.
            raise ValueError(f"line {number} is not NAME=VALUE, NAME='VALUE' or NAME=\"VALUE\"")
        yield from assignments


class _HeldErrors(StringIO):
    has_failure = False


def say_loss(line: str) -> None:
    """Print a line about lost results or alerts. It is a failure for `output_only_on_failure`."""
    from canary.cli.console import say  # here because --help must be fast

    if isinstance(sys.stderr, _HeldErrors):
        sys.stderr.has_failure = True
    say(line)


@contextmanager
def output_only_on_failure() -> Iterator[None]:
    """Hold back all output of the block, and print it unless the block succeeds or exits with 0."""
    out, errors = StringIO(), _HeldErrors()  # in memory, because the disk may be full
    try:
        with redirect_stdout(out), redirect_stderr(errors):
            yield
    except BaseException as end:
        if not isinstance(end, SystemExit) or end.code:
            errors.has_failure = True
        raise
    finally:
        if errors.has_failure:
            print(out.getvalue(), end="", flush=True)
            print(errors.getvalue(), end="", file=sys.stderr, flush=True)

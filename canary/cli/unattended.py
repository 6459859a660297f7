"""What lets cron start `canary run` without a shell script: the options `--env-file` and `--quiet`."""

import os
import re
import shlex
import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from io import StringIO
from pathlib import Path

import click

from canary.cli.environment import ignore_invalid_numbers
from canary.loading.encoding import read_text

ASSIGNMENT = re.compile(r"(?:export\s+)?([A-Za-z_]\w*)=([^\0]*)", re.ASCII)
LITERAL_IN_SHELL = re.compile(r"""(?!~|.*:~)[^\s$`\\;&|<>()'"]*""")
QUOTED_IN_SHELL = re.compile(r"""(?:'[^']*'|"(?:[^"$`\\]|\\[^$`])*"|\\.|\w)+(?:\s+#.*)?""")


def load_env_file(path: Path) -> None:
    """Add the lines NAME=VALUE of a file to the environment. Raises click.BadParameter.

    Warns of each line that a shell may read differently, because operators test the file with a shell.
    """
    try:
        os.environ.update(_assignments(path))
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or error
        raise click.BadParameter(f"{path}: {reason}", param_hint="--env-file") from None
    ignore_invalid_numbers(os.environ, _warn)


def _warn(text: str) -> None:
    click.echo(f"canary: {text}", err=True)


def _assignments(path: Path) -> Iterator[tuple[str, str]]:
    for number, line in enumerate(map(str.strip, read_text(path).splitlines()), 1):
        if not line or line.startswith("#"):
            continue
        # The line is not quoted, because it has a secret.
        problem = ValueError(f"line {number} is not NAME=VALUE, NAME='VALUE' or NAME=\"VALUE\"")
        if (assignment := ASSIGNMENT.fullmatch(line)) is None:
            raise problem
        name, value = assignment.groups()
        is_quoted = value.startswith(("'", '"'))
        if not (QUOTED_IN_SHELL if is_quoted else LITERAL_IN_SHELL).fullmatch(value):
            _warn(
                f"{path}: line {number}: a shell may read another value for {name}, because --env-file "
                "replaces no variables and keeps a comment after a value without quotes; "
                "put the value in single quotes"
            )
        if is_quoted:
            try:
                (value,) = shlex.split(value, comments=True)
            except ValueError:
                raise problem from None
        yield name, value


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

"""Reports a bug that ends a command: first the innermost error, then the calls that led to it.

Python's own traceback of nested exception groups has over a hundred lines, and leaves out the errors below a
depth of ten. It also prints the text of each exception, which may contain a token.
"""

import os
import platform
import sys
from collections.abc import Iterator
from contextlib import suppress
from traceback import format_exception, walk_tb

import canary
from canary.errors import UserError, bug_text, innermost_errors

BUG_EXIT_CODE = 70
"""EX_SOFTWARE of sysexits.h.

Python's own code for an exception is 1, which means here that the chat or a new build fails.
"""

CALLS_MAX, OTHER_ERRORS_MAX = 12, 4
"""A report shows at most so many calls, and so many errors besides the first."""


def print_bug_report(error: BaseException) -> None:
    """Print the report to standard error.

    With the variable CANARY_TRACEBACK=1, Python's traceback of the bug follows.
    """
    # Ctrl-C and errors for the user may be in one group with the bug.
    errors = sorted(innermost_errors(error), key=_is_expected)
    lines = [
        f"canary: {bug_text(errors[0])}: a bug has ended the command",
        "Traceback (most recent call last):",
        *_call_lines(errors[0])[-CALLS_MAX:],
        *_other_error_lines(errors)[:OTHER_ERRORS_MAX],
        f"Please report these lines (canary {canary.__version__}, Python {platform.python_version()}).",
    ]
    if os.environ.get("CANARY_TRACEBACK") == "1":
        lines += "".join(format_exception(errors[0])).splitlines()
    else:
        lines.append("CANARY_TRACEBACK=1 also prints the text of the error, which may contain a secret.")
    with suppress(OSError, ValueError):  # standard error is closed
        print("\n".join(lines), file=sys.stderr, flush=True)


def _is_expected(error: BaseException) -> bool:
    return isinstance(error, UserError) or not isinstance(error, Exception)


def _call_lines(error: BaseException) -> list[str]:
    return [
        f"  {frame.f_globals.get('__name__')}:{line} in {frame.f_code.co_qualname}"
        for frame, line in walk_tb(error.__traceback__)
    ]


def _other_error_lines(errors: list[BaseException]) -> list[str]:
    bug, *others = errors
    lines = [f"Caused by {bug_text(cause)}" for cause in _causes(bug)]
    # Many canaries run the same code, so a group often has one error several times.
    texts = dict.fromkeys(bug_text(other) for other in others)
    lines += [f"At the same time: {text}" for text in texts if text != bug_text(bug)]
    return lines


def _causes(error: BaseException) -> Iterator[BaseException]:
    for _ in range(OTHER_ERRORS_MAX):  # causes can form a circle
        cause = error.__cause__ if error.__suppress_context__ else error.__context__
        if cause is None:
            return
        yield cause
        error = cause

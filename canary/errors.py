"""The base class of errors for the user, the errors inside an exception group, and the text of a bug."""

from traceback import walk_tb


class UserError(Exception):
    """An error with a text for the user.

    The command line prints the text and exits with the code `exit_code`. Any other exception is a bug in
    canary.
    """

    exit_code = 3
    """2 if the user can correct the cause, for example in the configuration. 3 if it may end by itself."""


def innermost_errors(error: BaseException) -> list[BaseException]:
    """Return the errors in an exception group and in the groups inside it, in order.

    Any other error is the only item.
    """
    if not isinstance(error, BaseExceptionGroup):
        return [error]
    return [innermost for inner in error.exceptions for innermost in innermost_errors(inner)]


def bug_text(error: BaseException) -> str:
    """Return the type of the innermost error and where it was raised, such as `KeyError in canary.wire:88`.

    For an exception of a library, the last line of canary that called it is added. The exception's own text
    is left out, since it may contain a token or another secret.
    """
    bug = innermost_errors(error)[0]
    lines = [f"{frame.f_globals.get('__name__')}:{line}" for frame, line in walk_tb(bug.__traceback__)]
    ours = [line for line in lines if line.startswith("canary.")]
    places = dict.fromkeys([*lines[-1:], *ours[-1:]])
    return f"{type(bug).__name__} in {', called from '.join(places)}"

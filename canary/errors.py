"""The base class of all errors that a command reports to its user, and the errors inside an exception group."""


class UserError(Exception):
    """An error with a text for the user. The command line prints the text and exits with the code `exit_code`.

    Any other exception is a bug in canary.
    """

    exit_code = 3
    """2 if the user can correct the cause, for example in the configuration. 3 if it may end by itself."""


def innermost_errors(error: BaseException) -> list[BaseException]:
    """Return the errors in an exception group and in the groups inside it, in order. Any other error is the only item."""
    if not isinstance(error, BaseExceptionGroup):
        return [error]
    return [innermost for inner in error.exceptions for innermost in innermost_errors(inner)]

"""How the judge reports a bug in one of its parts, after which the other parts continue."""

from collections.abc import Callable
from typing import NoReturn

OnBug = Callable[[str, Exception], None]
"""A function that gets the name of a part and the exception that the part has raised. If it returns, the judge continues."""

RETRY_AFTER_S = 30.0
"""A part starts again this long after a bug. Without the pause, a lasting bug would be raised for every fact."""


def raise_bug(part: str, error: Exception) -> NoReturn:
    """Pass the exception to the caller of the judge. This is the default `OnBug`."""
    raise error

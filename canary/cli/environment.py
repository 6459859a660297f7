"""Removes environment variables that would end the program.

A library reads them as numbers when it is imported.
websockets reads `WEBSOCKETS_...` (https://websockets.readthedocs.io/en/stable/reference/variables.html), and
the OpenTelemetry SDK reads `OTEL_..._LIMIT`. Its specification says to ignore such a variable with a warning:
https://opentelemetry.io/docs/specs/otel/configuration/sdk-environment-variables/.
"""

import re
from collections.abc import Callable, MutableMapping

TYPES: dict[str, type[int] | type[float]] = {
    r"WEBSOCKETS_BACKOFF_\w+": float,
    r"WEBSOCKETS_(?!USER_AGENT$|SERVER$)\w+": int,
    r"OTEL_\w+_LIMIT": int,
}
"""Pattern of a variable's name -> the type to which the library converts its text.

The first pattern that fits counts.
"""


def ignore_invalid_numbers(environ: MutableMapping[str, str], say: Callable[[str], None]) -> None:
    """Remove the variables that websockets or OpenTelemetry would fail to read as numbers.

    Their defaults then apply.
    `say` gets a warning for each, except for an empty one, which means the default.
    """
    for name, text in list(environ.items()):
        kind = next((kind for pattern, kind in TYPES.items() if re.fullmatch(pattern, name)), None)
        if kind is None or _is_number(text, kind):
            continue
        del environ[name]
        if text.strip():
            noun = "a whole number" if kind is int else "a number"
            say(
                f"the environment variable {name} is ignored: {text!r} is not {noun} of at least 0; "
                "correct or unset it"
            )


def _is_number(text: str, kind: type[int] | type[float]) -> bool:
    try:
        return kind(text) >= 0
    except ValueError:
        return False

"""Replaces references to environment variables in the configuration, with the syntax of a POSIX shell.

    ${NAME}            the value; the variable must be set
    ${NAME:-default}   `default` if the variable is unset or empty
    ${NAME:?reason}    an error with `reason` if the variable is unset or empty
    ${NAME:+other}     `other` if the variable is set and not empty, else nothing
    $${                the text `${`

Without the colon, an empty variable counts as set. `${env:NAME}`, as the OpenTelemetry Collector writes it,
equals `${NAME}`.
"""

import re
from collections.abc import Mapping

NAME = r"[A-Za-z_][A-Za-z0-9_]*"

REFERENCE = re.compile(
    rf"\$\$\{{|\$\{{(?:(?:env:)?(?P<name>{NAME})(?:(?P<sign>:?[-=?+])(?P<word>(?:[^{{}}]|\{{[^{{}}]*\}})*))?\}})?"
)
"""Every `${`.

The group `name` is missing if no valid reference follows. `word` may contain one further level of braces.
"""

OTHER_SPELLING = re.compile(r"(?<!\$)\$(?:env:|\()?([A-Z_][A-Z0-9_]+)\b|%([A-Z_][A-Z0-9_]+)%")
"""`$NAME` of shells, `$(NAME)` of Kubernetes, and `$env:NAME` and `%NAME%` of Windows."""


def expand(text: str, environ: Mapping[str, str]) -> str:
    """Return `text` with its references replaced.

    The values of variables are not searched for further references. Raises ValueError if a required variable
    is not set or not UTF-8, or if a `${` begins no valid reference.
    """
    return REFERENCE.sub(lambda reference: _replacement(reference, environ), text)


def _replacement(reference: re.Match[str], environ: Mapping[str, str]) -> str:
    if reference[0] == "$${":
        return "${"
    name, sign, word = reference["name"], reference["sign"] or "", reference["word"]
    if name is None:
        raise ValueError(
            "`${` begins no valid variable; write `${NAME}` or `${NAME:-default}`, "
            "or `$${` for the text `${` itself"
        )
    value = environ.get(name, "")
    is_set = bool(value) if sign.startswith(":") else name in environ
    if sign.endswith("+"):
        return expand(word, environ) if is_set else ""
    if not is_set and sign.endswith(("-", "=")):
        return expand(word, environ)
    if not is_set:
        remedy = word or f"set it, or write `$${{{name}}}` for the text itself"
        state = "is empty" if name in environ else "is not set"
        raise ValueError(f"the environment variable {name} {state}; {remedy}")
    if not is_unicode(value):
        raise ValueError(f"the environment variable {name} is not UTF-8")
    return value


def without_braces(text: str, environ: Mapping[str, str]) -> str | None:
    """Return the name of a variable that is set and that `text` refers to in an ignored spelling.

    `expand` ignores spellings such as `$NAME`.
    """
    names = (match[1] or match[2] for match in OTHER_SPELLING.finditer(text))
    return next((name for name in names if name in environ), None)


def is_unicode(text: str) -> bool:
    """Return False if Python could not decode a part of `text`, which came from an environment variable."""
    # Python replaces each such byte by a surrogate.
    return re.search("[\ud800-\udfff]", text) is None

"""The values of a description.

These are placeholders such as `{room}`, patterns that answers must match, and paths into answers.
Placeholders are filled in after the TOML was parsed and before the JSON is encoded, so a value is always text
and never syntax.
"""

import re
from base64 import b64encode
from collections.abc import Iterator, Mapping
from typing import Any
from urllib.parse import quote

import msgspec

from canary.drivers.lenient_json import unpacked
from canary.drivers.net.tracing import traceparent, unsampled_traceparent

PLACEHOLDER = re.compile(r"\{([a-z_][a-z0-9_]*)\}")
BASE64 = re.compile(r"\{base64:(?P<plain>(?:[^{}]|\{[a-z_][a-z0-9_]*\})*)\}")
"""A text that is sent in Base64. It may have placeholders."""
FILLED = re.compile(f"{PLACEHOLDER.pattern}|{BASE64.pattern}")

ABSENT = "<absent>"
"""In a pattern, the value of a key that an object must lack."""

Values = Mapping[str, Any]
"""Name of a placeholder -> its value."""


def placeholders(template: Any) -> Iterator[str]:
    """Yield the names of the placeholders in all strings of a value."""
    for text in strings(template):
        yield from PLACEHOLDER.findall(text)


def strings(template: Any) -> Iterator[str]:
    """Yield all strings of a value, with the keys of tables."""
    if isinstance(template, str):
        yield template
    elif isinstance(template, dict):
        yield from strings([*template, *template.values()])
    elif isinstance(template, list):
        for part in template:
            yield from strings(part)


def fill(template: Any, values: Values) -> Any:
    """Replace the placeholders in all strings of a value.

    A string that is one placeholder takes the type of its value.
    """
    if isinstance(template, dict):
        return {
            fill_text(key, values) if "{" in key else key: fill(part, values)
            for key, part in template.items()
        }
    if isinstance(template, list):
        return [fill(part, values) for part in template]
    if isinstance(template, str) and "{" in template:
        whole = PLACEHOLDER.fullmatch(template)
        return _value(whole[1], values) if whole else fill_text(template, values)
    return template


def _value(name: str, values: Values) -> Any:
    if (
        name == "traceparent" and name not in values
    ):  # a description may have a value of its own with this name
        return traceparent() or unsampled_traceparent()
    return values[name]


def fill_text(template: str, values: Values) -> str:
    return FILLED.sub(lambda found: _text_for(found, values), template)


def _text_for(found: re.Match[str], values: Values) -> str:
    if found["plain"] is None:
        return _as_text(_value(found[1], values))
    return b64encode(fill_text(found["plain"], values).encode()).decode()


def fill_texts(table: Mapping[str, str], values: Values) -> dict[str, str]:
    """Replace the placeholders in the names and values of a form or a query."""
    return {fill_text(name, values): fill_text(text, values) for name, text in table.items()}


def _as_text(value: Any) -> str:
    return msgspec.json.encode(value).decode() if isinstance(value, dict | list | bool) else str(value)


def fill_url(template: str, values: Values) -> str:
    """Replace the placeholders in a path or URL by their percent-encoded values."""
    return FILLED.sub(lambda found: quote(_text_for(found, values), safe=""), template)


def matches(pattern: Any, document: Any, values: Values | None = None) -> bool:
    """Return True if a document contains a pattern.

    A table matches an object that has at least its keys, and a list matches a list that begins with its
    items. A string with placeholders matches their values, also if the chat has turned a number into text or
    back. If `values` is None, it matches anything. If the whole pattern is a text, as for a protocol of
    lines, each `*` in it stands for any text. A table or a list also matches a string that holds such JSON.
    """
    if not (isinstance(pattern, str) and isinstance(document, str)):
        return _contains(pattern, document, values)
    if values is None:
        return _has_pieces(document, FILLED.sub("*", pattern).split("*"))
    return _has_pieces(document, [fill_text(piece, values) for piece in pattern.split("*")])


def _has_pieces(text: str, pieces: list[str]) -> bool:
    """Return whether a text is these pieces with anything between them.

    Unlike a regular expression, this takes linear time.
    """
    if len(pieces) == 1:
        return text == pieces[0]
    first, *middle, last = pieces
    rest = text.removeprefix(first)
    for piece in filter(None, middle):
        _, found, rest = rest.partition(piece)
        if not found:
            return False
    return text.startswith(first) and rest.endswith(last)


def _contains(pattern: Any, document: Any, values: Values | None) -> bool:
    if isinstance(pattern, dict | list):
        document = unpacked(document)
    if isinstance(pattern, dict):
        if values is not None:
            pattern = {fill_text(key, values): part for key, part in pattern.items()}
        return isinstance(document, dict) and all(
            _contains(part, document[key], values) and part != ABSENT if key in document else part == ABSENT
            for key, part in pattern.items()
        )
    if isinstance(pattern, list):
        is_long_enough = isinstance(document, list) and len(document) >= len(pattern)
        return is_long_enough and all(
            _contains(part, document[at], values) for at, part in enumerate(pattern)
        )
    if isinstance(pattern, str) and FILLED.search(pattern):
        if values is None:
            return True
        return isinstance(document, str | int) and fill_text(pattern, values) == str(document)
    # In Python, True equals 1.
    return bool(pattern == document) and isinstance(pattern, bool) == isinstance(document, bool)


def part_with(pattern: Any, name: str) -> Any:
    """Return a pattern without the keys of its tables that lack a placeholder.

    None if the whole pattern lacks it.
    """
    if name not in placeholders(pattern):
        return None
    if not isinstance(pattern, dict):
        return pattern
    parts = {key: part_with(part, name) for key, part in pattern.items()}
    return {key: part for key, part in parts.items() if part is not None} or pattern

"""Reads JSON from a chat as leniently as a browser does.

msgspec refuses a whole document for half an emoji, a huge number or deep nesting, also in a field that it
skips. Any user can put these into a message, and `JSON.parse` accepts them. Such a document is repaired and
decoded again, so other documents cost nothing more.
"""

import re
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache, partial
from math import isinf
from typing import Any, overload

import msgspec

DEPTH_MAX = 100
"""In a document that is too deep for msgspec, lists and objects below this level become null."""

HALF_OR_ESCAPE = re.compile(
    rb"\\(?:\\|ud[89ab][0-9a-f]{2}\\ud[c-f][0-9a-f]{2}|(?P<half>ud[89a-f][0-9a-f]{2}))", re.IGNORECASE
)
"""A lone surrogate, and the escapes that must not be taken for one: a backslash, and a whole pair."""

# The last quote is optional, so that a string without an end is searched only once.
STRING = rb'"(?>[^"\\]++|\\.)*+"?'
STRING_OR_NUMBER = re.compile(STRING + rb"|(?P<number>-?\d++(?:\.\d++)?(?:[eE][+-]?\d++)?)")
STRING_OR_BRACKETS = re.compile(STRING + rb"|(?P<opening>[\[{]+)|(?P<closing>[\]}]+)")

Data = bytes | msgspec.Raw


@overload
def read_json(data: Data) -> Any: ...
@overload
def read_json[T](data: Data, kind: type[T]) -> T: ...
def read_json(data: Data, kind: Any = Any) -> Any:
    """Decode a document. Raises ValueError if it is not JSON, or not of the type `kind`."""
    return read_with(msgspec.json.decode if kind is Any else partial(msgspec.json.decode, type=kind), data)


def read_with[T](decode: Callable[[Data], T], data: Data) -> T:
    """Do as `read_json`, with a method of a `msgspec.json.Decoder`."""
    try:
        return decode(data)
    except (ValueError, RecursionError) as error:
        if isinstance(error, msgspec.ValidationError) and "out of range" not in str(error):
            raise
    data = HALF_OR_ESCAPE.sub(_whole_character, bytes(data).decode("utf-8-sig", "replace").encode())
    try:
        return decode(data)
    except msgspec.ValidationError, RecursionError:
        return decode(_within_limits(data))


def _whole_character(escape: re.Match[bytes]) -> bytes:
    return rb"\ufffd" if escape["half"] else escape[0]


@lru_cache(maxsize=1)  # this is slow, and all canaries of a room get the same bytes
def _within_limits(data: bytes) -> bytes:
    return STRING_OR_NUMBER.sub(_finite, _shallow(data))


def _finite(token: re.Match[bytes]) -> bytes:
    return b"null" if token["number"] and isinf(float(token[0])) else token[0]


def _shallow(data: bytes) -> bytes:
    kept: list[bytes] = []
    depth = kept_from = 0
    for token in STRING_OR_BRACKETS.finditer(data):
        count = token.end() - token.start()
        if token.lastgroup == "opening":
            if depth <= DEPTH_MAX < depth + count:
                kept += data[kept_from : token.start() + DEPTH_MAX - depth], b"null"
                kept_from = len(data)
            depth += count
        elif token.lastgroup == "closing":
            if depth - count <= DEPTH_MAX < depth:
                kept_from = token.start() + depth - DEPTH_MAX
            depth -= count
    return b"".join([*kept, data[kept_from:]])


def unpacked(value: Any) -> Any:
    """Return the object or list that a string holds as JSON. Any other value is returned as it is."""
    if isinstance(value, str) and value.startswith(("{", "[")):
        with suppress(ValueError, RecursionError):
            return read_json(value.encode(errors="replace"))
    return value


def pick(document: Any, path: str) -> Any:
    """Return the part of a document at a dotted path such as `data.rooms.0.id`, or None.

    The path `.` is the whole document, and `-1` is the last item of a list.
    """
    for key in filter(None, path.split(".")):
        document = unpacked(document)
        if isinstance(document, dict):
            document = document.get(key)
        elif isinstance(document, list) and key.isdecimal() and int(key) < len(document):
            document = document[int(key)]
        elif isinstance(document, list) and key == "-1" and document:
            document = document[-1]
        else:
            return None
    return document

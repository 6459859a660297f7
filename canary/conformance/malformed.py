"""Kinds of invalid data that a chat may send to a driver.

Each kind has been seen from a faulty build, a proxy, or a server that is no chat.
"""

import re
from dataclasses import dataclass

from canary.conformance.interceptor import Spoil, cut_connection

ERROR_PAGE = (
    b"<!doctype html><html><head><title>502 Bad Gateway</title></head><body><h1>502 Bad "
    b"Gateway</h1></body></html>"
)
JSON_STRING = re.compile(rb'"[^"]*"(?=\s*[,}\]])')
"""A JSON string that is a value or an element of a list, never a key."""
JSON_NUMBER = re.compile(rb"(?<=[:\[,])\s*-?\d+(\.\d+)?(?=\s*[,}\]])")
NESTING_DEPTH = 100_000


@dataclass(frozen=True, slots=True)
class Malformation:
    """One way to make data from a chat server invalid, such as cutting it off."""

    name: str
    spoil: Spoil
    """Returns the invalid data for the valid data."""
    leaves_sense: bool = False
    """True if the result may still be valid data, so that a driver may accept it."""


def _half(data: bytes) -> bytes:
    return data[: len(data) // 2]


def _unquoted(data: bytes) -> bytes:
    return data.translate(None, b"\"'")


def _nested(data: bytes) -> bytes:
    return b"<a>" * NESTING_DEPTH if data.startswith(b"<") else b"[" * NESTING_DEPTH


def _huge_numbers(data: bytes) -> bytes:
    return JSON_NUMBER.sub(b"9" * 400, data)


def _numbers_for_strings(data: bytes) -> bytes:
    return JSON_STRING.sub(b"7", data)


MALFORMATIONS = (
    Malformation("half of the data", _half),
    Malformation("no quotes", _unquoted),
    Malformation("deep nesting", _nested),
    Malformation("huge numbers", _huge_numbers, leaves_sense=True),
    Malformation("numbers for strings", _numbers_for_strings, leaves_sense=True),
    Malformation("null", lambda _: b"null"),
    Malformation("not UTF-8", lambda _: b"\x00\xff\xfe"),
    Malformation("an HTML page", lambda _: ERROR_PAGE),
    Malformation("connection cut", cut_connection),
)

"""The words of briefings for each kind of failure and each class of error, and their grammar."""

import re
from collections.abc import Iterable, Sized
from typing import NamedTuple

from canary.config.document import DEFAULT_REGION
from canary.events import ErrorClass, ErrorCode, Kind
from canary.functions import ARRIVE_ALTERED, DO_NOT_ARRIVE
from canary.lists import short_list_text
from canary.outputs.text import one_line

NAMES_MAX = 4
"""Most nodes or shards that a sentence names. Further ones are counted."""

ARE_SLOW = "[are|were] slow"
"""The words for tests that take far longer than usual. They meet the deadline, unlike late ones."""


class KindWording(NamedTuple):
    """The words for one kind of failure. `[is|was]` has the words for the present and for the past.

    The four fields appear as in `22% of {noun} {suffers}`, `3 of 9 {counted}` and `no failure of {part}`.
    """

    noun: str
    """What is tested. A headline can put a share before it."""
    suffers: str
    """The words after the noun, such as `[arrive|arrived] late`."""
    counted: str
    """The words after `3 of 9` in a row."""
    part: str
    """What fails, for the words `no failure of ... since`."""


WORDINGS = {
    Kind.UNDELIVERED: KindWording("messages", DO_NOT_ARRIVE, "missing", "delivery"),
    Kind.LATE: KindWording("messages", "[arrive|arrived] late", "late", "timely delivery"),
    Kind.LOST: KindWording("messages", "[are|were] accepted and then lost", "not stored", "message storage"),
    Kind.UNREPLAYED: KindWording(
        "messages",
        "[are|were] missing after a reconnect",
        "missing after a reconnect",
        "delivery after a reconnect",
    ),
    Kind.STALE: KindWording(
        "messages", "[do|did] not appear in the history in time", "not stored in time", "timely storage"
    ),
    Kind.MISDELIVERED: KindWording(
        "messages", "[reach|reached] users outside their channel", "leaked", "channel privacy"
    ),
    Kind.CORRUPTED: KindWording("messages", ARRIVE_ALTERED, "altered", "message integrity"),
    Kind.DUPLICATED: KindWording("messages", "[arrive|arrived] more than once", "doubled", "deduplication"),
    Kind.REORDERED: KindWording("messages", "[arrive|arrived] out of order", "out of order", "message order"),
    Kind.REJECTED: KindWording("sends", "[fail|failed]", "refused", "sending"),
    Kind.UNACKED: KindWording("sends", "[fail|failed]", "not confirmed", "sending"),
    Kind.DETACHED: KindWording(
        "clients", "[cannot|could not] stay connected", "clients disconnected", "open connections"
    ),
    Kind.UNCONNECTABLE: KindWording("new connections", "[fail|failed]", "failed", "new connections"),
    Kind.UNREADABLE: KindWording("history reads", "[fail|failed]", "failed", "history reads"),
    Kind.UNMEASURED: KindWording("messages", "[cannot|could not] be tested", "not tested", "the measurement"),
}

ERRORS = {
    ErrorClass.NAME_NOT_FOUND: "name not found",
    ErrorClass.NO_POD_READY: "no pod is ready",
    ErrorClass.NO_POD_SELECTED: "the Service selects no pod",
    ErrorClass.CONNECTION_REFUSED: "connection refused",
    ErrorClass.CERTIFICATE: "invalid certificate",
    ErrorClass.TIMEOUT: "timeout",
    ErrorClass.CLOSED: "connection closed",
    ErrorClass.HTTP_STATUS: "",  # the status alone is shown, such as `HTTP 502`
    ErrorClass.RATE_LIMIT: "rate limit",
    ErrorClass.LOGIN: "login refused",
    ErrorClass.REFUSED_BY_CHAT: "refused by the chat",
    ErrorClass.SCRIPT: "script error",
    ErrorClass.PAGE_CHANGED: "the page has changed",
}


def code_text(code: ErrorCode | None) -> str:
    """Return a class of error, such as `timeout`, `HTTP 502` or `rate limit, HTTP 429`. Empty for None."""
    if code is None:
        return ""
    status = f"HTTP {code.status}" if code.status else ""
    return joined(", ", ERRORS[code.error_class], status, "only over HTTP/2" if code.only_http2 else "")


def latency_text(seconds: float) -> str:
    """Return a latency such as `20 ms` or `3.0 s`."""
    if seconds < 0.9995:  # more would be rounded to 1000 ms
        return f"{max(round(1000 * seconds), 1)} ms"
    return f"{seconds:.1f} s"


def in_tense(words: str, is_over: bool) -> str:
    """Choose the words of each `[is|was]`. Never pass text from outside, which may contain brackets."""
    return re.sub(r"\[(.*?)\|(.*?)\]", r"\2" if is_over else r"\1", words)


def names_text(names: Iterable[str], conjunction: str = "and") -> str:
    """Return a list such as `a, b and c`. More than `NAMES_MAX` names are counted."""
    return short_list_text([one_line(name) for name in names], NAMES_MAX, conjunction)


def regions_text(regions: Iterable[str]) -> str:
    """As `names_text`, but the default region is called "canary's location".

    Its name, `here`, could be taken for the place of the person who reads the alert.
    """
    return names_text("canary's location" if name == DEFAULT_REGION else name for name in regions)


def agreeing(singular: str, plural: str, subjects: Sized) -> str:
    """Return the form of a word that agrees with the number of `subjects`."""
    return singular if len(subjects) == 1 else plural


def sentences(*texts: str) -> str:
    """Join the texts that are not empty with spaces."""
    return joined(" ", *texts)


def joined(separator: str, *texts: str) -> str:
    """Join the texts that are not empty."""
    return separator.join(text for text in texts if text)

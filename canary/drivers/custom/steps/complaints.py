"""Finds the chat's own words for an error in what it has sent.

These are guesses from usual field names and English words. They choose what an error quotes, and never let a
step succeed.
"""

import re
from collections.abc import Iterator, Sequence
from typing import Any

from canary.backoff import names_rate_limit
from canary.drivers.custom.framings.framing import from_json_or_text
from canary.drivers.custom.quoting import Heard
from canary.drivers.custom.steps.answers import ERROR_WORDS

WORD_FIELDS = ("error", "errors", "err", "error_description", "reason", "message", "msg", "detail", "text")
CODE_FIELDS = ("code", "status", "statusCode")
DEPTH_MAX = 4

TOO_MANY = re.compile(r"too (?:many|much)", re.IGNORECASE)
TOO_LONG = re.compile(r"too (?:long|large|big)", re.IGNORECASE)
NAME_IN_USE = re.compile(
    r"\bin use\b|\btaken\b|already (?:connected|logged|exists|registered)", re.IGNORECASE
)
INVALID_NAME = re.compile(
    r"(?:name|nick)\b.{0,20}\b(?:must|invalid|too long)|(?:invalid|erroneous) \w*name", re.IGNORECASE
)
SERVER_FAILURE = re.compile(r"\b5\d\d\b|internal|unavailable|time.?out|timed out|try again", re.IGNORECASE)
STATUS = re.compile(r"[45]\d\d\b")


def words_of(message: str) -> str:
    """Return the code and the sentences of a JSON message, such as `401 wrong password`.

    Return any other message whole.
    """
    fields = list(_fields(from_json_or_text(message.encode(errors="replace"))))
    sentences = [value for name, value in fields if name in WORD_FIELDS and value and isinstance(value, str)]
    codes = [str(value) for name, value in fields if name in CODE_FIELDS and str(value).isdecimal()]
    return " ".join([*codes[:1], *dict.fromkeys(sentences)]) if sentences else message


def _fields(document: Any, name: str = "", depth: int = 0) -> Iterator[tuple[str, Any]]:
    if not isinstance(document, dict | list):
        yield name, document
    elif depth < DEPTH_MAX:
        parts = document.items() if isinstance(document, dict) else ((name, item) for item in document)
        for key, part in parts:
            yield from _fields(part, key, depth + 1)


def is_complaint(message: str) -> bool:
    """Return whether a message reads like an error."""
    message = re.sub(r'"err\w*":(?:null|false|0|""|\[\])', "", message)
    has_words = any(
        words.search(message) for words in (ERROR_WORDS, NAME_IN_USE, TOO_MANY, TOO_LONG, INVALID_NAME)
    )
    return has_words or names_rate_limit(message) or STATUS.match(words_of(message)) is not None


def is_refusal(message: str) -> bool:
    """Return whether a message reads like an error that the client caused, and waiting does not mend."""
    words = words_of(message)
    may_pass = SERVER_FAILURE.search(words) or TOO_MANY.search(words) or names_rate_limit(words)
    return is_complaint(message) and not may_pass


def first_answer(messages: Sequence[Heard]) -> Heard | None:
    """Return the first error, else the first message that reads like one, else the first message.

    A welcome or the news of another user may come before the error, and later errors often only follow from
    the first.
    """
    return max(messages, key=lambda one: (one.is_tied, one.is_error, is_complaint(one.text)), default=None)


def paraphrase(heard: Heard) -> str:
    """Return canary's own words for an error that must not be quoted, such as `an error 401`."""
    if not heard.is_error:
        return "an error"
    if names_rate_limit(heard.text):
        return "a rate limit"
    status = STATUS.match(re.sub(r"\A:\S+ ", "", words_of(heard.text)))  # IRC begins with the server's name
    return f"an error {status[0]}" if status else "an error"


def remedy_for(words: str, step: str) -> str:
    """Return the key that avoids the error with these words in a step, as the end of a message.

    Empty if none is known.
    """
    if names_rate_limit(words) and re.search(r"\bpings?\b", words, re.IGNORECASE):
        return "; give the chat's own ping as `ping.frame`, and write `ping.websocket = false`"
    if step == "send" and names_rate_limit(words):
        return "; if this limit is intended, give canary a longer `period`"
    if step == "send" and TOO_LONG.search(words):
        return "; write the chat's limit on the length of a text as `text_max`"
    if INVALID_NAME.search(words):
        return '; for names of 9 letters and digits, write `user = "{short}"`'
    if step in ("connect.hello", "subscribe") and NAME_IN_USE.search(words):
        return "; if a user may have only one connection, write `overlap = false` in `connect`"
    return ""

"""Reads the answer to a step: the values that `take` names, and the usual forms of a chat's errors."""

import re
from collections.abc import Collection, Iterator, Mapping
from html import unescape
from typing import Any
from urllib.parse import unquote, urlsplit

import httpx

from canary.drivers.custom.description import DescribedStep
from canary.drivers.custom.framings.framing import Meaning
from canary.drivers.custom.templates import Values, placeholders
from canary.drivers.lenient_json import pick
from canary.drivers.net.identity import cookies_set_by

FROM_HEADERS = ("header:", "cookie:", "location:")
"""The sources of `take` that only an answer over HTTP has."""
BETWEEN = ("text:", "location:")
"""The sources of `take` that are followed by `BEFORE*AFTER`."""

FIELD_TAG = re.compile(r"<(?:input|meta)\s([^<>]*)>", re.IGNORECASE)
ATTRIBUTE = re.compile(
    r"""(?<![\w-])(name|id|value|content)\s*=\s*("[^"]*"|'[^']*'|[^\s"']+)""", re.IGNORECASE
)

ERROR_WORDS = re.compile(
    r"error\b|\b(?:fail(?:ed|ure)?|invalid|denied|forbidden|unauthori[sz]ed|refused|rejected|banned|taken|required|cannot"
    r"|must|wrong|in use|is full|too (?:many|long|fast)|not (?:allowed|found|auth\w+|logged|permitted|a "
    r"member|in\b))",
    re.IGNORECASE,
)
"""An answer that is only a text may also be an id or a word such as `ok`, so its words decide."""
ERROR_CHARS_MAX = 300
"""A longer text is a page or a message, and no error."""
ERROR_STATES = ("error", "fail", "failed", "failure", "nok", "ko")


class NotTaken(ValueError):
    """An answer lacks what `take` names. The message completes the sentence "step X ..."."""


def taken(
    take: Mapping[str, str], document: Any, headers: httpx.Headers, optional: Collection[str] = ()
) -> dict[str, Any]:
    """Return the values that `take` names in an answer.

    Raises NotTaken, unless the missing value is the node, the build or `optional`.
    """
    values = {}
    for name, source in take.items():
        value = value_at(source, document, headers)
        if name in ("node", "build") and not isinstance(value, str | int | float):
            continue
        if value is not None:
            values[name] = value
        elif name not in optional:
            raise NotTaken(f"got an answer without `{source}`, which `take.{name}` needs")
    return values


def value_at(source: str, document: Any, headers: httpx.Headers) -> Any:
    kind, colon, key = source.partition(":")
    page = document if isinstance(document, str) else ""
    match kind + colon:
        case "header:":
            return headers.get(key)
        case "cookie:":
            return cookies_set_by(headers).get(key)
        case "html:":
            return next((value for name, value in _fields(page) if name == key), None)
        case "text:":
            return _between(page, key)
        case "location:":
            return _between(unquote(headers.get("location", "")), key)
    return pick(document, source)


def _between(text: str, pattern: str) -> str | None:
    """Return the first part of a text that stands where `pattern` has its `*`.

    A `*` at the end takes the rest.
    """
    before, _, after = pattern.partition("*")
    if (start := text.find(before)) < 0:
        return None
    start += len(before)
    end = text.find(after, start) if after else len(text)
    return text[start:end] if end > start else None


def _fields(page: str) -> Iterator[tuple[str, str]]:
    """Yield the name, or else the id, and the value of each `input` and `meta` of an HTML page."""
    for tag in FIELD_TAG.finditer(page):
        attributes = {name.lower(): unescape(text.strip("\"'")) for name, text in ATTRIBUTE.findall(tag[1])}
        name = attributes.get("name") or attributes.get("id", "")
        yield name, attributes.get("value") or attributes.get("content", "")


def is_form_again(step: DescribedStep, response: httpx.Response, document: Any) -> bool:
    """Return whether a form with the user or the secret was answered with the same form.

    A redirect to its error counts too.
    """
    if step.encoding != "form":
        return False
    if response.has_redirect_location:
        path, _, query = response.headers["location"].partition("?")
        return path.endswith(urlsplit(step.url).path) and "error" in query
    own_fields = {name for name, value in step.body.items() if {"user", "secret"} & {*placeholders(value)}}
    return bool(own_fields) and isinstance(document, str) and own_fields <= dict(_fields(document)).keys()


def is_readable(document: Any) -> bool:
    """Return whether an answer may be one of the application: JSON, a page with a form, or plain words.

    Other answers, such as broken JSON or the error page of a proxy, show nothing about a password.
    """
    if not isinstance(document, str):
        return document is not None
    if "<form" in document.lower():
        return True
    words = document.strip()
    return words.isprintable() and "\ufffd" not in words and not words.startswith(("{", "[", "<"))


def meaning_of(answer: Any, values: Values) -> Meaning:
    """Return REFUSAL if an answer contains an error, and else ANSWER.

    An error of the server (a code from 500 on) is FAILURE.
    Of several arguments the first one counts, as in the callbacks of Node.js. `values` are the placeholders
    of the step.
    """
    if isinstance(answer, list) and answer:
        answer = answer[0]
    if isinstance(answer, str):
        return Meaning.REFUSAL if _is_error_text(answer, values) else Meaning.ANSWER
    if not isinstance(answer, dict):
        return Meaning.ANSWER
    error = answer.get("error") or answer.get("errors") or answer.get("err")
    code = _http_code(answer) or _http_code(error)
    if code >= 500:
        return Meaning.FAILURE
    is_negative = answer.get("ok") is False or answer.get("success") is False
    status = answer.get("status")
    has_error_state = (isinstance(status, str) and status.lower() in ERROR_STATES) or answer.get(
        "type"
    ) == "error"
    return Meaning.REFUSAL if error or code or is_negative or has_error_state else Meaning.ANSWER


def _http_code(error: Any) -> int:
    """Return the HTTP status in an object that describes an error, or 0."""
    if not isinstance(error, dict) or "message" not in error:
        return 0
    codes = (error.get(key) for key in ("code", "status", "statusCode"))
    return next((code for code in codes if isinstance(code, int) and 400 <= code < 600), 0)


def _is_error_text(text: str, values: Values) -> bool:
    if len(text) > ERROR_CHARS_MAX or not ERROR_WORDS.search(text):
        return False
    for name in ("text", "user", "room"):  # the answer may repeat them, and a room may be called `errors`
        text = re.sub(rf"(?<!\w){re.escape(str(values.get(name, '')))}(?!\w)", "", text)
    return ERROR_WORDS.search(text) is not None

"""Texts about the steps of a description, for errors and for `canary check --frames`.

No secret appears in them.
"""

import logging
import re
from collections.abc import Collection, Iterator
from functools import lru_cache
from html import escape
from typing import Any

from canary.drivers.custom.description import DescribedStep
from canary.drivers.custom.framings.framing import Meaning, from_json_or_text, to_json
from canary.drivers.custom.quoting import quotable
from canary.drivers.custom.steps.answers import meaning_of
from canary.drivers.custom.steps.complaints import is_complaint, remedy_for, words_of
from canary.drivers.custom.templates import BASE64, PLACEHOLDER, Values, fill_text, placeholders
from canary.drivers.text import READ_CHARS_MAX, body_text, clean_text

FRAME_LOG = logging.getLogger("canary.frames")
"""Gets each frame, request and answer at the level DEBUG, as one line.

From the level INFO on, which `canary check` and `canary init` set, errors also state what was sent and
expected.
"""

MASK = "***"
MASKED_CHARS_MIN = 4
"""A shorter taken value, such as the number of a user, is no secret, and masking it would hide parts of other
words.
"""
MASKED_CHARS_MAX = 4096
"""A longer secret is found by its beginning, and the rest of the text is masked with it.

The chat decides how long a token is.
"""

LIKE_A_TOKEN = re.compile(r"(?:[A-Za-z0-9_+=./-]|\\+/|\\+u00(?:2[bBfF]|3[dD])|%2[BF]|%3D){20,}")
"""An answer may have a token that no step has taken, for example because `take` is wrong."""

PATH_OR_TOKEN = re.compile(rf'(?P<path>(?:https?://|(?<=[A-Z] )/)[^\s?"]*)|{LIKE_A_TOKEN.pattern}')
"""A slash divides the path of a request, and belongs to a token in Base64."""

FIELD_PREFIX = "."
"""Begins an entry of `private` that names a field of answers.

An answer is quoted before a step has taken its value.
"""

PART_CHARS_MAX, LINE_CHARS_MAX = 150, 2000
"""The longest quotation of a frame in an error, and in the log of frames."""

_SHORT_ESCAPES = {":": r"\\c", " ": r"\+", "\n": r"\\{1,2}n", "\r": r"\\{1,2}r", "\t": r"\\{1,2}t"}
"""Patterns for the characters that STOMP, a form or JSON write with a short escape."""


def masked(text: str, values: Values, private: Collection[str]) -> str:
    """Replace the values of the placeholders and fields in `private`, and words that look like tokens.

    The values are also replaced where they are escaped.
    Only the first `READ_CHARS_MAX` characters are returned.
    """
    text = text[:READ_CHARS_MAX]
    # The longest first, because one secret may contain another.
    for secret in sorted(_secrets(values, private), key=len, reverse=True):
        searched = secret[:MASKED_CHARS_MAX]
        if len(searched) > len(text):  # to compile the pattern of a long token takes a tenth of a second
            continue
        pattern = "".join(map(_spellings, searched))
        if len(secret) > MASKED_CHARS_MAX:
            pattern += "(?s:.*)"
        text = re.sub(pattern, MASK, text)
    for name in private:
        if name.startswith(FIELD_PREFIX):
            text = _with_masked_field(text, name.removeprefix(FIELD_PREFIX))
    return PATH_OR_TOKEN.sub(_without_token, _with_masked_field(text, "token"))


def _without_token(found: re.Match[str]) -> str:
    words = found[0].split("/") if found["path"] else [found[0]]
    return "/".join(MASK if LIKE_A_TOKEN.search(word) and _is_random(word) else word for word in words)


def _secrets(values: Values, private: Collection[str]) -> Iterator[str]:
    for template in filter(BASE64.fullmatch, private):
        if {*placeholders(template)} <= values.keys() and (encoded := fill_text(template, values)):
            yield encoded
    for name in values:
        if name.partition(" ")[0] not in private:  # `id in ROOM` is the `id` of an earlier room
            continue
        value = str(values[name])
        is_configured_secret = value == values.get("secret")
        if value and (len(value) >= MASKED_CHARS_MIN or is_configured_secret):
            yield value


def _with_masked_field(text: str, field: str) -> str:
    """Mask the text of a JSON field. Its quotes have backslashes if the JSON is inside a string."""
    key = rf'"{re.escape(field)}\\*" ?: ?\\*"'
    value = rf'(?:[^"\\]|\\[^"]){{{MASKED_CHARS_MIN},}}'
    return re.sub(f"({key}){value}", rf"\1{MASK}", text)


@lru_cache(maxsize=512)
def _spellings(letter: str) -> str:
    """Return a pattern for a character, as it is and escaped.

    The escapes are those of JSON (also inside JSON), a URL, HTML and STOMP.
    """
    utf16_hex = letter.encode("utf-16-be", "replace").hex()
    in_json = "".join(rf"\\{{1,2}}u{utf16_hex[at : at + 4]}" for at in range(0, len(utf16_hex), 4))
    in_url = "".join(f"%{byte:02x}" for byte in letter.encode(errors="replace"))
    in_html = re.escape(escape(letter))
    plain = re.escape(letter)
    if letter in '"/\\':  # JSON puts one backslash before these, and JSON inside JSON three
        plain = rf"\\{{0,3}}{plain}"
    forms = [f"(?i:{in_json}|{in_url})", in_html, plain, _SHORT_ESCAPES.get(letter, plain)]
    return f"(?:{'|'.join(dict.fromkeys(forms))})"


def _is_random(word: str) -> bool:
    # Names such as `us-east-at-us-east-2` have short parts.
    has_long_part = any(len(part) > 11 and re.search(r"\d", part) for part in re.split("[_./-]", word))
    is_mixed = min(sum(map(str.isupper, word)), sum(map(str.islower, word))) > len(word) / 5
    return has_long_part or is_mixed


def log(who: str, direction: str, text: str | bytes, values: Values, private: Collection[str]) -> None:
    """Log what a canary sends (`>`) or receives (`<`)."""
    if FRAME_LOG.isEnabledFor(logging.DEBUG):
        FRAME_LOG.debug("%s %s %s", who, direction, _quoted(text, values, private, LINE_CHARS_MAX))


def failure_text(
    step: DescribedStep,
    problem: str,
    answer: str,
    values: Values,
    private: Collection[str],
    status: int = 0,
    hint: str = "",
) -> str:
    """Return one line with the name of a failed step and the words of the chat's answer, which may be empty.

    `status` is that of an answer over HTTP. `hint` ends the line for the author of a description, unless the
    answer reads like an error.
    """
    answer = masked(answer, values, private)
    words = words_of(answer) if status or is_complaint(answer) else answer
    if status:
        words = re.sub(r"\A\d+ (?!bytes of )", "", words)  # one code is enough
        words = f"HTTP {status}{',' if words[:1].isdigit() else ''} {words}"
    words, whole = _quoted(words, values, private, PART_CHARS_MAX), clean_text(answer, PART_CHARS_MAX)
    text = f"step `{step.name}` {masked(problem, values, private)}{': ' if words else ''}{words}"
    remedy = remedy_for(words, step.name)
    if not FRAME_LOG.isEnabledFor(logging.INFO):
        return text + remedy
    parts = [text + remedy, *_sent_and_expected(step, values, private)]
    if whole[: PART_CHARS_MAX // 2] not in words or not words:
        parts.append(f"received {whole or 'nothing'}")
    return "; ".join(parts) + ("" if is_complaint(answer) or step.remedy else hint)


def http_failure_text(
    step: DescribedStep, problem: str, status: int, body: bytes, values: Values, private: Collection[str]
) -> str:
    answer = from_json_or_text(body)
    is_error = status >= 400 or (isinstance(answer, dict) and meaning_of(answer, {}) is not Meaning.ANSWER)
    # Masked first, because removing the markup could change a secret.
    hidden = masked(quotable(answer, is_error, step), values, private)
    return failure_text(step, problem, body_text(hidden.encode()), values, private, status)


def _sent_and_expected(step: DescribedStep, values: Values, private: Collection[str]) -> list[str]:
    parts = []
    if step.method:
        body = "" if step.body is None else f" {_template_text(step.body, values, private)}"
        parts.append(f"sent {step.method} {_template_text(step.url, values, private)}{body}")
    elif step.frame is not None:
        parts.append(f"sent {_template_text(step.frame, values, private)}")
    if step.expect is not None:
        parts.append(f"expected {_template_text(step.expect, values, private)}")
    return parts


def _template_text(template: Any, values: Values, private: Collection[str]) -> str:
    def shown(placeholder: re.Match[str]) -> str:
        name = placeholder[1]
        if name in private:
            return MASK
        # What differs between two heartbeats stays a placeholder, so that equal failures have equal texts.
        if name in ("text", "uuid", "ref", "random") or name not in values:
            return placeholder[0]
        return str(values[name])

    text = template if isinstance(template, str) else to_json(template)
    return _quoted(PLACEHOLDER.sub(shown, text), values, private, 2 * PART_CHARS_MAX)


def _quoted(text: str | bytes, values: Values, private: Collection[str], chars_max: int) -> str:
    whole = text if isinstance(text, str) else text.decode(errors="replace")
    return clean_text(masked(whole, values, private), chars_max)

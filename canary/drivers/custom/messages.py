"""Texts about the steps of a description, for errors and for `canary check --frames`. No secret appears in them."""

import logging
import re
from collections.abc import Collection, Iterator, Sequence
from functools import lru_cache
from html import escape
from typing import Any

from canary.drivers.custom.description import DescribedStep
from canary.drivers.custom.framings.framing import to_json
from canary.drivers.custom.templates import PLACEHOLDER, Values
from canary.drivers.text import READ_CHARS_MAX, clean_text

FRAME_LOG = logging.getLogger("canary.frames")
"""Gets each frame, request and answer at the level DEBUG, as one line."""

MASK = "***"
MASKED_CHARS_MIN = 4
"""A shorter taken value, such as the number of a user, is no secret, and masking it would hide parts of other words."""
MASKED_CHARS_MAX = 4096
"""A longer secret is found by its beginning, and the rest of the text is masked with it. The chat decides how long a token is."""

LIKE_A_TOKEN = re.compile(r"[A-Za-z0-9_+=-]{20,}")
"""An answer may have a token that no step has taken, for example because `take` is wrong."""

FIELD_PREFIX = "."
"""Begins an entry of `private` that names a field of answers. An answer is quoted before a step has taken its value."""

PART_CHARS_MAX, LINE_CHARS_MAX = 150, 2000
"""The longest quotation of a frame in an error, and in the log of frames."""

_SHORT_ESCAPES = {":": r"\\c", " ": r"\+", "\n": r"\\{1,2}n", "\r": r"\\{1,2}r", "\t": r"\\{1,2}t"}
"""Patterns for the characters that STOMP, a form or JSON write with a short escape."""


def masked(text: str, values: Values, private: Collection[str]) -> str:
    """Replace the values of the placeholders and fields in `private`, also where they are escaped, and words that look like tokens.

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
    return LIKE_A_TOKEN.sub(lambda word: MASK if _is_random(word[0]) else word[0], text)


def _secrets(values: Values, private: Collection[str]) -> Iterator[str]:
    for name in private:
        value = str(values.get(name, ""))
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
    """Return a pattern for a character as it is, and as JSON (also inside JSON), a URL, HTML and STOMP escape it."""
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
    return any(len(part) > 11 and re.search(r"\d", part) for part in re.split("[_-]", word))


def log(who: str, direction: str, text: str | bytes, values: Values, private: Collection[str]) -> None:
    """Log what a canary sends (`>`) or receives (`<`)."""
    if FRAME_LOG.isEnabledFor(logging.DEBUG):
        FRAME_LOG.debug("%s %s %s", who, direction, _quoted(text, values, private, LINE_CHARS_MAX))


def failure_text(
    step: DescribedStep,
    problem: str,
    received: Sequence[str | bytes],
    values: Values,
    private: Collection[str],
) -> str:
    """Return one line with the name of a failed step, what it sent, what it expected, and the last things received."""
    parts = [f"step `{step.name}` {masked(problem, values, private)}"]
    if step.method:
        body = "" if step.body is None else f" {_template_text(step.body, values, private)}"
        parts.append(f"sent {step.method} {_template_text(step.url, values, private)}{body}")
    elif step.frame is not None:
        parts.append(f"sent {_template_text(step.frame, values, private)}")
    if step.expect is not None:
        parts.append(f"expected {_template_text(step.expect, values, private)}")
    quotes = [_quoted(frame, values, private, PART_CHARS_MAX) for frame in received]
    return "; ".join([*parts, f"received {' then '.join(quotes) or 'nothing'}"])


def _template_text(template: Any, values: Values, private: Collection[str]) -> str:
    def shown(placeholder: re.Match[str]) -> str:
        name = placeholder[1]
        if name in private:
            return MASK
        # What differs between two heartbeats stays a placeholder, so that equal failures have equal texts.
        if name in ("text", "uuid", "ref") or name not in values:
            return placeholder[0]
        return str(values[name])

    text = template if isinstance(template, str) else to_json(template)
    return _quoted(PLACEHOLDER.sub(shown, text), values, private, 2 * PART_CHARS_MAX)


def _quoted(text: str | bytes, values: Values, private: Collection[str], chars_max: int) -> str:
    whole = text if isinstance(text, str) else text.decode(errors="replace")
    return clean_text(masked(whole, values, private), chars_max)

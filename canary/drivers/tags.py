"""The heartbeat as plain text, for chats that keep only the text of a message.

The usual text of a heartbeat is followed by a tag:

    heartbeat 99 of here-at-n1 cnry1 1a2af667b97.here-at-n1.99 FLEET DATA0

DATA is lower-case base32 of the fields that `canary.wire.encode` puts beside the text, with a checksum of the
text and one of the tag. No character of a tag needs escaping in JSON, HTML or a URL's path, so one regular
expression finds it anywhere in a message. The id stays readable, so that an operator can search the chat's
logs for it.

A large heartbeat also has a tag without DATA near its beginning. If the chat cuts the text, it thus counts as
altered, and not as lost.
"""

import re
from base64 import b32decode, b32encode
from collections.abc import Iterator
from hashlib import blake2b
from html import unescape
from typing import Any

from canary import wire
from canary.drivers.lenient_json import read_json
from canary.events import CanaryName, Heartbeat, HeartbeatId

WORD = "cnry1"
"""Begins a tag, and names the version of its format."""

DATA_CHARS_MAX = 16384
"""A tag with a longer DATA is not intact. The longest that canary sends has a tenth of this."""

TAG = re.compile(
    rf" ?{WORD} ([a-z0-9]+\.[a-z0-9-]+\.([0-9]{{1,12}})) ([a-z0-9-]+) ([a-z2-7]{{0,{DATA_CHARS_MAX}}})0?",
    re.ASCII,
)
"""Its groups are the id of the heartbeat, its sequence number, the fleet and DATA.

The `0` shows that DATA was not cut.
"""

FIELDS = ("period_ms", "due_ns", "report", "early", "failed", "errors")
"""The fields of `canary.wire.encode` in DATA, one on each line. Later versions may append others."""

TEXT_CHARS_MIN = 280
"""The lowest limit on text with which a heartbeat of usual names still has its whole text and a short
report.
"""

TEXT_MAX_MIN = 140
"""The lowest limit that leaves room for its tag."""

CHECKSUM_CHARS = 8

NESTING_MAX = 3
"""How many levels of JSON inside a JSON string are decoded."""


def encode_text(heartbeat: Heartbeat, fleet: str, period_s: float, chars_max: int | None = None) -> str:
    """Return a heartbeat as the text of a chat message.

    If it would be longer than `chars_max`, the text before the tag is cut, and then the oldest parts of the
    report for other agents are left out. The shortest tag is returned even if it is too long. The length is
    counted in bytes of UTF-8, so that the limit holds however the chat counts: JavaScript, for example,
    counts an emoji as two characters.
    """
    message = wire.encode(heartbeat, fleet, period_s)
    text = str(message["text"])
    fields = [str(message[wire.FIELD].get(name, "")) for name in FIELDS]
    if chars_max is not None:
        needed_bytes = len(text.rstrip(".").encode())  # the dots only fill a large heartbeat
        for shorter_fields in _shortened(fields):
            free_bytes = chars_max - len(_tag(heartbeat.id, fleet, "", shorter_fields))
            if free_bytes >= needed_bytes:
                break
        fields = shorter_fields
        text = text.encode()[: max(free_bytes, 0)].decode(errors="ignore").rstrip()
    # This tag begins where that of a small heartbeat does, so a chat's short preview shows neither.
    head = f"heartbeat {heartbeat.seq} of {heartbeat.sender} {WORD} {heartbeat.id} {fleet} 0 "
    if not text.endswith("." * len(head)):
        head = ""
    text = text[: len(text) - len(head)]
    return (head + text + _tag(heartbeat.id, fleet, text, fields)).lstrip()


def tag_chars(sender: CanaryName, fleet: str, period_s: float) -> int:
    """Return the length of the shortest text that carries a heartbeat of this sender, late in a long run."""
    seq, wall = 10**7, 2e9
    heartbeat = Heartbeat(wire.heartbeat_id("0" * 11, sender, seq), sender, "", seq, 0.0, wall)
    return len(encode_text(heartbeat, fleet, period_s, chars_max=0))


def recognise_text(message: Any, fleet: str, verbatim: bool = True) -> list[wire.Recognised]:
    """Return the heartbeats of `fleet` in a text or in a decoded JSON document.

    Each is returned once, however many strings repeat it.
    A heartbeat is intact if one string contains the text that was sent, also in HTML. The chat may add a
    name, markup or other messages around it. Without `verbatim` only the tag must be unchanged, for chats
    that render the text, for example as Markdown.
    """
    heartbeats: dict[HeartbeatId, wire.Recognised] = {}
    for text in tagged_strings(message):
        previous_end = 0
        for tag in TAG.finditer(text):
            name, tag_fleet = HeartbeatId(tag[1]), tag[3]
            has_intact_copy = name in heartbeats and heartbeats[name].intact
            if tag_fleet == fleet and not has_intact_copy:
                heartbeats[name] = _read(tag, text[previous_end : tag.start()], verbatim)
            previous_end = tag.end()
    return list(heartbeats.values())


def _shortened(fields: list[str]) -> Iterator[list[str]]:
    """Yield the fields, and then ever shorter versions.

    These come without `failed`, with fewer entries of the report, and at last without `early`.
    """
    period, due, report, early, *_failed = fields
    yield fields
    entries = report.split(";")
    for count in range(len(entries), 0, -1):
        yield [period, due, ";".join(entries[:count]), early, ""]
    yield [period, due, "", "", ""]


def _tag(name: str, fleet: str, text: str, fields: list[str]) -> str:
    lines = "\n".join([_checksum(text), *fields]).rstrip()
    data = b32encode(f"{_checksum(name, fleet, lines)}{lines}".encode()).decode()
    return f" {WORD} {name} {fleet} {data.rstrip('=').lower()}0"


def _read(tag: re.Match[str], before: str, verbatim: bool) -> wire.Recognised:
    """Return the heartbeat of a tag. `before` is what precedes the tag, back to the previous one."""
    name, seq, fleet, data = HeartbeatId(tag[1]), tag[2], tag[3], tag[4]
    try:
        decoded = b32decode(data + "=" * (-len(data) % 8), casefold=True).decode()
    except ValueError:
        return wire.Recognised(name, intact=False)
    checksum, lines = decoded[:CHECKSUM_CHARS], decoded[CHECKSUM_CHARS:]
    if checksum != _checksum(name, fleet, lines) or not tag[0].endswith("0"):
        return wire.Recognised(name, intact=False)
    text_checksum, *fields = lines.split("\n")
    body = {"fleet": fleet, "seq": seq}
    body |= {key: value for key, value in zip(FIELDS, fields, strict=False) if value}
    is_intact = not verbatim or any(_checksum(text) == text_checksum for text in _possible_texts(before, seq))
    return wire.Recognised(name, is_intact, body)


def _possible_texts(before: str, seq: str) -> Iterator[str]:
    """Yield the ends of `before` that may be the text of the heartbeat with this sequence number.

    The most likely comes first.
    """
    yield before
    beginning = f"heartbeat {seq}"
    if (start := before.rfind(beginning)) >= 0:
        yield before[start:]
        yield unescape(before[start:])
    for length in range(len(beginning)):  # a low limit may have cut the text within these words
        if before.endswith(beginning[:length]):
            yield beginning[:length]


def _checksum(*parts: str) -> str:
    return blake2b("\0".join(parts).encode(errors="replace"), digest_size=CHECKSUM_CHARS // 2).hexdigest()


def tagged_strings(document: Any) -> Iterator[str]:
    """Yield the strings of a document that may have a tag, in order.

    A string that is JSON is searched as a document.
    """
    # No recursion, because the chat decides how deep a document is.
    unread = [(document, 0)]
    while unread:
        value, level = unread.pop()
        if isinstance(value, dict | list):
            parts = value.values() if isinstance(value, dict) else value
            unread += [(part, level) for part in reversed(parts)]
        elif isinstance(value, str) and WORD in value:
            if level < NESTING_MAX and value.startswith(("{", "[", '"')):
                try:
                    unread.append((read_json(value.encode()), level + 1))
                    continue
                except ValueError, RecursionError:
                    pass
            yield value

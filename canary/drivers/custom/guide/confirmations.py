"""Finds the frames by which a chat confirms a join or a send, if its framing pairs no answers.

A confirmation is a frame of a kind that follows only its step. Its pattern has the kind, and the fields that
repeat a value of the step. It has nothing that may differ the next time, such as a count or a node.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Any

import trio
from msgspec import structs

from canary.capabilities import DraftKey
from canary.drivers import AttachError
from canary.drivers.custom.description import DescribedStep
from canary.drivers.custom.guide.testbed import (
    DEPTH_MAX,
    PAUSE_S,
    SETTLE_S,
    Testbed,
    transcript_of,
    with_keys,
)
from canary.drivers.custom.quoting import KIND_FIELDS, as_text, has_form_of_error
from canary.drivers.custom.steps.complaints import is_complaint
from canary.drivers.custom.templates import Values, matches, placeholders

RESULT_FIELDS = ("ok", "success", "status")
REPEATED = ("room", "user", "uuid", "ref")
"""The placeholders whose values a confirmation may repeat."""
REF_FIELD_ENDS = ("id", "ref", "seq", "nonce")
"""`{ref}` is a small number, which any other field may equal by chance."""


async def find_confirmations(testbed: Testbed) -> None:
    """Add `expect` to the steps `subscribe` and `send`, where a session shows that it works."""
    description = testbed.description
    framing, send = description.framing, description.send
    lacks_join = description.confirm == "probe" and not framing.confirms
    lacks_ack = description.ack == "echo" and not (send.method or send.expect or framing.acknowledges)
    if not (lacks_join or lacks_ack):
        return
    keys: list[DraftKey] = []
    with suppress(AttachError):  # the trial of a message reports it
        keys = await _candidates(testbed, lacks_join, lacks_ack)
    for key in keys:
        await trio.sleep(PAUSE_S)
        if await _works(testbed, key):
            testbed.set(key.name, key.value, key.means)


async def _candidates(testbed: Testbed, lacks_join: bool, lacks_ack: bool) -> list[DraftKey]:
    description, keys = testbed.description, []
    async with testbed.pair(testbed.unconfirmed(testbed.draft)) as pair:
        await trio.sleep(SETTLE_S)
        ends = transcript_of(pair.sender, -1), transcript_of(pair.receiver)
        at_start = [list(end.events) for end in ends]
        if pair.receiver.complaint() or (await testbed.send(pair, [pair.receiver])).receipts == [None]:
            return []
        await trio.sleep(SETTLE_S)
        of_sender, of_receiver = (end.events[len(first) :] for end, first in zip(ends, at_start, strict=True))
        if lacks_ack and (acks := _patterns(description.send, of_sender, ends[0].values, of_receiver)):
            keys.append(DraftKey("send.expect", acks[0], "The chat's acknowledgement of a message."))
        if not lacks_join:
            return keys
    await trio.sleep(PAUSE_S)
    async with (
        testbed.driver(testbed.unconfirmed(testbed.draft)) as (driver, user, _),
        driver.attach(structs.replace(user, member=False, sends=False)) as outsider,
    ):
        await trio.sleep(SETTLE_S)
        others = [*transcript_of(outsider).events, *of_receiver]
    connection = pair.receiver.connections[0]
    values = connection.values_in(connection.rooms[0])
    joins = _patterns(description.subscribe[-1], at_start[1], values, others)
    # One that names the room cannot be the confirmation of another room.
    joins.sort(key=lambda pattern: "room" not in placeholders(pattern))
    return [
        *(DraftKey("subscribe.expect", one, "The chat's confirmation of a join.") for one in joins[:1]),
        *keys,
    ]


async def _works(testbed: Testbed, key: DraftKey) -> bool:
    """Return True if the chat confirms the step in new sessions, and a message passes."""
    draft = with_keys(testbed.draft, key)
    description = testbed.read(draft)[0].driver.description
    if (description.confirm if key.name == "subscribe.expect" else description.ack) != "reply":
        return False  # the operator has chosen another way
    with suppress(AttachError):
        async with testbed.pair(testbed.unconfirmed(draft)) as pair:
            if key.name == "subscribe.expect":
                return True
            error, receipts = await testbed.send(pair, [pair.receiver])
            return error is None and all(receipts)
    return False


def _patterns(step: DescribedStep, events: Iterable[Any], values: Values, others: Sequence[Any]) -> list[Any]:
    """Return a pattern for each event that has followed a step, unless it also matches one of `others`."""
    usable = {name: str(values[name]) for name in REPEATED if name in values}
    usable = {name: value for name, value in usable.items() if name in {"user", *step.placeholders}}
    kinds = {*KIND_FIELDS, *RESULT_FIELDS, *_constant_fields(step.frame)}
    patterns = [
        _text_pattern(event, usable) if isinstance(event, str) else _pattern(event, usable, kinds)
        for event in events
        if not (has_form_of_error(event) or is_complaint(as_text(event)))
    ]
    return [pattern for pattern in patterns if pattern and not any(matches(pattern, one) for one in others)]


def _constant_fields(frame: Any) -> Iterator[str]:
    if isinstance(frame, dict):
        yield from (
            key for key, value in frame.items() if isinstance(value, str | int) and "{" not in str(value)
        )


def _text_pattern(text: str, values: dict[str, str]) -> str:
    """Return the pattern of a line: its first word, and then anything."""
    word, space, _ = text.partition(" ")
    if not word.isalpha():
        return ""
    return (
        f"{word} *{{room}}*"
        if "room" in values and values["room"] in text
        else word + space + "*" * len(space)
    )


def _pattern(event: Any, values: dict[str, str], kinds: set[str], depth: int = 0) -> Any:
    if isinstance(event, list):
        return (
            event[:1]
            if depth == 0 and event and isinstance(event[0], str) and event[0].isidentifier()
            else None
        )
    if not isinstance(event, dict) or depth >= DEPTH_MAX:
        return None
    pattern = {}
    for key, value in event.items():
        if isinstance(value, dict):
            part = _pattern(value, values, set(), depth + 1)
        else:
            part = _placeholder(key, value, values) or (value if key in kinds and _is_word(value) else None)
        if part is not None and part != {} and "{" not in key:
            pattern[key] = part
    return pattern


def _placeholder(key: str, value: Any, values: dict[str, str]) -> str:
    names = (name for name, known in values.items() if type(value) in (str, int) and str(value) == known)
    return next(
        (f"{{{name}}}" for name in names if name != "ref" or key.lower().endswith(REF_FIELD_ENDS)), ""
    )


def _is_word(value: Any) -> bool:
    return isinstance(value, int) or (isinstance(value, str) and "{" not in value and " " not in value)

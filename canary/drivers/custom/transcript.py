"""Keeps what a described chat answers during a trial, also where the description does not read it."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any

import httpx

from canary.drivers.custom.framings.framing import IncomingPart, Meaning
from canary.drivers.custom.templates import Values

FRAMES_MAX = 200


@dataclass(slots=True)
class Transcript:
    """What has happened on one connection."""

    headers: httpx.Headers
    """Those of the handshake."""
    events: list[Any] = field(default_factory=list)
    answers: list[Any] = field(default_factory=list)
    """What the framing has paired with a request or with the greeting."""
    values: Values = field(default_factory=dict)
    """The placeholders of the latest step whose answer was awaited."""

    def add(self, part: IncomingPart) -> None:
        kept = {Meaning.EVENT: self.events, Meaning.ANSWER: self.answers}.get(part.meaning)
        if kept is not None and len(kept) < FRAMES_MAX:
            kept.append(part.content)


_RESPONSES: ContextVar[list[httpx.Response] | None] = ContextVar("responses", default=None)


@contextmanager
def transcribing() -> Iterator[list[httpx.Response]]:
    """Yield the answers to the HTTP steps of the block. Each connection that it opens has a `Transcript`."""
    responses: list[httpx.Response] = []
    token = _RESPONSES.set(responses)
    try:
        yield responses
    finally:
        _RESPONSES.reset(token)


def new_transcript(headers: httpx.Headers) -> Transcript | None:
    return None if _RESPONSES.get() is None else Transcript(headers)


def note_response(response: httpx.Response) -> None:
    if (responses := _RESPONSES.get()) is not None:
        responses.append(response)

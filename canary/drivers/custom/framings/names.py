"""The names that an application chooses in its frames, such as that of the event for a new message.

A preset has its usual frames with a `Name` in each such place. `canary init` asks for them, and an error
shows the usual ones.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

import msgspec


class Name(NamedTuple):
    """A key or value in a frame that the application has chosen."""

    usual: str
    question: str


ASK_JOIN = "Name of what a client sends to join a room"
ASK_SEND = "Name of what a client sends to post a message"
ROOM = Name("room", "Field that has the room")
TEXT = Name("text", "Field that has the text")


def with_names(frame: Any, choose: Callable[[Name], str]) -> Any:
    """Return a frame with each `Name` replaced by the result of `choose`."""
    if isinstance(frame, Name):
        return choose(frame)
    if isinstance(frame, dict):
        return {with_names(key, choose): with_names(value, choose) for key, value in frame.items()}
    if isinstance(frame, list):
        return [with_names(item, choose) for item in frame]
    return frame


def usual_toml(frame: Any) -> str:
    """Return a frame with the usual names, as a TOML value on one line."""
    return _toml(with_names(frame, lambda name: name.usual))


def _toml(value: Any) -> str:
    if isinstance(value, dict) and value:
        pairs = ", ".join(f"{key} = {_toml(item)}" for key, item in value.items())
        return f"{{ {pairs} }}"
    if isinstance(value, list):
        return f"[{', '.join(map(_toml, value))}]"
    return msgspec.json.encode(value).decode()

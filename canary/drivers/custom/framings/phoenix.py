"""Phoenix Channels, in the serializers 1.0.0 and 2.0.0. Supabase Realtime uses them too.

Source: https://hexdocs.pm/phoenix/writing_a_channels_client.html
"""

from collections.abc import Iterator, Mapping
from typing import Any, ClassVar

import msgspec

from canary.drivers.custom.framings.framing import Framing, IncomingPart, Meaning, OutgoingFrame, to_json
from canary.drivers.custom.framings.names import ASK_SEND, TEXT, Name
from canary.drivers.lenient_json import read_json, read_with

BINARY_KINDS = (b"\0", b"\1", b"\2", b"\3")
"""The first byte of a push, reply or broadcast with a binary payload.

Other users of a room may send those.
"""

USER_BROADCAST = b"\4"
"""The first byte of a broadcast of Supabase Realtime with `vsn=2.0.0`.

Source: `serializer.ts` of realtime-js.
"""
JSON_ENCODING = 1


class _PhoenixMessage(msgspec.Struct):
    """A message of the serializer 1.0.0."""

    topic: str
    event: str
    payload: Any = None
    ref: str | int | None = None


LISTED = msgspec.json.Decoder(tuple[str | int | None, str | int | None, str, str, Any])
"""A message of the serializer 2.0.0: the ref of the join, its own ref, topic, event and payload."""


def _read_user_broadcast(message: bytes) -> Iterator[IncomingPart]:
    """Yield the event in the form that it has with `vsn=1.0.0`, unless its payload is binary."""
    topic_bytes, event_bytes, metadata_bytes, encoding = message[1:5]
    if encoding == JSON_ENCODING:
        event_at = 5 + topic_bytes
        metadata_at = event_at + event_bytes
        topic, event = message[5:event_at].decode(), message[event_at:metadata_at].decode()
        content = read_json(message[metadata_at + metadata_bytes :])
        payload = {"type": "broadcast", "event": event, "payload": content}
        yield IncomingPart(Meaning.EVENT, {"topic": topic, "event": "broadcast", "payload": payload})


class Phoenix(Framing):
    name = "phoenix"
    path = "/socket/websocket"
    query: ClassVar[Mapping[str, str]] = {"vsn": "2.0.0"}
    needs_subscription = confirms = acknowledges = True
    silence_max_s = 12.0
    client_ping_s = 30.0
    patience_s = 60.0
    usual_frames: ClassVar[Mapping[str, Any]] = {
        "subscribe": {
            "topic": Name("room:{room}", "Topic of a room, with {room} for its name"),
            "payload": {},
        },
        "send": {"event": Name("new_msg", ASK_SEND), "payload": {Name("body", TEXT.question): "{text}"}},
    }

    def __init__(self, values: dict[str, Any]) -> None:
        super().__init__(values)
        self._joins: dict[str, tuple[str, str]] = {}
        """Room -> its topic, and the number of the request that joined it."""
        self._pings = 0

    @classmethod
    def accepts(cls, step: str, frame: Any) -> bool:
        required = "topic" if step == "subscribe" else "event"
        return isinstance(frame, dict) and {required} <= frame.keys() <= {required, "payload"}

    def subscribe(self, frame: Any, room: str, number: int, wants_answer: bool) -> OutgoingFrame:
        self._joins[room] = str(frame["topic"]), str(number)
        return self.send({**frame, "event": "phx_join"}, room, number, wants_answer)

    def send(self, frame: Any, room: str, number: int, wants_answer: bool) -> OutgoingFrame:
        topic, join = self._joins[room]
        ref = str(number)
        return OutgoingFrame(self._wrap(join, ref, topic, frame["event"], frame.get("payload", {})), ref)

    def ping(self) -> str:
        self._pings += 1
        return self._wrap(None, f"ping-{self._pings}", "phoenix", "heartbeat", {})

    def _wrap(self, join: str | None, ref: str, topic: str, event: str, payload: Any) -> str:
        if str(self.values.get("query.vsn")).startswith("1."):
            return to_json({"topic": topic, "event": event, "payload": payload, "ref": ref, "join_ref": join})
        return to_json([join, ref, topic, event, payload])

    def read(self, message: bytes) -> Iterator[IncomingPart]:
        if message[:1] in BINARY_KINDS:
            return
        if message.startswith(USER_BROADCAST):
            yield from _read_user_broadcast(message)
            return
        if message.startswith(b"["):
            _, ref, topic, event, payload = read_with(LISTED.decode, message)
        else:
            topic, event, payload, ref = msgspec.structs.astuple(read_json(message, _PhoenixMessage))
        if event == "phx_reply":
            if not isinstance(payload, dict):
                raise ValueError("a reply has no status")
            meaning = Meaning.REFUSAL if payload.get("status") == "error" else Meaning.ANSWER
            yield IncomingPart(meaning, payload.get("response"), str(ref))
        elif event in ("phx_error", "phx_close") and topic in dict(self._joins.values()):
            # The websocket stays open.
            yield IncomingPart(Meaning.END, f"the server ended the subscription to {topic} with {event}")
        else:
            yield IncomingPart(Meaning.EVENT, {"topic": topic, "event": event, "payload": payload})

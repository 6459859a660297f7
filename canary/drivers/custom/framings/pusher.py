"""Version 7 of the Pusher Channels protocol, which Laravel Reverb, soketi and AnyCable speak too.

Source: https://pusher.com/docs/channels/library_auth_reference/ (pusher-websockets-protocol, auth-signatures,
rest-api)
"""

import hmac
import re
from collections.abc import Iterator, Mapping
from hashlib import md5
from typing import Any, ClassVar

import msgspec

from canary.drivers.custom.framings.framing import (
    HELLO,
    OLDEST,
    Framing,
    IncomingPart,
    Meaning,
    OutgoingFrame,
    from_json_or_text,
    to_json,
)
from canary.drivers.custom.framings.names import ASK_SEND, TEXT, Name
from canary.drivers.custom.templates import Values
from canary.drivers.lenient_json import read_json

EVENTS_PATH = re.compile(r"/apps/[^/]+/events$")
"""The call of Pusher's HTTP API that publishes.

Other paths are the application's own, and get no signature.
"""

REFUSED_EVENT_CODES = (4009, 4301)
"""The errors by which a server refuses a client event: no member of the channel; such events are off or over
their rate.
"""

PONG_S = 30.0
"""How long Pusher's client waits for the answer to its ping."""


class _PusherMessage(msgspec.Struct):
    event: str
    channel: str | None = None
    data: Any = None


class Pusher(Framing):
    name = "pusher"
    path = "/app/{key}"
    query: ClassVar[Mapping[str, str]] = {"protocol": "7"}
    needs: ClassVar[Mapping[str, str]] = {"key": "the key of the app"}
    provides = ("socket_id",)
    uses_secret = needs_subscription = confirms = True
    echoes = False
    silence_max_s = 12.0
    client_ping_s = 120.0
    patience_s = client_ping_s + PONG_S
    usual_frames: ClassVar[Mapping[str, Any]] = {
        "subscribe": {"channel": Name("private-{room}", "Channel of a room, with {room} for its name")},
        "send": {"event": Name("client-message", ASK_SEND), "data": {TEXT: "{text}"}},
    }
    login_refusals = (4001, 4003, 4009)

    def __init__(self, values: dict[str, Any]) -> None:
        super().__init__(values)
        self._channels: dict[str, str] = {}
        """By room."""
        self._awaited = HELLO
        """The key of the answer that has not come yet. An error does not name the request that caused it."""

    @classmethod
    def accepts(cls, step: str, frame: Any) -> bool:
        return isinstance(frame, dict) and ("channel" if step == "subscribe" else "event") in frame

    def greeting(self, auth: Any) -> list[OutgoingFrame]:
        return [OutgoingFrame(None, HELLO)]

    def subscribe(self, frame: Any, room: str, number: int, wants_answer: bool) -> OutgoingFrame:
        channel = self._channels[room] = self._awaited = str(frame["channel"])
        if isinstance(frame.get("channel_data"), dict):  # the protocol has it as JSON inside a string
            frame = {**frame, "channel_data": to_json(frame["channel_data"])}
        if channel.startswith(("private-", "presence-")) and "auth" not in frame:
            frame = {**frame, "auth": self._auth(channel, frame.get("channel_data"))}
        return OutgoingFrame(to_json({"event": "pusher:subscribe", "data": frame}), channel)

    def _auth(self, channel: str, channel_data: Any) -> str:
        """Return the permission to subscribe that the application's server would issue."""
        signed = f"{self.values['socket_id']}:{channel}"
        if channel_data:
            signed += f":{channel_data}"
        return f"{self.values['key']}:{_signature(self.values, signed)}"

    def send(self, frame: Any, room: str, number: int, wants_answer: bool) -> OutgoingFrame:
        return OutgoingFrame(to_json({"channel": self._channels[room], **frame}))

    def ping(self) -> str:
        return '{"event":"pusher:ping","data":{}}'

    def read(self, message: bytes) -> Iterator[IncomingPart]:
        received = read_json(message, _PusherMessage)
        data = from_json_or_text(received.data.encode()) if isinstance(received.data, str) else received.data
        match received.event:
            case "pusher:connection_established":
                if not isinstance(data, dict) or not isinstance(data.get("socket_id"), str):
                    raise ValueError("the greeting has no socket_id")
                self.values["socket_id"], self._awaited = data["socket_id"], ""
                if isinstance(asked_s := data.get("activity_timeout"), int | float):
                    self.client_ping_s = min(self.client_ping_s, max(asked_s, 0))
                    self.patience_s = self.client_ping_s + PONG_S
                yield IncomingPart(Meaning.ANSWER, data, HELLO)
            case "pusher_internal:subscription_succeeded":
                self._awaited = ""
                yield IncomingPart(Meaning.ANSWER, data, received.channel or "")
            case "pusher:error" | "pusher:subscription_error" if self._awaited:
                code = data.get("code") if isinstance(data, dict) else None
                is_busy = isinstance(code, int) and 4100 <= code < 4300  # the client is to connect again
                yield IncomingPart(Meaning.FAILURE if is_busy else Meaning.REFUSAL, data, self._awaited)
            case "pusher:error" if isinstance(data, dict) and data.get("code") in REFUSED_EVENT_CODES:
                yield IncomingPart(Meaning.REFUSAL, data, OLDEST)
            case "pusher:ping":
                yield IncomingPart(Meaning.PING, '{"event":"pusher:pong","data":{}}')
            case _ if received.event != "pusher:pong":
                yield IncomingPart(
                    Meaning.EVENT, {"event": received.event, "channel": received.channel, "data": data}
                )

    @classmethod
    def sign(cls, method: str, path: str, body: bytes, values: Values, now_wall: float) -> Mapping[str, str]:
        if not EVENTS_PATH.search(path):
            return {}
        query = {  # in the order of the keys, as the signature requires
            "auth_key": str(values["key"]),
            "auth_timestamp": str(int(now_wall)),
            "auth_version": "1.0",
            "body_md5": md5(body, usedforsecurity=False).hexdigest(),
        }
        signed = "\n".join([method, path, "&".join(f"{name}={value}" for name, value in query.items())])
        return query | {"auth_signature": _signature(values, signed)}


def _signature(values: Values, text: str) -> str:
    return hmac.digest(str(values["secret"]).encode(), text.encode(), "sha256").hex()

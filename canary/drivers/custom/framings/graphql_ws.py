"""GraphQL over WebSocket: the subprotocol `graphql-transport-ws` of the library graphql-ws.

Source: PROTOCOL.md in https://github.com/enisdenjo/graphql-ws
"""

from collections.abc import Iterator, Mapping
from typing import Any, ClassVar

import msgspec

from canary.drivers.custom.framings.framing import (
    LOGIN,
    Framing,
    IncomingPart,
    Meaning,
    OutgoingFrame,
    to_json,
)
from canary.drivers.custom.framings.names import Name
from canary.drivers.lenient_json import read_json

SUBSCRIPTION = Name("subscription($r: ID!) { messages(room: $r) { text } }", "Subscription to the room $r")
MUTATION = Name(
    "mutation($r: ID!, $t: String!) { post(room: $r, text: $t) { id } }",
    "Mutation that posts $t to the room $r",
)


class _GraphqlMessage(msgspec.Struct):
    type: str
    id: str | None = None
    """Spring for GraphQL sends null where other servers leave it out."""
    payload: Any = None


class GraphqlWs(Framing):
    name = "graphql-ws"
    path = "/graphql"
    subprotocol = "graphql-transport-ws"
    has_auth = needs_subscription = acknowledges = True
    skips_invalid = False
    silence_max_s = 12.0
    protocol_refusals: ClassVar[Mapping[int, str]] = {
        1002: (
            "the server may speak the older protocol of subscriptions-transport-ws, "
            "which this preset does not"
        ),
        4406: "the server does not accept the subprotocol",
    }
    usual_frames: ClassVar[Mapping[str, Any]] = {
        "subscribe": {"query": SUBSCRIPTION, "variables": {"r": "{room}"}},
        "send": {"query": MUTATION, "variables": {"r": "{room}", "t": "{text}"}},
    }

    def __init__(self, values: dict[str, Any]) -> None:
        super().__init__(values)
        self._subscriptions: set[str] = set()

    @classmethod
    def accepts(cls, step: str, frame: Any) -> bool:
        return isinstance(frame, dict) and isinstance(frame.get("query"), str)

    def greeting(self, auth: Any) -> list[OutgoingFrame]:
        return [OutgoingFrame(to_json({"type": "connection_init", "payload": auth or {}}), LOGIN)]

    def subscribe(self, frame: Any, room: str, number: int, wants_answer: bool) -> OutgoingFrame:
        self._subscriptions.add(str(number))
        # The protocol starts every operation in the same way, and does not confirm a subscription.
        return self.send(frame, room, number, wants_answer)._replace(key="")

    def send(self, frame: Any, room: str, number: int, wants_answer: bool) -> OutgoingFrame:
        return OutgoingFrame(to_json({"id": str(number), "type": "subscribe", "payload": frame}), str(number))

    def ping(self) -> str:
        return '{"type":"ping"}'

    def read(self, message: bytes) -> Iterator[IncomingPart]:
        received = read_json(message, _GraphqlMessage)
        key = received.id or ""
        is_subscription = key in self._subscriptions
        match received.type:
            case "connection_ack":
                yield IncomingPart(Meaning.ANSWER, received.payload, LOGIN)
            case "ping":
                yield IncomingPart(Meaning.PING, '{"type":"pong"}')
            case "next" if is_subscription:
                yield IncomingPart(Meaning.EVENT, received.payload)
            case "error" | "complete" if is_subscription:
                yield IncomingPart(
                    Meaning.END,
                    f"the server ended the subscription: {to_json(received.payload or received.type)}",
                )
            case "next":  # a resolver that fails may have stored the message
                has_failed = not isinstance(received.payload, dict) or bool(received.payload.get("errors"))
                yield IncomingPart(Meaning.FAILURE if has_failed else Meaning.ANSWER, received.payload, key)
            case "error":  # before the execution
                yield IncomingPart(Meaning.REFUSAL, received.payload, key)

"""Describes the spans in the traces of heartbeats, probes and attempts, and their attributes.

`builder.py`, `rounds.py` and `attempts.py` build them. A trace has the root span `heartbeat` (from the
intended time to the last verdict), `send` (the request; the servers' own spans join below it), one `receive`
per route, one `audit stored` or `audit replayed` per look-up, and one `leak` per canary outside the channel
that received the message. A message that did not arrive has a `receive` span too, with an error, a verdict
and a reason, because a search cannot find a span that does not exist. Each failed span has the kind of
failure in `canary.kind`; the root has the worst one.

A span cannot be changed after it was exported. If a later fact changes the result, the trace gets
a span such as `heartbeat (lost)`, which sums up the new result. Below it are the new spans, such as
`receive (late)`. It is a second root, unless the first one shows a missing delivery.

Each probe is added to its round when it has ended. If the round was exported as a success before, a failed
probe is below a second root, such as `round (rejected)`.

The service name of a span is `canary-<region>`, with the region of the canary that did the work. Jaeger shows
and colours spans by service, so the regions are visible without opening a span. If the server names its span
that handed out the event, `receive` has a link to that span.

The reference pages are made from ATTRIBUTES, SPANS, ROUND_SPANS, ATTEMPT_SPANS and EXAMPLE.
"""

from collections.abc import Sequence
from typing import NamedTuple

from opentelemetry.trace import SpanKind
from opentelemetry.util.types import AttributeValue

from canary.events import ReplyPart, Verdict

# --- the spans ----------------------------------------------------------------------------------------------


class SpanType(NamedTuple):
    """One type of span in the trace of a heartbeat, such as `send` or `receive`.

    `service` says which region the service name contains, `parent` which span is its parent, and `begins` and
    `ends` at which moments it does so.
    """

    name: str
    kind: SpanKind
    service: str
    parent: str
    begins: str
    ends: str
    meaning: str


ROOT = SpanType(
    "heartbeat",
    SpanKind.INTERNAL,
    "the sender's region",
    "nothing: the root",
    "when it was due",
    "with its last verdict, or when another agent reported a failure",
    "The whole heartbeat, with the worst result of all its routes. "
    "[A later result](#traces-with-several-results) is a further span.",
)
SEND = SpanType(
    "send",
    SpanKind.CLIENT,
    "the sender's region",
    "`heartbeat`",
    "when the request was written",
    "with the answer; without one, with the last verdict",
    "The request. It has an error also if the message is lost and no lookup has found it; a later result is "
    "`send (lost)`. The servers' own spans join below it.",
)
RECEIVE = SpanType(
    "receive",
    SpanKind.CLIENT,
    "the receiver's region",
    "`heartbeat`",
    "when the request was written; without a receipt, when `send` ends",
    "with the receipt; without one, with the verdict",
    "One route. It has an error if the message was missing, or slow after `send`. It has no duration if "
    "canary could not judge it. It links to the server's span that delivered the message, if the chat names "
    "that. A later verdict is a further span, such as `receive (late)`.",
)
AUDIT = SpanType(
    "audit",
    SpanKind.CLIENT,
    "the region of the test client that asked",
    "`heartbeat`",
    "with the first request",
    "with the last response",
    "A lookup and its repetitions: `audit stored` in the message store, "
    "`audit replayed` in the replay of missed events.",
)
LEAK = SpanType(
    "leak",
    SpanKind.CONSUMER,
    "the sender's region",
    "`heartbeat`",
    "when the request was written",
    "with the last verdict, because the time of the receipt is not known",
    "A test client that is not a member of the channel received the message.",
)
SPANS = (ROOT, SEND, RECEIVE, AUDIT, LEAK)

ROUND = SpanType(
    "round",
    SpanKind.INTERNAL,
    "the shard's region",
    "nothing: the root",
    "with the first step",
    "with the last probe that had ended at its export",
    "One round of the probes on a node, with the result of its first failed probe.",
)
PROBE = SpanType(
    "probe",
    SpanKind.INTERNAL,
    "the shard's region",
    "`round`",
    "when it was due",
    "with its last step or result",
    "One function: `probe edit`. It has an error if it failed or was not judged.",
)
STEP = SpanType(
    "step",
    SpanKind.CLIENT,
    "the shard's region",
    "`probe`; if several share it, the first",
    "with the call",
    "with the answer",
    "One call, or one wait for an event: `step upload`. The servers' own spans join below it.",
)
RESULT = SpanType(
    "result",
    SpanKind.CLIENT,
    "the shard's region",
    "`probe`",
    "when the probe was due",
    "when the user saw the result; else with the verdict",
    "A failure for one user that no failed step explains, such as a wrong content.",
)
ROUND_SPANS = (ROUND, PROBE, STEP, RESULT)
OF_PROBE = (PROBE, STEP, RESULT)

ATTEMPT = SpanType(
    "connect",
    SpanKind.INTERNAL,
    "the test client's region",
    "nothing: the root",
    "with the attempt",
    "when the subscriptions are confirmed, or with the error",
    "One attempt to open a session. Three other failures have such a trace, with another name: `session` "
    "(an open one has ended; the span begins at its last sign of life), "
    "`read` (of the store or the replay) and `visit` (of a spare user).",
)
STAGE = SpanType(
    "STAGE",
    SpanKind.CLIENT,
    "the test client's region",
    "`connect`, or the stage that needed it",
    "with the stage",
    "with its result",
    "`tcp` with `dns` below it, `tls`, `handshake` (of a websocket), `login`, `greeting`, `hello`, "
    "`subscribe`, or the method of an HTTP request. The servers' own spans join below it.",
)
ATTEMPT_SPANS = (ATTEMPT, STAGE)

EXAMPLE = SpanType(
    "incident",
    SpanKind.CLIENT,
    "the region that the alert's link searches",
    "the root",
    "with the root",
    "at once",
    "Marks an example of an alert. It has an error if the alert blames a node or a build on this path.",
)

# --- the attributes -----------------------------------------------------------------------------------------


class Attribute(NamedTuple):
    """One attribute of spans, such as `canary.verdict`.

    `type` is OpenTelemetry's name of the type. `on` lists the spans that may have the attribute; if it is
    empty, the attribute belongs to the resource.
    """

    name: str
    type: str
    on: tuple[SpanType, ...]
    meaning: str


ATTRIBUTES: dict[str, Attribute] = {}
"""Attribute name -> attribute."""


def _attribute(name: str, kind: str, on: Sequence[SpanType], meaning: str) -> str:
    ATTRIBUTES[name] = Attribute(name, kind, tuple(on), meaning)
    return name


MESSAGING = (SEND, RECEIVE, LEAK)

SERVICE = _attribute(
    "service.name", "string", (), "`canary-<region>`, the region of the test client that did the work."
)
NAMESPACE = _attribute("service.namespace", "string", (), "The fleet.")
INSTANCE = _attribute(
    "service.instance.id",
    "string",
    (),
    "The agent: `HOST`, or `HOST/REGION[/INSTANCE]` if the fleet has several agents.",
)
VERSION = _attribute("service.version", "string", (), "The version of canary that the agent runs.")
HOST = _attribute("host.name", "string", (), "The agent's machine.")
REGION = _attribute("canary.region", "string", (), "The region that `service.name` names.")
FLEET = _attribute("canary.fleet", "string", (), "The fleet.")
SHARD = _attribute(
    "canary.shard",
    "string",
    (),
    "The shard that the heartbeat was sent through.",
)
SYSTEM = _attribute("messaging.system", "string", MESSAGING, "`chat`. The resource has it too.")
SYNTHETIC = _attribute(
    "user_agent.synthetic.type",
    "string",
    (*SPANS, *ROUND_SPANS, *ATTEMPT_SPANS, EXAMPLE),
    "`test`: a backend can leave these spans out of its figures about real users.",
)
SYNTHETIC_TEST: dict[str, AttributeValue] = {SYNTHETIC: "test"}

HEARTBEAT = _attribute(
    "canary.heartbeat",
    "string",
    SPANS,
    "The heartbeat's id: `<epoch>.<sender>.<sequence>`.",
)
SEQUENCE = _attribute(
    "canary.sequence", "int", SPANS, "Its sequence number: heartbeats of this sender since the epoch began."
)
CHANNEL = _attribute("canary.channel", "string", SPANS, "The chat channel it was sent to: `type:id`.")
SIZE = _attribute(
    "canary.size", "string", SPANS, "`small`, or `large` if the event that carries it exceeds 4096 bytes."
)
TEXT = _attribute(
    "canary.text", "string", SPANS, "`ascii`, or `unicode` if the text has characters outside ASCII."
)
SEND_LAG = _attribute(
    "canary.send_lag_s",
    "double",
    [ROOT],
    "Seconds between the intended time and the send: the agent's own delay.",
)
REACH = _attribute(
    "canary.reach",
    "double",
    [ROOT],
    "Share of the expected receivers that received it live and in time, 0 to 1.",
)
VERDICT = _attribute(
    "canary.verdict",
    "string",
    [ROOT, RECEIVE],
    "The result on the route: `delivered`, `late`, `undelivered`, `unreplayed`, `lost`, `rejected`, "
    "`unacked`, `detached` or `void`. On the root, the worst of all routes, "
    "or `lost` if the message arrived and is missing in the store.",
)
REASON = _attribute(
    "canary.reason",
    "string",
    [ROOT, RECEIVE],
    "The reason for the verdict, as text. On the root, that of the worst failure.",
)
FAILED_AT_ALL = _attribute(
    "canary.failed",
    "boolean",
    (*SPANS, *ROUND_SPANS, *ATTEMPT_SPANS),
    "Whether this span shows a failure of the shard or a slow delivery; on the root, whether any span does. "
    "Search for it in place of `error=true`.",
)
INCIDENT = _attribute(
    "canary.incident",
    "string",
    (*SPANS, *ROUND_SPANS, *ATTEMPT_SPANS, EXAMPLE),
    "On a failed span: this agent's id of its incident. Absent if the span was exported before the alert.",
)
BLAMED_NODE = _attribute(
    "canary.blamed.node",
    "string",
    (*SPANS, *ROUND_SPANS, *ATTEMPT_SPANS, EXAMPLE),
    "The node on the span's path that this incident blames.",
)
BLAMED_BUILD = _attribute(
    "canary.blamed.build", "string", (*SPANS, *ROUND_SPANS, EXAMPLE), "The same for a build."
)
SLOW = _attribute(
    "canary.slow",
    "boolean",
    [ROOT, RECEIVE],
    "True if it arrived within the deadline, but took longer than `tolerated_latency` and far longer than "
    "usual on its route. Else absent. The verdict is then `delivered`, and the kind `late`.",
)
KIND = _attribute(
    "canary.kind",
    "string",
    (*SPANS, *ROUND_SPANS),
    "The kind of failure, with the same names as in alarms and incidents; the gravest if there are several. "
    "Absent if nothing failed.",
)
ERROR_TYPE = _attribute(
    "error.type",
    "string",
    (*SPANS, *ROUND_SPANS, *ATTEMPT_SPANS, EXAMPLE),
    "On spans with an error: the value of `canary.kind`, or `_OTHER` if the shard is not at fault. "
    "On a root that has an error only because of another agent's report: `elsewhere`. "
    "In an attempt: the HTTP status, the class of the error, or `no_answer`.",
)
UPGRADES = _attribute("canary.upgrades", "string", [RECEIVE], "The verdict that this one replaces.")
ANSWER = _attribute(
    "canary.answer", "string", [ROOT, SEND], "`accepted`, or why the shard did not accept it."
)
NODE = _attribute(
    "canary.node",
    "string",
    [ROOT, SEND, RECEIVE, AUDIT, *ROUND_SPANS, *ATTEMPT_SPANS, EXAMPLE],
    "The node that answered the request, or serves the user. The root has the node that got the message, and "
    "`receive` the one that had to deliver it.",
)
BUILD = _attribute(
    "canary.build", "string", [ROOT, SEND, RECEIVE, *ROUND_SPANS, EXAMPLE], "The build of that node."
)
BUILD_SINCE = _attribute(
    "canary.build_since",
    "string",
    [ROOT, RECEIVE, *ROUND_SPANS, EXAMPLE],
    "When a test client first had a session with that build on that node, "
    "in UTC, as in the alert. Absent if the agent has not seen that deploy.",
)
BUILD_BEFORE = _attribute(
    "canary.build_before",
    "string",
    [ROOT, RECEIVE, *ROUND_SPANS, EXAMPLE],
    "The build that this deploy has replaced.",
)
LIVE = _attribute("canary.live", "boolean", [RECEIVE], "Whether it arrived live, in time or late.")
STORED = _attribute(
    "canary.stored", "boolean", [RECEIVE], "Whether the message store has it; absent if it was not looked up."
)
REPLAYED = _attribute(
    "canary.replayed",
    "boolean",
    [RECEIVE],
    "Whether the replay of missed events has it; absent if it was not looked up.",
)
LATENCY = _attribute(
    "canary.latency_s", "double", [RECEIVE], "Seconds from the intended time to the receipt."
)
FAN_OUT = _attribute(
    "canary.fan_out_s",
    "double",
    [RECEIVE],
    "Seconds from the send to the begin of the linked span, by the server's clock. The rest of the latency "
    "lies between that node and the receiver. Absent unless the event has that time.",
)
ROUND_TRIP = _attribute(
    "canary.network.round_trip_s",
    "double",
    [RECEIVE],
    "TCP's round trip between this agent and the shard. Absent if it is not known.",
)
NETWORK_SHARE = _attribute(
    "canary.network.share",
    "double",
    [RECEIVE],
    "The share of the latency that this round trip explains, from 0 to 1, without waits for resent packets. "
    "If another agent sent the heartbeat, only the way to the receiver counts.",
)
LATENCY_ERROR = _attribute(
    "canary.latency_error_s",
    "double",
    [RECEIVE],
    "The largest error of the latency, if another agent sent the heartbeat: its clock may differ. "
    "Absent if it is unknown; only the differences between latencies are known then.",
)
STAMP = _attribute(
    "canary.stamp",
    "string",
    [RECEIVE],
    "Which clock dated the receipt: `kernel`, `coalesced` (kernel time of a read with several messages: "
    "an upper bound) or `user`.",
)
FLAGS = _attribute(
    "canary.flags",
    "string[]",
    [RECEIVE],
    "Failures that leave the verdict unchanged: `corrupted`, `duplicated`, `reordered`.",
)
SESSION = _attribute(
    "canary.session",
    "string",
    [RECEIVE],
    "Age of the receiver's session: `new`, or `old` after a minute.",
)
ORACLE = _attribute(
    "canary.oracle",
    "string",
    [AUDIT],
    "Where it was looked up: `stored` (the message store) or `replayed` (the replay of missed events).",
)
FOUND = _attribute("canary.found", "boolean", [AUDIT], "Whether the heartbeat was there.")
ASKER = _attribute("canary.asker", "string", [AUDIT], "The test client that looked it up.")
LOOKUPS = _attribute("canary.lookups", "int", [AUDIT], "How often it asked, if more than once.")

PROBE_ID = _attribute(
    "canary.probe", "string", OF_PROBE, "The probe's id: `<epoch>.<user>.<round>.<function>`."
)
FUNCTION = _attribute(
    "canary.function", "string", ROUND_SPANS, "The function that it tests. On the root, the one that failed."
)
USER = _attribute(
    "canary.user", "string", (*ROUND_SPANS, *ATTEMPT_SPANS), "The user that acted, or had to see the result."
)
GEN_AI_OPERATION = _attribute("gen_ai.operation.name", "string", [PROBE], "`chat`, for the function `reply`.")
REPLY_TIMES = {
    ReplyPart.FIRST_CHUNK: _attribute(
        "gen_ai.response.time_to_first_chunk", "double", [PROBE], "Seconds from a question to the first text."
    ),
    ReplyPart.LONGEST_PAUSE: _attribute(
        "canary.reply.longest_pause_s", "double", [PROBE], "Seconds of the longest pause in the reply."
    ),
    ReplyPart.TOTAL: _attribute(
        "canary.reply.total_s", "double", [PROBE], "Seconds from a question to the end of its reply."
    ),
}

ATTEMPT_ID = _attribute("canary.attempt", "string", ATTEMPT_SPANS, "The attempt's id, for `canary trace`.")
SERVER_ADDRESS = _attribute(
    "server.address",
    "string",
    [STAGE],
    "The host in the URL. Path and query are left out: they may have a secret.",
)
SERVER_PORT = _attribute("server.port", "int", [STAGE], "Its port.")
PEER_ADDRESS = _attribute(
    "network.peer.address", "string", [STAGE], "The IP address that accepted the connection."
)
HTTP_METHOD = _attribute("http.request.method", "string", [STAGE], "The method of the request.")
HTTP_STATUS = _attribute("http.response.status_code", "int", [STAGE], "The status of the answer.")
HTTP_VERSION = _attribute(
    "network.protocol.version", "string", [SEND, AUDIT, STAGE], "`1.1` or `2`, if it was an HTTP request."
)

ROUTE_SENDER = _attribute("canary.route.sender", "string", SPANS, "The test client that sent it.")
ROUTE_RECEIVER = _attribute(
    "canary.route.receiver", "string", [RECEIVE, LEAK], "The test client that received it, or should have."
)
ROUTE_SENDER_REGION = _attribute("canary.route.sender.region", "string", [RECEIVE], "The sender's region.")
ROUTE_RECEIVER_REGION = _attribute(
    "canary.route.receiver.region", "string", [RECEIVE], "The receiver's region."
)
ROUTE_SENDER_NODE = _attribute("canary.route.sender.node", "string", [RECEIVE], "The node that accepted it.")
ROUTE_RECEIVER_NODE = _attribute(
    "canary.route.receiver.node", "string", [RECEIVE], "The node that serves the receiver."
)
ROUTE_SENDER_BUILD = _attribute(
    "canary.route.sender.build", "string", [RECEIVE], "The build of the accepting node."
)
ROUTE_RECEIVER_BUILD = _attribute(
    "canary.route.receiver.build", "string", [RECEIVE], "The build of the receiver's node."
)
ROUTE_SAME_NODE = _attribute(
    "canary.route.same_node",
    "boolean",
    [RECEIVE],
    "Whether the node that accepted it also serves the receiver.",
)
ROUTE_SAME_REGION = _attribute(
    "canary.route.same_region", "boolean", [RECEIVE], "Whether sender and receiver are in the same region."
)

OPERATION_NAME = _attribute("messaging.operation.name", "string", MESSAGING, "`send` or `receive`.")
OPERATION_TYPE = _attribute("messaging.operation.type", "string", MESSAGING, "`send` or `receive`.")
MESSAGE_ID = _attribute(
    "messaging.message.id",
    "string",
    MESSAGING,
    "The id that the chat gave the message (Matrix, and `take.target` of a description), "
    "or else that of the heartbeat.",
)
DESTINATION = _attribute("messaging.destination.name", "string", MESSAGING, "The channel: `type:id`.")
CLIENT_ID = _attribute(
    "messaging.client.id",
    "string",
    MESSAGING,
    "The test client that sent, received, or should have received.",
)
PEER = _attribute(
    "peer.service",
    "string",
    [SEND, RECEIVE, AUDIT, *OF_PROBE, EXAMPLE],
    "As `canary.node`, for Jaeger's rows. `[traces] short_names` shortens it.",
)
PEER_NAME = _attribute(
    "service.peer.name",
    "string",
    [SEND, RECEIVE, AUDIT, *OF_PROBE, EXAMPLE],
    "The same, under its name in newer conventions. It is never shortened.",
)

WORST_FIRST = (
    Verdict.LOST,
    Verdict.UNREPLAYED,
    Verdict.UNDELIVERED,
    Verdict.LATE,
    Verdict.REJECTED,
    Verdict.UNACKED,
    Verdict.DETACHED,
    Verdict.VOID,
    Verdict.DELIVERED,
)
"""All verdicts of a heartbeat on a route, worst first.

The order differs from that of the kinds in `GRAVITY`, because the verdict `unreplayed` says that the
heartbeat was not delivered live either, while the kind `unreplayed` includes heartbeats that were.
"""

Attributes = dict[str, AttributeValue]

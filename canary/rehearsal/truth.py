"""Reads the test cluster's own delivery logs: which messages its nodes delivered, and which they withheld.

The nodes write these logs at the moment of delivery, and no data of the monitored fleet is used here. So the
logs are the ground truth against which the fleet's reports are scored.

When the store acknowledges a message, a delivery is owed to every user with a websocket that watches the
channel. Its outcome is

    handed        an event with the message was written to a websocket of the user; if there are two, either
                  counts
    withheld      no event was written, although a websocket stayed open for the whole time in which it should
                  have come
    interrupted   unclear: no event was written, but each websocket opened or closed at about that time; or
                  the event was written so close to the deadline that it may count as in time or as late; or
                  it was written to only one of two websockets, which was just being closed, or was open for
                  only a moment

The logs also show the failures that clients have met; `FailureKind` lists them.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from pathlib import Path

import msgspec

from canary.events import CanaryName, HeartbeatId

MARGIN_S = 1.0
"""Margin around the moment of acceptance and around the deadline, within which an outcome is `interrupted`.

Cluster and canary may be an ocean apart, so they can disagree on which of two close events came first.
"""

CLOSE_S = 0.3
"""A node learns at most this much later that a client has stopped reading a websocket."""

LATE_S = 0.5
"""A delivery is late if the cluster takes longer than this from the acceptance.

It is the default of `tolerated_latency`.
"""


class DeliveryOutcome(Enum):
    """The outcome of a delivery in the cluster, as the module's docstring defines it."""

    HANDED = "handed"
    WITHHELD = "withheld"
    INTERRUPTED = "interrupted"


@dataclass(frozen=True, slots=True)
class OwedDelivery:
    """A message that the cluster had to deliver to one user, and the outcome (`deed`).

    `node` accepted the message and ran `build`. `accepted_wall` is the Unix time at which the message was
    stored.
    """

    message: HeartbeatId
    receiver: CanaryName
    node: str
    build: str
    accepted_wall: float
    deed: DeliveryOutcome


@dataclass(frozen=True, slots=True)
class ClusterNodeEvent:
    """A change in the state of a node at the Unix time `wall`.

    `what` is the new state: `start`, `ready`, `drain` or `stop`.
    """

    wall: float
    node: str
    build: str
    what: str


@dataclass(frozen=True, slots=True)
class OutsideFault:
    """The start or end of a fault that was injected from outside the nodes, such as a broken network link.

    `what` is `fault` or `heal`. `target` is a node, a region or a link between regions.
    """

    wall: float
    kind: str
    target: str
    what: str


class FailureKind(Enum):
    """A kind of failure that a client can meet, and that the logs show.

    Refused means that the node, not the client, was at fault.
    """

    REFUSED_SEND = "refused-send"
    REFUSED_SESSION = "refused-session"
    REFUSED_CALL = "refused-call"
    """Any other call was refused."""
    OMITTED_FROM_READ = "omitted-from-read"
    """A read lacked a message that had been acknowledged."""
    OMITTED_FROM_REPLAY = "omitted-from-replay"
    """A replay lacked a message that a client was looking for: it also asked this build of the node for it by
    its id.
    """
    OVERTAKEN = "overtaken"
    """A websocket got a message after a later one of the same sender and channel."""
    LATE = "late"
    """A websocket got a message more than `LATE_S` after its acceptance."""
    SILENT_SESSION = "silent-session"
    """A client closed a websocket that had got none of the messages that it was owed."""


@dataclass(frozen=True, slots=True)
class ClientFailure:
    """A failure that a client met on `node` at the Unix time `met_wall`.

    It is dated by `began_wall`, the begin of what failed: the arrival of the call, or the acceptance of the
    message. For a silent session that is its first message. So neither the wait of a client nor a repeated
    read of one message makes a fault longer.
    """

    kind: FailureKind
    node: str
    began_wall: float
    met_wall: float


@dataclass(frozen=True, slots=True)
class GroundTruth:
    """What a cluster really did, from its own logs.

    That is deliveries, changes of nodes, injected faults, and failures of clients.
    """

    deliveries: tuple[OwedDelivery, ...]
    nodes: tuple[ClusterNodeEvent, ...]
    faults: tuple[OutsideFault, ...] = ()
    failures: tuple[ClientFailure, ...] = ()

    def withheld_walls(self, shards: Collection[str]) -> list[float]:
        """Return the Unix times at which these shards accepted a message that then did not reach a user."""
        return [
            delivery.accepted_wall
            for delivery in self.deliveries
            if delivery.deed is DeliveryOutcome.WITHHELD and shard_of(delivery.node) in shards
        ]


class _LogLine(msgspec.Struct):
    # One line in the delivery log of a chat server. `what` decides which other fields are set.

    t: float
    node: str
    build: str
    what: str
    connection: str = ""
    user: str = ""
    cid: str = ""
    message: str = ""
    fault: str = ""
    target: str = ""
    type: str = ""
    call: str = ""
    began: float = 0.0
    answer: str = ""


@dataclass(slots=True)
class _SubscribedPeriod:
    """The period, in Unix time, during which one websocket was subscribed to one chat channel."""

    node: str
    connection: str
    user: str
    cid: str
    since: float
    until: float = float("inf")

    def ends(self, line: _LogLine) -> bool:
        """Return True if this line of a node's log ended the subscription.

        A stop of the node does, even without a `close` line.
        """
        match line.what:
            case "unwatch":
                return (self.connection, self.cid) == (line.connection, line.cid)
            case "close":
                return self.connection == line.connection
            case "start" | "stop":
                return self.node == line.node
        return False


def read_truth(directory: Path, deadline_s: float) -> GroundTruth:
    """Read the log of each node in `directory`, and return which messages were delivered and which not.

    A missing delivery counts as withheld only if a websocket of the user stayed open for `deadline_s`
    seconds.
    """
    texts = [path.read_text(encoding="utf-8") for path in sorted(directory.glob("*.jsonl"))]
    lines = [msgspec.json.decode(line, type=_LogLine) for text in texts for line in text.splitlines()]
    lines.sort(key=lambda line: line.t)
    nodes = tuple(
        ClusterNodeEvent(line.t, line.node, line.build, line.what)
        for line in lines
        if line.what in ("start", "ready", "drain", "stop")
    )
    faults = tuple(OutsideFault(line.t, line.fault, line.target, line.what) for line in lines if line.fault)
    watches = _watches(lines)
    handed = {(line.message, line.connection): line.t for line in reversed(lines) if line.what == "hand"}
    deliveries = [
        OwedDelivery(
            HeartbeatId(line.message),
            CanaryName(user),
            line.node,
            line.build,
            line.t,
            _outcome(line, sockets, handed, deadline_s),
        )
        for line in lines
        if line.what == "accept"
        for user, sockets in _owed_to(line, watches).items()
    ]
    accepts = {line.message: line for line in lines if line.what == "accept"}
    failures = (
        *_refusals(lines),
        *_omissions(lines, accepts),
        *_late_and_overtaken(lines, accepts),
        *_silent_sessions(lines, accepts, watches),
    )
    return GroundTruth(tuple(deliveries), nodes, faults, failures)


def shard_of(node: str) -> str:
    """Return the shard of a node: `us-east` for `us-east-1`."""
    return node.rpartition("-")[0]


def _watches(lines: Iterable[_LogLine]) -> list[_SubscribedPeriod]:
    watches: list[_SubscribedPeriod] = []
    running: list[_SubscribedPeriod] = []
    for line in lines:
        for watch in running:
            if watch.ends(line):
                watch.until = line.t
        running = [watch for watch in running if watch.until > line.t]
        if line.what == "watch" and not any(
            (watch.connection, watch.cid) == (line.connection, line.cid) for watch in running
        ):
            running.append(_SubscribedPeriod(line.node, line.connection, line.user, line.cid, line.t))
            watches.append(running[-1])
    return watches


def _owed_to(accept: _LogLine, watches: Iterable[_SubscribedPeriod]) -> dict[str, list[_SubscribedPeriod]]:
    # The users who must receive the message `accept`, each with the subscriptions to its channel.
    # A channel of the same name on another shard is a different channel.
    owed: dict[str, list[_SubscribedPeriod]] = {}
    for watch in watches:
        same_channel = watch.cid == accept.cid and shard_of(watch.node) == shard_of(accept.node)
        if same_channel and watch.since < accept.t < watch.until:
            owed.setdefault(watch.user, []).append(watch)
    return owed


def _outcome(
    accept: _LogLine,
    sockets: list[_SubscribedPeriod],
    handed: Mapping[tuple[str, str], float],
    deadline_s: float,
) -> DeliveryOutcome:
    accepted, names = accept.t, [(accept.message, socket.connection) for socket in sockets]
    if came := [handed[name] for name in names if name in handed]:
        in_time = min(came) < accepted + deadline_s - MARGIN_S
        served = (socket for socket, name in zip(sockets, names, strict=True) if name in handed)
        may_be_unread = len(came) < len(sockets) and all(_is_unread(one, min(came)) for one in served)
        return DeliveryOutcome.HANDED if in_time and not may_be_unread else DeliveryOutcome.INTERRUPTED
    for socket in sockets:
        if socket.since < accepted - MARGIN_S and socket.until > accepted + deadline_s + MARGIN_S:
            return DeliveryOutcome.WITHHELD
    return DeliveryOutcome.INTERRUPTED


def _is_unread(socket: _SubscribedPeriod, handed_wall: float) -> bool:
    # Behind one address, a client also opens websockets only to learn their node, and closes them unread.
    return socket.until < handed_wall + CLOSE_S or socket.until < socket.since + MARGIN_S


# --- failures that clients met. `lines` are in the order of time, and `accepts` are the `accept` lines by
# message.


def _refusals(lines: Iterable[_LogLine]) -> Iterator[ClientFailure]:
    kinds = {"SendMessage": FailureKind.REFUSED_SEND, "Connect": FailureKind.REFUSED_SESSION}
    for line in lines:
        if line.what == "refuse":
            kind = kinds.get(line.call, FailureKind.REFUSED_CALL)
            yield ClientFailure(kind, line.node, line.began, line.t)


def _omissions(lines: Sequence[_LogLine], accepts: Mapping[str, _LogLine]) -> Iterator[ClientFailure]:
    # A client that has found a message before a deploy does not look for it in the replays of the new build.
    asked = {(line.node, line.build, line.message) for line in lines if line.what == "ask"}
    for line in lines:
        accept = accepts.get(line.message)
        if line.what != "omit" or accept is None or line.t < accept.t:
            continue
        if line.answer == "read":
            yield ClientFailure(FailureKind.OMITTED_FROM_READ, line.node, accept.t, line.t)
        elif (line.node, line.build, line.message) in asked:
            yield ClientFailure(FailureKind.OMITTED_FROM_REPLAY, line.node, accept.t, line.t)


def _late_and_overtaken(
    lines: Iterable[_LogLine], accepts: Mapping[str, _LogLine]
) -> Iterator[ClientFailure]:
    # By websocket, sender and channel: when the newest message that was handed over had been accepted.
    newest_walls: dict[tuple[str, str, str], float] = {}
    for line in lines:
        accept = accepts.get(line.message)
        if line.what != "hand" or line.type != "message.new" or accept is None:
            continue
        if line.t - accept.t > LATE_S:
            yield ClientFailure(FailureKind.LATE, line.node, accept.t, line.t)
        stream = line.connection, accept.user, accept.cid
        if accept.t < newest_walls.get(stream, accept.t):
            yield ClientFailure(FailureKind.OVERTAKEN, line.node, accept.t, line.t)
        else:
            newest_walls[stream] = accept.t


def _silent_sessions(
    lines: Sequence[_LogLine], accepts: Mapping[str, _LogLine], watches: Sequence[_SubscribedPeriod]
) -> Iterator[ClientFailure]:
    served = {line.connection for line in lines if line.what == "hand"}
    draining: set[str] = set()
    for line in lines:
        if line.what == "drain":
            draining.add(line.node)
        elif line.what == "start":
            draining.discard(line.node)
        # A websocket that a draining node closes was interrupted: its client had not given up.
        if line.what != "close" or line.connection in served or line.node in draining:
            continue
        own_watches = [watch for watch in watches if watch.connection == line.connection]
        owed_walls = [accept.t for accept in accepts.values() if _owed_to(accept, own_watches)]
        if owed_walls and min(owed_walls) < line.t - MARGIN_S:
            yield ClientFailure(FailureKind.SILENT_SESSION, line.node, min(owed_walls), line.t)

"""Test clients, their routes and their heartbeats, and the ids that follow from a heartbeat."""

from enum import Enum
from hashlib import blake2b
from typing import NewType

from msgspec import Struct

CanaryName = NewType("CanaryName", str)
"""The name of a test client. It is also the test client's user id on the shard, so it contains only a-z, 0-9
and `-`."""

HeartbeatId = NewType("HeartbeatId", str)
"""The id of a heartbeat, such as `k3x9.us-east-1.42`: epoch, sender, sequence number.

The chat message that carries the heartbeat has the same id.
"""

IncidentId = NewType("IncidentId", str)
"""The id of an incident: the time at which it opened, such as `20201209T112803Z`."""

UNKNOWN = "unknown"
"""The name of a node or build that is not known."""

WAY_IN = "the way in"
"""Stands for the node of the canary at a shard's `public_url`, whichever node serves it."""

ACCEPTED = "accepted"
"""The answer to a heartbeat that the shard accepted, as in `Closed.answer`.

Any other answer is the reason why not. It is a code and no wording: journals, JSON and the labels of metrics
contain it.
"""


class Word(Enum):
    """Base class for enums whose members are often dictionary keys.

    It makes such lookups faster than `Enum` does.
    """

    # Each member exists once, so its identity is a valid hash. `Enum.__hash__` would be a Python call for
    # each lookup.
    __hash__ = object.__hash__


class Canary(Struct, frozen=True, gc=False):
    """One synthetic chat client, which connects from one region to one shard."""

    name: CanaryName
    region: str
    shard: str
    url: str
    """The address at which this test client connects to the shard, `http(s)://host:port`: a single node or a
    load balancer."""
    sends: bool
    """True if this test client sends heartbeats; false if it only receives."""
    member: bool = True
    """True if this test client is a member of the shard's channels. False for an outsider: it keeps a session
    but belongs to no channel, so every heartbeat that it receives was leaked."""
    node: str = ""
    """The configured name of the node at `url`. Empty if several nodes answer there."""
    entry: str = ""
    """In a shard with `address_per_node`: the name of its `Entry`. The test clients and users of the probes
    of one region and entry are on the same node, and change it together. Empty in other shards."""
    is_reserve: bool = False
    """True if it serves only while its shard has more nodes than other canaries: from `Attached` until
    `Withdrawn`."""

    @property
    def is_balanced(self) -> bool:
        """True if a load balancer chooses the node of each session."""
        return not self.node and not self.entry

    @property
    def is_at_way_in(self) -> bool:
        """True if it connects to the shard's `public_url`, while the others connect to the nodes."""
        return self.node == WAY_IN


class Route(Struct, frozen=True, gc=False, cache_hash=True):
    """The direction in which a test message travels: from one test client to another."""

    sender: CanaryName
    receiver: CanaryName


class End(Struct, frozen=True, gc=False, cache_hash=True):
    """The sender or the receiver of a test message: its region, chat server (node) and software build.

    The sender's server is the one that accepted the message.
    """

    region: str
    node: str
    build: str
    canary: str = ""


class Shape(Struct, frozen=True, gc=False, cache_hash=True):
    """The properties in which heartbeats differ from each other: channel, size and alphabet.

    Some faults affect only some messages, so these properties change from one heartbeat to the next.
    """

    channel: str = ""
    """The channel that carries the heartbeat, as `type:id`. Empty stands for the shard's first channel."""
    size: str = "small"
    """`small`, or `large`: the chat's event for the message is larger than 4096 bytes."""
    text: str = "ascii"
    """`ascii`, or `unicode`: the text contains non-ASCII letters."""


class Labels(Struct, frozen=True, gc=False, cache_hash=True):
    """The properties of one delivery from sender to receiver, such as the servers and builds at both ends.

    The properties that failed deliveries have in common show where the fault is.
    """

    shard: str
    sender: End
    receiver: End
    shape: Shape = Shape()
    session: str = "new"
    """`old` if the receiver's session had been up for at least a minute when the heartbeat was sent, else
    `new`.
    """

    @property
    def nodes(self) -> tuple[str, str]:
        """The chat server that accepted the message, and the one that delivered it. Each may be `unknown`."""
        return self.sender.node, self.receiver.node

    @property
    def same_node(self) -> bool:
        """True if the chat server that accepted the message also delivered it. False if it has no name."""
        return self.sender.node == self.receiver.node != UNKNOWN

    @property
    def is_through_way_in(self) -> bool:
        """True if sender or receiver is the test client at the shard's `public_url`."""
        return WAY_IN in self.nodes


class Heartbeat(Struct, frozen=True, gc=False):
    """The message that a test client sends on a fixed schedule."""

    id: HeartbeatId
    sender: CanaryName
    shard: str
    seq: int
    """The sequence number: counts the heartbeats of one sender from 0."""
    due_at: float
    """The intended send time in monotonic seconds of this agent (`trio.current_time()`).

    Latency is measured from it.
    """
    due_wall: float
    """The same moment in Unix time, in seconds."""
    shape: Shape = Shape()

    @property
    def trace_id(self) -> str:
        """Return the id of this heartbeat's trace: 32 hex digits.

        It is derived from the heartbeat's id, so that sender, journal and exporter agree on it without
        exchanging it.
        """
        return trace_id(self.id)

    @property
    def send_span_id(self) -> str:
        """Return the id of the span for sending this heartbeat: 16 hex digits.

        It is the parent of the servers' spans.
        """
        return span_id("send", self.id)

    @property
    def traceparent(self) -> str:
        """Return the W3C `traceparent` header that is sent with this heartbeat.

        Its sampled flag is always set.
        """
        return f"00-{self.trace_id}-{self.send_span_id}-01"


class SendAnswer(Word):
    """The shard's answer to the send of a heartbeat.

    The sender reports it to other agents, in `SenderReport`.
    """

    ACCEPTED = "accepted"
    REFUSED = "refused"
    UNANSWERED = "unanswered"
    """The answer was missing or unclear, so the shard may have accepted it."""
    SKIPPED = "skipped"
    WAITING = "waiting"
    """The answer may still come."""


class EarlierSend(Struct, frozen=True, gc=False):
    """Whether and when the chat service accepted a heartbeat. A later heartbeat contains this record."""

    ago_s: float
    """How long before the later heartbeat this one was due."""
    answer: SendAnswer
    lag_s: float = 0.0
    """How long after its due time it was sent."""
    answered_s: float = 0.0
    """How long after its due time the answer arrived."""
    node: str = ""
    """The node that accepted it. Empty in this field and in `build`: the same as in the report."""
    build: str = ""


class SenderReport(Struct, frozen=True, gc=False):
    """Data about the sender of a heartbeat, which the heartbeat carries to other agents.

    It contains the chat server that accepts the heartbeat, the possible error of the sender's clock, and
    which earlier heartbeats the chat service accepted.
    """

    machine: str = ""
    """Identifies the running kernel of the sender's machine.

    Agents with the same value read the same clock.
    """
    step_s: float = 0.0
    """How far the wall clock was set since the agent started.

    The due time of the heartbeat does not include it.
    """
    error_s: float | None = None
    """The largest error of the wall clock by the kernel's own estimate. None: unknown."""
    lag_s: float = 0.0
    """How long after its due time the heartbeat was sent."""
    node: str = ""
    """The node that accepts the heartbeat, as far as the sender can know before the answer."""
    build: str = ""
    earlier: tuple[EarlierSend, ...] = ()
    """The heartbeats before this one, the latest first, without a gap."""
    early: tuple[tuple[str, float], ...] = ()
    """Machines whose heartbeats arrive at the sender's machine before they were sent, by its clock, and how
    many seconds before.
    """
    failed: tuple[HeartbeatId, ...] = ()
    """Heartbeats that failed at a test client of any agent. Each agent that reads this exports its part of
    their traces."""
    errors: tuple[HeartbeatId, ...] = ()
    """Those of `failed` for which this sender's agent exports a span with a failure. If that agent has sent
    such a heartbeat, the span is the root."""


class ReportingHeartbeat(Heartbeat, frozen=True, gc=False):
    """A heartbeat that contains data about its sender, for other agents that receive it.

    The data show, for example, which earlier heartbeats the chat service has accepted.
    """

    report: SenderReport = SenderReport()


def sender_of(heartbeat: HeartbeatId) -> CanaryName:
    """Return the sender's name from the id of a heartbeat: `us-east-1` for `k3x9.us-east-1.42`."""
    return CanaryName(heartbeat.split(".")[1])


def trace_id(heartbeat: HeartbeatId) -> str:
    """Return the id of a heartbeat's trace, 32 hex digits, computed from the heartbeat's id.

    The probes of a round share one.
    """
    is_probe = heartbeat.count(".") > 2  # its id has the function as a fourth part
    return _hex_id("trace", round_of(heartbeat) if is_probe else heartbeat, 16)


def span_id(role: str, name: HeartbeatId) -> str:
    """Return the id of a span of a heartbeat or an attempt, 16 hex digits.

    A span that is exported twice has the same id.
    """
    return _hex_id(role, name, 8)


def is_sampled(trace_id: str, successes: float) -> bool:
    """Return True if this trace id is in the exported share of successful heartbeats.

    The id has 32 hex digits, and the share `successes` is from 0 to 1.
    """
    return int(trace_id[-14:], 16) < successes * 2**56


def round_of(probe: HeartbeatId) -> HeartbeatId:
    """Return the id of a probe's round: `k3x9.us-probe-1.42` for `k3x9.us-probe-1.42.edit`."""
    return HeartbeatId(".".join(probe.split(".")[:3]))


def trace_url(view: str, heartbeat: HeartbeatId) -> str:
    """Return `view` with the trace id of this heartbeat in place of `{trace_id}`.

    An empty `view` gives an empty URL.
    """
    return view.replace("{trace_id}", trace_id(heartbeat))


def _hex_id(role: str, name: str, size: int) -> str:
    return blake2b(f"{role}:{name}".encode(), digest_size=size).hexdigest()

"""Findings of the ledger: the verdict of each delivery, and the trials that follow from it."""

from msgspec import UNSET, Struct, UnsetType

from canary.events.errors import ErrorCode
from canary.events.facts import Aspect, Looked, Oracle, Stamp
from canary.events.heartbeats import CanaryName, Heartbeat, HeartbeatId, Labels, Route, Word


class Live(Word):
    """The state of live delivery: whether a heartbeat has arrived through a receiver's open connection.

    Examples are expected, arrived and missed. A missed heartbeat may still be in the message store. `Verdict`
    is the result after the lookups.
    """

    EXPECTED = "expected"
    """Sent, and not yet due to have arrived."""
    ARRIVED = "arrived"
    """Arrived through the receiver's open connection before the deadline."""
    OVERDUE = "overdue"
    """Not arrived after the pause allowance (`[heartbeat] pause_allowance`).

    The deadline has not yet passed.
    """
    MISSED = "missed"
    """Not arrived by the deadline. The detector does not revise this, even if the heartbeat arrives later."""
    EXCUSED = "excused"
    """Not counted: the receiver had no session, the shard did not accept the heartbeat, or the agent itself
    had a fault.
    """


class Verdict(Word):
    """The result of one heartbeat for one receiver, such as `delivered`, `late` or `lost`."""

    DELIVERED = "delivered"
    """It arrived live before the deadline."""
    LATE = "late"
    """It arrived live after the deadline."""
    UNDELIVERED = "undelivered"
    """It did not arrive live. The store has it, or that is unknown."""
    UNREPLAYED = "unreplayed"
    """It did not arrive live. The store has it, the replay does not."""
    LOST = "lost"
    """The shard accepted it, and the store does not have it."""
    REJECTED = "rejected"
    """The shard refused it."""
    UNACKED = "unacked"
    """It is not known whether the shard accepted it."""
    DETACHED = "detached"
    """The receiver had no session."""
    VOID = "void"
    """The agent itself had a fault at that time, or the shard refused only its rate or its access token. So
    nothing can be concluded.
    """


FAILED = frozenset({Verdict.LATE, Verdict.UNDELIVERED, Verdict.UNREPLAYED, Verdict.LOST})
"""The verdicts that mean a failure of the shard to deliver."""


class Kind(Word):
    """The kinds of failure of a chat service that canary detects, such as lost or duplicated messages."""

    UNDELIVERED = "undelivered"
    LATE = "late"
    LOST = "lost"
    """Accepted, and not in the store. It may have arrived live."""
    UNREPLAYED = "unreplayed"
    """In the store, and not in the replay. It may have arrived live."""
    STALE = "stale"
    """Found in the store or the replay, but only a second or more after it was accepted."""
    MISDELIVERED = "misdelivered"
    CORRUPTED = "corrupted"
    DUPLICATED = "duplicated"
    REORDERED = "reordered"
    REJECTED = "rejected"
    UNACKED = "unacked"
    DETACHED = "detached"
    """Test clients have no session, or lose it repeatedly."""
    UNCONNECTABLE = "unconnectable"
    """No new session can be opened, while open sessions work."""
    UNREADABLE = "unreadable"
    """Requests to the store or the replay get an error, an invalid answer or none, while sessions work."""
    UNMEASURED = "unmeasured"
    """For a long time no heartbeat could be judged, so it is not known whether the shard works."""


KIND_TEXTS = {
    Kind.UNDELIVERED: "messages do not arrive live",
    Kind.LATE: "messages arrive late",
    Kind.LOST: "accepted, then gone from the history",
    Kind.UNREPLAYED: "stored, but not sent to clients that reconnect",
    Kind.STALE: "stored, and readable only later than it should be",
    Kind.MISDELIVERED: "messages reach clients outside the channel",
    Kind.CORRUPTED: "messages arrive altered",
    Kind.DUPLICATED: "messages arrive more than once",
    Kind.REORDERED: "messages arrive out of order",
    Kind.REJECTED: "the shard refuses to accept messages",
    Kind.UNACKED: "the shard does not say whether it accepted messages",
    Kind.DETACHED: "clients cannot keep a session",
    Kind.UNCONNECTABLE: "clients cannot connect, open sessions work",
    Kind.UNREADABLE: "stored messages cannot be read",
    Kind.UNMEASURED: "canary gets no test results",
}
"""A short description of each kind, for people."""

UNACCEPTED = frozenset({Kind.REJECTED, Kind.UNACKED})
"""Kinds of failure in which a call failed, so that no receiver could see a result."""


ASPECTS = {
    Kind.UNDELIVERED: Aspect.LIVE,
    Kind.LATE: Aspect.ARRIVAL,
    Kind.LOST: Aspect.LOOK,
    Kind.UNREPLAYED: Aspect.LOOK,
    Kind.STALE: Aspect.LOOK,
    Kind.MISDELIVERED: Aspect.LEAK,
    Kind.CORRUPTED: Aspect.ARRIVAL,
    Kind.DUPLICATED: Aspect.ARRIVAL,
    Kind.REORDERED: Aspect.ARRIVAL,
    Kind.REJECTED: Aspect.SEND,
    Kind.UNACKED: Aspect.SEND,
    Kind.DETACHED: Aspect.SESSION,
    Kind.UNCONNECTABLE: Aspect.CONNECT,
    Kind.UNREADABLE: Aspect.READ,
    Kind.UNMEASURED: Aspect.LIVE,
}
"""The aspect in which each kind of failure is measured.

The failure rate of a kind is the share of checks that failed in this way among all checks of its aspect."""


GRAVITY = (
    Kind.LOST,  # the message is gone
    Kind.UNDELIVERED,  # users see the message only after they reload the channel
    Kind.UNREPLAYED,  # users who reconnect do not get the message
    Kind.LATE,  # users see the message too late to answer
    Kind.MISDELIVERED,  # users outside the channel see the message
    Kind.CORRUPTED,  # users see another text
    Kind.REJECTED,  # nothing is accepted, and the sender sees an error
    Kind.DETACHED,  # users are disconnected; their clients reconnect and catch up
    Kind.UNACKED,  # the sender does not learn whether the message was accepted
    Kind.UNCONNECTABLE,  # users who open the app stay offline; those who are online notice nothing
    Kind.UNREADABLE,  # users see new messages, and no earlier ones
    Kind.STALE,  # a client that reloads at once has to reload again
    Kind.REORDERED,  # nothing is missing, and a client can sort the messages
    Kind.DUPLICATED,  # nothing is missing, and a client can drop the copy
    Kind.UNMEASURED,  # it is not known whether anything is wrong
)
"""All kinds of failure, gravest first: lost messages, then wrong ones, then failures that the sender notices.

The verdicts of a single heartbeat have an order of their own, `WORST_FIRST` in
`canary/outputs/traces/spans.py`.
"""


class Trial(Struct, frozen=True, gc=False):
    """The result of one test of the chat, such as whether it accepted a message, or found a stored one.

    `failed` is the kind of failure, or None if the test succeeded. Whether a message arrived at a receiver is
    reported by `Outcome` instead.
    """

    aspect: Aspect
    failed: Kind | None
    """A faulty arrival, such as a late one, is a failed trial too. A lookup that does not find a heartbeat
    that arrived is `stale`. If the heartbeat is never found, a second trial follows, which is `lost` or
    `unreplayed`. A heartbeat that did not arrive is `stale` only if a later lookup finds it.
    """
    route: Route
    due_at: float
    at: float
    labels: Labels
    heartbeat: HeartbeatId | None = None
    reason: str = ""
    """The error text of the shard, if it gave one."""
    violation: bool = False
    """True if a session failed because the shard broke its own protocol.

    A restart or a network problem cannot explain that.
    """
    latency_s: float | None = None
    """For a send that was accepted: the seconds until the answer."""
    code: ErrorCode | None = None
    """For a send that has failed: the class of the error."""
    is_persistent: bool = False
    """True if chance does not explain it: a node fails call after call, or sessions end at one age."""
    is_slow: bool = False
    """True for a read that has worked within its timeout, and fails because it took unusually long."""


class Flag(Word):
    """A fault of a message that arrived: it came twice, in the wrong order, or with changed content."""

    DUPLICATED = "duplicated"
    REORDERED = "reordered"
    CORRUPTED = "corrupted"


class Outcome(Struct, frozen=True, gc=False):
    """The event that a heartbeat is now expected at a receiver, has arrived, is overdue, or was missed."""

    heartbeat: HeartbeatId
    route: Route
    live: Live
    """The new state.

    The order is EXPECTED, perhaps OVERDUE, then exactly one of ARRIVED, MISSED and EXCUSED.
    """
    due_at: float
    """Events with the state EXPECTED come in the order of this time."""
    at: float
    latency_s: float | None
    """Seconds from the send time, or from the due time if that was later, to the arrival.

    None unless ARRIVED.
    """
    labels: Labels
    excuse: Verdict | None = None
    """Why it is EXCUSED, as far as that is known now."""


class SlowArrival(Struct, frozen=True, gc=False):
    """The event that a heartbeat has arrived within the deadline, and far later than usual on its route.

    It follows the `Outcome` of each such arrival. Those that are evidence for an alarm also fail a `Trial`.
    """

    heartbeat: HeartbeatId
    route: Route
    at: float
    latency_s: float
    labels: Labels


class AuditDue(Struct, frozen=True, gc=False):
    """The event that canary must now look up a heartbeat on the chat service, to find out if it was lost."""

    heartbeat: Heartbeat
    receivers: tuple[CanaryName, ...]
    """The test clients that should ask: those that did not receive it, so that their own nodes answer."""
    oracles: tuple[Oracle, ...]
    """Where to look: in the message store, in the replay of missed messages, or in both.

    The request is repeated until each has answered, or until `[heartbeat] audit_window` is over."""
    at: float


class SentElsewhere(Struct, frozen=True, gc=False):
    """The event that this agent now expects a heartbeat that another agent has sent.

    The chat service has accepted this heartbeat, so it must arrive.
    """

    heartbeat: Heartbeat
    """Its times are converted to the clock of this agent."""
    at: float
    sent_at: float
    """The latest time at which it can have been sent, given the error of the clocks."""
    error_s: float | None = 0.0
    """The largest error of the due time.

    None: unknown, so only the differences between latencies are known.
    """


class SearchDue(Struct, frozen=True, gc=False):
    """The event that canary must search the message store for new heartbeats of other agents.

    It is repeated while such a heartbeat is overdue.
    """

    shard: str
    since_at: float
    """The oldest heartbeat to find was due at this time."""
    at: float


class RenewalDue(Struct, frozen=True, gc=False):
    """A request to renew a session before its regular time, because clients may be unable to connect."""

    canary: CanaryName
    at: float


class Settled(Struct, frozen=True, gc=False):
    """The event that canary has decided whether a heartbeat reached one receiver.

    `verdict` is the result, such as `delivered` or `lost`. If it changes later, another `Settled` event
    follows.
    """

    heartbeat: HeartbeatId
    route: Route
    verdict: Verdict
    reason: str
    at: float
    received_at: float | None
    latency_s: float | None
    stamp: Stamp | None
    stored: bool | None
    replayed: bool | None
    flags: frozenset[Flag]
    """The faults of a heartbeat that arrived, such as a duplicate.

    They are reported in addition to the verdict.
    """
    labels: Labels
    upgrades: Verdict | None = None
    """The earlier verdict, if a later event has changed it. None for the first verdict."""
    fan_out_span_id: str = ""
    """The `fan_out_span_id` of the `Received` record, or empty."""
    fan_out_wall: float | None = None
    """The `fan_out_wall` of the `Received` record, or None."""


class Closed(Struct, frozen=True, gc=False):
    """The complete result of a heartbeat, once it is known for each receiver whether the heartbeat arrived.

    If the result for a receiver changes later, another `Closed` event follows.
    """

    heartbeat: Heartbeat
    sent_at: float
    answered_at: float | None
    answer: str
    """`accepted`, or the reason why the shard did not accept it."""
    node: str | None
    build: str | None
    looks: tuple[Looked, ...]
    settled: tuple[Settled, ...]
    at: float
    leaks: tuple[CanaryName, ...] = ()
    """The outsiders that received it."""
    bug: bool = False
    """True if a bug in canary or its driver ended the send, so the shard's answer is not known."""
    remote: bool = False
    """True if another agent sent it. This record then has only the receivers of this agent."""
    latency_error_s: float | None = 0.0
    """The largest error of the latencies, because sender and receiver may have different clocks.

    None: unknown.
    """
    failed_elsewhere: bool | UnsetType = UNSET
    """True if another agent has reported that the heartbeat failed there.

    Only the journal contains this field.
    """
    user: str | UnsetType = UNSET
    """The visiting account that sent it in the test client's place. Only a heartbeat that had a fault or a
    lookup may have this field."""
    message_id: str | UnsetType = UNSET
    """The id that the chat gave the message, if it is not the heartbeat's."""
    slower_at: tuple[CanaryName, ...] | UnsetType = UNSET
    """The receivers at which it was slow: in time, far above the usual. Only the journal has this field."""
    round_trip_s: float | UnsetType = UNSET
    """The round trip of the network between this agent and the shard when it was sent, if that is known."""
    is_compared: bool | UnsetType = UNSET
    """True if it is the healthy one in `Incident.compared`. Only the journal has this field."""
    reported_wall: float | UnsetType = UNSET
    """The `reported_wall` of `FailedElsewhere`. Only the journal has this field."""
    http_version: str | UnsetType = UNSET
    """`1.1` or `2` if it was sent by an HTTP request."""


class FailedElsewhere(Struct, frozen=True, gc=False):
    """The event that another agent has reported a failed heartbeat.

    This agent then exports its own part of the heartbeat's trace. The other agent always exports a failed
    heartbeat, but this one exports only a share of those that succeeded here.
    """

    heartbeat: HeartbeatId
    at: float
    reported_wall: float | None = None
    """The Unix time at which the report was due to be sent, if the trace's root span shows the failure."""

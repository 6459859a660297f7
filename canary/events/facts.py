"""Facts: what the fleet observed about sends, sessions, lookups, probes and the agent itself."""

from msgspec import UNSET, Struct, UnsetType

from canary.events.attempts import Attempted
from canary.events.errors import ErrorCode
from canary.events.heartbeats import UNKNOWN, CanaryName, Heartbeat, HeartbeatId, SenderReport, Word
from canary.events.paths import PathMeasured
from canary.events.places import Deploy, NodesListed, NodesReached, PeopleFound, UsersRefused
from canary.events.visits import SentAs, Visited


class Stamp(Word):
    """What measured when a heartbeat arrived: the kernel, or the agent when it read the message."""

    KERNEL = "kernel"
    """The kernel's timestamp for the arrival of the bytes."""
    COALESCED = "coalesced"
    """The kernel's time for one read that contained several frames, or that waited for a resent packet. It is
    an upper bound."""
    USER = "user"
    """The time at which the program read the frame.

    The program's own load can make it later than the arrival.
    """


class Oracle(Word):
    """A place to look up a missing message: the store, or the replay of missed messages after a reconnect."""

    STORED = "stored"
    """The message store: the history of a channel."""
    REPLAYED = "replayed"
    """The replay: the events that the chat sends to a client which was disconnected."""


ORACLE_TEXTS = {Oracle.STORED: "the history", Oracle.REPLAYED: "the replay"}
"""The name of each oracle, for people."""


class Aspect(Word):
    """A part of a chat's behaviour that canary tests, such as accepting messages or keeping sessions."""

    LIVE = "live"
    """Whether a heartbeat arrived in time. These trials are `Outcome` records."""
    ARRIVAL = "arrival"
    """How a heartbeat arrived: its latency, order, content, and whether it came twice."""
    SEND = "send"
    """The shard's answer to one heartbeat. Sender and receiver of the route are the same canary."""
    LOOK = "look"
    """One lookup of one heartbeat. The receiver of the route is the test client that asked."""
    SESSION = "session"
    """The session of one test client during one period. Sender and receiver of the route are the same
    canary."""
    LEAK = "leak"
    """Whether an outsider received a heartbeat."""
    CONNECT = "connect"
    """Whether a test client with a working session could open a new one. Sender and receiver of the route are
    the same canary."""
    READ = "read"
    """Whether the store or the replay answered a request, whatever it contained. Sender and receiver of the
    route are the test client that asked."""


class Sent(Struct, frozen=True, gc=False):
    """The event that a test client is about to send a heartbeat to the chat service."""

    heartbeat: Heartbeat
    at: float


class Excuse(Word):
    """Why a test was skipped or has no result, for example because its sender was not connected.

    Programs should read this code from the field `cause`, and not parse the text in the field `reason`.
    """

    NO_SESSION = "no-session"
    """The sender had no session."""
    AGENT_LATE = "agent-late"
    """The agent could not send it in time."""
    RATIONED = "rationed"
    """A rate limit of the chat allows this probe only rarely. A spot check does without it."""
    TEXT_FAILS = "text-fails"
    """The probe failed while the shard's heartbeats failed too."""
    RESTART = "restart"
    """The probe failed while a node restarted, or a session that it needed was replaced."""


NO_SESSION = "no session"
AGENT_LATE = "the agent was late"
"""Two reasons of `Skipped`."""


class Skipped(Struct, frozen=True, gc=False):
    """The event that a due heartbeat was not sent, for example because its sender had no connection.

    A skipped heartbeat raises no alarm. Its deliveries count against the availability, unless the agent was
    at fault.
    """

    sender: CanaryName
    seq: int
    due_at: float
    at: float
    reason: str
    cause: Excuse | None = None
    """None for any other cause."""


class Acked(Struct, frozen=True, gc=False):
    """The event that the chat service accepted a heartbeat.

    `node` and `build` name the server that accepted it, and its software.
    """

    heartbeat: HeartbeatId
    at: float
    node: str
    build: str
    remark: str = ""
    """A warning that came with the answer, for people, such as that a rate limit is nearly used up."""
    message_id: str | UnsetType = UNSET
    """The id that the chat gave the message, if it is not the heartbeat's."""
    http_version: str | UnsetType = UNSET
    """`1.1` or `2` if it was an HTTP request."""


class Refused(Struct, frozen=True, gc=False):
    """The event that the chat service rejected a heartbeat.

    In contrast to `Unanswered`, it was certainly not accepted.
    """

    heartbeat: HeartbeatId
    at: float
    reason: str
    excused: bool = False
    """True if the shard rejected the sender and not the message: the test client sent too often, or its
    access token had expired. The heartbeat is then no evidence against the shard."""
    cause: Excuse | None = None
    """Why it is excused. None for any other cause."""
    code: ErrorCode | None = None
    """The class of the error. None if the driver has set none."""
    node: str = UNKNOWN
    """The node whose answer has failed, if the chat names it."""
    build: str = UNKNOWN
    """The same for its build."""
    http_version: str | UnsetType = UNSET
    """`1.1` or `2` if it was an HTTP request."""


class Unanswered(Struct, frozen=True, gc=False):
    """The event that it is unknown whether the chat service accepted a heartbeat.

    The answer was missing or unclear: a timeout, a broken connection, or an HTTP status of 500 or above.
    """

    heartbeat: HeartbeatId
    at: float
    reason: str
    bug: bool = False
    """True if a bug in canary or its driver ended the send, or if its login was held back or had expired.

    That proves nothing about the shard."""
    code: ErrorCode | None = None
    """The class of the error. None if the driver has set none."""
    node: str = UNKNOWN
    """The node whose answer has failed, if the chat names it."""
    build: str = UNKNOWN
    """The same for its build."""
    http_version: str | UnsetType = UNSET
    """`1.1` or `2` if it was an HTTP request."""


class Attached(Struct, frozen=True, gc=False):
    """The event that a test client has connected, and the chat has confirmed its subscription to the channel.

    From then on, a heartbeat that does not arrive at this test client counts as missing.
    """

    canary: CanaryName
    at: float
    node: str
    build: str
    connection: str
    earlier_build: str = ""
    """In the first session on a node that has joined the name of a shard with `address_per_node`: the build
    of the test client's previous node."""
    user: str = ""
    """The spare user as which the test client has connected, because its own account fails. Empty if it uses
    its own."""
    deploy: Deploy | UnsetType = UNSET
    """The deploy that has brought this build to the node, if the agent has seen one lately."""


class Detached(Struct, frozen=True, gc=False):
    """The event that a test client lost its connection to the chat service, or could not connect."""

    canary: CanaryName
    at: float
    reason: str
    violation: bool = False
    """True if the shard broke its own protocol: no greeting, no pong, a close code that rejects clients, or a
    valid token refused. False for an ordinary end, which a restart or a network problem can cause.
    """
    bug: bool = False
    """True if a bug in canary or its driver ended the session, or kept it from opening. Also if its login was
    held back or had expired. That proves nothing about the shard.
    """
    refused: bool = False
    """True if a server was reached and did not let the test client in. So this machine's network works."""
    is_remote: bool = False
    """True if the test client's server works, and cannot reach the other server that has a room. So its node
    is not down."""
    node: str = ""
    """In a shard with `address_per_node`: the node that ended the session or did not open it.

    It may never have had a session.
    """
    is_orderly: bool = False
    """True if the chat has closed a session in order. That fails only if the test client misses a
    heartbeat."""
    is_silent: bool = False
    """True if the session gets no answers, and is still open. `Attached` follows if it answers again."""
    covered: tuple[float, float] | None = None
    """If a replaced session has ended: from when until when its successor is known to have worked. The
    heartbeats that were sent in that time must still arrive."""
    code: ErrorCode | None = None
    """The class of the error. None if the driver has set none."""
    attempt: Tried | None = None
    """The attempt to connect that has failed. None if a session has ended."""

    def excuses(self, sent_at: float) -> bool:
        """Return whether this event can explain why a heartbeat that was under way does not arrive."""
        return self.covered is None or not self.covered[0] <= sent_at < self.covered[1]


class Withdrawn(Struct, frozen=True, gc=False):
    """The event that a reserve canary is no longer needed."""

    canary: CanaryName
    at: float
    is_closed: bool = False
    """True if its session was closed at once. Otherwise it still receives the heartbeats under way."""


class Alive(Struct, frozen=True, gc=False):
    """The event that a test client received data of any kind, which proves that its connection works.

    A received heartbeat (`Received`) proves the same.
    """

    canary: CanaryName
    at: float
    node: str = ""
    """Set while the long polls of a session reach changing nodes: the one that has answered, or `unknown`
    when the next poll begins."""


class Received(Struct, frozen=True, gc=False):
    """The event that a heartbeat arrived at one receiver through its open connection."""

    heartbeat: HeartbeatId
    receiver: CanaryName
    at: float
    stamp: Stamp
    intact: bool
    """True if the digest of the message that arrived equals the digest that was sent."""
    fan_out_span_id: str = ""
    """The id (16 hex digits) of the server's span that delivered the message, if the event names one.

    Else empty.
    """
    fan_out_wall: float | None = None
    """When that span began, as Unix time on the server's clock. None if the event does not contain it."""


class Looked(Struct, frozen=True, gc=False):
    """The result of one lookup: whether the chat service has a certain heartbeat.

    `oracle` is the place that was searched: the message store, or the replay of missed messages, which the
    service sends to a client that reconnects.
    """

    heartbeat: HeartbeatId
    oracle: Oracle
    found: bool
    """A lookup without an answer creates no event."""
    began_at: float
    at: float
    node: str
    asker: CanaryName = CanaryName("")
    is_stranded: bool = False
    """True if it was found on its sender's server, and the asker's server, which has a store of its own, did
    not have it.
    """
    span_id: str | UnsetType = UNSET
    """The span that the request named as its parent.

    A request for several heartbeats names that of the first.
    """
    http_version: str | UnsetType = UNSET
    """`1.1` or `2` if it was an HTTP request."""


class Tried(Struct, frozen=True, gc=False):
    """The result of a call to the chat that is no heartbeat.

    That is the renewal of a session, or a request to the store or the replay.
    """

    canary: CanaryName
    aspect: Aspect
    """`connect` or `read`."""
    began_at: float
    at: float
    error: str = ""
    """Why the call failed. Empty if it succeeded."""
    oracle: Oracle | None = None
    """The place that was read. None for other calls."""
    excused: bool = False
    """True if this machine, its proxy, or a bug in canary or its driver caused the error, or a login that was
    held back or had expired. That proves nothing about the shard.
    """
    remedy: str = ""
    """What the operator must change, if the chat forbids this call and has never permitted it.
    That is an error in the configuration and no failure of the shard."""
    is_slow: bool = False
    """True if the call has succeeded, and counts as failed because it took too long."""
    code: ErrorCode | None = None
    """The class of the error. None if the driver has set none."""
    is_for_alert: bool = False
    """True if it was made only so that an alert can show its result. It raises and ends no alarm."""
    node: str = UNKNOWN
    """The node that has answered, if the chat or the configuration names it."""
    is_unsent: bool = False
    """True if canary made no request, because it waits after an earlier refusal."""
    build: str = ""
    """Behind a load balancer: the build that the answer names, or `unknown`. Else empty."""


OVERLOADED = "more data arrives than this agent can judge"
NO_CPU = "the agent got too little CPU"
STOOD_STILL = "the agent's process stood still"
OWN_WORK = "the agent's own work held it up"
GARBAGE = "garbage collection held the agent up"


class StallCause(Word):
    """Why the agent itself could not work for a while, for example because it got no CPU time.

    Programs should read this code from the field `cause`, and not parse the text in the field `reason`.
    """

    OVERLOAD = "overload"
    """More data arrived than the agent could judge."""
    BUSY = "busy"
    """The agent got no CPU, or used it for other work."""


class Stalled(Struct, frozen=True, gc=False):
    """The event that the agent itself was unable to work for a while.

    The pause lasted `lasted_s` seconds, and ended at the time `at`.

    Canary does not blame the chat for messages that the agent missed in that time.
    """

    at: float
    lasted_s: float
    reason: str = "the agent stalled"
    cause: StallCause | None = None
    """None for any other cause, such as a fault of this machine's network."""


class Delayed(Struct, frozen=True, gc=False):
    """The event that the agent was delayed for up to `lasted_s` seconds, until the time `at`.

    This delay is subtracted from the measured latencies, so that the chat service is not blamed for it. A
    pause that is long enough to miss messages is reported as `Stalled` too.
    """

    at: float
    lasted_s: float
    """How long a heartbeat may have waited for the agent."""


class Resumed(Struct, frozen=True, gc=False):
    """The event that a restarted agent waits for the result of a heartbeat from before the restart."""

    heartbeat: Heartbeat
    """Its times are converted to the clock of the present run."""
    at: float


class Discovered(Struct, frozen=True, gc=False):
    """The event that a heartbeat of another agent arrived, or was found in the message store.

    The other agent has its own clock. `due_at` and `due_wall` are converted with the wall clocks as both
    agents read them when they started, so their error stays the same until one of them restarts.
    """

    heartbeat: HeartbeatId
    shard: str
    seq: int
    at: float
    """When it arrived or was found."""
    due_at: float
    due_wall: float
    period_s: float
    """The time between two heartbeats of its sender."""
    report: SenderReport | None = None
    """None if the heartbeat carries no report."""
    step_s: float = 0.0
    """What must be added to `due_at` because the wall clocks were set since the agents started."""
    error_s: float | None = None
    """The largest difference between the two wall clocks. None: unknown."""
    arrived: bool = True
    """False: a search found it in the message store."""


class MaintenanceWindow(Struct, frozen=True, gc=False):
    """A period of planned work on some or all shards, during which no alert about them is sent."""

    id: str
    begin_wall: float
    """Its begin in Unix time."""
    end_wall: float
    shards: tuple[str, ...]
    """The shards concerned. Empty: all."""
    why: str
    """The reason, as the operator wrote it."""
    peer: str = ""
    """The name of the agent on which it was started, if that is another one than this."""

    def covers(self, shard: str) -> bool:
        return not self.shards or shard in self.shards


class MaintenanceChanged(Struct, frozen=True, gc=False):
    """The event that a maintenance window (a period of planned work) has begun or ended."""

    window: MaintenanceWindow
    over: bool
    """True if it has ended."""
    at: float


class ReplyPart(Word):
    """The times of an assistant's reply that canary measures."""

    FIRST_CHUNK = "first chunk"
    """From the question to the first text."""
    LONGEST_PAUSE = "longest pause"
    """The longest time between two chunks, or between the last one and the end."""
    TOTAL = "total"
    """From the question to the end."""


class ProbeStep(Struct, frozen=True, gc=False):
    """One step in the test of a chat function, such as editing.

    A step either sends a request to the chat, or waits for an event from it.
    """

    name: str
    """For people, such as `upload`."""
    canary: CanaryName
    began_at: float
    at: float
    error: str = ""
    """Why it failed. Empty if it succeeded."""
    remedy: str = ""
    """What the operator must change, if the chat has answered that the function is switched off."""
    span_id: str = ""
    """The id of the span that the call named to the chat as its parent, 16 hex digits."""
    is_stale_setting: bool = False
    """True if `remedy` concerns canary's configuration, so that the error is none of the chat even if the
    function has worked.
    """
    is_slow: bool = False
    """True if a read, an upload or a part of a reply took longer than a user would wait."""
    is_rate_limited: bool = False
    """True if a rate limit keeps refusing the call, although canary keeps to it."""
    code: ErrorCode | None = None
    """The class of `error`, if it has one."""
    part: ReplyPart | None = None
    """Set if the step is a part of an assistant's reply."""


class Excused(Struct, frozen=True, gc=False):
    """The event that nothing can be concluded from a probe for one receiver, although it was sent."""

    probe: HeartbeatId
    receiver: CanaryName
    at: float
    reason: str
    cause: Excuse | None = None
    """None for any other cause."""


class ProbeFact(Struct, frozen=True, gc=False):
    """A fact about a probe, or about the session of a user of the probes.

    Only the judge of its function reads `fact`. To that judge a probe is a heartbeat, whose id has the
    function as a fourth part: `k3x9.us-probe-1.42.edit`.
    """

    function: str
    fact: (
        Sent
        | Skipped
        | Acked
        | Refused
        | Unanswered
        | Attached
        | Detached
        | Alive
        | Received
        | Excused
        | ProbeStep
    )
    at: float
    probe: HeartbeatId = HeartbeatId("")
    """The probe to which the fact belongs.

    Its second part names the prober of the round, which need not be its sender.
    """
    receivers: tuple[CanaryName, ...] = ()
    """With `Sent` and `Skipped`: the only users that this probe concerns, also those that must see nothing.

    Empty: all.
    """
    is_short: bool = False
    """Whether the probe leaves out the long wait that its function usually has."""


Fact = (
    ProbeFact
    | Sent
    | Skipped
    | Acked
    | Refused
    | Unanswered
    | Attached
    | Detached
    | Withdrawn
    | Alive
    | Received
    | Looked
    | Tried
    | Attempted
    | SentAs
    | Visited
    | UsersRefused
    | PeopleFound
    | NodesListed
    | NodesReached
    | PathMeasured
    | Stalled
    | Delayed
    | Resumed
    | Discovered
    | MaintenanceChanged
)

"""The record of something that has a trace and is neither a heartbeat nor a probe.

An example is an attempt to connect.
"""

from msgspec import UNSET, Struct, UnsetType

from canary.events.heartbeats import CanaryName, HeartbeatId, Word


class Operation(Word):
    """What a test client has attempted. The root span of the trace has this name."""

    CONNECT = "connect"
    """To open a session."""
    SESSION = "session"
    """To keep an open session. Only its unexpected end is recorded."""
    READ = "read"
    """To read the store or the replay. Only a failure is recorded."""
    VISIT = "visit"
    """To connect, send and receive as a spare user. Only a failure is recorded."""


class Stage(Struct, frozen=True, gc=False):
    """One part of an attempt.

    It has no path, header or text of an answer, because these may contain a secret.
    """

    name: str
    """Such as `dns`, `tcp`, `tls`, `handshake`, `login` and `subscribe`, or the method of an HTTP request."""
    span_id: str
    parent_id: str
    began_s: float
    """Seconds since the begin of the attempt."""
    ended_s: float
    error_type: str = ""
    """An HTTP status, the class of an error, or `no_answer`. Empty if it succeeded."""
    host: str = ""
    port: int = 0
    address: str = ""
    """The IP address that accepted the connection."""
    method: str = ""
    status: int = 0
    """Of the HTTP answer, or 0."""
    http_version: str | UnsetType = UNSET
    """`1.1` or `2` if it was an HTTP request."""


class Attempted(Struct, frozen=True, gc=False):
    """An attempt that gets a trace. Only some attempts do, so nothing is counted by this event."""

    id: HeartbeatId
    """Such as `k3x9.us-east-1.connect-7`. The trace id follows from it, as for a heartbeat."""
    operation: Operation
    canary: CanaryName
    region: str
    shard: str
    node: str
    """Empty if it is unknown."""
    began_at: float
    at: float
    error: str = ""
    """Why it failed. Empty if it succeeded."""
    stages: tuple[Stage, ...] = ()
    """In the order in which they ended."""

"""Events of a shard with `users`, whose accounts take turns. A *visit* is a short session of one account."""

from msgspec import Struct

from canary.events.heartbeats import CanaryName, HeartbeatId


class VisitDue(Struct, frozen=True, gc=False):
    """A request to try an account at the address of a test client."""

    canary: CanaryName
    user: CanaryName
    sends: bool
    """True if the account must send the test client's next heartbeat in its place."""
    at: float


class SentAs(Struct, frozen=True, gc=False):
    """The event that a visiting account sends a test client's heartbeat. It follows `Sent`."""

    heartbeat: HeartbeatId
    user: CanaryName
    at: float
    node: str = ""
    """The node of the visiting account's own connection."""
    build: str = ""
    """The build that this node runs."""


class Visited(Struct, frozen=True, gc=False):
    """The result of a visit.

    If both abilities are None, it proves nothing. An account that cannot connect has neither.
    """

    canary: CanaryName
    user: CanaryName
    began_at: float
    at: float
    can_send: bool | None = None
    """Whether its heartbeat was accepted and delivered. None if that was not tested."""
    can_receive: bool | None = None
    """Whether a heartbeat arrived on its session. None if that was not tested."""
    error: str = ""
    """The error text of the chat or of the connection to it, if there was one."""
    is_unconfirmed: bool = False
    """True if a user of the probes gets no message, and it is not known yet whether the others do."""

    @property
    def is_judged(self) -> bool:
        return self.can_send is not None or self.can_receive is not None

    @property
    def has_failed(self) -> bool:
        return self.can_send is False or self.can_receive is False


class UserChosen(Struct, frozen=True, gc=False):
    """A request to change accounts: the present one fails, or the test client's own works again."""

    canary: CanaryName
    user: CanaryName
    at: float

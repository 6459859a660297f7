"""The state of one canary's session: whether it has one, on which node, and why the last one ended.

The type `End` is one end of a route: a canary with its node and build. It is not the end of a session, which
is a `Detached`. A time of inf or -inf means that the event has not happened.

A `Detached` also reports a failed `attempt` to connect. It `is_orderly` if the chat has closed the session
properly, is a `violation` if the chat broke its protocol, and a `bug` if the agent is at fault.
"""

from collections.abc import Mapping
from math import inf

from msgspec import Struct

from canary.events import UNKNOWN, Attached, Canary, CanaryName, Detached, End, Labels, Route, Shape

OLD_S = 60.0
"""Age from which a session is labelled `old`."""

NO_SHAPE = Shape()


class Presence(Struct, eq=False):
    """A canary, with the state of its session.

    `here` labels its heartbeats and calls, and `end` the trials of its session. With a session, both have its
    node and build. Without one, `here` is `nowhere`, and `end` has the node that the canary cannot reach.
    """

    canary: Canary
    route: Route
    """From the canary to itself."""

    nowhere: End
    """The canary on an unknown build. It has a node only if the configuration or DNS gives one."""
    here: End
    end: End

    # Its session, or the time without one.
    session: Attached | None = None
    old_from: float = inf
    """For a heartbeat that is sent at this time or later, the session is labelled `old`."""
    attached_since: float = inf
    """The canary has had a session without a gap since then. A renewal is no gap."""
    alive_at: float = -inf
    """Time of the last sign of life."""
    absent_since: float = inf
    """When the canary last lost its session, or else when the first period began."""
    absent_before_s: float = 0.0
    """How long the canary was seen to be without a session before the latest fault of the agent."""
    detached: Detached | None = None
    """The latest reason why a session ended or did not begin."""

    # What decides the trial of the current period.
    ended: Detached | None = None
    """Why a session ended in the current period. A protocol violation takes precedence over an ordinary end,
    and that over a bug of the agent."""
    ended_on: End | None = None
    """Where that was. By the end of the period the canary may be on another node or build."""
    has_missed: bool = False
    """True if the end of its last session has cost the canary a heartbeat. The ledger sets it."""
    has_met_age_limit: bool = False
    """True if its last session ended at the age at which all do (`equal_ages.py`)."""

    @classmethod
    def of(cls, canary: Canary) -> Presence:
        nowhere = End(canary.region, canary.node or UNKNOWN, UNKNOWN, canary.name)
        return cls(canary, Route(canary.name, canary.name), nowhere, nowhere, nowhere)

    def attach(self, session: Attached) -> None:
        """Record a new session. If it replaces one that is still open, that does not count as lost."""
        if self.session is None:
            self.attached_since = session.at
            self.absent_before_s = 0.0
        self.session = session
        self.old_from = session.at + OLD_S
        self.here = self.end = End(self.canary.region, session.node, session.build, self.canary.name)
        is_node_from_dns = bool(self.canary.entry)
        if is_node_from_dns:  # the configuration does not name it
            self.nowhere = End(self.canary.region, session.node, UNKNOWN, self.canary.name)
        self.alive_at = max(session.at, self.alive_at)

    def labels(self, sender: End, sent_at: float) -> Labels:
        """Return the labels of a heartbeat to this canary, without its shape.

        `sender` has the node that accepted it.
        """
        age = "old" if sent_at >= self.old_from else "new"
        return Labels(self.canary.shard, sender, self.here, NO_SHAPE, age)

    @property
    def has_lost_session(self) -> bool:
        return self.session is None and self.attached_since < inf

    @property
    def bug(self) -> str:
        """The text of a bug of the agent that prevents this canary from connecting, or an empty string."""
        if self.session is None and self.detached and self.detached.bug:
            return self.detached.reason
        return ""

    def detach(self, fact: Detached) -> None:
        """Record that the canary lost its session, or could not connect.

        A protocol violation by the shard counts as a failure even if no session was open.
        """
        if self.session is not None or self.bug:  # the time without a session because of a bug does not count
            self.absent_since = fact.at
        self.detached = fact
        if self._is_reason_of_period(fact):
            self.ended = fact
            self.ended_on = self.end if self.session else None
        if self.session is not None:
            self.session = None
            self.has_missed = False
            self.here = self.nowhere
            self.old_from = inf
        self._note_unreached_node(fact)

    def _note_unreached_node(self, fact: Detached) -> None:
        if fact.node and fact.node != self.end.node:  # with nodes from DNS, the canary has tried another one
            self.nowhere = End(self.canary.region, fact.node, UNKNOWN, self.canary.name)
            self.here = self.end = self.nowhere
        elif fact.attempt and self.canary.is_balanced:
            self.end = self.nowhere  # the load balancer may have chosen any node

    def _is_reason_of_period(self, fact: Detached) -> bool:
        """Return True if `fact` must become `ended`, the one reason that is reported for this period."""
        if self.session is None and not fact.violation:
            return False  # only an attempt has failed
        if self.ended is None:
            return True
        if self.ended.violation:
            return False  # the first violation of a period stays
        # A bug of the agent or an orderly close may fail no trial, so it must not hide the earlier end.
        return not (fact.bug or fact.is_orderly)


def builds_by_node(presences: Mapping[CanaryName, Presence], shard: str) -> dict[str, str]:
    """Return the build of each named node of a shard that has a session."""
    ends = (one.here for one in presences.values() if one.canary.shard == shard and one.session)
    return {end.node: end.build for end in ends if end.node != UNKNOWN}

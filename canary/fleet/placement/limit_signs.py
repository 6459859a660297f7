"""Collects the failures of one shard that a limit on the connections of an address or account can cause."""

from collections.abc import Collection, Sequence
from enum import Enum, auto
from math import inf
from typing import NamedTuple

from canary.drivers.codes import is_rate_limit
from canary.events import (
    UNKNOWN,
    Detached,
    Discovered,
    ErrorCode,
    Fact,
    Refused,
    SendAnswer,
    Tried,
    Unanswered,
)
from canary.fleet.client import ORDERLY_MIN_S, Client

FAILURES = 3
"""So many failures suggest a limit, and so many more refute it. They are too few for a page."""

RATE_LIMITED = 2
"""So many attempts to connect suffice if they meet a rate limit, because canary waits between them."""

REACTION_S = 1.0
"""The time in which a limit reacts to a connection that opens or closes."""


class Sign(Enum):
    NO_SESSION = auto()
    """An attempt to connect has failed."""
    DISPLACED = auto()
    """A session has ended at once, or as another one opened."""
    DROPPED = auto()
    """Any other end of a session."""
    NOT_SENT = auto()


class Failure(NamedTuple):
    sign: Sign
    at: float
    node: str
    build: str
    reason: str
    code: ErrorCode | None = None
    is_slow: bool = False
    is_oldest: bool = False
    """The session that has ended was the oldest one, and most others are open."""
    fits_limit: bool = True
    """False if the session that has ended was neither new nor the oldest one."""

    @property
    def is_eviction(self) -> bool:
        return self.sign is Sign.DISPLACED and self.is_oldest

    @property
    def suggests_restart(self) -> bool:
        """The oldest session may instead have been evicted by a session of another agent."""
        return self.sign is Sign.DROPPED and not self.is_oldest

    @property
    def is_rate_limit(self) -> bool:
        """Many proxies give that answer for too many connections too."""
        return is_rate_limit(self.code)

    @property
    def may_be_by_proxy(self) -> bool:
        """A proxy refuses a session at once, and names no node."""
        return self.sign is Sign.NO_SESSION and self.node == UNKNOWN and not self.is_slow


def remote_failure(heartbeat: Discovered) -> Failure | None:
    """Return the latest failed send that a heartbeat of another agent reports. It has no node or error."""
    if heartbeat.report is None or not heartbeat.arrived:
        return None
    for send in heartbeat.report.earlier:
        if send.answer in (SendAnswer.REFUSED, SendAnswer.UNANSWERED):
            at = heartbeat.at - max(send.ago_s, 0.0)
            return Failure(Sign.NOT_SENT, at, UNKNOWN, UNKNOWN, reason="")
    return None


class LimitSigns:
    """Report each new session, and pass each fact of a canary to `failure_of`."""

    def __init__(self, planned: Collection[Client]) -> None:
        self._planned = planned
        self._opened_at = self._dropped_at = -inf
        self._places: dict[Client, tuple[str, str]] = {}
        """The node and build of each canary's latest session."""

    @property
    def has_second_session(self) -> bool:
        return any(client.has_two_sessions or client.is_closing for client in self._places)

    def note_session(self, at: float) -> None:
        self._opened_at = at

    def failure_of(self, client: Client, fact: Fact) -> Failure | None:
        if client.node:
            self._places[client] = client.node, client.build
        node, build = self._places.get(client, (UNKNOWN, UNKNOWN))
        match fact:
            case Detached(attempt=Tried() as attempt):
                return self.failure_of(client, attempt)
            case Tried(is_unsent=False) if fact.error and (not fact.excused or is_rate_limit(fact.code)):
                is_slow = fact.at > fact.began_at + REACTION_S
                return Failure(Sign.NO_SESSION, fact.at, fact.node, UNKNOWN, fact.error, fact.code, is_slow)
            case Refused() if not fact.excused or is_rate_limit(fact.code):
                return Failure(Sign.NOT_SENT, fact.at, node, build, fact.reason, fact.code)
            case Unanswered(bug=False):
                return Failure(Sign.NOT_SENT, fact.at, node, build, fact.reason)
            case Detached(bug=False):
                is_new = fact.at < client.opened_at + ORDERLY_MIN_S
                drop = Failure(self._note_drop(fact, is_new), fact.at, node, build, fact.reason)
                drop = drop._replace(is_oldest=self._is_oldest_of_many(client))
                return drop._replace(fits_limit=drop.is_eviction or is_new)
        return None

    def _note_drop(self, drop: Detached, is_new: bool) -> Sign:
        # For each session too many, a limit closes one: the new one or an old one.
        is_opening = any(one.is_connecting and one.trouble is None for one in self._places)
        follows_opening = is_opening or drop.at < self._opened_at + REACTION_S
        is_displaced = follows_opening and self._dropped_at < self._opened_at
        self._dropped_at = drop.at
        return Sign.DISPLACED if (is_displaced or is_new) and not drop.is_silent else Sign.DROPPED

    def _is_oldest_of_many(self, client: Client) -> bool:
        """Return whether most other canaries have a session, unlike in an outage, and all are newer."""
        others = [one for one in self._places if one.is_serving and one is not client]
        opened_at = [one.opened_at for one in others if one.attached]
        return 2 * len(opened_at) >= len(others) and client.opened_at <= min(opened_at, default=inf)

    def are_confined(self, failures: Sequence[Failure]) -> bool:
        """Return True if faulty nodes explain these failures, so that giving back could hide them."""
        nodes, builds = {one.node for one in failures}, {one.build for one in failures}
        places = {client: place for client, place in self._places.items() if client.is_serving}
        other_builds = {build for _, build in places.values()} - builds
        if len(builds) == 1 and UNKNOWN not in builds and other_builds:
            return True
        planned = {node for client, (node, _) in places.items() if client in self._planned}
        if UNKNOWN in nodes or len(nodes) >= FAILURES:
            return False
        return len(nodes) == 1 or not nodes & planned

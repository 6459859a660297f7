"""Finds the times in which a shard keeps no new session, as at a limit that other clients have filled."""

from collections import deque
from collections.abc import Collection

from canary.events import CanaryName
from canary.fleet.client import Client
from canary.fleet.placement.limit_signs import FAILURES, RATE_LIMITED, Failure, Sign

IN_A_ROW = 12
"""Fewer failures could be those of faulty nodes, or of a rolling deploy."""

GAP_S = 30.0
"""A longer pause between two failures ends a lockout."""

REFUSED_S = 120.0
"""A lockout by refusals must last this long. In an outage, a closed session could not be replaced."""


class Refusals:
    """The sends and the attempts to connect that have failed since the latest new session."""

    def __init__(self) -> None:
        self.attempts = 0
        self._sending_nodes: set[str] = set()
        self._limited_attempts = 0
        self._limited_senders: set[Client] = set()
        """The canaries whose sends have met a rate limit since the latest accepted send."""
        self.are_handled = False
        """True once the agent has reacted, or an attempt has shown a faulty node or an overload."""

    def add(self, client: Client, failure: Failure) -> None:
        if failure.sign is Sign.NOT_SENT:
            self._sending_nodes.add(failure.node)
            if failure.is_rate_limit:
                self._limited_senders.add(client)
        elif failure.sign is Sign.NO_SESSION:
            self.attempts += 1
            self._limited_attempts += failure.is_rate_limit
            self.are_handled |= not failure.may_be_by_proxy

    def note_accepted_send(self) -> None:
        self._limited_senders.clear()

    @property
    def include_a_send(self) -> bool:
        return bool(self._sending_nodes)

    @property
    def exist(self) -> bool:
        return bool(self.attempts or self._sending_nodes)

    @property
    def are_unexplained(self) -> bool:
        return self.exist and not self.are_handled

    @property
    def include_sends(self) -> bool:
        """Whether sends have failed at several nodes."""
        return len(self._sending_nodes) > 1

    @property
    def are_everywhere(self) -> bool:
        """Failed sends page within seconds, and show their nodes. So fewer attempts suffice beside them."""
        if self._are_all_limited:
            return True
        if self.attempts and self.include_sends:
            return self.attempts + len(self._sending_nodes) > FAILURES
        return self.attempts >= IN_A_ROW

    @property
    def _are_all_limited(self) -> bool:
        """A rate limit on sends stops all candidates. So the sends must suffice, and a witness must stay."""
        senders = self._limited_senders
        has_witness = any(not one.canary.is_reserve for one in senders)
        return self._limited_attempts >= RATE_LIMITED or (len(senders) >= FAILURES and has_witness)


class Lockout:
    """A series of failures. `witnesses` are those from before it, because its own incident will have more."""

    def __init__(self, began_at: float, witnesses: Collection[CanaryName]) -> None:
        self._began_at = self._failed_at = began_at
        self.witnesses = witnesses
        self.failures = deque[Failure](maxlen=IN_A_ROW)
        self.is_tested = False

    @property
    def is_refusing(self) -> bool:
        return bool(self.failures) and self.failures[-1].sign is Sign.NO_SESSION

    def is_over(self, now: float) -> bool:
        return now > self._failed_at + GAP_S

    def add(self, client: Client, failure: Failure) -> None:
        """Record a failed attempt to connect, or the end of a session."""
        self._failed_at = failure.at
        if failure.sign is not Sign.NO_SESSION and client.opened_at < self._began_at:
            self.failures.clear()  # a rolling deploy keeps ending older sessions
        elif failure.sign is not Sign.DROPPED:
            self.failures.append(failure)

    def needs_test(self, planned: Collection[Client]) -> bool:
        if self.is_tested or len(self.failures) < IN_A_ROW:
            return False
        if self.is_refusing:
            return self._failed_at >= self._began_at + REFUSED_S
        # If each session displaces the oldest one, all canaries lose theirs in turn.
        return all(client.opened_at > self._began_at for client in planned)

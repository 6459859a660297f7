"""Keeps the accounts of one shard that have failed their cross-check. `report.py` reports them.

A *visit* is a short session of an account at the address of a canary, its *host*. A *cross-check* visits
several nodes with a suspect account, and with one that has worked. The suspect has failed it if it works
nowhere, while the other account does.
"""

from dataclasses import dataclass, field
from math import inf

from canary.events import (
    CanaryName,
    Visited,
)


@dataclass(slots=True)
class FailedUser:
    """An account that has failed through several nodes. `failed_at` is when its last failed visit began."""

    since_at: float
    failed_at: float
    can_send: bool = True
    can_receive: bool = True
    error: str = ""
    last: Visited | None = None
    """Its last failed visit."""
    hosts: set[CanaryName] = field(default_factory=set)
    """The canaries at whose addresses it has failed."""
    works_since: float = inf
    """Infinite while it fails."""
    is_tested: bool = True
    """False if its failure has ended only because no test uses it any more."""

    @property
    def works(self) -> bool:
        return self.works_since < inf


def lacks_session(visit: Visited) -> bool:
    """Return True if a visit ended with an error and showed no ability, as at a node that is down."""
    return bool(visit.error) and visit.can_receive is False and not visit.can_send


class FailedUsers:
    """Pass the results of visits to `note_failure` and `note_success`."""

    def __init__(self) -> None:
        self.users: dict[CanaryName, FailedUser] = {}
        """An account that works again stays here until `AccountsReport` removes it."""

    def is_failing(self, name: CanaryName) -> bool:
        return name in self.users and not self.users[name].works

    def explains(self, visit: Visited) -> bool:
        """Return True if the known failure of an account explains a failed visit.

        It does not if the account has had sessions and now gets none. That needs a cross-check of its own.
        """
        if not self.is_failing(visit.user):
            return False
        user = self.users[visit.user]
        has_had_sessions = user.can_send or user.can_receive
        return not (has_had_sessions and lacks_session(visit))

    def note_failure(self, visit: Visited, since_at: float) -> FailedUser:
        """Record the failed visit of an account that has been failing since `since_at`."""
        user = self.users.setdefault(visit.user, FailedUser(since_at, visit.began_at))
        user.failed_at = visit.began_at
        user.works_since = inf
        user.is_tested = True
        user.hosts.add(visit.canary)
        last = user.last
        user.last = visit
        if last is not None and (last.can_send, last.can_receive) != (visit.can_send, visit.can_receive):
            # This visit may have met the restart of a node. What the account can do is changed only when two
            # visits in a row agree.
            return user
        user.error = visit.error
        # None means that the visit has not tested the ability. Sending then counts as working, and receiving
        # stays as it was.
        user.can_send = visit.can_send is not False
        if visit.can_receive is not None:
            user.can_receive = visit.can_receive
        return user

    def note_success(self, name: CanaryName, at: float, is_tested: bool = True) -> None:
        """End the failure of an account. `is_tested` is False if the only reason is that no test uses it."""
        if self.is_failing(name):
            self.users[name].works_since = at
            self.users[name].is_tested = is_tested

"""Chooses the next visit in a shard: its time, its account and its host. Only one visit runs at a time.

A *visit* tests an account with a second session at the address of a canary, its *host*. It may also send one
heartbeat in the host's place. The *spare users* are the accounts that are no canary's own. A *suspect* is an
account that has failed a test, while it is unknown whether the account or a node was the cause.

The first kind of visit that is due goes first:

    cross-check   a suspect, and after its failure a *control*: an account that has worked, at the same host
    retry         an account that has failed its cross-check, every few seconds
    survey        each spare user without delay, to find further accounts that fail
    regular       each spare user once in a *round* of `VISIT_ROUND_S`
"""

from collections import deque
from collections.abc import Sequence
from math import inf

from canary.events import Canary, CanaryName, VisitDue, Visited
from canary.judge.users.canaries import CanaryAccounts
from canary.judge.users.failed import FailedUsers
from canary.judge.users.suspects import Suspect, SuspectAccounts
from canary.plan import VISIT_ROUND_S

PAUSE_S = 0.25
"""The shortest time between two visits."""

RETRY_S, RETRY_PERIODS = 5.0, 2
"""The pause between two visits of failed accounts: so many seconds, or so many periods if that is longer."""

LOST_S = 120.0
"""A visit without a result for so long was interrupted by a bug."""


class SpareRotation:
    """The spare users of one shard: whose turn it is, which have worked, and which a survey still lacks."""

    def __init__(
        self,
        names: Sequence[CanaryName],
        canaries: CanaryAccounts,
        suspects: SuspectAccounts,
        failed: FailedUsers,
    ) -> None:
        self.names = deque(names)
        """The one that visited last is at the end."""
        self.unsurveyed: list[CanaryName] = []
        """Those that the survey has still to visit."""
        self.survey_at = -inf
        """When the last survey began."""
        self._worked_at: dict[CanaryName, float] = {}
        """When each account last passed a whole visit. -inf if its latest visit has not passed."""
        self._canaries, self._suspects, self._failed = canaries, suspects, failed

    def free(self) -> list[CanaryName]:
        """Return those that have not failed, are no suspects, and are used by no canary."""
        taken = self._canaries.users().union(self._failed.users)
        return [user for user in self.names if user not in taken and user not in self._suspects]

    def best(self) -> CanaryName | None:
        """Return the free spare user that has worked last, or else the next one in the round."""
        return max(self.free(), key=lambda user: self._worked_at.get(user, -inf), default=None)

    def take_turn(self, spare: CanaryName) -> CanaryName:
        self.names.remove(spare)
        self.names.append(spare)
        return spare

    def note_visit(self, visit: Visited, works: bool, is_control: bool) -> None:
        self._worked_at[visit.user] = visit.at if works else -inf
        if not is_control and visit.user in self.unsurveyed:
            self.unsurveyed.remove(visit.user)

    def begin_survey(self, since_at: float, now: float) -> None:
        """Queue a visit of each that has not worked since `since_at`. A new incident waits for these."""
        self.unsurveyed = [user for user in self.names if self._worked_at.get(user, -inf) < since_at]
        self.survey_at = now


class VisitSchedule:
    """The visits of one shard. Call `start` at each new session, and `end` with the result of `running`."""

    def __init__(
        self,
        canaries: CanaryAccounts,
        spares: SpareRotation,
        suspects: SuspectAccounts,
        failed: FailedUsers,
        period_s: float,
    ) -> None:
        self._canaries, self._spares, self._suspects, self._failed = canaries, spares, suspects, failed
        self._period_s = period_s
        self._accounts = {*canaries, *spares.names}
        """All that can make a visit."""
        self._hosts = deque(hosts_among([state.canary for state in canaries.values()]))
        """The one that had a visitor last is at the end."""
        self.running: VisitDue | None = None
        """The visit that has no result yet."""
        self.is_control = False
        """True if the latest visit is the control of a cross-check."""
        self._next_at = inf
        """No visit begins before this time. Infinite until a canary has a session."""
        self._regular_gap_s = VISIT_ROUND_S / len(spares.names) if spares.names else inf
        self._regular_at = -inf
        """When the next regular visit is due."""
        self._retry_at = -inf
        """When the next visit of a failed account is due."""
        self._retried_at: dict[CanaryName, float] = {}
        """When each failed account had its last visit."""

    def gets_visits(self, user: CanaryName) -> bool:
        return bool(self._spares.names) and user in self._accounts

    def is_visiting(self, user: CanaryName) -> bool:
        return self.running is not None and self.running.user == user

    def start(self, at: float) -> None:
        """Let the visits begin. Only the first call has an effect."""
        if self._next_at == inf:
            self._next_at = at
            self._regular_at = at + self._regular_gap_s

    def end(self, at: float) -> None:
        self.running = None
        self._next_at = at + PAUSE_S

    def drop_lost(self, now: float) -> None:
        """Give up a visit that has had no result for `LOST_S`, and the cross-check of its account."""
        if self.running is not None and now >= self.running.at + LOST_S + self._period_s:
            self._suspects.drop(self.running.user)
            self.running = None

    def note_retry(self, visit: Visited, works: bool) -> None:
        """Schedule the next retry. If this account has improved, the others follow without a pause."""
        # An account that recovers during its visit may fail to send, and then receive.
        receives_again = visit.can_receive and not self._failed.users[visit.user].can_receive
        has_improved = self._failed.is_failing(visit.user) and (works or receives_again)
        pause_s = 0.0 if has_improved else max(RETRY_S, RETRY_PERIODS * self._period_s)
        self._retried_at[visit.user] = visit.at
        self._retry_at = visit.at + pause_s

    def begin_next(self, now: float) -> VisitDue | None:
        """Return the most urgent visit that is due, which is then `running`. Return None while one runs."""
        if not self._spares.names or self.running is not None or now < self._next_at:
            return None
        self.is_control = False
        suspect = self._suspects.first
        if suspect is not None:
            self.running = self._cross_check(suspect, now)
        else:
            self.running = self._retry(now) or self._survey_or_regular_visit(now)
        return self.running

    def _cross_check(self, suspect: Suspect, now: float) -> VisitDue | None:
        if not suspect.needs_control:
            return self._visit_of(suspect.user, self._take_host(now, suspect.hosts), now, suspect.sends)
        if (control := self._spares.best()) is None:
            self._suspects.drop(suspect.user)
            return None
        self.is_control = True
        last_host = self._canaries[suspect.hosts[-1]].canary
        return self._visit_of(self._spares.take_turn(control), last_host, now, suspect.sends)

    def _retry(self, now: float) -> VisitDue | None:
        failed = [user for user in self._failed.users if user in self._accounts]
        if not failed or now < self._retry_at:
            return None
        user = min(failed, key=self._retry_order)
        # An account that a canary still uses only receives in its visit.
        return self._visit_of(user, self._take_host(now), now, sends=user not in self._canaries.users())

    def _retry_order(self, user: CanaryName) -> tuple[bool, float]:
        """Sort the accounts that still fail first, and among them the one that has waited longest."""
        return not self._failed.is_failing(user), self._retried_at.get(user, -inf)

    def _survey_or_regular_visit(self, now: float) -> VisitDue | None:
        spares = self._spares
        is_regular_due = now >= self._regular_at
        if is_regular_due:
            # With 21 spare users, a visit is due every 10 s. If cross-checks have delayed it by a minute, it
            # is followed at once by one more, and not by six.
            self._regular_at = max(self._regular_at, now - self._regular_gap_s) + self._regular_gap_s
        elif not spares.unsurveyed:
            return None
        free = spares.free()
        spares.unsurveyed = [user for user in spares.unsurveyed if user in free]
        if spares.unsurveyed:
            user = spares.unsurveyed[0]
        elif is_regular_due and free:
            user = free[0]
        else:
            return None
        return self._visit_of(spares.take_turn(user), self._take_host(now), now, sends=True)

    def _visit_of(self, user: CanaryName, host: Canary, now: float, sends: bool) -> VisitDue:
        # An outsider is a canary that belongs to no channel, so its account sends no heartbeat.
        is_outsider = user in self._canaries and not self._canaries[user].canary.member
        return VisitDue(host.name, user, sends and host.sends and not is_outsider, now)

    def _take_host(self, now: float, tried: Sequence[CanaryName] = ()) -> Canary:
        """Return the next host, and move it to the end of the queue.

        One that fails itself would prove nothing, so it comes last. Among the others, those come first at
        which the account was not `tried` yet.
        """

        def rank(host: Canary) -> tuple[bool, bool]:
            return self._canaries.has_failed_lately(host.name, now), host.name in tried

        host = min(self._hosts, key=rank)
        self._hosts.remove(host)
        self._hosts.append(host)
        return host


def is_balanced(canaries: Sequence[Canary]) -> bool:
    """Return True if the canaries cannot choose their nodes, so a visitor need not reach its host's node."""
    return all(canary.is_balanced for canary in canaries)


def hosts_among(canaries: Sequence[Canary]) -> list[Canary]:
    """Return the canaries that get visitors: the senders, or in an agent without any, the receivers."""
    senders = [canary for canary in canaries if canary.sends]
    if senders:
        return senders
    return [canary for canary in canaries if canary.member]

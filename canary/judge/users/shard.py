"""Chooses the visits in one shard and the account of each canary, and draws the conclusions from both."""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from math import inf

from canary.config import Heartbeats
from canary.events import (
    Attached,
    Canary,
    CanaryName,
    Detached,
    Finding,
    Outcome,
    SentAs,
    Stalled,
    UserChosen,
    VisitDue,
    Visited,
)
from canary.judge.batches import Deliveries
from canary.judge.incident.cause import plain_words
from canary.judge.users.failed import FailedUsers, lacks_session
from canary.judge.users.holding import OF_ACCOUNTS, Failure, HeldFailures, Sign, Signs, excused
from canary.judge.users.suspects import Suspect, Suspects
from canary.plan import VISIT_ROUND_S

PAUSE_S = 0.25
"""The shortest time between two visits."""

RETRY_S, RETRY_PERIODS = 5.0, 2
"""The longer of these two times passes between two visits of accounts that have failed."""

SURVEY_S = 45.0
"""After the first account has failed, its incident waits at most this long for the visits of all others, so that it names them all."""

HOLD_S, HOLD_PERIODS = 45.0, 6
"""A suspect is dropped after the sum of these two times, so that a cross-check which does not end hides no failure."""

RECHECK_S = 60.0
"""While a canary keeps failing, its account is suspected again at this interval. Only the first time do its failures wait."""

CHANGE_S = 15.0
"""The time that a canary gets to change its account. Then its failures count again."""

RETURN_S = 5.0
"""The time between two requests that a canary use its own account again."""

UNTESTED_S = 240.0
"""A failed account that gets no visits leaves the incident after so long without a further failure. It is that of a probe, or the
configuration no longer has it."""

LOST_S = 120.0
"""A visit without a result for so long was interrupted by a bug."""


@dataclass(slots=True)
class _Seat:
    """A canary, and the account that it uses."""

    canary: Canary
    user: CanaryName
    has_session: bool = True
    failed_at: float = -inf
    """When it last had a failure that its account can explain."""
    blamed_at: float = -inf
    """When a failure at this canary last counted against the shard."""
    suspected_at: float = -inf
    is_holding: bool = False
    """Whether its failures wait while its account is a suspect."""
    excused_until: float = -inf
    """What was due before this time has failed because of its earlier account."""


class ShardUsers:
    """The accounts of one shard. Pass each failure through `sift`, and call `advance` at least once in each period."""

    def __init__(
        self,
        canaries: Sequence[Canary],
        spares: Sequence[CanaryName],
        heartbeats: Heartbeats,
        failed: FailedUsers,
        held: HeldFailures,
    ) -> None:
        self._signs, self._held, self._failed = Signs(), held, failed
        self._seats = {canary.name: _Seat(canary, canary.name) for canary in canaries}
        self._members = [seat for seat in self._seats.values() if seat.canary.member]
        self._hosts = deque(self._seats[host.name] for host in hosts_among(canaries))
        """The one that had a visitor last is at the end."""
        self._round = deque(spares)
        """The spare users. The one that visited last is at the end."""
        self._accounts = {*self._seats, *spares}
        self._worked_at: dict[CanaryName, float] = {}
        """When each account last passed a whole visit, unless it has failed one since."""
        self._suspects = Suspects(is_balanced(canaries))
        self._timing = heartbeats
        self._visit: VisitDue | None = None
        """The visit that has no result yet."""
        self._is_control = False
        self._next_at = inf
        """No visit begins before this time. Infinite until a canary has a session."""
        self._round_at = self._retry_at = self._survey_at = self._return_at = -inf
        self._started_at = inf
        """When this run first had an account that has failed."""
        self._retried_at: dict[CanaryName, float] = {}
        self._unsurveyed: list[CanaryName] = []
        self._stalled_at = -inf

    def observe(self, event: Deliveries | Outcome | Visited | SentAs | Stalled | Detached) -> None:
        if isinstance(event, Visited):
            self._note_visit(event)
        elif isinstance(event, Detached):
            self._seats[event.canary].has_session = False
        elif isinstance(event, Stalled):
            self._stalled_at = event.at
        else:
            self._signs.observe(event)

    # --- the failures of the canaries --------------------------------------------------------------------------------

    def sift(self, failure: Failure) -> Sequence[Failure]:
        """Return what the detector gets now in place of a failure: the failure itself, its excuse, or nothing."""
        if (visitor := self._signs.visitor_of(failure)) is not None:
            if self._failed.is_failing(visitor):
                return excused(failure)
            if self._is_checked(visitor):
                self._held.add(visitor, failure)
                return ()
            return (self._counted(failure),)
        ends = (failure.route.sender, failure.route.receiver)
        seats = [self._seats[name] for name in ends if name in self._seats]
        if any(self._is_excused(seat, failure.due_at) for seat in seats):
            return excused(failure)
        # A heartbeat that has reached no receiver is no sign against one of them.
        if sign := next((sign for sign in self._signs.of(failure) if sign.canary in self._seats), None):
            self._note_sign(sign, failure)
        for seat in seats:
            if seat.is_holding:
                self._held.add(seat.user, failure)
                return ()
        return (self._counted(failure),)

    def _counted(self, failure: Failure) -> Failure:
        # The route of a send or a session has the same canary at both ends.
        seat = self._seats.get(failure.route.receiver)
        if seat is not None and (isinstance(failure, Outcome) or failure.aspect in OF_ACCOUNTS):
            seat.blamed_at = max(seat.blamed_at, failure.at)
        return failure

    def _is_excused(self, seat: _Seat, due_at: float) -> bool:
        # An outsider keeps its account, since the spare users are members.
        return due_at < seat.excused_until or (not seat.canary.member and self._failed.is_failing(seat.user))

    def _note_sign(self, sign: Sign, failure: Failure) -> None:
        seat, at = self._seats[sign.canary], failure.at
        was_healthy = at > seat.failed_at + RECHECK_S / 2
        seat.failed_at = at
        if self._round and (was_healthy or at >= seat.suspected_at + RECHECK_S):
            self._suspects.add(seat.user, seat.canary.name, failure.due_at, sign.is_of_sending)
            seat.suspected_at, seat.is_holding = at, seat.is_holding or was_healthy
        if len(self._members) > 1 and all(self._is_recent(member.failed_at, at) for member in self._members):
            for each in self._seats.values():  # that is the whole shard, which must page at once
                each.is_holding = False

    def _is_recent(self, at: float, now: float) -> bool:
        return now <= at + self._timing.period_s + self._timing.deadline_s

    def _is_checked(self, user: CanaryName) -> bool:
        return user in self._suspects or (self._visit is not None and self._visit.user == user)

    def release(self, now: float) -> list[Failure]:
        """Return the failures that need not wait any longer, as they count now."""
        hold_s = HOLD_S + HOLD_PERIODS * self._timing.period_s
        for seat in self._seats.values():
            seat.is_holding &= seat.user in self._suspects and now < seat.suspected_at + hold_s
        waiting = {seat.user for seat in self._seats.values() if seat.is_holding}
        seated, released = self._seated(), list[Failure]()
        for user in list(self._held):
            if self._failed.is_failing(user):
                released += [excuse for failure in self._held.take(user) for excuse in excused(failure)]
            elif user not in waiting and (user in seated or not self._is_checked(user)):
                released += map(self._counted, self._held.take(user))
        return released

    # --- results -----------------------------------------------------------------------------------------------------

    def note_session(self, session: Attached) -> None:
        seat = self._seats[session.canary]
        user = CanaryName(session.user) or session.canary
        if not self._failed.is_failing(user):
            seat.excused_until = min(seat.excused_until, session.at)
        seat.user, seat.has_session = user, True
        if self._next_at == inf:
            self._next_at = session.at
            self._round_at = session.at + self._round_gap_s

    def note_other_user(self, visit: Visited) -> None:
        """Count the test of an account that does not take turns, such as a prober."""
        if visit.has_failed:
            self._failed.note_failure(visit, visit.at)
        else:
            self._failed.note_success(visit.user, visit.at)

    def _note_visit(self, visit: Visited) -> None:
        if self._visit is None or visit.user != self._visit.user:
            return  # it was given up
        is_complete = visit.is_judged and (visit.can_send is not None or not self._visit.sends)
        is_control, self._visit, self._next_at = self._is_control, None, visit.at + PAUSE_S
        if visit.has_failed and visit.began_at <= self._stalled_at:
            return
        user, works = visit.user, is_complete and not visit.has_failed
        self._worked_at[user] = visit.at if works else -inf
        if is_control:
            self._suspects.note_control(works)
            return
        if user in self._unsurveyed:
            self._unsurveyed.remove(user)
        if user in self._failed.users:
            self._note_retry(visit, works)
        if works:
            self._clear(user, visit.at)
        elif not visit.has_failed:
            self._suspects.drop(user)
        elif self._failed.explains(visit):
            self._suspects.drop(user)
            if self._seats[visit.canary].has_session:  # else the error is that of a node which is down
                self._failed.note_failure(visit, visit.began_at)
        elif self._is_recent(self._seats[visit.canary].blamed_at, visit.began_at):
            self._suspects.note_unclear(user)
        elif suspect := self._suspects.note_failure(visit, self._fails_like_others(visit)):
            self._convict(suspect, visit)

    def _fails_like_others(self, visit: Visited) -> bool:
        # With another error, two visits in a row may have met a rolling deploy.
        words = plain_words(visit.error)
        return any(plain_words(user.error) == words for user in self._failed.users.values())

    def _clear(self, user: CanaryName, at: float) -> None:
        self._failed.note_success(user, at)
        if (suspect := self._suspects.drop(user)) and suspect.failures:
            last = suspect.failures[-1]
            if self._suspects.is_balanced or not self._has_failed(self._seats[last.canary], last.began_at):
                self._suspects.note_fluke(at)

    def _has_failed(self, seat: _Seat, now: float) -> bool:
        return self._is_recent(max(seat.failed_at, seat.blamed_at), now)

    def _note_retry(self, visit: Visited, works: bool) -> None:
        # If one account works again, the others probably do too. It may have recovered during its visit.
        receives_again = visit.can_receive and not self._failed.users[visit.user].can_receive
        has_improved = self._failed.is_failing(visit.user) and (works or receives_again)
        pause_s = 0.0 if has_improved else max(RETRY_S, RETRY_PERIODS * self._timing.period_s)
        self._retried_at[visit.user], self._retry_at = visit.at, visit.at + pause_s

    def _convict(self, suspect: Suspect, visit: Visited) -> None:
        if not self._failed.users:
            self.survey(suspect.since_at, visit.at)
        # If the account has had a session meanwhile, its other visits have met a failing node.
        with_session = [failure for failure in suspect.failures if not lacks_session(failure)]
        for failure in with_session or suspect.failures:
            self._failed.note_failure(failure, suspect.since_at).hosts.update(suspect.hosts)

    def survey(self, since_at: float, now: float) -> None:
        """Visit all spare users soon that have not worked since `since_at`. A new incident waits for that."""
        self._unsurveyed = [user for user in self._round if self._worked_at.get(user, -inf) < since_at]
        self._survey_at = now

    def survey_rarely(self, now: float) -> None:
        """Begin a survey, unless one has begun within the last round."""
        if now >= self._survey_at + VISIT_ROUND_S:
            self.survey(now, now)

    # --- what happens next -------------------------------------------------------------------------------------------

    def advance(self, now: float) -> list[Finding]:
        """Report the accounts that have failed, and return the requests to the fleet that are due."""
        findings = list[Finding]()
        if self._visit is not None and now >= self._visit.at + LOST_S + self._timing.period_s:
            self._suspects.drop(self._visit.user)
            self._visit = None
        if self._failed.users:
            self._drop_untested(now)
            findings += self._choose_users(now)
            is_surveyed = not self._unsurveyed and self._suspects.first is None
            self._failed.report(now, now if is_surveyed else self._survey_at + SURVEY_S)
        findings += self._return_users(now)
        if self._round and self._visit is None and now >= self._next_at and (visit := self._next_visit(now)):
            self._visit = visit
            findings.append(visit)
        return findings

    def _choose_users(self, now: float) -> list[UserChosen]:
        chosen = []
        for seat in self._members:
            if self._failed.is_failing(seat.user) and (spare := self._best_spare()):
                seat.user, seat.excused_until, seat.failed_at = spare, now + CHANGE_S, -inf
                chosen.append(UserChosen(seat.canary.name, spare, now))
        return chosen

    def _return_users(self, now: float) -> list[UserChosen]:
        # The request is repeated, because a canary needs some seconds to prepare an early renewal.
        if now < self._return_at:
            return []
        self._return_at = now + RETURN_S
        away = [name for name, seat in self._seats.items() if seat.user != name]
        return [UserChosen(name, name, now) for name in away if name not in self._failed.users]

    def _drop_untested(self, now: float) -> None:
        self._started_at = min(self._started_at, now)
        for name, user in self._failed.users.items():
            is_visited = bool(self._round) and name in self._accounts
            if not is_visited and now > max(user.failed_at, self._started_at) + UNTESTED_S:
                self._failed.note_success(name, now, is_tested=False)

    def _next_visit(self, now: float) -> VisitDue | None:
        self._is_control = False
        if (suspect := self._suspects.first) is not None:
            return self._cross_check(suspect, now)
        failed = [user for user in self._failed.users if user in self._accounts]
        if failed and now >= self._retry_at:
            user = min(failed, key=self._retry_order)
            return self._visit_of(user, self._next_host(now), now, sends=user not in self._seated())
        is_round_due = now >= self._round_at
        if is_round_due:
            self._round_at = max(self._round_at, now - self._round_gap_s) + self._round_gap_s
        elif not self._unsurveyed:
            return None
        free = self._free_spares()
        self._unsurveyed = [user for user in self._unsurveyed if user in free]
        due = free if is_round_due and not self._unsurveyed else self._unsurveyed
        return self._visit_of(self._take_turn(due[0]), self._next_host(now), now, sends=True) if due else None

    def _take_turn(self, spare: CanaryName) -> CanaryName:
        self._round.remove(spare)
        self._round.append(spare)
        return spare

    def _retry_order(self, user: CanaryName) -> tuple[bool, float]:
        return not self._failed.is_failing(user), self._retried_at.get(user, -inf)

    def _cross_check(self, suspect: Suspect, now: float) -> VisitDue | None:
        if not suspect.needs_control:
            return self._visit_of(suspect.user, self._next_host(now, suspect.hosts), now, suspect.sends)
        if (control := self._best_spare()) is None:
            self._suspects.drop(suspect.user)
            return None
        self._is_control = True
        return self._visit_of(self._take_turn(control), self._seats[suspect.hosts[-1]], now, suspect.sends)

    def _visit_of(self, user: CanaryName, host: _Seat, now: float, sends: bool) -> VisitDue:
        is_outsider = user in self._seats and not self._seats[user].canary.member
        return VisitDue(host.canary.name, user, sends and host.canary.sends and not is_outsider, now)

    def _next_host(self, now: float, tried: Sequence[CanaryName] = ()) -> _Seat:
        # The hosts take turns. One that fails itself would prove nothing.
        host = min(self._hosts, key=lambda seat: (self._has_failed(seat, now), seat.canary.name in tried))
        self._hosts.remove(host)
        self._hosts.append(host)
        return host

    def _seated(self) -> set[CanaryName]:
        return {seat.user for seat in self._seats.values()}

    def _free_spares(self) -> list[CanaryName]:
        taken = self._seated().union(self._failed.users)
        return [user for user in self._round if user not in taken and user not in self._suspects]

    def _best_spare(self) -> CanaryName | None:
        """Return the free spare user that has worked last, or else the next one in the round."""
        return max(self._free_spares(), key=lambda user: self._worked_at.get(user, -inf), default=None)

    @property
    def _round_gap_s(self) -> float:
        return VISIT_ROUND_S / len(self._round) if self._round else inf


def is_balanced(canaries: Sequence[Canary]) -> bool:
    """Return True if the canaries of a shard cannot choose their nodes, so that a visitor need not reach that of its host."""
    return all(canary.is_balanced for canary in canaries)


def hosts_among(canaries: Sequence[Canary]) -> list[Canary]:
    """Return the canaries of a shard that get visitors: those that send, or in an agent without any, those that receive."""
    return [canary for canary in canaries if canary.sends] or [canary for canary in canaries if canary.member]

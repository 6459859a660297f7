"""Judges the accounts of one shard.

A *visit* tests an account with a second session at the address of a canary, its *host*. An account that fails
is a *suspect*. Its *cross-check* alternates its visits with those of a *control*, an account that has worked.
A *survey* visits all *spare users*: the accounts that are no canary's own. A *sign* is a failure that an
account can explain, such as a refused send.

`ShardUsers` holds back the failures of canaries that an account may explain (`sift`, `release`), until
`VisitResults` has concluded whether it does.

For example, the account of the canary c1 is suspended:

    c1 receives nothing      `sift` makes its account a suspect, and holds the failures of c1
    the cross-check          `advance` requests visits of the suspect and of controls, in turn
    the account has failed   `release` excuses the held failures. A survey begins, and c1 gets a spare user
    the account works        a retry shows that, and c1 is asked to return to its own account

A failure that is neither held nor excused *counts against the shard*: the detector gets it unchanged.
"""

from collections.abc import Sequence
from math import inf

from canary.config import Heartbeats
from canary.events import Attached, Canary, CanaryName, Detached, Finding, Outcome, SentAs, Stalled, Visited
from canary.judge.batches import Deliveries
from canary.judge.users.canaries import CanaryAccounts
from canary.judge.users.holding import OF_ACCOUNTS, Failure, HeldFailures, Sign, Signs, excused
from canary.judge.users.report import AccountsReport
from canary.judge.users.suspects import SuspectAccounts
from canary.judge.users.visit_results import VisitResults
from canary.judge.users.visits import SpareRotation, VisitSchedule, is_balanced
from canary.plan import VISIT_ROUND_S

SURVEY_S = 45.0
"""After the first account has failed, its incident waits at most this long for the visits of all others, so
that it names them all."""

HOLD_S, HOLD_PERIODS = 45.0, 6
"""A canary's failures are held for at most so many seconds plus so many periods. Then they count, so that a
cross-check which does not end hides no failure."""

RECHECK_S = 60.0
"""While a canary keeps failing, its account is suspected again at this interval. Its failures are held only
the first time."""

HEALTHY_AFTER_S = RECHECK_S / 2
"""After so long without a sign, a canary counts as healthy again, so that its next failures are held."""

UNTESTED_S = 240.0
"""Some failed accounts get no visits: those of probes, and those that the configuration no longer has. Such
an account leaves the incident after so long without a further failure."""


class ShardUsers:
    """The accounts of one shard.

    Pass each failure through `sift`, and call `advance` at least once in each period.
    """

    def __init__(
        self,
        canaries: Sequence[Canary],
        spares: Sequence[CanaryName],
        heartbeats: Heartbeats,
        report: AccountsReport,
        held: HeldFailures,
    ) -> None:
        self._period_s = heartbeats.period_s
        self._signs = Signs()
        self._held = held
        self._suspects = SuspectAccounts(is_balanced(canaries))
        self._report = report
        self._failed = failed = report.failed
        self._canaries = CanaryAccounts(canaries, heartbeats, failed)
        self._spares = SpareRotation(spares, self._canaries, self._suspects, failed)
        self._visits = VisitSchedule(self._canaries, self._spares, self._suspects, failed, self._period_s)
        self._results = VisitResults(self._canaries, self._spares, self._suspects, failed, self._visits)
        self._first_failed_at = inf
        """When this run first had an account that has failed."""

    def observe(self, event: Deliveries | Outcome | Visited | SentAs | Stalled | Detached) -> None:
        if isinstance(event, Visited):
            self._results.note_visit(event)
        elif isinstance(event, Detached):
            self._canaries[event.canary].has_session = False
        elif isinstance(event, Stalled):
            self._results.stalled_at = event.at
        else:
            self._signs.observe(event)

    # --- the failures of the canaries -----------------------------------------------------------------------

    def sift(self, failure: Failure) -> Sequence[Failure]:
        """Return what the detector gets now for a failure: the failure itself, its excuse, or nothing."""
        if (visitor := self._signs.visitor_of(failure)) is not None:
            return self._sift_heartbeat_of(visitor, failure)
        ends = (failure.route.sender, failure.route.receiver)
        accounts = [self._canaries[name] for name in ends if name in self._canaries]
        if any(self._canaries.is_excused(account, failure.due_at) for account in accounts):
            return excused(failure)
        self._note_first_sign(failure)
        for account in accounts:
            if account.is_holding:
                self._held.add(account.user, failure)
                return ()
        return (self._count_against_shard(failure),)

    def _sift_heartbeat_of(self, visitor: CanaryName, failure: Failure) -> Sequence[Failure]:
        """As `sift`, for a heartbeat that a visiting account has sent and that has reached no receiver."""
        if self._failed.is_failing(visitor):
            return excused(failure)
        if self._is_under_test(visitor):
            self._held.add(visitor, failure)
            return ()
        return (self._count_against_shard(failure),)

    def _count_against_shard(self, failure: Failure) -> Failure:
        """Return the failure unchanged, and note it at its canary.

        A visit at that canary may now fail with any account. So `VisitResults` takes it as no evidence.
        """
        # The route of a send or a session has the same canary at both ends.
        account = self._canaries.get(failure.route.receiver)
        is_tested_by_visits = isinstance(failure, Outcome) or failure.aspect in OF_ACCOUNTS
        if account is not None and is_tested_by_visits:
            account.blamed_at = max(account.blamed_at, failure.at)
        return failure

    def _note_first_sign(self, failure: Failure) -> None:
        # The sender's sign comes first. So if a heartbeat has reached no receiver, the sender's account is
        # suspected, and not those of all receivers.
        for sign in self._signs.signs_in(failure):
            if sign.canary in self._canaries:
                self._note_sign(sign, failure)
                return

    def _note_sign(self, sign: Sign, failure: Failure) -> None:
        """Suspect the account of a canary that has failed. A canary that was healthy holds its failures."""
        account, at = self._canaries[sign.canary], failure.at
        was_healthy = at > account.failed_at + HEALTHY_AFTER_S
        is_recheck_due = at >= account.suspected_at + RECHECK_S
        account.failed_at = at
        if self._spares.names and (was_healthy or is_recheck_due):
            self._suspects.add(account.user, account.canary.name, failure.due_at, sign.is_of_sending)
            account.suspected_at = at
            if was_healthy:
                account.is_holding = True
        if self._canaries.do_all_members_fail(at):  # then the page must not wait for a cross-check
            self._stop_all_holding()

    def _stop_all_holding(self) -> None:
        for account in self._canaries.values():
            account.is_holding = False

    def _is_under_test(self, user: CanaryName) -> bool:
        return self._visits.is_visiting(user) or user in self._suspects

    def release(self, now: float) -> list[Failure]:
        """Return the failures that are no longer held: excused if their account fails, else unchanged."""
        # A canary stops holding its failures when its cross-check is over, or takes too long.
        hold_s = HOLD_S + HOLD_PERIODS * self._period_s
        for account in self._canaries.values():
            if account.user not in self._suspects or now >= account.suspected_at + hold_s:
                account.is_holding = False

        holding_users = {account.user for account in self._canaries.values() if account.is_holding}
        users_of_canaries = self._canaries.users()
        released = list[Failure]()
        for user in list(self._held):
            is_visitor_under_test = user not in users_of_canaries and self._is_under_test(user)
            if self._failed.is_failing(user):
                for failure in self._held.take(user):
                    released += excused(failure)
            elif user not in holding_users and not is_visitor_under_test:
                released += map(self._count_against_shard, self._held.take(user))
        return released

    # --- other input ----------------------------------------------------------------------------------------

    def note_session(self, session: Attached) -> None:
        self._canaries.note_session(session)
        self._visits.start(session.at)

    def note_other_user(self, visit: Visited) -> None:
        """Count the test of an account that gets no visits, such as a user of the probes."""
        if visit.has_failed:
            self._failed.note_failure(visit, visit.at)
        else:
            self._failed.note_success(visit.user, visit.at)

    def survey_unless_recent(self, now: float) -> None:
        """Begin a survey, unless one has begun within the last `VISIT_ROUND_S`."""
        if now >= self._spares.survey_at + VISIT_ROUND_S:
            self._spares.begin_survey(now, now)

    # --- what happens next ----------------------------------------------------------------------------------

    def advance(self, now: float) -> list[Finding]:
        """Report the accounts that have failed, and return the requests to the fleet that are due."""
        findings = list[Finding]()
        self._visits.drop_lost(now)
        if self._failed.users:
            self._expire_untested(now)
            findings += self._canaries.give_spares(self._spares.best, now)
            # A new incident opens once no account is left to check, so that its first alert names them all.
            is_surveyed = not self._spares.unsurveyed and self._suspects.first is None
            opens_at = now if is_surveyed else self._spares.survey_at + SURVEY_S
            self._report.send(now, opens_at)
        findings += self._canaries.ask_to_return(now)
        if (visit := self._visits.begin_next(now)) is not None:
            findings.append(visit)
        return findings

    def _expire_untested(self, now: float) -> None:
        """End the failure of the accounts that get no visits, after `UNTESTED_S`.

        An incident from an earlier run has old failures. Its accounts get the whole time in this run.
        """
        self._first_failed_at = min(self._first_failed_at, now)
        for name, user in self._failed.users.items():
            is_visited = self._visits.gets_visits(name)
            if not is_visited and now > max(user.failed_at, self._first_failed_at) + UNTESTED_S:
                self._failed.note_success(name, now, is_tested=False)

"""Judges the accounts of one shard.

A *visit* tests an account with a second session at the address of a canary, its *host*. An account that fails
is a *suspect*. Its *cross-check* alternates its visits with those of a *control*, an account that has worked.
A *survey* visits all *spare users*: the accounts that are no canary's own. A *sign* is a failure that an
account can explain, such as a refused send.

`ShardUsers` holds back the failures of canaries that an account may explain (`sift`, `release`), and
concludes from the results of visits whether it does (`observe`).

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
from canary.judge.incident.error_texts import plain_words
from canary.judge.users.canaries import CanaryAccounts
from canary.judge.users.failed import lacks_session
from canary.judge.users.holding import OF_ACCOUNTS, Failure, HeldFailures, Sign, Signs, excused
from canary.judge.users.report import AccountsReport
from canary.judge.users.suspects import Suspect, SuspectAccounts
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
        self._stalled_at = -inf
        """When the agent's last stall ended."""
        self._first_failed_at = inf
        """When this run first had an account that has failed."""

    def observe(self, event: Deliveries | Outcome | Visited | SentAs | Stalled | Detached) -> None:
        if isinstance(event, Visited):
            self._note_visit(event)
        elif isinstance(event, Detached):
            self._canaries[event.canary].has_session = False
        elif isinstance(event, Stalled):
            self._stalled_at = event.at
        else:
            self._signs.observe(event)

    # --- the failures of the canaries -----------------------------------------------------------------------

    def sift(self, failure: Failure) -> Sequence[Failure]:
        """Return what the detector gets now for a failure: the failure itself, its excuse, or nothing."""
        if (visitor := self._signs.visitor_of(failure)) is not None:
            return self._sift_heartbeat_of(visitor, failure)
        ends = (failure.route.sender, failure.route.receiver)
        states = [self._canaries[name] for name in ends if name in self._canaries]
        if any(self._canaries.is_excused(state, failure.due_at) for state in states):
            return excused(failure)
        # Only the first sign counts, and the sender comes first. If a heartbeat has reached no receiver, the
        # sender's account is suspected, and not those of all receivers.
        for sign in self._signs.signs_in(failure):
            if sign.canary in self._canaries:
                self._note_sign(sign, failure)
                break
        for state in states:
            if state.is_holding:
                self._held.add(state.user, failure)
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

        A visit at that canary may now fail with any account. So `_conclude` takes it as no evidence.
        """
        # The route of a send or a session has the same canary at both ends.
        state = self._canaries.get(failure.route.receiver)
        is_tested_by_visits = isinstance(failure, Outcome) or failure.aspect in OF_ACCOUNTS
        if state is not None and is_tested_by_visits:
            state.blamed_at = max(state.blamed_at, failure.at)
        return failure

    def _note_sign(self, sign: Sign, failure: Failure) -> None:
        """Suspect the account of a canary that has failed. A canary that was healthy holds its failures."""
        state, at = self._canaries[sign.canary], failure.at
        was_healthy = at > state.failed_at + HEALTHY_AFTER_S
        is_recheck_due = at >= state.suspected_at + RECHECK_S
        state.failed_at = at
        if self._spares.names and (was_healthy or is_recheck_due):
            self._suspects.add(state.user, state.canary.name, failure.due_at, sign.is_of_sending)
            state.suspected_at = at
            if was_healthy:
                state.is_holding = True
        if self._canaries.do_all_members_fail(at):  # then the page must not wait for a cross-check
            self._stop_all_holding()

    def _stop_all_holding(self) -> None:
        for state in self._canaries.values():
            state.is_holding = False

    def _is_under_test(self, user: CanaryName) -> bool:
        return self._visits.is_visiting(user) or user in self._suspects

    def release(self, now: float) -> list[Failure]:
        """Return the failures that need not wait any longer, as they count now."""
        hold_s = HOLD_S + HOLD_PERIODS * self._period_s
        for state in self._canaries.values():
            if state.user not in self._suspects or now >= state.suspected_at + hold_s:
                state.is_holding = False
        holding_users = {state.user for state in self._canaries.values() if state.is_holding}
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

    # --- results --------------------------------------------------------------------------------------------

    def note_session(self, session: Attached) -> None:
        self._canaries.note_session(session)
        self._visits.start(session.at)

    def note_other_user(self, visit: Visited) -> None:
        """Count the test of an account that gets no visits, such as a user of the probes."""
        if visit.has_failed:
            self._failed.note_failure(visit, visit.at)
        else:
            self._failed.note_success(visit.user, visit.at)

    def _note_visit(self, visit: Visited) -> None:
        requested, is_control = self._visits.running, self._visits.is_control
        if requested is None or visit.user != requested.user:
            return  # `drop_lost` has given it up
        self._visits.end(visit.at)
        if visit.has_failed and visit.began_at <= self._stalled_at:
            return  # the agent's own stall may be the cause
        is_send_untested = requested.sends and visit.can_send is None
        is_conclusive = visit.is_judged and not is_send_untested
        works = is_conclusive and not visit.has_failed
        self._spares.note_visit(visit, works, is_control)
        if is_control:
            self._suspects.note_control(works)
            return
        if visit.user in self._failed.users:
            self._visits.note_retry(visit, works)
        self._conclude(visit, works)

    def _conclude(self, visit: Visited, works: bool) -> None:
        """Decide what a visit shows about its account. A visit may neither work nor fail."""
        user = visit.user
        if works:
            self._clear(user, visit.at)
        elif not visit.has_failed:  # it has proved nothing
            self._suspects.drop(user)
        elif self._failed.explains(visit):
            self._suspects.drop(user)
            if self._canaries[visit.canary].has_session:  # else the error is that of a node which is down
                self._failed.note_failure(visit, visit.began_at)
        elif self._canaries.is_blamed_lately(visit.canary, visit.began_at):
            self._suspects.note_unclear(user)  # the host fails too, so its node may be the cause
        elif suspect := self._suspects.note_failure(visit, self._fails_like_others(visit)):
            self._declare_failed(suspect, visit)

    def _fails_like_others(self, visit: Visited) -> bool:
        """Return True if a failed account has the same error, so that fewer failed visits are proof enough.

        With another error, so few visits in a row may just have met a rolling deploy.
        """
        words = plain_words(visit.error)
        return any(plain_words(user.error) == words for user in self._failed.users.values())

    def _clear(self, user: CanaryName, at: float) -> None:
        """Record that an account works. If it had failed a visit at a healthy node, count that as a fluke."""
        self._failed.note_success(user, at)
        suspect = self._suspects.drop(user)
        if suspect is None or not suspect.failures:
            return
        last = suspect.failures[-1]
        # If the host failed at that time too, its node explains the visit, and it was no fluke. Behind a load
        # balancer, the host's state shows nothing about the visitor's node, so it always counts as one.
        if self._suspects.is_balanced or not self._canaries.has_failed_lately(last.canary, last.began_at):
            self._suspects.note_fluke(at)

    def _declare_failed(self, suspect: Suspect, visit: Visited) -> None:
        if not self._failed.users:
            self._spares.begin_survey(suspect.since_at, visit.at)
        # If some of its visits got a session, the account can connect. The visits without one have then met a
        # failing node, and do not describe the account.
        with_session = [failure for failure in suspect.failures if not lacks_session(failure)]
        for failure in with_session or suspect.failures:
            user = self._failed.note_failure(failure, suspect.since_at)
            user.hosts.update(suspect.hosts)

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
            self._drop_untested(now)
            findings += self._canaries.give_spares(self._spares.best, now)
            # A new incident opens once no account is left to check, so that its first alert names them all.
            is_surveyed = not self._spares.unsurveyed and self._suspects.first is None
            opens_at = now if is_surveyed else self._spares.survey_at + SURVEY_S
            self._report.send(now, opens_at)
        findings += self._canaries.ask_to_return(now)
        if (visit := self._visits.begin_next(now)) is not None:
            findings.append(visit)
        return findings

    def _drop_untested(self, now: float) -> None:
        """End the failure of the accounts that get no visits, after `UNTESTED_S`.

        An incident from an earlier run has old failures. Its accounts get the whole time in this run.
        """
        self._first_failed_at = min(self._first_failed_at, now)
        for name, user in self._failed.users.items():
            is_visited = self._visits.gets_visits(name)
            if not is_visited and now > max(user.failed_at, self._first_failed_at) + UNTESTED_S:
                self._failed.note_success(name, now, is_tested=False)

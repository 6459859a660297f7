"""Concludes from the result of each visit whether its account works, stays a suspect, or has failed.

`suspects.py` explains the cross-check, and counts the failed visits that it needs.
"""

from math import inf

from canary.events import CanaryName, Visited
from canary.judge.incident.symptoms.naming import plain_words
from canary.judge.users.canaries import CanaryAccounts
from canary.judge.users.failed import FailedUsers, lacks_session
from canary.judge.users.suspects import Suspect, SuspectAccounts
from canary.judge.users.visits import SpareRotation, VisitSchedule


class VisitResults:
    """Updates the suspects, the failed accounts and the spare users of one shard after each visit."""

    def __init__(
        self,
        canaries: CanaryAccounts,
        spares: SpareRotation,
        suspects: SuspectAccounts,
        failed: FailedUsers,
        visits: VisitSchedule,
    ) -> None:
        self._canaries = canaries
        self._spares = spares
        self._suspects = suspects
        self._failed = failed
        self._visits = visits
        self.stalled_at = -inf
        """When the agent's last stall ended. The caller keeps it up to date."""

    def note_visit(self, visit: Visited) -> None:
        """End the running visit, and apply its result to the cross-check or to its account."""
        requested, is_control = self._visits.running, self._visits.is_control
        if requested is None or visit.user != requested.user:
            return  # `VisitSchedule.drop_lost` has given it up
        self._visits.end(visit.at)
        if visit.has_failed and visit.began_at <= self.stalled_at:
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
        elif self._failed.explains(visit):  # the account is known to fail in this way
            self._suspects.drop(user)
            if self._canaries[visit.canary].has_session:  # else the error is that of a node which is down
                self._failed.note_failure(visit, visit.began_at)
        elif self._canaries.is_blamed_lately(visit.canary, visit.began_at):
            self._suspects.note_unclear(user)  # the host fails too, so its node may be the cause
        else:
            proven = self._suspects.note_failure(visit, self._fails_like_others(visit))
            if proven:  # it has failed often enough
                self._declare_failed(proven, visit)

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

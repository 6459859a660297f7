"""Finds the users of the probes whose account fails, so that no function pages for them.

The fleet tests an account with a text message (`canary.fleet.probes.accounts`), and reports a `Visited`.
After a test, a user can be:

    failing    the test has failed
    reported   the failure has lasted while heartbeats worked. The user joins the shard's incident about users
    deaf       it gets no messages, and it is not known yet whether the other users do (`is_unconfirmed`)

A failing or deaf user starts `UserWatch.survey`, which tests the shard's spare accounts for comparison. Such
a user also *excuses* its probes: their failures do not count against the function. For that, this module
keeps `failing_users` and `deaf_users` in `TextHealth`, and `causes.py` reads them.
"""

from collections.abc import Iterable, Mapping
from math import inf
from typing import NamedTuple

from canary.events import Canary, CanaryName, Visited
from canary.functions import Trait
from canary.judge.probes.health import TextHealth
from canary.judge.users import UserWatch
from canary.probe_plan import ProbeGroup, probe_users

CONFIRM_S = 35.0
"""A user must fail for this long while heartbeats work on its node. That is longer than a node drains."""

CONFIRM_BALANCED_S = 120.0
"""The same behind a load balancer. The user has about six sessions in this time, which rarely all land on one
failing node."""

INCONCLUSIVE_MAX_S = 120.0
"""A reported user whose tests have proved nothing for this long no longer excuses its probes."""

SURVEYED_S = 60.0
"""A deaf user excuses its probes for so long after its first test. Meanwhile the spare users are tried."""

DEAF_S = 240.0
"""A user stays deaf for so long after its last unconfirmed test. After `SURVEYED_S`, it excuses its probes
only while the shard has an incident about users."""


class _Deafness(NamedTuple):
    """The times of a user's first and last unconfirmed test."""

    first_at: float
    last_at: float


class ProbeAccounts:
    """Pass each `Visited` to `observe`. It keeps `failing_users` of each shard up to date."""

    def __init__(
        self, groups: Iterable[ProbeGroup], health: Mapping[str, TextHealth], users: UserWatch
    ) -> None:
        self._health, self._users = health, users
        self._probe_users = {user.name: user for user in probe_users(groups)}
        self._failing_since: dict[CanaryName, float] = {}
        """Since when each user fails without another explanation."""
        self._reported_at: dict[CanaryName, float] = {}
        """The time of the last failure of each reported user."""
        self._deaf: dict[Canary, _Deafness] = {}
        """Only the users of shards that have spare users."""

    def observe(self, visit: Visited) -> str | None:
        """Record the test of an account. A visit of a user that makes no probes is ignored.

        Return the shard if the user could neither send nor receive, and is not reported yet. The caller then
        tests whether the canaries can connect.
        """
        user = self._probe_users.get(visit.user)
        if user is None:
            return None
        if visit.is_unconfirmed:
            self._note_deaf(user, visit.at)
            return None
        if not visit.has_failed:
            self._clear(user, visit)
            return None
        self._note_failure(user, visit)
        can_send = visit.can_send is not False  # an ability that was not tested counts as working
        can_receive = visit.can_receive is not False
        if user.name in self._reported_at or self._is_confirmed(user, visit.at):
            self._reported_at[user.name] = visit.at
            failure = Visited(
                canary=user.name,
                user=user.name,
                began_at=visit.at,
                at=visit.at,
                can_send=can_send,
                can_receive=can_receive,
                error=visit.error,
            )
            self._users.note_other_user(user.shard, failure)
            return None
        may_be_kept_out = not (can_send or can_receive)
        return user.shard if may_be_kept_out else None

    def advance(self, now: float) -> None:
        """Update `deaf_users` of each shard."""
        for user, (first_at, last_at) in list(self._deaf.items()):
            deaf_users = self._health[user.shard].deaf_users
            if now >= last_at + DEAF_S:
                del self._deaf[user]
                deaf_users.discard(user.name)
            elif now < first_at + SURVEYED_S or self._users.have_failed(user.shard):
                deaf_users.add(user.name)
            else:
                deaf_users.discard(user.name)

    def _note_failure(self, user: Canary, visit: Visited) -> None:
        """Excuse the user's probes, and record since when nothing else explains its failure."""
        health = self._health[user.shard]
        health.failing_users.add(user.name)
        self._users.survey(user.shard, visit.at)
        if _is_explained(health, user.node, visit.began_at):
            self._failing_since.pop(user.name, None)
        else:
            self._failing_since.setdefault(user.name, visit.at)

    def _is_confirmed(self, user: Canary, at: float) -> bool:
        confirm_s = CONFIRM_BALANCED_S if user.is_balanced else CONFIRM_S
        return at >= self._failing_since.get(user.name, inf) + confirm_s

    def _note_deaf(self, user: Canary, at: float) -> None:
        if self._users.has_spares(user.shard):
            first_at = self._deaf[user].first_at if user in self._deaf else at
            self._deaf[user] = _Deafness(first_at, at)
            self._users.survey(user.shard, at)

    def _clear(self, user: Canary, visit: Visited) -> None:
        """End the failure of a user after a test that has worked, or has proved nothing."""
        self._failing_since.pop(user.name, None)
        if visit.is_judged:
            self._users.note_other_user(user.shard, visit)
        elif visit.at < self._reported_at.get(user.name, -inf) + INCONCLUSIVE_MAX_S:
            return  # the test has proved nothing, so a reported user keeps failing
        self._reported_at.pop(user.name, None)
        self._health[user.shard].failing_users.discard(user.name)


def _is_explained(health: TextHealth, node: str, since_at: float) -> bool:
    """Return True if failing heartbeats or connections, or a restart, explain a failed test at this node."""
    return (
        health.have_messages_failed(node, node, since_at)
        or health.has_needed_call_failed(Trait.NEEDS_NEW_SESSION, since_at)
        or health.has_restarted(since_at, [node])
    )

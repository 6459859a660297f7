"""Passes the users of the probes that fail as accounts to the shard's incident about users, so that no function pages for them."""

from collections.abc import Iterable, Mapping
from math import inf

from canary.events import Canary, CanaryName, Visited
from canary.functions import Trait
from canary.judge.probes.health import TextHealth
from canary.judge.users import UserWatch
from canary.probe_plan import ProbeGroup, probe_users

CONFIRM_S = 35.0
"""A user must fail for this long while heartbeats work on its node. That is longer than a node drains."""

CONFIRM_BALANCED_S = 120.0
"""The same behind a load balancer. The user has about six sessions in this time, so a single failing node explains them rarely."""

INCONCLUSIVE_MAX_S = 120.0
"""A reported user whose tests have proved nothing for this long no longer excuses its probes."""

SURVEYED_S, DEAF_S = 60.0, 240.0
"""A deaf user excuses its probes for the first time, in which the spare users are tried. If accounts fail, it
does so until the second time after its last test."""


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
        """The last failure of each user that is part of the incident."""
        self._deaf: dict[Canary, tuple[float, float]] = {}
        """The first and the last unconfirmed failure of each user, in the shards with spare users."""

    def observe(self, visit: Visited) -> str | None:
        """Return the user's shard if it could do nothing, and is not reported yet. A visit of any other user is ignored."""
        user = self._probe_users.get(visit.user)
        if user is None:
            return None
        if visit.is_unconfirmed:
            self._note_deaf(user, visit.at)
            return None
        if not visit.has_failed:
            self._clear(user, visit)
            return None
        health = self._health[user.shard]
        health.failing_users.add(user.name)
        self._users.survey(user.shard, visit.at)
        if _is_explained(health, user.node, visit.began_at):
            self._failing_since.pop(user.name, None)
        else:
            self._failing_since.setdefault(user.name, visit.at)
        confirm_s = CONFIRM_BALANCED_S if user.is_balanced else CONFIRM_S
        is_confirmed = visit.at >= self._failing_since.get(user.name, inf) + confirm_s
        can_send, can_receive = visit.can_send is not False, visit.can_receive is not False
        if not is_confirmed and user.name not in self._reported_at:
            return None if can_send or can_receive else user.shard
        self._reported_at[user.name] = visit.at
        failure = Visited(user.name, user.name, visit.at, visit.at, can_send, can_receive, visit.error)
        self._users.note_other_user(user.shard, failure)
        return None

    def advance(self, now: float) -> None:
        """Update `deaf_users` of each shard."""
        for user, (first_at, last_at) in list(self._deaf.items()):
            if now >= last_at + DEAF_S:
                del self._deaf[user]
            if user in self._deaf and (now < first_at + SURVEYED_S or self._users.have_failed(user.shard)):
                self._health[user.shard].deaf_users.add(user.name)
            else:
                self._health[user.shard].deaf_users.discard(user.name)

    def _note_deaf(self, user: Canary, at: float) -> None:
        if self._users.has_spares(user.shard):
            first_at, _ = self._deaf.get(user, (at, at))
            self._deaf[user] = first_at, at
            self._users.survey(user.shard, at)

    def _clear(self, user: Canary, visit: Visited) -> None:
        self._failing_since.pop(user.name, None)
        if visit.is_judged:
            self._users.note_other_user(user.shard, visit)
        elif visit.at < self._reported_at.get(user.name, -inf) + INCONCLUSIVE_MAX_S:
            return
        self._reported_at.pop(user.name, None)
        self._health[user.shard].failing_users.discard(user.name)


def _is_explained(health: TextHealth, node: str, since_at: float) -> bool:
    return (
        health.have_messages_failed(node, node, since_at)
        or health.has_needed_call_failed(Trait.NEEDS_NEW_SESSION, since_at)
        or health.has_restarted(since_at, [node])
    )

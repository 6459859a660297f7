"""Reports the failed accounts of one shard as one failure.

The failure is

    failing      while any account fails. One that has worked for `hold_s` is dropped from it
    recovering   once all accounts work again
    resolved     `hold_s` after the last failed visit

A *visit* is a short session of an account at the address of a canary, its *host*.
"""

from collections.abc import Collection
from math import inf

from msgspec.structs import replace

from canary.events import CanaryName, FailingUsers, FailureRecord, Kind, Rate, Recovering, Rule, Scope
from canary.judge.incident.course.phases import as_failing, as_recovering, as_resolved, phase_of
from canary.judge.incident.first_record import blank_failure
from canary.judge.incident.joiner import FailureJoiner
from canary.judge.users.failed import FailedUser, FailedUsers

TOGETHER_S = 15.0
"""An account that works again stays in the alert for so long, while others still fail. After a repair the
accounts are visited one by one, and the alert would otherwise change with each."""

FAILING = "the failure follows some test clients, while others work through the same nodes"


class AccountsReport:
    """Reports the accounts in `failed` to the `joiner`, which makes incidents of failures.

    If the joiner has such a failure already, as after a restart, it is continued. Its accounts then count as
    failing until they have worked.

    Args:
        pool: the accounts that take turns. They are the 20 in "2 of 20 test accounts". Any other account,
            such as that of a canary outside the channels, is counted only while it fails.
        hosts: one canary for each node of the shard. Empty if the nodes are not known.
        hold_s: an account that has worked for so long is no longer part of the incident.
    """

    def __init__(
        self,
        shard: str,
        pool: Collection[CanaryName],
        hosts: Collection[CanaryName],
        hold_s: float,
        joiner: FailureJoiner,
    ) -> None:
        self.failed = FailedUsers()
        self._shard, self._pool, self._hosts = shard, set(pool), set(hosts)
        self._hold_s, self._wall_offset_s, self._joiner = hold_s, joiner.wall_offset_s, joiner
        self._failure: FailureRecord | None = None
        self._is_resuming = False
        """True from the continuation of a failure that has not stopped until the first `send`."""
        self._resumed_at = -inf
        """The time of that `send`. The accounts may have failed until then, so `hold_s` begins no earlier."""
        for failure in joiner.failures:
            if failure.users and shard in failure.shards:
                self._resume(failure, failure.users)
                break

    def _resume(self, failure: FailureRecord, failing: FailingUsers) -> None:
        """Continue an open failure, after a restart or a bug."""
        self._failure = failure
        self._is_resuming = failure.is_failing
        since_at = failure.onset_wall - self._wall_offset_s
        failed_at = (failure.last_failure_wall or failure.counted_wall) - self._wall_offset_s
        for name in failing.names:
            user = FailedUser(since_at, failed_at, failing.can_send, failing.can_receive, failure.reason)
            if failing.is_on_every_node:
                user.hosts = set(self._hosts)
            if not failure.is_failing:
                user.works_since = failed_at
            self.failed.users[CanaryName(name)] = user

    def send(self, now: float, opens_at: float) -> None:
        """Report the present state while `failed` has users. `opens_at` is as for `FailureJoiner.report`."""
        wall = now + self._wall_offset_s
        if self._is_resuming:
            self._is_resuming, self._resumed_at = False, now
        self._drop_recovered(now)
        before = self._failure or blank_failure(self._joiner.new_id(wall), Kind.UNDELIVERED, wall)
        after = self._described(before, wall)
        self._failure = after
        news = ""
        if (after.users, phase_of(after)) != (before.users, phase_of(before)):
            news = FAILING if after.is_failing else "no test client fails any more"
        if after.recovering and now >= self._resolves_at():
            after = as_resolved(after, wall)
            news = f"no test client has failed for {self._hold_s:.0f} s"
            self._failure = None
            self.failed.users = {}
        self._joiner.report(after, news, opens_at)

    def _drop_recovered(self, now: float) -> None:
        """While any account fails, drop those that have worked for `hold_s`. Once all work, they all stay."""
        users = self.failed.users
        if not all(user.works for user in users.values()):
            self.failed.users = {
                name: user for name, user in users.items() if now < user.works_since + self._hold_s
            }

    def _resolves_at(self) -> float:
        last_failed_at = max(user.failed_at for user in self.failed.users.values())
        return max(self._resumed_at, last_failed_at) + self._hold_s

    def _described(self, failure: FailureRecord, wall: float) -> FailureRecord:
        """Return the failure with the present state of the accounts.

        Its rates count accounts, and not tests. No mean is kept, so `deliveries` is the worst rate too.
        """
        users = self.failed.users.values()
        still_failing = [user for user in users if not user.works]
        named = self._named_users(wall, is_any_failing=bool(still_failing))
        worst = max(failure.worst, Rate(len(named.names), named.total), key=lambda rate: rate.share)
        last_wall = max(user.failed_at for user in users) + self._wall_offset_s
        first_wall = min(user.since_at for user in users) + self._wall_offset_s
        errors = [user.error for user in users if user.error]
        if still_failing:
            failure = as_failing(failure)
            current = Rate(len(still_failing), named.total)
        else:
            failure = as_recovering(failure, Recovering(last_wall, self._resolves_at() + self._wall_offset_s))
            current = Rate(0, 0)
        return replace(
            failure,
            shards=(self._shard,),
            kind=Kind.REJECTED if named.can_receive else Kind.UNDELIVERED,
            scope=_scope_of(named),
            users=named,
            onset_wall=min(failure.onset_wall, first_wall),
            reason=errors[0] if errors else "",
            counted_wall=wall,
            deliveries=worst,
            current=current,
            worst=worst,
            last_failure_wall=last_wall,
        )

    def _named_users(self, wall: float, is_any_failing: bool) -> FailingUsers:
        """Return the accounts that the alert names. Once all work again, it names them all."""
        by_name = self.failed.users
        users = by_name.values()
        names = list(by_name)
        if is_any_failing:
            recent_at = wall - self._wall_offset_s - TOGETHER_S
            names = [name for name, user in by_name.items() if not user.works or user.works_since > recent_at]
        names.sort(key=lambda name: (len(name), name))  # user-9 before user-10
        failed_hosts = {host for user in users for host in user.hosts}
        return FailingUsers(
            tuple(names),
            len(self._pool.union(names)),
            untested=tuple(name for name in names if not by_name[name].is_tested),
            can_send=all(user.can_send for user in users),
            can_receive=all(user.can_receive for user in users),
            is_on_every_node=bool(self._hosts) and self._hosts <= failed_hosts,
        )


def _scope_of(named: FailingUsers) -> Scope:
    """If 2 of 20 accounts are named, 2 of 2 fail inside the scope's one rule, and 0 of 18 outside."""
    count = len(named.names)
    condition = ("user", ",".join(named.names))
    rule = Rule(((condition,),), Rate(count, count))
    return Scope((rule,), Rate(0, named.total - count))

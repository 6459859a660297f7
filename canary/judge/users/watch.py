"""Passes facts and findings to the judge of each shard's accounts, which is a `ShardUsers`.

That judge finds the faults that follow an account and no node. It holds back a canary's failures while it
tests the account in *visits*: short second sessions at the address of a canary, the *host*. *Spare users* are
further accounts, which only make visits until a canary needs one. `__init__.py` has the details.

Each `ShardUsers` runs inside a `Guard`. After a bug, the guard discards it, `call` returns None, and
`advance` makes a new one some time later. The held failures are kept outside the guard, so none is lost.
"""

from collections.abc import Mapping, Sequence
from functools import partial

from canary.config import Config
from canary.events import (
    Attached,
    Canary,
    CanaryName,
    Detached,
    Fact,
    Finding,
    Live,
    Outcome,
    SentAs,
    Stalled,
    Trial,
    Visited,
    sender_of,
)
from canary.judge.batches import Batch, Deliveries
from canary.judge.bugs import Guard
from canary.judge.incident.joiner import FailureJoiner
from canary.judge.users.holding import HeldFailures
from canary.judge.users.report import AccountsReport
from canary.judge.users.shard import ShardUsers
from canary.judge.users.visits import hosts_among, is_balanced

PART = "users"
"""The name under which the supervisor counts the bugs in this package."""


class UserWatch:
    """The judge of the accounts of one agent.

    Pass the ledger's findings through `sift` on their way to the finder, and each fact to `observe`. At least
    once in each period, pass the result of `release` to the finder, and call `advance`. After a bug, all
    failures count against their shard. `spare_users` has those of each shard with the key `users`.
    """

    def __init__(
        self,
        config: Config,
        canaries: Sequence[Canary],
        spare_users: Mapping[str, Sequence[CanaryName]],
        joiner: FailureJoiner,
    ) -> None:
        self._config, self._canaries, self._spare_users, self._joiner = config, canaries, spare_users, joiner
        self._shards: dict[str, Guard[ShardUsers]] = {}
        self._judge_of_canary: dict[CanaryName, Guard[ShardUsers]] = {}
        self._held: dict[str, HeldFailures] = {}
        shards_with_failed_users = [failure.shards[0] for failure in joiner.failures if failure.users]
        for shard in dict.fromkeys([*spare_users, *shards_with_failed_users]):
            self._start(shard)

    def _start(self, shard: str) -> None:
        canaries = [canary for canary in self._canaries if canary.shard == shard]
        spares = self._spare_users.get(shard, ())
        pool = [*(canary.name for canary in canaries if canary.member), *spares]
        hosts = [] if is_balanced(canaries) else [host.name for host in hosts_among(canaries)]
        held = self._held[shard] = HeldFailures()

        def make() -> ShardUsers:
            report = AccountsReport(shard, pool, hosts, self._config.detection.resolve_hold_s, self._joiner)
            return ShardUsers(canaries, spares, self._config.heartbeat.of(shard), report, held)

        self._shards[shard] = Guard(PART, make, self._joiner.on_bug)
        self._judge_of_canary |= {canary.name: self._shards[shard] for canary in canaries}

    def sift(self, findings: list[Finding | Batch]) -> list[Finding | Batch]:
        """Return the findings without the failures that an account explains, or may still explain."""
        if not self._shards:
            return findings
        sifted = list[Finding | Batch]()
        for finding in findings:
            replacements = None  # None: the finding passes unchanged
            if type(finding) is Deliveries and (users := self._shards.get(finding.arrivals.heartbeat.shard)):
                users.call(ShardUsers.observe, finding)
            elif type(finding) is Outcome and (users := self._shards.get(finding.labels.shard)):
                self._held[finding.labels.shard].discard(finding)
                users.call(ShardUsers.observe, finding)
                if finding.live in (Live.OVERDUE, Live.MISSED):
                    replacements = users.call(ShardUsers.sift, finding)
            elif type(finding) is Trial and finding.failed and finding.labels.shard in self._shards:
                replacements = self._shards[finding.labels.shard].call(ShardUsers.sift, finding)
            if replacements is None:
                sifted.append(finding)
            else:
                sifted += replacements
        return sifted

    def observe(self, fact: Fact) -> None:
        match fact:
            case Attached() if users := self._judge_of_canary.get(fact.canary):
                users.note_session(fact.canary, partial(ShardUsers.note_session, session=fact))
            case Visited() | Detached() if users := self._judge_of_canary.get(fact.canary):
                users.call(ShardUsers.observe, fact)
            case SentAs() if users := self._judge_of_canary.get(sender_of(fact.heartbeat)):
                users.call(ShardUsers.observe, fact)
            case Stalled():
                for users in self._shards.values():
                    users.call(ShardUsers.observe, fact)

    def release(self, now: float) -> list[Finding | Batch]:
        """Return the failures that `sift` has held back and that need wait no longer, as they count now."""
        released = list[Finding | Batch]()
        for shard, held in self._held.items():
            failures = self._shards[shard].call(ShardUsers.release, now)
            if failures is None:  # the shard's judge has a bug, so nothing waits
                for user in list(held):
                    released += held.take(user)
            else:
                released += failures
        return released

    def advance(self, now: float) -> list[Finding]:
        """Report the accounts that have failed. Return the requests for visits and changes of accounts."""
        findings = list[Finding]()
        for users in self._shards.values():
            users.advance(now)
            findings += users.call(ShardUsers.advance, now) or ()
        return findings

    def has_spares(self, shard: str) -> bool:
        return bool(self._spare_users.get(shard))

    def have_failed(self, shard: str) -> bool:
        """Return True while a failure of this shard's accounts is open."""
        return any(failure.users and shard in failure.shards for failure in self._joiner.failures)

    def survey(self, shard: str, at: float) -> None:
        """Try all spare users of a shard now, unless that was done lately."""
        if shard in self._shards:
            self._shards[shard].call(ShardUsers.survey_unless_recent, at)

    def note_other_user(self, shard: str, visit: Visited) -> None:
        """Count the test of an account that is no canary and no spare user, such as a user of the probes."""
        if shard not in self._shards and visit.has_failed:
            self._start(shard)
        if shard in self._shards:
            self._shards[shard].call(ShardUsers.note_other_user, visit)

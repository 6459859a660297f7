"""Reads the history of a suspect shard, so that its alert has recent results.

An alert has a row for each thing that users do: connect, send, receive, read the history. Heartbeats test
send and receive all the time, but lookups stop when sends fail. So this module makes two kinds of read:

* Tests. During an alarm, each of a few canaries reads once in `RETEST_S`, one after the other. A lookup that
  it makes anyway counts as its test. No alarm waits for these reads, and the detector does not count them.
* Samples. Behind a load balancer, few reads reach a faulty node. So while some reads fail or are slow
  and others work, further reads follow. The detector counts those.

Both read an earlier heartbeat again, and the shard's budget pays for them. An *oracle* is where a read looks:
the store or the replay.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from math import inf

import trio

from canary.config import Config
from canary.events import (
    ASPECTS,
    Alarm,
    Aspect,
    AuditDue,
    CanaryName,
    EventHandlers,
    FailureHandler,
    Heartbeat,
    Measured,
    Oracle,
    Tier,
    Trial,
    Tried,
)
from canary.extra_budget import ExtraBudget
from canary.fleet.bugs import BugReporter
from canary.fleet.client import Client
from canary.fleet.lookups import read_again
from canary.fleet.sender import ReportFact
from canary.judge.share.calls import RETEST_S, RETESTED_MIN

QUICK_S = 1.0
"""The next canary's test follows at once only if a read took less than this. A slower chat may be
overloaded."""

SAMPLE_S, SAMPLE_PERIODS = 90.0, 6
"""For `SAMPLE_S` after a failed read, each node gets a sample every `SAMPLE_PERIODS` periods on average."""


@dataclass(slots=True)
class _TestedShard:
    budget: ExtraBudget
    members: Sequence[Client]
    """The canaries that are in the shard's channels, the senders first."""
    period_s: float
    alarm: Alarm | None = None
    """None while the shard is healthy."""
    read_at: dict[CanaryName, float] = field(default_factory=dict)
    """When each canary has last read, for whatever reason."""
    next_read_at: float = -inf
    """No test is made before this time."""
    oracle: Oracle | None = None
    """The oracle of the last read."""
    heartbeat: Heartbeat | None = None
    """The last heartbeat that was looked up, which the tests read again."""
    failed_at: float = -inf
    """When a read last failed or was slow behind a load balancer."""
    failed_oracle: Oracle | None = None
    """The oracle of that read, which the samples ask."""
    sample_at: float = inf
    """When the next sample is due. inf unless the failed oracle has answered its last read quickly."""

    def untested(self, from_at: float) -> list[Client]:
        """Return the testers that have not read since `from_at`.

        The testers are the first members with a session: as many as there are planned senders, and at
        least `RETESTED_MIN`.
        """
        planned_senders = sum(client.canary.sends for client in self.members if not client.canary.is_reserve)
        attached = [client for client in self.members if client.attached]
        testers = attached[: max(planned_senders, RETESTED_MIN)]
        return [client for client in testers if self.last_read_at(client) < from_at]

    def last_read_at(self, client: Client) -> float:
        return self.read_at.get(client.canary.name, -inf)

    def note_failure(self, at: float, oracle: Oracle | None) -> None:
        if self.members[0].canary.is_balanced:
            self.failed_at, self.failed_oracle = max(at, self.failed_at), oracle

    def plan_sample(self, read: Tried) -> None:
        """Set `sample_at` from the result of a read.

        A sample is planned when the oracle that has failed within the last `SAMPLE_S` answers quickly again:
        some reads then fail and others work. A failed or slow read cancels it, so a chat in trouble gets
        none.
        """
        # An `excused` read has failed because of this agent, and one with a `remedy` because of the
        # configuration. Neither shows a faulty node.
        has_failed = bool(read.error) and not (read.excused or read.remedy)
        if has_failed:
            self.note_failure(read.at, read.oracle)
        if read.oracle is not self.failed_oracle:
            return
        has_worked_quickly = not read.error and read.at < read.began_at + QUICK_S
        if has_worked_quickly and read.at < self.failed_at + SAMPLE_S:
            self.sample_at = min(self.sample_at, read.at + self._sample_gap_s(read.at))
        else:
            self.sample_at = inf

    def _sample_gap_s(self, now: float) -> float:
        """Each node has a member. With little budget, the samples are as few as for `RETESTED_MIN` nodes."""
        nodes = sum(bool(client.attached) for client in self.members) if self.budget.is_half_full(now) else 0
        return SAMPLE_PERIODS * self.period_s / max(nodes, RETESTED_MIN)


class RowTests:
    """Pass the events of the run to `handlers`. The reads run in tasks of `nursery`."""

    def __init__(
        self,
        config: Config,
        clients: Sequence[Client],
        budgets: Mapping[str, ExtraBudget],
        tell: ReportFact,
        bugs: BugReporter,
        nursery: trio.Nursery,
    ) -> None:
        self._tell = tell
        self._bugs = bugs
        self._nursery = nursery
        members = [client for client in clients if client.canary.member]
        # In a browser, each test would load a page.
        members = [client for client in members if not config.shard(client.canary.shard).driver.opens_pages]
        # The senders come first, because each is on another node.
        members.sort(key=lambda client: not client.canary.sends)
        self._shards: dict[str, _TestedShard] = {}
        for name, budget in budgets.items():
            shard_members = [client for client in members if client.canary.shard == name]
            self._shards[name] = _TestedShard(budget, shard_members, config.heartbeat.of(name).period_s)
        self._shard_of = {client.canary.name: self._shards[client.canary.shard] for client in members}
        self.handlers = EventHandlers(
            {
                Alarm: self._follow_alarm,
                Measured: self._start_due_reads,  # it comes about once a second, and serves only as a timer
                Tried: self._note_call,
                Trial: FailureHandler(self._note_failed_trial),
                AuditDue: self._note_lookup,
            }
        )

    def _follow_alarm(self, alarm: Alarm) -> None:
        self._shards[alarm.shard].alarm = None if alarm.tier is Tier.OK else alarm
        self._start_due_reads(alarm)

    def _note_lookup(self, due: AuditDue) -> None:
        self._shards[due.heartbeat.shard].heartbeat = due.heartbeat

    def _note_call(self, call: Tried) -> None:
        shard = self._shard_of.get(call.canary)
        if shard is None or call.oracle is None:
            return
        shard.read_at[call.canary] = call.at
        shard.oracle = call.oracle
        # After a quick read, the next tester may follow at once. Not so if the period is longer than
        # `RETEST_S`: such a shard usually gets few calls, and a read by each tester would multiply them.
        next_test_follows = call.at < call.began_at + QUICK_S and shard.period_s <= RETEST_S
        shard.next_read_at = call.at if next_test_follows else call.at + RETEST_S
        was_planned = shard.sample_at < inf
        shard.plan_sample(call)
        if shard.sample_at < inf and not was_planned:
            self._nursery.start_soon(self._sample_when_due, shard, shard.sample_at)

    def _note_failed_trial(self, trial: Trial) -> None:
        """Only the judge can tell that a read was slow."""
        if trial.is_slow and (shard := self._shard_of.get(trial.route.receiver)):
            shard.note_failure(trial.due_at, shard.oracle)

    def _start_due_reads(self, event: Alarm | Measured) -> None:
        for shard in self._shards.values():
            # An alarm about reads needs no tests: the auditor repeats failed reads, with pauses that spare
            # the chat.
            if shard.alarm and ASPECTS[shard.alarm.kind] is not Aspect.READ:
                # A tester's last read counts only if it is from after the failure's onset, and recent.
                self._test_history(shard, max(shard.alarm.onset_at, event.at - RETEST_S), event.at)

    def _test_history(self, shard: _TestedShard, from_at: float, now: float) -> None:
        clients = shard.untested(from_at)
        if clients and now >= shard.next_read_at:
            self._read(shard, clients[0], shard.oracle, now, is_for_alert=True)

    async def _sample_when_due(self, shard: _TestedShard, due_at: float) -> None:
        await trio.sleep_until(due_at)
        if shard.sample_at != due_at:  # a failed read has cancelled it
            return
        shard.sample_at, now = inf, trio.current_time()
        clients = shard.untested(now)  # all testers, except one that has just begun a read
        if clients:
            client = min(clients, key=shard.last_read_at)
            self._read(shard, client, shard.failed_oracle, now, is_for_alert=False)

    def _read(
        self, shard: _TestedShard, client: Client, oracle: Oracle | None, now: float, is_for_alert: bool
    ) -> None:
        if oracle and shard.heartbeat and shard.budget.spend_on_alert(now):
            shard.next_read_at = now + RETEST_S
            shard.read_at[client.canary.name] = now
            self._nursery.start_soon(
                read_again, client, oracle, shard.heartbeat, self._tell, self._bugs, is_for_alert
            )

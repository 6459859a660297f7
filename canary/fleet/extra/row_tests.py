"""Tests connect and history on a suspect shard, so that its alert has a recent result for each row.

Heartbeats test send and receive all the time. New sessions are minutes apart, and lookups stop when sends
fail. No alarm waits for these tests, and the detector does not count them.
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
    Heartbeat,
    Measured,
    Oracle,
    Tier,
    Tried,
)
from canary.fleet.auditor import read_for_alert
from canary.fleet.bugs import BugReporter
from canary.fleet.client import Client
from canary.fleet.sender import ReportFact
from canary.judge.extra_budget import Budget
from canary.judge.results.meter import CALLS_S

RECENT_S = CALLS_S[0] - 5.0
"""A row is tested again shortly before its last result leaves it."""

FIRST_SESSIONS = 3
"""So many canaries open a session when a suspicion begins. Later one does, or each that has failed."""


@dataclass(slots=True)
class _Shard:
    budget: Budget
    members: Sequence[Client]
    alarm: Alarm | None = None
    connected_at: float = -inf
    """When a canary last tried to open a further session."""
    refused_at: dict[CanaryName, float] = field(default_factory=dict)
    """The canaries whose last test of a new session has failed, and when."""
    read_at: float = -inf
    oracle: Oracle | None = None
    """That of the last regular read. None if it has failed, because the auditor then repeats it."""
    heartbeat: Heartbeat | None = None
    """The last one that was looked up."""
    failed_read: Tried | None = None
    """The first read that has failed during this alarm."""
    readers: set[CanaryName] = field(default_factory=set)
    """The canaries that have read since `failed_read`."""


class RowTests:
    """Pass the events of the run to `handlers`. The reads run in tasks of `nursery`."""

    def __init__(
        self,
        config: Config,
        clients: Sequence[Client],
        budgets: Mapping[str, Budget],
        tell: ReportFact,
        bugs: BugReporter,
        nursery: trio.Nursery,
    ) -> None:
        self._tell, self._bugs, self._nursery = tell, bugs, nursery
        # In a browser, each test would load a page. The senders come first, because each is on another node.
        clients = [one for one in clients if not config.shard(one.canary.shard).driver.opens_pages]
        members = sorted((one for one in clients if one.canary.member), key=lambda one: not one.canary.sends)
        self._shards = {
            name: _Shard(budget, [one for one in members if one.canary.shard == name])
            for name, budget in budgets.items()
        }
        self._shard_of = {one.canary.name: self._shards[one.canary.shard] for one in members}
        self.handlers = EventHandlers(
            {
                Alarm: self._follow_alarm,
                Measured: self._test_rows,
                Tried: self._note_call,
                AuditDue: self._note_lookup,
            }
        )

    def _follow_alarm(self, alarm: Alarm) -> None:
        shard = self._shards[alarm.shard]
        shard.alarm = alarm
        if alarm.tier is Tier.OK:
            shard.alarm = shard.failed_read = None
        self._test_rows(alarm)

    def _note_lookup(self, due: AuditDue) -> None:
        self._shards[due.heartbeat.shard].heartbeat = due.heartbeat

    def _note_call(self, call: Tried) -> None:
        if (shard := self._shard_of.get(call.canary)) is None:
            return
        if call.aspect is Aspect.CONNECT:
            shard.connected_at = call.at
            shard.refused_at.pop(call.canary, None)
            if call.error and call.is_for_alert:
                shard.refused_at[call.canary] = call.at
        else:
            _note_read(shard, call)

    def _test_rows(self, event: Alarm | Measured) -> None:
        for shard in self._shards.values():
            if alarm := shard.alarm:
                _test_connect(shard, alarm, event.at)
                self._test_history(shard, alarm, event.at)

    def _test_history(self, shard: _Shard, alarm: Alarm, now: float) -> None:
        attached = [one for one in shard.members if one.attached]
        if attached and shard.read_at < max(alarm.onset_at, now - RECENT_S):
            self._read(shard, attached[0], shard.oracle, now)
        # On nodes with their own addresses, the row has the latest read of each canary, however old.
        # If reads have raised the alarm, the regular lookups go on, and reach each node.
        if shard.failed_read and ASPECTS[alarm.kind] is not Aspect.READ:
            for client in attached:
                if not client.canary.is_balanced and client.canary.name not in shard.readers:
                    self._read(shard, client, shard.failed_read.oracle, now)

    def _read(self, shard: _Shard, asker: Client, oracle: Oracle | None, now: float) -> None:
        if oracle and shard.heartbeat and shard.budget.spend_on_alert(now):
            shard.read_at = now
            shard.readers.add(asker.canary.name)
            self._nursery.start_soon(read_for_alert, asker, oracle, shard.heartbeat, self._tell, self._bugs)


def _note_read(shard: _Shard, read: Tried) -> None:
    if not read.is_for_alert:
        shard.read_at, shard.oracle = read.at, None if read.error else read.oracle
    has_failed = bool(read.error) and not (read.excused or read.remedy)
    if has_failed and shard.alarm and not shard.failed_read:
        shard.failed_read, shard.readers = read, set()
    shard.readers.add(read.canary)


def _test_connect(shard: _Shard, alarm: Alarm, now: float) -> None:
    if ASPECTS[alarm.kind] in (Aspect.SESSION, Aspect.CONNECT):
        return  # the canaries that fail keep trying
    attached = [one for one in shard.members if one.attached]
    due = [one for one in attached if shard.refused_at.get(one.canary.name, inf) < now - RECENT_S]
    if shard.connected_at < alarm.onset_at:
        due = attached[:FIRST_SESSIONS]
    elif shard.connected_at < now - RECENT_S:
        due = due or attached[:1]
    for client in due:
        if client.connect_for_alert(shard.budget.spend_on_alert):
            shard.connected_at = now

"""Finds out which heartbeats other agents have sent, so that the ledger can *expect* them at this agent.

A heartbeat of another agent becomes known in one of three ways. Each begins with a `Discovered` fact:

    live        it arrives at one receiver. So the shard has accepted it, and all receivers must get it
    reported    a later heartbeat contains a *report* of the shard's answers to the last few sends
    searched    while the next heartbeat of a sender is overdue, the store is searched for new ones

Only accepted heartbeats are expected. The sending agent judges those that were refused or never sent.

For example, heartbeat 7 of a sender arrives, and reports that 6 was accepted and 5 was refused. The ledger
then gets `SentElsewhere` and `Acked` for 7 and 6, and judges them like its own. If 5 had got no answer, it
would be *unclear*, and the store would be searched for it.

The id of a heartbeat is `EPOCH.SENDER.SEQ`, where the *epoch* names one run of the sending agent. The
*offset* of a run is the difference between its clock and that of this agent.

Read `RemoteSenders._discover` first. `remote_clock.py` decides when a heartbeat was due, `remote_nodes.py`
which node accepted it, and `remote_searches.py` when to search.
"""

from collections.abc import Container, Iterable, Mapping
from math import inf
from typing import NamedTuple

from canary.bounded import put_bounded
from canary.config import Heartbeats
from canary.events import (
    Acked,
    Attached,
    Canary,
    CanaryName,
    Discovered,
    Fact,
    Heartbeat,
    HeartbeatId,
    Received,
    Resumed,
    SearchDue,
    SendAnswer,
    SenderReport,
    Sent,
    SentElsewhere,
    Skipped,
    Unanswered,
)
from canary.judge.ledger.remote_clock import CLOCK_DOUBT_S, RemoteClock
from canary.judge.ledger.remote_nodes import NODE_WITHIN_S, AcceptingNodes, AssumedNode
from canary.judge.ledger.remote_searches import (
    SEARCH_AFTER_S,
    FollowedSender,
    FollowedShard,
    epoch_of,
    seq_of,
)

KNOWN_MAX = 8192
"""Heartbeats that are remembered, so that none is expected twice: more than the ledger remembers."""

HELD_MAX = 1024
"""The most heartbeats in `_early_arrivals`, and in `_maybe_old`. These may still be expected later."""

GAP_MAX = 12
"""The most heartbeats between two known ones that are searched for."""

CLOCKS_MAX = 16
"""Runs of other agents that have ended and whose clock is remembered."""


class RemoteAcceptance(NamedTuple):
    """The shard accepted another agent's heartbeat at the time `at` or earlier."""

    heartbeat: HeartbeatId
    at: float


RemoteFinding = SentElsewhere | Acked | Unanswered | Received | RemoteAcceptance | SearchDue | Skipped
"""The events that `RemoteSenders` returns. The ledger must process them in the same order."""


class RemoteSenders:
    """Follows the `senders` of other agents, on behalf of the `receivers` of this one.

    Pass every fact to `observe` before the ledger gets it, and call `advance` at the time that
    `next_deadline` returns. `channels` are the channels of each shard. `copying` are the shards on which a
    heartbeat is one message for each receiver, so that it may arrive although the send of a copy has failed.
    """

    def __init__(
        self,
        senders: Iterable[Canary],
        receivers: Iterable[Canary],
        channels: Mapping[str, tuple[str, ...]],
        heartbeats: Heartbeats,
        copying: Container[str] = (),
    ) -> None:
        self._copying = copying
        self._shards: dict[str, FollowedShard] = {}
        self._senders: dict[CanaryName, FollowedSender] = {}
        for canary in senders:
            timing = heartbeats.of(canary.shard)
            sender = FollowedSender(canary, channels[canary.shard], timing.period_s)
            self._senders[canary.name] = sender
            shard = self._shards.setdefault(
                canary.shard, FollowedShard(canary.shard, timing.deadline_s + timing.audit_window_s)
            )
            shard.senders.append(sender)
        self._shard_of = {canary.name: canary.shard for canary in receivers if canary.shard in self._shards}
        """The shard of each receiver, if that shard has remote senders."""
        self._clocks: dict[str, RemoteClock] = {}
        """By epoch."""
        self._known: dict[HeartbeatId, None] = {}
        """The heartbeats that must not be expected again, oldest first."""
        self._maybe_old: dict[HeartbeatId, None] = {}
        """Those of `_known` that were not expected, because they may be older than this agent's sessions."""
        self._early_arrivals: dict[HeartbeatId, list[Received]] = {}
        """The arrivals of heartbeats that are not known yet."""
        self._nodes = AcceptingNodes(len(self._shard_of))
        self._wake_at = inf
        self._is_closed = False
        self.is_needed = bool(self._shards)
        """Whether any sender runs in another agent."""

    def close(self) -> None:
        """Stop expecting heartbeats of other agents, because this agent is about to end."""
        self._is_closed = True
        self._wake_at = self._next_wake_at()

    def observe(self, fact: Fact) -> list[RemoteFinding]:
        """Process one fact, and return the events that follow, such as `SentElsewhere`.

        Pass these to the `Ledger` before `fact`, because it ignores facts about unknown heartbeats.
        """
        match fact:
            case Received():
                if fact.receiver in self._shard_of and fact.heartbeat not in self._known:
                    self._hold_early_arrival(fact)
            case Sent() if fact.heartbeat.shard in self._shards:
                self._remember(fact.heartbeat.id)  # the ledger knows it, so its arrivals need not be held
            case Discovered() if not self._is_closed:
                return self._discover(fact)
            case Attached() if fact.canary in self._shard_of:
                self._nodes.note_build(fact)
                self._begin_expecting(self._shards[self._shard_of[fact.canary]], fact.at)
            case Resumed():  # an earlier run of this agent has sent it, so the ledger knows it too
                self._remember(fact.heartbeat.id)
        return []

    def advance(self, now: float) -> list[RemoteFinding]:
        """Return the events that are due at `now`.

        `SearchDue` asks the caller to search the store for heartbeats of other agents. `Skipped` reports an
        agent that probably does not run. `Acked` names the assumed node, if no report has named the node in
        time.
        """
        if now < self._wake_at:
            return []
        findings: list[RemoteFinding] = [*self._nodes.expire(now)]
        if not self._is_closed:
            for shard in self._shards.values():
                findings += shard.give_up(now)
                if shard.search_at() <= now:
                    findings.append(shard.begin_search(now))
        self._wake_at = self._next_wake_at()
        return findings

    def next_deadline(self) -> float | None:
        return self._wake_at if self._wake_at < inf else None

    def idle_shards(self, now: float) -> list[str]:
        """Return the shards on which the next heartbeat of every remote sender is overdue.

        Unless this agent sends too, nothing can be measured there. That is no failure of the shard.
        """
        return [
            name
            for name, shard in self._shards.items()
            if all(now >= sender.next_due_at + SEARCH_AFTER_S for sender in shard.senders)
        ]

    def _next_wake_at(self) -> float:
        times = [assumed.until_at for assumed in self._nodes.assumed.values()]
        if not self._is_closed:
            times += [shard.search_at() for shard in self._shards.values()]
        return min(times, default=inf)

    def _wake_by(self, at: float) -> None:
        self._wake_at = min(self._wake_at, at)

    # --- what is known --------------------------------------------------------------------------------------

    def _begin_expecting(self, shard: FollowedShard, at: float) -> None:
        """Expect heartbeats on a shard from its first session on."""
        has_begun = shard.since_at < inf
        if has_begun:
            return
        shard.since_at = at
        for sender in shard.senders:
            sender.next_due_at = min(sender.next_due_at, at + sender.period_s)
        self._wake_by(shard.search_at())

    def _hold_early_arrival(self, fact: Received) -> None:
        """Keep the arrival of an unknown heartbeat until `_expect` passes it on.

        Its `Discovered` may still come. A corrupted copy causes no `Discovered`, but the heartbeat may become
        known through an intact copy, a search or a report.
        """
        arrivals = self._early_arrivals.get(fact.heartbeat, [])
        arrivals.append(fact)
        put_bounded(self._early_arrivals, fact.heartbeat, arrivals, HELD_MAX)

    def _remember(self, heartbeat: HeartbeatId) -> None:
        put_bounded(self._known, heartbeat, None, KNOWN_MAX)

    # --- a heartbeat has arrived or was found ---------------------------------------------------------------

    def _discover(self, found: Discovered) -> list[RemoteFinding]:
        """Expect a heartbeat that has arrived or was found, and the earlier ones that it reports."""
        if found.arrived and found.heartbeat in self._maybe_old:
            # It is not old after all: a search has only found it before it arrived.
            del self._maybe_old[found.heartbeat]
            self._known.pop(found.heartbeat, None)
        epoch, sender_name, _ = found.heartbeat.split(".")
        sender = self._senders.get(CanaryName(sender_name))
        if sender is None or sender.canary.shard != found.shard:
            return []  # the present plan does not have the sender
        if found.heartbeat in self._known:
            return []

        clock = self._clock(epoch)
        due_at, latest_due_at, error_s = clock.convert(found)
        is_offset_unknown = error_s is None and not clock.has_arrival  # `due_at` may then be far too late
        if is_offset_unknown:
            sender.note_search(epoch, found.at)
            if self._may_be_old(sender, found):
                self._remember(found.heartbeat)
                put_bounded(self._maybe_old, found.heartbeat, None, HELD_MAX)
                return []

        report = found.report or SenderReport()
        heartbeat = sender.heartbeat(found.heartbeat, found.seq, due_at, found.due_wall)
        sent = SentElsewhere(heartbeat, at=found.at, sent_at=latest_due_at + report.lag_s, error_s=error_s)
        acked = self._nodes.acked(sender.canary, found.heartbeat, found.at, report.node, report.build)
        has_single_node = bool(sender.canary.node)
        findings = self._expect(sender, sent, acked, is_node_certain=has_single_node)
        findings += self._apply_report(sender, sent, report, doubt_s=latest_due_at - due_at)
        if due_at > sender.newest_due_at:
            self._set_newest(sender, heartbeat, len(report.earlier), found.period_s)
        return findings

    def _expect(
        self, sender: FollowedSender, sent: SentElsewhere, acked: Acked, is_node_certain: bool
    ) -> list[RemoteFinding]:
        """Return the findings that make the ledger expect a new heartbeat, and its arrivals so far.

        If the node is not certain, `acked` is held back for at most `NODE_WITHIN_S` after the send.
        """
        heartbeat_id = sent.heartbeat.id
        sender.unclear.pop(heartbeat_id, None)
        self._remember(heartbeat_id)
        arrivals = self._early_arrivals.pop(heartbeat_id, ())
        if sent.heartbeat.due_at < self._shards[sender.canary.shard].since_at:
            return []  # no receiver of this agent had a session yet
        if is_node_certain:
            return [sent, acked, *arrivals]
        until_at = sent.sent_at + NODE_WITHIN_S
        self._nodes.assumed[heartbeat_id] = AssumedNode(until_at, acked.node, acked.build)
        self._wake_by(until_at)
        return [sent, *arrivals]

    def _clock(self, epoch: str) -> RemoteClock:
        """Return the clock of one run of another agent, and mark it as the most recently used."""
        # At most one run for each sender is active, so the limit leaves room for `CLOCKS_MAX` ended runs.
        clock = self._clocks.pop(epoch, None) or RemoteClock()
        put_bounded(self._clocks, epoch, clock, CLOCKS_MAX + len(self._senders))
        return clock

    def _may_be_old(self, sender: FollowedSender, found: Discovered) -> bool:
        """Return True if a heartbeat from the store may have been sent before this agent started.

        It must then not be expected, because it would count as missing at every receiver. This is asked only
        while the offset of its run is unknown, so that its due time does not show its age.
        """
        is_first_search = found.at == sender.first_found_at
        if not is_first_search:
            return False  # the first search that found heartbeats of this run has found the old ones
        shard = self._shards[sender.canary.shard]
        has_just_started = found.at < shard.since_at + shard.patience_s
        if has_just_started:
            return True
        # A later search may still reach back to an earlier run of the sender. Two runs on one machine usually
        # have about the same offset, so date the heartbeat with the offset of the last known run.
        last_clock = self._clocks.get(epoch_of(sender.newest))
        if last_clock is None or not last_clock.has_arrival:
            return False
        due_at = found.due_at + last_clock.fastest_s
        is_in_future = due_at > found.at + CLOCK_DOUBT_S  # then the offsets differ, and the age stays unknown
        return due_at < shard.since_at or is_in_future

    # --- the heartbeats before it ---------------------------------------------------------------------------

    def _apply_report(
        self, sender: FollowedSender, later: SentElsewhere, report: SenderReport, doubt_s: float
    ) -> list[RemoteFinding]:
        """Apply what the heartbeat `later` reports about the ones before it.

        Because of the error of the clocks, each may have been due up to `doubt_s` later than estimated.
        """
        findings: list[RemoteFinding] = []
        epoch = epoch_of(later.heartbeat.id)
        for steps_back, earlier in enumerate(report.earlier, start=1):
            seq = later.heartbeat.seq - steps_back
            heartbeat_id = HeartbeatId(f"{epoch}.{sender.canary.name}.{seq}")
            due_at = later.heartbeat.due_at - earlier.ago_s
            latest_due_at = due_at + doubt_s
            match earlier.answer:
                case SendAnswer.ACCEPTED:
                    due_wall = later.heartbeat.due_wall - earlier.ago_s
                    heartbeat = sender.heartbeat(heartbeat_id, seq, due_at, due_wall)
                    sent = SentElsewhere(heartbeat, later.at, latest_due_at + earlier.lag_s, later.error_s)
                    findings += self._confirm(sender, sent, earlier.node, earlier.build)
                    findings.append(RemoteAcceptance(heartbeat_id, latest_due_at + earlier.answered_s))
                case SendAnswer.WAITING | SendAnswer.UNANSWERED:
                    self._mark_unclear(sender, heartbeat_id, due_at)
                case SendAnswer.REFUSED | SendAnswer.SKIPPED:
                    sender.unclear.pop(heartbeat_id, None)
            has_failed = earlier.answer in (SendAnswer.UNANSWERED, SendAnswer.REFUSED)
            if has_failed and sender.canary.shard in self._copying:
                self._nodes.assumed.pop(heartbeat_id, None)
                findings.append(Unanswered(heartbeat_id, later.at, "the sending agent got no confirmation"))
        return findings

    def _confirm(
        self, sender: FollowedSender, sent: SentElsewhere, node: str, build: str
    ) -> list[RemoteFinding]:
        """Apply the report that `node` has accepted a heartbeat, which may be known already."""
        heartbeat_id = sent.heartbeat.id
        if heartbeat_id not in self._known:
            acked = self._nodes.acked(sender.canary, heartbeat_id, sent.at, node, build)
            return self._expect(sender, sent, acked, is_node_certain=True)
        sender.unclear.pop(heartbeat_id, None)
        if heartbeat_id not in self._nodes.assumed:
            return []
        del self._nodes.assumed[heartbeat_id]
        return [self._nodes.acked(sender.canary, heartbeat_id, sent.at, node, build)]

    def _set_newest(
        self, sender: FollowedSender, heartbeat: Heartbeat, reported_count: int, period_s: float
    ) -> None:
        """Make `heartbeat` the sender's newest. Those in the gap that it does not report become unclear.

        A heartbeat reports only about the last few, or about none.
        For example, if the newest was 10, and 16 reports 15 and 14, then 11 to 13 become unclear.
        """
        epoch = epoch_of(heartbeat.id)
        is_same_run = sender.newest.startswith(f"{epoch}.")
        gap_start = seq_of(sender.newest) + 1 if is_same_run else 0
        for seq in range(max(gap_start, heartbeat.seq - GAP_MAX), heartbeat.seq - reported_count):
            due_at = heartbeat.due_at - (heartbeat.seq - seq) * period_s
            self._mark_unclear(sender, HeartbeatId(f"{epoch}.{sender.canary.name}.{seq}"), due_at)
        sender.newest, sender.newest_due_at = heartbeat.id, heartbeat.due_at
        sender.period_s = period_s
        sender.next_due_at = heartbeat.due_at + period_s
        sender.is_away = False

    def _mark_unclear(self, sender: FollowedSender, heartbeat_id: HeartbeatId, due_at: float) -> None:
        if heartbeat_id not in self._known and due_at >= self._shards[sender.canary.shard].since_at:
            sender.unclear[heartbeat_id] = due_at
            self._wake_by(due_at + SEARCH_AFTER_S)

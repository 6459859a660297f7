"""Follows the senders of other agents, so that the ledger can judge their routes to this agent's receivers.

The *ledger* decides what became of each heartbeat that it *expects*.

An agent observes its own senders. Of the others it knows only what reaches it, in three ways:

    live        a heartbeat arrives at one receiver: the shard has accepted it, so all of them must get it
    reported    a later heartbeat says what became of those before it
    searched    while the next heartbeat of a sender is overdue, the message store is searched for new ones

Only a heartbeat that the shard has accepted is expected, whichever way this became known. One that was never
sent, or that the shard refused, is no evidence against the shard: the agent that should have sent it judges
that.

This module decides what to expect. `remote_searches.py` decides when to search, and `remote_clock.py` when a
heartbeat was due. None of them reads a clock or does I/O. The id of a heartbeat is `EPOCH.SENDER.SEQ`, where
the *epoch* names one run of the sending agent. The *offset* of a run is the difference between its clock and
that of this agent.

Each of the three ways begins with a `Discovered` fact; read `RemoteSenders._discover` first. For example,
heartbeat 7 of a sender arrives, and reports that 6 was accepted and 5 was refused. The ledger then gets
`SentElsewhere` and `Acked` for 7 and 6, and judges them like its own. If 5 had got no answer, it would be
*unclear*, and the store would be searched for it.
"""

from collections.abc import Iterable, Iterator, Mapping
from math import inf
from typing import NamedTuple

from canary.bounded import put_bounded
from canary.config import Heartbeats
from canary.events import (
    UNKNOWN,
    Acked,
    Attached,
    Canary,
    CanaryName,
    Discovered,
    EarlierSend,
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
)
from canary.judge.ledger.remote_clock import CLOCK_DOUBT_S, RemoteClock
from canary.judge.ledger.remote_searches import (
    SEARCH_AFTER_S,
    FollowedSender,
    FollowedShard,
    epoch_of,
    seq_of,
)

NODE_WITHIN_S = 2.0
"""How long to wait for the report that names the node which accepted a heartbeat, if the sender's address has
several nodes."""

KNOWN_MAX = 8192
"""Heartbeats that are remembered, so that none is expected twice: more than the ledger remembers."""

HELD_MAX = 1024
"""The most heartbeats in `_early_arrivals`, and in `_maybe_old`. These may still be expected later."""

GAP_MAX = 12
"""The most heartbeats between two known ones that are searched for."""

CLOCKS_MAX = 16
"""Runs of other agents that have ended and whose clock is remembered."""

NODES_PER_RECEIVER = 16
"""Nodes whose build is remembered, for each receiver. Each deploy may bring new names."""


class RemoteAcceptance(NamedTuple):
    """The shard accepted another agent's heartbeat at the time `at` or earlier."""

    heartbeat: HeartbeatId
    at: float


RemoteFinding = SentElsewhere | Acked | Received | RemoteAcceptance | SearchDue | Skipped
"""The events that `RemoteSenders` returns. The ledger must process them in the same order."""


class _AssumedNode(NamedTuple):
    """The node that probably accepted a heartbeat. A later one may report the real node by `until_at`."""

    until_at: float
    node: str
    build: str


class RemoteSenders:
    """Finds out which heartbeats other agents have sent to the canaries of this agent.

    Pass every fact to `observe` before the ledger gets it, and call `advance` at the time that
    `next_deadline` returns. `channels` are the channels of each shard.
    """

    def __init__(
        self,
        senders: Iterable[Canary],
        receivers: Iterable[Canary],
        channels: Mapping[str, tuple[str, ...]],
        heartbeats: Heartbeats,
    ) -> None:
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
        """The receivers of this agent on shards that have remote senders."""
        self._clocks: dict[str, RemoteClock] = {}
        """By epoch."""
        self._known: dict[HeartbeatId, None] = {}
        """The heartbeats that must not be expected again, oldest first."""
        self._maybe_old: dict[HeartbeatId, None] = {}
        """Those of `_known` that were never expected, because `_may_be_old`. If one of them arrives live, it
        was not old. It then leaves both sets, and is discovered again."""
        self._early_arrivals: dict[HeartbeatId, list[Received]] = {}
        """The arrivals of heartbeats that are not known yet."""
        self._assumed_nodes: dict[HeartbeatId, _AssumedNode] = {}
        """The expected heartbeats whose accepting node was not reported yet."""
        self._builds: dict[str, str] = {}
        """The build of each node, by the sessions of this agent. The node with the oldest session is
        first."""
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
                    self._hold(fact)
            case Sent() if fact.heartbeat.shard in self._shards:
                self._remember(fact.heartbeat.id)  # the ledger knows it, so its arrivals need not be held
            case Discovered() if not self._is_closed:
                return list(self._discover(fact))
            case Attached() if fact.canary in self._shard_of:
                self._note_build(fact)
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
        findings: list[RemoteFinding] = []
        for heartbeat_id, assumed in list(self._assumed_nodes.items()):
            if assumed.until_at <= now:
                del self._assumed_nodes[heartbeat_id]
                findings.append(Acked(heartbeat_id, now, assumed.node, assumed.build))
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
        times = [assumed.until_at for assumed in self._assumed_nodes.values()]
        if not self._is_closed:
            times += [shard.search_at() for shard in self._shards.values()]
        return min(times, default=inf)

    def _wake(self, at: float) -> None:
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
        self._wake(shard.search_at())

    def _note_build(self, session: Attached) -> None:
        self._builds.pop(session.node, None)
        put_bounded(self._builds, session.node, session.build, NODES_PER_RECEIVER * len(self._shard_of))

    def _hold(self, fact: Received) -> None:
        """Keep the arrival of an unknown heartbeat until `_expect` passes it on.

        Its `Discovered` may still come. A copy whose text was altered on its way causes none. The heartbeat
        may then become known through an intact copy, a search, or the report in a later one.
        """
        arrivals = self._early_arrivals.get(fact.heartbeat, [])
        arrivals.append(fact)
        put_bounded(self._early_arrivals, fact.heartbeat, arrivals, HELD_MAX)

    def _remember(self, heartbeat: HeartbeatId) -> None:
        put_bounded(self._known, heartbeat, None, KNOWN_MAX)

    def _discover(self, found: Discovered) -> Iterator[RemoteFinding]:
        """Expect a heartbeat that has arrived or was found, and the earlier ones that it reports."""
        epoch, sender_name, _ = found.heartbeat.split(".")
        sender = self._senders.get(CanaryName(sender_name))
        if found.arrived and found.heartbeat in self._maybe_old:  # it is new, and the search was faster
            del self._maybe_old[found.heartbeat]
            self._known.pop(found.heartbeat, None)
        if sender is None or sender.canary.shard != found.shard:
            return  # today's plan does not have the sender
        if found.heartbeat in self._known:
            return
        clock = self._clock(epoch)
        # The estimated due time, the latest possible one, and the error of the estimate (None: unknown).
        due_at, latest_at, error_s = clock.convert(found)
        is_clock_unknown = error_s is None and not clock.has_arrival  # `due_at` may then be far too late
        if is_clock_unknown:
            sender.note_search(epoch, found.at)
            if self._may_be_old(sender, found):
                self._remember(found.heartbeat)
                put_bounded(self._maybe_old, found.heartbeat, None, HELD_MAX)
                return
        report = found.report or SenderReport()  # older versions send none
        heartbeat = sender.heartbeat(found.heartbeat, found.seq, due_at, found.due_wall)
        # It became known at `found.at`. It was sent `lag_s` after it was due, so `sent_at` is the latest time
        # at which that can have been.
        sent = SentElsewhere(heartbeat, found.at, latest_at + report.lag_s, error_s)
        # If the sender's address has a single node, that node has accepted the heartbeat. Otherwise only the
        # report in a later heartbeat names it for certain.
        yield from self._expect(sender, sent, report.node, report.build, is_certain=bool(sender.canary.node))
        doubt_s = latest_at - due_at
        for steps_back, earlier in enumerate(report.earlier, start=1):
            yield from self._add_earlier(sender, sent, doubt_s, found.seq - steps_back, earlier)
        if due_at > sender.newest_due_at:
            self._mark_gap_unclear(sender, heartbeat, len(report.earlier), found.period_s)
            sender.newest, sender.newest_due_at = found.heartbeat, due_at
            sender.period_s = found.period_s
            sender.next_due_at = due_at + found.period_s
            sender.is_away = False

    def _may_be_old(self, sender: FollowedSender, found: Discovered) -> bool:
        """Return True if a heartbeat from the store may have been sent before this agent started.

        It must then not be expected, because it would count as missing at every receiver. The offset of its
        run is not known, so its due time does not show its age. Only the first search that finds heartbeats
        of a run can find old ones. A heartbeat that only a later search finds counts as new.
        """
        is_first_search = found.at == sender.first_found_at
        if not is_first_search:
            return False
        shard = self._shards[sender.canary.shard]
        has_just_started = found.at < shard.since_at + shard.patience_s
        if has_just_started:
            return True
        # Later on, a search may still reach back to an earlier run of the sender. Two runs on one machine
        # usually have about the same offset, so that of the last known run dates the heartbeat. If the result
        # is in the future, the offsets differ, and the age stays unknown.
        last_clock = self._clocks.get(epoch_of(sender.newest))
        if last_clock is None or not last_clock.has_arrival:
            return False
        due_at = found.due_at + last_clock.fastest_s
        return due_at < shard.since_at or due_at > found.at + CLOCK_DOUBT_S

    def _clock(self, epoch: str) -> RemoteClock:
        """Return the clock of one run of another agent, and mark it as the most recently used."""
        # At the limit, the clock that was used longest ago is dropped. Each run that sends has a sender of
        # its own, so there is room for all of those, and for `CLOCKS_MAX` that have ended.
        clock = self._clocks.pop(epoch, None) or RemoteClock()
        put_bounded(self._clocks, epoch, clock, CLOCKS_MAX + len(self._senders))
        return clock

    def _expect(
        self, sender: FollowedSender, sent: SentElsewhere, node: str, build: str, is_certain: bool
    ) -> Iterator[RemoteFinding]:
        """Yield the findings that make the ledger expect a heartbeat, unless it does already.

        With `is_certain`, `node` has accepted the heartbeat, and `Acked` follows at once. Otherwise its
        sender only assumes so. `Acked` then waits for a second call with the certain node, at most until
        `NODE_WITHIN_S` after the send.
        """
        heartbeat_id, at = sent.heartbeat.id, sent.at
        sender.unclear.pop(heartbeat_id, None)
        node = node or sender.canary.node or UNKNOWN
        build = build or self._builds.get(node, UNKNOWN)
        if heartbeat_id in self._known:
            if is_certain and heartbeat_id in self._assumed_nodes:
                del self._assumed_nodes[heartbeat_id]
                yield Acked(heartbeat_id, at, node, build)
            return
        self._remember(heartbeat_id)
        held = self._early_arrivals.pop(heartbeat_id, ())
        if sent.heartbeat.due_at < self._shards[sender.canary.shard].since_at:
            return  # no receiver of this agent had a session yet
        yield sent
        if is_certain:
            yield Acked(heartbeat_id, at, node, build)
        else:
            self._assumed_nodes[heartbeat_id] = _AssumedNode(sent.sent_at + NODE_WITHIN_S, node, build)
            self._wake(sent.sent_at + NODE_WITHIN_S)
        yield from held

    def _add_earlier(
        self, sender: FollowedSender, later: SentElsewhere, doubt_s: float, seq: int, earlier: EarlierSend
    ) -> Iterator[RemoteFinding]:
        """Apply what the heartbeat `later` reports about the earlier one with the number `seq`.

        Because of the error of the clocks, each may have been due up to `doubt_s` later than assumed. The
        earlier one was due `ago_s` before `later`. From that due time, it was sent after `lag_s`, and
        answered after `answered_s`.
        """
        heartbeat_id = HeartbeatId(f"{epoch_of(later.heartbeat.id)}.{sender.canary.name}.{seq}")
        due_at = later.heartbeat.due_at - earlier.ago_s
        due_wall = later.heartbeat.due_wall - earlier.ago_s
        latest_at = due_at + doubt_s
        match earlier.answer:
            case SendAnswer.ACCEPTED:
                heartbeat = sender.heartbeat(heartbeat_id, seq, due_at, due_wall)
                sent = SentElsewhere(heartbeat, later.at, latest_at + earlier.lag_s, later.error_s)
                yield from self._expect(sender, sent, earlier.node, earlier.build, is_certain=True)
                yield RemoteAcceptance(heartbeat_id, latest_at + earlier.answered_s)
            case SendAnswer.WAITING | SendAnswer.UNANSWERED:
                self._mark_unclear(sender, heartbeat_id, due_at)
            case SendAnswer.REFUSED | SendAnswer.SKIPPED:
                sender.unclear.pop(heartbeat_id, None)

    def _mark_gap_unclear(
        self, sender: FollowedSender, heartbeat: Heartbeat, reported_count: int, period_s: float
    ) -> None:
        """Mark the heartbeats after the sender's `newest` as unclear, up to those that `heartbeat` reports.

        Older versions of canary report nothing about earlier heartbeats, and others only about the last few.
        For example, if `newest` is 10, and 16 reports 15 and 14, then 11 to 13 become unclear.
        """
        epoch = epoch_of(heartbeat.id)
        is_same_run = sender.newest.startswith(f"{epoch}.")
        newest_seq = seq_of(sender.newest) if is_same_run else -1
        for seq in range(max(newest_seq + 1, heartbeat.seq - GAP_MAX), heartbeat.seq - reported_count):
            due_at = heartbeat.due_at - (heartbeat.seq - seq) * period_s
            self._mark_unclear(sender, HeartbeatId(f"{epoch}.{sender.canary.name}.{seq}"), due_at)

    def _mark_unclear(self, sender: FollowedSender, heartbeat_id: HeartbeatId, due_at: float) -> None:
        if heartbeat_id not in self._known and due_at >= self._shards[sender.canary.shard].since_at:
            sender.unclear[heartbeat_id] = due_at
            self._wake(due_at + SEARCH_AFTER_S)

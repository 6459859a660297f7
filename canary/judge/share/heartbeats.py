"""Reads the tests of an alert's rows "send" and "receive" from the record (`history.py`).

Each `TrialRecord` with a known result becomes a `Result`: it has worked, was slow, or has failed. A record's
`live` is the state of the arrival, and its `fault` is any other failure, such as a refused send or a
duplicate. It has a `latency_s` also if the heartbeat arrived after its deadline. Its `excuse` is the
reason why it is not judged.

A *member* is a canary in the shard's channels. A *leak* is a heartbeat that has reached a non-member.
"""

from collections.abc import Callable, Collection, Iterable, Set
from functools import cache, partial
from math import inf
from operator import attrgetter
from typing import NamedTuple

from canary.config import Heartbeats
from canary.events import UNACCEPTED, Aspect, Excuse, Kind, Live, Route, Verdict
from canary.judge.availability import period_at
from canary.judge.crossings import Crossings
from canary.judge.record.history import TrialHistory
from canary.judge.record.outline import Outline
from canary.judge.record.trial_record import TrialRecord
from canary.judge.share.rows import Result, count_affected
from canary.judge.timeline import Gap, Timeline

PROBE_ROUND_S = 1.0
"""The probes of one round are due within this time, whatever their pace."""


class Measuring(NamedTuple):
    """The settings of `measure` that differ between heartbeats and the probes of a function."""

    slow_bound_s: Callable[[str, Route], float] = lambda shard, route: inf
    """Returns the latency above which a delivery on this shard and route is slow, in seconds."""
    shards_with_history: Collection[str] = ()
    """Those that have a store or a replay, and so a row for it."""
    is_of_probes: bool = False


class HeartbeatTests:
    """The tests of one shard at one moment. Each method takes the earliest due time."""

    def __init__(
        self, history: TrialHistory, timeline: Timeline, shard: str, timing: Heartbeats, measuring: Measuring
    ) -> None:
        self.history = history
        self.timeline = timeline
        self.shard = shard
        self.period_s = timing.period_s
        self.deadline_s = timing.deadline_s
        self.round_s = (
            PROBE_ROUND_S if measuring.is_of_probes else self.period_s * timeline.periods_per_send([shard])
        )
        """Each sender sends once in this time. `Timeline.periods_per_send` is above 1 while further
        canaries (the reserve) take turns with the planned senders."""
        self._slow_bound_s = cache(partial(measuring.slow_bound_s, shard))
        self.silences = [gap for gap in timeline.gaps[shard] if gap.first.is_silent and gap.canary.member]
        """The times in which a member had no session, because its last one had stopped getting data."""
        self._records: dict[Aspect, tuple[float, list[TrialRecord]]] = {}
        self._deliveries: dict[bool, tuple[float, list[Result]]] = {}
        """Each row and share reads nearly the same tests. These are the longest lists, with their begins."""

    def records(self, aspect: Aspect, from_at: float) -> list[TrialRecord]:
        read_from_at, records = self._records.get(aspect, (inf, []))
        if from_at < read_from_at:
            recent = self.history.since(aspect, from_at)
            records = [record for record in recent if record.labels.shard == self.shard]
            self._records[aspect] = from_at, records
        return [record for record in records if record.due_at >= from_at]

    def sends(self, from_at: float) -> list[Result]:
        records = self.records(Aspect.SEND, from_at)
        return self.sorted_without_stalls(self._timed(record, record.fault) for record in records)

    def deliveries(self, from_at: float, is_slowdown: bool = False) -> list[Result]:
        """Return the deliveries and the leaks. One that is overdue counts as missing, until it arrives.

        With `is_slowdown`, two kinds of delivery count as slow instead:

        * an overdue one, if it was due after the last arrival beyond a deadline (`corrected_at`);
        * a slow one that the next heartbeat has overtaken, which is otherwise `reordered`.
        """
        read_from_at, results = self._deliveries.get(is_slowdown, (inf, []))
        if from_at < read_from_at:
            results = self._read_deliveries(from_at, is_slowdown)
            self._deliveries[is_slowdown] = from_at, results
        return self.sorted_without_stalls([result for result in results if result.due_at >= from_at])

    def _read_deliveries(self, from_at: float, is_slowdown: bool) -> list[Result]:
        leaks = [record for record in self.records(Aspect.LEAK, from_at) if record.failed]
        results = [result_of(leak, leak.fault) for leak in leaks]
        for record in self.records(Aspect.LIVE, from_at):
            if is_slowdown and record.live is Live.OVERDUE and record.due_at > self.history.corrected_at:
                results.append(result_of(record, None, is_slow=True))
                continue
            kind = self.missed_as(record) or record.fault
            if is_slowdown and kind is Kind.REORDERED and self._is_slow(record):
                results.append(result_of(record, None, is_slow=True))
            elif kind or record.live is Live.ARRIVED:
                results.append(self._timed(record, kind))
        return results

    def missed_as(self, record: TrialRecord) -> Kind | None:
        """Return `late` or `undelivered` for a message that has not reached an open session in time."""
        if record.live is Live.ARRIVED:
            return None
        # A session that gets no data, as from a frozen node, counts as detached. But users miss the message.
        is_lost_in_silence = record.excuse is Verdict.DETACHED and any(
            self._is_lost_in(silence, record) for silence in self.silences
        )
        if record.shows(Kind.UNDELIVERED) or is_lost_in_silence:
            return Kind.UNDELIVERED if record.latency_s is None else Kind.LATE
        return None

    def tested_nodes(self, after_at: float) -> tuple[str, ...]:
        """Return the receivers' nodes that the heartbeats due after this time have shown to work.

        Among several nodes, a node must have received a heartbeat from another one. If these nodes accept
        the sends, it must also have passed one on.
        """
        # A node that has closed its sessions since then may have been removed, so only later tests count.
        closed_at = {name: node.closed_at for name, node in self.timeline.nodes[self.shard].items()}
        paths = set[tuple[str, str]]()
        for delivery in self.deliveries(after_at):
            counts_after_at = max(after_at, closed_at.get(delivery.receiver_node, -inf))
            if not delivery.failed and delivery.due_at > counts_after_at:
                paths.add((delivery.sender_node, delivery.receiver_node))
        crossings = Crossings()
        for sender, receiver in sorted(paths):
            crossings.note(sender, receiver, at=inf)  # all of `paths` are recent enough
        nodes = {receiver for _, receiver in paths}
        do_nodes_accept_sends = any(sender in nodes for sender, _ in paths)
        untested = crossings.untested(nodes, after_at, do_nodes_accept_sends)
        return tuple(sorted(nodes.difference(untested)))

    def sorted_without_stalls(self, results: Iterable[Result]) -> list[Result]:
        """Sort the results by due time, and leave out the rounds that a stall of the agent has touched.

        A stall excuses the losses of these rounds and not their successes, which would lower the share. If
        no failure would remain, all rounds stay.
        """
        ordered = sorted(results, key=attrgetter("due_at", "sender"))
        if not ordered:
            return ordered
        stalled = set[int]()
        for stall in self.history.stalls:
            from_at = max(stall.at - stall.lasted_s - self.deadline_s, ordered[0].due_at)
            stalled.update(range(period_at(from_at, self.round_s), period_at(stall.at, self.round_s) + 1))
        if not stalled:
            return ordered
        unbiased = [result for result in ordered if period_at(result.due_at, self.round_s) not in stalled]
        return unbiased if count_affected(unbiased) else ordered

    def _is_lost_in(self, silence: Gap, record: TrialRecord) -> bool:
        """Return True if the receiver's session was silent at the deadline, and others got the message."""
        if silence.canary.name != record.route.receiver:
            return False
        until_at = silence.until_at
        # From the first failed attempt to connect on, the row connect shows it.
        if silence.failed_attempts_at:
            until_at = min(silence.failed_attempts_at[0], until_at)
        if not silence.first.at <= record.due_at + self.deadline_s < until_at:
            return False
        return self.history.has_arrived(record, (canary.name for canary in self.timeline.members(self.shard)))

    def _timed(self, record: TrialRecord, kind: Kind | None) -> Result:
        return result_of(record, kind, is_slow=kind is None and self._is_slow(record))

    def _is_slow(self, record: TrialRecord) -> bool:
        return (record.latency_s or 0.0) > self._slow_bound_s(record.route)


def result_of(record: TrialRecord, kind: Kind | None, is_slow: bool = False) -> Result:
    return Result(
        record.due_at,
        record.at,
        record.route.receiver,
        kind,
        record.latency_s,
        is_slow,
        record.code,
        record.failed.get(kind, "") if kind else "",
        record.labels.sender.node,
        record.labels.receiver.node,
        record.route.sender,
    )


def due_deliveries(tests: HeartbeatTests, failure: Outline, from_at: float) -> list[Result]:
    """Return the deliveries of heartbeats that were due from this time on.

    Failed sends and lost sessions count only once the failure has their alarm, because they may be a restart.
    """
    counts_sessions = Kind.DETACHED in failure.kinds
    counts_sends = counts_sessions or any(kind in UNACCEPTED for kind in failure.kinds)
    sends = tests.records(Aspect.SEND, from_at) if counts_sends else []
    send_faults = {send.heartbeat: send.fault for send in sends}
    results = []
    for record in tests.records(Aspect.LIVE, from_at):
        kind = send_faults.get(record.heartbeat) or tests.missed_as(record)
        if counts_sessions and record.excuse is Verdict.DETACHED:
            kind = Kind.DETACHED
        if kind or record.live is Live.ARRIVED:
            results.append(result_of(record, kind))
    refused_senders = {send.route.sender for send in sends if send.fault is Kind.REJECTED}
    results += _skipped_deliveries(tests, from_at, refused_senders, counts_sessions)
    are_some_nodes_down = any(not outage.is_total for outage in failure.outages)
    if failure.kind in UNACCEPTED or are_some_nodes_down:
        # Only this agent's senders count. Of other agents, only the sends that have worked are known, which
        # would lower the share.
        results = [result for result in results if result.sender in tests.timeline.canaries]
    return tests.sorted_without_stalls(results)


def knows_all_due(tests: HeartbeatTests, failure: Outline) -> bool:
    """Return False if the agent only receives, and has lost sessions during the failure.

    It learns of heartbeats through its sessions. The deliveries of the worst time may thus be unknown to it.
    """
    has_sender = any(canary.sends for canary in tests.timeline.serving(tests.shard))
    return has_sender or Kind.DETACHED not in failure.kinds


def _skipped_deliveries(
    tests: HeartbeatTests, from_at: float, refused_senders: Set[str], counts_sessions: bool
) -> list[Result]:
    """Return a failed delivery to each member for each heartbeat that the failure has prevented."""
    members = [canary.name for canary in tests.timeline.members(tests.shard)]
    results = []
    for skip in tests.history.skipped:
        if skip.due_at < from_at or skip.sender not in members:
            continue
        # A sender that the chat has refused skips its next heartbeats, without a `cause`.
        waits_after_refusal = skip.cause is None and skip.sender in refused_senders
        has_no_session = counts_sessions and skip.cause is Excuse.NO_SESSION
        if waits_after_refusal or has_no_session:
            for receiver in members:
                results.append(Result(skip.due_at, skip.at, receiver, Kind.DETACHED, sender=skip.sender))
    return results


def probe_results(tests: HeartbeatTests, failure: Outline, from_at: float) -> list[Result]:
    """Return a test for each user that had to see the result of a probe. A wrong result has failed too.

    For a leak, each outsider counts instead, because the members only prove that the message was sent.
    """
    if failure.kind is Kind.MISDELIVERED:
        leak_checks = tests.records(Aspect.LEAK, from_at)
        return tests.sorted_without_stalls(result_of(record, record.fault) for record in leak_checks)
    send_faults = {send.heartbeat: send.fault for send in tests.records(Aspect.SEND, from_at)}
    results = []
    for record in tests.records(Aspect.LIVE, from_at):
        kind = send_faults.get(record.heartbeat) or tests.missed_as(record) or record.fault
        if kind or record.live is Live.ARRIVED:
            results.append(result_of(record, kind))
    return tests.sorted_without_stalls(results)

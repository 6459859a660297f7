"""Applies each fact and each time limit to the entry of its heartbeat, and returns what follows.

The package's docstring has the life of a heartbeat. While nothing has gone wrong, its entry is *plain*, and
`FastPath` handles its arrivals. Otherwise the entry is *unfolded* to a state for each route (`entry.py`).

Only the public methods return findings. All other code appends them to `HeartbeatReports.out`.

A route is *silent* while the heartbeat has not arrived on it. An *excuse* is a reason why that proves
nothing, such as a stall of the agent. A *presence* is a canary with the state of its session.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from heapq import heappop, heappush
from math import inf

from canary.config import Heartbeats
from canary.events import (
    ACCEPTED,
    UNKNOWN,
    Acked,
    Alive,
    Attached,
    AuditDue,
    Canary,
    CanaryName,
    Detached,
    End,
    ErrorClass,
    ErrorCode,
    Fact,
    Finding,
    Heartbeat,
    HeartbeatId,
    Kind,
    Live,
    Looked,
    NodesListed,
    NodesReached,
    Oracle,
    PathMeasured,
    Received,
    Refused,
    Resumed,
    Route,
    Sent,
    SentAs,
    SentElsewhere,
    StallCause,
    Stalled,
    Tried,
    Unanswered,
    Verdict,
    Withdrawn,
)
from canary.judge.batches import Batch, flat
from canary.judge.ledger.arrivals import ArrivalRules
from canary.judge.ledger.askers import as_asker_sees, askers_of
from canary.judge.ledger.calls import CallJudge
from canary.judge.ledger.entry import LedgerEntry
from canary.judge.ledger.entry_table import EntryTable
from canary.judge.ledger.fast_path import FastPath
from canary.judge.ledger.lookups import AUDIT_AFTER_S, is_sampled
from canary.judge.ledger.presence import Presence
from canary.judge.ledger.reports import HeartbeatReports
from canary.judge.ledger.send_places import SendPlaces
from canary.judge.ledger.sessions import Sessions
from canary.judge.ledger.settler import EntrySettler
from canary.judge.ledger.silence import SilenceRules

REMEMBERED_MAX = 4096
"""Closed heartbeats kept for late and duplicate arrivals: over ten minutes of six senders at 1 Hz."""

UNKNOWN_ERROR_S = 1.0
"""If the difference between two agents' clocks is unknown, a heartbeat is dated as if the fastest arrival had
taken no time. It may then have been sent up to this much earlier."""


class Ledger:
    """Records all heartbeats, and decides the verdict on each of their routes.

    Pass every fact to `observe`. Call `advance` at the time that `next_deadline` returns: it reports overdue
    heartbeats.

    Args:
        session_down_s: a canary without a session for longer counts as detached. A shorter gap may be the
            restart of a node.
        oracles: where each shard's heartbeats can be looked up. One that is not listed has store and replay.
        remote_senders: the senders of other agents; see `expect_remote`.
        kept: how many closed heartbeats to keep, in place of `REMEMBERED_MAX`.
        federated: the shards whose nodes have stores of their own.
        own_down_s: the time of each shard that does not use `session_down_s`.
        copying: the shards on which a heartbeat is sent as one message for each receiver.
    """

    def __init__(
        self,
        canaries: Iterable[Canary],
        routes: Iterable[Route],
        heartbeats: Heartbeats,
        session_down_s: float,
        oracles: Mapping[str, tuple[Oracle, ...]] = {},
        remote_senders: Iterable[Canary] = (),
        kept: int | None = None,
        federated: Collection[str] = (),
        own_down_s: Mapping[str, float] = {},
        copying: Collection[str] = (),
    ) -> None:
        self._audit_each = heartbeats.audit_each
        self._federated = federated
        own_periods_s = {own.shard: heartbeats.of(own.shard).period_s for own in heartbeats.shard_timings}
        self._sessions = Sessions(canaries, heartbeats.period_s, session_down_s, own_periods_s, own_down_s)
        self._presences = self._sessions.presences
        self.calls = CallJudge(self._presences, session_down_s, own_down_s)
        self._send_places = SendPlaces(self._presences)
        self._entries = EntryTable(
            self._sessions, routes, heartbeats, oracles, remote_senders, kept or REMEMBERED_MAX, copying
        )
        self._open = self._entries.open
        self._report = HeartbeatReports(self._sessions)
        self._settler = EntrySettler(self._entries, self._report)
        self._fast_path = FastPath(self._report, self._settler)
        self._arrivals = ArrivalRules(self._entries, self._presences, self._report, self._settler)
        self._silence = SilenceRules(self._open, self._presences, self._report)
        self._checks: list[tuple[float, HeartbeatId]] = []
        """A heap of the times at which entries must be checked. An item is outdated, and is skipped, if its
        time differs from the entry's `wake_at`."""

    def __contains__(self, heartbeat: HeartbeatId) -> bool:
        return heartbeat in self._open or heartbeat in self._entries.finished

    def observe(self, fact: Fact) -> list[Finding]:
        """Process one fact, and return the findings. Facts about unknown heartbeats are ignored."""
        return flat(self.observe_all((fact,)))

    def observe_all(self, facts: Sequence[Fact]) -> list[Finding | Batch]:
        """Process several facts, as `observe` does. Findings for several receivers are joined in batches."""
        out = self._report.out = []
        index = 0
        while index < len(facts):
            fact = facts[index]
            if type(fact) is Received and (entry := self._open.get(fact.heartbeat)) is not None:
                added_count = self._fast_path.add_arrivals(entry, facts, index)
                if added_count:  # one call takes all consecutive arrivals of a heartbeat
                    index += added_count
                    continue
            self._observe(fact)
            index += 1
        self._fast_path.flush()
        return out

    def set_routes(self, routes: Iterable[Route]) -> None:
        """Replace the routes of these senders. The heartbeats under way keep theirs."""
        self._entries.set_routes(routes)

    def expect_remote(self, sent: SentElsewhere, routes: tuple[Route, ...] = ()) -> list[Finding | Batch]:
        """Begin to wait for another agent's heartbeat, on `routes` if they differ from the present ones."""
        # The heartbeat may have been sent seconds ago. What has happened to the receivers since then excuses
        # them, as it would have excused them if the heartbeat had been known.
        out = self._report.out = []
        entry = self._open[sent.heartbeat.id] = self._entries.new(sent.heartbeat, sent.sent_at, routes)
        entry.latency_error_s = sent.error_s
        entry.is_send_tried = True  # the agent that sent it reports the answer
        # `sent_at` is the latest possible time, and the error of the clocks goes both ways.
        doubt_s = UNKNOWN_ERROR_S if sent.error_s is None else 2 * sent.error_s
        earliest_at = sent.sent_at - doubt_s
        self._report.expected(entry, sent.at)
        self._silence.excuse_absent(entry, sent.at, attached_by=earliest_at)
        if earliest_at < self._sessions.stalled_at:
            self._silence.void(entry, sent.at)
        self._schedule_check(entry, entry.overdue_at)
        return out

    def excuse(
        self, heartbeat: HeartbeatId, receivers: Collection[CanaryName], at: float, reason: str
    ) -> list[Finding | Batch]:
        """Excuse these receivers for not having one heartbeat, with the verdict VOID."""
        out = self._report.out = []
        if entry := self._open.get(heartbeat):
            for receiver, state in entry.routes.items():
                if receiver in receivers:
                    self._silence.excuse(entry, state, at, Verdict.VOID, reason)
        return out

    def start_periods(self, at: float) -> None:
        """Begin to judge the sessions in each period. Otherwise the first attempt to connect does so."""
        self._sessions.start_periods(at)

    def date_acceptance(self, heartbeat: HeartbeatId, at: float) -> None:
        """Record that the shard had accepted another agent's heartbeat by the time `at`.

        The heartbeat is reported as reordered if one that was sent after `at` arrives before it. If it was
        sent as copies, only this report shows that the shard has got them all.
        """
        entry = self._open.get(heartbeat) or self._entries.finished.get(heartbeat)
        if isinstance(entry, LedgerEntry):  # a compact record has arrived everywhere, and needs no time
            entry.accepted_at = min(entry.accepted_at, at)

    def place_of_send(self, sender: End) -> End:
        """Return the node and build at which a later call of a probe counts; see `send_places.py`."""
        return self._send_places.place(self._presences[CanaryName(sender.canary)], sender)

    def advance(self, now: float) -> list[Finding]:
        return flat(self.advance_all(now))

    def advance_all(self, now: float) -> list[Finding | Batch]:
        """Return the findings that are due at `now`. Pass all earlier facts to `observe` first."""
        out = self._report.out = []
        while self._checks and self._checks[0][0] <= now:
            wake_at, heartbeat_id = heappop(self._checks)
            entry = self._open.get(heartbeat_id)
            if entry is not None and entry.wake_at == wake_at:
                self._advance_entry(entry, now)
        if self._sessions.period_ends_at <= now:
            out += self._sessions.advance_all(now)
            out += self.calls.advance(now)
        return out

    def next_deadline(self) -> float | None:
        """Return the time at which `advance` must be called next, or None if no call is needed."""
        while self._checks and self._checks[0][1] not in self._open:
            heappop(self._checks)  # its heartbeat was settled earlier
        period_ends_at = self._sessions.period_ends_at
        if self._checks and self._checks[0][0] < period_ends_at:
            return self._checks[0][0]
        return period_ends_at if period_ends_at < inf else None

    @property
    def unsettled(self) -> int:
        """The number of heartbeats that await their last verdict or the answer of a lookup."""
        return len(self._open)

    # --- facts ----------------------------------------------------------------------------------------------

    def _observe(self, fact: Fact) -> None:
        """Process one fact. The three frequent kinds come first, and avoid the slow `match`."""
        if type(fact) is Alive:  # a sign of life from a session
            presence = self._presences.get(fact.canary)
            if presence is None:
                return
            if fact.at > presence.alive_at:
                presence.alive_at = fact.at
            if fact.node and presence.session:
                self._follow_poll(presence, fact.node)
        elif type(fact) is Sent:
            self._open_sent(fact.heartbeat, fact.at)
        elif type(fact) is Acked:
            self._observe_acked(fact)
        else:
            self._observe_rare(fact)

    def _observe_acked(self, acked: Acked) -> None:
        """Apply the shard's confirmation. If it is the first answer, a plain entry stays plain."""
        entry = self._open.get(acked.heartbeat)
        if entry is None or entry.arrivals is None or entry.answered_at is not None:
            self._observe_rare(acked)
            return
        self._accept(entry, acked)
        entry.answered_at, entry.answer = acked.at, ACCEPTED
        self._report.send(entry, acked.at, None, "")
        self._fast_path.release_waiting(entry, acked.at)

    def _follow_poll(self, receiver: Presence, node: str) -> None:
        """Label the awaited heartbeats of a long-polling receiver with the node that has answered its poll.

        Behind a load balancer, each poll may reach another node. The first one that answers after a heartbeat
        was accepted had to deliver it. If it arrives only with a later poll, the later node is not at fault.
        """
        self._fast_path.flush()
        self._sessions.note_poll(receiver, node)
        if node == UNKNOWN:
            return
        for entry in self._open.values():
            if entry.acked is None or entry.heartbeat.shard != receiver.canary.shard:
                continue
            state = entry.routes.get(receiver.canary.name)
            if state is not None and state.is_silent and not state.is_polled:
                state.labels = entry.labels(receiver)
                state.is_polled = True

    def _observe_rare(self, fact: Fact) -> None:
        self._fast_path.flush()  # first, because this fact may unfold an entry
        match fact:
            case Received():
                self._arrivals.receive(fact)
            case Acked() | Refused() | Unanswered() | Looked():
                if entry := self._entries.find(fact.heartbeat):
                    self._add_answer(entry, fact)
                    self._settler.settle(entry, fact.at)
            case SentAs():
                if entry := self._open.get(fact.heartbeat):
                    entry.user = fact.user
                    if fact.node:
                        entry.set_sending_node(fact.node, fact.build)
            case Tried():
                self._report.out += self.calls.observe(fact)
            case Attached():
                self._sessions.observe(fact)
            case Withdrawn():
                # `bug` marks any end that the agent has caused. Silence is then void, and blames no shard.
                ending = Detached(fact.canary, fact.at, "the agent closed this added test client", bug=True)
                self._sessions.withdraw(ending)
                if fact.is_closed:
                    self._silence.excuse_receiver(ending)
            case Detached():
                self._sessions.observe(fact)
                self.calls.excuse(fact)
                self._silence.excuse_receiver(fact)
            case Stalled(at, _, reason, cause):
                self._sessions.observe(fact)
                self.calls.excuse(fact)
                self._silence.void_all(at, reason)
                if cause is StallCause.OVERLOAD:
                    self._arrivals.overloaded_at = at
            case NodesReached():
                self._sessions.rollouts[fact.shard].min_nodes = fact.min_nodes
            case NodesListed():
                self._sessions.rollouts[fact.shard].forget(fact.replaced)
            case PathMeasured():
                self._entries.round_trips.observe(fact)
            case Resumed(heartbeat, at):
                self._open_resumed(heartbeat, at)

    # --- opening an entry -----------------------------------------------------------------------------------

    def _open_sent(self, heartbeat: Heartbeat, at: float) -> None:
        assert heartbeat.sender in self._entries.senders, (
            f"{heartbeat.sender} sends and has no receiver; the plan must not allow this"
        )
        entry = self._open[heartbeat.id] = self._entries.new(heartbeat, sent_at=at)
        entry.is_send_tried = at <= self._sessions.stalled_at  # a send during a stall is no trial
        self._report.expected(entry, at)
        if entry.labelled is None or not entry.labelled.is_complete:  # a receiver may have no session
            self._silence.excuse_absent(entry, at)
        if at < self._sessions.stalled_at:  # sent during a stall whose fact was observed first
            self._silence.void(entry, at)
        self._schedule_check(entry, entry.overdue_at)

    def _open_resumed(self, heartbeat: Heartbeat, at: float) -> None:
        # The agent was not running since the heartbeat was sent, so silence is excused as its own fault.
        # Store and replay are still asked.
        entry = self._open[heartbeat.id] = self._entries.new(heartbeat, sent_at=heartbeat.due_at)
        entry.answer = "unknown: the agent restarted"
        entry.resumed = True
        entry.overdue_at = at
        for state in entry.routes.values():
            state.live = Live.EXCUSED
            state.excuse, state.excuse_reason = Verdict.VOID, "the agent restarted"
        if entry.routes:
            self._schedule_check(entry, at)
        else:  # the plan no longer has its sender. Close it, or the journal would wait for it for ever
            self._settler.close(entry, at)
            self._entries.finish(entry)

    # --- answers of the shard, its store and its replay -----------------------------------------------------

    def _add_answer(self, entry: LedgerEntry, fact: Acked | Refused | Unanswered | Looked) -> None:
        match fact:
            case Acked():
                entry.unfold()
                self._accept(entry, fact)
                self._record_send_result(entry, fact.at, None, ACCEPTED)
            case Refused(_, at, reason, excused):
                self._place_failed_send(entry, fact)
                entry.refused, entry.failed_http_version = True, fact.http_version
                entry.is_refusal_excused = excused
                if excused:
                    entry.is_send_tried = True
                self._record_send_result(entry, at, Kind.REJECTED, reason, fact.code)
                self._silence.excuse_routes(entry, at, Verdict.VOID if excused else Verdict.REJECTED, reason)
            case Unanswered(_, at, reason, bug):
                if entry.is_acceptance_assumed:  # the sender's report refutes the assumption
                    entry.acked = None
                self._place_failed_send(entry, fact)
                entry.bug, entry.failed_http_version = bug, fact.http_version
                if bug:
                    entry.is_send_tried = True
                self._record_send_result(entry, at, Kind.UNACKED, reason, fact.code)
                self._silence.excuse_routes(entry, at, Verdict.VOID if bug else Verdict.UNACKED, reason)
            case Looked():
                self._add_lookup(entry, as_asker_sees(entry, fact))

    def _place_failed_send(self, entry: LedgerEntry, answer: Refused | Unanswered | None) -> None:
        """Label a heartbeat with the node at which its send has failed. `answer` is None at the deadline."""
        sender = entry.sender
        if sender and not sender.is_remote and entry.acked is None:
            place = self._send_places.note_failed(sender.presence, entry.sender_end, entry.sent_at, answer)
            entry.set_sending_node(*place)

    def _add_lookup(self, entry: LedgerEntry, looked: Looked) -> None:
        """Store the answer of a lookup, and report the trials that it decides, also of earlier lookups."""
        counts = entry.is_valid_evidence(looked) and looked.asker in self._presences
        has_arrived = looked.asker not in entry.missing_receivers()
        for answer, failed in entry.lookups.add(looked, counts, has_arrived):
            self._report.lookup(entry, answer, failed, looked.at)

    def _accept(self, entry: LedgerEntry, acked: Acked) -> None:
        """Record the accepting node, and schedule a lookup if the heartbeat is in the sample."""
        sender = entry.sender
        if sender and not sender.is_remote:
            self._send_places.note_accepted(sender.presence, entry.sender_end, acked)
        entry.accept(acked)
        if sender is None or entry.lookups.expired:
            return
        if is_sampled(entry.heartbeat.seq, sender.index, self._audit_each):
            entry.lookups.due_at = acked.at + AUDIT_AFTER_S
            self._schedule_check(entry, entry.lookups.due_at)

    def _record_send_result(
        self, entry: LedgerEntry, at: float, failed: Kind | None, answer: str, code: ErrorCode | None = None
    ) -> None:
        """Record the shard's answer to a send, and count the arrivals that have waited for it."""
        was_final = entry.is_answer_final
        entry.answered_at, entry.answer = at, answer
        self._report.send(entry, at, failed, answer if failed else "", code)
        if not was_final:
            self._arrivals.count_waiting(entry, at)

    # --- time -----------------------------------------------------------------------------------------------

    def _advance_entry(self, entry: LedgerEntry, now: float) -> None:
        entry.wake_at = inf
        if now >= entry.deadline_at:
            if not entry.deadline_passed:
                self._pass_deadline(entry, now)
        elif now >= entry.overdue_at:
            self._silence.count(entry, Live.OVERDUE, now)
        entry.lookups.advance(now)
        self._settler.settle(entry, now)
        if entry.heartbeat.id in self._open:
            self._request_lookups(entry, now)
            self._schedule_check(entry, entry.next_wake_at(now))

    def _pass_deadline(self, entry: LedgerEntry, now: float) -> None:
        was_final = entry.is_answer_final
        entry.deadline_passed = True
        if not was_final:
            self._place_failed_send(entry, None)
        # This reports nothing if the send was answered, because each send has at most one trial.
        self._report.send(
            entry, now, Kind.UNACKED, "no answer by the deadline", ErrorCode(ErrorClass.TIMEOUT)
        )
        if not was_final:
            self._arrivals.count_waiting(entry, now)
        self._silence.count(entry, Live.MISSED, now)
        if entry.acked is None:  # not known to be accepted, so silence proves nothing about the fan-out
            self._silence.excuse_routes(entry, now, Verdict.UNACKED, "no answer by the deadline")
        else:  # the routes that are still silent are those that were not counted as missed
            self._silence.excuse_routes(entry, now, Verdict.DETACHED, "no sign of life from the session")

    def _request_lookups(self, entry: LedgerEntry, now: float) -> None:
        """Request the lookups that are due. Those of an accepted heartbeat go on even if it arrives."""
        lookups = entry.lookups
        pending = lookups.pending()
        askers = askers_of(entry, now, self._audit_each, self._federated)
        if askers and pending:
            if entry.acked is not None:
                lookups.due_at = min(lookups.due_at, now)  # from now on it is treated like a sampled one
            self._report.out.append(AuditDue(entry.heartbeat, askers, pending, now))

    def _schedule_check(self, entry: LedgerEntry, at: float) -> None:
        if at < entry.wake_at:
            entry.wake_at = at
            heappush(self._checks, (at, entry.heartbeat.id))

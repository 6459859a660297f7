"""Applies each fact and each time limit to the entry of its heartbeat, and returns what follows.

The package's docstring has the life of a heartbeat. An entry is *plain* while nothing has gone wrong with it.
Its arrivals then take a fast path, in batches. Both paths give the same findings:

    plain       _open_sent, _accept_plain, LedgerEntry.add_plain, _deliver_arrived, EntrySettler.conclude
    any other   _open_sent, then _add_answer, ArrivalRules.receive and _advance_entry in any order,
                EntrySettler.settle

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
from canary.judge.batches import Batch, Deliveries, flat
from canary.judge.ledger.arrivals import ArrivalRules
from canary.judge.ledger.askers import as_asker_sees, askers_of
from canary.judge.ledger.calls import CallJudge
from canary.judge.ledger.entry import LedgerEntry
from canary.judge.ledger.entry_table import EntryTable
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
    ) -> None:
        self._audit_each = heartbeats.audit_each
        self._federated = federated
        own_periods_s = {own.shard: heartbeats.of(own.shard).period_s for own in heartbeats.shard_timings}
        self._sessions = Sessions(canaries, heartbeats.period_s, session_down_s, own_periods_s)
        self._presences = self._sessions.presences
        self.calls = CallJudge(self._presences, session_down_s)
        self._send_places = SendPlaces()
        self._entries = EntryTable(
            self._sessions, routes, heartbeats, oracles, remote_senders, kept or REMEMBERED_MAX
        )
        self._open = self._entries.open
        self._report = HeartbeatReports(self._sessions, self._send_places)
        self._settler = EntrySettler(self._entries, self._report)
        self._arrivals = ArrivalRules(self._entries, self._presences, self._report, self._settler)
        self._silence = SilenceRules(self._open, self._presences, self._report)
        self._due: list[tuple[float, HeartbeatId]] = []
        """A heap of the times at which entries must be checked. An item is outdated, and is skipped, if its
        time differs from the entry's `wake_at`."""
        self._arrived: dict[HeartbeatId, LedgerEntry] = {}
        """The plain entries that are accepted and have arrivals without a verdict. `_deliver_arrived` reports
        these together."""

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
                next_index = entry.add_plain(facts, index)
                if next_index > index:
                    index = next_index
                    self._note_arrived(entry)
                    continue
            self._observe(fact)
            index += 1
        self._deliver_arrived()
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
        self._wake(entry, entry.overdue_at)
        return out

    def excuse(
        self, heartbeat: HeartbeatId, receivers: Collection[CanaryName], at: float, reason: str
    ) -> list[Finding | Batch]:
        """Void the silence of these receivers of one heartbeat, and return the findings that follow."""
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

        The heartbeat is reported as reordered if one that was sent after `at` arrives before it.
        """
        entry = self._open.get(heartbeat) or self._entries.finished.get(heartbeat)
        if isinstance(entry, LedgerEntry):  # the others have arrived everywhere
            entry.accepted_at = min(entry.accepted_at, at)

    def place_of_send(self, sender: End) -> End:
        """Return the node and build at which a failed send of this sender counts; see `send_places.py`."""
        return self._send_places.place(self._presences[CanaryName(sender.canary)], sender)

    def advance(self, now: float) -> list[Finding]:
        return flat(self.advance_all(now))

    def advance_all(self, now: float) -> list[Finding | Batch]:
        """Return the findings that are due at `now`. Pass all earlier facts to `observe` first."""
        out = self._report.out = []
        while self._due and self._due[0][0] <= now:
            wake_at, heartbeat_id = heappop(self._due)
            entry = self._open.get(heartbeat_id)
            if entry is not None and entry.wake_at == wake_at:
                self._advance_entry(entry, now)
        if self._sessions.period_ends_at <= now:
            out += self._sessions.advance_all(now)
            out += self.calls.advance(now)
        return out

    def next_deadline(self) -> float | None:
        """Return the time at which `advance` must be called next, or None if no call is needed."""
        while self._due and self._due[0][1] not in self._open:
            heappop(self._due)  # its heartbeat was settled earlier
        period_ends_at = self._sessions.period_ends_at
        if self._due and self._due[0][0] < period_ends_at:
            return self._due[0][0]
        return period_ends_at if period_ends_at < inf else None

    @property
    def unsettled(self) -> int:
        """The number of heartbeats that await their last verdict or the answer of a lookup."""
        return len(self._open)

    def _observe(self, fact: Fact) -> None:
        """Process one fact. The three frequent kinds come first, and avoid the slow `match`."""
        if type(fact) is Alive:
            presence = self._presences.get(fact.canary)
            if presence is None:
                return
            if fact.at > presence.alive_at:
                presence.alive_at = fact.at
            if fact.node and presence.session:
                self._follow_poll(presence, fact.node)
        elif type(fact) is Sent:
            self._open_sent(fact.heartbeat, fact.at)
        elif type(fact) is Acked and self._accept_plain(fact):
            return
        else:
            self._deliver_arrived()  # first, because this fact may change their entries
            self._observe_rare(fact)

    def _follow_poll(self, receiver: Presence, node: str) -> None:
        """Label the awaited heartbeats of a long-polling receiver with the node that has answered its poll.

        Behind a load balancer, each poll may reach another node. The first one that answers after a heartbeat
        was accepted had to deliver it. If it arrives only with a later poll, the later node is not at fault.
        """
        self._deliver_arrived()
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
                        entry.move_sender(fact.node, fact.build)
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
        self._wake(entry, entry.overdue_at)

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
            self._wake(entry, at)
        else:  # today's plan has no such sender: close it, or the journal would wait for it for ever
            self._settler.close(entry, at)
            self._entries.finish(entry)

    # --- plain heartbeats: accepted, and in time and without a fault at each receiver -----------------------

    def _accept_plain(self, acked: Acked) -> bool:
        """Apply the first answer about a plain heartbeat. For any other, do nothing and return False."""
        entry = self._open.get(acked.heartbeat)
        if entry is None or entry.arrivals is None or entry.answered_at is not None:
            return False
        self._accept(entry, acked)
        entry.answered_at, entry.answer = acked.at, ACCEPTED
        self._report.send(entry, acked.at, None, "")
        for place in entry.unreported:
            entry.arrivals.settled_at[place] = acked.at
        self._note_arrived(entry)
        return True

    def _note_arrived(self, entry: LedgerEntry) -> None:
        # An arrival counts when the answer is known, which names the accepting node.
        if entry.acked is not None and entry.unreported:
            self._arrived[entry.heartbeat.id] = entry

    def _deliver_arrived(self) -> None:
        """Report the arrivals of plain heartbeats as delivered, in one batch for each heartbeat."""
        for entry in self._arrived.values():
            table = entry.arrivals
            assert table is not None
            places = entry.unreported
            entry.unreported = []
            entry.undecided -= len(places)
            at = table.settled_at[places[-1]]
            is_whole = len(places) == len(table.routes)
            self._report.out.append(Deliveries(table, range(len(places)) if is_whole else places, at))
            self._settler.conclude(entry, at)
        self._arrived.clear()

    # --- answers of the shard, its store and its replay -----------------------------------------------------

    def _add_answer(self, entry: LedgerEntry, fact: Acked | Refused | Unanswered | Looked) -> None:
        match fact:
            case Acked():
                entry.unfold()
                self._accept(entry, fact)
                self._record_send_result(entry, fact.at, None, ACCEPTED)
            case Refused(_, at, reason, excused):
                entry.refused = True
                entry.is_refusal_excused = excused
                if excused:
                    entry.is_send_tried = True
                self._record_send_result(entry, at, Kind.REJECTED, reason, fact.code)
                self._silence.excuse_routes(entry, at, Verdict.VOID if excused else Verdict.REJECTED, reason)
            case Unanswered(_, at, reason, bug):
                entry.bug = bug
                if bug:
                    entry.is_send_tried = True
                self._record_send_result(entry, at, Kind.UNACKED, reason, fact.code)
                self._silence.excuse_routes(entry, at, Verdict.VOID if bug else Verdict.UNACKED, reason)
            case Looked():
                fact = as_asker_sees(entry, fact)
                counts = entry.counts(fact) and fact.asker in self._presences
                has_arrived = fact.asker not in entry.missing()
                for answer, failed in entry.lookups.add(fact, counts, has_arrived):
                    self._report.lookup(entry, answer, failed, fact.at)

    def _accept(self, entry: LedgerEntry, acked: Acked) -> None:
        sender = entry.sender
        if sender and not sender.is_remote:
            self._send_places.note_accepted(sender.presence, entry.sender_end.node, acked.node)
        entry.accept(acked)
        if sender is None or entry.lookups.expired:
            return
        if is_sampled(entry.heartbeat.seq, sender.index, self._audit_each):
            entry.lookups.due_at = acked.at + AUDIT_AFTER_S
            self._wake(entry, entry.lookups.due_at)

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
            self._look_up(entry, now)
            self._wake(entry, entry.next_wake_at(now))

    def _pass_deadline(self, entry: LedgerEntry, now: float) -> None:
        was_final = entry.is_answer_final
        entry.deadline_passed = True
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

    def _look_up(self, entry: LedgerEntry, now: float) -> None:
        """Request the lookups that are due. Those of an accepted heartbeat go on even if it arrives."""
        lookups = entry.lookups
        pending = lookups.pending()
        askers = askers_of(entry, now, self._audit_each, self._federated)
        if askers and pending:
            if entry.acked is not None:
                lookups.due_at = min(lookups.due_at, now)  # from now on it is treated like a sampled one
            self._report.out.append(AuditDue(entry.heartbeat, askers, pending, now))

    def _wake(self, entry: LedgerEntry, at: float) -> None:
        if at < entry.wake_at:
            entry.wake_at = at
            heappush(self._due, (at, entry.heartbeat.id))

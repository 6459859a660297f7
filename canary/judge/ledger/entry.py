"""The ledger's record of one heartbeat: its send, the shard's answer, its arrivals, lookups and verdicts.

The ledger fills it in, and `verdicts.py` reads it. A time is inf until its event has happened.

An entry keeps its routes in one of two forms:

    plain      `arrivals`, a table with a row for each receiver. The index of a row is the receiver's *place*.
               It can hold only ordinary arrivals, which is enough for nearly every heartbeat
    unfolded   `routes`, with a `RouteState` for each receiver. It can hold anything

The first read of `routes` unfolds the entry for good. That changes no result, but costs time and memory. So
the code for ordinary heartbeats avoids `routes`, and the methods that read it.
"""

from collections.abc import Iterator, Mapping, Sequence
from math import inf

from msgspec import UNSET, Struct, UnsetType
from msgspec.structs import replace

from canary.events import (
    UNKNOWN,
    Acked,
    CanaryName,
    Closed,
    End,
    Fact,
    Heartbeat,
    Labels,
    Live,
    Looked,
    Received,
)
from canary.judge.batches import Arrivals, Completed, with_shape
from canary.judge.ledger.lookups import AUDIT_AFTER_S, AUDIT_EVERY_S, HeartbeatLookups
from canary.judge.ledger.presence import Presence
from canary.judge.ledger.route_state import RouteState
from canary.judge.ledger.senders import LabelledRoutes, SenderRoutes

UNKNOWN_END = End("", UNKNOWN, UNKNOWN)
"""The sender's end of a heartbeat from an earlier run whose sender is not in today's plan."""


class LedgerEntry(Struct, eq=False, gc=False):
    """`EntryTable.new` makes it."""

    # The send, and its time limits.
    heartbeat: Heartbeat
    sender: SenderRoutes | None
    """None: an earlier run sent it, and today's plan does not have its sender."""
    sent_at: float
    began_at: float
    """The intended time, or the time of sending if that was later. Latency and deadline count from here."""
    overdue_at: float
    """From this time on the heartbeat is looked up if it is missing on a route."""
    deadline_at: float
    lookups: HeartbeatLookups
    resumed: bool = False
    """An earlier run of this agent sent it."""
    bug: bool = False
    """A bug in canary or its driver ended the send."""
    sender_end: End = UNKNOWN_END
    """The node that accepted the heartbeat; until that is known, the node of the sender's session."""

    # The routes.
    labelled: LabelledRoutes | None = None
    """The cache of `current_labels`. None without a sender."""
    arrivals: Arrivals | None = None
    """None once the entry is unfolded."""
    unreported: list[int] = []  # msgspec gives each entry a list of its own
    """The places in `arrivals` that have no verdict yet, in the order of their arrival."""
    _routes: dict[CanaryName, RouteState] | None = None
    """None while the entry is plain."""
    undecided: int = 0
    """Number of routes without a verdict."""

    # The shard's answer to the send.
    acked: Acked | None = None
    accepted_at: float = inf
    """When the shard had surely accepted the heartbeat, on the clock of `sent_at`."""
    refused: bool = False
    is_refusal_excused: bool = False
    """The refusal is no evidence against the shard: the sender had sent too often, or its token had
    expired."""
    answered_at: float | None = None
    answer: str = "no answer yet"
    """`ACCEPTED`, or the text of the error."""
    is_send_tried: bool = False
    """No trial of the send is left to report: it was reported, or must not count in this agent."""

    # The progress of the ledger, and what else its record needs.
    leaks: tuple[CanaryName, ...] = ()
    """Outsiders that received the heartbeat."""
    wake_at: float = inf
    """When the ledger next has to look at this entry."""
    deadline_passed: bool = False
    """The ledger has acted on the deadline. A fact that happened later may be observed before that."""
    closed: Closed | Completed | None = None
    """The latest record that was reported."""
    is_record_due: bool = False
    """A lookup has failed, so the record must be reported again once the lookups are over."""
    round_trip_s: float | UnsetType = UNSET
    """The round trip of the network to the shard when it was sent."""
    latency_error_s: float | None = 0.0
    """The largest error of its latencies, if another agent sent it. None: unknown."""
    user: str | UnsetType = UNSET
    """The visiting account that sent it."""

    # --- the routes, and the arrivals on them

    @property
    def routes(self) -> dict[CanaryName, RouteState]:
        """The state of this heartbeat at each receiver. Reading it unfolds the entry."""
        return self._routes or self.unfold()

    def unfold(self) -> dict[CanaryName, RouteState]:
        """Convert the table of a plain entry to a state for each route, and return `routes`."""
        if self._routes is None:
            self._routes = {state.route.receiver: state for state in self._states()}
            self.arrivals = None
        return self._routes

    def _states(self) -> Iterator[RouteState]:
        table = self.arrivals
        if table is None or self.sender is None:
            return
        unreported = set(self.unreported)
        for place, receiver in enumerate(self.sender.receivers.members):
            state = RouteState(
                table.routes[place], receiver, with_shape(table.labels[place], self.heartbeat.shape)
            )
            state.receipt = table.receipt(place)
            if state.receipt is not None and place not in unreported:
                state.live = Live.ARRIVED
                state.settled = table.verdict(place)
            yield state

    def add_plain(self, facts: Sequence[Fact], start: int) -> int:
        """Add `facts[start]` and the following facts to `arrivals`, while they are ordinary arrivals.

        An ordinary arrival is of this heartbeat, in time, intact, in order, the first one at its receiver,
        and on the session that the receiver had when the heartbeat was sent. Returns the index of the first
        fact that was not added.
        """
        # One call for all receivers, because this is the only code of the ledger that runs for each delivery.
        table = self.arrivals
        if table is None or self.sender is None:
            return start
        heartbeat_id = self.heartbeat.id
        sent_at = self.sent_at
        receivers = self.sender.receivers
        newest_sent_at = self.sender.newest_sent_at(self.heartbeat.shape.channel)
        for index in range(start, len(facts)):
            fact = facts[index]
            if type(fact) is not Received or fact.heartbeat != heartbeat_id or not fact.intact:
                return index
            place = receivers.places.get(fact.receiver)
            at = fact.at
            if place is None:
                return index  # leaked
            if table.stamps[place] is not None:
                return index  # duplicated
            if at > self.deadline_at:
                return index  # late
            if sent_at < newest_sent_at[place]:
                return index  # a later heartbeat has arrived first
            receiver = receivers.members[place]
            if table.labels[place].receiver is not receiver.end:
                return index  # on another session: each session has its own `End` object
            if at > receiver.alive_at:  # an arrival also shows that the session works
                receiver.alive_at = at
            newest_sent_at[place] = sent_at
            table.stamps[place] = fact.stamp
            table.received_at[place] = table.settled_at[place] = at
            if fact.fan_out_span_id or fact.fan_out_wall is not None:  # the server's span, for the trace
                table.add_span(place, fact)
            self.unreported.append(place)
        return len(facts)

    def is_overtaken(self, receiver: CanaryName) -> bool:
        """Record this heartbeat's arrival at a receiver. Return True if a later one has arrived before it.

        True only if the shard had accepted this heartbeat before the later one was sent. Two heartbeats that
        are on their way at the same time may arrive in either order.
        """
        assert self.sender is not None
        newest_sent_at = self.sender.newest_sent_at(self.heartbeat.shape.channel)
        place = self.sender.receivers.places[receiver]
        if self.sent_at >= newest_sent_at[place]:
            newest_sent_at[place] = self.sent_at
            return False
        return self.accepted_at < newest_sent_at[place]

    def missing(self) -> tuple[CanaryName, ...]:
        """Return the receivers at which this heartbeat has not arrived."""
        is_plain = self.arrivals is not None
        if is_plain and not self.undecided:  # in a plain entry, only arrivals have verdicts
            return ()
        return tuple(name for name, state in self.routes.items() if state.receipt is None)

    def labels(self, receiver: Presence) -> Labels:
        """Return the labels of the route to a receiver, with its present session."""
        return with_shape(receiver.labels(self.sender_end, self.sent_at), self.heartbeat.shape)

    def current_labels(self, sender: SenderRoutes, changes_by_shard: Mapping[str, int]) -> LabelledRoutes:
        """Return the labels of all routes, renewed if the accepting node or a session has changed.

        `changes_by_shard` counts the changes of each shard's sessions.
        """
        labelled = self.labelled
        changes = changes_by_shard[self.heartbeat.shard]
        if labelled is None or labelled.changes != changes or labelled.sender_end is not self.sender_end:
            labelled = self.labelled = sender.labelled(self.sender_end, self.sent_at, changes)
        return labelled

    # --- the answers of the shard, of its store and of its replay

    def accept(self, acked: Acked) -> None:
        self.acked = acked
        # For another agent's heartbeat, `Ledger.date_acceptance` sets the time.
        if self.sender is None or not self.sender.is_remote:
            self.accepted_at = acked.at
        self.move_sender(acked.node, acked.build)

    def move_sender(self, node: str, build: str) -> None:
        """Record the node through which it was sent. The sender's session may be on another one."""
        before = self.sender_end
        build = build or UNKNOWN
        if before.node == node and before.build == build:
            return
        self.sender_end = End(before.region, node, build, before.canary)
        if self.arrivals is not None:
            self.arrivals.accept_on(self.sender_end)
            return
        for state in self.routes.values():
            state.labels = replace(state.labels, sender=self.sender_end)

    @property
    def is_answer_final(self) -> bool:
        """True once the shard has answered the send, or the deadline has passed.

        Arrivals are counted only then, because the answer may name the node that accepted the heartbeat.
        """
        return self.answered_at is not None or self.deadline_passed

    @property
    def is_accepted(self) -> bool:
        # A heartbeat that was received or found was accepted, even if the shard never confirmed it.
        return (
            self.acked is not None
            or self.lookups.is_found
            or any(state.receipt is not None for state in self.routes.values())
        )

    @property
    def is_stored(self) -> bool | None:
        """Whether the heartbeat is in the store, or None if that is unknown.

        For example, a send gets no answer, and the store's final answer is "not found". If a receiver or
        the replay first has the heartbeat after that, the send may have been stuck, so the result is None.
        """
        found = self.lookups.stored.found
        if found is not False or self.acked is not None:
            return found
        seen_at = [state.receipt.at for state in self.routes.values() if state.receipt is not None]
        seen_at += [answer.at for answer in self.lookups.answers if answer.found]
        if seen_at and min(seen_at) > self.lookups.stored.denied_at:
            return None
        return False

    def counts(self, answer: Looked) -> bool:
        """Return True if the answer of a lookup is valid evidence for or against the shard.

        That needs a confirmed heartbeat. "Not found" also needs a lookup that began at least `AUDIT_AFTER_S`
        seconds after the confirmation.
        """
        if self.acked is None or self.answered_at is None:
            return False
        return answer.found or answer.began_at >= self.answered_at + AUDIT_AFTER_S

    # --- the next check, and the record

    def next_wake_at(self, now: float) -> float:
        """Return when this heartbeat must be checked again, because a lookup is due or a time limit ends."""
        lookups = self.lookups
        if now < self.overdue_at:
            limit_at = self.overdue_at
        elif not self.deadline_passed:
            limit_at = self.deadline_at
        elif lookups.expires_at is None:
            limit_at = lookups.final_from  # the end of the audit window
        else:
            limit_at = lookups.expires_at  # the end of the wait for the last answers
        lookup_at = lookups.due_at if now < lookups.due_at else inf
        return min(now + AUDIT_EVERY_S, limit_at, lookup_at)

    def whole_record(self) -> Completed | None:
        """Return the reported record if it contains all that is known, so that it can replace the entry."""
        if self.arrivals is None or not isinstance(self.closed, Completed):
            return None
        is_looked_up = self.lookups.due_at < inf or self.lookups.answers
        return None if is_looked_up else self.closed  # `Completed` has no lookups

    def record(self, at: float) -> Closed | Completed:
        """Return the record to report. The first one of a plain entry has the compact form `Completed`."""
        is_remote = self.sender is not None and self.sender.is_remote
        acked = self.acked
        if self.arrivals is None or acked is None or self.closed is not None:
            return self._full_record(at, is_remote)
        return Completed(
            self.arrivals,
            self.sent_at,
            acked.at,
            acked.node,
            acked.build,
            at,
            is_remote,
            self.latency_error_s,
            acked.message_id,
            self.round_trip_s,
        )

    def _full_record(self, at: float, is_remote: bool) -> Closed:
        acked = self.acked
        return Closed(
            heartbeat=self.heartbeat,
            sent_at=self.sent_at,
            answered_at=self.answered_at,
            answer=self.answer,
            node=acked.node if acked else None,
            build=acked.build if acked else None,
            looks=self.lookups.answers,
            settled=tuple([state.settled for state in self.routes.values() if state.settled]),
            at=at,
            leaks=self.leaks,
            bug=self.bug,
            remote=is_remote,
            latency_error_s=self.latency_error_s,
            user=self.user,
            round_trip_s=self.round_trip_s,
            message_id=acked.message_id if acked else UNSET,
        )

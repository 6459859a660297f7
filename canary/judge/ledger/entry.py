"""What the ledger knows about one heartbeat: its send, the shard's answer, and its state on each route.

An entry keeps its routes in one of two forms:

    plain      `arrivals` is a compact table, which `fast_path.py` fills. It holds only arrivals that came in
               time and without a fault. That is enough for nearly every heartbeat
    unfolded   `routes` has a `RouteState` for each receiver, which can hold any result. `arrivals` is None

An entry begins plain, and the first read of `routes` unfolds it for good. That changes no result, but costs
time and memory, so the fast path must not read `routes`.
"""

from collections.abc import Iterator, Mapping
from math import inf

from msgspec import UNSET, Struct, UnsetType
from msgspec.structs import replace

from canary.events import (
    UNKNOWN,
    Acked,
    CanaryName,
    Closed,
    End,
    Heartbeat,
    Labels,
    Live,
    Looked,
)
from canary.judge.batches import Arrivals, Completed, with_shape
from canary.judge.ledger.lookups import AUDIT_AFTER_S, AUDIT_EVERY_S, HeartbeatLookups
from canary.judge.ledger.presence import Presence
from canary.judge.ledger.route_state import RouteState
from canary.judge.ledger.senders import LabelledRoutes, SenderRoutes

UNKNOWN_END = End("", UNKNOWN, UNKNOWN)
"""The sender's end of a heartbeat from an earlier run whose sender is not in the present plan."""


class LedgerEntry(Struct, eq=False, gc=False):
    """One heartbeat. `EntryTable.new` makes the entry, `Ledger` fills it in, and `verdicts.py` reads it."""

    # The send, and its time limits.
    heartbeat: Heartbeat
    sender: SenderRoutes | None
    """None if an earlier run sent the heartbeat, and the present plan does not have its sender."""
    sent_at: float
    began_at: float
    """The later one of the due time and `sent_at`. Latency and deadline count from here."""
    overdue_at: float
    """From this time on the heartbeat is looked up if it is missing on a route."""
    deadline_at: float
    lookups: HeartbeatLookups
    resumed: bool = False
    """An earlier run of this agent sent the heartbeat."""
    bug: bool = False
    """A bug in canary or its driver ended the send."""
    sender_end: End = UNKNOWN_END
    """The sender's labels. The node is that of its session, until the accepting node is known."""
    is_copied: bool = False
    """Each receiver is sent a copy of its own, so one arrival does not show that the shard got the others."""

    # The routes.
    labelled: LabelledRoutes | None = None
    """The cache of `current_labels`. None without a sender."""
    arrivals: Arrivals | None = None
    """The routes while the entry is plain."""
    unreported: list[int] = []  # msgspec gives each entry a list of its own
    """The indexes in `arrivals` of the arrivals that have no verdict yet, oldest first."""
    _routes: dict[CanaryName, RouteState] | None = None
    """The routes once the entry is unfolded."""
    undecided: int = 0
    """Number of routes without a verdict."""

    # The shard's answer to the send.
    acked: Acked | None = None
    accepted_at: float = inf
    """A time by which the shard had surely accepted the heartbeat, on this agent's clock. inf: unknown."""
    refused: bool = False
    is_refusal_excused: bool = False
    """The shard is not at fault: the sender had sent too often, or its token had expired."""
    answered_at: float | None = None
    answer: str = "no answer yet"
    """`ACCEPTED`, or the text of the error."""
    failed_http_version: str | UnsetType = UNSET
    """That of a send that has failed."""
    is_send_tried: bool = False
    """True prevents a trial of the send: it was reported already, or must not count in this agent."""

    # The progress of the ledger, and further data for the record (`closed_record.py`).
    leaks: tuple[CanaryName, ...] = ()
    """Outsiders that received the heartbeat."""
    wake_at: float = inf
    """When the ledger must next check this entry. inf: no check is scheduled."""
    deadline_passed: bool = False
    """The ledger has processed the deadline. Facts from after `deadline_at` may be observed before that."""
    closed: Closed | Completed | None = None
    """The latest record that was reported. The first is reported when all routes have a verdict."""
    is_record_due: bool = False
    """A lookup has failed, so the record must be reported again once the lookups are over."""
    round_trip_s: float | UnsetType = UNSET
    """The network's round trip to the shard at the time of the send."""
    latency_error_s: float | None = 0.0
    """For another agent's heartbeat, the largest error that the clocks add to a latency. None: unknown."""
    user: str | UnsetType = UNSET
    """The spare user that sent the heartbeat during a visit."""

    # --- the routes, and the arrivals on them

    @property
    def is_plain(self) -> bool:
        return self.arrivals is not None

    @property
    def routes(self) -> dict[CanaryName, RouteState]:
        """The state of this heartbeat at each receiver. Reading it unfolds the entry."""
        return self._routes or self.unfold()

    def unfold(self) -> dict[CanaryName, RouteState]:
        """Convert the table of a plain entry to a state for each route, and return `routes`."""
        if self._routes is None:
            self._routes = {state.route.receiver: state for state in self._states_from_arrivals()}
            self.arrivals = None
        return self._routes

    def _states_from_arrivals(self) -> Iterator[RouteState]:
        table = self.arrivals
        if table is None or self.sender is None:
            return
        unreported = set(self.unreported)
        for index, receiver in enumerate(self.sender.receivers.members):
            labels = with_shape(table.labels[index], self.heartbeat.shape)
            state = RouteState(table.routes[index], receiver, labels)
            state.receipt = table.receipt(index)
            if state.receipt is not None and index not in unreported:
                state.live = Live.ARRIVED
                state.settled = table.verdict(index)
            yield state

    def note_arrival_order(self, receiver: CanaryName) -> bool:
        """Record that this heartbeat is the next to arrive at a receiver. Return True if it is out of order.

        It is if a later heartbeat has arrived first, although that was sent after the shard had accepted this
        one. Two heartbeats that are on their way at the same time may arrive in either order.
        """
        assert self.sender is not None
        newest_sent_at = self.sender.newest_sent_at(self.heartbeat.shape.channel)
        index = self.sender.receivers.places[receiver]
        if self.sent_at >= newest_sent_at[index]:
            newest_sent_at[index] = self.sent_at
            return False
        return self.accepted_at < newest_sent_at[index]

    def missing_receivers(self) -> tuple[CanaryName, ...]:
        """Return the receivers at which this heartbeat has not arrived."""
        if (
            self.is_plain and not self.undecided
        ):  # all have verdicts, which in a plain entry only arrivals get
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
        self.set_sending_node(acked.node, acked.build)

    def set_sending_node(self, node: str, build: str) -> None:
        """Label all routes with the node that got the send. The sender's session may be on another one."""
        before = self.sender_end
        build = build or UNKNOWN
        if before.node == node and before.build == build:
            return
        self.sender_end = End(before.region, node, build, before.canary)
        if self.arrivals is not None:
            self.arrivals.accept_on(self.sender_end)
        else:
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
        if self.acked is not None or self.lookups.is_found:
            return True
        # An arrival shows it too, even if the shard never confirmed the heartbeat.
        return not self.is_copied and any(state.receipt is not None for state in self.routes.values())

    @property
    def is_acceptance_assumed(self) -> bool:
        """True if the heartbeat is another agent's, and nothing shows that the shard has got all its copies.

        `acked` then stands only for the arrival of one copy. The sender's report sets `accepted_at`.
        """
        is_unreported = self.acked is not None and self.accepted_at == inf
        return self.is_copied and is_unreported and not self.lookups.is_found

    @property
    def is_stored(self) -> bool | None:
        """Whether the heartbeat is in the store, or None if that is unknown."""
        found = self.lookups.stored.found
        if found is not False:
            return found
        if self.is_acceptance_assumed:
            return None  # the shard may never have got this copy
        if self.acked is None and self._first_appeared_after(self.lookups.stored.denied_at):
            return None  # the unconfirmed send may have been stuck until after the store's final "not found"
        return False

    def _first_appeared_after(self, at: float) -> bool:
        """Return True if the heartbeat has arrived or was found by a lookup, but only after the time `at`."""
        seen_at = [state.receipt.at for state in self.routes.values() if state.receipt is not None]
        seen_at += [answer.at for answer in self.lookups.answers if answer.found]
        return bool(seen_at) and min(seen_at) > at

    def is_valid_evidence(self, answer: Looked) -> bool:
        """Return True if the answer of a lookup is valid evidence for or against the shard.

        That needs a confirmed heartbeat. "Not found" also needs a lookup that began at least `AUDIT_AFTER_S`
        seconds after the confirmation.
        """
        if self.acked is None or self.answered_at is None:
            return False
        must_be_stored = answer.began_at >= self.answered_at + AUDIT_AFTER_S
        return answer.found or (must_be_stored and not self.is_acceptance_assumed)

    # --- the next check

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

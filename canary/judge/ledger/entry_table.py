"""Makes the entry of each heartbeat, with its time limits and routes, and keeps it while facts may come.

An entry is *open* while it awaits a verdict or the answer of a lookup. After that it is *finished*, and is
kept for late and duplicate arrivals.
"""

from collections import OrderedDict
from collections.abc import Container, Iterable, Mapping

from canary.config import Heartbeats
from canary.events import ACCEPTED, Acked, Canary, CanaryName, Heartbeat, HeartbeatId, Oracle, Route
from canary.judge.batches import Arrivals, Completed
from canary.judge.ledger.closed_record import compact_replacement
from canary.judge.ledger.entry import LedgerEntry
from canary.judge.ledger.lookups import HeartbeatLookups
from canary.judge.ledger.round_trips import RoundTrips
from canary.judge.ledger.senders import SenderRoutes, senders_of
from canary.judge.ledger.sessions import Sessions

ALL_ORACLES = tuple(Oracle)

FINISHED_KEPT_S = 3600.0
"""Probes and slow heartbeats would take many hours to fill their tables, in which the agent would grow."""


class EntryTable:
    """The entries of all heartbeats. The arguments are those of `Ledger`."""

    def __init__(
        self,
        sessions: Sessions,
        routes: Iterable[Route],
        heartbeats: Heartbeats,
        oracles: Mapping[str, tuple[Oracle, ...]],
        remote_senders: Iterable[Canary],
        kept: int,
        copying: Container[str],
    ) -> None:
        self._sessions = sessions
        self._timing = heartbeats
        self._timings = {timing.shard: heartbeats.of(timing.shard) for timing in heartbeats.shard_timings}
        """The timings of the shards that have their own. The others use `_timing`."""
        self._oracles = oracles
        self._remote_senders = tuple(remote_senders)
        self._kept = kept
        self._copying = copying
        self.senders = self._senders_of(routes)
        self.round_trips = RoundTrips()
        self.open: dict[HeartbeatId, LedgerEntry] = {}
        self.finished: OrderedDict[HeartbeatId, LedgerEntry | Completed] = OrderedDict()
        """The latest `kept` finished heartbeats, of at most `FINISHED_KEPT_S`. For nearly all, the compact
        record is enough, which saves memory. `find` makes an entry from it again if a further fact comes."""

    def set_routes(self, routes: Iterable[Route]) -> None:
        self.senders |= self._senders_of(routes)

    def _senders_of(self, routes: Iterable[Route]) -> dict[CanaryName, SenderRoutes]:
        return senders_of(routes, self._sessions.presences, self._remote_senders)

    def new(self, heartbeat: Heartbeat, sent_at: float, routes: tuple[Route, ...] = ()) -> LedgerEntry:
        """Return an entry that is not in `open` yet. `routes` replace the present ones of its sender."""
        began_at = max(sent_at, heartbeat.due_at)
        deadline_at = began_at + self._timings.get(heartbeat.shard, self._timing).deadline_s
        overdue_at = began_at + self._timing.pause_allowance_s
        oracles = self._oracles.get(heartbeat.shard, ALL_ORACLES)
        lookups = HeartbeatLookups(oracles, final_from=deadline_at + self._timing.audit_window_s)
        sender = self.senders.get(heartbeat.sender)
        if routes and sender is not None and routes is not sender.routes:
            sender = self._senders_of(routes)[heartbeat.sender]
        entry = LedgerEntry(heartbeat, sender, sent_at, began_at, overdue_at, deadline_at, lookups)
        entry.round_trip_s = self.round_trips[heartbeat.shard]
        entry.is_copied = heartbeat.shard in self._copying
        if sender is not None:
            entry.sender_end = sender.presence.here
            entry.undecided = len(sender.routes)
            labels = entry.current_labels(sender, self._sessions.changes).members
            entry.arrivals = Arrivals.awaited(heartbeat, began_at, sender.routes, labels)
        return entry

    def finish(self, entry: LedgerEntry) -> None:
        """Move the entry from the open to the finished ones."""
        if self.open.pop(entry.heartbeat.id, None):
            self.finished[entry.heartbeat.id] = compact_replacement(entry) or entry
            self._forget(entry.heartbeat.due_at - FINISHED_KEPT_S)

    def _forget(self, before_at: float) -> None:
        finished = self.finished
        while len(finished) > self._kept or next(iter(finished.values())).heartbeat.due_at < before_at:
            finished.popitem(last=False)

    def find(self, heartbeat_id: HeartbeatId) -> LedgerEntry | None:
        """Return the entry of a heartbeat, even if it is finished. None if the heartbeat is unknown."""
        known = self.open.get(heartbeat_id) or self.finished.get(heartbeat_id)
        if isinstance(known, Completed):
            known = self.finished[heartbeat_id] = self._reopened(known)
        return known

    def _reopened(self, record: Completed) -> LedgerEntry:
        """Return the entry from which this record was made."""
        heartbeat, table = record.heartbeat, record.arrivals
        entry = self.new(heartbeat, record.sent_at, table.routes)
        entry.arrivals = table
        entry.sender_end = table.labels[0].sender
        entry.accept(
            Acked(
                heartbeat.id,
                record.answered_at,
                record.node,
                record.build,
                message_id=record.message_id,
                http_version=record.http_version,
            )
        )
        entry.answered_at, entry.answer = record.answered_at, ACCEPTED
        entry.is_send_tried = True
        entry.undecided = 0
        entry.closed = record
        entry.latency_error_s = record.latency_error_s
        entry.round_trip_s = record.round_trip_s
        return entry

"""Records and reports ordinary arrivals in batches, because nearly all arrivals are ordinary.

An arrival is *ordinary* if it is in time, intact, in order, the first one at its receiver, and on the session
that the receiver had when the heartbeat was sent. `arrivals.py` handles all others. It would give the same
findings for ordinary ones, but needs several objects for each.
"""

from collections.abc import Sequence

from canary.events import Fact, HeartbeatId, Received
from canary.judge.batches import Deliveries
from canary.judge.ledger.entry import LedgerEntry
from canary.judge.ledger.reports import HeartbeatReports
from canary.judge.ledger.settler import EntrySettler


class FastPath:
    """Collects the arrivals of plain entries (see `entry.py`), until `flush` reports them as delivered.

    An arrival also waits for the shard's confirmation of the send, which names the accepting node. Call
    `flush` before anything that may unfold an entry.
    """

    def __init__(self, report: HeartbeatReports, settler: EntrySettler) -> None:
        self._report = report
        self._settler = settler
        self._ready: dict[HeartbeatId, LedgerEntry] = {}
        """The confirmed entries that have unreported arrivals."""

    def add_arrivals(self, entry: LedgerEntry, facts: Sequence[Fact], start: int) -> int:
        """Add the facts from `start` on, while they are ordinary arrivals of `entry`. Return their number."""
        count = fill_arrivals(entry, facts, start) - start
        if count and entry.acked is not None:
            self._ready[entry.heartbeat.id] = entry
        return count

    def release_waiting(self, entry: LedgerEntry, acked_at: float) -> None:
        """Pass the arrivals that came before the shard's confirmation to the next `flush`."""
        assert entry.arrivals is not None
        for place in entry.unreported:
            entry.arrivals.settled_at[place] = acked_at
        if entry.unreported:
            self._ready[entry.heartbeat.id] = entry

    def flush(self) -> None:
        """Report one `Deliveries` for each ready entry, and close those that have arrived everywhere."""
        for entry in self._ready.values():
            table = entry.arrivals
            assert table is not None
            places = entry.unreported
            entry.unreported = []
            entry.undecided -= len(places)
            at = table.settled_at[places[-1]]
            has_all_routes = len(places) == len(table.routes)
            self._report.out.append(Deliveries(table, range(len(places)) if has_all_routes else places, at))
            self._settler.conclude(entry, at)
        self._ready.clear()


def fill_arrivals(entry: LedgerEntry, facts: Sequence[Fact], start: int) -> int:
    """Write ordinary arrivals to the entry's table, and return the index of the first fact that is none."""
    # The loop is the only code of the ledger that runs for each ordinary delivery, so it avoids calls.
    table = entry.arrivals
    if table is None or entry.sender is None:
        return start
    heartbeat_id = entry.heartbeat.id
    sent_at = entry.sent_at
    receivers = entry.sender.receivers
    newest_sent_at = entry.sender.newest_sent_at(entry.heartbeat.shape.channel)
    for index in range(start, len(facts)):
        fact = facts[index]
        if type(fact) is not Received or fact.heartbeat != heartbeat_id or not fact.intact:
            return index
        place = receivers.places.get(fact.receiver)  # the receiver's index in all columns of the table
        at = fact.at
        if place is None:
            return index  # leaked
        if table.stamps[place] is not None:
            return index  # duplicated
        if at > entry.deadline_at:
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
        entry.unreported.append(place)
    return len(facts)

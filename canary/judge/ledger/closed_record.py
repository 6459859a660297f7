"""Makes the record of a heartbeat, which is reported when all its routes have a verdict.

`Closed` can hold any result. `Completed` is its compact form for a heartbeat without a fault or a lookup.
"""

from math import inf

from msgspec import UNSET

from canary.events import Closed
from canary.judge.batches import Completed
from canary.judge.ledger.entry import LedgerEntry


def record_of(entry: LedgerEntry, at: float) -> Closed | Completed:
    """Return the record to report. Only the first one of a plain, confirmed entry is a `Completed`."""
    is_remote = entry.sender is not None and entry.sender.is_remote
    acked = entry.acked
    if entry.arrivals is None or acked is None or entry.closed is not None:
        return _full_record(entry, at, is_remote)
    return Completed(
        entry.arrivals,
        entry.sent_at,
        acked.at,
        acked.node,
        acked.build,
        at,
        is_remote,
        entry.latency_error_s,
        acked.message_id,
        entry.round_trip_s,
    )


def compact_replacement(entry: LedgerEntry) -> Completed | None:
    """Return the reported record if it contains all that is known, so that it can replace the entry."""
    if entry.arrivals is None or not isinstance(entry.closed, Completed):
        return None
    is_looked_up = entry.lookups.due_at < inf or entry.lookups.answers
    return None if is_looked_up else entry.closed  # `Completed` has no lookups


def _full_record(entry: LedgerEntry, at: float, is_remote: bool) -> Closed:
    acked = entry.acked
    return Closed(
        heartbeat=entry.heartbeat,
        sent_at=entry.sent_at,
        answered_at=entry.answered_at,
        answer=entry.answer,
        node=acked.node if acked else None,
        build=acked.build if acked else None,
        looks=entry.lookups.answers,
        settled=tuple([state.settled for state in entry.routes.values() if state.settled]),
        at=at,
        leaks=entry.leaks,
        bug=entry.bug,
        remote=is_remote,
        latency_error_s=entry.latency_error_s,
        user=entry.user,
        round_trip_s=entry.round_trip_s,
        message_id=acked.message_id if acked else UNSET,
    )

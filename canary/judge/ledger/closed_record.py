"""Makes the record of a heartbeat, which is reported when all its routes have a verdict.

`Closed` can hold any result. `Completed` is its compact form for a *plain* entry, all of whose arrivals were
ordinary (`entry.py`). It has no place for the answers of lookups.
"""

from math import inf

from msgspec import UNSET

from canary.events import Closed
from canary.judge.batches import Completed
from canary.judge.ledger.entry import LedgerEntry


def record_of(entry: LedgerEntry, at: float) -> Closed | Completed:
    """Return the record to report. A later fact, such as the answer of a lookup, causes a further one."""
    is_remote = entry.sender is not None and entry.sender.is_remote
    acked = entry.acked
    plain_table = entry.arrivals  # None unless the entry is plain
    is_first_record = entry.closed is None
    if plain_table is None or acked is None or not is_first_record:
        return _full_record(entry, at, is_remote)
    return Completed(
        plain_table,
        entry.sent_at,
        acked.at,
        acked.node,
        acked.build,
        at,
        is_remote,
        entry.latency_error_s,
        acked.message_id,
        entry.round_trip_s,
        acked.http_version,
    )


def compact_replacement(entry: LedgerEntry) -> Completed | None:
    """Return the reported record if it contains all that is known, so that it can replace the entry."""
    if not entry.is_plain or not isinstance(entry.closed, Completed):
        return None
    is_looked_up = entry.lookups.due_at < inf or entry.lookups.answers
    return None if is_looked_up else entry.closed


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
        http_version=acked.http_version if acked else entry.failed_http_version,
    )

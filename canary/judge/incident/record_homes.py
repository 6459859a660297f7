"""Stores the record of each single shard in a failure of all shards.

Both are `FailureRecord`s. A *failure* is diagnosed from all shards together. A *record* is diagnosed from one
shard alone (`by_shard.py`), for the destinations of alerts that get only that shard.

* Each open record is stored in exactly one open failure, its *home*. It ends with its home at the latest, so
  that every alert about a record is followed by one about its end.
* A second failure may be open on the same shard, and have no record there. The shard's destinations would
  then get that whole failure, and so two alerts for one record. To prevent that, the second failure holds a
  resolved *copy* of the record.
"""

from collections.abc import Collection, Sequence
from itertools import product

from msgspec.structs import replace

from canary.events import (
    FailureRecord,
    IncidentId,
)
from canary.judge.incident.cause.faults import fault_of
from canary.judge.incident.cause.rule import have_one_cause
from canary.judge.incident.course.phases import as_resolved
from canary.judge.incident.limit_to_shards import without_other_shards

ENDED_MAX = 5
"""How many ended records of each shard a failure keeps."""


class RecordHomes:
    """`carried` are the failures that an earlier run has left open, and `shards` those watched now."""

    def __init__(self, carried: Sequence[FailureRecord], shards: Collection[str]) -> None:
        self.failures = {failure.id: failure for failure in carried}
        """The open failures, as they were reported last. The caller keeps them up to date."""
        self._records: dict[IncidentId, dict[IncidentId, FailureRecord]] = {}
        """The records and copies, by the id of the failure that holds them, and then by their own id."""
        for failure in carried:
            self._records[failure.id] = {record.id: record for record in _carried_records(failure, shards)}

    def open_records(self) -> list[tuple[IncidentId, FailureRecord]]:
        """Return each open record, with the id of its home."""
        found = []
        for home, records in self._records.items():
            found += [(home, record) for record in records.values() if record.resolved_wall is None]
        return found

    def records_in(self, failure: IncidentId) -> tuple[FailureRecord, ...]:
        return tuple(self._records.get(failure, {}).values())

    def shards_with_only_ended_records(self) -> set[str]:
        recorded = set[str]()
        for records in self._records.values():
            recorded.update(record.shards[0] for record in records.values())
        return recorded - {record.shards[0] for _, record in self.open_records()}

    def choose_home(self, record: FailureRecord, present: IncidentId | None) -> IncidentId | None:
        """Return the new home of a record, or None if it must end. `present` is its home so far, if any."""
        (shard,) = record.shards
        if present and record.has_stopped:
            home = self.failures[present]
            if shard in home.shards:  # a record that no longer fails stays, and ends with its home
                return present if home.resolved_wall is None else None
        on_shard = [failure for failure in self.failures.values() if shard in failure.shards]
        candidates = [failure for failure in on_shard if failure.resolved_wall is None]
        if not candidates:
            return None
        if len(candidates) == 1:
            return candidates[0].id
        # Prefer a failure with the same cause, then one that no older record has, then the present home.
        fault = fault_of(record)
        taken = self._homes_of_older(record)

        def rank(failure: FailureRecord) -> tuple[bool, bool, bool]:
            return have_one_cause(fault, fault_of(failure)), failure.id not in taken, failure.id == present

        return max(candidates, key=rank).id

    def _homes_of_older(self, record: FailureRecord) -> set[IncidentId]:
        """Return the homes of the open records of the same shard that have opened before `record`."""
        homes = set[IncidentId]()
        for home, older in self.open_records():
            if record.shards[0] in older.shards and older.opened_wall < record.opened_wall:
                homes.add(home)
        return homes

    def store(self, home: IncidentId, record: FailureRecord) -> None:
        records = self._records.setdefault(home, {})
        records[record.id] = record
        of_shard = [kept for kept in records.values() if kept.shards == record.shards]
        ended = [kept.id for kept in of_shard if kept.resolved_wall]
        for record_id in ended[:-ENDED_MAX]:
            del records[record_id]

    def update_copies(self, wall: float) -> None:
        """Give a resolved copy of each open record to the failures of its shard that have no record there.

        Remove the copy once such a failure has an open record of its own.
        """
        for (home, record), failure in product(self.open_records(), self.failures.values()):
            records = self._records.setdefault(failure.id, {})
            of_shard = [kept for kept in records.values() if kept.shards == record.shards]
            has_open_record = any(kept.resolved_wall is None for kept in of_shard)
            if failure.id != home and has_open_record:
                records.pop(record.id, None)
            elif not of_shard and record.shards[0] in failure.shards:
                records[record.id] = as_resolved(record, wall)

    def remove(self, failure: IncidentId) -> Collection[FailureRecord]:
        """Remove a failure, and return the records and copies that it has held."""
        self.failures.pop(failure, None)
        return self._records.pop(failure, {}).values()

    def discard_shard(self, shard: str) -> list[IncidentId]:
        """Remove all records and copies of a shard, and return their ids."""
        discarded = []
        for records in self._records.values():
            for record_id in [key for key, record in records.items() if shard in record.shards]:
                del records[record_id]
                discarded.append(record_id)
        return discarded


def _carried_records(failure: FailureRecord, shards: Collection[str]) -> list[FailureRecord]:
    """Return the records with which a failure of an earlier run continues. `shards` are watched now."""
    records: list[FailureRecord] = []
    for record in failure.by_shard:
        if record.shards[0] in shards:
            records.append(record)
        else:  # no test can end the record of a shard that is no longer watched
            records.append(as_resolved(record, record.counted_wall))
    for shard in failure.shards:  # the earlier run may have made no records
        if shard in shards and not any(shard in record.shards for record in records):
            record_id = IncidentId(f"{shard}/{failure.id}")
            records.append(replace(without_other_shards(failure, [shard]), id=record_id))
    return [replace(record, spans_runs=record.spans_runs or failure.spans_runs) for record in records]

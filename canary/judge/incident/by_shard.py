"""Diagnoses each shard alone, for the destinations of alerts that get only some shards.

One cause on the shards `eu` and `us` is one incident, whose onset, shares, escalations and end are those of
both. A team that gets only `eu` needs the figures of `eu`, and these cannot be separated afterwards. So each
shard has a second `Diagnosis`, which gets only its own trials and alarms. The results go into
`Incident.by_shard`, which `limit_to_shards.py` reads.

Both diagnoses return `FailureRecord`s. In this module, a *failure* is one of all shards together, and a
*record* is one of a single shard. A shard's *readers* are the destinations that get it without the others.
`record_homes.py` decides in which failure each record is stored, which is its *home*.

`FailureFinder` passes the events to `observe` and calls `advance`. Before it reports failures, it passes them
through `store_records` and then `with_records`.
"""

from collections.abc import Callable, Sequence
from functools import partial

from msgspec.structs import replace

from canary.events import (
    Alarm,
    Canary,
    Fact,
    FailureRecord,
    Finding,
    IncidentId,
    Looked,
    Outcome,
    Settled,
    Skipped,
    Stalled,
    Trial,
    Tried,
)
from canary.judge.batches import Batch, Deliveries, Expected, Successes
from canary.judge.bugs import Guard
from canary.judge.incident.changes import RECOUNTED
from canary.judge.incident.course.phases import as_resolved
from canary.judge.incident.diagnosis import Diagnosis, FailureChanged
from canary.judge.incident.joiner import FailureJoiner
from canary.judge.incident.record_homes import RecordHomes

PART = "incidents of single shards"
"""The name of this part of the judge in the report of a bug."""

MakeDiagnosis = Callable[..., Diagnosis]
"""`Diagnosis`, with some of its arguments given."""

Report = tuple[FailureRecord, str]
"""A failure and its *news*: a short text on what has changed, or an empty one."""


class ShardDiagnoses:
    """A diagnosis for each shard of `canaries`. Without canaries it is switched off.

    `carried` are the failures that an earlier run has left open.
    """

    def __init__(
        self,
        canaries: Sequence[Canary],
        make: MakeDiagnosis,
        carried: Sequence[FailureRecord],
        joiner: FailureJoiner,
    ) -> None:
        self._make = make
        self._joiner = joiner
        self._changed: list[FailureChanged] = []
        """The changes of records that `store_records` has not stored yet."""
        self._canaries = canaries
        self._shard_of = {canary.name: canary.shard for canary in canaries}
        shards = dict.fromkeys(self._shard_of.values())
        self._homes = RecordHomes(carried if shards else (), shards)
        self.guards = {
            shard: Guard(PART, partial(self._new_diagnosis, shard), partial(self._on_bug, shard))
            for shard in shards
        }
        """The diagnosis of each shard. After a bug, its `Guard` makes a new one."""

    def _new_diagnosis(self, shard: str) -> Diagnosis:
        continued = [record for _, record in self._homes.open_records() if shard in record.shards]
        canaries = [canary for canary in self._canaries if canary.shard == shard]

        def record_id(wall: float) -> IncidentId:
            return IncidentId(f"{shard}/{wall:.0f}")

        return self._make(record_id, continued, canaries=canaries)

    def _on_bug(self, shard: str, part: str, error: Exception) -> None:
        """Report the bug, and discard the records of the shard. Its readers then get the whole failure."""
        self._joiner.on_bug(part, error)
        # In place, because this may run inside `self._changed += guard.call(...)`.
        self._changed[:] = [changed for changed in self._changed if shard not in changed.failure.shards]
        for name in self._homes.discard_shard(shard):
            self._joiner.memory.trails.pop(name, None)

    def observe(self, event: Fact | Finding | Batch) -> None:
        """Pass an event to the diagnosis of its shard. A stall concerns all."""
        shards = self.guards if isinstance(event, Stalled) else [self._shard_in(event)]
        for shard in shards:
            if guard := self.guards.get(shard):
                self._changed += guard.call(Diagnosis.observe, event) or ()

    def _shard_in(self, event: Fact | Finding | Batch) -> str:
        """Return the shard of an event, or "" if no diagnosis needs it."""
        match event:
            case Outcome(labels=labels) | Trial(labels=labels) | Settled(labels=labels):
                return labels.shard
            case Successes(labels=(labels, *_)) | Expected(labels=(labels, *_)):
                return labels.shard
            case Deliveries():
                return event.arrivals.heartbeat.shard
            case Skipped(sender=canary) | Looked(asker=canary) | Tried(canary=canary):
                return self._shard_of.get(canary, "")
        return event.shard if isinstance(event, Alarm) else ""

    def advance(self, now: float) -> None:
        for guard in self.guards.values():
            guard.advance(now)
            self._changed += guard.call(Diagnosis.advance, now) or ()
            self._changed += guard.call(Diagnosis.recount, now, self._joiner.is_ending) or ()

    def store_records(self, reports: Sequence[Report], now: float) -> list[Report]:
        """Store the changed records in their homes, and return the reports that are due.

        These are `reports`, and one for each further failure whose records have changed.
        """
        if not self.guards or not (reports or self._changed):
            return list(reports)
        self._homes.failures |= {failure.id: failure for failure, _ in reports}
        wall = now + self._joiner.wall_offset_s
        news_of = self._store_changes(wall)
        self._homes.update_copies(wall)
        # An old failure is reported seldom unless it has news. So the news of a record count as its own.
        due = [(failure, news or news_of.get(failure.id, "")) for failure, news in reports]
        reported = {failure.id for failure, _ in reports}
        due += [(self._homes.failures[home], news) for home, news in news_of.items() if home not in reported]
        return due

    def with_records(self, reports: Sequence[Report]) -> list[Report]:
        """Return `reports`, with the stored records of each failure in its `by_shard`."""
        return [
            (replace(failure, by_shard=self._homes.records_in(failure.id)), news) for failure, news in reports
        ]

    def _store_changes(self, wall: float) -> dict[IncidentId, str]:
        """Store each open or changed record. Return the news of each failure whose records have changed."""
        old_homes = {record.id: home for home, record in self._homes.open_records()}
        records = {record.id: record for _, record in self._homes.open_records()}
        records |= {changed.failure.id: changed.failure for changed in self._changed}
        reasons = {changed.failure.id: changed.reason for changed in self._changed}
        self._changed.clear()
        news_of: dict[IncidentId, str] = {}
        for record in records.values():
            news_of |= self._update_home(record, old_homes.get(record.id), reasons.get(record.id), wall)
        return news_of

    def _update_home(
        self, record: FailureRecord, old_home: IncidentId | None, reason: str | None, wall: float
    ) -> dict[IncidentId, str]:
        """Choose a home for a record, and store it there. Return the news for its old and its new home.

        `reason` is None if the record has not changed. A record without a home ends.
        """
        news_of: dict[IncidentId, str] = {}
        home = self._homes.choose_home(record, old_home)
        has_moved = home != old_home
        if home is None or record.resolved_wall is not None:
            self._stop_diagnosing(record, wall - self._joiner.wall_offset_s)
        if old_home is not None and has_moved:  # the alert under its old home must end
            self._homes.store(old_home, as_resolved(record, wall))
            news_of[old_home] = RECOUNTED
        if home is not None and (reason is not None or has_moved):
            self._homes.store(home, record)
            news_of[home] = f"on {record.shards[0]}: {RECOUNTED if reason is None else reason}"
        return news_of

    def _stop_diagnosing(self, record: FailureRecord, now: float) -> None:
        self.guards[record.shards[0]].call(Diagnosis.drop, record.id, now)
        self._joiner.memory.trails.pop(record.id, None)

    def drop(self, failure: IncidentId, now: float) -> None:
        """Stop following a failure and its records."""
        for record in self._homes.remove(failure):
            if record.resolved_wall is None:
                self._stop_diagnosing(record, now)

    def healed(self) -> set[str]:
        """Return the shards whose records have all ended, although their failure goes on elsewhere.

        Their alarms must end, so that a further failure raises a new one and opens a new record.
        """
        return self._homes.shards_with_only_ended_records()

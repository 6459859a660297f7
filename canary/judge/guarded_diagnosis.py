"""Turns alarms into failures, also while a bug keeps the diagnosis from working.

The *diagnosis* is `Diagnosis`, which joins alarms into failures and locates them. It runs in a `Guard`, whose
`call` returns None after a bug. `PlainFailures` then takes over the open failures, and makes a *plain*
failure, which is not located, for each new alarm. So a bug suppresses no alarm.
"""

from collections.abc import Callable, Iterable, Sequence

from canary.config import Detection
from canary.events import Alarm, FailureRecord, IncidentId, Kind
from canary.judge.bugs import Guard
from canary.judge.incident.by_shard import Report
from canary.judge.incident.diagnosis import Diagnosis, FailureChanged
from canary.judge.incident.joiner import FailureJoiner
from canary.judge.incident.plain import PlainFailures


class GuardedDiagnosis:
    """The open failures of one `FailureFinder`, which passes its events to `guard` and to `plain`.

    Args:
        make: returns a diagnosis that continues the given failures.
        carried: the open failures to continue at the start.
    """

    def __init__(
        self,
        make: Callable[[list[FailureRecord]], Diagnosis],
        carried: Sequence[FailureRecord],
        detection: Detection,
        joiner: FailureJoiner,
    ) -> None:
        self._joiner = joiner
        self.paging: dict[str, set[Kind]] = {}
        """The result of the last `update_paging`, which makes a new dictionary each time."""
        self._diagnosed = {failure.id: failure for failure in carried}
        """The open failures of the diagnosis as they were reported last."""
        self.plain = PlainFailures(detection, joiner.wall_offset_s, joiner.new_id)
        self.guard = Guard("incidents", lambda: make(list(self._diagnosed.values())), self._on_bug)

    def page(self, alarm: Alarm) -> list[Report]:
        """Add an alarm to an open failure or a new one, and return the failures that have changed."""
        if self.plain.failure_for(alarm) is None:
            reports = self._store(self.guard.call(Diagnosis.observe, alarm))
            if reports:
                return reports
        return [self.plain.page(alarm)]

    def evaluate(self, now: float) -> list[Report]:
        """Return the diagnosed failures that open, change or end."""
        return self._store(self.guard.call(Diagnosis.advance, now))

    def remaining_reports(self, now: float) -> list[Report]:
        """Return the diagnosed failures with new counts, and the plain ones that have ended or returned.

        Call it after the reports of `evaluate` were processed.
        """
        recounted = self._store(self.guard.call(Diagnosis.recount, now, self._joiner.is_ending))
        reports = [(failure, "") for failure, _ in recounted]  # new counts are no news
        reports += self.plain.advance(now)
        return reports

    @property
    def has_failures(self) -> bool:
        return bool(self._diagnosed or self.plain.symptoms)

    def drop(self, failure: IncidentId, now: float) -> None:
        self._diagnosed.pop(failure, None)
        self.guard.call(Diagnosis.drop, failure, now)
        self.plain.drop(failure)

    def update_paging(self, healed_shards: Iterable[str]) -> None:
        """Set `paging` to the kinds of the open failures on each shard, except on `healed_shards`."""
        self.paging = self.guard.call(lambda diagnosis: diagnosis.paging) or {}
        for shard, kind in self.plain.symptoms:
            self.paging.setdefault(shard, set()).add(kind)
        for shard in healed_shards:
            self.paging.pop(shard, None)

    def _store(self, changes: Sequence[FailureChanged] | None) -> list[Report]:
        """Store the changed failures of the diagnosis, and return each with its news."""
        reports = []
        for change in changes or ():
            self._diagnosed[change.failure.id] = change.failure
            reports.append((change.failure, change.reason))
        return reports

    def _on_bug(self, part: str, error: Exception) -> None:
        """Report a bug in the diagnosis, and continue its open failures as plain ones."""
        self._joiner.on_bug(part, error)
        while self._diagnosed:
            _, failure = self._diagnosed.popitem()
            self.plain.adopt(failure, self.paging)

"""Counts the trials of one kind of failure since its onset, by route and labels.

Each combination of route and labels is a *cell*. From the cells, `place/explain.py` finds which labels stand
out since the onset, which may be longer ago than the `TrialHistory` reaches. The share of failures that an
alert states comes from `share/`, and not from here.

`TrialRecord.shows(kind)` is True for a failure of that kind, False for a success, and None if the trial is
neither so far. Trials are dated by when they were due.
"""

from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, replace
from itertools import islice
from math import inf

from canary.bounded import put_bounded
from canary.events import Conjunction, HeartbeatId, IncidentId, Kind, Labels, Rate, Route
from canary.judge.place.scope import matches
from canary.judge.record.trial_record import TrialRecord

CELLS_MAX = 4000
"""Upper limit of combinations of route and labels. It protects the memory from a shard that reports new node
names without end.

A shard of 36 routes has 600, for all message shapes and both ages of a session, and as many more with each
stage of a rollout.
"""

FAILURES_MAX = 500
"""Failed trials that are kept to find the last one. Those of the last seconds may still be taken back."""

EXCLUSIONS_MAX = 20
"""Other incidents whose places are kept, the latest ones."""

MISSING_MAX = 10_000
"""Missing heartbeats that are kept, for the examples and the kind of failure: an hour of three silent senders
at 1 Hz."""
EXAMPLES_MAX = 5
"""The first heartbeats in `missing` are never dropped for room, because alerts name them as examples."""


@dataclass(frozen=True, slots=True)
class Exclusion:
    """The trials that one incident leaves out because another counts them. Each failure counts once."""

    places: tuple[Conjunction, ...]
    """Where that incident is. Each place is a set of conditions on labels, such as one receiving node."""
    kept: tuple[Conjunction, ...] = ()
    """The places among them whose trials are counted here nevertheless, because this incident is the older
    one."""
    until_at: float = inf
    """When that incident ended. inf: it is open."""

    def concerns(self, trial: TrialRecord) -> bool:
        """Return True if the trial was made at the place of that incident, while it was open."""
        return trial.due_at < self.until_at and any(matches(place, trial.labels) for place in self.places)

    def takes(self, trial: TrialRecord) -> bool:
        """Return True if only that incident counts the trial."""
        return self.concerns(trial) and not any(matches(place, trial.labels) for place in self.kept)


@dataclass(slots=True)
class _CellCount:
    failed: int = 0
    total: int = 0


class TrialCounts:
    """The counted trials of one `AlarmTally`: those since its onset that no other incident has taken.

    If the result or the labels of a trial change, `count` its old record with -1, and its new one with +1.
    """

    def __init__(self, alarm: Kind, since: float) -> None:
        self._alarm = alarm
        self._since: dict[str, float] = {}
        """For each shard that has raised an alarm, from when its trials count."""
        self._default_since = since
        """From when the trials of the other shards count."""
        self.exclusions: dict[IncidentId, Exclusion] = {}
        self._cells: dict[tuple[Route, Labels], _CellCount] = {}
        self.missing: dict[HeartbeatId, int] = {}
        """For each heartbeat with failed trials, their number."""
        self._failures: dict[tuple[Route, float], TrialRecord] = {}
        """The latest failed trials, by their routes and due times."""
        self._has_news = False

    # --- counting

    def count(self, trial: TrialRecord, sign: int) -> None:
        """Add a trial with the `sign` +1, or remove it with -1. It is ignored unless it `is_counted`."""
        failed = trial.shows(self._alarm)
        if failed is None or not self.is_counted(trial):
            return
        key = trial.route, trial.labels
        cell = self._cells.get(key)
        if cell is None:
            if sign < 0 or len(self._cells) >= CELLS_MAX:
                return
            cell = self._cells[key] = _CellCount()
        cell.total += sign
        if failed:
            cell.failed += sign
            self._has_news = True
            self._count_failure(trial, sign)
            if trial.heartbeat:
                self._count_missing(trial.heartbeat, sign)

    def _count_failure(self, trial: TrialRecord, sign: int) -> None:
        self._failures.pop((trial.route, trial.due_at), None)
        if sign > 0:
            put_bounded(self._failures, (trial.route, trial.due_at), trial, FAILURES_MAX)

    def _count_missing(self, heartbeat: HeartbeatId, sign: int) -> None:
        left = self.missing.get(heartbeat, 0) + sign
        if left > 0:
            self.missing[heartbeat] = left
        else:
            self.missing.pop(heartbeat, None)
        if len(self.missing) > MISSING_MAX:
            # Drop the oldest one that is no example.
            del self.missing[next(islice(self.missing, EXAMPLES_MAX, None))]

    def take_news(self) -> bool:
        """Return True if the count of failed trials has changed since the last call."""
        has_news, self._has_news = self._has_news, False
        return has_news

    # --- which trials count

    def is_counted(self, trial: TrialRecord) -> bool:
        """Return False if this trial was due before the failure began, or belongs to another incident."""
        if trial.due_at < self._counted_from(trial.labels.shard):
            return False
        if not self.exclusions:
            return True
        return not any(exclusion.takes(trial) for exclusion in self.exclusions.values())

    def is_shared(self, trial: TrialRecord) -> bool:
        """Return True if the trial was made at the place of another incident, which may have failed it."""
        return any(exclusion.concerns(trial) for exclusion in self.exclusions.values())

    def _counted_from(self, shard: str) -> float:
        return self._since.get(shard, self._default_since)

    def begin_on(self, shard: str, since: float, past: Iterable[TrialRecord]) -> None:
        """Count the trials of this shard from `since` on, or from an earlier `since` of a previous call.

        `past` are the recent trials of all shards. Those that now count are added, and the others removed.
        """
        old_since = self._counted_from(shard)
        new_since = min(since, self._since.get(shard, since))
        on_shard = [trial for trial in past if trial.labels.shard == shard]
        # `count` ignores the trials before `_counted_from`. So the first loop has an effect only if that
        # time moves forward, and the second only if it moves back.
        for trial in on_shard:
            if trial.due_at < new_since:
                self.count(trial, -1)
        self._since[shard] = new_since
        for trial in on_shard:
            if trial.due_at < old_since:
                self.count(trial, +1)

    def exclude(self, other: IncidentId, exclusion: Exclusion, past: Iterable[TrialRecord]) -> None:
        """Stop counting the trials of the incident `other`, and count those in `past` again."""
        recent = list(past)
        for trial in recent:
            self.count(trial, -1)
        self.exclusions.pop(other, None)
        put_bounded(self.exclusions, other, exclusion, EXCLUSIONS_MAX)
        for trial in recent:
            self.count(trial, +1)

    def stop_excluding(self, other: IncidentId, at: float) -> None:
        """Count the trials of the ended incident `other` here too, if they were due at `at` or later."""
        if exclusion := self.exclusions.get(other):
            self.exclusions[other] = replace(exclusion, until_at=at)

    # --- the cells

    @property
    def cell_count(self) -> int:
        return len(self._cells)

    def labels(self) -> Collection[Labels]:
        """Return the labels of all counted trials, successful ones included."""
        return {labels for (_, labels), cell in self._cells.items() if cell.total}

    def failed_cells(self) -> Iterator[tuple[Route, Labels]]:
        return (key for key, cell in self._cells.items() if cell.failed)

    def failed_routes(self) -> set[Route]:
        return {route for route, _ in self.failed_cells()}

    def fails_in(self, shard: str) -> bool:
        return any(labels.shard == shard for _, labels in self.failed_cells())

    def rates_by_labels(self) -> dict[Labels, Rate]:
        """Return the counts of all trials. Routes with equal labels are added up."""
        sums: dict[Labels, Rate] = {}
        for (_, labels), cell in self._cells.items():
            failed, total = cell.failed, cell.total
            if not total:
                continue
            known = sums.get(labels)
            sums[labels] = Rate(known.missed + failed, known.total + total) if known else Rate(failed, total)
        return sums

    # --- the latest failed trials

    @property
    def failures(self) -> Collection[TrialRecord]:
        """The latest failed trials, in the order in which they were counted."""
        return self._failures.values()

    def failure_times(self) -> list[float]:
        """Return the different due times of the latest failed trials, oldest first."""
        return sorted({due_at for _, due_at in self._failures})

    @property
    def newest_at(self) -> float:
        """When the last failed trial was due, on any route. -inf if there is none."""
        return max(self.failure_times(), default=-inf)

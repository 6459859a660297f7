"""Reads the sums of a period, and divides it by shard and function: regular or planned, watched or not."""

from collections import defaultdict
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from itertools import chain
from math import inf
from typing import NamedTuple

from canary.functions import TEXT
from canary.journal.group import JournalRecords
from canary.journal.sums import Stretch, joined
from canary.journal.sums.probes import probe_periods, probe_sums_between
from canary.journal.sums.reading import sums_between
from canary.journal.sums.runs import WatchedFunction
from canary.journal.sums.stretches import ALWAYS, between, common, united, without
from canary.outputs.report.timeline import TimeSpan
from canary.outputs.slo.history import ServiceHistory
from canary.outputs.slo.tally import Measurements


@dataclass(slots=True)
class LevelSums:
    """The sums of one shard and function."""

    regular: Measurements = field(default_factory=Measurements)
    planned: Measurements = field(default_factory=Measurements)

    @property
    def has_deliveries(self) -> bool:
        return bool(self.regular.days or self.planned.days)

    def measured(self, region: str = "") -> list[Stretch]:
        """Return when deliveries to a region, or to any, were judged."""
        return united([*_measured(self.regular, region), *_measured(self.planned, region)])


def _measured(sums: Measurements, region: str = "") -> list[Stretch]:
    return united(chain.from_iterable(times for name, times in sums.measured.items() if region in ("", name)))


class LevelTimes(NamedTuple):
    """The parts of a period for one shard and function, each a set of times."""

    regular: list[Stretch]
    """In service, and no planned work."""
    planned: list[Stretch]
    measured: list[Stretch]
    """The times for which judged deliveries stand."""
    watched: list[Stretch]
    """`measured`, and the short gaps in which an agent ran."""
    by_region: dict[str, tuple[list[Stretch], list[Stretch]]]
    """For each region, the regular time in which it had to watch, and the time that it has watched."""


class PeriodSums:
    """The sums of a period by shard and function.

    Those that must be reported are there even if they are empty.
    """

    def __init__(
        self,
        journal: JournalRecords,
        span: TimeSpan,
        expected: Sequence[str],
        only: Collection[str],
        stored_only: bool,
    ) -> None:
        self._span, self._expected = span, expected
        self._history = ServiceHistory(journal, span)
        self._planned_times: dict[WatchedFunction, list[Stretch]] = {}
        self._probed = probe_periods(journal)
        self.sums = defaultdict[WatchedFunction, LevelSums](LevelSums)
        known = [
            WatchedFunction(shard, function)
            for shard, functions in self._probed.items()
            for function in functions
        ]
        known += [subject for subject in self._history.subjects if not subject.region]
        for subject in known:
            if subject.shard in expected and (not only or subject.shard in only):
                self.sums[subject] = LevelSums()
        for shard in only or expected:
            self.sums[WatchedFunction(shard)] = LevelSums()

        heartbeat_sums = sums_between(journal, span.begin_wall, span.end_wall, stored_only=stored_only)
        for slot_sum in chain(heartbeat_sums, probe_sums_between(journal, span.begin_wall, span.end_wall)):
            key = slot_sum.key
            if not only or key.shard in only:
                sums = self.sums[WatchedFunction(key.shard, key.function)]
                (sums.planned if key.planned else sums.regular).add(slot_sum)
        for sums in self.sums.values():
            sums.regular.finish()
            sums.planned.finish()

    def times_of(self, subject: WatchedFunction) -> LevelTimes:
        in_service = list(between(self._in_service(subject), self._span.begin_wall, self._span.end_wall))
        planned = common(in_service, self._planned(subject))
        regular = without(in_service, planned)
        by_region = {}
        for from_region in self._history.subjects:
            if from_region.region and WatchedFunction(from_region.shard, from_region.function) == subject:
                due = common(regular, self._history.in_service(from_region) or [])
                by_region[from_region.region] = due, self._watched(from_region, due)
        measured = without(self.sums[subject].measured(), self._stopped(subject))
        return LevelTimes(regular, planned, measured, self._watched(subject, in_service), by_region)

    def _in_service(self, subject: WatchedFunction) -> list[Stretch]:
        sums = self.sums[subject]
        measured = without(sums.measured(), self._stopped(subject))
        configured = self._history.in_service(subject)
        if configured is None:
            # An older version recorded only its last configuration. What that lacks was removed after its
            # last delivery.
            if subject.function == TEXT:
                is_present = not self._expected or subject.shard in self._expected
            else:
                is_present = not self._probed or subject.function in self._probed.get(subject.shard, ())
            configured = [ALWAYS] if is_present else [(-inf, last) for _, last in measured[-1:]]
        if subject.function != TEXT:
            configured = common(
                configured, self._history.in_service(WatchedFunction(subject.shard)) or [ALWAYS]
            )
            # The last probe before a removal stands for a whole period. It must not prolong the service.
            first_configured_wall = configured[0][0] if configured else inf
            measured = list(between(measured, -inf, first_configured_wall))
        return united([*configured, *measured])

    def _planned(self, subject: WatchedFunction) -> list[Stretch]:
        # Heartbeats show the borders of a window more exactly than probes do.
        text = WatchedFunction(subject.shard)
        if text in self.sums and self.sums[text].has_deliveries:
            subject = text
        if subject not in self._planned_times:
            self._planned_times[subject] = self._find_planned(subject)
        return self._planned_times[subject]

    def _find_planned(self, subject: WatchedFunction) -> list[Stretch]:
        sums = self.sums[subject]
        seen = _measured(sums.planned)
        # No window excuses a time that the agents have recorded as regular.
        seen_regular = without(without(_measured(sums.regular), self._stopped(subject)), seen)
        return without(united([*joined(seen), *self._history.planned(subject.shard)]), seen_regular)

    def _stopped(self, subject: WatchedFunction) -> list[Stretch]:
        sums = self.sums[WatchedFunction(subject.shard, subject.function)]
        # With a wrong clock, an agent dates its pauses differently from the heartbeats of other agents.
        has_wrong_clock = any(tally.untimed for _, tally in sums.regular.tallies())
        return [] if has_wrong_clock else self._history.stopped(subject)

    def _watched(self, subject: WatchedFunction, times: Sequence[Stretch]) -> list[Stretch]:
        measured = self.sums[WatchedFunction(subject.shard, subject.function)].measured(subject.region)
        # The borders are stretches of no length, so that a short gap beside them counts like any other.
        borders = [(wall, wall) for stretch in times for wall in stretch]
        bridged = united(joined([*measured, *borders])) if measured else []
        return without(common(times, bridged), self._stopped(subject))

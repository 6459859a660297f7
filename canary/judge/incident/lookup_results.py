"""Names the failure of missing heartbeats by the results of their lookups in the store and in the replay.

The alarm is always `undelivered`. The first row that holds for most of the heartbeats gives the kind:

    the store lacks them                   lost
    the replay lacks them                  unreplayed
    they have arrived after the deadline   late
    otherwise                              undelivered

`name_stale` does the same for the alarm `stale`, which means that first lookups have found nothing.

An *oracle* is the store or the replay. A *verdict* is the final result of one delivery.
"""

from collections.abc import Collection
from dataclasses import dataclass, field

from msgspec.structs import replace

from canary.bounded import put_bounded
from canary.events import FAILED, HeartbeatId, Kind, Looked, Oracle, Rate, Route, Settled, Verdict
from canary.judge.incident.symptom_summary import SymptomSummary
from canary.judge.record.trial_record import TrialRecord

MISSING_MAX = 10_000
"""Missing heartbeats that are kept, for the examples and the kind of failure: an hour of three silent senders
at 1 Hz."""
RESULTS_MAX = 2 * MISSING_MAX
"""Upper limit of each table of `LookupResults`."""

CARRIED_VERDICTS = 30
"""If an earlier run has found the kind `late`, that counts as this many late verdicts on each route."""


@dataclass(slots=True)
class LookupResults:
    """Records which of the heartbeats that did not arrive are in the store, and which in the replay.

    Pass each answer to `observe`, and each verdict to `settle`. Results are kept even while no incident is
    open, because they arrive before the alarm. The dicts with the value None are ordered sets.
    """

    answers: dict[tuple[HeartbeatId, Oracle], bool] = field(default_factory=dict)
    """Whether the store or the replay has a heartbeat. False only once its last lookup has found nothing."""
    verdicts: dict[tuple[HeartbeatId, Route], Verdict] = field(default_factory=dict)
    unfound: dict[HeartbeatId, None] = field(default_factory=dict)
    """The heartbeats that a lookup did not find in the store. A store may lag, so that is no answer yet."""
    stranded: dict[HeartbeatId, None] = field(default_factory=dict)
    """The heartbeats that a lookup found only on their sender's server."""
    _noted_at: dict[HeartbeatId, float] = field(default_factory=dict)
    """The time of the last event about each heartbeat."""

    def forget(self, before_at: float) -> None:
        """Drop the results of the heartbeats whose last event was before this time."""
        kept = self._noted_at = {name: at for name, at in self._noted_at.items() if at >= before_at}
        self.answers = {key: found for key, found in self.answers.items() if key[0] in kept}
        self.verdicts = {key: verdict for key, verdict in self.verdicts.items() if key[0] in kept}
        self.unfound = {name: None for name in self.unfound if name in kept}
        self.stranded = {name: None for name in self.stranded if name in kept}

    def observe(self, event: Looked) -> None:
        put_bounded(self._noted_at, event.heartbeat, event.at, RESULTS_MAX)
        if event.is_stranded:
            put_bounded(self.stranded, event.heartbeat, None, RESULTS_MAX)
        if event.found:
            self.answer(event.heartbeat, event.oracle, True)
        elif event.found is False and event.oracle is Oracle.STORED:
            put_bounded(self.unfound, event.heartbeat, None, RESULTS_MAX)

    def answer(self, heartbeat: HeartbeatId, oracle: Oracle, found: bool) -> None:
        put_bounded(self.answers, (heartbeat, oracle), found, RESULTS_MAX)

    def settle(self, event: Settled) -> None:
        """Store a verdict with the results of its lookups, for `judge`.

        A verdict that is no failure is ignored.
        """
        if event.verdict not in FAILED:
            return
        put_bounded(self._noted_at, event.heartbeat, event.at, RESULTS_MAX)
        put_bounded(self.verdicts, (event.heartbeat, event.route), event.verdict, RESULTS_MAX)
        if event.stored is not None:
            self.answer(event.heartbeat, Oracle.STORED, event.stored)
        if event.replayed is not None:
            self.answer(event.heartbeat, Oracle.REPLAYED, event.replayed)

    def describe(
        self, missing: Collection[HeartbeatId], carried: SymptomSummary, routes: Collection[Route]
    ) -> SymptomSummary:
        """Return `carried` with the kind that `judge` finds, and with all counts of lookups."""
        kind, stored, replayed = self.judge(missing, carried, routes)
        unanswered = {heartbeat for heartbeat in missing if (heartbeat, Oracle.STORED) not in self.answers}
        unfound = len(self.unfound.keys() & unanswered)
        stranded = carried.stranded + len([heartbeat for heartbeat in missing if heartbeat in self.stranded])
        return replace(
            carried, kind=kind, stored=stored, replayed=replayed, unfound=unfound, stranded=stranded
        )

    def judge(
        self,
        missing: Collection[HeartbeatId],
        carried: SymptomSummary,
        routes: Collection[Route] | None = None,
    ) -> tuple[Kind, Rate, Rate]:
        """Return the kind that most lookups of `missing` show, and how many the store and the replay lack.

        The lookups of `carried`, the record of an earlier run, are added, and its kind is returned if nothing
        is known. Only the verdicts of `routes` count, if they are given.
        """
        stored = self._absent(missing, Oracle.STORED, carried.stored)
        replayed = self._absent(missing, Oracle.REPLAYED, carried.replayed)
        verdicts = self._verdicts_of(missing, routes)
        # A late heartbeat is `undelivered` until it arrives, so the first verdicts after a restart must not
        # decide alone. The verdicts of the earlier run were not stored, so their number is assumed.
        earlier_late = CARRIED_VERDICTS * len(carried.routes) if carried.kind is Kind.LATE else 0
        late = Rate(earlier_late + verdicts.count(Verdict.LATE), earlier_late + len(verdicts))
        if stored.share > 0.5:
            kind = Kind.LOST
        elif replayed.share > 0.5:
            kind = Kind.UNREPLAYED
        elif late.share > 0.5:
            kind = Kind.LATE
        elif verdicts or stored.total or replayed.total:
            kind = Kind.UNDELIVERED
        else:
            kind = carried.kind
        return kind, stored, replayed

    def name_stale(self, trials: Collection[TrialRecord]) -> Kind:
        """Return `stale`, `unreplayed` or `lost` for `trials`, whose first lookups found nothing.

        They are `stale` if most of their heartbeats have appeared later, or while no final answer shows more.
        """
        missing = {trial.heartbeat for trial in trials if trial.heartbeat}
        unstored = missing & self.unfound.keys()
        # A trial does not name its oracle. If the store had most of them at once, the replay lacked them.
        is_of_store = 2 * len(unstored) >= len(missing)
        if is_of_store:
            appeared = self._count_found(unstored, Oracle.STORED)
        else:
            appeared = self._count_found(missing, Oracle.REPLAYED)
        # A trial gets a further kind, `lost` or `unreplayed`, if its last lookup finds nothing either.
        stayed_absent = len([trial for trial in trials if trial.failed.keys() != {Kind.STALE}])
        # The majority decides, because a repair may bring back the last few of many that are gone.
        if appeared > stayed_absent:
            return Kind.STALE
        if not is_of_store and self._count_found(missing, Oracle.STORED):
            return Kind.UNREPLAYED  # a client that reconnects now misses them, and the history has them
        return Kind.LOST if any(Kind.LOST in trial.failed for trial in trials) else Kind.STALE

    def _verdicts_of(
        self, missing: Collection[HeartbeatId], routes: Collection[Route] | None
    ) -> list[Verdict]:
        verdicts = []
        for (heartbeat, route), verdict in self.verdicts.items():
            if heartbeat in missing and (routes is None or route in routes):
                verdicts.append(verdict)
        return verdicts

    def _count_found(self, heartbeats: Collection[HeartbeatId], oracle: Oracle) -> int:
        return self._answers_of(heartbeats, oracle).count(True)

    def _absent(self, missing: Collection[HeartbeatId], oracle: Oracle, carried: Rate) -> Rate:
        """Return how many of the answered lookups have found nothing, with those of an earlier run."""
        answers = self._answers_of(missing, oracle)
        return Rate(carried.missed + answers.count(False), carried.total + len(answers))

    def _answers_of(self, heartbeats: Collection[HeartbeatId], oracle: Oracle) -> list[bool]:
        lookups = ((heartbeat, oracle) for heartbeat in heartbeats)
        return [self.answers[lookup] for lookup in lookups if lookup in self.answers]

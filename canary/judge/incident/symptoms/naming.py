"""Names a symptom, and finds its error text and its examples.

The alarm for missing heartbeats is always `undelivered`. Their *lookups* in the store and in the replay (the
*oracles*) decide the kind. The first row that holds for most of the heartbeats gives it:

    the store lacks them                   lost
    the replay lacks them                  unreplayed
    they have arrived after the deadline   late
    otherwise                              undelivered

`name_stale` does the same for the alarm `stale`, which means that first lookups have found nothing.

A symptom is described twice: over its whole time (`past`), and as it is now (`present`). For example, the
first missing heartbeats were in the store, so the past is `undelivered`. The latest ones are not, so the
present is `lost`.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from itertools import islice
from math import inf

from msgspec import Struct, convert
from msgspec.structs import replace

from canary.bounded import put_bounded
from canary.events import (
    FAILED,
    FailureRecord,
    HeartbeatId,
    Kind,
    Looked,
    Oracle,
    Rate,
    Route,
    Scope,
    Settled,
    Verdict,
)
from canary.judge.incident.symptoms.counts import EXAMPLES_MAX, MISSING_MAX
from canary.judge.incident.symptoms.tally import AlarmTally
from canary.judge.place.locate import Location
from canary.judge.place.scope import rule_set
from canary.judge.record.trial_record import TrialRecord

NOTHING = Rate(0, 0)


class SymptomSummary(Struct, frozen=True, gc=False):
    """The name, place and evidence of one symptom over some time. The fields are as in `FailureRecord`."""

    kind: Kind
    scope: Scope = Scope((), NOTHING)
    reason: str = ""
    examples: tuple[HeartbeatId, ...] = ()
    stored: Rate = NOTHING
    replayed: Rate = NOTHING
    unfound: int = 0
    stranded: int = 0
    routes: tuple[Route, ...] = ()
    """Only those that an earlier run has recorded. `Symptom.routes` has all."""

    @staticmethod
    def carried_in(failure: FailureRecord) -> SymptomSummary:
        """Return the leading symptom of an incident that an earlier run has left open."""
        summary = convert(failure, SymptomSummary, from_attributes=True)
        return replace(summary, unfound=0)  # their lookups have ended with that run


def read_alike(first: str, second: str) -> bool:
    """Return True if two error texts differ only in numbers and addresses, or if one is still empty."""
    return not first or not second or plain_words(first) == plain_words(second)


def plain_words(text: str) -> list[str]:
    """Return an error text without numbers and addresses, which differ between nodes with the same fault."""
    return [word for word in text.split() if word.strip(".,:;()").isalpha()]


def usual_reason(kind: Kind, trials: Iterable[TrialRecord]) -> str:
    """Return the most frequent error text of this kind of failure, or an empty string.

    Texts that `read_alike` count together. In a tie the later text wins, because the first may only come from
    the restart with which a faulty build arrived.
    """
    counts = Counter(trial.failed[kind] for trial in trials if trial.failed.get(kind))
    if not counts:
        return ""
    groups = defaultdict[tuple[str, ...], Counter[str]](Counter)
    for text, count in counts.items():
        groups[tuple(plain_words(text))][text] = count
    largest_group = max(reversed(groups.values()), key=Counter.total)
    [(text, _)] = largest_group.most_common(1)
    return text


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


LOOKED_UP_S = 15.0
"""The heartbeats that are missing now must have failed for this long before their lookups can give the
present another kind than the past. Until then they may still arrive, or be found."""

ERROR_S = 5.0
"""The present error is the most frequent one of this time before the last failure."""


REPAIR_S = 5.0
"""The error texts of this time before the last failure are ignored. They may come from the restart that has
repaired the chat."""


class Names(Struct, frozen=True, gc=False):
    """The answer of `name`."""

    past: SymptomSummary
    present: SymptomSummary
    carried: SymptomSummary
    """What an earlier run has found. The findings of this run are added to it."""
    kind: Kind
    """The kind of the whole time."""
    proposed: Kind
    """The kind that the lookups show. It replaces `kind` if they do so twice in a row."""

    @staticmethod
    def first(carried: SymptomSummary) -> Names:
        return Names(carried, carried, carried, carried.kind, carried.kind)


def name(
    tally: AlarmTally, location: Location, routes: Collection[Route], lookups: LookupResults, before: Names
) -> Names:
    """Return what a symptom is called. `routes` are those that have failed inside its scope."""
    looked_up, kind = before.carried, before.kind
    if tally.alarm is Kind.UNDELIVERED:
        looked_up = lookups.describe(tally.counts.missing, before.carried, routes)
        # The first results arrive one by one, so a new kind must be found twice. Those of a fault that
        # another incident has handed over are some seconds old already.
        is_handed_over = bool(tally.taken_over) and before.past is before.carried
        if looked_up.kind is before.proposed or is_handed_over:
            kind = looked_up.kind
    elif tally.alarm is Kind.STALE:
        kind = lookups.name_stale(tally.counts.failures)

    until_at = max(tally.paged_at, tally.counts.newest_at - REPAIR_S)
    reason = usual_reason(tally.alarm, (trial for trial in tally.counts.failures if trial.due_at <= until_at))
    past = replace(
        looked_up,
        kind=kind,
        scope=location.past,
        reason=reason or before.carried.reason,
        examples=_examples(tally, before.carried),
    )
    proposed = looked_up.kind if tally.alarm is Kind.UNDELIVERED else kind
    return Names(past, _present(tally, location, routes, lookups, past), before.carried, kind, proposed)


def _examples(tally: AlarmTally, carried: SymptomSummary) -> tuple[HeartbeatId, ...]:
    """Return the ids of the first few messages that failed, and of the last one."""
    missing = tally.counts.missing
    first = [*carried.examples, *islice(missing, EXAMPLES_MAX)]
    return tuple(dict.fromkeys([*first[: EXAMPLES_MAX - 1], *islice(reversed(missing), 1)]))


def _present(
    tally: AlarmTally,
    location: Location,
    routes: Collection[Route],
    lookups: LookupResults,
    past: SymptomSummary,
) -> SymptomSummary:
    """Return `past`, changed to fit the present scope and the present failures."""
    scope, failures = location.present, location.failed_now
    last_at = max((trial.due_at for trial in failures), default=inf)
    newest = [trial for trial in failures if trial.due_at >= last_at - ERROR_S]
    present = replace(past, scope=scope, reason=usual_reason(tally.alarm, newest) or past.reason)

    missing = dict.fromkeys(trial.heartbeat for trial in failures if trial.heartbeat)
    has_moved = bool(scope.rules) and rule_set(scope) != rule_set(past.scope)
    have_lookups_had_time = any(trial.due_at <= last_at - LOOKED_UP_S for trial in failures)
    # If all missing heartbeats are of the present, `past` has the same lookups.
    has_earlier_missing = tally.alarm is Kind.UNDELIVERED and len(missing) < len(tally.counts.missing)
    if tally.alarm is Kind.STALE and failures:
        present = replace(present, kind=lookups.name_stale(failures))
    elif has_earlier_missing and (has_moved or have_lookups_had_time):
        # A failure that has moved to another place does not inherit the kind of the past.
        found = lookups.describe(missing, SymptomSummary(tally.alarm if has_moved else past.kind), routes)
        if found.kind is not present.kind or bool(found.stored.missed) != bool(present.stored.missed):
            present = replace(found, scope=scope)

    if missing and (has_moved or not present.examples):
        present = replace(present, examples=tuple(missing)[:EXAMPLES_MAX])
    return present

"""One failure while it is open: the record of its tests, and the answers of its last pass.

Alarms and trials change the record. So does a fault that moves between two failures: its trials then count in
the other one. The answers follow at the next pass (`forward.py`).
"""

from collections.abc import Iterator, Mapping, Sequence
from math import inf

from msgspec.structs import replace

from canary.events import Alarm, Conjunction, Episode, FailureRecord, IncidentId, Kind, Rate, Rule, Scope
from canary.events.fleet_memory import Trail
from canary.judge.incident.cause.attribution import Attribution, explains
from canary.judge.incident.cause.faults import BY_ORACLES, Fault, onset_of
from canary.judge.incident.course.course import Course, HiddenTimes
from canary.judge.incident.course.unproven import BreakingAge, Neighbours, Unproven
from canary.judge.incident.course.witnesses import Witnesses
from canary.judge.incident.escalation import Escalation
from canary.judge.incident.first_record import alarm_kind_of
from canary.judge.incident.forward import Answers, answer, circumstances, record_of
from canary.judge.incident.suspects import Rollback, SuspectChanges
from canary.judge.incident.symptoms.count import Symptom, first_symptom
from canary.judge.incident.symptoms.counts import Exclusion
from canary.judge.incident.symptoms.naming import SymptomSummary
from canary.judge.incident.symptoms.outages import Outages
from canary.judge.incident.symptoms.tally import AlarmTally, DecidingTrials, new_tally
from canary.judge.incident.symptoms.tests import FailureTests
from canary.judge.incident.title import Episodes, Title
from canary.judge.place.scope import carried_loss, covers, remove_region
from canary.judge.record.outline import Outline
from canary.judge.share.measure import first_share

CELLS_PER_S = 500
PAUSE_MAX_S = 5.0
"""Locating takes time in proportion to the *cells*: the combinations of labels by which trials are counted. A
shard with 24 channels has 1700. So once the places are settled, the pause between two passes that locate is a
second for every `CELLS_PER_S` cells, up to this limit."""

CLEAN_MAX = 100_000
"""More clean trials than any failure needs for its end."""


class OpenFailure:
    """A new failure, or one that an earlier run has left open. The other arguments are for `Witnesses`."""

    def __init__(
        self, tests: FailureTests, trails: dict[IncidentId, list[Trail]], min_nodes: Mapping[str, int]
    ) -> None:
        self.id = tests.first.id
        self.tests = tests
        self.tallies = tests.tallies
        self.witnesses = Witnesses(tests, trails, min_nodes)
        self.answers = _first_answers(tests, dict(self._carried_symptoms()))
        self.record = tests.first
        self.reported = tests.first
        """The record in the last event about it."""
        self.news: list[str] = []
        """The reasons for its next event that a comparison of the two would not show."""

    def _carried_symptoms(self) -> Iterator[tuple[Kind, Symptom]]:
        """Add a tally for each symptom of an earlier run, and yield the symptom. A restart ends none."""
        tests = self.tests
        earlier_clean = min(tests.retest.clean, CLEAN_MAX) if tests.retest else 0
        for alarm, record in _records_by_alarm(tests.first, tests.shared.region_of).items():
            tally = self.tallies[alarm] = new_tally(alarm, tests.detection, -inf, carried_loss(record.scope))
            tally.shards.update(record.shards)
            tally.deciding = DecidingTrials(frozenset(record.shards), frozenset(record.routes))
            yield alarm, first_symptom(tally, record, earlier_clean)

    # --- the pass

    def run_pass(self, neighbours: Neighbours, now: float, has_alarm: bool = False) -> None:
        """Compute the next answers and the next record, and let the tallies continue from them."""
        tests = self.tests
        relocates = has_alarm or self._is_locating_due(now + tests.wall_offset_s)
        if relocates:
            tests.close_round()
        answers = self.answers = answer(tests, self.witnesses, neighbours, self.answers, relocates, now)
        self.record = record_of(tests, answers)

        tests.shared.sources.note_gone_builds(answers.outline)
        for alarm, symptom in answers.symptoms.items():
            tally = self.tallies[alarm]
            tally.deciding = symptom.deciding
            tally.is_tested_elsewhere = alarm in answers.unproven.tested_elsewhere
            tally.recovery = symptom.recovery.anew() if tally.is_tested_elsewhere else symptom.recovery
        if retest := tests.retest:  # the next run continues with these
            symptoms = answers.symptoms.items()
            retest.clean = min(
                self.tallies[alarm].recovery.clean + one.earlier_clean for alarm, one in symptoms
            )

    def _is_locating_due(self, wall: float) -> bool:
        answers = self.answers
        is_settled = all(symptom.is_settled for symptom in answers.symptoms.values())
        if not answers.course.is_failing or answers.cause.unconfirmed or self.news or not is_settled:
            return True
        pause_s = min(
            sum(tally.counts.cell_count for tally in self.tallies.values()) // CELLS_PER_S, PAUSE_MAX_S
        )
        return pause_s <= 1 or wall - answers.located_wall >= pause_s

    # --- what it has found

    @property
    def is_ticket(self) -> bool:
        return not self.tests.detection.slow_pages and self.tallies.keys() == {Kind.LATE}

    def places(self, kind: Kind) -> tuple[Conjunction, ...]:
        """Return where its cause has this kind of failure."""
        return self.answers.cause.places(self.tallies[kind]) if kind in self.tallies else ()

    def has_cause_of(self, fault: Fault) -> bool:
        known = self.answers
        found = circumstances(known, known.symptoms, known.outages, known.rollback)
        return explains(self.tests, found, known.cause, fault)

    def unexplained(self) -> list[Symptom]:
        """Return the symptoms that are not at the place of its cause, or have no place."""
        cause = self.answers.cause
        if cause.fault is None:
            return []
        further = (self.answers.symptoms[alarm] for alarm in self.tallies if alarm is not cause.fault.kind)
        return [
            symptom for symptom in further if not (cause.owns(symptom.alarm) or symptom.is_by_split_store)
        ]

    def paging_shards_of(self, fault: Fault) -> list[str]:
        """Return the shards of `fault` on which its kind of failure pages here."""
        tally = self.tallies.get(fault.kind)
        return [shard for shard in fault.shards if tally and shard in tally.shards]

    # --- changes of the record

    def add_alarm(self, alarm: Alarm, others: Sequence[OpenFailure]) -> None:
        """Add an alarm. The trials since its onset count, except at the places of the `others`."""
        shared = self.tests.shared
        if alarm.kind not in self.tallies:
            tally = new_tally(alarm.kind, shared.detection, shared.before_onset(alarm))
            for other in others:
                if places := other.places(alarm.kind):
                    tally.counts.exclude(other.id, Exclusion(places), ())
            tally.recall(shared.history.of(tally.source))
            self.add_symptom(tally, first_symptom(tally))
        self.tests.add_alarm(alarm)

    def add_symptom(self, tally: AlarmTally, symptom: Symptom) -> None:
        self.tallies[tally.alarm] = tally
        self.answers = replace(self.answers, symptoms={**self.answers.symptoms, tally.alarm: symptom})

    def exclude(self, other: OpenFailure, kind: Kind, keeps: bool) -> None:
        """Stop counting one kind of trials at the places of `other`, so that no failure is counted twice.

        Where the places of the two overlap, the trials count here if `keeps` is True.
        """
        tally = self.tallies[kind]
        exclusion = Exclusion(other.places(kind), self.places(kind) if keeps else ())
        if exclusion.places and tally.counts.exclusions.get(other.id) != exclusion:
            failed_before = tally.counts.failed_routes()
            tally.counts.exclude(other.id, exclusion, self.tests.shared.history.of(tally.source))
            routes = tally.deciding.routes - (failed_before - tally.counts.failed_routes())
            tally.deciding = replace(tally.deciding, routes=routes)

    def cede(self, fault: Fault, other: OpenFailure) -> None:
        """Let the trials of a fault count in `other` alone, which has got its alarms."""
        tally = self.tallies[fault.kind]
        self.exclude(other, fault.kind, keeps=True)
        tally.ceded_at = fault.onset_at
        tally.began_at = self._own_begin_at(tally, fault)

        # If the cause has no place for this kind, the other failure takes these shards whole. That includes
        # stray failures, such as a session that a restart ended.
        left = set(fault.shards)
        if self.places(fault.kind):
            left = {shard for shard in left if not tally.counts.fails_in(shard)}
        # The last tally stays as it is: a failure needs one, whose recovery resolves it.
        if tally.shards - left:
            tally.shards -= left
        elif len(self.tallies) > 1:
            del self.tallies[fault.kind]
        followed = set[str]().union(*(kept.shards for kept in self.tallies.values()))
        self.tests.shards = tuple(shard for shard in self.tests.shards if shard in followed)

    def _own_begin_at(self, tally: AlarmTally, ceded: Fault) -> float:
        """Return the first failure at the place of the cause, if the alarm had the onset of `ceded`."""
        cause = self.answers.cause.fault
        if cause is None or cause.kind is not ceded.kind or ceded.onset_at > cause.onset_at:
            return tally.began_at
        past = list(self.tests.shared.history.of(tally.source))
        if not past or past[0].due_at >= ceded.onset_at:  # the history does not reach back to the onset
            return tally.began_at
        at_cause = [trial for trial in past if covers(cause.rule, trial.labels)]
        onset_at = onset_of(cause.kind, at_cause, cause.rule.inside.share, tally.tolerated)
        return onset_at if onset_at < inf else tally.began_at


# --- the answers before the first pass


def _first_answers(tests: FailureTests, symptoms: Mapping[Kind, Symptom]) -> Answers:
    """Return what `tests.first` states. That is next to nothing for a new failure."""
    first = tests.first
    alarm_of = {symptom.past.kind: alarm for alarm, symptom in reversed(list(symptoms.items()))}
    present = {alarm_of[one.kind]: one for one in first.episodes if one.is_present and one.kind in alarm_of}
    ended = tuple(replace(one, is_present=False) for one in first.episodes if one not in present.values())
    leader = next(iter(symptoms), first.kind)
    return Answers(
        symptoms=symptoms,
        outages=Outages(first.outages, first.outages, is_unconfirmed=bool(symptoms) and first.is_failing),
        rollback=Rollback(),
        cause=Attribution(
            own_rules={alarm: symptom.scope.rules for alarm, symptom in symptoms.items()},
            carried_places=frozenset(
                place
                for symptom in symptoms.values()
                for rule in symptom.scope.rules
                for place in rule.conjunctions
            ),
        ),
        unproven=Unproven(
            age_limit=BreakingAge(first.session_age_s, is_outlived=not first.is_failing)
            if first.session_age_s
            else None
        ),
        course=Course.carried_in(first) if symptoms else Course(),
        title=Title(SymptomSummary(first.kind), leader, leader, episodes=Episodes(present, ended)),
        outline=Outline.of(first),
        share=first_share(first if symptoms else None),
        suspects=SuspectChanges(first.deploys, first.rollout, first.path),
        hidden=HiddenTimes(first.may_be_older, first.may_have_ended_later),
        escalation=Escalation.at_first_page(first, tests.wall_offset_s),
        located_wall=first.counted_wall,
    )


def _records_by_alarm(failure: FailureRecord, region_of: Mapping[str, str]) -> dict[Kind, FailureRecord]:
    """Return a record for each symptom that an earlier run has left open, the leading one first.

    Of the others, only the episodes were stored. Once the failure is recovering, they have all passed their
    tests.
    """
    if not failure.shards:
        return {}
    # The title has added the region to the scopes.
    earlier = tuple(remove_region(scope, region_of) for scope in failure.earlier)
    records = {
        alarm_kind_of(failure): replace(
            failure, scope=remove_region(failure.scope, region_of), earlier=earlier
        )
    }
    for episode in reversed(failure.episodes) if failure.is_failing else ():
        is_renamed = episode.kind in BY_ORACLES and episode.kind is not Kind.LATE
        # Each trial of another kind shows that the shard is measured.
        if episode.kind not in (failure.kind, Kind.UNMEASURED):
            records.setdefault(
                Kind.UNDELIVERED if is_renamed else episode.kind, _record_of_episode(failure, episode)
            )
    return records


def _record_of_episode(failure: FailureRecord, episode: Episode) -> FailureRecord:
    scope = Scope(tuple(Rule((place,), Rate(0, 0)) for place in episode.places), Rate(0, 0))
    return replace(
        failure,
        kind=episode.kind,
        scope=scope,
        reason=episode.reason,
        earlier=(),
        routes=(),
        examples=(),
        pattern=None,
    )

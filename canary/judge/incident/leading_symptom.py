"""Chooses the symptom that an open incident states, and writes it into the record.

A *symptom* is one kind of failure within an incident, and its *scope* is where it fails. A record has one
kind and one scope, so one symptom *leads*, and the kinds of the others are only listed in `also`. The gravest
symptom leads, with these exceptions:

* One that seems to have another cause does not lead.
* While the incident fails, only the present symptoms count, and those that have lasted come first. If a whole
  shard is down, the lost sessions lead.
* Afterwards the symptoms of the whole time count, except for brief ones.

Each symptom has two summaries for this: `present`, and `past` for its whole time.
"""

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from canary.events import (
    ASPECTS,
    GRAVITY,
    Aspect,
    FailureRecord,
    Kind,
    Outage,
    severity_of,
)
from canary.judge.incident.concurrent_symptoms import SymptomSet
from canary.judge.incident.diagnosis import DiagnosedSymptom
from canary.judge.incident.episodes import Episodes, is_brief
from canary.judge.incident.separation import Attribution
from canary.judge.place.locate import stated_scope
from canary.judge.place.outages import STEADY_S, Outages
from canary.judge.place.scope import add_region


class LeadingSymptom:
    """Describes one incident. `first` is its record at the opening, or that of an earlier run."""

    def __init__(
        self,
        episodes: Episodes,
        attribution: Attribution,
        first: FailureRecord,
        region_of: Mapping[str, str],
    ) -> None:
        self._episodes = episodes
        self._attribution = attribution
        self._region_of = region_of
        self._carried_kinds = first.kinds - {first.kind}
        """The further kinds of an earlier run. They have no symptom in this one, and stay listed."""
        self.overall_leader: DiagnosedSymptom | None = None
        """The symptom that leads the whole time of the incident. Another one may lead the present."""

    def update(self, before: FailureRecord, symptoms: SymptomSet, outages: Outages) -> FailureRecord:
        """Return `before` with the latest findings about its symptoms."""
        all_symptoms = symptoms.describable(list(symptoms.by_alarm.values()))
        self.overall_leader = self._overall_leader(self._of_own_cause(all_symptoms), before)
        if before.is_failing:
            present = self._episodes.present(before)
            summaries = {symptom.alarm: symptom.present for symptom in present}
            down = outages.present if Kind.DETACHED in summaries else ()
            if down:
                detached = summaries[Kind.DETACHED]
                summaries[Kind.DETACHED] = replace(
                    detached, scope=outages.without_returned_nodes(detached.scope)
                )
            leader = self._present_leader(present, down, before)
            kinds = set[Kind]()
        else:
            summaries = {symptom.alarm: symptom.past for symptom in all_symptoms}
            down = outages.worst
            leader = self.overall_leader
            kinds = set(self._carried_kinds)
        kinds.update(summary.kind for summary in summaries.values())
        leading = summaries[leader.alarm]
        with_lookups = summaries.get(Kind.UNDELIVERED, leading)
        other_scopes = [summary.scope for summary in summaries.values() if summary is not leading]
        scope = stated_scope(leading.scope, other_scopes, before.shards, leader.counts.labels())
        # Only the scope of lost sessions names the region from which this agent connects.
        region_of = self._region_of if ASPECTS[leading.kind] is Aspect.SESSION else {}
        return replace(
            before,
            kind=leading.kind,
            also=tuple(sorted(kinds - {leading.kind}, key=GRAVITY.index)),
            scope=add_region(scope, region_of),
            earlier=tuple(add_region(earlier, region_of) for earlier in leader.location.earlier),
            stored=with_lookups.stored,
            replayed=with_lookups.replayed,
            unfound=with_lookups.unfound,
            stranded=with_lookups.stranded,
            routes=tuple(sorted(leader.affected, key=lambda route: (route.sender, route.receiver))),
            pattern=leader.pattern,
            examples=leading.examples,
            reason=leading.reason,
            outages=down,
            episodes=self._episodes.follow(before, down, outages.down_since_at),
        )

    def _of_own_cause(self, symptoms: list[DiagnosedSymptom]) -> list[DiagnosedSymptom]:
        """Return the symptoms that may lead. One that seems to have another cause is only listed."""
        own = [symptom for symptom in symptoms if self._attribution.owns(symptom) or not symptom.scope.rules]
        return own or symptoms

    def _present_leader(
        self, present: list[DiagnosedSymptom], outages: Sequence[Outage], failure: FailureRecord
    ) -> DiagnosedSymptom:
        if any(outage.is_total for outage in outages):
            return next(symptom for symptom in present if symptom.alarm is Kind.DETACHED)
        own = self._of_own_cause(present)
        steady = [symptom for symptom in own if self._episodes.lasted_s(symptom, failure) >= STEADY_S]
        return min(steady or own, key=_present_rank)

    def _overall_leader(
        self, symptoms: Sequence[DiagnosedSymptom], failure: FailureRecord
    ) -> DiagnosedSymptom:
        def may_lead(symptom: DiagnosedSymptom) -> bool:
            # A brief symptom does not take the lead from another one, and does not lose it either.
            return symptom is self.overall_leader or not is_brief(symptom.kind, failure.episodes)

        candidates = [symptom for symptom in symptoms if may_lead(symptom)]
        return min(candidates or symptoms, key=_overall_rank)


def _present_rank(symptom: DiagnosedSymptom) -> tuple[int, int, bool, bool]:
    """Return a key that is lowest for the gravest symptom.

    Two symptoms can have the same kind, such as `lost`. Missing heartbeats then come before failed lookups,
    which test only a sample. Among lookups, the alarm `stale` comes last: its answers are not final.
    """
    kind = symptom.present.kind
    return -severity_of(kind), GRAVITY.index(kind), symptom.source is Aspect.LOOK, symptom.alarm is Kind.STALE


def _overall_rank(symptom: DiagnosedSymptom) -> tuple[int, bool]:
    """Return a key that is lowest for the gravest symptom. In a tie, one with a place comes first."""
    return GRAVITY.index(symptom.kind), not symptom.past.scope.rules

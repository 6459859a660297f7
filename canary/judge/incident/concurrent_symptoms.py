"""Holds the symptoms of one open incident, and decides whether failed lookups are a symptom of their own.

A symptom is one kind of failure, such as missing heartbeats or failed lookups. `OpenIncident` has one
`SymptomSet`.

Behind a load balancer, the nodes of a chat may *split* into groups that miss each other's messages. If each
group also has its own store, a lookup fails whenever it reaches another group than its heartbeat did. The
message is not lost then. So the alert reports the split (a `Pattern`), and neither a loss nor these lookups.
"""

from math import inf

from msgspec.structs import replace

from canary.events import Aspect, Kind, Pattern
from canary.judge.incident.diagnosis import DiagnosedSymptom
from canary.judge.incident.ending.course import Ending
from canary.judge.incident.lookup_results import LookupResults
from canary.judge.incident.symptom import Symptom
from canary.judge.timeline import Timeline

LOOKUP_DELAY_S = 30.0
"""Lookups that fail within this time after heartbeats did may have the same cause."""


class SymptomSet:
    """The symptoms of one incident. `pattern` is that of its record, if an earlier run has left it open."""

    def __init__(self, period_s: float, pattern: Pattern | None) -> None:
        self.period_s = period_s
        """The time between two regular trials."""
        self.by_alarm: dict[Kind, DiagnosedSymptom] = {}
        """Each symptom, by the kind of the alarm that began it. This is `OpenIncident.symptoms`."""
        self.endings: dict[Kind, Ending] = {}
        """How near each symptom was to its end at the last `update_endings`."""
        self.newest_at = -inf
        """When the last failure of `endings` was due."""
        self._has_split_store = pattern is not None and pattern.is_history_incomplete
        """True if, behind a load balancer, lookups did not find some of the first missing heartbeats."""

    def update_endings(self, now: float) -> None:
        self.endings = {kind: symptom.ending(now) for kind, symptom in self.by_alarm.items()}
        self.newest_at = max(ending.last_failure_at for ending in self.endings.values())

    def follow_split_store(self, timeline: Timeline, lookups: LookupResults) -> None:
        """Update whether the store is split."""
        missing = self.by_alarm.get(Kind.UNDELIVERED)
        if missing is None:
            return
        # The sign of a split store is that lookups miss heartbeats from the very beginning of the failure.
        # Once it is seen, it holds for the rest of the incident.
        if not self._has_split_store and timeline.balanced.issuperset(missing.shards):
            early = [
                trial for trial in missing.location.latest if trial.due_at < missing.onset_at + LOOKUP_DELAY_S
            ]
            self._has_split_store = any(trial.heartbeat in lookups.unfound for trial in early)
        if missing.pattern and missing.is_split and self._has_split_store:
            missing.pattern = replace(missing.pattern, is_history_incomplete=True)
            # The heartbeats do not count as `lost`, because another group's store may have them.
            missing.present = replace(missing.present, kind=Kind.UNDELIVERED)
            missing.past = replace(missing.past, kind=Kind.UNDELIVERED)

    def is_by_split_store(self, symptom: Symptom) -> bool:
        """Return True if `symptom` is one of lookups that the split store explains.

        It must not outlast the missing heartbeats. Its place and onset are not compared: each lookup may
        reach another node, so it is chance where and when a heartbeat first counts as lost.
        """
        if not self._has_split_store or symptom.source is not Aspect.LOOK:
            return False
        missing = self.endings.get(Kind.UNDELIVERED)
        return missing is not None and symptom.counts.newest_at <= missing.last_failure_at + LOOKUP_DELAY_S

    def describable(self, symptoms: list[DiagnosedSymptom]) -> list[DiagnosedSymptom]:
        """Return `symptoms` without the lookups that fail by a split. The pattern reports those."""
        if any(symptom.is_split for symptom in symptoms):
            return [symptom for symptom in symptoms if not self.is_by_split_store(symptom)]
        return list(symptoms)

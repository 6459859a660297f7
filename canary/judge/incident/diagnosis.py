"""Describes one symptom twice: as it is now (`present`), and as it was over its whole time (`past`)."""

from collections.abc import Collection
from functools import partial

from msgspec.structs import replace

from canary.config import Detection
from canary.events import FailureRecord, Kind, Scope
from canary.judge.incident.lookup_results import LookupResults
from canary.judge.incident.present_summary import summary_of_present
from canary.judge.incident.symptom import Symptom
from canary.judge.incident.symptom_summary import SymptomSummary
from canary.judge.place.locate import locate
from canary.judge.place.scope import covers
from canary.judge.record.history import TrialHistory
from canary.judge.timeline import Timeline


class DiagnosedSymptom(Symptom):
    """A symptom with a summary of its `present` and one of its `past`."""

    def __init__(
        self, alarm: Kind, detection: Detection, since: float, carried: FailureRecord | None
    ) -> None:
        super().__init__(alarm, detection, since, carried)
        self.present = self.past = self._summary_of_past(self.scope)
        self.pattern = self.location.pattern

    @property
    def is_split(self) -> bool:
        """True if the nodes form groups that miss each other's messages."""
        return self.pattern is not None and bool(self.pattern.groups)

    def diagnose(
        self,
        history: TrialHistory,
        timeline: Timeline,
        lookups: LookupResults,
        begin_at: float,
        period_s: float,
    ) -> None:
        """Update `present` and `past`. The times are as for `locate`."""
        arrives_late = self.present.kind is Kind.LATE
        times = {"begin_at": begin_at, "period_s": period_s}
        self.evaluate(
            lookups,
            partial(locate, self, history, timeline, self.location, arrives_late=arrives_late, **times),
        )
        location = self.location
        self.pattern = location.pattern
        if self.has_news:
            for (
                rule
            ) in location.present.rules:  # the routes that fail now must work before the symptom is over
                self.affected.update(
                    trial.route for trial in location.failed_now if covers(rule, trial.labels)
                )
        self.past = self._summary_of_past(location.past)
        self.present = summary_of_present(self, self.past, location.present, location.failed_now, lookups)

    def include_nodes(self, nodes: Collection[str]) -> None:
        """Let the routes that have failed at these nodes decide the recovery too."""
        failed = self.location.failed_now
        self.affected.update(trial.route for trial in failed if trial.labels.receiver.node in nodes)

    def _summary_of_past(self, scope: Scope) -> SymptomSummary:
        return replace(
            self.looked_up, kind=self.kind, scope=scope, reason=self.reason(), examples=self.examples()
        )

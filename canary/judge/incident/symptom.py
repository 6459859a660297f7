"""One kind of failure within an incident: where its trials fail, and what it is called.

A *trial* is one test, such as a delivery, a send, or a *lookup* of a heartbeat in store or replay. Its
*labels* are its nodes, builds, regions and the like. The *scope* has the conditions on labels, or *rules*,
that separate the failed trials from the others. An *alarm* is the detector's finding that too many fail.

An `OpenIncident` has one `Symptom` for each kind of alarm. It passes the trials of that kind to two parts:

    counts   counts them by route and labels (`trial_counts.py`). The scope and the name follow from these
    end      decides from those on the *affected* routes whether the failure is over (`ending/symptom_end.py`)

For example, node b stops delivering to other nodes. The `alarm` is `undelivered`. The counts give the `scope`
"sent through b, to another node", and the routes from b become `affected`. If the lookups do not find the
heartbeats in the store either, the `kind` becomes `lost`. Only arrivals from b can end the symptom.
"""

from collections.abc import Callable, Iterable
from itertools import islice
from math import inf
from typing import Final

from canary.config import Detection
from canary.events import (
    ASPECTS,
    Alarm,
    Aspect,
    FailureRecord,
    HeartbeatId,
    IncidentId,
    Kind,
    Oracle,
    Rate,
    Scope,
)
from canary.judge.incident.ending.course import Ending
from canary.judge.incident.ending.deciding_trials import DecidingTrials
from canary.judge.incident.ending.recovery import ODDS_TO_RESOLVE, Recovery, tolerated_share
from canary.judge.incident.ending.symptom_end import SymptomEnd, UnmeasuredEnd
from canary.judge.incident.ending.undelivered_end import UndeliveredEnd
from canary.judge.incident.error_texts import usual_reason
from canary.judge.incident.lookup_results import LookupResults
from canary.judge.incident.symptom_summary import SymptomSummary
from canary.judge.incident.trial_counts import EXAMPLES_MAX, Exclusion, TrialCounts
from canary.judge.place.locate import Location, first_location
from canary.judge.place.scope import carried_loss, loss_of, matches, overall_loss
from canary.judge.record.failed_calls import FailedCalls
from canary.judge.record.trial_record import TrialRecord, source_of
from canary.judge.timeline import Timeline

REPAIR_S = 5.0
"""The error texts of this time before the last failure are ignored. They may come from the restart that has
repaired the chat."""

NOUNS = {
    Aspect.LIVE: "outcomes",
    Aspect.ARRIVAL: "arrivals",
    Aspect.SEND: "sends",
    Aspect.LOOK: "lookups",
    Aspect.SESSION: "session checks",
    Aspect.LEAK: "leak checks",
    Aspect.CONNECT: "attempts to connect",
    Aspect.READ: "reads",
}
"""What the trials of an aspect are called in messages."""


class Symptom:
    """One kind of failure within an incident, such as late messages: where it is, and whether it is over.

    The order of calls:

    1. `recall` once, and `join` at each alarm.
    2. `note` for each new or changed trial.
    3. At each evaluation: `evaluate`, `follow_nodes`, `add_failed_calls`, `ending`, and last `recovery`.

    `exclude` may come at any time, when another incident begins or moves.
    """

    def __init__(
        self, alarm: Kind, detection: Detection, since: float, carried: FailureRecord | None
    ) -> None:
        """Count the trials from `since` on. That is -inf if it continues `carried`, of an earlier run."""
        is_carried = since == -inf

        # What fails.
        self.alarm = alarm
        """The kind of failure that has paged."""
        self._carried = SymptomSummary.carried_in(carried) if carried else SymptomSummary(alarm)
        """What the earlier run has found. The findings of this run are added to it."""
        self.kind = self._carried.kind
        """The name of the failure. Lookups may change `undelivered` and `stale`, for example to `lost`."""
        self.source = source_of(ASPECTS[alarm])
        """Which trials test it, such as the deliveries, the sends or the lookups."""
        self.tolerated = tolerated_share(alarm, detection)
        """Share of trials, 0 to 1, that fail on a healthy shard."""
        self.looked_up = self._carried
        """The counts of all lookups so far, and the kind that they show."""
        self.counts = TrialCounts(alarm, since)
        self.has_news = False
        """True if the count of failed trials has changed between the last two evaluations."""

        # Where it fails. `_deciding` reads the two sets, so they are changed in place.
        self.shards: Final = set(carried.shards if carried else ())
        """The shards that have raised an alarm for this failure."""
        self.affected: Final = set(self._carried.routes)
        """Routes that failed inside the scope. Their trials decide when the failure is over."""
        self.location = first_location(carried)

        # When it began and ended.
        self.onset_at = -inf if is_carried else inf
        """When the failure began. -inf: in an earlier run. inf: not known until the first `join`."""
        self.first_call_at = inf
        """Since when its calls have failed in a row. inf if there are none; see `add_failed_calls`."""
        self._paged_at = -inf
        self._deciding = DecidingTrials(alarm, self.counts, self.shards, self.affected)
        self.end = self._new_end(detection, is_carried)

    @property
    def scope(self) -> Scope:
        return self.location.scope

    def _new_end(self, detection: Detection, is_carried: bool) -> SymptomEnd:
        recovery = Recovery(
            self.tolerated,
            carried_loss(self.scope) if is_carried else loss_of(self.scope),
            strict=self.alarm is not Kind.LATE,  # some messages are late on a healthy shard too
            # A heartbeat is looked up in the store and in the replay.
            trials_per_message=len(Oracle) if self.source is Aspect.LOOK else 1,
        )
        if self.alarm is Kind.UNDELIVERED:
            return UndeliveredEnd(recovery, self.counts, self._deciding)
        if self.alarm is Kind.UNMEASURED:
            return UnmeasuredEnd(recovery, self.counts, self._deciding, detection.resolve_hold_s)
        return SymptomEnd(self.alarm, recovery, self.counts, self._deciding)

    # --- trials

    def join(self, alarm: Alarm, since: float, past: Iterable[TrialRecord]) -> None:
        """Record that this failure has raised an alarm on a shard, where it began at `since`.

        `past` are the recent trials of all shards. Those of this shard count from `since` on, so that earlier
        successes do not lower the failure rate.
        """
        self.counts.begin_on(alarm.shard, since, past)
        self.onset_at = min(self.onset_at, alarm.onset_at)
        self._paged_at = alarm.at
        self.shards.add(alarm.shard)
        self.affected.update(alarm.routes)
        self.end.recovery.begin(alarm)

    def recall(self, past: Iterable[TrialRecord]) -> None:
        """Count the trials that were made before this symptom was created."""
        for trial in past:
            self.counts.count(trial, +1)
            self.end.note_if_stale(trial)

    def note(self, before: TrialRecord | None, after: TrialRecord) -> None:
        """Count the new record of a trial. `before` is its previous record, or None if the trial is new."""
        # Both are None while the trial shows neither a failure nor a success.
        had_failed = before.shows(self.alarm) if before else None
        failed = after.shows(self.alarm)
        # A changed result, or changed labels such as the accepting node, moves the trial between the counts.
        if before is None or had_failed is not failed or before.labels != after.labels:
            if before and had_failed is not None:
                self.counts.count(before, -1)
            if failed is not None:
                self.counts.count(after, +1)
        self.end.note(after, had_failed, failed)

    def exclude(self, other: IncidentId, exclusion: Exclusion, past: Iterable[TrialRecord]) -> None:
        """Remove the trials of the incident `other` from the counts and the affected routes."""
        if self.counts.exclusions.get(other) == exclusion:
            return
        failed_before = self.counts.failed_routes()
        self.counts.exclude(other, exclusion, past)
        self.affected.difference_update(failed_before - self.counts.failed_routes())

    # --- name and scope

    def evaluate(self, audit: LookupResults, locate: Callable[[], Location]) -> None:
        """Update `kind`, `location` and the `affected` routes from all trials so far."""
        self.has_news = self.counts.take_news()
        self.location = locate()
        if self.has_news:
            self.end.recovery.note_scope_loss(loss_of(self.scope))
        self._add_affected_routes()
        self._update_kind(audit)
        if self.source is Aspect.LOOK:
            self._deciding.widen_to_failing_end(self.scope)

    @property
    def is_settled(self) -> bool:
        """True if it has a scope, and the next evaluation need not confirm another scope or kind."""
        is_kind_settled = self.alarm is not Kind.UNDELIVERED or self.looked_up.kind is self.kind
        return self.location.is_settled and is_kind_settled

    def _add_affected_routes(self) -> None:
        places = self.scope.places or [()]  # without a place, every failed route is affected
        for route, labels in self.counts.failed_cells():
            if route not in self.affected and any(matches(place, labels) for place in places):
                self.affected.add(route)

    def _update_kind(self, audit: LookupResults) -> None:
        if self.alarm is Kind.UNDELIVERED:
            found = audit.describe(self.counts.missing, self._carried, self.affected)
            # The first results arrive one by one. So a new kind, like a new scope, must be found twice in a
            # row.
            if found.kind is self.looked_up.kind:
                self.kind = found.kind
            self.looked_up = found
        elif self.alarm is Kind.STALE:
            self.kind = audit.name_stale(self.counts.failures)

    # --- whether it is over

    def follow_nodes(self, timeline: Timeline) -> None:
        """Update which trials decide the recovery, on shards where canaries change their nodes."""
        if self.source in (Aspect.LIVE, Aspect.SEND):  # other trials are too few to test each path
            self._deciding.follow_pods(self.scope, timeline)
        elif self.source in (Aspect.CONNECT, Aspect.READ) and self.shards <= timeline.balanced:
            self._deciding.are_balanced_calls = True
            # Most successes are at other nodes, so the recovery must rule out the share of all calls.
            if share := overall_loss(self.scope):
                self.end.recovery.override_loss(share)

    def add_failed_calls(self, calls: FailedCalls, is_recovering: bool) -> None:
        """Extend the duration to the failed calls that belong to this failure, and set `first_call_at`."""
        self.first_call_at = self.end.extend_to_calls(calls, self.onset_at, is_recovering)

    def ending(self, now: float) -> Ending:
        """Return how near the failure is to its end: when it last failed, and the state of its recovery."""
        return self.end.ending(self.location.rescoped_at, now)

    def recovery(self, now: float, hold_s: float) -> str | None:
        """Return a sentence that says why the failure is over, or None if it is not.

        It is over if no trial has failed for `hold_s` seconds, and enough trials were clean; see `Recovery`.
        Only the affected routes count. Heartbeats that could not be judged prove nothing.
        """
        quiet_s = self.end.quiet_s_if_over(now, hold_s)
        if quiet_s is None:
            return None
        if self.alarm is Kind.UNDELIVERED:
            failed, noun = "missed", "messages"
        else:
            failed, noun = self.alarm.value, NOUNS[ASPECTS[self.alarm]]
        reason = f"nothing {failed} on {len(self.affected)} routes for {quiet_s:.0f} s"
        reason += f"; {self.end.recovery.clean} clean {noun}"
        if self.end.recovery.is_refuted:
            reason += (
                f" refute a loss of {self.end.recovery.rate_to_refute:.1%} by {ODDS_TO_RESOLVE:.0f} to 1"
            )
        return reason

    # --- what an alert quotes

    def examples(self) -> tuple[HeartbeatId, ...]:
        """Return the ids of the first few messages that failed, and of the last one."""
        first = [*self._carried.examples, *islice(self.counts.missing, EXAMPLES_MAX)]
        last = [next(reversed(self.counts.missing))] if self.counts.missing else []
        return tuple(dict.fromkeys([*first[: EXAMPLES_MAX - 1], *last]))

    def reason(self) -> str:
        """Return the usual error text of the latest failures before a possible repair, or an empty string."""
        until_at = max(self._paged_at, self.counts.newest_at - REPAIR_S)
        failures = (trial for trial in self.counts.failures if trial.due_at <= until_at)
        return usual_reason(self.alarm, failures) or self._carried.reason

    def evidence(self) -> str:
        """Return how many trials failed, as text such as `3 of 20 sends`.

        For heartbeats that did not arrive, it has the lookups instead: `3 of 3 not in the store, 0 of 3 not
        in the replay`.
        """
        rates = {"store": self.looked_up.stored, "replay": self.looked_up.replayed}
        found = [
            f"{rate.missed} of {rate.total} not in the {name}" for name, rate in rates.items() if rate.total
        ]
        if self.alarm is Kind.UNDELIVERED and found:
            return ", ".join(found)
        trials = Rate.sum_of(self.counts.rates_by_labels().values())
        return f"{trials.missed} of {trials.total} {NOUNS[ASPECTS[self.alarm]]}"

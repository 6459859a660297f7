"""Describes one symptom twice: as it is now (`present`), and as it was over its whole time (`past`).

A symptom is one kind of failure within an incident, and a *trial* is the result of one test. The base class
`Symptom` finds the *scope* of all trials since the onset: where they fail. That is the most exact scope,
until the failure changes. For example, the nodes `a` and `b` lose messages, and then `a` is repaired. The
past is still "`a` and `b`", but an alert must now name only `b`.

`OpenIncident` calls `diagnose` after each `evaluate`. It finds the present in four steps:

    1. `present_window`      the trials of the last half minute or so, up to the last failure
    2. `since_last_changes`  of those, each route's trials since its failure rate last changed
    3. `healed_failures`     the failures at nodes that have worked since, which are left out
    4. `scope_of_present`    the scope of the whole time if it fits what is left, and else a new one

The terms are those of `place/scope.py` and `place/shown.py`:

* A scope has one *rule* for each fault. A rule lists equivalent *places* (`conjunctions`), the best first.
  A place is a set of conditions, such as `sender.node=a`. Without a condition it means "everywhere".
* A *property* is a condition that is no location, such as the size of a message.
* A place is *shown* once the trials outside it have worked at the same time, which rules out chance.
* *Cells* are the counts of trials by their labels.

A symptom has four scopes:

    scope           fits all trials, and may name something by chance
    located         drops the properties that are not shown
    past.scope      drops the places that are not shown
    present.scope   is that of step 4

These attributes come from `Symptom`:

    alarm         the kind that has paged
    source        the aspect whose trials show that kind, such as sends
    affected      the routes that decide the recovery
    has_news      True if the last `evaluate` found a new failure
    looked_up     the counts of all searches for missing heartbeats in store and replay (*lookups*)
    counts        the trials of the whole time that no other incident has taken over

`trial.shows(alarm)` is True for a failure, False for a success, and None while the result is unknown. A time
of -inf means "never".
"""

from collections.abc import Collection, Sequence
from math import inf
from typing import NamedTuple

from msgspec.structs import replace

from canary.config import Detection
from canary.events import ASPECTS, FailureRecord, HeartbeatId, Kind, Scope
from canary.judge.incident.error_texts import usual_reason
from canary.judge.incident.healed import healed_failures
from canary.judge.incident.lookup_results import LookupResults
from canary.judge.incident.present_trials import (
    cells_until_last_failure,
    preceding_trials,
    present_window,
    since_last_changes,
)
from canary.judge.incident.scope_choice import scope_of_past, scope_of_present
from canary.judge.incident.symptom import Symptom
from canary.judge.incident.symptom_summary import SymptomSummary
from canary.judge.incident.trial_counts import EXAMPLES_MAX
from canary.judge.place.evident import completed
from canary.judge.place.scope import ATTRIBUTES_OF, Cells, covers, rule_set
from canary.judge.place.shown import ShownPlaces
from canary.judge.record.history import TrialHistory
from canary.judge.record.trial_record import TrialRecord, cells_of

LOOKED_UP_S = 15.0
"""The heartbeats that are missing now must have failed for this long before their lookups can give the
present another kind than the past. Until then they may still arrive, or be found."""

ERROR_S = 5.0
"""The present error is the most frequent one of this time before the last failure."""


class _SavedScope(NamedTuple):
    """What `past.scope` was when `diagnose` first got this `begin_at`, and so before a relapse changed it."""

    begin_at: float
    scope: Scope


class DiagnosedSymptom(Symptom):
    """A symptom with a summary of its `present` and one of its `past`. Call `diagnose` after `evaluate`."""

    def __init__(
        self, alarm: Kind, detection: Detection, since: float, carried: FailureRecord | None
    ) -> None:
        super().__init__(alarm, detection, since, carried)
        self.present = self.past = self._summary_of_past(self.scope)
        self.located = self.scope
        """The scope in which `separation.py` looks for further causes."""
        self.switched_at = -inf
        """When a route last began or stopped to fail."""
        # The next four serve `place/patterns.py`, which reads the trials and sets the pattern.
        self.latest: Sequence[TrialRecord] = ()
        """The trials of each route from its last change to the last failure, oldest first."""
        self.preceding: Sequence[TrialRecord] = ()
        """The trials of the heartbeats that failed just before the onset, while that is recent."""
        self.pattern = carried.pattern if carried else None
        self.pattern_at = -inf
        """When the last failure was due that fitted the pattern."""
        self._shown = ShownPlaces(alarm, self.tolerated, self.scope)
        """Remembers which places are shown."""
        self._diagnosed_rules = rule_set(self.scope)
        """The rules of `scope` when the scopes of present and past were last computed."""
        self._shown_since_at = -inf
        """`_shown` has only evidence from since then. It is the `begin_at` of the last relapse."""
        self._before_relapse = _SavedScope(-inf, self.scope)
        self._failed_now: list[TrialRecord] = []
        """The failed trials of the present."""

    @property
    def is_split(self) -> bool:
        """True if the nodes form groups that miss each other's messages."""
        return self.pattern is not None and bool(self.pattern.groups)

    def diagnose(self, history: TrialHistory, lookups: LookupResults, begin_at: float) -> None:
        """Update `present` and `past`.

        `begin_at` is the earliest begin of the present: when the incident last recovered, or when its shard
        fell silent. A failure after it is a *relapse*.
        """
        if begin_at > self._before_relapse.begin_at:
            self._before_relapse = _SavedScope(begin_at, self.past.scope)
        past_scope, present_scope = self.past.scope, self.present.scope
        is_outdated = self.has_news or self._diagnosed_rules != rule_set(self.scope)
        if is_outdated and (window := present_window(self, history, begin_at)):
            self._forget_places_at_relapse(history, begin_at, last_at=window[-1].due_at)
            past_scope, present_scope = self._locate(history, window)
        if self._was_relapse_taken_over(begin_at):
            past_scope = self._before_relapse.scope
        self.past = self._summary_of_past(past_scope)
        self.present = self._summary_of_present(present_scope, lookups)

    def _was_relapse_taken_over(self, begin_at: float) -> bool:
        """Return True if another incident has taken trials, and no failure after `begin_at` is left here.

        Such failures may have changed the scope of the past, which must then be restored.
        """
        may_restore = bool(self.counts.exclusions and self._before_relapse.scope.rules)
        return may_restore and self.end.last_failure_at() < begin_at

    def _forget_places_at_relapse(self, history: TrialHistory, begin_at: float, last_at: float) -> None:
        """At a new relapse, require that each place is shown again, because it may be anywhere."""
        is_new_relapse = self._shown_since_at < begin_at <= last_at
        if is_new_relapse:
            self._shown_since_at = begin_at
            self._shown.forget(present_window(self, history, begin_at=-inf))

    def _locate(self, history: TrialHistory, window: list[TrialRecord]) -> tuple[Scope, Scope]:
        """Update `located`, `latest` and `preceding`. Return the scopes of the past and of the present."""
        self._diagnosed_rules = rule_set(self.scope)
        cells = cells_until_last_failure(self, history)
        # Two steps remove what may be chance: first the properties that are not shown, then the places.
        located = self._shown.with_shown_properties(self.scope, cells, window)
        shown = self._shown.shown_part(located, cells, window)
        self.located = self._or_evident_nodes(located, cells)
        self.preceding = preceding_trials(self, history, window[0].due_at)
        present_scope = self._locate_present(shown, window)
        past_scope = scope_of_past(self._or_evident_nodes(shown, cells), self.past.scope, cells)
        return past_scope or present_scope, present_scope

    def _locate_present(self, shown: Scope, window: Sequence[TrialRecord]) -> Scope:
        """Return the scope of the present, and add the routes that fail in it to `affected`."""
        steady = since_last_changes(self, window)
        self.latest = steady.trials
        self.switched_at = max(self.switched_at, steady.switched_at)
        healed = {failure for rule in shown.rules for failure in healed_failures(self.alarm, rule, window)}
        trials = [trial for trial in self.latest if (trial.route, trial.due_at) not in healed]
        self._failed_now = [trial for trial in trials if trial.shows(self.alarm)]
        scope = scope_of_present(self, self._shown, shown, trials, steady.changed_at)
        if healed:  # a rule without a condition would mean "everywhere", but some nodes work again
            scope = scope.only(lambda rule: rule.conjunctions[0])
        scope = self._or_evident_nodes(scope, cells_of(self.alarm, trials))
        for rule in scope.rules:
            self.affected.update(trial.route for trial in self._failed_now if covers(rule, trial.labels))
        return scope

    def include_nodes(self, nodes: Collection[str]) -> None:
        """Let the routes that have failed at these nodes decide the recovery too."""
        self.affected.update(trial.route for trial in self._failed_now if trial.labels.receiver.node in nodes)

    def _or_evident_nodes(self, scope: Scope, cells: Cells) -> Scope:
        """Return `scope`, or the nodes that the failures have in common if it does not locate them."""
        end = "sender" if "sender" in ATTRIBUTES_OF[ASPECTS[self.alarm]] else "receiver"
        return completed(scope, cells, end)

    def _summary_of_past(self, scope: Scope) -> SymptomSummary:
        return replace(
            self.looked_up, kind=self.kind, scope=scope, reason=self.reason(), examples=self.examples()
        )

    def _summary_of_present(self, scope: Scope, lookups: LookupResults) -> SymptomSummary:
        """Return a copy of `past` with the present scope and error text.

        Kind and examples are replaced too where the present failures differ. For example, the first missing
        heartbeats were in the store (`undelivered`), and the latest ones are not (`lost`).
        """
        last_at = max((trial.due_at for trial in self._failed_now), default=inf)
        newest = [trial for trial in self._failed_now if trial.due_at >= last_at - ERROR_S]
        reason = usual_reason(self.alarm, newest) or self.past.reason
        present = replace(self.past, scope=scope, reason=reason)
        missing = dict.fromkeys(trial.heartbeat for trial in self._failed_now if trial.heartbeat)
        has_moved = bool(scope.rules) and rule_set(scope) != rule_set(self.past.scope)
        if self.alarm is Kind.STALE and self._failed_now:
            present = replace(present, kind=lookups.name_stale(self._failed_now))
        elif self.alarm is Kind.UNDELIVERED and self._has_own_lookups(len(missing), last_at, has_moved):
            present = self._renamed_by_lookups(present, missing, lookups, has_moved)
        if missing and (has_moved or not present.examples):
            present = replace(present, examples=tuple(missing)[:EXAMPLES_MAX])
        return present

    def _renamed_by_lookups(
        self,
        present: SymptomSummary,
        missing: Collection[HeartbeatId],
        lookups: LookupResults,
        has_moved: bool,
    ) -> SymptomSummary:
        """Return what the lookups of `missing` show, or `present` if that agrees with them."""
        # This kind applies while no lookup is answered. A failure that has moved inherits none.
        default_kind = self.alarm if has_moved else self.kind
        found = lookups.describe(missing, SymptomSummary(default_kind), self.affected)
        differs_in_store = bool(found.stored.missed) != bool(present.stored.missed)
        if found.kind is not present.kind or differs_in_store:
            return replace(found, scope=present.scope)
        return present

    def _has_own_lookups(self, missing_now: int, last_at: float, has_moved: bool) -> bool:
        """Return True if the present is named by the lookups of its own missing heartbeats alone.

        `last_at` is when its last failure was due. `has_moved` is True if its scope is not that of the past.
        """
        if missing_now >= len(self.counts.missing):
            return False  # all missing heartbeats are of the present, so `past` has the same lookups
        has_had_time = any(trial.due_at <= last_at - LOOKED_UP_S for trial in self._failed_now)
        return has_had_time or has_moved

"""Describes one symptom twice: as it is now (`present`), and as it was over its whole time (`past`).

A symptom is one kind of failure within an incident, and a *trial* is the result of one test. The base class
`Symptom` finds the `scope` of all trials since the onset: where they fail. That is the most exact scope,
until the failure changes. For example, the nodes `a` and `b` lose messages, and then `a` is repaired. The
past is still "`a` and `b`", but an alert must now name only `b`.

A scope has one *rule* for each fault, which lists equivalent *places* (`conjunctions`) such as
`sender.node=a`, the best first. A place may be named by chance, until it is *shown*: the trials outside it
have worked at the same time (`place/shown.py`). A symptom thus has four scopes:

    scope           fits all trials since the onset
    located         lacks the *properties*, such as the size of a message, that are not shown
    past.scope      also lacks the other places that are not shown
    present.scope   the same if it fits the latest trials, and else a new one

*Cells* are the counts of trials by their labels. A time of -inf means "never".
"""

from collections.abc import Collection, Sequence
from math import inf
from typing import NamedTuple

from msgspec.structs import replace

from canary.config import Detection
from canary.events import ASPECTS, FailureRecord, Kind, Rule, Scope
from canary.judge.incident.healed import healed_failures
from canary.judge.incident.lookup_results import LookupResults
from canary.judge.incident.present_summary import summary_of_present
from canary.judge.incident.present_trials import (
    cells_until_last_failure,
    preceding_trials,
    present_window,
    since_last_changes,
)
from canary.judge.incident.scope_choice import scope_of_past, scope_of_present
from canary.judge.incident.symptom import Symptom
from canary.judge.incident.symptom_summary import SymptomSummary
from canary.judge.place.evident import refine_by_nodes
from canary.judge.place.scope import ATTRIBUTES_OF, Cells, covers, rule_set
from canary.judge.place.shown import ShownPlaces
from canary.judge.record.history import TrialHistory
from canary.judge.record.trial_record import TrialRecord, cells_of


class _Scopes(NamedTuple):
    past: Scope
    present: Scope


class _BeforeRelapse(NamedTuple):
    """The scope of the past, saved before any failure after `begin_at` could change it."""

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
        self._shown_places = ShownPlaces(alarm, self.tolerated, self.scope)
        self._diagnosed_rules = rule_set(self.scope)
        """The rules of `scope` when the scopes of present and past were last computed."""
        self._last_relapse_at = -inf
        """The `begin_at` of the last relapse."""
        self._before_relapse = _BeforeRelapse(-inf, self.scope)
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
            self._before_relapse = _BeforeRelapse(begin_at, self.past.scope)
        scopes = self._update_places(history, begin_at)
        if self._was_relapse_taken_over(begin_at):  # undo what its failures have done to the past
            self.past = self._summary_of_past(self._before_relapse.scope)
        else:
            self.past = self._summary_of_past(scopes.past)
        self.present = summary_of_present(self, self.past, scopes.present, self._failed_now, lookups)

    def _update_places(self, history: TrialHistory, begin_at: float) -> _Scopes:
        """Update `located` and the trials of the present, and return the new scopes."""
        unchanged = _Scopes(self.past.scope, self.present.scope)
        if not self.has_news and self._diagnosed_rules == rule_set(self.scope):
            return unchanged  # the same failures and the same rules as last time
        window = present_window(self, history, begin_at)  # about half a minute, up to the last failure
        if not window:
            return unchanged
        self._diagnosed_rules = rule_set(self.scope)

        is_new_relapse = self._last_relapse_at < begin_at <= window[-1].due_at
        if is_new_relapse:  # it may be anywhere, so each place must be shown again
            self._last_relapse_at = begin_at
            self._shown_places.forget(earlier=present_window(self, history, begin_at=-inf))

        cells = cells_until_last_failure(self, history)
        located = self._shown_places.with_shown_properties(self.scope, cells, window)
        shown = self._shown_places.shown_part(located, cells, window)
        self.located = self._or_evident_nodes(located, cells)
        self.preceding = preceding_trials(self, history, window[0].due_at)

        present = self._update_present(shown, window)
        past = scope_of_past(self._or_evident_nodes(shown, cells), self.past.scope, cells)
        return _Scopes(past or present, present)

    def _update_present(self, shown: Scope, window: Sequence[TrialRecord]) -> Scope:
        """Select the trials of the present from `window`, and return their scope."""
        steady = since_last_changes(self, window)
        self.latest = steady.trials
        self.switched_at = max(self.switched_at, steady.switched_at)

        # A failure is healed, and so no part of the present, if its node has worked since.
        healed = {failure for rule in shown.rules for failure in healed_failures(self.alarm, rule, window)}
        trials = [trial for trial in self.latest if (trial.route, trial.due_at) not in healed]
        self._failed_now = [trial for trial in trials if trial.shows(self.alarm)]

        scope = scope_of_present(self, self._shown_places, shown, trials, steady.changed_at)
        if healed:
            scope = scope.only(_is_limited)  # some nodes work again, so it is not everywhere
        scope = self._or_evident_nodes(scope, cells_of(self.alarm, trials))

        for rule in scope.rules:  # the routes that fail now must work before the symptom is over
            self.affected.update(trial.route for trial in self._failed_now if covers(rule, trial.labels))
        return scope

    def _was_relapse_taken_over(self, begin_at: float) -> bool:
        """Return True if another incident has taken trials, and no failure after `begin_at` is left here."""
        has_given_up_trials = bool(self.counts.exclusions)
        had_scope = bool(self._before_relapse.scope.rules)
        return has_given_up_trials and had_scope and self.end.last_failure_at() < begin_at

    def include_nodes(self, nodes: Collection[str]) -> None:
        """Let the routes that have failed at these nodes decide the recovery too."""
        self.affected.update(trial.route for trial in self._failed_now if trial.labels.receiver.node in nodes)

    def _or_evident_nodes(self, scope: Scope, cells: Cells) -> Scope:
        """Return `scope`, or the nodes that the failures have in common if it does not locate them."""
        end = "sender" if "sender" in ATTRIBUTES_OF[ASPECTS[self.alarm]] else "receiver"
        return refine_by_nodes(scope, cells, end)

    def _summary_of_past(self, scope: Scope) -> SymptomSummary:
        return replace(
            self.looked_up, kind=self.kind, scope=scope, reason=self.reason(), examples=self.examples()
        )


def _is_limited(rule: Rule) -> bool:
    """Return False if the best place of the rule has no condition, and so means "everywhere"."""
    return bool(rule.conjunctions[0])

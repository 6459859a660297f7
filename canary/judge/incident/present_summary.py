"""Gives the present of a symptom its own error text, kind and examples, where it differs from the past.

For example, the first missing heartbeats were in the store, so the past is `undelivered`. The latest ones are
not, so the present is `lost`. A *lookup* is such a search in store or replay. `diagnosis.py` finds the scope
and the failed trials of the present.
"""

from collections.abc import Collection, Sequence
from math import inf

from msgspec.structs import replace

from canary.events import HeartbeatId, Kind, Scope
from canary.judge.incident.error_texts import usual_reason
from canary.judge.incident.lookup_results import LookupResults
from canary.judge.incident.symptom import Symptom
from canary.judge.incident.symptom_summary import SymptomSummary
from canary.judge.incident.trial_counts import EXAMPLES_MAX
from canary.judge.place.scope import rule_set
from canary.judge.record.trial_record import TrialRecord

LOOKED_UP_S = 15.0
"""The heartbeats that are missing now must have failed for this long before their lookups can give the
present another kind than the past. Until then they may still arrive, or be found."""

ERROR_S = 5.0
"""The present error is the most frequent one of this time before the last failure."""


def summary_of_present(
    symptom: Symptom,
    past: SymptomSummary,
    scope: Scope,
    failures: Sequence[TrialRecord],
    lookups: LookupResults,
) -> SymptomSummary:
    """Return `past`, changed to fit the present `scope` and the present `failures`."""
    last_at = max((trial.due_at for trial in failures), default=inf)
    newest = [trial for trial in failures if trial.due_at >= last_at - ERROR_S]
    present = replace(past, scope=scope, reason=usual_reason(symptom.alarm, newest) or past.reason)

    missing = dict.fromkeys(trial.heartbeat for trial in failures if trial.heartbeat)
    has_moved = bool(scope.rules) and rule_set(scope) != rule_set(past.scope)
    if symptom.alarm is Kind.STALE and failures:
        present = replace(present, kind=lookups.name_stale(failures))
    elif symptom.alarm is Kind.UNDELIVERED:
        # If all missing heartbeats are of the present, `past` has the same lookups.
        has_earlier_missing = len(missing) < len(symptom.counts.missing)
        if has_earlier_missing and (has_moved or _have_lookups_had_time(failures, last_at)):
            present = _with_own_lookups(symptom, present, missing, lookups, has_moved)

    if missing and (has_moved or not present.examples):
        present = replace(present, examples=tuple(missing)[:EXAMPLES_MAX])
    return present


def _have_lookups_had_time(failures: Sequence[TrialRecord], last_at: float) -> bool:
    return any(trial.due_at <= last_at - LOOKED_UP_S for trial in failures)


def _with_own_lookups(
    symptom: Symptom,
    present: SymptomSummary,
    missing: Collection[HeartbeatId],
    lookups: LookupResults,
    has_moved: bool,
) -> SymptomSummary:
    """Return what the lookups of `missing` show, or `present` if that agrees with them."""
    # A failure that has moved to another place does not inherit the kind of the past.
    kind_without_lookups = symptom.alarm if has_moved else symptom.kind
    found = lookups.describe(missing, SymptomSummary(kind_without_lookups), symptom.affected)
    differs_in_store = bool(found.stored.missed) != bool(present.stored.missed)
    if found.kind is not present.kind or differs_in_store:
        return replace(found, scope=present.scope)
    return present

"""Decides whether the scope of a symptom's whole time still fits, for its present and for its past.

A scope stays unless the failure has *spread* beyond it, or another scope fits the present much better. The
terms are those of `diagnosis.py`.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from canary.events import ASPECTS, Rate, Rule, Scope
from canary.judge.incident.symptom import Symptom
from canary.judge.place.controls import STRAY_SHARE
from canary.judge.place.explain import explain
from canary.judge.place.place import WORKING_SHARE
from canary.judge.place.scope import Cells, covers, fit, loss_of, matches, rated, rule_set
from canary.judge.place.shown import ShownPlaces
from canary.judge.record.rates import DIFFERENT, contrast
from canary.judge.record.trial_record import TrialRecord, cells_of

ALIKE = 2 / 3
"""A failure has spread beyond its scope if the failure rate outside exceeds this part of the rate inside."""

SAME_RATE = 1.0
"""Two failure rates count as equal while their `contrast`, a log-likelihood ratio, is below this."""


def scope_of_present(
    symptom: Symptom, places: ShownPlaces, whole: Scope, latest: Sequence[TrialRecord], changed_at: float
) -> Scope:
    """Return `whole`, the scope of the whole time, if it still fits the `latest` trials.

    Otherwise return the scope of these trials. A new scope must be shown by the trials from `changed_at`
    on, because no route has changed its failure rate since then.
    """
    cells = cells_of(symptom.alarm, latest)
    scope = rated(whole, cells)
    scope = replace(scope, rules=tuple(_still_equivalent(rule, cells) for rule in scope.rules))
    steady = [trial for trial in latest if trial.due_at >= changed_at]
    scope = _better_scope(symptom, places, scope, cells, steady)
    if rule_set(scope) == rule_set(whole) and all(map(_is_unchanged, whole.rules, scope.rules)):
        return whole
    return scope.only(lambda rule: rule.inside.missed)


def _better_scope(
    symptom: Symptom, places: ShownPlaces, scope: Scope, cells: Cells, steady: Sequence[TrialRecord]
) -> Scope:
    """Return the scope of `cells` if the failure has spread beyond `scope`, or if it fits much better."""
    # For example, if 60 % fail inside the scope, it has spread once more than 40 % fail outside.
    has_spread = _has_spread(scope, ALIKE * loss_of(scope))
    if not has_spread and fit(scope) >= -DIFFERENT:
        return scope  # a perfect `fit` is 0, so no scope can be better by `DIFFERENT`
    found = explain(cells, symptom.tolerated, ASPECTS[symptom.alarm])
    if not has_spread and fit(found) <= fit(scope) + DIFFERENT:
        return scope
    found = places.with_shown_properties(found, cells, steady)
    found = places.shown_part(found, cells, steady)
    return found if has_spread or fit(found) > fit(scope) else scope


def scope_of_past(shown: Scope, before: Scope, cells: Cells) -> Scope | None:
    """Return the scope of a symptom's whole time, whose trials are in `cells`.

    That is `shown`. After a relapse or an escalation, `shown` is empty until a place is shown again, and the
    scope from `before` stays. Return None if both are empty, or if the failure has spread beyond the scope.
    """
    scope = rated(shown if shown.rules else before, cells)
    if not scope.rules or _has_spread(scope, WORKING_SHARE):
        return None
    return scope if shown.rules else before


def _has_spread(scope: Scope, share: float) -> bool:
    """Return True if over `share` of the trials outside the rules fail, and are too many to ignore."""
    inside = Rate.sum_of(rule.inside for rule in scope.rules)
    if not inside.missed:
        return False
    return scope.outside.missed > STRAY_SHARE * inside.missed and scope.outside.share > share


def _still_equivalent(rule: Rule, cells: Cells) -> Rule:
    """Return `rule` without the conjunctions that no longer cover all its failures.

    For example, "node a" and "build 2" describe the same failures until build 2 also fails on node b.
    """
    failed = [labels for labels, rate in cells.items() if rate.missed and covers(rule, labels)]
    kept = [place for place in rule.conjunctions if all(matches(place, labels) for labels in failed)]
    return replace(rule, conjunctions=tuple(kept))


def _is_unchanged(whole: Rule, present: Rule) -> bool:
    """Return True if a rule fails now at the same nodes as in its whole time, and at about the same rate."""
    if whole.sender_nodes != present.sender_nodes or whole.receiver_nodes != present.receiver_nodes:
        return False
    return present.inside.missed > 0 and contrast(whole.inside, present.inside) < SAME_RATE

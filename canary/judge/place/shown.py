"""Removes from a scope the places that may look faulty only because of when they were tested.

`explain.py` compares failure rates and ignores time. If a whole chat stalls while its sessions happen to
be old, it blames old sessions. So a node, a canary or a property is named only if other trials have worked at
the same time. Builds are exempt: during a rollout, the difference between before and after is the evidence.

A *place* is a set of conditions, such as `sender.node=a & size=large`. The empty place means "everywhere". A
*property* is an attribute that is no location, such as the size. `controls.py` decides whether some trials
*show* a place. This module remembers that, and applies it to the scopes of `incident/diagnosis.py`.
"""

from collections.abc import Iterable, Sequence, Set

from msgspec.structs import replace

from canary.events import ASPECTS, Conjunction, Kind, Scope
from canary.judge.place.controls import is_everywhere, is_place_shown, properties_in
from canary.judge.place.explain import explain
from canary.judge.place.scope import Cells, rated
from canary.judge.record.trial_record import TrialRecord


class ShownPlaces:
    """The places of one kind of failure that are shown.

    Pass a scope to `with_shown_properties`, and its result to `shown_part`. In both, `trials` are the
    evidence, and `cells` have the failure rate of each combination of labels.

    `tolerated` is the failure rate of a healthy shard. `carried` is the scope from an earlier run, whose
    places count as shown.
    """

    def __init__(self, kind: Kind, tolerated: float, carried: Scope) -> None:
        self._kind = kind
        self._tolerated = tolerated
        self._shown: set[Conjunction] = set()
        for rule in carried.rules:
            self._shown.update(rule.conjunctions)
        self._senders: Set[str] = frozenset()
        """The senders that must all be tested before a failure can be shown to be everywhere."""

    def forget(self, earlier: Iterable[TrialRecord]) -> None:
        """Forget all shown places, because a relapse may be anywhere. `earlier` gives the known senders."""
        self._shown.clear()
        self._senders = {trial.route.sender for trial in earlier}

    def with_shown_properties(self, scope: Scope, cells: Cells, trials: Sequence[TrialRecord]) -> Scope:
        """Return `scope` if its places with properties are shown. Else find one without those properties."""
        unshown: set[str] = set()
        for place in scope.places:
            if properties_in(place) and not self._check_and_remember(place, scope, trials):
                unshown |= properties_in(place)
        if not unshown:
            return scope
        return explain(cells, self._tolerated, ASPECTS[self._kind], unshown)

    def shown_part(self, scope: Scope, cells: Cells, trials: Sequence[TrialRecord]) -> Scope:
        """Return `scope` without the rules that are not shown. Its rates are from `cells`.

        A rule lists equivalent places, the best first, and stays if that one is shown. An equivalent place
        that names a further property stays only if it is shown too.
        """
        rules = []
        for rule in scope.rules:
            best, *equivalents = rule.conjunctions
            if not self._check_and_remember(best, scope, trials):
                continue
            kept = [best]
            for place in equivalents:
                adds_no_property = properties_in(place) <= properties_in(best)
                if adds_no_property or self._check_and_remember(place, scope, trials):
                    kept.append(place)
            rules.append(replace(rule, conjunctions=tuple(kept)))
        shown = Scope(tuple(rules), scope.outside)
        return shown if len(rules) == len(scope.rules) else rated(shown, cells)

    def _check_and_remember(self, place: Conjunction, scope: Scope, trials: Sequence[TrialRecord]) -> bool:
        """Return True if a place is shown, and remember the result.

        A place without properties stays shown until `forget`. A place with properties is checked again,
        because the other trials may have begun to fail.
        """
        was_shown = place in self._shown
        if was_shown and not properties_in(place):
            return True
        if place:
            is_shown = is_place_shown(self._kind, place, scope, trials, was_shown)
        else:
            are_all_senders_tested = self._senders <= {trial.route.sender for trial in trials}
            is_shown = are_all_senders_tested and is_everywhere(self._kind, trials)
        if is_shown:
            self._shown.add(place)
        else:
            self._shown.discard(place)
        return is_shown

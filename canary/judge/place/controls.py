"""Decides whether trials *show* a place: whether others have worked while those in the place failed.

`explain.py` compares failure rates and ignores time. If a whole chat stalls while its sessions happen to
be old, it blames old sessions. So a node, a canary or a property is named only if other trials have worked at
the same time. Builds are exempt: during a rollout, the difference between before and after is the evidence.

    trial      the result of one test, such as a delivery
    literal    one condition, such as `sender.node=a`
    place      literals that must all hold. A scope lists the places of a failure
    property   an attribute that is no location: the channel, size or text, or the age of the session

Each literal is checked alone. For example, take `size=large` in the place `sender.node=a & size=large`:

    inside     the large messages through `a`
    rest       the smaller messages through `a`, unless they are in another place of the scope
    controls   for each failure inside, the first trial of the rest at that time or later

The literal is shown if its controls have worked, and the difference is beyond chance.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Sequence, Set
from statistics import fmean
from typing import NamedTuple

from msgspec.structs import replace

from canary.events import ASPECTS, UNKNOWN, Conjunction, HeartbeatId, Kind, Labels, Literal, Rate, Scope
from canary.judge.place.explain import explain
from canary.judge.place.scope import PROPERTIES, Cells, matches, outside, rated
from canary.judge.record.rates import NEARLY_ALL, contrast
from canary.judge.record.trial_record import TrialRecord
from canary.plan import SHAPE_CYCLES

END_ATTRIBUTES = ("sender", "sender.node", "receiver", "receiver.node", "same_node")
"""The attributes about the canaries and the nodes at the two ends of a route."""

CONTROLS_MIN = dict.fromkeys(PROPERTIES, 3) | dict.fromkeys(END_ATTRIBUTES, 1)
"""How many controls a literal on each attribute needs. Other attributes, such as builds, need none.

Properties need more, because they change with time, and so coincide with a stall more easily."""

REST_SHARE_MAX = 1 / 3
"""The controls have worked if their failure rate is at most this part of the rate inside the place."""

SLOW_REST_MAX = 0.1
"""A slowdown is limited to a kind of message only if less than this share of the others is slow."""

STRAY_SHARE = 0.2
"""The rest still counts as working while it has at most this many failures for each failure inside the place.
Those are strays, such as the normal loss."""

EVIDENCE_MIN = 5.0
"""The `contrast` that a literal needs: the log-likelihood ratio of separate failure rates for the place and
for the rest, to one rate for both. Four failures inside against four successes of the rest reach it."""

CLEAR_CUT_EVIDENCE_MIN = 2.7
"""The same for a literal on one of the `END_ATTRIBUTES`, if all trials of the place have failed. Two failures
against two successes reach it."""

SAME_TIME_S = 0.05
"""Trials whose due times differ by less than this are simultaneous, such as the probes of one round."""


class _HeartbeatResult(NamedTuple):
    """One heartbeat. It counts only once as evidence, because one loss fails at all its receivers."""

    due_at: float
    share: float
    """The share of its receivers at which it has failed."""
    sender: str
    seq: int | None
    """None if the trial is not of a heartbeat."""


_Results = Sequence[_HeartbeatResult]


class ShownPlaces:
    """The places of one kind of failure that are shown, during one evaluation.

    Pass a scope to `with_shown_properties`, and its result to `shown_part`. In both, `trials` are the
    evidence, and `cells` have the failure rate of each combination of labels.

    `tolerated` is the failure rate of a healthy shard. `shown` are the places that earlier trials have shown.
    All `senders` must be tested before a failure is shown to be everywhere.
    """

    def __init__(
        self, kind: Kind, tolerated: float, shown: Iterable[Conjunction] = (), senders: Set[str] = frozenset()
    ) -> None:
        self._kind = kind
        self._tolerated = tolerated
        self.shown = set(shown)
        self._senders = senders

    def with_shown_properties(self, scope: Scope, cells: Cells, trials: Sequence[TrialRecord]) -> Scope:
        """Return `scope` if its places with properties are shown. Else find one without those properties."""
        unshown: set[str] = set()
        for place in scope.places:
            if _properties_in(place) and not self._check_and_remember(place, scope, trials):
                unshown |= _properties_in(place)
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
                adds_no_property = _properties_in(place) <= _properties_in(best)
                if adds_no_property or self._check_and_remember(place, scope, trials):
                    kept.append(place)
            rules.append(replace(rule, conjunctions=tuple(kept)))
        shown = Scope(tuple(rules), scope.outside)
        return shown if len(rules) == len(scope.rules) else rated(shown, cells)

    def _check_and_remember(self, place: Conjunction, scope: Scope, trials: Sequence[TrialRecord]) -> bool:
        """Return True if a place is shown, and remember the result.

        A place without properties stays shown. A place with properties is checked again,
        because the other trials may have begun to fail.
        """
        was_shown = place in self.shown
        if was_shown and not _properties_in(place):
            return True
        if place:
            is_shown = _is_place_shown(self._kind, place, scope, trials, was_shown)
        else:
            are_all_senders_tested = self._senders <= {trial.route.sender for trial in trials}
            is_shown = are_all_senders_tested and _is_everywhere(self._kind, trials)
        if is_shown:
            self.shown.add(place)
        else:
            self.shown.discard(place)
        return is_shown


def _is_place_shown(
    kind: Kind, place: Conjunction, scope: Scope, trials: Sequence[TrialRecord], was_shown: bool
) -> bool:
    """Return True if each literal of `place` that needs controls is shown.

    If the place `was_shown` by earlier trials, it needs no new controls while the rest works.
    """
    to_show = [(name, value) for name, value in place if name in CONTROLS_MIN]
    return all(_is_literal_shown(kind, literal, place, scope, trials, was_shown) for literal in to_show)


def _is_everywhere(kind: Kind, trials: Sequence[TrialRecord]) -> bool:
    """Return True if the trials show that the failure is not limited to some nodes.

    Each tested node must have failed as sender and as receiver, and no node may be in all failures unless it
    is in all trials. If the nodes have no names, nearly all trials must have failed.
    """
    failed = [trial for trial in trials if trial.shows(kind)]
    tested_ends = _named_ends(trials)
    if not tested_ends:
        return len(failed) >= NEARLY_ALL * len(trials)
    return _named_ends(failed) == tested_ends and _nodes_in_all(failed) == _nodes_in_all(trials)


def _properties_in(place: Conjunction) -> set[str]:
    return {name for name, _ in place if name in PROPERTIES}


def _is_literal_shown(
    kind: Kind,
    literal: Literal,
    place: Conjunction,
    scope: Scope,
    trials: Sequence[TrialRecord],
    was_shown: bool,
) -> bool:
    attribute, _ = literal
    other_literals = tuple(condition for condition in place if condition != literal)
    tested = {trial.labels for trial in trials}
    comparable = {labels for labels in tested if matches(other_literals, labels)}
    in_place = {labels for labels in comparable if matches(place, labels)}
    if attribute == "session" and _may_be_node_of_session(place, in_place):
        return False

    inside = _results(kind, trials, in_place)
    others = outside(scope.places, comparable)
    if attribute == "session" and not all(labels.same_node for labels in in_place):
        # A delivery within one node is no control for those between nodes.
        others = {labels for labels in others if not labels.same_node}
    rest = _results(kind, trials, others)
    blames_property_for_slowdown = kind is Kind.LATE and attribute in PROPERTIES
    if blames_property_for_slowdown and _rate(rest).share >= SLOW_REST_MAX:
        return False
    if was_shown and not _fails_too(rest, inside):
        return True

    if attribute in SHAPE_CYCLES and _may_be_periodic(inside, rest, SHAPE_CYCLES[attribute]):
        return False
    controls = _controls(inside, rest)
    return _have_worked(controls, inside, attribute) and _is_beyond_chance(inside, rest, controls, attribute)


def _results(kind: Kind, trials: Iterable[TrialRecord], labels: Set[Labels]) -> list[_HeartbeatResult]:
    """Return the result of each heartbeat or other trial with these labels, oldest first."""
    by_heartbeat = defaultdict[tuple[float, str], list[bool]](list)
    ids: dict[tuple[float, str], HeartbeatId | None] = {}
    for trial in trials:
        if trial.labels in labels:
            key = trial.due_at, trial.route.sender
            by_heartbeat[key].append(bool(trial.shows(kind)))
            ids[key] = trial.heartbeat
    return sorted(
        _HeartbeatResult(due_at, failed.count(True) / len(failed), sender, _seq_of(ids[due_at, sender]))
        for (due_at, sender), failed in by_heartbeat.items()
    )


def _seq_of(heartbeat: HeartbeatId | None) -> int | None:
    last_part = (heartbeat or "").rpartition(".")[2]
    return int(last_part) if last_part.isdecimal() else None


def _may_be_periodic(inside: _Results, rest: _Results, cycle: int) -> bool:
    """Return True if only a part of the place fails, and always at the same point of the cycle of shapes.

    A chat that stalls every 5 s meets the same heartbeats of a cycle of five each time. These may all be in
    one channel. The next heartbeat that works in the other channel is then always the same one too.
    """
    if _rate(inside).share >= NEARLY_ALL:
        return False
    controls = _controls(inside, [result for result in rest if not result.share])
    return len({(one.sender, one.seq % cycle) for one in controls if one.seq is not None}) == 1


def _fails_too(rest: _Results, inside: _Results) -> bool:
    return _rate(rest).missed > STRAY_SHARE * _rate(inside).missed


def _have_worked(controls: _Results, inside: _Results, attribute: str) -> bool:
    """Return True if there are enough controls, and they have failed much less often than the place."""
    if len(controls) < CONTROLS_MIN[attribute]:
        return False
    control_share = fmean(control.share for control in controls)
    return control_share <= REST_SHARE_MAX * fmean(result.share for result in inside)


def _is_beyond_chance(inside: _Results, rest: _Results, controls: _Results, attribute: str) -> bool:
    """Return True if the place has failed more often than the rest, by more than chance explains."""
    inside_rate = _rate(inside)
    if _fails_too(rest, inside):
        # Only the controls are compared. The rest may have all its successes at times when nothing failed.
        return contrast(inside_rate, _rate(controls)) >= EVIDENCE_MIN
    is_clear_cut = inside_rate.share == 1 and attribute in END_ATTRIBUTES
    return contrast(inside_rate, _rate(rest)) >= (CLEAR_CUT_EVIDENCE_MIN if is_clear_cut else EVIDENCE_MIN)


def _may_be_node_of_session(place: Conjunction, in_place: Set[Labels]) -> bool:
    """Return True if a place blames the age of one receiver's session, while its node may be the cause.

    That is so in two cases. If the node has no name, the canary's working session may be on another node. If
    the place needs a second property, as in `session=old & size=large`, the node is the simpler explanation.
    """
    receivers = {labels.receiver for labels in in_place}
    if len(receivers) != 1:
        return False
    (receiver,) = receivers
    return receiver.node == UNKNOWN or len(_properties_in(place)) > 1


def _controls(inside: _Results, rest: _Results) -> list[_HeartbeatResult]:
    """Return the first result of `rest` at or after each failure of `inside`. Each is returned once."""
    rest_times = [result.due_at for result in rest]
    indexes = {bisect_left(rest_times, result.due_at - SAME_TIME_S) for result in inside if result.share}
    return [rest[index] for index in indexes if index < len(rest)]


def _rate(results: _Results) -> Rate:
    failed = [result for result in results if result.share]
    return Rate(len(failed), len(results))


def _named_ends(trials: Iterable[TrialRecord]) -> set[tuple[str, str]]:
    """Return each named node of these trials, with the end at which it was."""
    ends = set()
    for sender, receiver in {trial.labels.nodes for trial in trials}:
        ends |= {("sender", sender), ("receiver", receiver)}
    return {(end, node) for end, node in ends if node != UNKNOWN}


def _nodes_in_all(trials: Iterable[TrialRecord]) -> set[str]:
    """Return the nodes that each of these trials has used, at either end."""
    return set.intersection(*(set(trial.labels.nodes) for trial in trials))

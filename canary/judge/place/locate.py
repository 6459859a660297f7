"""Decides where one symptom fails. `locate` is the whole decision, and `Location` its answer.

A *symptom* is one kind of failure within an incident. The other terms are in `scope.py`. The steps are:

    1. Which conditions stand out among all trials since the onset?                    explain.py
    2. Which of them are *shown*, because other trials have worked at the same time?   controls.py
    3. Do they still fit the latest trials, or has the failure moved or spread?        present.py
    4. If they do not locate the failures, which nodes do these have in common?        evident.py
    5. Can chance or one test account explain that place?                              certainty.py
    6. Behind a load balancer, do the failing connections form a pattern?              patterns.py

For example, the nodes `a` and `b` lose messages, and then `a` is repaired. Both still stand out, so they are
the `past`. Step 3 finds that `a` has worked since, so only `b` is the `present`.
"""

from collections.abc import Collection, Sequence
from math import inf
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from canary.events import ASPECTS, Conjunction, FailureRecord, Labels, Method, Pattern, Rate, Rule, Scope
from canary.judge.place.certainty import with_basis
from canary.judge.place.controls import SAME_TIME_S, STRAY_SHARE, ShownPlaces
from canary.judge.place.evident import CROSSING, nodes_in, refine_by_nodes
from canary.judge.place.explain import explain
from canary.judge.place.patterns import FittedPattern, PresentTrials, find_pattern
from canary.judge.place.present import (
    CountedSymptom,
    cells_until_last_failure,
    healed_failures,
    preceding_trials,
    present_window,
    since_last_changes,
)
from canary.judge.place.scope import (
    ATTRIBUTES_OF,
    WORKING_SHARE,
    Cells,
    RuleSet,
    covers,
    fit,
    loss_of,
    matches,
    rated,
    rule_set,
)
from canary.judge.record.history import TrialHistory
from canary.judge.record.rates import DIFFERENT, contrast
from canary.judge.record.trial_record import TrialRecord, cells_of
from canary.judge.timeline import Timeline

EARLIER_MAX = 8
"""Earlier scopes that an incident keeps. A rollout over three nodes has two."""

ALIKE = 2 / 3
"""A failure has spread beyond its scope if the failure rate outside exceeds this part of the rate inside."""

SAME_RATE = 1.0
"""Two failure rates count as equal while their `contrast`, a log-likelihood ratio, is below this."""


class Location(Struct, frozen=True, kw_only=True):
    """Where one symptom fails. Each rule of `present` and `past` has its reason in `Rule.basis`."""

    present: Scope
    """Where it fails now."""
    past: Scope
    """Where it has failed over its whole time."""
    scope: Scope
    """What stands out since the onset. That may be by chance, so alerts do not state it."""
    located: Scope
    """`scope` without the properties, such as the size of a message, that are not shown."""
    earlier: tuple[Scope, ...] = ()
    """The values that `scope` had before, oldest first."""
    rescoped_at: float = -inf
    """The due time of the newest failed trial when the rules of `scope` last changed."""
    switched_at: float = -inf
    """When a route last began or stopped to fail, or when a node that works again last failed."""
    latest: Sequence[TrialRecord] = ()
    """The trials of each route from its last change to the last failure."""
    failed_now: Sequence[TrialRecord] = ()
    """The failures among these, except at nodes that have worked since."""
    fitted: FittedPattern = FittedPattern()

    # The other fields serve only the next call of `locate`.
    proposed: RuleSet | None = None
    """The rules that have stood out last. They replace `scope` if they do so again."""
    exclusions: tuple[object, ...] = ()
    """What other incidents had taken from the counts."""
    shown: frozenset[Conjunction] = frozenset()
    senders: frozenset[str] = frozenset()
    """Those that were tested before the last relapse."""
    relapsed_at: float = -inf
    """The `begin_at` of the last relapse."""
    preceding: Sequence[TrialRecord] = ()
    """The trials of the heartbeats that failed just before the onset, while that is recent."""

    @property
    def pattern(self) -> Pattern | None:
        return self.fitted.pattern

    @property
    def is_settled(self) -> bool:
        """True if it has a scope, and the next evaluation need not confirm another one."""
        return bool(self.scope.rules) and self.proposed == rule_set(self.scope)


class _Named(NamedTuple):
    scope: Scope
    method: Method


def first_location(carried: FailureRecord | None) -> Location:
    """Return the location of a new symptom, or of one that an earlier run has left open."""
    scope = carried.scope if carried else Scope((), Rate(0, 0))
    return Location(
        present=scope,
        past=scope,
        scope=scope,
        located=scope,
        earlier=carried.earlier if carried else (),
        fitted=FittedPattern(carried.pattern if carried else None),
        shown=frozenset(place for rule in scope.rules for place in rule.conjunctions),
    )


def locate(
    symptom: CountedSymptom,
    history: TrialHistory,
    timeline: Timeline,
    before: Location,
    *,
    begin_at: float,
    period_s: float,
    arrives_late: bool = False,
) -> Location:
    """Return where a symptom fails. No argument is changed.

    Args:
        begin_at: when the incident last recovered, or when its shard fell silent. A failure after that time
            is a *relapse*, and may be anywhere.
        period_s: the time between two regular trials.
        arrives_late: True if the missing heartbeats do arrive, after their deadline. They form no pattern.
    """
    location = before
    # Only a further failure can change the place. Clean trials show that a failure is over, not where it was.
    if symptom.has_news:
        location = _with_outstanding(symptom, location)
        if window := present_window(symptom, history, begin_at):
            location = _with_places(symptom, history, timeline, location, window, begin_at)
    if arrives_late:
        return replace(location, fitted=FittedPattern())
    present = PresentTrials(location.present, location.latest, location.preceding)
    return replace(
        location, fitted=find_pattern(symptom, present, history, timeline, period_s, before.fitted)
    )


def _with_outstanding(symptom: CountedSymptom, before: Location) -> Location:
    """Take step 1. A rollout's stage has few heartbeats at first, so a new scope must be found twice."""
    cells = symptom.counts.rates_by_labels()
    found = explain(cells, symptom.tolerated, ASPECTS[symptom.alarm])
    exclusions = tuple(symptom.counts.exclusions.values())
    location = replace(before, proposed=rule_set(found), exclusions=exclusions)
    if rule_set(found) == rule_set(before.scope):
        return replace(location, scope=found)
    is_narrower = bool(found.rules) and set(found.places) <= set(before.scope.places)
    if is_narrower and exclusions != before.exclusions:  # another incident has taken the other places
        return replace(location, scope=found)
    if not before.scope.rules:
        return replace(location, scope=found, rescoped_at=symptom.counts.newest_at)
    if found.rules and rule_set(found) == before.proposed:
        earlier = (*before.earlier, before.scope)[-EARLIER_MAX:]
        return replace(location, scope=found, earlier=earlier, rescoped_at=symptom.counts.newest_at)
    return replace(location, scope=rated(before.scope, cells))


def _with_places(
    symptom: CountedSymptom,
    history: TrialHistory,
    timeline: Timeline,
    before: Location,
    window: Sequence[TrialRecord],
    begin_at: float,
) -> Location:
    """Take the steps 2 to 5. `window` has the trials of about half a minute, up to the last failure."""
    alarm = symptom.alarm
    if before.relapsed_at < begin_at <= window[-1].due_at:  # each place must be shown again
        senders = frozenset(trial.route.sender for trial in present_window(symptom, history, -inf))
        before = replace(before, shown=frozenset(), senders=senders, relapsed_at=begin_at)

    cells = cells_until_last_failure(symptom, history)
    places = ShownPlaces(alarm, symptom.tolerated, before.shown, before.senders)
    located = places.with_shown_properties(before.scope, cells, window)
    shown = places.shown_part(located, cells, window)

    steady = since_last_changes(symptom, window)
    healed = {failure for rule in shown.rules for failure in healed_failures(alarm, rule, window)}
    trials = [trial for trial in steady.trials if (trial.route, trial.due_at) not in healed]
    present_cells = cells_of(alarm, trials)
    since_changes = [trial for trial in trials if trial.due_at >= steady.changed_at]
    fitting = _scope_of_present(symptom, places, shown, present_cells, since_changes)
    if healed:  # some nodes work again, so it is not everywhere
        fitting = fitting.only(lambda rule: rule.conjunctions[0])

    now, whole = _or_common_nodes(symptom, fitting, present_cells), _or_common_nodes(symptom, shown, cells)
    known = *before.past.rules, *before.present.rules
    present = with_basis(*now, alarm, trials, timeline, known=known)
    past = with_basis(*whole, alarm, window, timeline, known=(*known, *present.rules))
    return replace(
        before,
        present=present,
        past=_scope_of_past(past, before.past, cells) or present,
        located=_or_common_nodes(symptom, located, cells).scope,
        switched_at=max(before.switched_at, steady.switched_at, *(at + SAME_TIME_S for _, at in healed)),
        latest=steady.trials,
        failed_now=[trial for trial in trials if trial.shows(alarm)],
        shown=frozenset(places.shown),
        preceding=preceding_trials(symptom, history, window[0].due_at),
    )


def _or_common_nodes(symptom: CountedSymptom, scope: Scope, cells: Cells) -> _Named:
    end = "sender" if "sender" in ATTRIBUTES_OF[ASPECTS[symptom.alarm]] else "receiver"
    refined = refine_by_nodes(scope, cells, end)
    return _Named(refined, Method.RATES if refined is scope else Method.COMMON_NODES)


def _scope_of_present(
    symptom: CountedSymptom, places: ShownPlaces, whole: Scope, cells: Cells, steady: Sequence[TrialRecord]
) -> Scope:
    """Return `whole`, the scope of the whole time, if it still fits `cells`, which are of the present.

    It does not if the failure has spread beyond it, or if the scope of `cells` fits much better. That one
    must be shown by the trials `steady`, during which no route has changed its failure rate.
    """
    scope = rated(whole, cells)
    scope = replace(scope, rules=tuple(_still_equivalent(rule, cells) for rule in scope.rules))
    # For example, if 60 % fail inside the scope, it has spread once more than 40 % fail outside.
    has_spread = _has_spread(scope, ALIKE * loss_of(scope))
    if has_spread or fit(scope) < -DIFFERENT:  # a perfect `fit` is 0
        found = explain(cells, symptom.tolerated, ASPECTS[symptom.alarm])
        if has_spread or fit(found) > fit(scope) + DIFFERENT:
            found = places.shown_part(places.with_shown_properties(found, cells, steady), cells, steady)
            if has_spread or fit(found) > fit(scope):
                scope = found
    if rule_set(scope) == rule_set(whole) and all(map(_is_unchanged, whole.rules, scope.rules, strict=True)):
        return whole
    return scope.only(lambda rule: rule.inside.missed)


def _scope_of_past(shown: Scope, before: Scope, cells: Cells) -> Scope | None:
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


# --- the scope of an incident ---


def stated_scope(
    leading: Scope, others: Sequence[Scope], shards: Collection[str], tested: Collection[Labels]
) -> Scope:
    """Return the scope that an incident on `shards` states, from that of its leading symptom.

    `others` are the scopes of its other symptoms, and `tested` the labels of the leading symptom's trials.
    """
    return _without_other_shards(_with_node_first(leading, others), shards, tested)


def _with_node_first(scope: Scope, others: Sequence[Scope]) -> Scope:
    """Return `scope`, with a node in place of "between nodes" if the scopes of other symptoms name that node.

    A rule lists conditions that fit its trials equally well, and alerts show the first. For example, node a
    of two accepts no sends, and misses the messages from b. These are then all messages between nodes, so
    both conditions fit. The node is the more useful one.
    """
    named_nodes = set[str]().union(*map(nodes_in, others))

    def names_node(place: Conjunction) -> bool:
        return any(attribute.endswith(".node") and value in named_nodes for attribute, value in place)

    rules = []
    for rule in scope.rules:
        if rule.conjunctions[0] == (CROSSING,):
            nodes_first = sorted(rule.conjunctions, key=names_node, reverse=True)
            rules.append(replace(rule, conjunctions=tuple(nodes_first)))
        else:
            rules.append(rule)
    return replace(scope, rules=tuple(rules))


def _without_other_shards(scope: Scope, shards: Collection[str], tested: Collection[Labels]) -> Scope:
    """Return a scope without the rules and nodes of other shards.

    A symptom counts the trials of all shards, because the healthy ones narrow its scope. So it also finds the
    failures of a shard that has raised no alarm, and which the incident does not list.
    """
    foreign = [labels for labels in tested if labels.shard not in shards]
    if not foreign:
        return scope
    own = [labels for labels in tested if labels.shard in shards]
    foreign_nodes = _tested_nodes(foreign) - _tested_nodes(own)
    rules = []
    for rule in scope.rules:
        # The rule of an earlier run may cover no trial yet, and stays.
        if _covers_any(rule, foreign) and not _covers_any(rule, own):
            continue
        senders = tuple(node for node in rule.sender_nodes if node not in foreign_nodes)
        receivers = tuple(node for node in rule.receiver_nodes if node not in foreign_nodes)
        rules.append(replace(rule, sender_nodes=senders, receiver_nodes=receivers))
    return replace(scope, rules=tuple(rules))


def _covers_any(rule: Rule, tested: Collection[Labels]) -> bool:
    return any(covers(rule, labels) for labels in tested)


def _tested_nodes(tested: Collection[Labels]) -> set[str]:
    return {labels.sender.node for labels in tested} | {labels.receiver.node for labels in tested}

"""Decides which faults of an open failure belong to its cause, and which must become another incident.

A `Fault` is one kind of failure at one place. The *cause* is the first fault that was located, wherever it
spreads later. `rule.py` compares two faults. `attribute` takes two steps:

1. It marks the rules of each scope that belong to the cause. They are the failure's own places.
2. It searches the recent trials outside these places. A fault there is *foreign* if it has another cause, has
   enough evidence for a page, has a failure rate of its own, and is found several times.

For example, node b loses messages, and later node c does. If both have just got the same build, the cause has
*spread* to c. If nothing links them, c gets an incident of its own.

A scope has one *rule* for each fault, and `rule.conjunctions[0]` is the rule's place.
"""

import dataclasses
from collections.abc import Iterator, Mapping, Sequence
from math import inf, log
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from canary.events import Conjunction, Kind, NodeRollout, Rate, Rule
from canary.events.alarms import APART_S
from canary.judge.incident.cause.faults import Fault, find_faults, place_of
from canary.judge.incident.cause.rule import (
    BETWEEN_NODES,
    TOGETHER_S,
    have_one_cause,
    is_within_outages,
    share_a_place,
)
from canary.judge.incident.escalation import is_total
from canary.judge.incident.symptoms.count import Symptom, Symptoms
from canary.judge.incident.symptoms.naming import usual_reason
from canary.judge.incident.symptoms.outages import Outages
from canary.judge.incident.symptoms.tally import OVERTAKEN_S, PLACES_MAX, AlarmTally
from canary.judge.incident.symptoms.tests import FailureTests
from canary.judge.place.scope import outside
from canary.judge.record.trial_record import ARRIVED, TrialRecord, cells_of
from canary.judge.timeline.rollouts import uses_new_nodes

RECENT_S = 120.0
"""Other faults are searched among the trials of this time. In it a loss of 5 % on one node of three has
shown some 30 times."""

CONFIRMED = 4
"""A fault gets an incident of its own when it was found this many times in a row, each time with a further
failure."""

DISTINCT = 10.0
"""The least `Fault.distinctness` of a separate fault: the log-likelihood ratio for "its place fails at a rate
of its own" against "it fails like the rest".

By chance, one of the hundred or so conditions reaches this once in some thousand evaluations.
"""

REPLACED_S = 30.0
"""A fault that begins within this time after the cause has ended may have taken its place."""


class _Repeats(NamedTuple):
    """How often a fault was found in a row, and when its last failure was due."""

    times: int = 0
    last_at: float = -inf


class _RecentTrials(NamedTuple):
    """The trials at the incident's own places, and those outside them."""

    inside: list[TrialRecord]
    elsewhere: list[TrialRecord]


class Circumstances(NamedTuple):
    """The other answers that can link a further fault to the cause."""

    symptoms: Symptoms
    outages: Outages
    gone_builds: tuple[str, ...]
    rollout: NodeRollout | None
    recovered_at: float
    """When the failure last recovered, or -inf."""
    covers_all: bool
    """True if it has paged because nothing works, which covers any further fault."""


class Attribution(Struct, frozen=True, gc=False):
    """The answer of `attribute`."""

    own_rules: Mapping[Kind, Sequence[Rule]] = {}
    """For each kind of alarm, the parts of its scope that belong to the cause."""
    carried_places: frozenset[Conjunction] = frozenset()
    """The places in the record of an earlier run."""
    fault: Fault | None = None
    """The cause. None until a symptom of this run has a place."""
    spread_to: Mapping[frozenset[str], Fault] = {}
    """The faults to which the cause has spread, by their nodes."""
    everywhere_at: Mapping[tuple[Kind, str], float] = {}
    """When each kind of failure was last shown on all nodes of a shard."""
    unconfirmed: Mapping[tuple[Kind, frozenset[str]], _Repeats] = {}
    """The faults that seem to have another cause, by their kind and nodes."""
    foreign: tuple[Fault, ...] = ()
    """The faults that were counted here, but certainly have another cause."""

    def owns(self, alarm: Kind) -> bool:
        """Return True if a part of this symptom's scope belongs to the cause."""
        return bool(self.own_rules.get(alarm))

    def places(self, tally: AlarmTally) -> tuple[Conjunction, ...]:
        """Return the places where the cause has this kind of failure, such as `sender.node=us-1`."""
        found = [rule.conjunctions[0] for rule in self.own_rules.get(tally.alarm, ())]
        return tuple(dict.fromkeys([*found, *sorted(tally.taken_over)]))

    @property
    def known_faults(self) -> list[Fault]:
        """The cause, and the faults to which it has spread."""
        return [self.fault, *self.spread_to.values()] if self.fault else []


def attribute(
    tests: FailureTests, circumstances: Circumstances, before: Attribution, now: float
) -> Attribution:
    """Return the cause among the present scopes, the rules that belong to it, and the foreign faults."""
    found = replace(_with_own_rules(tests, circumstances, before), foreign=())
    if not circumstances.covers_all:
        for symptom in circumstances.symptoms.values():
            found = _with_other_faults(tests, symptom, circumstances, found, now)
    return found


def explains(tests: FailureTests, circumstances: Circumstances, known: Attribution, fault: Fault) -> bool:
    """Return True if `fault` probably has the cause of this failure, such as the same broken node."""
    return _is_by_rollout(tests, circumstances, fault) or _has_cause_of(tests, circumstances, known, fault)


def faults_of(tally: AlarmTally, symptom: Symptom) -> Iterator[Fault]:
    """Yield a fault for each place of the symptom."""
    labels = tally.counts.labels()
    for rule in symptom.location.located.rules:
        # The place "between nodes" has all nodes, so only its routes can show that one outage explains it.
        routes = tuple(symptom.routes) if rule.conjunctions[0] == BETWEEN_NODES else ()
        place = place_of(rule, labels)
        yield Fault(symptom.alarm, rule, place, symptom.onset_at, symptom.past.reason, routes=routes)


# --- what belongs to the cause


def _with_own_rules(tests: FailureTests, circumstances: Circumstances, before: Attribution) -> Attribution:
    symptoms = circumstances.symptoms
    faults = [
        fault for kind, symptom in symptoms.items() for fault in faults_of(tests.tallies[kind], symptom)
    ]
    if not faults:
        return before
    everywhere_at = dict(before.everywhere_at)
    for fault in faults:
        symptom = symptoms[fault.kind]
        if _is_shown_everywhere(fault, symptom):
            everywhere_at.update({(fault.kind, shard): symptom.newest_at for shard in fault.place.shards})

    cause = faults[0]
    if earlier := before.fault:  # take the present fault that is most like it: at its place, and of its kind
        cause = max(faults, key=lambda fault: (share_a_place(earlier, fault), fault.kind is earlier.kind))
    known = [cause, *before.spread_to.values()]
    own_rules: dict[Kind, list[Rule]] = {}
    for fault in faults:
        if (
            fault is cause
            or _has_replaced(tests, circumstances, cause, fault)
            or any(share_a_place(own, fault) for own in known)
            or not before.carried_places.isdisjoint(fault.rule.conjunctions)
            or _may_be_at_carried_place(before, cause, fault)
        ):
            own_rules.setdefault(fault.kind, []).append(fault.rule)
    return replace(before, fault=cause, own_rules=own_rules, everywhere_at=everywhere_at)


def _is_shown_everywhere(fault: Fault, symptom: Symptom) -> bool:
    """Return True if the trials show the symptom on all nodes, even if `fault` stands out by chance."""
    if places := symptom.present.scope.places:
        return fault.is_everywhere and fault.rule.conjunctions[0] in places
    return () in symptom.location.shown


def _has_cause_of(
    tests: FailureTests, circumstances: Circumstances, known: Attribution, fault: Fault
) -> bool:
    if known.fault is None:
        return False
    if _has_replaced(tests, circumstances, known.fault, fault) or is_within_outages(
        fault, known.known_faults
    ):
        return True
    if _may_be_at_carried_place(known, known.fault, fault):
        return True
    return any(have_one_cause(own, fault) for own in known.known_faults)


def _may_be_at_carried_place(known: Attribution, cause: Fault, fault: Fault) -> bool:
    """Return True if the place of an earlier run has had no trial yet, and `fault` may be the reason.

    A canary learns the name of its node from a session. So one that cannot connect after a restart of the
    agent may be on the node that was failing.
    """
    is_untested = bool(known.carried_places) and not cause.place.shards
    return is_untested and fault.kind is Kind.DETACHED


def _is_by_rollout(tests: FailureTests, circumstances: Circumstances, fault: Fault) -> bool:
    """Return True if the suspect rollout explains a fault. Its kinds and places change with each node."""
    rollout = circumstances.rollout
    if rollout is None or not rollout.may_cause(fault.onset_at + tests.wall_offset_s):
        return False
    return uses_new_nodes(rollout, fault.paths)


def _has_replaced(tests: FailureTests, circumstances: Circumstances, cause: Fault, fault: Fault) -> bool:
    """Return True if `fault` has taken the place of the cause, so that it continues the incident.

    Three things do that:

    * a fix that fails in another way on the same nodes;
    * a node that returns and does not rejoin the others, which can harm any node of its shard;
    * a chat that delivers nothing, and then ends its sessions one by one.

    So the fault must share a node with the cause, unless a node has returned. It must also come with the next
    build, or be of another kind and begin about when the cause ends.
    """
    is_elsewhere = cause.place.nodes.isdisjoint(fault.place.nodes)
    if is_elsewhere and not circumstances.outages.has_returned(fault.place.shards):
        return False
    if fault.rule.builds and not set(circumstances.gone_builds).isdisjoint(cause.rule.builds):
        return True
    symptom = circumstances.symptoms.get(cause.kind)
    if symptom is None or fault.kind is cause.kind:
        return False
    pause_s = fault.onset_at - symptom.last_failure_at  # negative if the two overlap
    # If a chat delivers nothing and ends its sessions, the two may overlap for any time: the sessions that
    # are left still miss heartbeats. Otherwise only the cause's last trials may overlap the fault.
    if cause.kind is Kind.UNDELIVERED and is_total(cause.rule) and fault.kind is Kind.DETACHED:
        return pause_s <= REPLACED_S
    return -(tests.period_s + OVERTAKEN_S) <= pause_s <= REPLACED_S


# --- what does not


def _with_other_faults(
    tests: FailureTests, symptom: Symptom, circumstances: Circumstances, before: Attribution, now: float
) -> Attribution:
    """Search the trials of one symptom outside the own places, and add the faults that are found."""
    kind, tally, cause = symptom.alarm, tests.tallies[symptom.alarm], before.fault
    # A pattern of the load balancer, or a store that is split among nodes, explains all its places.
    is_explained = symptom.pattern is not None or symptom.is_by_split_store
    if not is_explained and not (cause and tally.has_news):
        return before
    unconfirmed = {key: repeats for key, repeats in before.unconfirmed.items() if key[0] is not kind}
    recent = None if is_explained else _trials_to_search(tests, symptom, before.places(tally), now)
    if cause is None or recent is None:
        return replace(before, unconfirmed=unconfirmed)
    if cause.kind is kind:  # its error text may so far be that of the other fault
        cause = dataclasses.replace(cause, reason=usual_reason(kind, recent.inside))

    found = replace(before, fault=cause)
    # The detector's threshold, as a logarithm: the number of rounds in which one false page is allowed.
    evidence_of_a_page = log(tests.detection.page_budget_s / tests.period_s)
    for fault in _faults_elsewhere(tally, recent):
        if _has_cause_of(tests, circumstances, found, fault) or _may_be_wider(found, fault, circumstances):
            # While one of the error texts is not known, the two may still turn out to differ.
            are_comparable = bool(fault.reason) is bool(cause.reason)
            if fault.kind is cause.kind and are_comparable and len(found.spread_to) < PLACES_MAX:
                found = replace(found, spread_to={**found.spread_to, fault.place.nodes: fault})
            continue
        is_strong = fault.evidence >= evidence_of_a_page and fault.distinctness >= DISTINCT
        # The late verdicts of a fault that has ended would stand out against the successes after the repair.
        is_current = fault.last_at >= circumstances.recovered_at
        if not (is_strong and is_current) or tally.shards.isdisjoint(fault.shards):
            continue
        times, last_at = before.unconfirmed.get((kind, fault.place.nodes), _Repeats())
        times += fault.last_at > last_at
        if times < CONFIRMED:
            unconfirmed[kind, fault.place.nodes] = _Repeats(times, fault.last_at)
        elif not _is_by_rollout(tests, circumstances, fault):
            found = replace(found, foreign=(*found.foreign, fault))
    return replace(found, unconfirmed=unconfirmed)


def _may_be_wider(known: Attribution, fault: Fault, circumstances: Circumstances) -> bool:
    """Return True if `fault` may only be the place at which a wider failure happens to be worst.

    There are two signs. A known fault of its kind began at the same time, and shares a shard and a node with
    it. Or its kind has failed on all nodes of its shards, since the last recovery and at most `TOGETHER_S`
    before its onset.
    """
    for own in known.known_faults:
        if own.place.shards.isdisjoint(fault.shards):
            continue  # a fault without conditions has the nodes of all shards, also where nothing fails
        have_begun_together = own.kind is fault.kind and abs(own.onset_at - fault.onset_at) <= APART_S
        if have_begun_together and own.place.nodes & fault.place.nodes:
            return True
    from_at = max(circumstances.recovered_at, fault.onset_at - TOGETHER_S)
    return all(known.everywhere_at.get((fault.kind, shard), -inf) > from_at for shard in fault.shards)


def _trials_to_search(
    tests: FailureTests, symptom: Symptom, own_places: Sequence[Conjunction], now: float
) -> _RecentTrials | None:
    """Return the recent trials of a symptom. None if it has no scope, or fails only at the own places."""
    if not symptom.scope.rules:
        return None
    tally = tests.tallies[symptom.alarm]
    recent = tests.shared.history.since(tally.source, now - RECENT_S)
    if not _fails_outside(own_places, tally, recent):  # the usual case, and quick to find
        return None
    foreign_labels = outside(own_places, {trial.labels for trial in recent})
    counted = [trial for trial in recent if tally.counts.is_counted(trial)]
    return _RecentTrials(
        inside=[trial for trial in counted if trial.labels not in foreign_labels],
        elsewhere=[trial for trial in counted if trial.labels in foreign_labels],
    )


def _faults_elsewhere(tally: AlarmTally, recent: _RecentTrials) -> list[Fault]:
    kind = tally.alarm
    own_rate = Rate.sum_of(cells_of(kind, recent.inside).values())
    faults = find_faults(kind, recent.elsewhere, tally.counts.labels(), tally.tolerated, own_rate)
    return _without_whole_shards(faults, {trial.labels.shard for trial in recent.inside})


def _fails_outside(places: Sequence[Conjunction], tally: AlarmTally, trials: Sequence[TrialRecord]) -> bool:
    """Return True if one of the trials that count for `tally` has failed outside these places."""
    # Most trials are clean arrivals, which need no call of `shows`.
    unclean = [trial for trial in trials if trial.live is not ARRIVED or trial.failed]
    failed = [trial for trial in unclean if trial.shows(tally.alarm)]
    foreign_labels = outside(places, {trial.labels for trial in failed})
    return any(trial.labels in foreign_labels and tally.counts.is_counted(trial) for trial in failed)


def _without_whole_shards(faults: Sequence[Fault], own_shards: set[str]) -> list[Fault]:
    """Leave out the faults on those `own_shards` that fail as a whole.

    A fault of a whole shard includes the own places there. It is the same failure, which has spread or is
    being repaired node by node. Without its trials, this incident would end while its nodes fail.
    """
    whole_shards = set[str]()
    for fault in faults:
        if fault.is_everywhere:
            whole_shards |= own_shards.intersection(fault.shards)
    return [fault for fault in faults if whole_shards.isdisjoint(fault.shards)]

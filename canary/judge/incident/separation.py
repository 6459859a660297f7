"""Decides which faults in an open incident belong to its cause, and which must be separated from it.

A `Fault` is one kind of failure at one place. The *cause* of an incident is the first fault that was
located, wherever it spreads later. `cause.py` has the rule that compares two faults. `Attribution` keeps
what one incident has found with that rule. Each evaluation has two steps:

1. `find_cause` marks the rules of each scope that belong to the cause. They are the incident's own places.
2. `other_faults` searches the recent trials outside these places. A fault there is separated if it has
   another cause, has enough evidence for a page, has a failure rate of its own, and is found several times.

For example, node b loses messages, and later node c does. If both have just got the same build, the cause has
*spread* to c. If nothing links them, c gets an incident of its own.

A *trial* is the result of one test, and a *symptom* is one kind of failure within the incident. Its *scope*
states where its trials fail, with one *rule* for each fault. `rule.conjunctions[0]` is the rule's place.
"""

from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from math import inf
from typing import NamedTuple

from canary.events import Conjunction, FailureRecord, Kind, Rate, Rule
from canary.events.alarms import APART_S
from canary.judge.incident.cause import (
    BETWEEN_NODES,
    TOGETHER_S,
    have_one_cause,
    is_within_outages,
    share_a_place,
)
from canary.judge.incident.concurrent_symptoms import SymptomSet
from canary.judge.incident.diagnosis import DiagnosedSymptom
from canary.judge.incident.ending.undelivered_end import OVERTAKEN_S
from canary.judge.incident.error_texts import usual_reason
from canary.judge.incident.escalation import is_total
from canary.judge.incident.faults import Fault, find_faults, place_of
from canary.judge.incident.symptom import Symptom
from canary.judge.place.outages import Outages
from canary.judge.place.scope import outside
from canary.judge.record.history import TrialHistory
from canary.judge.record.trial_record import ARRIVED, TrialRecord, cells_of

RECENT_S = 120.0
"""Other faults are searched among the trials of this time. In it a loss of 5 % on one node of three has
shown some 30 times."""

CONFIRMED = 4
"""A fault gets an incident of its own when it was found this many times in a row, each time with a further
failure."""

PLACES_MAX = 100
"""Places that are kept for an incident that spreads. A shard may report new node names without end."""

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


class Attribution:
    """The cause of one incident. The argument `failure` is always the incident's latest record."""

    def __init__(self, symptoms: SymptomSet, outages: Outages, failure: FailureRecord) -> None:
        self._symptoms = symptoms
        self._outages = outages
        self.cause: Fault | None = None
        """None until a symptom of this run has a place."""
        self._own_rules = {kind: list(symptom.scope.rules) for kind, symptom in symptoms.by_alarm.items()}
        """For each kind of alarm, the parts of its scope that belong to the cause."""
        self._carried_places = {place for rule in failure.scope.rules for place in rule.conjunctions}
        """The places in the record of an earlier run."""
        self._spread_to: dict[frozenset[str], Fault] = {}
        """The faults to which the cause has spread, by their nodes."""
        self._taken_over: dict[Kind, deque[Conjunction]] = {}
        """The places of faults that other incidents gave up, the latest `PLACES_MAX`."""
        self._unconfirmed: dict[Kind, dict[frozenset[str], _Repeats]] = {}
        """The faults that seem to have another cause, by their kind and nodes."""
        self._everywhere_at: dict[tuple[Kind, str], float] = {}
        """When each kind of failure was last shown on all nodes of a shard."""

    @property
    def has_unconfirmed_faults(self) -> bool:
        return bool(self._unconfirmed)

    def owns(self, symptom: Symptom) -> bool:
        """Return True if a part of the symptom's scope belongs to the cause."""
        return bool(self._own_rules.get(symptom.alarm))

    def places(self, kind: Kind) -> tuple[Conjunction, ...]:
        """Return the places where the cause has this kind of failure, such as `sender.node=us-1`."""
        found = [rule.conjunctions[0] for rule in self._own_rules.get(kind, ())]
        return tuple(dict.fromkeys([*found, *sorted(self._taken_over.get(kind, ()))]))

    def take_over(self, fault: Fault) -> None:
        """Add the place of a fault that another incident gives up."""
        places = self._taken_over.setdefault(fault.kind, deque(maxlen=PLACES_MAX))
        if fault.rule.conjunctions[0] not in places:
            places.append(fault.rule.conjunctions[0])

    def has_cause_of(self, fault: Fault, failure: FailureRecord) -> bool:
        """Return True if `fault` probably has the cause of this incident, such as the same broken node."""
        if self.cause is None:
            return False
        known = self._known_faults(self.cause)
        if self._has_replaced(self.cause, fault, failure) or is_within_outages(fault, known):
            return True
        return any(have_one_cause(own, fault) for own in known)

    def find_cause(self, failure: FailureRecord) -> None:
        """Find the cause among the present scopes again, and the rules that belong to it."""
        faults = [fault for symptom in self._symptoms.by_alarm.values() for fault in faults_of(symptom)]
        if not faults:
            return
        for fault in faults:
            self._note_if_everywhere(fault)
        cause = self.cause = self._present_form_of_cause(faults)
        own_rules: dict[Kind, list[Rule]] = {}
        for fault in faults:
            if self._belongs_to(cause, fault, failure):
                own_rules.setdefault(fault.kind, []).append(fault.rule)
        self._own_rules = own_rules

    def _known_faults(self, cause: Fault) -> list[Fault]:
        """Return the cause, and the faults to which it has spread."""
        return [cause, *self._spread_to.values()]

    def _note_if_everywhere(self, fault: Fault) -> None:
        symptom = self._symptoms.by_alarm[fault.kind]
        if fault.is_everywhere and fault.rule.conjunctions[0] in symptom.present.scope.places:
            for shard in fault.place.shards:
                self._everywhere_at[fault.kind, shard] = symptom.counts.newest_at

    def _present_form_of_cause(self, faults: Sequence[Fault]) -> Fault:
        """Return the present fault that is most like the cause so far: at its place, and of its kind."""
        before = self.cause
        if before is None:
            return faults[0]
        return max(faults, key=lambda fault: (share_a_place(before, fault), fault.kind is before.kind))

    def _belongs_to(self, cause: Fault, fault: Fault, failure: FailureRecord) -> bool:
        if fault is cause or self._has_replaced(cause, fault, failure):
            return True
        if any(share_a_place(known, fault) for known in self._known_faults(cause)):
            return True
        return not self._carried_places.isdisjoint(fault.rule.conjunctions)

    def other_faults(
        self,
        failure: FailureRecord,
        history: TrialHistory,
        now: float,
        evidence_min: float,
        recovered_at: float,
    ) -> Iterator[Fault]:
        """Yield the faults in `history` that were counted in this incident, but certainly have another cause.

        Each needs a `Fault.evidence` of `evidence_min`. A fault that has ended before `recovered_at`, the
        last recovery, is left out. Its late verdicts would stand out against the successes after the repair.
        """
        for kind, symptom in self._symptoms.by_alarm.items():
            # A pattern of the load balancer, or a store that is split among nodes, explains all its places.
            if symptom.pattern or self._symptoms.is_by_split_store(symptom):
                self._unconfirmed.pop(kind, None)
                continue
            if self.cause is None or not symptom.has_news:  # its failures have not changed
                continue
            found_before = self._unconfirmed.pop(kind, {})
            recent = self._trials_to_search(symptom, history, now)
            if recent is None:
                continue
            if self.cause.kind is symptom.alarm:
                # Its error text may so far be that of the other fault. Take it from its own places.
                self.cause = replace(self.cause, reason=usual_reason(symptom.alarm, recent.inside))
            for fault in _faults_elsewhere(symptom, recent):
                has_same_cause = self.has_cause_of(fault, failure)
                if has_same_cause or self._is_part_of_wider_failure(fault, self.cause, recovered_at):
                    self._note_spread(self.cause, fault)
                    continue
                is_strong = fault.evidence >= evidence_min and fault.distinctness >= DISTINCT
                is_current = fault.last_at >= recovered_at
                has_paged_there = not symptom.shards.isdisjoint(fault.shards)
                if not (is_strong and is_current and has_paged_there):
                    continue
                if self._confirm(fault, found_before):
                    yield fault

    def _confirm(self, fault: Fault, found_before: Mapping[frozenset[str], _Repeats]) -> bool:
        """Return True if `fault` was found often enough in a row. Else keep it for the next evaluation."""
        times, last_at = found_before.get(fault.place.nodes, _Repeats())
        if fault.last_at > last_at:
            times += 1
        if times >= CONFIRMED:
            return True
        self._unconfirmed.setdefault(fault.kind, {})[fault.place.nodes] = _Repeats(times, fault.last_at)
        return False

    def _is_part_of_wider_failure(self, fault: Fault, cause: Fault, recovered_at: float) -> bool:
        """Return True if `fault` may only be the place at which a wider failure happens to be worst.

        There are two signs. A known fault of its kind began at the same time, and shares a shard and a node
        with it. Or its kind has failed on all nodes of its shards, since the last recovery and at most
        `TOGETHER_S` before its onset.
        """
        for known in self._known_faults(cause):
            if known.place.shards.isdisjoint(fault.shards):
                continue  # a fault without conditions has the nodes of all shards, also where nothing fails
            have_begun_together = known.kind is fault.kind and abs(known.onset_at - fault.onset_at) <= APART_S
            if have_begun_together and known.place.nodes & fault.place.nodes:
                return True
        from_at = max(recovered_at, fault.onset_at - TOGETHER_S)
        return all(self._everywhere_at.get((fault.kind, shard), -inf) > from_at for shard in fault.shards)

    def _note_spread(self, cause: Fault, fault: Fault) -> None:
        """Remember a fault of the cause's kind, so that later faults are compared with it too."""
        # While one of the error texts is not known, the two may still turn out to differ.
        are_comparable = bool(fault.reason) is bool(cause.reason)
        if fault.kind is cause.kind and are_comparable and len(self._spread_to) < PLACES_MAX:
            self._spread_to[fault.place.nodes] = fault

    def _has_replaced(self, cause: Fault, fault: Fault, failure: FailureRecord) -> bool:
        """Return True if `fault` has taken the place of the cause, so that it continues the incident.

        Three things do that:

        * a fix that fails in another way on the same nodes;
        * a node that returns and does not rejoin the others, which can harm any node of its shard;
        * a chat that delivers nothing, and then ends its sessions one by one.

        So the fault must share a node with the cause, unless a node has returned. It must also come with the
        next build, or begin about when the cause ends.
        """
        is_elsewhere = cause.place.nodes.isdisjoint(fault.place.nodes)
        if is_elsewhere and not self._outages.has_returned(fault.place.shards):
            return False
        gone_builds = {*failure.withdrawn_builds, *failure.cleared_builds}
        is_by_next_build = bool(fault.rule.builds) and not gone_builds.isdisjoint(cause.rule.builds)
        return is_by_next_build or self._begins_as_cause_ends(cause, fault)

    def _begins_as_cause_ends(self, cause: Fault, fault: Fault) -> bool:
        """Return True if `fault` is another kind of failure, which begins about when the cause ends."""
        ending = self._symptoms.endings.get(cause.kind)
        if ending is None or fault.kind is cause.kind:
            return False
        pause_s = fault.onset_at - ending.last_failure_at  # negative if the two overlap
        # If a chat delivers nothing and ends its sessions, the two may overlap for any time: the sessions
        # that are left still miss heartbeats. Otherwise only the cause's last trials may overlap the fault.
        is_total_loss = cause.kind is Kind.UNDELIVERED and is_total(cause.rule)
        if is_total_loss and fault.kind is Kind.DETACHED:
            return pause_s <= REPLACED_S
        overlap_max_s = self._symptoms.period_s + OVERTAKEN_S
        return -overlap_max_s <= pause_s <= REPLACED_S

    def _trials_to_search(self, symptom: Symptom, history: TrialHistory, now: float) -> _RecentTrials | None:
        """Return the recent trials of a symptom. None if it has no scope, or fails only at the own places."""
        if not symptom.scope.rules:
            return None
        own_places = self.places(symptom.alarm)
        recent = history.since(symptom.source, now - RECENT_S)
        if not _fails_outside(own_places, symptom, recent):  # the usual case, and quick to find
            return None
        foreign_labels = outside(own_places, {trial.labels for trial in recent})
        counted = [trial for trial in recent if symptom.counts.is_counted(trial)]
        return _RecentTrials(
            inside=[trial for trial in counted if trial.labels not in foreign_labels],
            elsewhere=[trial for trial in counted if trial.labels in foreign_labels],
        )


def _faults_elsewhere(symptom: Symptom, recent: _RecentTrials) -> list[Fault]:
    kind = symptom.alarm
    own_rate = Rate.sum_of(cells_of(kind, recent.inside).values())
    faults = find_faults(kind, recent.elsewhere, symptom.counts.labels(), symptom.tolerated, own_rate)
    return _without_whole_shards(faults, {trial.labels.shard for trial in recent.inside})


def _fails_outside(places: Sequence[Conjunction], symptom: Symptom, trials: Sequence[TrialRecord]) -> bool:
    """Return True if one of the trials that count for `symptom` has failed outside these places."""
    # Most trials are clean arrivals, which need no call of `shows`.
    unclean = [trial for trial in trials if trial.live is not ARRIVED or trial.failed]
    failed = [trial for trial in unclean if trial.shows(symptom.alarm)]
    foreign_labels = outside(places, {trial.labels for trial in failed})
    return any(trial.labels in foreign_labels and symptom.counts.is_counted(trial) for trial in failed)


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


def faults_of(symptom: DiagnosedSymptom) -> Iterator[Fault]:
    """Yield a fault for each place of the symptom."""
    labels = symptom.counts.labels()
    for rule in symptom.location.located.rules:
        place = place_of(rule, labels)
        # The place "between nodes" has all nodes, so only its routes can show that one outage explains it.
        routes = tuple(symptom.affected) if rule.conjunctions[0] == BETWEEN_NODES else ()
        yield Fault(symptom.alarm, rule, place, symptom.onset_at, symptom.reason(), routes=routes)

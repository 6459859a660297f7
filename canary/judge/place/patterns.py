"""Compares the canaries' connections during a failure behind a load balancer, and names the `Pattern`.

A *scope* locates a failure by the labels of its tests, or *trials*, as in `sender.node=a`. A pattern
describes connections, which no label does:

    split         groups of clients get only the heartbeats of their own group (`groups.py`)
    scattering    each heartbeat reaches one group, whichever canary has sent it
    confinement   the heartbeats that one node accepts reach only its own clients
    age           only the old or only the new sessions get no heartbeats (`session_ages.py`)
    new refused   new connections are refused, while the open ones work

A pattern must fit the latest results without exception. Otherwise the scope alone describes the failure.
Begin with `find_pattern`.

Behind a load balancer, a canary may *move* to another node with each new session. A delivery from before or
around a move may have used another node, and is not compared.
"""

from collections import defaultdict, deque
from collections.abc import Iterable, Sequence
from itertools import chain
from math import inf
from operator import attrgetter
from typing import NamedTuple

from canary.events import UNKNOWN, Aspect, Form, HeartbeatId, Kind, Labels, Pattern, Route, Scope
from canary.judge.ledger.calls import GAP_MAX_S
from canary.judge.place.groups import (
    HeartbeatDeliveries,
    find_confinement,
    find_scattering,
    find_split,
    still_fits,
)
from canary.judge.place.present import CountedSymptom
from canary.judge.place.scope import fit
from canary.judge.place.session_ages import SETTLING_S, deaf_sessions, find_age_pattern, is_settled
from canary.judge.record.history import TrialHistory
from canary.judge.record.trial_record import TrialRecord
from canary.judge.timeline import Timeline

FITTING_ROUNDS = 3
"""Groups stay while so many of the latest rounds fit them.

They are fewer than `RESULTS`, so that an arrival over a replaced session does not end the pattern."""


FULL_PROXY_KINDS = frozenset({Kind.UNREADABLE, Kind.UNACKED, Kind.REJECTED})
"""The kinds of failure that show first if a proxy accepts no connection, because their calls are frequent.

For these, the *renewals* decide: the attempts of canaries to replace an open session by a new one."""

RENEWALS_MIN, RENEWALS = 2, 4
"""New connections count as refused if the latest `RENEWALS` renewals have all failed. If fewer were made,
there must be at least `RENEWALS_MIN`."""


RESULTS = 5
"""So many of the latest results of each route are compared."""


class FittedPattern(NamedTuple):
    pattern: Pattern | None = None
    fitted_at: float = -inf
    """When the last failure was due that fitted it."""


class PresentTrials(NamedTuple):
    """What fails now."""

    scope: Scope
    latest: Sequence[TrialRecord]
    """The trials of each route since its failure rate last changed."""
    preceding: Sequence[TrialRecord]
    """The trials of the heartbeats that failed just before the onset."""


def find_pattern(
    symptom: CountedSymptom,
    present: PresentTrials,
    history: TrialHistory,
    timeline: Timeline,
    period_s: float,
    before: FittedPattern,
) -> FittedPattern:
    """Return the pattern of a symptom.

    The one from `before` stays for a few rounds that show less of it, as while a canary moves or during the
    repair. It is replaced by one that covers at least as many nodes.
    """
    if len(symptom.shards) != 1 or not timeline.balanced.issuperset(symptom.shards):
        return FittedPattern()
    if not present.latest:
        return before
    (shard,) = symptom.shards
    last_at = max(trial.due_at for trial in present.latest)
    if symptom.alarm in FULL_PROXY_KINDS:
        related_from_at = max(symptom.onset_at, last_at - GAP_MAX_S)  # older failed calls are unrelated
        return FittedPattern(_pattern_of_renewals(history, timeline, shard, related_from_at), last_at)
    if symptom.alarm is not Kind.UNDELIVERED:
        return FittedPattern()

    latest = [trial for trial in present.latest if trial.labels.shard == shard]
    found = _pattern_of_deliveries(symptom, present._replace(latest=latest), timeline, period_s)
    recent = (trial for trial in latest if trial.due_at > last_at - FITTING_ROUNDS * period_s)
    if before.pattern and still_fits(before.pattern, _by_heartbeat(timeline, recent)):
        before = FittedPattern(before.pattern, last_at)
    # A pattern that no longer fits is kept for long enough that each route has `RESULTS` new results after a
    # move: for 8 s with a period of 1 s.
    is_outdated = last_at > before.fitted_at + SETTLING_S + (RESULTS + 1) * period_s
    if is_outdated or _node_count(found) >= _node_count(before.pattern):
        return FittedPattern(found, last_at)
    return before


def _pattern_of_renewals(
    history: TrialHistory, timeline: Timeline, shard: str, from_at: float
) -> Pattern | None:
    """Return `NEW_REFUSED` if the canaries that have a session have lately failed to open a new one."""
    opened_at = {session.canary: session.at for session in timeline.open_sessions(shard)}
    last_attempts = {call.canary: call for call in history.calls[shard, Aspect.CONNECT] if not call.excused}
    renewals = []
    for canary, call in last_attempts.items():
        if canary in opened_at and opened_at[canary] <= call.at:  # its session was open at the attempt
            renewals.append(call)
    recent = [call for call in renewals if call.at >= from_at]
    latest = sorted(recent, key=attrgetter("began_at"))[-RENEWALS:]
    if len(latest) >= RENEWALS_MIN and all(call.error for call in latest):
        return Pattern(Form.NEW_REFUSED)
    return None


def _pattern_of_deliveries(
    symptom: CountedSymptom, present: PresentTrials, timeline: Timeline, period_s: float
) -> Pattern | None:
    """Return the first pattern that fits the missing heartbeats.

    A split is sought in the last `RESULTS` results of each route. These may have too few misses, so it is
    then sought together with the heartbeats that failed just before the onset.
    """
    trials = _last_of_each_route(_since_last_moves(timeline, present.latest))
    before_onset = [trial for trial in present.preceding if trial.labels.shard in symptom.shards]
    with_earlier = [*_since_last_moves(timeline, before_onset), *trials]
    heartbeats = _by_heartbeat(timeline, present.latest)
    if split := find_split(map(_as_delivery, trials)):
        return split
    if split := find_split(map(_as_delivery, with_earlier)):
        return split
    if scattering := find_scattering(heartbeats):
        return scattering
    # An exact scope is preferred to a confinement. If all nodes but one drop large messages, for example,
    # these reach only the clients of the healthy node, which looks as if that node confined them.
    is_scope_exact = bool(present.scope.rules) and fit(present.scope) == 0
    if not is_scope_exact and (confinement := find_confinement(heartbeats)):
        return confinement
    sessions = deaf_sessions(timeline, trials)
    if sessions is None:
        return None
    return find_age_pattern(timeline, sessions, symptom.counts.rates_by_labels(), symptom.onset_at, period_s)


def _node_count(pattern: Pattern | None) -> int:
    """Return how many nodes a pattern describes at least, or -1 without a pattern."""
    if pattern is None:
        return -1
    return sum(max(len(nodes), 1) for nodes in pattern.groups)  # a group without names has a node too


def _since_last_moves(timeline: Timeline, trials: Iterable[TrialRecord]) -> list[TrialRecord]:
    """Return the trials since which neither of their canaries may have moved."""
    kept = []
    for trial in trials:
        # Just after a move, a heartbeat may have arrived over the replaced session, at the old node. A
        # missing one has missed both sessions, so it counts at once.
        doubt_s = 0.0 if trial.shows(Kind.UNDELIVERED) else SETTLING_S
        receiver_moved_at = timeline.moves[trial.route.receiver][-1]
        sender_moved_at = timeline.moves[trial.route.sender][-1]
        if trial.due_at > max(sender_moved_at, receiver_moved_at + doubt_s):
            kept.append(trial)
    return kept


def _last_of_each_route(trials: Iterable[TrialRecord]) -> list[TrialRecord]:
    """Return the last `RESULTS` trials of each route."""
    by_route = defaultdict[Route, deque[TrialRecord]](lambda: deque(maxlen=RESULTS))
    for trial in trials:
        by_route[trial.route].append(trial)
    return list(chain.from_iterable(by_route.values()))


def _by_heartbeat(timeline: Timeline, trials: Iterable[TrialRecord]) -> list[HeartbeatDeliveries]:
    """Return the deliveries whose receivers can be compared, for each heartbeat in the order of time."""
    deliveries = defaultdict[HeartbeatId | None, list[tuple[Labels, bool]]](list)
    for trial in sorted(trials, key=attrgetter("due_at")):
        if trial.labels.receiver.node == UNKNOWN:
            is_comparable = is_settled(timeline, trial)
        else:  # the trial names the receiver's node, which is doubtful only around a move
            moves = timeline.moves[trial.route.receiver]
            is_comparable = all(abs(trial.due_at - at) > SETTLING_S for at in moves)
        if is_comparable:
            deliveries[trial.heartbeat].append(_as_delivery(trial))
    return list(deliveries.values())


def _as_delivery(trial: TrialRecord) -> tuple[Labels, bool]:
    """Return the labels of a delivery, and True if it is missing."""
    return trial.labels, bool(trial.shows(Kind.UNDELIVERED))

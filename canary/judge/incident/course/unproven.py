"""Lists what has failed in an incident, and has not passed the same test since.

What has failed stays failed until a test of the same kind succeeds at the same place, or until that place has
gone. Time alone proves nothing, and neither does another kind of test. `Recovery` counts the successes of
each symptom. This module finds what that count misses:

    lacking   a test that must succeed before the incident recovers or is resolved:
              at a node that has failed; of the last call that has failed, and behind a load balancer of
              one at each node; of the last send at a faulty node; of a session that outlives the age at
              which the others broke
    awaited   a result that is about to come, and may be a failure. It only delays the recovery

A *call* is an attempt to connect or a read. A failed call is *held* for up to half a minute before it becomes
a trial, because a restart may explain it (`ledger/calls.py`). So the checks also read the calls themselves.
Incidents are *beside* each other if they have a shard in common.
"""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence, Set
from itertools import takewhile
from math import inf
from statistics import median_low
from typing import NamedTuple

from msgspec import Struct

from canary.events import ASPECTS, UNKNOWN, Aspect, Kind, Live, Route, Tried
from canary.judge.incident.course.witnesses import Witnessed
from canary.judge.incident.symptoms.count import Symptoms, last_failure_at
from canary.judge.incident.symptoms.outages import Outages
from canary.judge.incident.symptoms.recovery import STOPPED_S
from canary.judge.incident.symptoms.tally import NOUNS, OVERTAKEN_S
from canary.judge.incident.symptoms.tests import FailureTests
from canary.judge.ledger.calls import CALL_RULES, GAP_MAX_S
from canary.judge.ledger.equal_ages import AGE_ERROR, AGE_ERROR_S
from canary.judge.ledger.reached import is_no_chance
from canary.judge.place.scope import conditions
from canary.judge.place.suspects import scope_nodes
from canary.judge.record.outline import Outline
from canary.judge.timeline import Gap, Timeline, absences
from canary.judge.timeline.timeline import BRIEF_S

RETEST_MAX_S = 18.0
"""The longest wait after the last failed trial until the place of the failure counts as tested again."""

CALLS_S = 15.0
"""A failed renewal or read keeps an incident from recovering for this long. The next one may need 10 s to
time out."""

NODES_BACK_S = 2 * STOPPED_S
"""The incident pauses once the nodes that were down have had sessions for this long. The proof of an end may
take half a minute, and alerts must not call a node down for so long after its return."""

AGE_BREAKS = 3
"""Sessions break at an age if so many of the latest breaks had that age, two of them at one canary. The
sessions that one restart ends have the same age too, but each canary loses only one."""


class Neighbours(NamedTuple):
    """What the other open incidents have found at their last passes."""

    beside: Sequence[Outline]
    paging: Mapping[str, Collection[Kind]]
    """The kinds that have paged on each shard, in any incident."""


class BreakingAge(NamedTuple):
    """The age at which sessions break, and the nodes on which they did. No nodes stand for all."""

    age_s: float
    nodes: frozenset[str] = frozenset()
    first_at: float = inf
    broke_at: float = -inf
    """When the first and the last one did."""
    is_outlived: bool = False


class Unproven(Struct, frozen=True, gc=False):
    """The answer of `find_unproven`. Each text is a reason for `canary incidents --details`."""

    witnessed: Witnessed = Witnessed()
    lacking: tuple[str, ...] = ()
    awaited: tuple[str, ...] = ()
    tested_elsewhere: frozenset[Kind] = frozenset()
    """The symptoms whose successes so far do not count, because the place of the failure is about to be
    tested."""
    is_unseen: bool = False
    """True if the canaries no longer meet the failure, although no trials have shown its end."""
    is_under_test: bool = False
    """True while a search, a held call, or the test of an earlier run's failure may still show that it goes
    on."""
    age_limit: BreakingAge | None = None
    has_had_outage: bool = False


def find_unproven(
    tests: FailureTests,
    symptoms: Symptoms,
    outages: Outages,
    witnessed: Witnessed,
    neighbours: Neighbours,
    stated: Outline,
    before: Unproven,
    now: float,
) -> Unproven:
    """Return what keeps the successes of a failure from proving its end. `stated` is of the pass before."""
    shared = tests.shared
    absent = set[str]()
    if not shared.is_of_probes:  # probes keep no sessions
        absent.update(
            absences.returning(shared.timeline, tests.shards, now - shared.unjudged_s(tests.shards))
        )
    tested_elsewhere = set(symptoms) if witnessed.awaits_better_tests else set()
    if (lost := symptoms.get(Kind.DETACHED)) and any(route.receiver in absent for route in lost.routes):
        tested_elsewhere.add(Kind.DETACHED)  # other canaries do not show that this one can connect

    age_limit = _age_limit(tests, symptoms, before.age_limit, now)
    lacking = [text for symptom in symptoms.values() for text in symptom.untested]
    if age_limit and not age_limit.is_outlived:
        lacking.append(
            f"no connection has lasted longer than {age_limit.age_s:.0f} s, at which age they broke"
        )
    lacking += _failed_last_calls(tests, stated, neighbours)
    lacking += _failed_last_sends(tests, symptoms, stated, neighbours)

    last_at = last_failure_at(symptoms)
    awaited = list(witnessed.reasons)
    if tests.has_young_sessions(now):
        awaited.append("the connections of this run are too young to show the failure")
    if absent:
        awaited.append("a test client has just lost its connection")
    if any(symptom.is_awaited for symptom in symptoms.values()):
        awaited.append("a message may be missing")
    if stated.is_failing and _fails_elsewhere(tests, last_at, now):
        awaited.append("the same test has just failed at another place")
    if not awaited and stated.is_failing and _may_still_fail(tests, symptoms, stated, neighbours, now):
        awaited.append("other tests have just failed, or the next one is not done yet")

    is_call_held = _has_held_call(tests, symptoms, last_at, now)
    are_nodes_back = outages.have_ended(now - NODES_BACK_S, last_at - tests.period_s)
    return Unproven(
        witnessed=witnessed,
        lacking=tuple(lacking),
        awaited=tuple(awaited),
        tested_elsewhere=frozenset(tested_elsewhere),
        is_unseen=witnessed.is_unobserved
        or are_nodes_back
        or _is_unseen(tests, symptoms, stated, neighbours, now),
        is_under_test=witnessed.is_searching or is_call_held or now < tests.retest_ends_at,
        age_limit=age_limit,
        has_had_outage=bool(stated.outages),
    )


# --- tests that are lacking


def _failed_last_calls(tests: FailureTests, stated: Outline, neighbours: Neighbours) -> Iterator[str]:
    """Yield a reason for each kind of call whose last one has failed: on a shard, or at a node of the scope.

    It need not have paged. After a rate limit, canary waits a minute before it tries again.
    """
    timeline = tests.shared.timeline
    from_at = stated.onset_wall - tests.wall_offset_s - GAP_MAX_S
    reported = _reported_kinds(neighbours)
    for shard in tests.shards:
        connected_nodes = {session.node for session in timeline.open_sessions(shard)}
        blamed_nodes = connected_nodes.intersection(scope_nodes(stated.scope))
        for aspect, rule in CALL_RULES.items():
            last = tests.shared.last_call(shard, aspect)
            if last and last.error and last.at >= from_at and rule.kind not in reported:
                yield f"the last of the {NOUNS[aspect]} on {shard} has failed"
            elif rule.kind in stated.kinds and shard in timeline.balanced:
                # The later successes may all have been at other nodes.
                calls = tests.shared.history.calls[shard, aspect]
                last_errors = {call.node: call.error for call in calls}
                for node in sorted(filter(last_errors.get, blamed_nodes)):
                    yield f"the last of the {NOUNS[aspect]} at {node} has failed"
                if _is_of_calls(stated) and (skipped := _skipped_nodes(calls, connected_nodes)):
                    yield f"none of the {NOUNS[aspect]} since the last failure has reached {min(skipped)}"


def _failed_last_sends(
    tests: FailureTests, symptoms: Symptoms, stated: Outline, neighbours: Neighbours
) -> Iterator[str]:
    """Yield a reason for each node of the scope whose last send has failed, after the failure itself ended.

    The node may now fail in another way. Among many nodes it sends seldom, so that has not paged yet.
    """
    timeline = tests.shared.timeline
    if tests.shared.is_of_probes or not (blamed_nodes := scope_nodes(stated.scope)):
        return
    reported = _reported_kinds(neighbours)
    sends = tests.shared.history.since(Aspect.SEND, last_failure_at(symptoms))
    for shard in tests.shards:
        last_faults = {send.labels.sender.node: send.fault for send in sends if send.labels.shard == shard}
        connected_nodes = {session.node for session in timeline.open_sessions(shard)}
        for node in sorted(connected_nodes.intersection(blamed_nodes)):
            if (fault := last_faults.get(node)) and fault not in reported:
                yield f"the last of the {NOUNS[Aspect.SEND]} at {node} has failed"


def _reported_kinds(neighbours: Neighbours) -> set[Kind]:
    return {kind for neighbour in neighbours.beside if not neighbour.has_stopped for kind in neighbour.kinds}


def _is_of_calls(stated: Outline) -> bool:
    return all(ASPECTS[kind] in CALL_RULES for kind in (stated.kind, *stated.also))


def _skipped_nodes(calls: Sequence[Tried], connected_nodes: Set[str]) -> set[str]:
    """Return the nodes that a load balancer has given none of the calls since the last failed one.

    Any of them may still fail, however many have been repaired. Once chance would have reached each, they
    count as gone. That takes twice as many calls if one still has a session, and so can only be drained.
    """
    later = list(takewhile(lambda call: not call.error, reversed(calls)))
    nodes = {call.node for call in calls} - {UNKNOWN}
    if not nodes.isdisjoint(connected_nodes):  # calls and sessions use the same names
        nodes |= connected_nodes - {UNKNOWN}  # a node whose calls time out has answered none
    skipped = nodes - {call.node for call in later}
    counted = len(later) if skipped.isdisjoint(connected_nodes) else len(later) // 2
    return set() if not skipped or is_no_chance(len(nodes), counted) else skipped


def _age_limit(
    tests: FailureTests, symptoms: Symptoms, before: BreakingAge | None, now: float
) -> BreakingAge | None:
    """Return the age at which sessions have broken. It stays known for the rest of the incident."""
    if Kind.DETACHED not in symptoms:
        return None
    timeline = tests.shared.timeline
    gaps = [gap for shard in tests.shards for gap in timeline.gaps[shard] if gap.session]
    broken = _broken_at_one_age([gap for gap in gaps if _age_s(gap) >= BRIEF_S])
    limit = before
    known_at = before.broke_at if before else symptoms[Kind.DETACHED].begin_at - tests.period_s
    if broken and broken[-1].first.at > known_at:
        nodes = frozenset(gap.node for gap in broken) - {UNKNOWN}
        age_s = median_low(map(_age_s, broken))
        first_at = before.first_at if before else _first_break_at(gaps, age_s, broken[0].first.at)
        limit = BreakingAge(age_s, nodes, first_at, broken[-1].first.at)
    if limit is None or limit.is_outlived:
        return limit
    return limit._replace(is_outlived=_is_outlived(timeline, tests.shards, limit, now))


def _age_s(gap: Gap) -> float:
    return gap.first.at - gap.session.at if gap.session else 0.0


def _age_error_s(age_s: float) -> float:
    return max(AGE_ERROR_S, AGE_ERROR * age_s)


def _broken_at_one_age(gaps: Sequence[Gap]) -> list[Gap]:
    """Return the gaps whose sessions had the age of the last one, oldest first, unless it may be chance."""
    in_order = sorted(gaps, key=lambda gap: gap.first.at)
    if not in_order:
        return []
    age_s = _age_s(in_order[-1])
    recent = [gap for gap in in_order if gap.first.at >= in_order[-1].first.at - AGE_BREAKS * age_s]
    alike = [gap for gap in recent if abs(_age_s(gap) - age_s) <= _age_error_s(age_s)]
    most_of_one_canary = max(Counter(gap.canary.name for gap in alike).values())
    is_rule = len(alike) >= AGE_BREAKS and most_of_one_canary > 1 and 2 * len(alike) > len(recent)
    return alike if is_rule else []


def _first_break_at(gaps: Sequence[Gap], age_s: float, known_at: float) -> float:
    """Return the begin of the series of breaks at this age that has one at `known_at`.

    A canary reconnects at once, so its breaks are little more than the age apart.
    """
    alike_at = [gap.first.at for gap in gaps if abs(_age_s(gap) - age_s) <= _age_error_s(age_s)]
    first_at = known_at
    for at in sorted(alike_at, reverse=True):
        if first_at - 2 * age_s <= at < first_at:
            first_at = at
    return first_at


def _is_outlived(timeline: Timeline, shards: Collection[str], limit: BreakingAge, now: float) -> bool:
    """Return True if a session has passed the age since the last break, on a node where others broke."""
    sessions = [session for shard in shards for session in timeline.open_sessions(shard)]
    on_nodes = [session for session in sessions if session.node in limit.nodes] or sessions
    margin_s = 2 * _age_error_s(limit.age_s)
    return any(limit.broke_at < session.at + limit.age_s <= now - margin_s for session in on_nodes)


# --- results that are awaited


def _fails_elsewhere(tests: FailureTests, last_at: float, now: float) -> bool:
    """Return True if a route has just failed twice after `last_at`, the last failure at the incident's place.

    That place may be chance, with a fault that is everywhere. One failure on a route also occurs in health.
    """
    from_at = max(last_at, now - RETEST_MAX_S)
    failures = Counter(
        (tally.alarm, trial.route)
        for tally in tests.tallies.values()
        for trial in tally.counts.failures
        if trial.due_at > from_at and not tally.counts.is_shared(trial)
    )
    return max(failures.values(), default=0) > 1


def _may_still_fail(
    tests: FailureTests, symptoms: Symptoms, stated: Outline, neighbours: Neighbours, now: float
) -> bool:
    """Return True if something that has not paged yet has failed since the incident's last failure.

    A node that returns from a freeze may have sessions again, and deliver nothing. That is no recovery.
    """
    if tests.shared.is_of_probes or stated.last_failure_wall is None:
        return False
    last_at = max(stated.last_failure_wall - tests.wall_offset_s, last_failure_at(symptoms))
    if now < last_at + _retest_wait_s(tests, stated):
        return True

    kinds = set[Kind]()
    for shard in tests.shards:
        kinds |= _failures_after(tests, shard, last_at, now).difference(neighbours.paging.get(shard, ()))
        if shard in tests.shared.timeline.balanced:
            kinds.update(_held_calls(tests, shard, -inf, now))
    if all(neighbour.has_stopped for neighbour in neighbours.beside):
        return bool(kinds)
    # Another incident still fails, and probably causes the kinds that this one never had.
    return not kinds.isdisjoint(stated.kinds)


def _retest_wait_s(tests: FailureTests, stated: Outline) -> float:
    """Return how long it may take after its last failure until the same place is tested again."""
    attributes = {attribute for attribute, _ in conditions(stated.scope)}
    if "sender" in attributes or "receiver" in attributes:
        return RETEST_MAX_S  # the failure may only be out of sight, because that canary has moved
    has_calls = any(ASPECTS[kind] in CALL_RULES for kind in stated.kinds)
    if has_calls and not tests.shared.timeline.balanced.isdisjoint(tests.shards):
        return RETEST_MAX_S  # a further call must first reach the faulty node, and then time out
    # A session returns within a period after its last failure, and gets its first heartbeat within another.
    return min(2 * tests.period_s + OVERTAKEN_S, RETEST_MAX_S)


def _has_held_call(tests: FailureTests, symptoms: Symptoms, last_at: float, now: float) -> bool:
    """Return True if a call has failed like one of the symptoms after `last_at`, and is still held."""
    if not any(rule.kind in symptoms for rule in CALL_RULES.values()):
        return False
    return any(kind in symptoms for shard in tests.shards for kind in _held_calls(tests, shard, last_at, now))


def _held_calls(tests: FailureTests, shard: str, after_at: float, now: float) -> Iterator[Kind]:
    """Yield the kinds of which a call that began after `after_at` has failed, and is still held."""
    shared = tests.shared
    for aspect, rule in CALL_RULES.items():
        held_s = rule.outlast * shared.session_down_s([shard]) + shared.period_s([shard])
        if aspect in shared.failed_calls.since(shard, began_after=after_at, failed_after=now - held_s):
            yield rule.kind


def _failures_after(tests: FailureTests, shard: str, at: float, now: float) -> set[Kind]:
    """Return the kinds of the recent failures after `at`, also of those that are not certain yet."""
    shared = tests.shared
    period_s = shared.period_s([shard])
    failed_calls = shared.failed_calls.since(shard, began_after=at + period_s, failed_after=now - CALLS_S)
    kinds = {CALL_RULES[aspect].kind for aspect in failed_calls}

    # A period and a deadline are enough for each route to have a result.
    from_at = max(at, now - period_s - shared.heartbeats.of(shard).deadline_s)
    slow = Counter[Route]()
    for trial in shared.history.since(Aspect.LIVE, from_at) + shared.history.since(Aspect.SEND, from_at):
        if trial.labels.shard != shard:
            continue
        # Only own heartbeats count as awaited. One of another agent may have arrived, and still wait for the
        # next one, which names its node.
        is_awaited = trial.live is Live.EXPECTED and trial.route.sender in shared.timeline.canaries
        if trial.shows(Kind.UNDELIVERED) or (is_awaited and trial.due_at < now - OVERTAKEN_S):
            kinds.add(Kind.UNDELIVERED)
        else:
            kinds.update(trial.failed)
        slow[trial.route] += Kind.LATE in trial.failed
    # A healthy shard has slow arrivals too, but seldom two on one route in so short a time.
    return kinds if max(slow.values(), default=0) > 1 else kinds - {Kind.LATE}


# --- a failure that no longer shows


def _is_unseen(
    tests: FailureTests, symptoms: Symptoms, stated: Outline, neighbours: Neighbours, now: float
) -> bool:
    """Return True if the failure can no longer show, or has stopped while its last results are held.

    The first is so while its shards are down in another incident. The second concerns only failures of calls.
    """
    is_down = any(
        neighbour.is_failing and set(neighbour.down_shards) >= set(tests.shards)
        for neighbour in neighbours.beside
    )
    if is_down and not stated.outages:  # the nodes that are down are not its own finding
        return True
    if not _is_of_calls(stated) or any(symptom.is_refused for symptom in symptoms.values()):
        return False
    if any(outage.is_total for outage in absences.outages(tests.shared.timeline, tests.shards, now)):
        return False  # the calls have stopped only because no canary has a session
    return tests.shared.failed_calls.have_stopped(tests.shards, now - CALLS_S)

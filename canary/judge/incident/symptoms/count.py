"""Counts each symptom of an open failure: what it is called, when it failed, and what has succeeded since.

For example, node b stops delivering to other nodes. The `alarm` is `undelivered`. Its `location` is "sent
through b, to another node", so the `routes` from b are affected. If the lookups do not find the heartbeats in
the store either, its kind becomes `lost`. Only arrivals from b count for its `recovery`.

The last failure is usually the last deciding trial that has failed. Three things *extend the duration*,
although they count in no rate: failed calls, stale lookups, and heartbeats that a repair has excused.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from heapq import nlargest
from itertools import pairwise
from math import inf
from operator import itemgetter

from msgspec import Struct
from msgspec.structs import replace

from canary.events import ASPECTS, Aspect, FailureRecord, Kind, Pattern, Route, Scope
from canary.judge.incident.symptoms.naming import Names, SymptomSummary, name
from canary.judge.incident.symptoms.recovery import Recovery
from canary.judge.incident.symptoms.tally import NOUNS, AlarmTally, DecidingTrials, UnmeasuredTally
from canary.judge.incident.symptoms.tests import FailureTests
from canary.judge.ledger.calls import CALL_RULES, GAP_MAX_S
from canary.judge.place.locate import Location, first_location, locate
from canary.judge.place.pod_paths import pod_paths
from canary.judge.place.present import cells_until_last_failure
from canary.judge.place.scope import (
    ATTRIBUTES,
    SHAPE_ATTRIBUTES,
    conditions,
    covers,
    loss_of,
    matches,
    overall_loss,
    rated,
)
from canary.judge.place.suspects import scope_nodes
from canary.judge.record.history import is_rate_limited
from canary.judge.record.trial_record import TrialRecord, source_of

GIVEN_UP_S = 6.0
"""The agent waits for a hanging trial for at most this long. This limits `Symptom.given_up_at`: a failure
that becomes known later, as by a lookup, does not show that the chat failed in the time between."""

GAPS_KEPT = 20
"""The usual pause between two failures is read from so many of the latest."""

LOOKUP_DELAY_S = 30.0
"""Lookups that fail within this time after heartbeats did may have the same cause."""


class Symptom(Struct, frozen=True, gc=False):
    """One kind of failure within an incident. A time of -inf means "not in this run"."""

    alarm: Kind
    """The kind of failure that has paged. `past.kind` and `present.kind` are what it is called."""
    location: Location
    names: Names
    deciding: DecidingTrials
    recovery: Recovery
    earlier_clean: int = 0
    """The clean trials of earlier runs that `recovery` does not count yet."""
    untested: tuple[str, ...] = ()
    """A reason for each place where it has failed, and no such test has succeeded since."""

    onset_at: float = -inf
    """The earliest onset of its alarms."""
    begin_at: float = inf
    """Its first failure. That may be a failed call, or a heartbeat that a hanging session has missed."""
    last_failure_at: float = -inf
    given_up_at: float = -inf
    """When the agent stopped waiting for the trial that failed last. A lost session shows at once, a hanging
    send after its deadline."""
    newest_at: float = -inf
    """Its last failed trial, also if that was not deciding."""
    gap_s: float = 0.0
    """A long pause between two of its latest failures. While the failure goes on, only about one pause in a
    hundred is twice as long."""
    first_call_at: float = inf
    """Since when its calls have failed in a row. inf if they have not."""
    called: tuple[float, float] = (inf, -inf)
    """The first and the last of all its failed calls."""
    ceded_at: float = -inf
    """The onset of the last fault that it has handed over to another incident."""

    is_awaited: bool = False
    """True while a heartbeat is probably missing, but has no final result yet."""
    is_refused: bool = False
    """True while canary makes no such call, because a rate limit has refused the last one."""
    has_split_store: bool = False
    """True for missing heartbeats behind a load balancer, if lookups did not find some of the first ones."""
    is_by_split_store: bool = False
    """True for failed lookups that such a store explains.

    The nodes of a chat may *split* into groups that miss each other's messages. If each group also has its
    own store, a lookup fails whenever it reaches another group than its heartbeat did. The message is not
    lost then.
    """

    @property
    def source(self) -> Aspect:
        return source_of(ASPECTS[self.alarm])

    @property
    def noun(self) -> str:
        """What its trials are called."""
        return NOUNS[ASPECTS[self.alarm]]

    @property
    def scope(self) -> Scope:
        return self.location.scope

    @property
    def routes(self) -> frozenset[Route]:
        """The *affected* routes: those that have failed inside the scope."""
        return self.deciding.routes

    @property
    def pattern(self) -> Pattern | None:
        pattern = self.location.pattern
        return replace(pattern, is_history_incomplete=True) if pattern and self._is_split else pattern

    @property
    def past(self) -> SymptomSummary:
        return self._unless_split(self.names.past)

    @property
    def present(self) -> SymptomSummary:
        return self._unless_split(self.names.present)

    @property
    def is_settled(self) -> bool:
        """True if it has a scope, and the next pass need not confirm another scope or kind."""
        return self.location.is_settled and self.names.proposed is self.names.kind

    @property
    def _is_split(self) -> bool:
        pattern = self.location.pattern
        return self.has_split_store and pattern is not None and bool(pattern.groups)

    def _unless_split(self, summary: SymptomSummary) -> SymptomSummary:
        # The heartbeats do not count as `lost`, because another group's store may have them.
        return replace(summary, kind=Kind.UNDELIVERED) if self._is_split else summary


Symptoms = Mapping[Kind, Symptom]
"""By the kind of the alarm that began each."""


def last_failure_at(symptoms: Symptoms) -> float:
    return max(symptom.last_failure_at for symptom in symptoms.values())


def first_symptom(tally: AlarmTally, carried: FailureRecord | None = None, earlier_clean: int = 0) -> Symptom:
    """Return a symptom before its first pass. `carried` describes it if an earlier run has left it open."""
    summary = SymptomSummary.carried_in(carried) if carried else SymptomSummary(tally.alarm)
    return Symptom(
        tally.alarm,
        first_location(carried),
        Names.first(summary),
        tally.deciding,
        tally.recovery,
        earlier_clean,
        has_split_store=bool(carried and carried.pattern and carried.pattern.is_history_incomplete),
    )


def locate_each(tests: FailureTests, recovered_at: float, before: Symptoms) -> dict[Kind, Location]:
    """Return where each symptom fails. `recovered_at` is when the failure last recovered, or -inf."""
    return {
        alarm: locate(
            tally,
            tests.shared.history,
            tests.shared.timeline,
            before[alarm].location,
            begin_at=max(recovered_at, tests.silent_from_at),
            period_s=tests.period_s,
            arrives_late=before[alarm].names.present.kind is Kind.LATE,
        )
        for alarm, tally in tests.tallies.items()
    }


def count(
    tests: FailureTests,
    locations: Mapping[Kind, Location],
    down_nodes: Collection[str],
    is_recovering: bool,
    before: Symptoms,
    now: float,
) -> Symptoms:
    """Return each symptom after one more pass. One that `locations` lacks keeps its place and its name."""
    symptoms = {}
    for alarm, tally in tests.tallies.items():
        symptom = _described(tests, tally, locations.get(alarm), down_nodes, before[alarm])
        symptom = _dated(tests, tally, is_recovering, symptom, now)
        symptoms[alarm] = _with_successes(tests, tally, symptom, now)
    missing = symptoms.get(Kind.UNDELIVERED)
    # Place and onset of the lookups are not compared: each may reach another node, so it is chance where and
    # when a heartbeat first counts as lost. They only must not outlast the missing heartbeats.
    until_at = missing.last_failure_at + LOOKUP_DELAY_S if missing and missing.has_split_store else None
    for alarm, symptom in symptoms.items():
        if symptom.source is Aspect.LOOK:
            symptoms[alarm] = replace(
                symptom, is_by_split_store=until_at is not None and symptom.newest_at <= until_at
            )
    return symptoms


# --- its routes and its name


def _described(
    tests: FailureTests,
    tally: AlarmTally,
    location: Location | None,
    down_nodes: Collection[str],
    before: Symptom,
) -> Symptom:
    shared, routes = tests.shared, set(tally.deciding.routes)
    symptom = before
    if location:
        routes.update(_affected_routes(tally, location))
        has_split_store = before.has_split_store
        if tally.alarm is Kind.UNDELIVERED and shared.timeline.balanced.issuperset(tally.shards):
            early = (trial for trial in location.latest if trial.due_at < tally.onset_at + LOOKUP_DELAY_S)
            has_split_store = has_split_store or any(
                trial.heartbeat in shared.lookups.unfound for trial in early
            )
        names = name(tally, location, routes, shared.lookups, before.names)
        symptom = replace(before, location=location, names=names, has_split_store=has_split_store)
    if tally.alarm is Kind.DETACHED:
        routes.update(
            one.route for one in symptom.location.failed_now if one.labels.receiver.node in down_nodes
        )
    return replace(symptom, deciding=_deciding(tests, tally, symptom.scope, frozenset(routes)))


def _affected_routes(tally: AlarmTally, location: Location) -> Iterator[Route]:
    places = location.scope.places or [()]  # without a place, every failed route is affected
    for route, labels in tally.counts.failed_cells():
        if route not in tally.deciding.routes and any(matches(place, labels) for place in places):
            yield route
    for rule in location.present.rules if tally.has_news else ():
        yield from (trial.route for trial in location.failed_now if covers(rule, trial.labels))


def _deciding(
    tests: FailureTests, tally: AlarmTally, scope: Scope, routes: frozenset[Route]
) -> DecidingTrials:
    timeline = tests.shared.timeline
    deciding = DecidingTrials(frozenset(tally.shards), routes)
    if tally.source is Aspect.LOOK:
        # Only a sample of the heartbeats is looked up. If the scope names only one end of a route, it was
        # chance which canary was at the other. A scope that names no end is treated as one of senders.
        ends = _named_ends(scope) or {"sender"}
        if ends == {"receiver"}:
            return replace(deciding, receivers=frozenset(route.receiver for route in routes))
        return (
            replace(deciding, senders=frozenset(one.sender for one in routes))
            if ends == {"sender"}
            else deciding
        )
    if tests.shared.is_of_probes:  # they do not test every pair of pods
        return deciding
    if tally.source in (Aspect.LIVE, Aspect.SEND):  # other trials are too few to test each path
        return replace(deciding, paths={shard: pod_paths(scope, shard, timeline) for shard in tally.shards})
    return replace(
        deciding, are_balanced_calls=tally.source in CALL_RULES and tally.shards <= timeline.balanced
    )


def _is_muted_elsewhere(tests: FailureTests, symptom: Symptom, canary: str, node: str) -> bool:
    """Return True if a sender is outside the faulty nodes, and all its sends have failed since.

    Its heartbeats were missed at those nodes, which other senders test too. Its sends are another failure.
    """
    faulty = scope_nodes(symptom.scope)
    if symptom.source is not Aspect.LIVE or not faulty or node in faulty:
        return False
    sends = tests.shared.history.since(Aspect.SEND, symptom.last_failure_at)
    faults = [send.fault for send in sends if send.route.sender == canary]
    return bool(faults) and all(faults)


def _named_ends(scope: Scope) -> set[str]:
    """Return which of `sender` and `receiver` a scope names. A relation such as `same_node` names both."""
    attributes = [attribute for attribute, _ in conditions(scope)]
    return {
        end for end in ("sender", "receiver") if any(one.startswith((end, "same_")) for one in attributes)
    }


# --- its times


def _dated(
    tests: FailureTests, tally: AlarmTally, is_recovering: bool, symptom: Symptom, now: float
) -> Symptom:
    deciding, recovery = symptom.deciding, tally.recovery
    called_from_at, called_until_at = symptom.called
    first_call_at, streak_until_at = _failed_calls(tests, tally, deciding, is_recovering)
    if first_call_at < inf:
        called_from_at, called_until_at = (
            min(called_from_at, first_call_at),
            max(called_until_at, streak_until_at),
        )
        recovery = recovery.quiet_from(streak_until_at)

    # A single late arrival also occurs in health. It is part of the failure only if it has restarted the
    # recovery or changed the scope.
    until_at = max(recovery.quiet_from_at, symptom.location.rescoped_at) if tally.alarm is Kind.LATE else inf
    stale_at = [trial.due_at for trial in tally.stale_lookups if tally.is_deciding(trial, deciding)]
    last_at = max(
        tally.last_failure_at(deciding, until_at), tally.lasted_until_at, called_until_at, *stale_at
    )
    given_up_at = (
        symptom.given_up_at if last_at == symptom.last_failure_at else min(now, last_at + GIVEN_UP_S)
    )
    if isinstance(tally, UnmeasuredTally):
        # The shard may have no trials that could fail. So the failure lasts until one is judged, and returns
        # after the hold time without one.
        if now >= tally.measured_at + tests.detection.resolve_hold_s:
            recovery = recovery.after_failure().quiet_from(now)
        last_at, given_up_at = symptom.last_failure_at if recovery.clean else now, -inf

    times_at = tally.counts.failure_times()
    # The second longest of the latest gaps. The longest one may be the pause before a relapse.
    gaps_s = nlargest(2, (later - earlier for earlier, later in pairwise(times_at[-GAPS_KEPT:])))
    last_calls = [
        tests.shared.last_call(shard, tally.source) for shard in tally.shards if tally.source in CALL_RULES
    ]
    return replace(
        symptom,
        recovery=replace(recovery, known_failures=len(times_at)),
        onset_at=tally.onset_at,
        begin_at=min(tally.began_at, called_from_at),
        last_failure_at=last_at,
        given_up_at=given_up_at,
        newest_at=times_at[-1] if times_at else -inf,
        gap_s=min(gaps_s, default=0.0),
        first_call_at=first_call_at,
        called=(called_from_at, called_until_at),
        ceded_at=tally.ceded_at,
        is_awaited=tally.is_awaited,
        is_refused=any(call and call.error and is_rate_limited(call) for call in last_calls),
    )


def _failed_calls(
    tests: FailureTests, tally: AlarmTally, deciding: DecidingTrials, is_recovering: bool
) -> tuple[float, float]:
    """Return the first and the last failed call of a failure of sessions, connecting or reading.

    A failed call becomes a trial only after half a minute, and is dropped if a restart follows. So the trials
    alone would end the failure too early. A *streak* is a series of failed calls of one canary, or for
    sessions its last time without one. It counts if it overlaps the time of the failed trials. For connecting
    and reading, one that begins up to `GAP_MAX_S` later counts too, until the incident is recovering.
    """
    if tally.source not in (Aspect.SESSION, *CALL_RULES):
        return inf, -inf
    canaries = {route.receiver for route in deciding.routes}
    until_at = tally.last_failure_at(deciding)
    if tally.source is not Aspect.SESSION and not is_recovering:
        until_at += GAP_MAX_S
    streaks = tests.shared.failed_calls.overlapping(tally.source, tally.shards, tally.onset_at, until_at)
    streaks = [streak for streak in streaks if streak.canary in canaries]
    return min((one.first_at for one in streaks), default=inf), max(
        (one.last_at for one in streaks), default=-inf
    )


# --- what has succeeded since


def _with_successes(tests: FailureTests, tally: AlarmTally, symptom: Symptom, now: float) -> Symptom:
    recovery, earlier_clean = symptom.recovery, symptom.earlier_clean
    if tally.has_news:
        recovery = replace(recovery, scope_loss=_scope_loss(tests, tally, symptom.scope))
    # Most balanced calls succeed at other nodes, so the recovery must rule out the share of all calls.
    if symptom.deciding.are_balanced_calls and (share := overall_loss(symptom.scope)):
        recovery = replace(recovery, alarm_loss=share, fixed_loss=share)
    if recovery.quiet_from_at == inf:  # no alarm or failure has set it, as after a restart of the agent
        recovery = replace(recovery, quiet_from_at=now)

    # The end of a small loss needs the trials of several scheduled runs. The earlier ones are added once this
    # run has a clean trial of its own, and not at all if the failure has returned.
    if symptom.last_failure_at > -inf:
        earlier_clean = 0
    while earlier_clean and recovery.clean and not tally.is_tested_elsewhere:
        recovery, earlier_clean = recovery.after_success(), earlier_clean - 1

    return replace(
        symptom,
        recovery=recovery.paced(now, is_regular=not tests.shared.has_extra_trials()),
        earlier_clean=earlier_clean,
        untested=tuple(_untested(tests, tally, symptom)) if recovery.has_paused else (),
    )


def _scope_loss(tests: FailureTests, tally: AlarmTally, scope: Scope) -> float:
    """Return the failure rate inside the scope.

    A failed lookup is known only after many later ones have succeeded. Those may follow the repair.
    """
    if tally.source is Aspect.LOOK and tally.counts.failures:
        scope = rated(scope, cells_until_last_failure(tally, tests.shared.history))
    return loss_of(scope)


def _untested(tests: FailureTests, tally: AlarmTally, symptom: Symptom) -> Iterator[str]:
    """Yield a reason for each canary and each kind of message that has failed, and has not succeeded since.

    If three nodes fail and one is repaired, its successes alone satisfy the `Recovery`, as long as a stall
    excuses the tests of the others. A canary that has left its node is a matter for `course/witnesses.py`.
    """
    if tests.shared.is_of_probes or tally.source is Aspect.LOOK or symptom.deciding.are_balanced_calls:
        return  # these are samples, which test no certain canary next
    if tally.alarm is Kind.UNMEASURED:  # any trial that can be judged ends that
        return
    failures = [trial for trial in tally.counts.failures if tally.is_deciding(trial, symptom.deciding)]
    failures = [trial for trial in failures if trial.due_at <= symptom.last_failure_at]
    for end in sorted(_named_ends(symptom.scope) or ("sender", "receiver")):
        yield from _untested_at_end(tests, tally, symptom, failures, end)

    for attribute in SHAPE_ATTRIBUTES:
        values = {ATTRIBUTES[attribute](trial.labels) for trial in failures}
        if len(values) == 1:
            (value,) = values
            later = (labels for labels, at in tally.worked_at.items() if at > symptom.last_failure_at)
            if not any(ATTRIBUTES[attribute](labels) == value for labels in later):
                yield f"no message with {attribute}={value} has worked since the last failure"


def _untested_at_end(
    tests: FailureTests, tally: AlarmTally, symptom: Symptom, failures: Sequence[TrialRecord], end: str
) -> Iterator[str]:
    """Do what `_untested` does for the `sender` or the `receiver` of the failed trials.

    A load balancer may choose the node of each send anew. So a canary and its node may succeed separately.
    """
    timeline = tests.shared.timeline
    worked = [(getattr(labels, end), at) for labels, at in tally.worked_at.items()]
    canaries_at = _latest((client.canary, at) for client, at in worked)
    nodes_at = _latest((client.node, at) for client, at in worked)
    repeatable = (trial for trial in failures if not _is_other_pod_gone(tests, symptom, trial, end))
    failed = ((getattr(trial.labels, end), trial.due_at) for trial in repeatable)
    failed_at = _latest(((client.canary, client.node), at) for client, at in failed)
    connected = {session.node for shard in tally.shards for session in timeline.open_sessions(shard)}
    for (canary, node), at in sorted(failed_at.items()):
        is_muted = end == "sender" and _is_muted_elsewhere(tests, symptom, canary, node)
        if is_muted or not timeline.sessions(canary):
            continue
        is_there = timeline.last_node_of(canary) == node
        may_send_there = end == "sender" and timeline.opened_at(canary) <= at and node in connected
        if is_there and canaries_at.get(canary, -inf) <= at:
            yield f"the {symptom.noun} of {canary} have not worked since they failed"
        elif (is_there or may_send_there) and nodes_at.get(node, -inf) <= at:
            yield f"the {symptom.noun} at {node} have not worked since they failed"


def _is_other_pod_gone(tests: FailureTests, symptom: Symptom, trial: TrialRecord, end: str) -> bool:
    """Return True if the canary at this end of a failed trial has a session, but no failed path to test.

    Only successes on those paths count. So it could never succeed, once the pods at the other end are gone.
    """
    paths, client = symptom.deciding.paths.get(trial.labels.shard), getattr(trial.labels, end)
    if not paths or not tests.shared.timeline.session(client.canary):
        return False
    return not any(path.has_end(end, client.node) for path in paths)


def _latest[Key](times: Iterable[tuple[Key, float]]) -> dict[Key, float]:
    return dict(sorted(times, key=itemgetter(1)))

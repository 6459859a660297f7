"""Finds the sessions that are evidence of a failure, that search for one, or that grow old.

`rules` decides with these facts whether a session is kept or replaced. A session on which a failure has shown
is a *witness*, and must stay open. Before a page, while a shard is at most *suspect*, this module follows the
failed tests itself. From the page on, the judge keeps a `Trail` for each kind of failure. These fields of it
are used here:

    kept       the users whose sessions must stay open
    searching  those of `kept` that are no witnesses: their sessions are new, and have no result yet
    due        the users that must replace their sessions, to search for the failure on another node. Each has
               the time at which the session opened that it must replace
    failing    the pairs of nodes between which open sessions fail
    lost       the same for witnesses that have ended. While it is not empty, canary searches for the failure

One canary of each shard and region keeps a *long* session for hours, to test old connections. After each
`long_session_s`, that duty passes to the next canary.
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import chain
from math import inf
from typing import NamedTuple

import trio

from canary.drivers.codes import REFUSED_BY_CHAT
from canary.events import (
    ASPECTS,
    Alarm,
    Aspect,
    CanaryName,
    EventHandlers,
    FailureHandler,
    IncidentId,
    Kind,
    Live,
    Outcome,
    Tier,
    Trial,
)
from canary.events.fleet_memory import Trail
from canary.fleet.placement.rules import SessionFacts
from canary.plan import Plan

DOUBT_PERIODS = 3
"""After a single failure, its sessions are kept for so many periods beyond the deadline."""


class _LastFailure(NamedTuple):
    shard: str
    at: float


_Failures = dict[CanaryName, _LastFailure]


class Needs:
    """Pass the events of the run to `handlers`. `trails` is kept up to date by the judge."""

    def __init__(self, plan: Plan, trails: Mapping[IncidentId, Sequence[Trail]]) -> None:
        self._trails = trails
        self._timing = plan.config.heartbeat
        self._began_at = trio.current_time()
        self._failures: _Failures = {}
        """The failed tests that no trail has yet. They keep a session open as evidence."""
        self._node_failures: _Failures = {}
        """Those of them that no connection limit can cause: a node has refused a call, or delivery has
        failed. `ReserveAdmission` does not close these canaries."""
        self._suspect_since: dict[str, float] = {}
        """For each shard that is suspect and does not page yet, the onset of its alarm."""
        self._alarmed: set[str] = set()
        """The shards that page, or are suspect for another reason than lost sessions."""
        self._long_session_groups: dict[CanaryName, list[CanaryName]] = {}
        """For each canary, the canaries among which the long session rotates."""
        for group in _groups_with_long_sessions(plan):
            self._long_session_groups.update(dict.fromkeys(group, group))
        self.handlers = EventHandlers(
            {
                Outcome: FailureHandler(self._note_outcome),
                Trial: FailureHandler(self._note_trial),
                Alarm: self._note_alarm,
            }
        )

    def facts(self, user: CanaryName, opened_at: float) -> SessionFacts:
        """Return what is known here about the session that a user has had since `opened_at`."""
        keeping = [trail for trail in self._all_trails() if user in trail.kept]
        requested_at = [trail.due[user] for trail in self._all_trails() if user in trail.due]
        if requested_at and not keeping:
            # A search has requested a new session. The request is met once the user has a later one.
            return SessionFacts(is_searched=opened_at <= max(requested_at))
        has_failed = self._has_just_failed(user, self._failures)
        is_kept_only_to_search = bool(keeping) and all(user in trail.searching for trail in keeping)
        return SessionFacts(
            only_searches=is_kept_only_to_search and not has_failed,
            is_evidence=bool(keeping) or has_failed,
            is_long=self._is_long_lived(user),
        )

    def is_searching(self, shard: str) -> bool:
        """Return True if a failure has lost its witnesses, so that new sessions count on any node."""
        return any(trail.lost for trail in self._all_trails() if trail.shard == shard)

    def is_in_doubt(self, shard: str) -> bool:
        """Return True if the shard is suspect, or has an open failure."""
        return shard in self._alarmed or bool(self.open_kinds(shard))

    def open_kinds(self, shard: str) -> set[Kind]:
        return {trail.kind for trail in self._all_trails() if trail.shard == shard}

    def failing_nodes(self, shard: str) -> set[str]:
        """Return the nodes on which a failure shows that has not lost its witnesses."""
        nodes: set[str] = set()
        for trail in self._all_trails():
            if trail.shard == shard and not trail.lost:
                for pair_of_nodes in trail.failing:
                    nodes.update(pair_of_nodes)
        return nodes

    def shows_failure(self, user: CanaryName) -> bool:
        """Return True if an open failure shows on its session, or its node has just failed a test."""
        for trail in self._all_trails():
            if user in trail.kept and user not in trail.searching:
                return True
        return self._has_just_failed(user, self._node_failures)

    def _all_trails(self) -> Iterator[Trail]:
        return chain.from_iterable(self._trails.values())

    def _has_just_failed(self, canary: CanaryName, failures: _Failures) -> bool:
        """Return True if it has failed within the last periods, or since its shard became suspect."""
        failure = failures.get(canary)
        if failure is None:
            return False
        timing = self._timing.of(failure.shard)
        # While the shard is suspect, a failure since the onset stays recent however old it is. So its
        # session is still open when the page comes, and can become a witness.
        recent_at = trio.current_time() - timing.deadline_s - DOUBT_PERIODS * timing.period_s
        return failure.at >= min(recent_at, self._suspect_since.get(failure.shard, inf))

    def _is_long_lived(self, canary: CanaryName) -> bool:
        group = self._long_session_groups.get(canary)
        if group is None:
            return False
        handovers = int((trio.current_time() - self._began_at) / self._timing.long_session_s)
        return canary == group[(handovers - 1) % len(group)]  # the last canary begins

    def _note_outcome(self, outcome: Outcome) -> None:
        if outcome.live in (Live.OVERDUE, Live.MISSED):
            self._note_failure(outcome, Kind.UNDELIVERED)

    def _note_trial(self, trial: Trial) -> None:
        if not trial.failed or trial.aspect in (Aspect.SESSION, Aspect.CONNECT):
            return  # a session that was lost, or has not opened, cannot be kept
        if trial.failed is Kind.LATE and trial.labels.shard not in self._suspect_since:
            return  # a healthy chat has single slow messages too
        self._note_failure(trial, trial.failed)

    def _note_failure(self, failure: Outcome | Trial, kind: Kind) -> None:
        ends = failure.route.sender, failure.route.receiver
        if any(trail.kind is kind and trail.kept.intersection(ends) for trail in self._all_trails()):
            return  # a trail has this failure, so the judge decides which of the two sessions is kept
        is_refused_by_node = isinstance(failure, Trial) and failure.code == REFUSED_BY_CHAT
        for canary in ends:
            self._failures[canary] = _LastFailure(failure.labels.shard, failure.at)
            # LIVE and ARRIVAL are the aspects of delivery: a heartbeat was missing, late or faulty.
            if is_refused_by_node or ASPECTS[kind] in (Aspect.LIVE, Aspect.ARRIVAL):
                self._node_failures[canary] = self._failures[canary]

    def _note_alarm(self, alarm: Alarm) -> None:
        # When a chat is scaled down, the ends of its sessions can keep it suspect for minutes.
        is_routine = alarm.tier is Tier.OK or (alarm.tier is Tier.SUSPECT and alarm.kind is Kind.DETACHED)
        if is_routine:
            self._alarmed.discard(alarm.shard)
        else:
            self._alarmed.add(alarm.shard)
        if alarm.tier is Tier.SUSPECT:
            self._suspect_since[alarm.shard] = alarm.onset_at
        else:
            self._suspect_since.pop(alarm.shard, None)


def _groups_with_long_sessions(plan: Plan) -> list[list[CanaryName]]:
    """Return the canaries of each shard and region that take turns in keeping a session.

    Some canaries have no long session, because they must keep testing new ones: the only canary of a region,
    all canaries of a spot check or a gate, and those that are web pages in a browser. Nor has the one at the
    way in, which could stay on a node that the others have left.
    """
    timing = plan.config.heartbeat
    is_check_or_gate = plan.probe_rounds is not None
    if timing.long_session_s <= timing.renew_s or is_check_or_gate:
        return []
    with_pages = {shard.name for shard in plan.config.shards if shard.driver.opens_pages}
    groups: dict[tuple[str, str], list[CanaryName]] = {}
    for canary in plan.canaries:
        if canary.member and not canary.is_at_way_in and canary.shard not in with_pages:
            groups.setdefault((canary.shard, canary.region), []).append(canary.name)
    return [group for group in groups.values() if len(group) > 1]

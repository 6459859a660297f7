"""Decides whether the age of a session explains missing heartbeats behind a load balancer.

A *deaf* session gets no heartbeat, and a *working* one gets all. The *onset* is the due time of the first
missed heartbeat. There are two patterns:

    OLD_DEAF   the working sessions were all opened after the onset, and `OLDER_S` after the deaf ones
    NEW_DEAF   the working sessions were all opened before the onset, and the deaf ones since

Deaf nodes would look the same, so a node must have had both a deaf and a working session, now or earlier in
the failure. `patterns.py` calls `deaf_sessions`, and passes its result to `find_age_pattern`.
"""

from collections import defaultdict
from collections.abc import Iterable
from typing import NamedTuple

from canary.events import UNKNOWN, Attached, CanaryName, Form, Kind, Pattern
from canary.judge.place.groups import MISSES_MIN
from canary.judge.place.scope import Cells
from canary.judge.record.trial_record import TrialRecord
from canary.judge.timeline import Timeline

SETTLING_S = 2.0
"""After a renewal, heartbeats may still arrive over the replaced session for this long."""

STRAY_ARRIVALS_MAX = 2
"""So many arrivals on a route may have come over the replaced session, and so not through the new node."""

OLDER_S = 10.0
"""A session counts as older than another only if it leads by more than this. After a restart, chance decides
which opens first."""


class ComparedSessions(NamedTuple):
    """The present sessions of the receivers. Neither list is empty."""

    deaf: list[Attached]
    working: list[Attached]

    @property
    def share_a_node(self) -> bool:
        """True if a named node has both a deaf and a working session."""
        deaf_nodes = {session.node for session in self.deaf} - {UNKNOWN}
        return any(session.node in deaf_nodes for session in self.working)


def is_settled(timeline: Timeline, trial: TrialRecord) -> bool:
    """Return True if a trial has certainly used the present sessions of both canaries."""
    return trial.due_at > timeline.opened_at(trial.route.sender, trial.route.receiver) + SETTLING_S


def deaf_sessions(timeline: Timeline, trials: Iterable[TrialRecord]) -> ComparedSessions | None:
    """Return the deaf and the working sessions. None if one is neither, or if either kind is lacking."""
    # For each present session, whether each heartbeat is missing. None is undecided, and counts as no miss.
    misses = defaultdict[Attached, list[bool | None]](list)
    for trial in trials:
        if is_settled(timeline, trial) and (sessions := timeline.sessions(trial.route.receiver)):
            misses[sessions[-1]].append(trial.shows(Kind.UNDELIVERED))
    deaf, working = [], []
    for session, are_missing in misses.items():
        if not any(are_missing):
            working.append(session)
        elif all(are_missing) and len(are_missing) >= MISSES_MIN:
            deaf.append(session)
        else:
            return None
    return ComparedSessions(deaf, working) if deaf and working else None


def find_age_pattern(
    timeline: Timeline, sessions: ComparedSessions, rates: Cells, onset_at: float, period_s: float
) -> Pattern | None:
    """Return `OLD_DEAF`, `NEW_DEAF` or None. `rates` has the misses since the onset, by their labels."""
    if len(sessions.deaf) < 2 and not sessions.share_a_node:
        return None  # the node of the one deaf session explains it as well
    if _are_only_new_ones_working(sessions, onset_at):
        if len(sessions.deaf) < 2:
            return None  # its account explains it as well, because it has not tried a new session
        is_by_age = sessions.share_a_node or _has_renewal_cured(sessions.working, rates)
        return Pattern(Form.OLD_DEAF) if is_by_age else None
    if _has_begun_on_old_sessions(timeline, rates, onset_at, period_s):
        return None  # the deaf sessions may be new by now, but old ones have failed too
    if _are_only_new_ones_deaf(sessions, onset_at, period_s) and _has_node_delivered(sessions.deaf, rates):
        return Pattern(Form.NEW_DEAF)
    return None


def _are_only_new_ones_working(sessions: ComparedSessions, onset_at: float) -> bool:
    last_deaf_at = max(session.at for session in sessions.deaf)
    first_working_at = min(session.at for session in sessions.working)
    return first_working_at > max(last_deaf_at + OLDER_S, onset_at)


def _has_renewal_cured(working: Iterable[Attached], rates: Cells) -> bool:
    """Return True if a canary that has missed heartbeats now works, on a node at which some were missed."""
    failed = {labels.receiver for labels, rate in rates.items() if rate.missed}
    canaries = {end.canary for end in failed}
    nodes = {end.node for end in failed}
    return any(session.canary in canaries and session.node in nodes for session in working)


def _has_begun_on_old_sessions(timeline: Timeline, rates: Cells, onset_at: float, period_s: float) -> bool:
    """Return True if each canary that has missed heartbeats had an old session at the onset."""
    failed = {labels.receiver.canary for labels, rate in rates.items() if rate.missed}
    return all(_had_old_session(timeline, canary, onset_at, period_s) for canary in failed)


def _had_old_session(timeline: Timeline, canary: str, at: float, period_s: float) -> bool:
    """Return True if the session that a canary had at `at` was older than `OLDER_S` and a period.

    A session that was opened up to `SETTLING_S` after `at` counts as that session, and so as new.
    """
    sessions = timeline.sessions(CanaryName(canary))
    opened_at = max((session.at for session in sessions if session.at <= at + SETTLING_S), default=at)
    return opened_at < at - OLDER_S - period_s


def _are_only_new_ones_deaf(sessions: ComparedSessions, onset_at: float, period_s: float) -> bool:
    """Return True if exactly the sessions that were opened since the onset are deaf."""
    last_working_at = max(session.at for session in sessions.working)
    if last_working_at > onset_at:
        return False  # a new session works
    # The first deaf session opened before it missed a heartbeat, and so before the onset: by up to a period
    # and `SETTLING_S`. It must still be newer than each working one.
    new_from_at = max(last_working_at, onset_at - SETTLING_S - period_s)
    return all(session.at > new_from_at for session in sessions.deaf)


def _has_node_delivered(deaf: Iterable[Attached], rates: Cells) -> bool:
    """Return True if the node of a deaf session has delivered during the failure, and so is not its cause."""
    worked = (labels for labels, rate in rates.items() if rate.total - rate.missed > STRAY_ARRIVALS_MAX)
    return not {labels.receiver.node for labels in worked}.isdisjoint(session.node for session in deaf)

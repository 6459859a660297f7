"""What a canary's attempts to reconnect show about new connections.

A `Gap` of the timeline is a time in which a canary had no session.
"""

from msgspec.structs import replace

from canary.events import Aspect, Attached, Detached, Outcome, Trial, Tried, Withdrawn
from canary.judge.timeline import Timeline


def reconnect_test(fact: Attached | Detached | Withdrawn, timeline: Timeline) -> Tried | None:
    """Return an attempt to reconnect as a test of connecting, or None if the fact reports no such attempt.

    The test only gives a figure to an open alert (`is_for_alert`), and raises no alarm. Call this before
    `timeline` gets the fact.
    """
    if isinstance(fact, Detached) and fact.attempt:
        return replace(fact.attempt, is_for_alert=True)
    if isinstance(fact, Attached) and _is_reconnect(fact, timeline):
        return Tried(fact.canary, Aspect.CONNECT, fact.at, fact.at, is_for_alert=True, node=fact.node)
    return None


def is_explained_by_failing_connects(trial: Outcome | Trial, timeline: Timeline) -> bool:
    """Return True for the trial of a session that is missing only because new connections fail.

    The caller has checked that they do. Behind a load balancer, each restart of a node then leaves a canary
    without a session. That counts as a further failure only when no session of the shard is left.
    """
    shard = trial.labels.shard
    is_of_session = isinstance(trial, Trial) and trial.aspect is Aspect.SESSION
    if not is_of_session or shard not in timeline.balanced:
        return False
    gap = timeline.last_gaps.get(trial.route.receiver)
    if gap is None:
        return False
    was_kept_out = gap.is_open or bool(gap.failed_attempts_at)
    return was_kept_out and any(timeline.session(member.name) for member in timeline.members(shard))


def _is_reconnect(fact: Attached, timeline: Timeline) -> bool:
    """Return True if a canary without a session has opened a new one.

    A renewal reports its own test. A session that was silent, or open before, needed no new connection.
    """
    gap = timeline.last_gaps.get(fact.canary)
    was_silent = gap is not None and gap.is_open and gap.last.is_silent
    was_open_before = any(session.connection == fact.connection for session in timeline.sessions(fact.canary))
    if was_silent or was_open_before:
        return False
    return not timeline.session(fact.canary)

"""Selects the deliveries that `patterns.py` can compare behind a load balancer.

There, a canary may *move* to another node with each new session. `Timeline.moves` has the times at which it
may have. A delivery (a `TrialRecord`) from before or around a move may have used another node.
"""

from collections import defaultdict, deque
from collections.abc import Iterable
from itertools import chain
from operator import attrgetter

from canary.events import UNKNOWN, HeartbeatId, Kind, Labels, Route
from canary.judge.place.groups import HeartbeatDeliveries
from canary.judge.place.session_ages import SETTLING_S, is_settled
from canary.judge.record.trial_record import TrialRecord
from canary.judge.timeline import Timeline

RESULTS = 5
"""So many of the latest results of each route are compared."""


def since_last_moves(timeline: Timeline, trials: Iterable[TrialRecord]) -> list[TrialRecord]:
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


def last_of_each_route(trials: Iterable[TrialRecord]) -> list[TrialRecord]:
    """Return the last `RESULTS` trials of each route."""
    by_route = defaultdict[Route, deque[TrialRecord]](lambda: deque(maxlen=RESULTS))
    for trial in trials:
        by_route[trial.route].append(trial)
    return list(chain.from_iterable(by_route.values()))


def by_heartbeat(timeline: Timeline, trials: Iterable[TrialRecord]) -> list[HeartbeatDeliveries]:
    """Return the deliveries whose receivers can be compared, for each heartbeat in the order of time."""
    deliveries = defaultdict[HeartbeatId | None, list[tuple[Labels, bool]]](list)
    for trial in sorted(trials, key=attrgetter("due_at")):
        if trial.labels.receiver.node == UNKNOWN:
            is_comparable = is_settled(timeline, trial)
        else:  # the trial names the receiver's node, which is doubtful only around a move
            moves = timeline.moves[trial.route.receiver]
            is_comparable = all(abs(trial.due_at - at) > SETTLING_S for at in moves)
        if is_comparable:
            deliveries[trial.heartbeat].append(as_delivery(trial))
    return list(deliveries.values())


def as_delivery(trial: TrialRecord) -> tuple[Labels, bool]:
    """Return the labels of a delivery, and True if it is missing."""
    return trial.labels, bool(trial.shows(Kind.UNDELIVERED))

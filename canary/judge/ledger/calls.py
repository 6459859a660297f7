"""Turns the calls that are no heartbeats (`Tried`: renewals of sessions, reads of store and replay) into trials.

Such a call tests one function of a node that otherwise works. Two rules keep restarts and short disturbances from paging:

*   A failure counts only if the canary's session outlasts it. If the session ends or is silent, the node or the way to it is down,
    and the trials of the session report that.
*   The failures of a shard in the first `down_s` seconds of a burst count once, because one disturbance fails all calls that it meets.

To judge a further kind of call, give it an `Aspect`, a `Kind` with a weight, and a row in `CALL_RULES`.
"""

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from canary.events import (
    ORACLE_TEXTS,
    Aspect,
    CanaryName,
    Detached,
    Kind,
    Labels,
    Oracle,
    Stalled,
    Trial,
    Tried,
)
from canary.judge.failed_calls import GAP_MAX_S
from canary.judge.ledger.sessions import Presence


class CallRule(NamedTuple):
    """How the calls of one aspect are judged."""

    kind: Kind
    outlast: float
    """For how long the session must outlast a failure, as a multiple of `down_s`."""


CALL_RULES = {
    # A node that drains refuses new sessions for some time before it ends the open ones: on Kubernetes for up to 30 s by default.
    Aspect.CONNECT: CallRule(Kind.UNCONNECTABLE, outlast=3),
    Aspect.READ: CallRule(Kind.UNREADABLE, outlast=1),
}

STALL_MARGIN_S = 1.0
"""A stall also excuses the calls that failed this long before it. A fault of the machine is reported once a second."""


class _Held(NamedTuple):
    call: Tried
    labels: Labels


@dataclass(slots=True)
class _Series:
    """The calls of one aspect in one shard."""

    held: deque[_Held] = field(default_factory=deque)
    """Failures that their sessions have not outlasted yet, and the successes after them, so that trials keep their order."""
    burst_began_at: float = -inf
    failed_at: float = -inf


class CallJudge:
    """Judges the calls of all canaries. `observe` and `advance` return the trials that have become certain.

    `presences` are the sessions, which the caller keeps up to date. `down_s` is the setting `session_down`. Call `advance` once
    in each period.
    """

    def __init__(self, presences: Mapping[CanaryName, Presence], down_s: float) -> None:
        self._presences = presences
        self._down_s = down_s
        self._series: dict[tuple[str, Aspect], _Series] = {}
        """Only those with a recent failure."""
        self._unread: dict[tuple[CanaryName, Oracle], float] = {}
        """The canaries and oracles whose last read failed, and when."""
        self._stalled_at = -inf

    def observe(self, call: Tried) -> list[Trial]:
        presence = self._presences.get(call.canary)
        if presence is None or call.excused or call.remedy:
            return []
        unwatched_until = max(self._stalled_at, presence.attached_since)
        if call.error and (presence.session is None or call.began_at <= unwatched_until):
            return []
        if call.oracle is not None:
            if call.error:
                self._unread[call.canary, call.oracle] = call.at
            else:
                self._unread.pop((call.canary, call.oracle), None)
                failed_at = max(self._unread.get((call.canary, oracle), -inf) for oracle in Oracle)
                if call.at < failed_at + GAP_MAX_S:
                    return []  # a replay that works does not show that the history works again
        held = _Held(call, _labels(presence))
        key = presence.canary.shard, call.aspect
        has_waiting_failure = key in self._series and self._series[key].held
        if not call.error and not has_waiting_failure:
            return [self._trial(held)]
        self._series.setdefault(key, _Series()).held.append(held)
        return []

    def excuse(self, fact: Detached | Stalled) -> None:
        """Discard the held failures that the end of a session, or a stall of the agent, explains."""

        def explains(call: Tried) -> bool:
            if not call.error:
                return False
            if isinstance(fact, Detached):
                return call.canary == fact.canary
            return call.at >= fact.at - fact.lasted_s - STALL_MARGIN_S

        if isinstance(fact, Stalled):
            self._stalled_at = max(self._stalled_at, fact.at)
        for series in self._series.values():
            series.held = deque(held for held in series.held if not explains(held.call))

    def advance(self, now: float) -> list[Trial]:
        trials = []
        for (shard, aspect), series in list(self._series.items()):
            outlasted_at = now - CALL_RULES[aspect].outlast * self._down_s
            while series.held:
                held = series.held[0]
                if held.call.error and held.call.at > outlasted_at:
                    break
                series.held.popleft()
                if not held.call.error or self._counts(held.call, series):
                    trials.append(self._trial(held, now))
            if not series.held and now > series.failed_at + self._down_s:
                del self._series[shard, aspect]
        return trials

    def _counts(self, failure: Tried, series: _Series) -> bool:
        # Returns whether a failure that has waited is a trial, and records it in its burst.
        if self._presences[failure.canary].alive_at <= failure.at:
            return False  # the session has been silent since
        is_first = failure.began_at > series.failed_at + self._down_s
        series.failed_at = failure.at
        if is_first:
            series.burst_began_at = failure.at
        return is_first or failure.at > series.burst_began_at + self._down_s

    def _trial(self, held: _Held, now: float = -inf) -> Trial:
        call, route = held.call, self._presences[held.call.canary].route
        failed = CALL_RULES[call.aspect].kind if call.error else None
        return Trial(
            call.aspect, failed, route, call.at, max(call.at, now), held.labels, None, self._reason(call)
        )

    def _reason(self, call: Tried) -> str:
        if not call.error or call.oracle is None:
            return call.error
        failing = [
            oracle for oracle in Oracle if oracle is call.oracle or (call.canary, oracle) in self._unread
        ]
        names = " and ".join(ORACLE_TEXTS[oracle] for oracle in failing)
        return f"{names}: {call.error}"


def _labels(presence: Presence) -> Labels:
    # Behind a load balancer, a call may reach another node than that of the session.
    end = presence.nowhere if presence.canary.is_balanced else presence.here
    return Labels(presence.canary.shard, end, end)

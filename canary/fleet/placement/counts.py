"""Decides when the free connections of a shard are counted, and keeps its reserve within the result.

A count creates accounts, so it needs a reason: failures that no node explains, or a reserve that wants to
grow after a warning. A warning is anything after which canary could not react in time to a full limit:

* HTTP 429, because canary must wait before it tries again;
* a refused send of another agent, because this one may not send at all;
* the return of canaries that were given back, because another agent may have taken their connections.
"""

from collections import deque
from math import inf

import trio

from canary.fleet.placement.limit_signs import FAILURES, Failure, LimitSigns, Sign
from canary.fleet.placement.spare import Finding, FreeConnections, count_free
from canary.fleet.reserve import Reserve

SPARE_CONNECTIONS = 4
"""So many connections must stay free: for a candidate, a send, a read and a probe."""

VALID_S = 30.0
"""Warnings do not repeat a count for this long, because it adds to the chat's load."""

RETRY_S = 5.0
"""The pause after a count that has neither found nor excluded a limit."""

RECENT_S = 10.0
"""Sends that have failed within this time may still lead to a page. So failures repeat a count after it."""

OTHER_CAUSES_MAX, SUSPENDED_S = 3, 600.0
"""If so many counts end by another cause, such as a rate limit, the reserve needs no count for this long."""


class Counts:
    """Sets `counted_max` of one shard's reserve. Failures and warnings expire after `quiet_s`."""

    def __init__(self, reserve: Reserve, signs: LimitSigns, quiet_s: float, is_enabled: bool) -> None:
        self._reserve, self._signs, self._quiet_s = reserve, signs, quiet_s
        self._failures = deque[Failure](maxlen=FAILURES)
        """The latest refusals and failed sends, whatever has worked between them."""
        self._forgotten_at = -inf
        """Another agent keeps reporting its sends from before this time. They need no further count."""
        self._warned_at = self._counted_at = self._retry_at = -inf
        self._suspended_until = -inf if is_enabled else inf
        self._other_causes = 0

    def note_failure(self, failure: Failure, is_warning: bool) -> None:
        is_refusal = failure.sign in (Sign.NO_SESSION, Sign.NOT_SENT) and not failure.is_slow
        if is_refusal and failure.at >= self._forgotten_at:
            self._failures.append(failure)
        if is_refusal and is_warning:  # also if it is forgotten, because another agent reports it late
            self.note_warning(failure.at)

    def note_warning(self, at: float) -> None:
        if at < self._suspended_until:
            return
        self._warned_at = max(self._warned_at, at)
        if self._reserve.counted_max == inf or at >= self._counted_at + VALID_S:
            self._reserve.counted_max = self._reserve.serving

    def forget_failures(self) -> None:
        self._failures.clear()
        self._forgotten_at = trio.current_time()

    def expire_warning(self, now: float) -> None:
        if now >= self._warned_at + self._quiet_s:
            self._reserve.counted_max = inf

    def is_due_for_growth(self, now: float) -> bool:
        return self._reserve.awaits_count and self._may_count(now)

    def is_due_for_failures(self, now: float) -> bool:
        if now < max(self._counted_at + RECENT_S, self._suspended_until) or not self._may_count(now):
            return False
        failures = [one for one in self._failures if one.at >= now - self._quiet_s]
        return bool(failures) and not self._signs.are_confined(failures)

    def _may_count(self, now: float) -> bool:
        return self._reserve.may_connect and now >= self._retry_at

    def do_sends_fail_widely(self, now: float) -> bool:
        """Return True if sends have just failed, and no node explains that."""
        sends = [one for one in self._failures if one.sign is Sign.NOT_SENT and one.at >= now - RECENT_S]
        return bool(sends) and not self._signs.are_confined(sends)

    async def count(self) -> FreeConnections:
        """Count whether enough is free for the spare connections and the growth. If so, permit the growth."""
        reserve = self._reserve
        further = reserve.lacking if reserve.awaits_count else 0
        free = await count_free(reserve, further + SPARE_CONNECTIONS)
        now = trio.current_time()
        if free.finding in (Finding.LIMIT, Finding.NO_LIMIT):
            self._counted_at, self._other_causes = now, 0
            self.forget_failures()
        self._retry_at = now + _pause_after(free.finding)
        if free.finding is Finding.NO_LIMIT:
            reserve.counted_max = max(reserve.counted_max, reserve.serving + further)
        elif free.finding is Finding.OTHER_CAUSE:
            self._note_other_cause(now)
        return free

    def _note_other_cause(self, now: float) -> None:
        self._other_causes += 1
        if self._other_causes >= OTHER_CAUSES_MAX:
            self._suspended_until, self._other_causes = now + SUSPENDED_S, 0
            self._reserve.counted_max = inf


def _pause_after(finding: Finding) -> float:
    if finding is Finding.NO_LIMIT:
        return 0.0
    # Each count that fills a limit can fail a send, and a few of these would page.
    return VALID_S if finding in (Finding.LIMIT, Finding.TOO_SLOW) else RETRY_S

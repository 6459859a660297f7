"""Recognises that sessions end at one age, as behind a load balancer with a time limit.

The detector counts each end of a session as a separate accident, so ends that are 30 s apart would take many
minutes to page. Ends at the same age are no accident, and `Sessions` marks their trials `is_persistent`.
"""

from collections.abc import Sequence
from math import inf

from canary.events import Attached, CanaryName
from canary.judge.timeline.restarts import STOP_S

MOMENTS_MIN = 3
"""The ends must have come at so many separate times. One restart ends sessions of the same age too."""

AGE_MAX_S = 120.0
"""Older sessions may have been ended by rollouts that follow each other at a fixed interval."""

AGE_ERROR_S, AGE_ERROR = 1.0, 0.03
"""Two ages are the same if they differ by at most this time, or by this share."""


class EqualAges:
    """The latest ends of sessions on one shard, as far as they have had the same age."""

    def __init__(self) -> None:
        self._age_s = -inf
        self._first_opened_at = self._last_moment_at = -inf
        self._moments = 0
        self._canaries = set[CanaryName]()

    def note_end(self, ended: Attached, at: float, others: Sequence[Attached | None]) -> bool:
        """Record the end of a session. Return True if an age limit explains it, and no restart does.

        `others` are the present sessions of the shard's other canaries. A node that restarts regularly ends
        only its own sessions, and in a rollout some new sessions last. So most canaries must have met the
        limit, and no session that was opened since the first may be older.
        """
        age_s = at - ended.at
        error_s = max(AGE_ERROR_S, AGE_ERROR * age_s)
        is_outlived = any(
            other and self._first_opened_at <= other.at < ended.at - error_s for other in others
        )
        if abs(age_s - self._age_s) > error_s or is_outlived or at > self._last_moment_at + AGE_MAX_S:
            self._age_s, self._first_opened_at = age_s, ended.at
            self._moments, self._canaries = 0, set()
        if not self._moments or at > self._last_moment_at + STOP_S:
            self._moments += 1
            self._last_moment_at = at
        self._canaries.add(ended.canary)
        has_hit_most = len(self._canaries) > max(1, (len(others) + 1) / 2)
        return self._moments >= MOMENTS_MIN and has_hit_most and age_s <= AGE_MAX_S

"""Detects an agent that is blind: its own faults have kept it from judging a shard for too long.

What an agent misses because it stalls, or because of a bug in its own code, proves nothing about the shards, so it raises no
alarm against them. An agent with such a fault would therefore never page. `Blind` is the alarm for that case. This module
knows the faults of the agent, and nothing of shards, verdicts or incidents.
"""

from collections.abc import Set
from math import inf

from canary.events import (
    Acked,
    Attached,
    Blind,
    CanaryName,
    Detached,
    Refused,
    Stalled,
    Unanswered,
    sender_of,
)

CALM_S = 10.0
"""A fault keeps the agent from judging for at least this long after its end: no session is judged so soon after a stall."""

Attempt = Attached | Detached | Acked | Refused | Unanswered
"""The result of an attempt to open or keep a session, or to send a heartbeat."""


class BlindDetector:
    """Raises the alarm `Blind` when the faults of the agent add up to `alarm_after_s` seconds, and ends it.

    A fault counts for its duration and for up to `spoilt_s` seconds after it, at least `CALM_S`: the time whose results one
    fault can void. All other time is watched, and is subtracted. So short faults add up to an alarm if they leave less than
    half of the time watched. If they leave more, the failure of a shard is detected in that time.

    The alarm ends after `spoilt_s` seconds without a fault, or up to twice as long if there were pauses between its faults.
    So faults that repeat raise one alarm.

    Pass every stall to `observe`, and the result of every connection or send to `observe_attempt`. Call `advance` at the
    time that `next_deadline` returns.
    """

    def __init__(self, alarm_after_s: float, spoilt_s: float = CALM_S) -> None:
        self._alarm_after_s = alarm_after_s
        self._spoilt_s = max(spoilt_s, CALM_S)
        self._since_at = inf
        """When the first of the faults began that add up. Infinite while there is none."""
        self._watched_s = 0.0
        """The time since then that no fault has spoilt."""
        self._longest_pause_s = 0.0
        """The longest time between two of these faults."""
        self._last_at = 0.0
        """The end of the latest fault."""
        self._reason = ""
        self._reported = False
        self._bugs: set[tuple[CanaryName, str]] = set()
        """The canaries whose last attempt was ended by a bug of the agent, each with what it attempted."""

    @property
    def disabled(self) -> Set[CanaryName]:
        """The canaries that cannot connect or send because of a bug of the agent."""
        return {canary for canary, _ in self._bugs}

    def observe(self, stalled: Stalled) -> list[Blind]:
        return self._add(stalled.at - stalled.lasted_s, stalled.at, stalled.reason)

    def observe_attempt(self, attempt: Attempt) -> list[Blind]:
        """Process a canary's attempt to connect or send. A failure counts only if a bug of the agent caused it.

        The fault lasts until the same canary makes the same kind of attempt without the bug, or loses its session through the chat.
        Returns an event if such faults have lasted too long, and another one when they are over.
        """
        bug = attempt.reason if isinstance(attempt, Detached | Unanswered) and attempt.bug else None
        if bug is None and not self._bugs:
            return []
        if isinstance(attempt, Attached | Detached):
            canary, action = attempt.canary, "connect"
        else:
            canary, action = sender_of(attempt.heartbeat), "send"
        findings = self.advance(attempt.at)  # with the bugs that were known until now
        if bug is None:
            self._bugs.discard((canary, action))
            if isinstance(attempt, Detached):  # the chat now keeps it from sending
                self._bugs.discard((canary, "send"))
            return findings
        findings += self._add(attempt.at, attempt.at, f"canary {canary} cannot {action}: {bug}")
        self._bugs.add((canary, action))
        return findings

    def _add(self, began_at: float, at: float, reason: str) -> list[Blind]:
        findings = self.advance(began_at)
        pause_s = began_at - self._last_at
        self._watched_s += max(pause_s - self._spoilt_s, 0.0)
        self._longest_pause_s = max(self._longest_pause_s, pause_s)
        # Once half of the time since the first fault was watched, the faults add up from 0 again.
        is_made_up_for = not self._reported and 0 < began_at - self._since_at <= 2 * self._watched_s
        if self._since_at == inf or is_made_up_for:
            self._since_at, self._watched_s, self._longest_pause_s = began_at, 0.0, 0.0
        self._last_at, self._reason = at, reason
        return findings + self._report_if_long(at)

    @property
    def _alarm_at(self) -> float:
        # The time at which the time not watched, less the time watched, reaches the limit if the present fault lasts.
        return self._since_at + self._alarm_after_s + 2 * self._watched_s

    @property
    def _over_at(self) -> float:
        # Faults that came with pauses may come again, so the alarm outlasts twice their longest pause.
        pause_s = min(self._longest_pause_s, self._spoilt_s)
        return self._last_at + max(self._spoilt_s, 2 * pause_s)

    def _report_if_long(self, now: float) -> list[Blind]:
        if self._reported or now < self._alarm_at:
            return []
        self._reported = True
        return [Blind(now, self._since_at, self._reason, over=False)]

    def advance(self, now: float) -> list[Blind]:
        if self._bugs:
            self._last_at = now
            return self._report_if_long(now)
        if not self._reported or now < self._over_at:
            return []
        over = Blind(now, self._since_at, self._reason, over=True)
        self._since_at, self._reported = inf, False
        return [over]

    def next_deadline(self) -> float | None:
        if self._reported:
            return None if self._bugs else self._over_at
        return self._alarm_at if self._bugs else None

"""Detects an agent that is blind: its own faults have kept it from judging a shard for too long.

What an agent misses because it stalls, or because of a bug in its own code, proves nothing about the shards,
so it raises no alarm against them. An agent with such a fault would therefore never page. `Blind` is the
alarm for that case. This module uses only the faults of the agent, and no shards, verdicts or incidents.
"""

from collections.abc import Set
from dataclasses import dataclass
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
"""A stall keeps the agent from judging for at least this long after its end, because no session is judged
so soon. The alarm outlasts every fault by this time."""

Attempt = Attached | Detached | Acked | Refused | Unanswered
"""The result of an attempt to open or keep a session, or to send a heartbeat."""


@dataclass(eq=False, slots=True)
class _Faults:
    """Adds up the faults of the whole agent, or those of one canary.

    A fault *spoils* its own duration and up to `spoilt_s` seconds after it. All other time is *watched*. The
    alarm is due when the spoilt time exceeds the watched time by `alarm_after_s`. The time since the first
    fault is the sum of both, so that is `alarm_after_s + 2 * watched_s` after the first fault.

    So short faults add up if they leave less than half of the time watched. If they leave more, the failure
    of a shard is detected in that time.

    For example, `alarm_after_s` is 60 and `spoilt_s` is 10. A stall of 1 s every 15 s spoils 11 s and leaves
    4 s watched. Each brings the alarm 7 s closer, and the tenth raises it. A stall of 1 s every 30 s leaves
    19 s watched, and never does.
    """

    alarm_after_s: float
    spoilt_s: float
    since_at: float = inf
    """When the first of the faults began that add up. Infinite while there is none."""
    last_at: float = 0.0
    """The end of the latest fault."""
    watched_s: float = 0.0
    longest_pause_s: float = 0.0
    """The longest time between two of the faults."""
    reason: str = ""
    is_lasting: bool = False
    """Whether the latest fault has not ended."""
    is_too_long: bool = False
    """Whether the faults have added up to the alarm."""

    def add(self, began_at: float, at: float, reason: str) -> None:
        pause_s = began_at - self.last_at
        self.watched_s += max(pause_s - self.spoilt_s, 0.0)
        self.longest_pause_s = max(self.longest_pause_s, pause_s)
        # Once half of the time since the first fault was watched, the faults add up from 0 again.
        is_first = self.since_at == inf
        was_mostly_watched = 0 < began_at - self.since_at <= 2 * self.watched_s
        if is_first or (was_mostly_watched and not self.is_too_long):
            self.since_at = began_at
            self.watched_s = 0.0
            self.longest_pause_s = 0.0
        self.last_at, self.reason = at, reason
        if at >= self._alarm_at:
            self.is_too_long = True

    def advance(self, now: float) -> None:
        if self.is_lasting:
            self.last_at = now
            if now >= self._alarm_at:
                self.is_too_long = True
        elif self.is_too_long and now >= self._over_at:
            self.since_at = inf
            self.is_too_long = False

    @property
    def changes_at(self) -> float:
        """When `is_too_long` changes unless a fault begins or ends. May be infinite."""
        if self.is_too_long:
            return inf if self.is_lasting else self._over_at
        return self._alarm_at if self.is_lasting else inf

    @property
    def _alarm_at(self) -> float:
        return self.since_at + self.alarm_after_s + 2 * self.watched_s

    @property
    def _over_at(self) -> float:
        # Faults that came with pauses may come again. So the alarm ends twice their longest pause after the
        # last one, but no sooner than `calm_s` and no later than twice `calm_s` after it.
        calm_s = max(self.spoilt_s, CALM_S)
        return self.last_at + max(calm_s, 2 * min(self.longest_pause_s, calm_s))


class BlindDetector:
    """Raises the alarm `Blind` when faults add up to `alarm_after_s` seconds, and ends it after the last.

    The stalls of the agent add up, and so do the faults of each canary. Those of different canaries do not,
    because in a large fleet some login has always just expired. A stall voids the results of `spoilt_s`
    seconds, at least `CALM_S`, and a fault of a canary those of `deadline_s`.

    Pass every stall to `observe`, and the result of every connection or send to `observe_attempt`. Call
    `advance` at the time that `next_deadline` returns.
    """

    def __init__(self, alarm_after_s: float, spoilt_s: float = CALM_S, deadline_s: float = CALM_S) -> None:
        self._alarm_after_s, self._deadline_s = alarm_after_s, deadline_s
        self._stalls = _Faults(alarm_after_s, max(spoilt_s, CALM_S))
        self._of_canaries: dict[tuple[CanaryName, str], _Faults] = {}
        """By the canary and its action: `connect` or `send`."""
        self._failing: set[tuple[CanaryName, str]] = set()
        """The keys in `_of_canaries` whose last attempt has failed by a fault of the agent."""
        self._due: dict[_Faults, float] = {}
        """When each sum of faults must be looked at again: its `changes_at`, if that is finite."""
        self._too_long: set[_Faults] = set()
        self._blind_since: float | None = None
        self.is_stopping = False
        """Set this when the agent makes no further attempts. The lack of faults then ends no alarm."""

    @property
    def disabled(self) -> Set[CanaryName]:
        """The canaries that cannot connect or send because of a fault of the agent."""
        return {canary for canary, _ in self._failing}

    @property
    def awaits_success(self) -> bool:
        """False while a successful attempt would change nothing, so that it need not be passed."""
        return bool(self._failing)

    def observe(self, stalled: Stalled) -> list[Blind]:
        began_at = stalled.at - stalled.lasted_s
        findings = self.advance(began_at)
        self._stalls.add(began_at, stalled.at, stalled.reason)
        return findings + self._update(self._stalls, stalled.at)

    def observe_attempt(self, attempt: Attempt) -> list[Blind]:
        """Process a canary's attempt to connect or send. A failure counts only if it is marked as `bug`.

        Such a fault lasts until the canary's next attempt of the same kind has another result. A single
        failed send does not last, because the next one may be minutes away.
        """
        at = attempt.at
        match attempt:
            case Attached():
                return self._end_fault(attempt.canary, "connect", at)
            case Detached(bug=True):
                return self._add_fault(attempt.canary, "connect", at, attempt.reason)
            case Detached():  # the chat is at fault now, also for the sends that cannot be made
                return self._end_fault(attempt.canary, "connect", at) + self._end_fault(
                    attempt.canary, "send", at
                )
            case Unanswered(bug=True):
                return self._add_fault(sender_of(attempt.heartbeat), "send", at, attempt.reason)
            case _:
                return self._end_fault(sender_of(attempt.heartbeat), "send", at)

    def advance(self, now: float) -> list[Blind]:
        due = [faults for faults, due_at in self._due.items() if due_at <= now]
        findings = []
        for faults in due:
            findings += self._update(faults, now)
        return findings

    def next_deadline(self) -> float | None:
        return min(self._due.values(), default=None)

    def _add_fault(self, canary: CanaryName, action: str, at: float, reason: str) -> list[Blind]:
        key = canary, action
        faults = self._of_canaries.setdefault(key, _Faults(self._alarm_after_s, self._deadline_s))
        findings = self._update(faults, at)
        is_repeated = key in self._failing
        # Two failed attempts in a row are one fault, so the time between them is not watched.
        began_at = faults.last_at if is_repeated else at
        faults.add(began_at, at, f"test client {canary} cannot {action}: {reason}")
        faults.is_lasting = is_repeated or action == "connect"
        self._failing.add(key)
        return findings + self._update(faults, at)

    def _end_fault(self, canary: CanaryName, action: str, at: float) -> list[Blind]:
        if (canary, action) not in self._failing:
            return []
        self._failing.remove((canary, action))
        faults = self._of_canaries[canary, action]
        faults.advance(at)
        faults.is_lasting = False
        return self._update(faults, at)

    def _update(self, faults: _Faults, now: float) -> list[Blind]:
        """Bring one sum of faults up to date, and return the begin or the end of the alarm that follows."""
        faults.advance(now)
        if faults.changes_at < inf:
            self._due[faults] = faults.changes_at
        else:
            self._due.pop(faults, None)
        if faults.is_too_long:
            self._too_long.add(faults)
        else:
            self._too_long.discard(faults)
        if self._too_long and self._blind_since is None:
            self._blind_since = faults.since_at
            return [Blind(now, faults.since_at, faults.reason, over=False)]
        if not self._too_long and self._blind_since is not None and not self.is_stopping:
            since_at = self._blind_since
            self._blind_since = None
            return [Blind(now, since_at, faults.reason, over=True)]
        return []

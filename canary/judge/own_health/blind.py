"""Detects an agent that is blind: its own faults have kept it from judging a shard for too long.

What an agent misses because it stalls, or because of a bug in its own code, proves nothing about the shards,
so it raises no alarm against them. An agent with such a fault would therefore never page. `Blind` is the
alarm for that case. It also covers a shard on which no agent sends, because that cannot be judged either.
"""

from collections.abc import Iterable, Mapping, Set
from dataclasses import dataclass
from math import inf

from msgspec.structs import replace

from canary.events import (
    Acked,
    Attached,
    Blind,
    CanaryName,
    Detached,
    Fact,
    Received,
    Refused,
    Stalled,
    Unanswered,
    sender_of,
)

CALM_S = 10.0
"""A stall keeps the agent from judging for at least this long after its end, because no session is judged
so soon. The alarm outlasts every fault by this time."""

SILENT_S = 15.0
"""The shortest time without an arrival after which the alarm states that the chat may be down."""

IDLE_FACTOR = 3
"""Other agents may send nothing for this many times `alarm_after_s`, which allows for their restart."""

HOLD_FACTORS, RELAPSE_S = (2, 4, 8, 16), 3600.0
"""A lack of CPU comes in bursts, so its alarm outlasts the last stall by a multiple of `alarm_after_s`.

The next factor applies if the alarm returns within `RELAPSE_S`."""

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
    held_until: float = -inf
    """The alarm lasts at least until then."""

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
            self.held_until = -inf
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
        return max(self.last_at + max(calm_s, 2 * min(self.longest_pause_s, calm_s)), self.held_until)


class BlindDetector:
    """Raises the alarm `Blind` when faults add up to `alarm_after_s` seconds, and ends it after the last.

    The stalls of the agent add up, and so do the faults of each canary. Those of different canaries do not,
    because in a large fleet some login has always just expired. A stall voids the results of `spoilt_s`
    seconds, at least `CALM_S`, and a fault of a canary those of `deadline_s`.

    Pass every stall to `observe`, and the result of every connection or send to `observe_attempt`. While
    `is_attentive`, pass the frequent facts to `observe_frequent`. Call `advance` about once a second, and at
    the time that `next_deadline` returns. `shard_of` has the shard of each canary of this agent.
    """

    def __init__(
        self,
        alarm_after_s: float,
        spoilt_s: float = CALM_S,
        deadline_s: float = CALM_S,
        shard_of: Mapping[CanaryName, str] = {},
    ) -> None:
        self._alarm_after_s, self._deadline_s, self._shard_of = alarm_after_s, deadline_s, shard_of
        self._silent_s = max(spoilt_s + deadline_s, SILENT_S)
        self._stalls = _Faults(alarm_after_s, max(spoilt_s, CALM_S))
        self._of_canaries: dict[tuple[CanaryName, str], _Faults] = {}
        """By the canary and its action: `connect` or `send`."""
        self._failing: set[tuple[CanaryName, str]] = set()
        """The keys in `_of_canaries` whose last attempt has failed by a fault of the agent."""
        self._due: dict[_Faults, float] = {}
        """When each sum of faults must be looked at again: its `changes_at`, if that is finite."""
        self._too_long: set[_Faults] = set()
        self._idle: dict[str, _Faults] = {}
        """By the shard on which no agent sends."""
        self._carried = _Faults(alarm_after_s, 2 * CALM_S)
        """The alarm of the run before. It lasts until no shard is `_untested`."""
        self._untested: set[str] = set()
        self._heard_at: dict[str, float] = {}
        """When a heartbeat last arrived on each shard. Empty unless there was a fault lately."""
        self._fault_at = -inf
        self._relapses, self._ended_at = 0, -inf
        """How often in a row an alarm for a lack of CPU has returned, and when the last one ended."""
        self._alarm: Blind | None = None
        self.is_stopping = False
        """Set this when the agent makes no further attempts. The lack of faults then ends no alarm."""

    @property
    def disabled(self) -> Set[CanaryName]:
        """The canaries that cannot connect or send because of a fault of the agent."""
        return {canary for canary, _ in self._failing}

    @property
    def is_attentive(self) -> bool:
        """False while acknowledgements and arrivals change nothing, so that they need not be passed."""
        return bool(self._failing or self._heard_at)

    def resume(self, alarm: Blind, now: float) -> list[Blind]:
        """Continue the alarm of the run before, and return it for the outputs of this run.

        It ends when each shard has had a test result, and no fault has followed for `2 * CALM_S`.
        """
        self._alarm = replace(alarm, at=now)
        self._untested = set(self._shard_of.values())
        self._carried.add(now, now, alarm.reason)
        self._carried.is_lasting = self._carried.is_too_long = True
        self._too_long.add(self._carried)
        self._heard_at = dict.fromkeys(self._untested, now)
        return [self._alarm]

    def observe(self, stalled: Stalled) -> list[Blind]:
        began_at = stalled.at - stalled.lasted_s
        findings = self.advance(began_at)
        self._add(self._stalls, began_at, stalled.at, stalled.reason)
        if stalled.cause is not None:
            if began_at > self._stalls.since_at:  # a single stall, such as a suspension, is no burst
                self._stalls.held_until = stalled.at + self._hold_s(stalled.at)
            if stalled.lasted_s >= CALM_S:  # arrivals may still wait to be read
                self._heard_at = dict.fromkeys(self._heard_at, stalled.at)
        return findings + self._update(self._stalls, stalled.at)

    def observe_frequent(self, facts: Iterable[Fact]) -> list[Blind]:
        findings = []
        for fact in facts:
            if type(fact) is Acked:
                findings += self.observe_attempt(fact)
            elif type(fact) is Received and (shard := self._shard_of.get(fact.receiver)) in self._heard_at:
                self._heard_at[shard] = fact.at
                self._note_test(fact.receiver, fact.at)
        return findings

    def observe_idle(self, reasons: Mapping[str, str], explained: Set[str], now: float) -> list[Blind]:
        """Process the shards on which no agent sends at present, each with the reason for an alarm.

        Those in `explained` raise none, and end none.
        """
        findings = []
        for shard, faults in list(self._idle.items()):
            if shard not in reasons or (shard in explained and not faults.is_too_long):
                del self._idle[shard]
                faults.is_lasting, faults.last_at = False, now
                findings += self._update(faults, now)
        for shard in sorted(reasons.keys() - self._idle.keys() - explained):
            faults = self._idle[shard] = _Faults(IDLE_FACTOR * self._alarm_after_s, CALM_S, is_lasting=True)
            self._add(faults, now, now, reasons[shard])
            findings += self._update(faults, now)
        return findings

    def observe_attempt(self, attempt: Attempt) -> list[Blind]:
        """Process a canary's attempt to connect or send. A failure counts only if it is marked as `bug`.

        Such a fault lasts until the canary's next attempt of the same kind has another result. A single
        failed send does not last, because the next one may be minutes away.
        """
        at = attempt.at
        if self._untested and not isinstance(attempt, Attached) and not getattr(attempt, "bug", False):
            canary = attempt.canary if isinstance(attempt, Detached) else sender_of(attempt.heartbeat)
            self._note_test(canary, at)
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
        if self.is_stopping and self._too_long == {self._carried} and not self._untested:
            # A scheduled run may be too short to wait, and this one has had results and no fault.
            self._too_long.clear()
            self._due.pop(self._carried, None)
            findings += self._end_alarm(now)
        if self._alarm is not None:
            return findings + self._add_silent_shards(self._alarm, now)
        if not (self._failing or self._idle) and now > self._fault_at + self._alarm_after_s:
            self._heard_at.clear()
        return findings

    def next_deadline(self) -> float | None:
        return min(self._due.values(), default=None)

    def _add(self, faults: _Faults, began_at: float, at: float, reason: str) -> None:
        faults.add(began_at, at, reason)
        faults.is_too_long |= self._carried in self._too_long  # the fault of the run before may have remained
        self._fault_at = at
        self._heard_at = self._heard_at or dict.fromkeys(self._shard_of.values(), at)

    def _note_test(self, canary: CanaryName, at: float) -> None:
        """Record that a test of this canary has had a result, for or against the chat."""
        if self._untested:
            self._untested.discard(self._shard_of.get(canary, ""))
            if not self._untested:
                self._carried.is_lasting, self._carried.last_at = False, at
                self._due[self._carried] = self._carried.changes_at

    def _hold_s(self, at: float) -> float:
        if at > self._ended_at + RELAPSE_S:
            self._relapses = 0
        return HOLD_FACTORS[min(self._relapses, len(HOLD_FACTORS) - 1)] * self._alarm_after_s

    def _add_fault(self, canary: CanaryName, action: str, at: float, reason: str) -> list[Blind]:
        key = canary, action
        faults = self._of_canaries.setdefault(key, _Faults(self._alarm_after_s, self._deadline_s))
        findings = self._update(faults, at)
        is_repeated = key in self._failing
        # Two failed attempts in a row are one fault, so the time between them is not watched.
        began_at = faults.last_at if is_repeated else at
        self._add(faults, began_at, at, f"test client {canary} cannot {action}: {reason}")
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
        if self._too_long and self._alarm is None:
            silent = self._silent_shards(now)
            self._alarm = Blind(now, faults.since_at, faults.reason, over=False, silent_shards=silent)
            return [self._alarm]
        if self._too_long or self._alarm is None or self.is_stopping:
            return []
        if faults.held_until > -inf:
            self._relapses, self._ended_at = self._relapses + 1, now
        return self._end_alarm(now, faults.reason)

    def _end_alarm(self, now: float, reason: str = "") -> list[Blind]:
        assert self._alarm is not None
        alarm, self._alarm = self._alarm, None
        return [Blind(now, alarm.since_at, reason or alarm.reason, over=True)]

    def _silent_shards(self, now: float) -> tuple[str, ...]:
        return tuple(sorted(shard for shard, at in self._heard_at.items() if now >= at + self._silent_s))

    def _add_silent_shards(self, alarm: Blind, now: float) -> list[Blind]:
        """Return the alarm again if further shards are silent. None is removed, so that it cannot flap."""
        silent = {*alarm.silent_shards, *self._silent_shards(now)}
        if self.is_stopping or len(silent) == len(alarm.silent_shards):
            return []
        self._alarm = replace(alarm, at=now, silent_shards=tuple(sorted(silent)))
        return [self._alarm]

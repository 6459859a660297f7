"""Keeps the *signals*, the chat's events, that arrive for a user, and gives each to the probe that caused it.

A probe that has missed its signal goes on waiting (`LateWait`), so that a late result is reported as late.
Most signals have a key that names one action. But some, such as a typing indicator, are the same in every
probe, and a late one must not answer a later probe. So if an old and a new probe both wait for a signal,
`Inbox.claim` decides by its timing. A signal is *prompt* if it follows the new call at the usual delay.

    the signal                                     belongs to
    is not prompt                                  the old probe
    is as overdue as the last late signal was      the old probe
    is prompt, for the first time                  neither: it may be the old one, and prompt by chance
    is prompt again                                the new probe

The second row covers a chat that delays all signals by the same time. If that is about a period, the old
probe's signal comes just after each new call, and looks prompt every time.

The session passes each signal to `take`. A probe calls `find`, `claim` and `wait` in a loop, and
`add_late_wait` when its deadline has passed. A signal's `notice` is its type, such as "edited".
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from math import inf

import trio

from canary.drivers.probes import Notice, Signal

SIGNALS_MAX = 256
"""So many signals are kept, because one can arrive before the answer that names its key. A round of probes
causes about 20."""

LATE_MAX_S = 600.0
"""A signal that has not arrived this long after its deadline is taken as lost."""

PROMPT_S, PROMPT_UNKNOWN_S = 0.5, 5.0
"""A signal is prompt within `PROMPT_S` plus twice the last delay of its type. Until such a delay is known,
it is prompt within `PROMPT_UNKNOWN_S`."""

SAME_LATENESS_S = PROMPT_S
"""Two late signals are equally overdue if their times past the deadline differ by less than this."""

Matches = Callable[[Signal], bool]
_Key = tuple[Notice, str]


@dataclass(frozen=True, slots=True)
class LateWait:
    """A probe that has missed a signal at the monotonic time `missed_at`."""

    missed_at: float
    matches: Matches
    on_arrival: Callable[[Signal], None]
    is_later_probe_calling: Callable[[], bool]
    """While this returns True, a signal is stored for `claim`, and not passed to this probe at once. It may
    be that of a later probe of the same function, and have overtaken the answer to its call."""


class Ownership(Enum):
    """To which probe a signal belongs: the new one that claims it (`OWN`), or an old one (`EARLIER`)."""

    OWN = auto()
    EARLIER = auto()
    DOUBTFUL = auto()
    """The new probe is then not judged. The signal stays stored, and the old probe goes on waiting."""


class Inbox:
    """The latest signals from one source."""

    def __init__(self) -> None:
        self.last_at = -inf
        """When the latest signal arrived."""
        self._signals: deque[Signal] = deque(maxlen=SIGNALS_MAX)
        self._waiting: dict[trio.Event, Matches] = {}
        self._late_waits: dict[_Key, list[LateWait]] = {}
        """The oldest first, for each key."""
        self._pruned_at = -inf
        self._delays_s: dict[Notice, float] = {}
        """The time from the call to the last signal of each type that no earlier probe was waiting for."""
        self._late_by_s: dict[Notice, float] = {}
        """How long after its deadline the last late signal of each type came."""
        self._prompt_keys: set[_Key] = set()
        """The keys with late waits whose last signal was prompt."""

    def take(self, signal: Signal) -> None:
        """Store a signal for `find`. If only a probe that has missed it can want it, pass it on at once."""
        self.last_at = signal.at
        waiting = [arrived for arrived, matches in self._waiting.items() if matches(signal)]
        late_wait = self._late_wait_for(signal)
        if late_wait is not None and not waiting and not late_wait.is_later_probe_calling():
            self._give(signal, late_wait)
            return
        self._signals.append(signal)
        for arrived in waiting:
            arrived.set()

    def find(self, since: float, matches: Matches) -> Signal | None:
        """Return the first matching signal that arrived at the monotonic time `since` or later."""
        for signal in self._signals:
            if signal.at >= since and matches(signal):
                return signal
        return None

    def claim(self, signal: Signal, called_at: float) -> Ownership:
        """Decide whether a signal of `find` belongs to the probe whose call was answered at `called_at`.

        If it belongs to an earlier probe, that one gets it, and `find` no longer returns it.
        """
        key = signal.notice, signal.key
        delay_s = max(signal.at - called_at, 0.0)
        late_wait = self._late_wait_for(signal)
        if late_wait is None:
            self._delays_s[signal.notice] = delay_s
            return Ownership.OWN
        if self._is_as_late_as_last(signal, late_wait) or delay_s > self._prompt_s(signal.notice):
            self._signals.remove(signal)
            self._give(signal, late_wait)
            return Ownership.EARLIER
        is_prompt_again = key in self._prompt_keys
        if is_prompt_again:
            return Ownership.OWN
        self._prompt_keys.add(key)
        return Ownership.DOUBTFUL

    def add_late_wait(self, notice: Notice, key: str, late_wait: LateWait) -> None:
        """Register a probe that has missed its signal, so that it gets the next that matches."""
        self._late_waits.setdefault((notice, key), []).append(late_wait)
        self._prompt_keys.discard((notice, key))

    def wake(self) -> None:
        """End all calls of `wait`. The user does this when its session ends, so that the probes notice."""
        for arrived in self._waiting:
            arrived.set()

    async def wait(self, until: float, matches: Matches) -> None:
        """Return at the next matching signal or call of `wake`, or at the monotonic time `until`."""
        arrived = trio.Event()
        self._waiting[arrived] = matches
        try:
            with trio.move_on_at(until):
                await arrived.wait()
        finally:
            del self._waiting[arrived]

    def _is_as_late_as_last(self, signal: Signal, late_wait: LateWait) -> bool:
        """Return True if, taken as the old probe's, a signal is as overdue as the last of its type."""
        if signal.notice not in self._late_by_s:
            return False
        return abs(signal.at - late_wait.missed_at - self._late_by_s[signal.notice]) < SAME_LATENESS_S

    def _prompt_s(self, notice: Notice) -> float:
        """Return the longest time from a call to its signal that counts as prompt."""
        if notice not in self._delays_s:
            return PROMPT_UNKNOWN_S
        return PROMPT_S + 2 * self._delays_s[notice]

    def _late_wait_for(self, signal: Signal) -> LateWait | None:
        if not self._late_waits:
            return None
        if signal.at > self._pruned_at + 1:  # at most once a second
            self._prune(signal.at)
        for late_wait in self._late_waits.get((signal.notice, signal.key), ()):
            if late_wait.matches(signal):
                return late_wait
        return None

    def _give(self, signal: Signal, late_wait: LateWait) -> None:
        key = signal.notice, signal.key
        self._late_waits[key].remove(late_wait)
        self._late_by_s[signal.notice] = signal.at - late_wait.missed_at
        self._prompt_keys.discard(key)
        late_wait.on_arrival(signal)

    def _prune(self, now: float) -> None:
        self._pruned_at = now
        for key, late_waits in list(self._late_waits.items()):
            while late_waits and late_waits[0].missed_at < now - LATE_MAX_S:
                del late_waits[0]
            if not late_waits:
                del self._late_waits[key]
                self._prompt_keys.discard(key)

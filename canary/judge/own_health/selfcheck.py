"""Detects when the agent itself could not do its work (`Stalled`), or did it late (`Delayed`).

The agent checks itself before it reports a fault of a shard. This module judges three measurements: how late
the event loop woke, how far the clocks drifted apart, and when data last arrived on any session. It reads no
clock and does no I/O.
"""

from collections import deque
from collections.abc import Iterator

from msgspec import Struct

from canary.events import (
    GARBAGE,
    NO_CPU,
    OWN_WORK,
    STOOD_STILL,
    Acked,
    Alive,
    Attached,
    Delayed,
    Fact,
    Looked,
    Received,
    StallCause,
    Stalled,
)

TICK_S = 0.1
"""Interval between two measurements. A shorter delay does no harm."""

STALL_S = 1.0
"""A loop that wakes this much too late is a stall. `pause_allowance_s` tolerates shorter delays."""

STARVED_WINDOW_S, STARVED_SHARE = 5.0, 0.4
"""Delays that add up to this share of the window are a stall too: 2 s within 5 s.

A handshake needs about ten passes of the event loop, and each of them is delayed. So the agent is then too
slow to meet a deadline. The window is as long as the default deadline of a heartbeat.
"""

DELAY_S = 0.05
"""Longer delays are reported. It takes several of this length to make a heartbeat late."""

CROWDED_SHARE = 0.5
"""If the agent's thread ran or waited for a CPU for more than this share of the time, all of that time counts
as delay.

Its tasks were queued then. A heartbeat needs about ten passes of the event loop, and waits for the other
tasks in each. The lateness of a wake-up shows only one such wait, so it would understate the delay.
"""

STEP_S = 1.0
"""The wall clock was set if its offset from the monotonic clock has changed by more than this in one tick."""

SILENT_S = 2.5
"""Silence on all sessions is not normal after this time.

Canary's pings make the chat send data on each session every 2 s, and the fleet takes up to 0.5 s to report
that (`ALIVE_EVERY_S` in `fleet/client.py`). The limit ends well before silence counts against a shard.
"""

HEARD = (Received, Alive, Acked, Looked, Attached)
"""The facts that need a working network."""


class ClockReading(Struct, frozen=True, gc=False):
    """The clocks and the CPU use of this process at one moment."""

    at: float
    wall: float
    cpu_s: float
    """CPU time this process has used."""
    gc_s: float
    """Time this process has spent in garbage collection."""
    wanted_s: float = 0.0
    """Time in which the agent's thread ran or waited for a CPU. It stays constant on systems that do not
    count it."""


class SelfCheck:
    """Call `look` every `TICK_S` seconds, and pass every event from a shard to `hear`."""

    def __init__(self, first: ClockReading) -> None:
        self._last = first
        self._recent = deque([first])
        """The readings that cover the last `STALL_S`."""
        self._late: deque[tuple[float, float]] = deque()
        """The time and the length of each delay within `STARVED_WINDOW_S`."""
        self._late_s = 0.0
        """The sum of the delays in `_late`."""
        self._delays: list[Delayed] = []
        self.heard_at = first.at
        """When data last arrived from any shard."""

    @property
    def looked_at(self) -> float:
        return self._last.at

    @property
    def lacks_cpu(self) -> bool:
        """For an agent that was busy throughout the last second: whether it got less than half of a CPU."""
        first, last = self._recent[0], self._last
        is_measured = last.wanted_s > first.wanted_s
        return is_measured and last.cpu_s - first.cpu_s < (last.at - first.at) / 2

    def look(self, now: ClockReading, tick_s: float | None = None) -> list[Stalled]:
        """Return an event for each stall of this process since the previous call.

        A stall is a pause of over a second, many shorter pauses within a few seconds, or a step of the wall
        clock. Call this `tick_s` seconds after the previous call, by default `TICK_S`: a call that comes much
        later counts as a stall.
        """
        previous = self._last
        self._last = now
        self._recent.append(now)
        while self._recent[1].at <= now.at - STALL_S:
            self._recent.popleft()
        if tick_s is None:
            tick_s = TICK_S
        late_s = now.at - previous.at - tick_s
        delay_s = max(late_s, _crowded_s(previous, now))
        if delay_s > DELAY_S:
            self._delays.append(Delayed(now.at, delay_s))
        stalls = []
        step_s = (now.wall - now.at) - (previous.wall - previous.at)
        if abs(step_s) > STEP_S:
            stalls.append(Stalled(now.at, 0.0, f"the wall clock stepped by {step_s:+.0f} s"))
        if late_s > STALL_S:
            stalls.append(Stalled(now.at, late_s, _why_late(previous, now), StallCause.BUSY))
        elif late_s > 0:
            stalls += self._note_short_delay(now.at, late_s)
        return stalls

    def take_delays(self) -> list[Delayed]:
        """Return the delays of more than `DELAY_S` that `look` has measured since the previous call."""
        delays, self._delays = self._delays, []
        return delays

    def hear(self, fact: Fact) -> None:
        if isinstance(fact, HEARD):
            self.heard_at = max(self.heard_at, fact.at)

    @property
    def silent_from(self) -> float:
        """Normally a future time. If no shard sends data by then, this machine's network may be broken."""
        return self.heard_at + SILENT_S

    def _note_short_delay(self, at: float, late_s: float) -> Iterator[Stalled]:
        """Record a short delay. Yield a stall if the recent ones add up to one."""
        self._late.append((at, late_s))
        self._late_s += late_s
        while self._late[0][0] <= at - STARVED_WINDOW_S:
            _, expired_s = self._late.popleft()
            self._late_s -= expired_s
        if self._late_s > STARVED_SHARE * STARVED_WINDOW_S:
            first_at, first_s = self._late[0]
            self._late.clear()
            self._late_s = 0.0
            yield Stalled(at, at - first_at + first_s, NO_CPU, StallCause.BUSY)


def _crowded_s(previous: ClockReading, reading: ClockReading) -> float:
    """Return how long a heartbeat may have waited for other tasks of the agent between the two readings."""
    passed_s, wanted_s = reading.at - previous.at, reading.wanted_s - previous.wanted_s
    return min(wanted_s, passed_s) if wanted_s > CROWDED_SHARE * passed_s else 0.0


def _why_late(previous: ClockReading, reading: ClockReading) -> str:
    """Return the reason of a stall, from how the whole time between the two readings was spent."""
    passed_s = reading.at - previous.at
    waited_s = (reading.wanted_s - previous.wanted_s) - (reading.cpu_s - previous.cpu_s)
    if waited_s > passed_s / 2:
        return NO_CPU
    if reading.gc_s - previous.gc_s > passed_s / 2:
        return GARBAGE
    # 5 % of a CPU is enough to show that the process has worked: on a busy machine it gets only a part of
    # one, while a stopped process gets none.
    if reading.cpu_s - previous.cpu_s > passed_s / 20:
        return OWN_WORK
    return STOOD_STILL

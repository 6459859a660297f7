"""Reads the clocks of this machine, for the judge's checks of the agent's own health.

`Clocks` measures the agent's own delays, such as the time spent in garbage collection or in waiting for a
CPU. `MachineClock` estimates the error of the wall clock, because agents compare their times with each
other.
"""

import ctypes
import gc
import os
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from hashlib import blake2b
from math import inf
from pathlib import Path
from statistics import median_low

import trio

from canary.drivers.net.dates import ServerDates
from canary.drivers.net.libc import c_library
from canary.drivers.network import Network, Sockets
from canary.events import CanaryName, ClockWrong, Discovered, Heartbeat
from canary.judge.own_health.clock import ClockCheck
from canary.judge.own_health.selfcheck import ClockReading

SCHEDSTAT = Path("/proc/thread-self/schedstat")
"""A file of Linux with three numbers: nanoseconds on a CPU, nanoseconds of waiting for one, time slices."""

BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
"""A file of Linux with a random id of the running kernel. All containers of a machine have the same."""

SIMULATED = "0"
"""Stands for the machine of agents on a simulated network. They all have one clock, unless the network has a
`machine` of its own."""

CLOCK_READ_S = 1.0
"""The kernel's estimate of its clock is read, and the clock is compared with others, this often at most."""

DATE_ERROR_S = 2.0
"""A `Date` may be this much earlier than the arrival of its answer: it has whole seconds, and servers
cache it."""

STA_UNSYNC = 0x40
"""The status bit of `adjtimex` that says that no program keeps the clock right (<sys/timex.h>)."""


class Clocks:
    """Measures time, CPU time and garbage collection, to detect the agent's own delays.

    The wall clock is that of `network`. The file `schedstat` has the times on a CPU and of waiting for one.
    """

    def __init__(self, network: Network, schedstat: Path = SCHEDSTAT) -> None:
        self._network = network
        self._schedstat_path = schedstat
        self._ran_or_waited_s = 0.0
        self._garbage_s = 0.0
        self._collecting_since: float | None = None
        self._schedstat: int | None = None
        """File descriptor of `schedstat`. It stays open: opening takes ten times as long as a read."""

    def __del__(self) -> None:
        if self._schedstat is not None:
            os.close(self._schedstat)

    def read(self) -> ClockReading:
        """Return the monotonic time, the Unix time, and the CPU time of this process, in seconds.

        The result also has the time that garbage collection took in all `with` blocks of `timing_garbage`.
        """
        now = time.perf_counter()
        # A collection may be under way in another thread, which released the interpreter in a finaliser.
        unfinished_s = now - (self._collecting_since or now)
        return ClockReading(
            at=trio.current_time(),
            wall=self._network.wall(),
            cpu_s=time.process_time(),
            gc_s=self._garbage_s + unfinished_s,
            wanted_s=self._read_ran_or_waited_s(),
        )

    @contextmanager
    def timing_garbage(self) -> Iterator[None]:
        """Measure how long Python's garbage collection takes during a `with` block.

        The method `read` of this object returns the total of all such blocks.
        """
        gc.callbacks.append(self._time_collection)
        try:
            yield
        finally:
            gc.callbacks.remove(self._time_collection)

    def _read_ran_or_waited_s(self) -> float:
        """Return the seconds in which this thread ran or waited for a CPU.

        Only Linux counts the waiting; elsewhere the result is the time on a CPU. On a simulated network it
        stays 0, because time is simulated too, and waiting for a CPU takes none of it.
        """
        if isinstance(self._network, Sockets):
            try:
                if self._schedstat is None:
                    self._schedstat = os.open(self._schedstat_path, os.O_RDONLY)
                ran_ns, waited_ns, _ = os.pread(self._schedstat, 100, 0).split()
                self._ran_or_waited_s = (int(ran_ns) + int(waited_ns)) / 1e9
            except FileNotFoundError:
                self._ran_or_waited_s = time.thread_time()
            except OSError, ValueError:
                pass  # no free file descriptor: keep the last value
        return self._ran_or_waited_s

    def _time_collection(self, phase: str, _: dict[str, int]) -> None:
        now = time.perf_counter()
        if self._collecting_since is not None:
            self._garbage_s += now - self._collecting_since
        self._collecting_since = now if phase == "start" else None


class _Timex(ctypes.Structure):
    """Linux's `struct timex` of <sys/timex.h>, up to the last field that is read here."""

    _fields_ = (
        ("modes", ctypes.c_uint),
        ("offset", ctypes.c_long),
        ("freq", ctypes.c_long),
        ("maxerror", ctypes.c_long),
        ("esterror", ctypes.c_long),
        ("status", ctypes.c_int),
        ("rest", ctypes.c_char * 256),
    )


def clock_error_s() -> float | None:
    """Return the wall clock's largest possible error in seconds, or None if the kernel has no estimate."""
    timex = _Timex()
    try:
        state = c_library().adjtimex(ctypes.byref(timex))  # `modes` is 0, so nothing is set
    except AttributeError, OSError:
        return None  # not Linux
    if state < 0 or timex.status & STA_UNSYNC:
        return None
    return float(timex.maxerror) / 1e6


def machine_id() -> str:
    """Return an id of this machine that is the same for all processes, and changes when it restarts.

    Two processes with the same id read the same clock. The result is empty if the system has no such id.
    """
    try:
        return blake2b(BOOT_ID.read_bytes(), digest_size=6).hexdigest()
    except OSError:
        return ""


class MachineClock:
    """Converts between monotonic and Unix time, and estimates the clock's error, so agents can compare times.

    All conversions use the wall clock as it was at the start. If it is set later, the change is kept apart as
    `step_s`, so that due times do not jump.

    Args:
        wall_offset_s: Unix time minus monotonic time when the agent started.
        alarm_after_s: `check` reports a wrong clock once it has been wrong for this long.
        regions: the region of each remote sender.
        corrected: gets `step_s` every second once the clock has been set by seconds, and no chat server
            contradicts the new time. `canary run` then starts the agent again with that time.
        carried: as for `ClockCheck`.
    """

    def __init__(
        self,
        network: Network,
        wall_offset_s: float,
        alarm_after_s: float = inf,
        regions: Mapping[CanaryName, str] = {},
        corrected: Callable[[float], None] | None = None,
        carried: ClockWrong | None = None,
    ) -> None:
        self._network = network
        self._offset_s = wall_offset_s
        self._corrected = corrected
        self._is_real = isinstance(network, Sockets)
        self._read_at = -inf
        self._error_s: float | None = None
        self.machine = machine_id() if self._is_real else getattr(network, "machine", SIMULATED)
        self._check = ClockCheck(alarm_after_s, self.machine, regions, carried)
        self._checked_at = -inf
        self._dates: ServerDates = getattr(network, "dates", None) or ServerDates()
        self._server_offsets_s: dict[str, float] = {}
        """By server: its latest `Date` minus the monotonic time of that answer."""

    @property
    def step_s(self) -> float:
        """The seconds by which the wall clock was set since the start. Positive: it was set forward."""
        return self._network.wall() - trio.current_time() - self._offset_s

    @property
    def error_s(self) -> float | None:
        """The kernel's estimate of the wall clock's largest possible error, in seconds. None: unknown."""
        if self._is_real and trio.current_time() >= self._read_at + CLOCK_READ_S:
            self._read_at = trio.current_time()
            self._error_s = clock_error_s()
        return self._error_s

    def wall(self, at: float) -> float:
        """Convert a monotonic time to Unix time, by the wall clock as it was at the start."""
        return at + self._offset_s

    def monotonic(self, wall: float) -> float:
        """Convert a Unix time to monotonic time, by the wall clock as it was at the start."""
        return wall - self._offset_s

    def due_wall_at_chat(self, heartbeat: Heartbeat) -> float:
        """Return the Unix time at which a heartbeat was due, for the request of its replay.

        If the sender's clock is ahead of the chat's, a replay from `due_wall` would begin after the
        heartbeat. So the time is also computed by the clock of the chat's servers, from their `Date` headers,
        and the earlier of the two is used.

        For example, a sender that is 60 s ahead has a `due_wall` of 1060. By the `Date`s the heartbeat was
        due at 1000, or up to `DATE_ERROR_S` later. The result is 1002. With equal clocks it is `due_wall`.
        """
        if not self._server_offsets_s:
            return heartbeat.due_wall
        due_wall_at_servers = heartbeat.due_at + median_low(self._server_offsets_s.values())
        return min(heartbeat.due_wall, due_wall_at_servers + DATE_ERROR_S)

    @property
    def early(self) -> tuple[tuple[str, float], ...]:
        """The machines whose heartbeats arrive here before they were sent, and how many seconds before."""
        return self._check.early(trio.current_time())

    def observe(self, found: Discovered) -> None:
        """Compare the wall clock with that of the agent that sent this heartbeat."""
        self._check.observe(found)

    def check(self) -> list[ClockWrong]:
        """Return an event if the wall clock has been wrong by seconds for a while, or if it is right again.

        Call this method often. It compares the clock once a second.
        """
        now = trio.current_time()
        if now < self._checked_at + CLOCK_READ_S:
            return []
        self._checked_at = now
        for server, date in self._dates.take().items():
            # How far this clock was ahead of the server's `Date`, at the request and at the answer.
            asked_s = self.wall(date.asked_at) - date.wall
            answered_s = self.wall(date.answered_at) - date.wall
            self._server_offsets_s[server] = date.wall - date.answered_at
            self._check.compare(server, now, asked_s, answered_s)
        step_s = self.step_s
        if self._corrected is not None and self._check.is_corrected(now, step_s):
            self._corrected(step_s)
        return self._check.advance(now, step_s, self.error_s)

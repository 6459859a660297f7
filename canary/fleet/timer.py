"""A timer for the two tasks that wake most often: the one that sends heartbeats and the one that judges them.

trio rounds each wait up to a whole millisecond, which would be part of every reported latency, and it ends
each wait with an exception. A timer of Linux (timerfd_create(2)) is precise, and takes half of the CPU time.
"""

import ctypes
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from math import inf

import trio

from canary.drivers.net.libc import c_library

LONGEST_S = 86400.0
"""The kernel's timer is set to this time at most. For a longer wait it is set again."""


class Timer:
    """Lets one task wait until a time, which other tasks can make earlier. Create it with `open_timer`."""

    def __init__(self) -> None:
        self._at = -inf
        self._scope = trio.CancelScope()

    async def sleep_until(self, at: float) -> None:
        """Wait until the monotonic time `at`, or until an earlier one passed to `wake_by` meanwhile."""
        self._at = at
        try:
            await self._wait()
        finally:
            self._at = -inf

    def wake_by(self, at: float) -> None:
        """End the present wait at the monotonic time `at` at the latest. Does nothing while no task waits."""
        if at < self._at:
            self._at = at
            self._set()

    async def _wait(self) -> None:
        with trio.move_on_at(self._at) as self._scope:
            await trio.sleep_forever()

    def _set(self) -> None:
        self._scope.deadline = self._at


class _KernelTimer(Timer):
    def __init__(self, descriptor: int, longest_s: float) -> None:
        super().__init__()
        self._descriptor = descriptor
        self._longest_s = longest_s
        self._time = (ctypes.c_long * 4)()
        """`struct itimerspec`: seconds and nanoseconds of an interval, which stays 0, and of the time that is
        left.
        """

    async def _wait(self) -> None:
        while True:
            self._set()  # this also clears an expiry that was not read
            await trio.lowlevel.wait_readable(self._descriptor)
            if trio.current_time() >= self._at:
                return

    def _set(self) -> None:
        left_s = min(max(self._at - trio.current_time(), 0.0), self._longest_s)
        self._time[2], self._time[3] = divmod(int(left_s * 1e9) + 1, 1_000_000_000)  # 0 would stop the timer
        c_library().timerfd_settime(self._descriptor, 0, self._time, None)


@contextmanager
def open_timer(longest_s: float = LONGEST_S) -> Iterator[Timer]:
    """Yield a `Timer` for the length of a `with` block.

    The kernel's timer is set to `longest_s` seconds at most. It uses trio's timers if the clock is simulated,
    if the system is not Linux, or if no file descriptor is left.
    """
    descriptor = -1
    is_real = type(trio.lowlevel.current_clock()).__name__ == "SystemClock"  # trio does not export this class
    if is_real and hasattr(c_library(), "timerfd_create"):
        descriptor = c_library().timerfd_create(time.CLOCK_MONOTONIC, os.O_CLOEXEC)
    if descriptor < 0:
        yield Timer()
        return
    try:
        yield _KernelTimer(descriptor, longest_s)
    finally:
        trio.lowlevel.notify_closing(descriptor)
        os.close(descriptor)

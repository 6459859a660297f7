"""Runs the real `canary` and injects faults into its process: python faulty_agent.py ORDERS WORDS...

WORDS are the arguments of `canary`. A test injects a fault by appending a line to the file ORDERS. Those that
are there at the start are injected before the agent starts:

    clock SECONDS    set the wall clock of the process wrong by this time
    busy SECONDS     block the Python interpreter for about this time, or longer on a busy machine
    gc SECONDS       make a garbage collection take about this time
"""

import gc
import sys
import threading
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Any

POLL_S = 0.05

_time, _time_ns = time.time, time.time_ns
_wrong_s = 0.0


def set_clock(seconds: float) -> None:
    global _wrong_s
    _wrong_s = seconds


def date_arrival(control: Any, now_at: float, now_ns: int) -> Any:
    """Read the kernel's timestamp as if the kernel had the wrong clock too."""
    return _date(control, now_at, now_ns - round(_wrong_s * 1e9))


def be_busy(seconds: float) -> None:
    """Block the interpreter, in a single call during which no other thread can run."""
    sum(range(round(seconds * _steps_per_s)))


class Slow:
    """An object in a reference cycle whose deletion takes some seconds."""

    def __init__(self, seconds: float) -> None:
        self.seconds, self.itself = seconds, self

    def __del__(self) -> None:
        be_busy(self.seconds)


def collect(seconds: float) -> None:
    Slow(seconds)
    gc.collect()


FAULTS = {"clock": set_clock, "busy": be_busy, "gc": collect}


def inject_faults(orders: Iterable[str]) -> None:
    """Inject the faults in the lines of the file that were not read yet."""
    for line in orders:
        fault, seconds = line.split()
        FAULTS[fault](float(seconds))


def keep_injecting(orders: Iterable[str]) -> None:
    """Read the lines of the file as they are written, for ever, and inject their faults."""
    while True:
        inject_faults(orders)
        time.sleep(POLL_S)


def _measure() -> float:
    """Return the steps of `be_busy` per second of CPU time.

    Wall time would depend on the load of the machine.
    """
    began_s = time.thread_time()
    sum(range(5_000_000))
    return 5_000_000 / (time.thread_time() - began_s)


if __name__ == "__main__":
    _steps_per_s = _measure()
    time.time = lambda: _time() + _wrong_s
    time.time_ns = lambda: _time_ns() + round(_wrong_s * 1e9)
    orders = Path(sys.argv[1]).open()  # noqa: SIM115 - it is read until the process ends
    inject_faults(orders)
    threading.Thread(target=keep_injecting, args=[orders], daemon=True).start()
    from canary.cli import main
    from canary.drivers.net import arrival
    from canary.fleet import clocks

    _date, arrival.date = arrival.date, date_arrival
    clocks.BOOT_ID = Path(sys.argv[1])  # other agents must not take its clock for their own
    del sys.argv[1]
    main()

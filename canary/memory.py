"""All tuning of memory: when Python's garbage collector runs, and when the C heap shrinks."""

import atexit
import ctypes
import gc
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache

YOUNG_MAX = 20_000
"""Python searches for garbage each time this many objects were created and not deleted, 2000 by default. One
search takes up to a millisecond. Nearly all objects of an agent are deleted without it. An agent that no
longer grows may not search for hours, so what is renewed, such as a session, must leave no reference cycle.
"""

RELEASE_EVERY = 30
"""After at least so many closed connections, an agent collects garbage and returns free memory to the kernel.
The libraries leave reference cycles, with about 50 kB for TLS and more for compression. And the gaps that
renewed sessions leave in the heap would grow to a third of it.
"""
RELEASE_COST_S = 0.0002
"""The CPU time that this may take for each closed connection. So a large agent does it less often."""

_connections_until_release = RELEASE_EVERY


def tune_for_command() -> None:
    """Collect garbage less often in this process, and not at its end.

    By default, collections take a tenth of the time of the imports.
    """
    gc.set_threshold(YOUNG_MAX)
    skip_collection_at_exit()


def skip_collection_at_exit() -> None:
    """End this process without a last garbage collection, which would take a tenth of a second."""
    atexit.register(gc.freeze)


@contextmanager
def rare_garbage_collection() -> Iterator[None]:
    """Run Python's cyclic garbage collector less often during a `with` block.

    With Python's default settings, it takes a seventh of the CPU time of an agent.
    """
    before = gc.get_threshold()
    gc.set_threshold(YOUNG_MAX, *before[1:])
    try:
        yield
    finally:
        gc.set_threshold(*before)


@contextmanager
def frozen_heap() -> Iterator[None]:
    """Exclude all objects that exist now from garbage collection while the `with` block runs.

    Otherwise each full collection would pause the agent for 20 to 100 ms, thirty times as long. Enter it when
    modules, configuration and judges exist, which live as long as the agent, and before sessions are opened:
    these are renewed, so their objects must be collected.
    """
    gc.collect()
    gc.freeze()
    try:
        yield
    finally:
        gc.unfreeze()


def count_closed_connection() -> None:
    """Call this when a socket is closed. Within `frozen_heap`, it frees memory from time to time."""
    global _connections_until_release
    _connections_until_release -= 1
    if _connections_until_release <= 0:
        began_s = time.thread_time()
        if gc.get_freeze_count():
            gc.collect()
            release_free_memory()
        _connections_until_release = max(RELEASE_EVERY, int((time.thread_time() - began_s) / RELEASE_COST_S))


def release_free_memory() -> None:
    """Return the unused pages of the heap to the kernel: malloc_trim(3).

    Does nothing with another C library than glibc.
    """
    if (malloc_trim := _malloc_trim()) is not None:
        malloc_trim(ctypes.c_size_t(0))


@cache
def _malloc_trim() -> Callable[[ctypes.c_size_t], int] | None:
    # Cached, because each `CDLL` creates a class, which only the garbage collection deletes.
    return getattr(ctypes.CDLL(None), "malloc_trim", None)

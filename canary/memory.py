"""All tuning of memory: when Python's garbage collector runs, and when the C heap shrinks."""

import atexit
import ctypes
import gc
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from itertools import count

YOUNG_MAX = 20_000
"""Python searches for garbage each time this many objects were created and not deleted, 700 by default. One
search takes up to a millisecond. Nearly all objects of an agent are deleted without it. An agent that no
longer grows may not search for hours, so what is renewed, such as a session, must leave no reference cycle.
"""

RELEASE_EVERY = 100
"""After so many new websockets, free memory is returned to the kernel. Sessions are renewed all the time, and
the gaps that they leave in the heap would grow to a third of it.
"""

_websockets = count(1)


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


def count_new_websocket() -> None:
    """Call this before a websocket is opened. Every `RELEASE_EVERY` calls it releases free memory."""
    if next(_websockets) % RELEASE_EVERY == 0:
        release_free_memory()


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

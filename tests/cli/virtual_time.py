"""Lets commands wait in virtual time, so that their tests do not."""

import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from tests.support.proving import Done, invoke


class SleeplessTime:
    """Replaces the module `time`: `sleep` returns at once, and only it advances `monotonic`."""

    def __init__(self) -> None:
        self._slept_s = 0.0

    def sleep(self, seconds: float) -> None:
        self._slept_s += seconds

    def monotonic(self) -> float:
        return self._slept_s

    def __getattr__(self, name: str) -> Any:
        return getattr(time, name)


def invoke_in_virtual_time(
    *words: object, server: Callable[[], Awaitable[object]] | None = None, **options: Any
) -> Done:
    """Do the same as `invoke`, with clocks that jump whenever the command waits.

    The command must connect only to closed ports and to `server`, which runs in the same event loop. Any
    other server would be too late for its timeouts.
    """
    clock, began_wall, run = MockClock(autojump_threshold=0.002), time.time(), trio.run

    async def with_server(main: Callable[[], Awaitable[object]]) -> object:
        if server is not None:
            trio.lowlevel.spawn_system_task(server)
        return await main()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(trio, "run", partial(run, with_server, clock=clock))
        patch.setattr(time, "time", lambda: began_wall + clock.current_time())
        return invoke(*words, **options)

"""Ends a part of a command in order after Ctrl-C or SIGTERM."""

import signal
from collections.abc import Awaitable, Callable

import trio


async def run_until_signal[T](run: Callable[[], Awaitable[T]]) -> T:
    """Call the async function `run` and return its result.

    On Ctrl-C or SIGTERM, cancel `run`, wait until it has released what it uses, and raise KeyboardInterrupt.
    """
    # A task waits for the signals, because a KeyboardInterrupt that Python raises at an arbitrary place can
    # be lost there, and `run` would continue.
    async with trio.open_nursery() as nursery:
        await nursery.start(_cancel_on_signal, nursery.cancel_scope)
        result = await run()
        nursery.cancel_scope.cancel()
        return result
    raise KeyboardInterrupt


async def _cancel_on_signal(scope: trio.CancelScope, task_status: trio.TaskStatus[None]) -> None:
    with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
        task_status.started()
        async for _ in signals:
            scope.cancel()

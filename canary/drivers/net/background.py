"""Runs the tasks of an open connection."""

from collections.abc import Awaitable, Callable
from contextvars import copy_context

import trio


class BackgroundTasks:
    """Tasks outside any nursery, because one task may open a connection and another one close it.

    They have the context of the task that creates this object, and so its pin to a node. The owner must end
    them when it closes the connection.
    """

    __slots__ = ("_context", "_scopes")

    def __init__(self) -> None:
        self._context = copy_context()
        self._scopes: list[trio.CancelScope] = []

    def start(self, work: Callable[[], Awaitable[object]], on_error: Callable[[Exception], None]) -> None:
        """Run `work` until it returns or `cancel` is called. `on_error` gets what it raises."""
        scope = trio.CancelScope()

        async def run() -> None:
            try:
                with scope:
                    await work()
            except Exception as error:  # noqa: BLE001 - also a bug: the connection's owner raises it
                on_error(error)
            finally:
                self._scopes.remove(scope)

        self._scopes.append(scope)
        trio.lowlevel.spawn_system_task(run, context=self._context.copy())

    def cancel(self) -> None:
        for scope in self._scopes:
            scope.cancel()

    def cancel_within(self, limit_s: float) -> None:
        for scope in self._scopes:
            scope.deadline = trio.current_time() + limit_s

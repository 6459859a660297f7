"""Runs the tasks of a connection that makes HTTP requests while it is open."""

from collections.abc import Awaitable, Callable
from contextvars import copy_context

import trio

from canary.drivers.net.reactor import Reactor


class BackgroundTasks:
    """Tasks in the reactor's nursery, because one task may open a session and another one close it.

    They have the context of the task that creates this object, and so its pin to a node.
    """

    __slots__ = ("_context", "_reactor", "_scopes")

    def __init__(self, reactor: Reactor) -> None:
        self._reactor = reactor
        self._context = copy_context()
        self._scopes: list[trio.CancelScope] = []

    def start(self, work: Callable[[], Awaitable[None]], on_error: Callable[[Exception], None]) -> None:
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
        self._context.run(self._reactor.nursery.start_soon, run)

    def cancel(self) -> None:
        for scope in self._scopes:
            scope.cancel()

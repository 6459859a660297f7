"""Queues that hand over events in batches, for tasks that only read along: the views of a running agent.

Waking a task for each event, or sending each one through a trio channel, costs more than judging it. Most
events report that a message has arrived. A view that does not need them is a `SelectiveView`: putting them
into a queue would cost as much as the rest of the agent.
"""

from collections import deque
from collections.abc import AsyncIterable, Awaitable, Callable, Mapping
from functools import partial
from typing import Any

import trio

from canary.events import Event, EventHandlers, FailureHandler

GATHERED_S = 0.05
"""Seconds for which events are collected before the reader wakes. Too short for people to notice."""


class Feed[T]:
    """An unbounded queue with one reader, which gets the items with `async for` until `close` is called.

    A reader that only computes cannot fall behind. A reader that waits for anything else must limit what it
    stores itself.
    """

    def __init__(self, gathered_s: float = GATHERED_S) -> None:
        self._gathered_s = gathered_s
        self._waiting: deque[T] = deque()
        self._filled = trio.Event()
        self._closed = False

    def put(self, one: T) -> None:
        """Add an item to the queue, without blocking."""
        if not self._waiting:
            self._filled.set()
        self._waiting.append(one)

    def close(self) -> None:
        """Close the queue. The reader still receives the remaining items, then its `async for` loop ends."""
        self._closed = True
        self._filled.set()

    def __aiter__(self) -> Feed[T]:
        return self

    async def __anext__(self) -> T:
        while not self._waiting:
            if self._closed:
                raise StopAsyncIteration
            await self._gather()
        return self._waiting.popleft()

    async def _gather(self) -> None:
        await self._filled.wait()
        self._filled = trio.Event()
        if not self._closed:
            await trio.sleep(self._gathered_s)


class SelectiveView:
    """An async function that reads the events of an agent, but only those of certain types."""

    def __init__(
        self,
        read: Callable[[AsyncIterable[Any]], Awaitable[None]],
        needs: Mapping[type[Any], Callable[[Any], bool]],
        skips_successes: bool = False,
        gathered_s: float = GATHERED_S,
    ) -> None:
        """Create a view that calls `read` with an async iterable of the selected events.

        `needs` maps each event type to a function that returns True for the events to read. With
        `skips_successes`, events of deliveries that go well may be left out without that call, which saves
        much CPU time. Events are collected for `gathered_s` seconds before `read` gets them.
        """
        self.gathered_s = gathered_s
        self._read = read
        self._needs = needs
        self._skips_successes = skips_successes

    async def __call__(self, events: AsyncIterable[Event]) -> None:
        await self._read(events)

    def output(self, put: Callable[[Any], None]) -> EventHandlers:
        """Return the functions that call `put` with the selected events."""
        handlers = EventHandlers({kind: partial(_put_if, put, need) for kind, need in self._needs.items()})
        if self._skips_successes:
            return EventHandlers({kind: FailureHandler(handler) for kind, handler in handlers.items()})
        return handlers


def _put_if(put: Callable[[Any], None], need: Callable[[Any], bool], event: Any) -> None:
    if need(event):
        put(event)

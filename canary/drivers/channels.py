"""Find the channel of a heartbeat, and ask many channels in the time of a few."""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from math import ceil

import trio

from canary.config import Shard
from canary.errors import innermost_errors
from canary.events import Heartbeat

IN_A_ROW = 3
"""So many channels are asked one after the other before a further task is worth its load on the chat."""
TASKS_MAX = 8


def channel_of(heartbeat: Heartbeat, shard: Shard) -> str:
    """Return the id of a heartbeat's channel, such as `canary:heartbeats`.

    The default is the shard's first channel.
    """
    # Journals from the time when each shard had only one channel do not name it.
    return heartbeat.shape.channel or shard.channel


def by_channel(heartbeats: Sequence[Heartbeat], shard: Shard) -> Iterator[tuple[str, list[Heartbeat]]]:
    """Yield the id of each channel that has some of these heartbeats, with the list of them."""
    for channel in shard.channels:
        if in_channel := [heartbeat for heartbeat in heartbeats if channel_of(heartbeat, shard) == channel]:
            yield channel, in_channel


async def ask_each[T](channels: Sequence[str], ask: Callable[[str], Awaitable[T]]) -> list[T]:
    """Return what `ask` returns for each channel.

    Of many channels several are asked at a time. The first error ends all, and is raised.
    """
    results: dict[str, T] = {}
    errors: list[BaseException] = []
    waiting = iter(channels)

    async def work() -> None:
        try:
            for channel in waiting:
                results[channel] = await ask(channel)
        except* Exception as group:  # noqa: BLE001 - raised below, without a group around it
            errors.extend(innermost_errors(group))
            nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for _ in range(min(ceil(len(channels) / IN_A_ROW), TASKS_MAX)):
            nursery.start_soon(work)
    if errors:
        raise errors[0]
    return [results[channel] for channel in channels]

"""A bug in what `canary run` prints ends neither the agent nor the output."""

from collections.abc import AsyncIterable
from random import Random

import trio

from canary.cli.view import _keep_showing
from canary.outputs.feed import Feed
from canary.supervision import supervising


def closed_feed(count: int) -> Feed[int]:
    feed = Feed[int]()
    for number in range(count):
        feed.put(number)
    feed.close()
    return feed


def printing(printed: list[int], fails_at: set[int]):
    async def view(events: AsyncIterable[int]) -> None:
        async for number in events:
            if number in fails_at:
                raise KeyError(number)
            printed.append(number)

    return view


async def test_only_the_events_that_cause_a_bug_are_missing():
    printed: list[int] = []
    with supervising(lambda _: None, Random(0)) as supervisor:
        await _keep_showing(printing(printed, {1, 2, 4}), closed_feed(6))
    assert printed == [0, 3, 5]
    assert supervisor.bugs == {"console": 3}


async def test_lines_replace_a_screen_that_has_lost_its_state():
    on_screen: list[int] = []
    as_lines: list[int] = []
    with supervising(lambda _: None, Random(0)):
        await _keep_showing(printing(on_screen, {1}), closed_feed(4), after_bug=printing(as_lines, set()))
    assert (on_screen, as_lines) == ([0], [2, 3])


async def test_a_view_that_cannot_start_does_not_delay_the_end_of_the_agent(autojump_clock):
    async def broken(_: AsyncIterable[int]) -> None:
        raise KeyError

    said: list[str] = []
    with supervising(said.append, Random(0)):
        await _keep_showing(broken, closed_feed(1000))
    assert trio.current_time() == 0
    assert len(said) == 1

from math import inf

import trio
import trio.testing

from canary.events import Alive, Sent, Stalled
from canary.outputs.feed import GATHERED_S, Feed, SelectiveView
from tests.support.proving import HANG_S


async def read(feed, read):
    async for one in feed:
        read.append(one)


async def test_all_items_are_read_in_order_and_the_reader_ends_after_the_last_one(autojump_clock):
    feed, got = Feed(), []
    feed.put(1)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(read, feed, got)
        for number in range(2, 100):
            feed.put(number)
            if number % 30 == 0:
                await trio.sleep(1)
        feed.close()
    assert got == list(range(1, 100))


async def test_a_feed_that_is_closed_empty_ends_at_once(autojump_clock):
    feed, got = Feed(), []
    with trio.fail_after(HANG_S):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(read, feed, got)
            await trio.sleep(1)
            feed.close()
            closed_at = trio.current_time()
    assert (got, trio.current_time()) == ([], closed_at)


async def test_a_reader_without_items_does_nothing(nursery, mock_clock):
    feed, got = Feed(), []
    feed.put(1)
    nursery.start_soon(read, feed, got)
    await trio.testing.wait_all_tasks_blocked()
    mock_clock.jump(GATHERED_S)
    await trio.testing.wait_all_tasks_blocked()
    assert got == [1]
    assert trio.lowlevel.current_statistics().seconds_to_next_deadline == inf, "the reader has no timer"
    feed.put(2)
    await trio.testing.wait_all_tasks_blocked()
    mock_clock.jump(GATHERED_S)
    await trio.testing.wait_all_tasks_blocked()
    assert got == [1, 2]
    feed.close()


async def test_items_that_arrive_together_wake_the_reader_once(autojump_clock):
    feed, woken = Feed(), []

    async def note():
        async for _ in feed:
            if trio.current_time() not in woken:
                woken.append(trio.current_time())

    async with trio.open_nursery() as nursery:
        nursery.start_soon(note)
        for number in range(100):  # for a second
            feed.put(number)
            await trio.sleep(0.01)
        feed.close()
    assert 10 <= len(woken) <= 25


def test_a_selective_view_gets_the_events_that_it_needs():
    got = []
    view = SelectiveView(print, {Stalled: lambda event: event.lasted_s > 1, Alive: lambda _: True})
    output = view.output(got.append)
    long, short, alive = Stalled(5.0, 2.0), Stalled(6.0, 0.5), Alive("c", 7.0)
    for event in (long, short, alive):
        output(event)
    assert got == [long, alive]
    assert Sent not in output

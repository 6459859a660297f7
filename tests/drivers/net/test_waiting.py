"""Tasks that wait for a change."""

import trio

from canary.drivers.net.waiting import WaitingTasks


async def test_a_cancelled_task_is_not_woken_and_the_others_are(nursery, autojump_clock):
    waiting, began_at = WaitingTasks(), trio.current_time()
    async with trio.open_nursery() as others:
        others.start_soon(waiting.wait)
        with trio.move_on_after(1):
            await waiting.wait()
        nursery.start_soon(wake_later, waiting)
        await trio.sleep(10)
    assert trio.current_time() - began_at == 11


async def wake_later(waiting: WaitingTasks) -> None:
    await trio.sleep(1)
    waiting.wake()

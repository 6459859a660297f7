"""Tasks that wait for a change."""

import trio

from canary.drivers.net.waiting import WaitingTasks


async def test_every_task_that_waits_continues_once(nursery, autojump_clock):
    waiting, woken = WaitingTasks(), []

    async def wait(name: str) -> None:
        await waiting.wait()
        woken.append(name)

    waiting.wake()  # no task waits
    for name in ("one", "two"):
        nursery.start_soon(wait, name)
    await trio.testing.wait_all_tasks_blocked()
    assert woken == []
    waiting.wake()
    nursery.start_soon(wait, "three")
    await trio.testing.wait_all_tasks_blocked()
    assert sorted(woken) == ["one", "two"]
    nursery.cancel_scope.cancel()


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

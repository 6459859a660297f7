"""The timer of the kernel, and the one of trio that replaces it, behave alike."""

import os
from math import inf

import pytest
import trio
import trio.testing

from canary.fleet.timer import Timer, open_timer


@pytest.fixture(params=["kernel", "trio"])
async def timer(request):
    with open_timer() as kernel:
        assert type(kernel) is not Timer
        yield kernel if request.param == "kernel" else Timer()


async def test_a_wait_never_ends_early(timer):
    for after_s in (-1.0, 0.0, 0.0001, 0.002, 0.02):
        at = trio.current_time() + after_s
        with trio.testing.assert_checkpoints():
            await timer.sleep_until(at)
        assert trio.current_time() >= at


@pytest.mark.parametrize("after_s", [-inf, 0.01])
async def test_another_task_ends_a_wait_earlier_but_not_later(timer, after_s):
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(timer.sleep_until, inf)
            await trio.testing.wait_all_tasks_blocked()
            timer.wake_by(at := trio.current_time() + after_s)
            timer.wake_by(at + 3600)
    assert trio.current_time() >= at


async def test_a_long_wait_takes_several_turns_of_the_kernels_timer():
    with open_timer(longest_s=0.004) as timer:
        await timer.sleep_until(at := trio.current_time() + 0.02)
    assert trio.current_time() >= at


async def test_a_call_between_two_waits_does_not_end_the_next_one(timer):
    with trio.move_on_after(0.001):
        await timer.sleep_until(inf)
    timer.wake_by(-inf)
    with trio.move_on_after(0.02) as waiting:
        await timer.sleep_until(inf)
    assert waiting.cancelled_caught


async def test_a_simulated_clock_is_followed(autojump_clock):
    with open_timer() as timer:
        await timer.sleep_until(3600.0)
    assert trio.current_time() == 3600.0


async def test_the_file_descriptor_is_closed():
    before = os.listdir("/proc/self/fd")
    with open_timer() as timer:
        await timer.sleep_until(0.0)
    assert os.listdir("/proc/self/fd") == before

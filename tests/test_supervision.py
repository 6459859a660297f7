"""A bug in a part is counted and reported, and the part starts again."""

from itertools import pairwise
from random import Random

import pytest
import trio

from canary.supervision import RECOVERED_AFTER_S, RESTART_MAX_S, isolated, keep_running, supervising


async def test_a_part_starts_again_with_growing_waits_until_it_returns(autojump_clock):
    lines, starts = [], []

    async def part(failures):
        starts.append(trio.current_time())
        if len(starts) <= failures:
            raise KeyError("a secret")

    with supervising(lines.append, Random(1)) as supervisor:
        await keep_running("probes", part, 6)

    waits = [later - earlier for earlier, later in pairwise(starts)]
    assert waits == sorted(waits)
    assert waits[0] <= 1 < RESTART_MAX_S / 2 <= waits[-1] <= RESTART_MAX_S
    assert supervisor.bugs == {"probes": 6}
    assert len(lines) == 1
    assert lines[0].startswith("canary: KeyError in ")
    assert "a secret" not in lines[0]


async def test_a_part_counts_as_failing_for_a_time_after_its_bug(autojump_clock):
    with supervising([].append, Random(1)) as supervisor:
        with isolated("metrics") as block:
            raise KeyError
        assert (block.failed, supervisor.failing_parts()) == (True, ["metrics"])
        await trio.sleep(RECOVERED_AFTER_S)
        assert supervisor.failing_parts() == []


async def test_a_bug_during_a_cancellation_is_recorded_and_the_cancellation_passes(autojump_clock):
    lines = []

    async def fail_at_the_end():
        try:
            await trio.sleep_forever()
        finally:
            raise KeyError

    async def part():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(fail_at_the_end)
            nursery.start_soon(trio.sleep_forever)

    with supervising(lines.append, Random(1)) as supervisor, trio.move_on_after(1) as limit:
        await keep_running("probes", part)

    assert (limit.cancelled_caught, trio.current_time(), supervisor.bugs) == (True, 1, {"probes": 1})
    assert lines[0].startswith("canary: KeyError in ")


async def test_a_fatal_error_passes():
    with (
        supervising([].append, Random(1)) as supervisor,
        pytest.RaisesGroup(OSError),
        isolated("journal", fatal=(OSError,)),
    ):
        raise ExceptionGroup("two tasks", [KeyError(), OSError()])
    assert supervisor.bugs == {"journal": 1}


async def test_nothing_is_caught_without_a_supervisor():
    with pytest.raises(KeyError), isolated("metrics"):
        raise KeyError


async def test_the_counts_continue_in_the_next_agent_of_a_process():
    with supervising([].append, Random(1)) as process:
        for _ in range(2):
            with supervising([].append, Random(2)), isolated("metrics"):
                raise KeyError
    assert process.bugs == {"metrics": 2}

"""When old heartbeats are removed, and what a failure causes."""

from dataclasses import replace
from random import Random

import trio

from canary.drivers import DriverError
from canary.fleet.removal import keep_removing
from canary.supervision import supervising
from tests.support.plan_configs import config, plan, shard

DAY_S, HOUR_S = 86400.0, 3600.0


class Store:
    """A chat that refuses to delete while `is_down`."""

    def __init__(self) -> None:
        self.removed_until, self.is_down, self.clock_error_s = 0.0, False, 0.0

    def wall(self) -> float:
        return trio.current_time() + self.clock_error_s

    async def remove_heartbeats(self, asker, before_wall, others=()):
        assert "canary:heartbeats-check-2" in others
        if self.is_down:
            raise DriverError("HTTP 503")
        self.removed_until = before_wall


async def test_the_store_does_not_grow_and_a_failure_is_reported_once(autojump_clock):
    east, store, said = replace(shard("east"), keep_heartbeats_s=DAY_S), Store(), []
    asker = plan(config(east, east=("east",))).canaries[0]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(keep_removing, store, east, asker, store.wall, said.append)
        for hour in range(1, 100):
            await trio.sleep(HOUR_S)
            assert DAY_S <= trio.current_time() - store.removed_until <= 1.25 * DAY_S
            if hour == 50:
                store.clock_error_s = 10 * DAY_S
        store.is_down = True
        await trio.sleep(DAY_S)
        nursery.cancel_scope.cancel()
    assert said == ["shard east: old heartbeats were not removed, and canary will try again: HTTP 503"]


async def test_a_removal_that_is_behind_goes_on_at_once_and_is_reported_once(autojump_clock):
    class Slow(Store):
        async def remove_heartbeats(self, asker, before_wall, others=()):
            began_at.append(trio.current_time())
            await trio.sleep(2 * HOUR_S)

    east, store, began_at, said = replace(shard("east"), keep_heartbeats_s=HOUR_S), Slow(), [], []
    asker = plan(config(east, east=("east",))).canaries[0]
    with trio.move_on_after(5 * HOUR_S):
        await keep_removing(store, east, asker, store.wall, said.append)
    assert [at - began_at[0] for at in began_at] == [0, 2 * HOUR_S, 4 * HOUR_S]
    assert ["took 120 minutes" in line for line in said] == [True]


async def test_a_bug_is_counted_and_the_next_run_comes_at_its_usual_time(autojump_clock):
    class Buggy(Store):
        async def remove_heartbeats(self, asker, before_wall, others=()):
            raise KeyError

    east, store = replace(shard("east"), keep_heartbeats_s=DAY_S), Buggy()
    asker = plan(config(east, east=("east",))).canaries[0]
    with supervising(lambda _: None, Random(1)) as supervisor, trio.move_on_after(DAY_S):
        await keep_removing(store, east, asker, store.wall, print)
    assert supervisor.bugs == {"removal of old heartbeats in shard east": 4}


async def test_a_scheduled_run_of_two_minutes_removes_heartbeats(autojump_clock):
    east, store = replace(shard("east"), keep_heartbeats_s=DAY_S), Store()
    asker = plan(config(east, east=("east",))).canaries[0]
    await trio.sleep(2 * DAY_S)
    with trio.move_on_after(120):
        await keep_removing(store, east, asker, store.wall, print)
    assert store.removed_until > DAY_S

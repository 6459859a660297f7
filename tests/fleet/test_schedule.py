"""One task sends the heartbeats of all canaries."""

from math import inf

import trio

from canary.fleet.schedule import Schedule


class Listed:
    """A sender whose heartbeats are due at the listed times."""

    def __init__(self, name: str, sent: list, *times: float) -> None:
        self.name, self.sent, self.times = name, sent, iter(times)
        self.due_at = next(self.times)

    async def send_due(self, nursery: trio.Nursery) -> None:
        self.sent.append((self.name, trio.current_time()))
        self.due_at = next(self.times, inf)


def schedule_of(*senders: Listed) -> Schedule:
    schedule = Schedule()
    for sender in senders:
        schedule.add(sender)
    return schedule


async def test_heartbeats_of_several_senders_are_sent_when_they_are_due(nursery, autojump_clock):
    sent = []
    await schedule_of(Listed("a", sent, 2, 3, 6), Listed("b", sent, 1, 3)).run(trio.Event(), nursery)
    assert sent == [("b", 1), ("a", 2), ("b", 3), ("a", 3), ("a", 6)]


async def test_a_heartbeat_that_becomes_due_earlier_ends_the_wait_and_none_is_sent_twice(
    nursery, autojump_clock
):
    sent = []
    sender = Listed("a", sent, 5, 5, 9)
    schedule = schedule_of(sender)
    nursery.start_soon(schedule.run, trio.Event(), nursery)
    await trio.sleep(1)
    sender.due_at = 2
    schedule.add(sender)
    await trio.sleep(20)
    assert sent == [("a", 2), ("a", 5), ("a", 9)]


async def test_nothing_is_sent_after_the_stop_although_it_is_due(nursery, autojump_clock):
    sent, stop = [], trio.Event()

    class Stopping(Listed):
        async def send_due(self, nursery: trio.Nursery) -> None:
            await super().send_due(nursery)
            stop.set()

    await schedule_of(Stopping("a", sent, 1, 2), Listed("b", sent, 1)).run(stop, nursery)
    assert (sent, trio.current_time()) == ([("a", 1)], 1)


async def test_other_tasks_run_while_many_heartbeats_are_due(nursery, autojump_clock):
    sent, others = [], []

    async def note() -> None:
        others.append(len(sent))

    class Slow(Listed):
        async def send_due(self, nursery: trio.Nursery) -> None:
            await super().send_due(nursery)
            nursery.start_soon(note)
            autojump_clock.jump(0.01)

    await schedule_of(*[Slow("a", sent, 1) for _ in range(20)]).run(trio.Event(), nursery)
    assert len(sent) == 20
    assert others[0] <= 2

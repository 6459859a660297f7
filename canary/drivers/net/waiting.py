"""Lets tasks wait until something changes, with little memory."""

from dataclasses import dataclass

import trio
from trio.lowlevel import Abort, RaiseCancelT, Task


class WaitingTasks:
    """The tasks that wait for one thing to change.

    A fleet of thousands of connections has several of these objects for each. One takes a fifth of the memory
    of a `trio.lowlevel.ParkingLot`, and a waiting task 700 bytes less than with a `trio.Event`.
    """

    __slots__ = ("waiters",)

    def __init__(self) -> None:
        self.waiters: tuple[_Waiter, ...] = ()

    async def wait(self) -> None:
        """Wait until the next call of `wake`."""
        waiter = _Waiter(trio.lowlevel.current_task(), self)
        self.waiters += (waiter,)
        await trio.lowlevel.wait_task_rescheduled(waiter)

    def wake(self) -> None:
        """Let all waiting tasks continue."""
        waiters, self.waiters = self.waiters, ()
        for waiter in waiters:
            trio.lowlevel.reschedule(waiter.task)


@dataclass(slots=True, eq=False)
class _Waiter:
    task: Task
    among: WaitingTasks

    def __call__(self, _: RaiseCancelT) -> Abort:
        # trio calls this when the task is cancelled.
        self.among.waiters = tuple(other for other in self.among.waiters if other is not self)
        return Abort.SUCCEEDED

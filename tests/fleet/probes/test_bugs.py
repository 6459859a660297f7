"""A bug in any task of the probes, or a session that ends at the wrong moment, neither ends them nor counts
against the chat.
"""

from collections import Counter
from collections.abc import Iterator

import pytest
import trio
from outcome import Error
from trio.lowlevel import Abort, Task

from canary.drivers import SendRefused, SessionEnded
from canary.drivers import probes as do
from tests.fleet.probes.fake_chat import FakeChat, FakeSession, plan_of, run

FUNCTIONS = ("history", "edit", "member_added", "catch_up")


class SlowChat(FakeChat):
    """Takes a second for each call, so that a bug meets tasks in the middle of their work."""

    async def perform(self, user, action):
        await trio.sleep(1)
        return await super().perform(user, action)


def tasks_below(task: Task) -> Iterator[Task]:
    for nursery in task.child_nurseries:
        for child in sorted(nursery.child_tasks, key=lambda child: child._counter):
            yield child
            yield from tasks_below(child)


def raise_in(task: Task) -> bool:
    """End a task's wait with an exception. Return False if the task does not wait."""

    def raise_bug() -> None:
        raise KeyError("a bug")

    if task._abort_func is None:
        return False
    if task._abort_func(raise_bug) is Abort.SUCCEEDED:
        trio.lowlevel.reschedule(task, Error(KeyError("a bug")))
    return True


def has_begun(chat: FakeChat, kind: type[do.Action]) -> bool:
    """Return True if a call of this kind was made after the first rounds."""
    return any(isinstance(action, kind) and at > 100 for at, _, action in chat.calls)


@pytest.mark.slow
@pytest.mark.parametrize("during", [None, do.Post, do.Join])
def test_after_a_bug_in_any_task_the_probes_go_on_and_none_has_failed(during):
    def run_with_bug_in(number: int):
        chat, names = SlowChat(), []

        async def timeline() -> None:
            while during and not has_begun(chat, during):  # noqa: ASYNC110 - virtual time
                await trio.sleep(0.5)
            await trio.sleep(0.005)
            tasks = list(tasks_below(trio.lowlevel.current_task()))
            if number < len(tasks) and raise_in(tasks[number]):
                names.append(tasks[number].name)
                await trio.sleep_until(450)

        return run(plan_of(*FUNCTIONS, nodes=1), chat, timeline, expects_bugs=True), names

    for number in range(100):
        result, names = run_with_bug_in(number)
        if not names:
            break
        assert any("KeyError" in line for line in result.said), names
        assert result.functions(failed=True) == set(), names
        worked = {probe.function for probe in result.probed if probe.due_at > 200 and probe.is_judged}
        assert worked == set(FUNCTIONS), names
        assert set(Counter(probe.id for probe in result.probed).values()) == {1}, names
    assert number > 3


def test_a_bug_excuses_the_probes_that_it_interrupts_and_not_one_that_has_failed_before():
    def refuse_history(user, action):
        return SendRefused("HTTP 503") if isinstance(action, do.ReadHistory) else None

    chat = FakeChat({"edit"}, errors=refuse_history)

    async def timeline() -> None:
        while not any(isinstance(action, do.Edit) for _, _, action in chat.calls):  # noqa: ASYNC110 - virtual time
            await trio.sleep(1)
        await trio.sleep(1)
        (batch,) = (
            task for task in tasks_below(trio.lowlevel.current_task()) if task.name.endswith(".run_batch")
        )
        assert raise_in(batch)
        await trio.sleep(20)

    result = run(plan_of("history", "edit", nodes=1), chat, timeline, expects_bugs=True)
    result.probed = [probe for probe in result.probed if probe.due_at < result.probed[0].due_at + 0.1]
    assert (result.functions(failed=True), result.functions(unjudged=True)) == ({"history"}, {"edit"})
    assert chat.leftovers() == []


def test_a_session_that_ends_while_its_user_is_cancelled_is_no_error():
    class ClosesAtTheEnd(FakeSession):
        async def pass_signals(self, take) -> None:
            try:
                await super().pass_signals(take)
            except trio.Cancelled:
                raise SessionEnded("the node restarts") from None

    chat = FakeChat({"edit"}, session_class=ClosesAtTheEnd)
    result = run(plan_of("connect", "edit", "catch_up", nodes=1), chat, 200)
    assert (result.functions(failed=True), result.said) == ({"edit"}, [])

"""The queue of facts that wait for the judge, and an agent that cannot judge all of them in time."""

import gc
from collections.abc import Sequence
from itertools import pairwise
from types import SimpleNamespace

import pytest
import trio

from canary.events import (
    OVERLOADED,
    Alarm,
    Alive,
    Attached,
    AuditDue,
    CanaryName,
    ClockWrong,
    Delayed,
    Discovered,
    Event,
    EventHandlers,
    Fact,
    FailureHandler,
    Heartbeat,
    HeartbeatId,
    Outcome,
    Received,
    SearchDue,
    Sent,
    Settled,
    Stalled,
    Stamp,
    Tier,
)
from canary.fleet import judging, overload
from canary.fleet.clocks import Clocks
from canary.fleet.fact_queue import FactQueue
from canary.fleet.judging import JudgeTask
from canary.judge.batches import Deliveries, Expected
from canary.outputs.feed import SelectiveView
from canary.testing.memory import MemoryNetwork
from tests.outputs.records import FAR, deliveries, heartbeat, settled
from tests.support.proving import HANG_S

FACTS_MAX, LOOKUPS_MAX, RECEIPTS_MAX, JUDGED_TOGETHER = 10_000, 1000, 5000, 100
"""The limits are written as numbers here, so that a changed one fails a test."""


def receipt(at: float) -> Received:
    return Received(HeartbeatId("e.c.1"), CanaryName("c"), at, Stamp.KERNEL, True)


async def test_a_full_queue_discards_receipts_and_has_room_for_other_facts(autojump_clock):
    facts = FactQueue()
    for number in range(RECEIPTS_MAX):
        facts.put_receipt(receipt(number))
    assert facts.discarded_at is None
    facts.put_receipt(receipt(-1.0))
    discarded_at = trio.current_time()
    await trio.sleep(1)
    facts.put_receipt(receipt(-1.0))
    assert facts.discarded_at == discarded_at, "the time of the first one is kept"
    with trio.fail_after(HANG_S):
        await facts.put(Alive(CanaryName("c"), 1.0))
    assert len(facts) == RECEIPTS_MAX + 1
    assert len(facts.take()) == JUDGED_TOGETHER
    assert facts.take()[0] == receipt(JUDGED_TOGETHER)


async def test_frequent_facts_are_taken_together():
    facts = FactQueue()
    alive, attached = Alive(CanaryName("c"), 1.0), Attached(CanaryName("c"), 2.0, "n", "b", "s")
    given: list[Fact] = [alive, attached, receipt(3), receipt(4), alive, receipt(5)]
    for fact in given:
        await facts.put(fact)
    assert [facts.take() for _ in range(5)] == [
        [alive],
        [attached],
        [receipt(3), receipt(4), alive, receipt(5)],
        [],
        [],
    ]


async def test_a_fact_that_is_no_receipt_is_not_taken_with_others_after_the_deadline():
    facts, alive = FactQueue(), Alive(CanaryName("c"), 5.0)
    given: list[Fact] = [receipt(3), receipt(6), alive, receipt(7)]
    for fact in given:
        await facts.put(fact)
    assert [facts.take(deadline=5.0) for _ in range(2)] == [[receipt(3), receipt(6)], [alive, receipt(7)]]


async def test_a_fact_that_is_no_receipt_waits_for_room(nursery, autojump_clock):
    facts = FactQueue()
    for _ in range(FACTS_MAX):
        await facts.put(Alive(CanaryName("c"), 1.0))
    with trio.move_on_after(1) as waiting:
        await facts.put(Alive(CanaryName("c"), 2.0))
    assert waiting.cancelled_caught
    nursery.start_soon(facts.put, Alive(CanaryName("c"), 3.0))
    await trio.testing.wait_all_tasks_blocked()
    facts.take()
    facts.make_room()
    await trio.testing.wait_all_tasks_blocked()
    assert len(facts) == FACTS_MAX - JUDGED_TOGETHER + 1


# --- more facts than can be judged --------------------------------------------------------------------------


class Watching:
    """Requests a lookup for each receipt, and finds nothing else."""

    unsettled = 0

    def next_deadline(self) -> None:
        return None

    def with_deploy(self, session: Attached) -> Attached:
        return session

    def observe_all(self, facts: Sequence[Fact]) -> Sequence[Event]:
        return [
            AuditDue(
                Heartbeat(fact.heartbeat, CanaryName("s"), "chat", 1, fact.at, fact.at),
                (CanaryName("c"),),
                (),
                fact.at,
            )
            for fact in facts
            if isinstance(fact, Received)
        ]

    def advance_all(self, now: float) -> Sequence[Event]:
        return ()


def judge_task(watch: Watching, queue: FactQueue, outputs=(), auditors=None, *more) -> JudgeTask:
    """Return a judge task on a simulated machine. By default, it ignores all requests for lookups."""
    clocks = Clocks(MemoryNetwork((), 1, None))
    ignored = SimpleNamespace(send_nowait=lambda request: None)
    return JudgeTask(watch, [*outputs], queue, auditors or {"chat": ignored}, [], clocks, *more)


async def run_for(seconds: float, task: JudgeTask) -> None:
    with trio.move_on_after(seconds) as running:
        await task.run()
    assert running.cancelled_caught


@pytest.fixture
async def judge():
    """Return a function that lets ten seconds pass and judges facts.

    It returns the reported overloads and the number of lookups.
    """

    async def judged(*facts: Fact, discarded_at: float | None = None) -> tuple[list[Stalled], int]:
        events: list[Event] = []
        queue, (lookups, due) = FactQueue(), trio.open_memory_channel[AuditDue](10)
        await trio.sleep_until(10.0)
        task = judge_task(Watching(), queue, [events.append], {"chat": lookups})
        for fact in facts:
            await queue.put(fact)
        queue.discarded_at = discarded_at
        await run_for(3.0, task)
        stalls = [event for event in events if isinstance(event, Stalled) and event.reason == OVERLOADED]
        return stalls, due.statistics().current_buffer_used

    return judged


async def test_receipts_that_are_judged_too_late_are_reported_once_as_an_overload(judge, autojump_clock):
    attached = Attached(CanaryName("other"), 9.0, "n", "b", "s")
    (stalled,), lookups = await judge(receipt(9.5), attached, receipt(8.5), receipt(8.7))
    assert stalled.lasted_s == pytest.approx(stalled.at - 8.5)
    assert lookups == 1  # none is requested while the agent cannot keep up


async def test_discarded_receipts_are_reported_as_an_overload(judge, autojump_clock):
    (stalled,), _ = await judge(discarded_at=9.75)
    assert stalled.lasted_s == pytest.approx(stalled.at - 9.75)


@pytest.fixture
async def running(nursery, autojump_clock):
    """Return the queue of a judge that runs, and the stalls that it reports."""
    await trio.sleep_until(10.0)
    queue, stalls = FactQueue(), []
    outputs = EventHandlers({Stalled: stalls.append})
    nursery.start_soon(judge_task(Watching(), queue, [outputs]).run)
    return queue, stalls


async def test_facts_that_found_a_full_queue_are_judged_too(running, autojump_clock):
    queue, _ = running
    with trio.fail_after(5):
        for _ in range(FACTS_MAX + 10):
            await queue.put(Alive(CanaryName("c"), trio.current_time()))


class Paced(Watching):
    """A running judge that records when it is advanced and the delays of the agent.

    It raises the `alarms` when it is next advanced.
    """

    def __init__(self, nursery, tolerated_latency_s: float = 0.5) -> None:
        self.queue, self.times, self.delays, self.alarms = FactQueue(), [], [], []
        outputs = EventHandlers({Delayed: self.delays.append})
        task = judge_task(self, self.queue, [outputs], None, None, tolerated_latency_s)
        nursery.start_soon(task.run)

    def advance_all(self, now: float) -> Sequence[Event]:
        self.times.append(now)
        alarms, self.alarms = self.alarms, []
        return alarms

    async def ticks_after(self, seconds: float) -> set[float]:
        """Wait for this time, and return the intervals between the wake-ups of the next second."""
        await trio.sleep(seconds)
        self.times.clear()
        await trio.sleep(1.0)
        return {round(later - earlier, 3) for earlier, later in pairwise(self.times)}


@pytest.mark.parametrize(("tolerated_s", "tick_s"), [(5.0, 0.25), (0.5, 0.25), (0.3, 0.15), (0.05, 0.1)])
async def test_the_judge_wakes_less_often_after_ten_calm_seconds(
    tolerated_s, tick_s, nursery, autojump_clock
):
    judge = Paced(nursery, tolerated_s)
    assert await judge.ticks_after(8.5) == {0.1}
    assert await judge.ticks_after(1.0) == {tick_s}
    assert judge.delays == []


@pytest.mark.parametrize("reason", ["alarm", "delay", "many facts"])
async def test_a_calm_judge_wakes_often_again_for_ten_seconds(reason, nursery, autojump_clock):
    judge = Paced(nursery)
    await trio.sleep(20.0)
    now = trio.current_time()
    if reason == "alarm":
        judge.alarms.append(Alarm("chat", Tier.SUSPECT, Tier.OK, now, 1.0, 0.5, now, ()))
    elif reason == "delay":
        autojump_clock.jump(0.35)
    else:
        for _ in range(judging.CALM_FACTS_MAX + 1):
            await judge.queue.put(Alive(CanaryName("c"), now))
    assert await judge.ticks_after(0.6) == await judge.ticks_after(7.0) == {0.1}
    assert await judge.ticks_after(1.5) == {0.25}
    assert len(judge.delays) == (reason == "delay")


async def test_a_run_does_not_end_before_the_judge_has_its_last_heartbeat(nursery, autojump_clock):
    """The judge is due before that heartbeat, so it is advanced while it has nothing unsettled."""

    class Awaiting(Watching):
        def close_remote(self) -> None: ...

        def next_deadline(self) -> float:
            return 0.0

        def observe_all(self, facts: Sequence[Fact]) -> Sequence[Event]:
            self.unsettled += len(facts)
            return ()

    queue, watch = FactQueue(), Awaiting()
    task = judge_task(watch, queue)
    nursery.start_soon(task.run)
    await trio.sleep(1.05)
    await queue.put(Sent(heartbeat(), trio.current_time()))
    with trio.move_on_after(5.0) as waiting:
        await task.wait_settled()
    assert waiting.cancelled_caught
    watch.unsettled = 0
    with trio.fail_after(1.0):
        await task.wait_settled()


async def test_what_arrived_before_the_agent_stood_still_is_judged_before_that(nursery, autojump_clock):
    observed: list[type[Fact]] = []

    class Recording(Watching):
        def observe_all(self, facts: Sequence[Fact]) -> Sequence[Event]:
            observed.extend(type(fact) for fact in facts if isinstance(fact, Received | Stalled))
            return ()

    queue = FactQueue()
    task = judge_task(Recording(), queue)
    nursery.start_soon(task.run)
    await trio.sleep(1.05)
    queue.put_receipt(receipt(trio.current_time()))
    autojump_clock.jump(5.0)
    queue.put_receipt(receipt(trio.current_time()))
    await trio.sleep(1.0)
    assert observed == [Received, Stalled, Received]


async def test_data_from_a_chat_ends_a_silence_although_it_is_judged_with_other_facts(
    nursery, autojump_clock
):
    queue = FactQueue()
    task = judge_task(Watching(), queue)
    nursery.start_soon(task.run)
    await trio.sleep(2.05)
    received_at = trio.current_time()
    queue.put_receipt(receipt(received_at))
    await queue.put(Sent(heartbeat(), received_at))
    await trio.sleep(0.1)
    assert task.check.heard_at == received_at


async def test_each_overload_has_its_own_beginning(running, autojump_clock):
    queue, stalls = running
    for late_at in (8.5, 10.8):
        queue.put_receipt(receipt(late_at))
        await trio.sleep(2.0)
    assert [stalled.at - stalled.lasted_s for stalled in stalls] == pytest.approx([8.5, 10.8])


@pytest.mark.parametrize("discarded_at", [9.0, 9.4])
async def test_an_overload_begins_with_the_first_receipt_that_was_late_or_discarded(
    running, discarded_at: float, autojump_clock
):
    queue, stalls = running
    queue.put_receipt(receipt(8.5))  # reported at once; the next report follows a second later
    await trio.sleep(0.5)
    for late_at in (9.2, 9.3):
        queue.put_receipt(receipt(late_at))
    queue.discarded_at = discarded_at
    await trio.sleep(2.0)
    assert [stalled.at - stalled.lasted_s for stalled in stalls] == pytest.approx(
        [8.5, min(9.2, discarded_at)]
    )


async def test_sockets_that_are_never_empty_are_reported_every_second(running, monkeypatch, autojump_clock):
    """No receipt is late or discarded, because the heartbeats wait behind other data at the server."""
    _, stalls = running
    monkeypatch.setattr(overload, "unread_since", lambda: 10.05)
    await trio.sleep(3.5)
    monkeypatch.undo()
    await trio.sleep(5.0)
    assert {stalled.reason for stalled in stalls} == {OVERLOADED}
    assert [stalled.at for stalled in stalls] == pytest.approx([11.1, 12.1, 13.1, 14.1], abs=0.31)
    assert sum(stalled.lasted_s for stalled in stalls) == pytest.approx(stalls[-1].at - 10.05)


async def test_receipts_that_waited_while_the_agent_stood_still_show_no_overload(running, autojump_clock):
    queue, stalls = running
    await trio.sleep(1.0)
    autojump_clock.jump(5.0)
    queue.put_receipt(receipt(trio.current_time() - 3.0))
    await trio.sleep(2.0)
    assert [stalled.reason == OVERLOADED for stalled in stalls] == [False]


async def test_receipts_that_waited_for_their_session_show_no_overload(judge, autojump_clock):
    attached = Attached(CanaryName("c"), 9.0, "n", "b", "s")
    assert await judge(attached, receipt(8.5)) == ([], 1)
    without_kernel_time = Received(HeartbeatId("e.c.1"), CanaryName("c"), 8.5, Stamp.USER, True)
    assert await judge(without_kernel_time) == ([], 1)


async def test_the_store_of_the_right_shard_is_searched(autojump_clock):
    class Searching(Watching):
        def advance_all(self, now: float) -> Sequence[Event]:
            return [SearchDue("chat", 1.0, now)]

    here, due = trio.open_memory_channel[AuditDue | SearchDue](1)
    elsewhere, others = trio.open_memory_channel[AuditDue | SearchDue](1)
    await run_for(1.0, judge_task(Searching(), FactQueue(), [], {"other": elsewhere, "chat": here}))
    assert isinstance(due.receive_nowait(), SearchDue)
    assert others.statistics().current_buffer_used == 0


async def test_the_clock_of_the_machine_is_compared_with_other_agents_and_its_reports_are_passed_on(
    autojump_clock,
):
    events: list[Event] = []
    compared: list[Discovered] = []
    wrong = ClockWrong(1.0, 0.0, "it is 7 s ahead", over=False)
    clock = SimpleNamespace(check=lambda: [wrong], observe=compared.append)
    queue = FactQueue()
    found = Discovered(HeartbeatId("e.c.1"), "chat", 1, 0.0, 0.0, 0.0, 1.0, None)
    for fact in (receipt(0.0), found):
        await queue.put(fact)
    await run_for(0.25, judge_task(Watching(), queue, [events.append], None, clock))
    assert wrong in events
    assert compared == [found]


async def test_garbage_collection_is_timed_while_facts_are_judged(nursery, autojump_clock):
    clocks = Clocks(MemoryNetwork((), 1, nursery))
    nursery.start_soon(JudgeTask(Watching(), [], FactQueue(), {}, [], clocks).run)
    await trio.sleep(0.1)
    gc.collect()
    assert clocks.read().gc_s > 0


async def test_lookups_wait_until_few_facts_are_left(autojump_clock):
    """The judge requests them again."""
    queue, (lookups, due) = FactQueue(), trio.open_memory_channel[AuditDue | SearchDue](2 * LOOKUPS_MAX)
    await trio.sleep_until(10.0)
    for _ in range(LOOKUPS_MAX + 2 * JUDGED_TOGETHER + 50):
        queue.put_receipt(receipt(10.0))
    await run_for(1.0, judge_task(Watching(), queue, [], {"chat": lookups}))
    assert due.statistics().current_buffer_used == LOOKUPS_MAX + 50


async def test_what_was_due_before_a_fact_is_judged_without_that_fact(nursery, autojump_clock):
    calls, queue = [], FactQueue()

    class Due(Watching):
        """Has something to do at 10.13 s."""

        def next_deadline(self) -> float:
            return 10.13

        def observe_all(self, facts: Sequence[Fact]) -> Sequence[Event]:
            calls.append(("observe", facts[0].at))
            return ()

        def advance_all(self, now: float) -> Sequence[Event]:
            calls.append(("advance", round(now, 2)))
            return ()

    await trio.sleep_until(10.0)
    nursery.start_soon(judge_task(Due(), queue).run)
    await trio.sleep_until(10.15)
    assert calls == [("advance", 10.1)]
    for at in (10.12, 10.14):
        await queue.put(Alive(CanaryName("c"), at))
    await trio.sleep_until(10.25)
    assert calls[1:] == [("observe", 10.12), ("advance", 10.14), ("observe", 10.14), ("advance", 10.2)]


async def test_outputs_get_a_fact_before_what_follows_from_it(autojump_clock):
    """`canary run --json` prints them in this order."""
    events, queue = [], FactQueue()
    queue.put_receipt(receipt(trio.current_time()))
    await run_for(1.0, judge_task(Watching(), queue, [events.append]))
    assert [type(event) for event in events] == [Received, AuditDue]


async def test_an_event_that_no_output_needs_does_not_keep_the_next_from_them(autojump_clock):
    alive, queue, seen = Alive(CanaryName("c"), trio.current_time()), FactQueue(), []
    queue.put_receipt(receipt(alive.at))
    await queue.put(alive)
    outputs = [EventHandlers({Alive: seen.append})]
    await run_for(1.0, judge_task(Watching(), queue, outputs))
    assert seen == [alive]


async def test_each_output_gets_the_deliveries_of_a_heartbeat_in_the_form_that_it_knows(autojump_clock):
    """Outputs that know no batches get the separate events."""
    batch = deliveries(heartbeat(), settled(heartbeat()), settled(heartbeat(), FAR))

    class Delivering(Watching):
        found: Sequence[Deliveries] = (batch,)

        def advance_all(self, now: float) -> Sequence[Deliveries]:
            found, self.found = self.found, ()
            return found

    every, outcomes, verdicts, whole, viewed, times = [], [], [], [], [], []
    outputs = [
        every.append,
        EventHandlers({Outcome: outcomes.append}),
        EventHandlers({Settled: verdicts.append}),
        EventHandlers({Deliveries: whole.append, Outcome: pytest.fail}),
        EventHandlers({Stalled: pytest.fail}),
        EventHandlers(
            {Outcome: FailureHandler(pytest.fail, times.append), Settled: FailureHandler(pytest.fail)}
        ),
        SelectiveView(print, {Settled: lambda _: True}).output(viewed.append),
        SelectiveView(print, {Settled: pytest.fail}, skips_successes=True).output(pytest.fail),
    ]
    await run_for(1.0, judge_task(Delivering(), FactQueue(), outputs))
    assert (every, outcomes) == ([*batch.events()], [*batch.outcomes()])
    assert (verdicts, whole) == ([batch.arrivals.verdict(place) for place in (0, 1)], [batch])
    assert (viewed, times) == (verdicts, [batch.at])


async def test_an_expected_heartbeat_is_no_success(autojump_clock):
    class Expecting(Watching):
        def advance_all(self, now: float) -> Sequence[Expected]:
            return [Expected(heartbeat(), now, (), ())]

    outputs = [EventHandlers({Outcome: FailureHandler(pytest.fail, pytest.fail)})]
    await run_for(1.0, judge_task(Expecting(), FactQueue(), outputs))

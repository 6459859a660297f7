"""Agents name failed heartbeats in their own heartbeats, so that each agent exports its part of the
traces.
"""

from itertools import count

import pytest

from canary import wire
from canary.config import Traces
from canary.drivers import Receipt
from canary.events import (
    Acked,
    CanaryName,
    FailedElsewhere,
    Heartbeat,
    HeartbeatId,
    Refused,
    Route,
    SlowArrival,
    Stamp,
    Verdict,
    is_sampled,
    sender_of,
)
from canary.fleet.clocks import MachineClock
from canary.fleet.notices import FailureNotices
from canary.fleet.remote import RemoteReader, SendHistory
from canary.plan import Plan
from tests.fleet.world import OFFSET_S, World
from tests.outputs import records
from tests.support.plan_configs import TWO, config, plan, shard

NAMED_MAX, KNOWN_MAX, REPEATS = 500, 8192, 3
"""The limits are written as numbers here, so that a changed one fails a test."""

THREE = config(
    shard("east"),
    shard("west"),
    shard("north"),
    east=("east", "west"),
    west=("west", "east"),
    north=("north", "east"),
)
"""The agent in `north` receives the heartbeats of `east` and not those of `west`."""


class AgentStub:
    """The parts of one agent that exchange failed heartbeats, without a chat."""

    def __init__(self, of: Plan, failed: tuple[HeartbeatId, ...] = ()) -> None:
        self.failed = set(failed)
        self.told: list[HeartbeatId] = []
        """The reported heartbeats, without the reports about the root of one that failed at this agent."""
        self.with_root: list[HeartbeatId] = []
        """The heartbeats of which this agent has learned that their root shows a failure."""
        self.notices = FailureNotices(of, self._hear, failed)
        clock = MachineClock(World(), OFFSET_S)
        self.senders = [canary for canary in of.canaries if canary.sends]
        self.histories = {canary.name: SendHistory(clock, self.notices) for canary in self.senders}
        self.hears = {canary.name for canary in of.remote_senders}
        self.reader = RemoteReader("any", clock)
        self.seq = 0

    def _hear(self, event: FailedElsewhere) -> None:
        assert event.at % 1.0 == 0.25, "the time of arrival, and not that of sending"
        if event.reported_wall is not None:
            assert event.reported_wall == pytest.approx(OFFSET_S + event.at - 0.25, abs=1e-3)
            self.with_root.append(event.heartbeat)
            if event.heartbeat in self.failed and sender_of(event.heartbeat) in self.hears:
                return
        self.told.append(event.heartbeat)

    def fail(self, heartbeat: Heartbeat) -> None:
        self.failed.add(heartbeat.id)
        self.notices.handlers(records.failed(heartbeat))

    def beat(self, *others: AgentStub, is_accepted: bool = True) -> int:
        """Let each sender send a heartbeat, which the canaries of the others receive.

        Return the number of names in them.
        """
        self.seq, named = self.seq + 1, 0
        for sender in self.senders:
            history, at = self.histories[sender.name], float(self.seq)
            name = wire.heartbeat_id("e1", sender.name, self.seq)
            heartbeat = Heartbeat(name, sender.name, sender.shard, self.seq, at, OFFSET_S + at)
            message = history.add_report(heartbeat, at)
            named += len(message.report.failed)
            answer = Acked(name, at, "n", "b") if is_accepted else Refused(name, at, "HTTP 429")
            history.answer(self.seq, answer)
            seen = wire.recognise(wire.encode(message, "demo", 1.0), "demo")
            assert seen is not None
            receipt = Receipt(seen.id, at + 0.25, Stamp.KERNEL, seen.intact, "", seen.body)
            for other in others if is_accepted else ():
                if sender.name in other.hears:
                    found = other.reader.read_receipt(receipt)
                    assert found is not None
                    other.notices.handlers(found)
        return named


def heartbeat(sender: str, seq: int = 7) -> Heartbeat:
    name = CanaryName(sender)
    return Heartbeat(wire.heartbeat_id("e1", name, seq), name, "east", seq, 5.0, OFFSET_S + 5.0)


async def test_the_sender_of_a_heartbeat_that_failed_at_another_agent_learns_it_once():
    east, west = AgentStub(plan(TWO, "east")), AgentStub(plan(TWO, "west"))
    missed = heartbeat("east-at-east-1")
    west.fail(missed)
    for _ in range(5):
        west.beat(east)
        east.beat(west)
    assert east.told == [missed.id]
    assert west.told == []


async def test_the_sender_tells_agents_that_do_not_receive_the_one_that_saw_the_failure():
    east, west, north = (AgentStub(plan(THREE, region)) for region in ("east", "west", "north"))
    missed = heartbeat("east-at-east-1")
    west.fail(missed)
    west.beat(east, north)
    assert (east.told, north.told) == ([missed.id], [])
    east.beat(west, north)
    assert north.told == [missed.id]
    assert west.told == []
    assert north.beat() == 0, "only the sender repeats what another agent names"


async def test_a_failure_at_the_senders_own_canaries_is_named_too():
    east, west = AgentStub(plan(TWO, "east")), AgentStub(plan(TWO, "west"))
    missed = heartbeat("east-at-east-1")
    east.fail(missed)
    east.beat(west)
    assert west.told == [missed.id]


async def test_a_success_is_not_named():
    west = AgentStub(plan(TWO, "west"))
    west.notices.handlers(records.closed(heartbeat("east-at-east-1")))
    assert west.beat() == 0
    west.fail(heartbeat("east-at-east-1"))  # a second result, such as for a copy that came later
    assert west.beat() == 3


async def test_a_failure_is_named_until_enough_heartbeats_with_it_were_accepted():
    west = AgentStub(plan(TWO, "west"))
    west.fail(heartbeat("east-at-east-1"))
    assert [west.beat(is_accepted=False) for _ in range(10)] == [3] * 10
    assert [west.beat() for _ in range(REPEATS + 1)] == [3] * REPEATS + [0]


async def test_in_a_flood_of_failures_each_is_named_once_before_any_is_named_again():
    east, west = AgentStub(plan(TWO, "east")), AgentStub(plan(TWO, "west"))
    missed = [heartbeat("east-at-east-1", seq) for seq in range(NAMED_MAX)]
    for one in missed:
        west.fail(one)
    rounds = 0
    while len(east.told) < NAMED_MAX:
        west.beat(east)
        rounds += 1
    assert rounds <= NAMED_MAX / 100
    assert sorted(east.told) == sorted(one.id for one in missed)


async def test_more_failures_than_can_be_named_are_left_out():
    west = AgentStub(plan(TWO, "west"))
    for seq in range(3 * NAMED_MAX):
        west.fail(heartbeat("east-at-east-1", seq))
    assert len(west.notices._times_named) == NAMED_MAX


async def test_a_new_failure_takes_the_place_of_one_that_was_named_already():
    *missed, newest = (heartbeat("east-at-east-1", seq) for seq in range(NAMED_MAX + 1))
    west = AgentStub(plan(TWO, "west"), tuple(one.id for one in missed))
    west.notices.count(one.id for one in missed)
    west.fail(newest)
    assert west.notices.next_names()[:2] == (newest.id, missed[1].id)
    assert len(west.notices._times_named) == NAMED_MAX


async def test_a_restarted_agent_names_what_failed_shortly_before():
    missed = tuple(heartbeat("east-at-east-1", seq).id for seq in (7, 8))
    east, west = AgentStub(plan(TWO, "east")), AgentStub(plan(TWO, "west"), missed)
    west.beat(east)
    assert east.told == [*missed]
    east.beat(west)
    assert west.told == []


async def test_if_too_many_failures_are_known_the_oldest_are_forgotten():
    missed = tuple(wire.heartbeat_id("e1", CanaryName("east-at-east-1"), seq) for seq in range(KNOWN_MAX + 1))
    east, west = AgentStub(plan(TWO, "east"), missed), AgentStub(plan(TWO, "west"), missed)
    west.notices.count(missed[-NAMED_MAX:] * REPEATS * len(west.senders))
    for seq in (KNOWN_MAX, 1, 0):
        west.fail(heartbeat("east-at-east-1", seq))
    assert west.notices.next_names() == (missed[0],)
    west.beat(east)
    assert east.told == [missed[0]]


async def test_names_of_unknown_senders_are_ignored():
    east, west = AgentStub(plan(TWO, "east")), AgentStub(plan(TWO, "west"))
    west.fail(heartbeat("mars-at-mars-1"))
    west.beat(east)
    assert east.told == []


def of_east(sampled: bool) -> Heartbeat:
    beats = (heartbeat("east-at-east-1", seq) for seq in count())
    return next(one for one in beats if is_sampled(one.trace_id, Traces().successes) == sampled)


def observe(agent: AgentStub, beat: Heartbeat, result: str) -> None:
    if result == "slow":
        route = Route(beat.sender, records.FAR)
        agent.notices.handlers(SlowArrival(beat.id, route, 6.5, 1.5, records.labels("east-1")))
    verdict = Verdict.DELIVERED if result == "slow" else Verdict(result)
    agent.notices.handlers(records.closed(beat, records.settled(beat, records.FAR, verdict)))


@pytest.mark.parametrize(
    ("at_sender", "at_other", "sampled", "root_fails"),
    [
        ("delivered", "undelivered", False, True),
        ("delivered", "slow", False, True),
        ("undelivered", "undelivered", True, True),
        ("slow", "slow", True, True),
        ("delivered", "undelivered", True, False),
        ("detached", "undelivered", False, False),
        ("delivered", "detached", False, False),
    ],
)
async def test_an_agent_learns_once_whether_the_senders_root_shows_a_failure(
    at_sender, at_other, sampled, root_fails
):
    east, west, beat = AgentStub(plan(TWO, "east")), AgentStub(plan(TWO, "west")), of_east(sampled)
    observe(east, beat, at_sender)
    observe(west, beat, at_other)
    for _ in range(5):
        west.beat(east)
        east.beat(west)
    assert west.with_root == west.told == [beat.id] * root_fails
    assert east.told == [beat.id] * (at_sender == "delivered")
    assert east.with_root == [beat.id] * (root_fails and at_sender == "delivered")


async def test_the_report_of_a_third_agent_says_nothing_about_the_root():
    regions = {name: (name, *({"east", "west", "north"} - {name})) for name in ("east", "west", "north")}
    everywhere = config(*map(shard, regions), **regions)
    west, north = AgentStub(plan(everywhere, "west")), AgentStub(plan(everywhere, "north"))
    west.fail(beat := of_east(sampled=False))
    west.beat(north)
    assert (north.told, north.with_root) == ([beat.id], [])

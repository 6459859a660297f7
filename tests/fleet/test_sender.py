"""The schedule of the heartbeats, and what is sent on it. In virtual time."""

import itertools
from contextlib import aclosing
from dataclasses import replace

import pytest
import trio
from trio.testing import memory_stream_pair

from canary.drivers import Accepted, OwnFault, Part, SenderRefused, SendUnanswered
from canary.drivers.calls import Calls
from canary.drivers.network import Sockets
from canary.events import (
    Acked,
    Alarm,
    Canary,
    CanaryName,
    HeartbeatId,
    Received,
    Refused,
    Sent,
    Shape,
    Skipped,
    Tier,
    Unanswered,
    Verdict,
)
from canary.fleet.bugs import BugReporter
from canary.fleet.in_flight import InFlight, RemoteInFlight
from canary.fleet.schedule import Timetable
from canary.fleet.sender import Sender
from canary.testing.memory import GOOD, Build
from tests.support.simulated import Simulation, demo_config, one_shard, simulate, two_nodes

CANARY = Canary(CanaryName("one"), "r", "s", "http://n1", sends=True)
HOLD_MAX_S = 60.0
"""The limits are written as numbers here, so that a changed one fails a test."""


def test_a_shard_that_does_not_answer_does_not_delay_the_next_heartbeat():
    async def timeline(simulation: Simulation) -> None:
        await trio.sleep(2)
        simulation.network.nodes["us-east-1"].build = Build("mute", unanswered=1.0)
        await trio.sleep(6)

    simulation = simulate(timeline, config=two_nodes())
    from_it = [event for event in simulation.of(Sent) if event.heartbeat.sender == "us-east-at-us-east-1"]
    gaps = [after.at - before.at for before, after in itertools.pairwise(from_it)]
    assert all(gap == pytest.approx(1.0, abs=0.001) for gap in gaps)
    assert [event.heartbeat.seq for event in from_it] == list(range(len(from_it)))


def test_a_sender_without_a_session_skips_heartbeats_and_reports_the_reason():
    async def timeline(simulation: Simulation) -> None:
        await trio.sleep(2)
        await simulation.network.restart("us-east-1", down_s=3)
        await trio.sleep(3)

    simulation = simulate(timeline, config=two_nodes())
    skipped = simulation.of(Skipped)
    assert {event.sender for event in skipped} == {"us-east-at-us-east-1"}
    assert {event.reason for event in skipped} == {"no session"}
    assert 2 <= len(skipped) <= 5  # the node is down for 3 s, and the canary may wait for 2 s more
    sent = [
        event.heartbeat.seq for event in simulation.of(Sent) if event.heartbeat.sender == skipped[0].sender
    ]
    assert sorted(sent + [event.seq for event in skipped]) == list(range(len(sent) + len(skipped)))
    assert all(event.at == pytest.approx(event.due_at, abs=0.001) for event in skipped)


async def test_a_sender_ends_although_it_is_late(autojump_clock):
    """A busy machine may keep an agent behind its schedule for as long as it runs."""
    told, stop = [], trio.Event()
    sender = sender_on(None, told, has_session=lambda: False)
    timetable = timetable_from(trio.current_time() - 100.0, 1.0, beats=50)
    stop.set()
    await sender.keep_sending(timetable, 0.0, stop)
    assert told == []


def test_heartbeats_that_were_due_while_the_agent_was_stopped_are_skipped_and_not_sent_together():
    async def timeline(simulation: Simulation) -> None:
        await trio.sleep(3)
        simulation.jump(4.0)
        await trio.sleep(4)

    simulation = simulate(timeline, config=two_nodes())
    assert {event.reason for event in simulation.of(Skipped)} == {"the agent was late"}
    assert all(event.at - event.heartbeat.due_at <= 0.5 for event in simulation.of(Sent))
    for sender in simulation.plan.phase_s:
        skipped = [event for event in simulation.of(Skipped) if event.sender == sender]
        assert 3 <= len(skipped) <= 5


def test_heartbeats_of_every_shape_are_sent_on_both_channels_and_delivered():
    async def timeline(simulation: Simulation) -> None:
        await trio.sleep(61)

    simulation = simulate(timeline, config=one_shard(1000.0))
    channels = simulation.plan.config.shards[0].channels
    shapes = {Shape(*one) for one in itertools.product(channels, ("small", "large"), ("ascii", "unicode"))}
    for sender in simulation.plan.phase_s:
        sent = [event.heartbeat for event in simulation.of(Sent) if event.heartbeat.sender == sender]
        assert {heartbeat.shape for heartbeat in sent} == shapes
    assert all(event.intact for event in simulation.of(Received))
    assert set(simulation.verdicts()) == {Verdict.DELIVERED}


@pytest.mark.slow
def test_extra_heartbeats_are_sent_only_on_a_suspected_shard():
    config = demo_config()
    slow = replace(config, heartbeat=replace(config.heartbeat, period_s=5.0, renew_s=1000.0))

    async def timeline(simulation: Simulation) -> None:
        await trio.sleep(21)
        simulation.network.nodes["us-east-1"].build = Build("lossy", dropped=1.0)
        await trio.sleep(12)
        simulation.network.nodes["us-east-1"].build = GOOD
        await trio.sleep(60)

    simulation = simulate(timeline, config=slow)
    assert simulation.plan.speedups == {"us-east": 5, "singapore": 5}
    tiers = [(alarm.at, alarm.tier) for alarm in simulation.of(Alarm) if alarm.shard == "us-east"]
    raised, calmed = tiers[0][0], tiers[-1][0]
    assert [tiers[0][1], tiers[-1][1]] == [Tier.SUSPECT, Tier.OK]
    for sender in simulation.plan.phase_s:
        sent = [event.heartbeat for event in simulation.of(Sent) if event.heartbeat.sender == sender]
        assert [heartbeat.seq for heartbeat in sent] == list(range(len(sent)))
        due = [heartbeat.due_at for heartbeat in sent]
        regular = [due[0] + 5.0 * number for number in range(1 + round((due[-1] - due[0]) / 5.0))]
        assert all(min(abs(at - due_at) for due_at in due) < 1e-6 for at in regular)
        between = [at for at in due if min(abs(at - due_at) for due_at in regular) > 1e-6]
        if sender.startswith("us-east"):
            assert 1 <= len(between) <= 8
            assert all(raised <= at <= calmed for at in between)
        else:
            assert between == []


async def test_heartbeats_are_due_on_the_schedule_of_the_timetable_until_the_sender_is_stopped(
    autojump_clock,
):
    facts, stop, began_at = [], trio.Event(), trio.current_time()

    class Chat:
        async def send(self, canary, heartbeat) -> Accepted:
            await trio.sleep(1.0)
            return Accepted(trio.current_time(), "n1", "b1", "nearly too often")

    async def tell(fact) -> None:
        facts.append(fact)
        if len(facts) == 4:
            stop.set()

    canary = Canary(CanaryName("one"), "r", "s", "http://n1", sends=True)
    sender = Sender(canary, Chat(), tell, None, InFlight(5.0, 3.0), lambda: True, BugReporter())
    timetable = Timetable("e1", began_at, 1000.0, 2.0, ("canary:a", "canary:b"))
    await sender.keep_sending(timetable, 0.5, stop)
    sent, acked = [fact.heartbeat for fact in facts[::2]], facts[1::2]
    assert [(one.seq, one.due_at - began_at, one.due_wall - one.due_at) for one in sent] == [
        (0, 0.5, 1000.0),
        (1, 2.5, 1000.0),
    ]
    assert acked == [Acked(one.id, one.due_at + 1.0, "n1", "b1", "nearly too often") for one in sent]


@pytest.mark.parametrize(("is_suspect", "skipped"), [(False, []), (True, [5.0])])
async def test_a_heartbeat_is_skipped_if_it_is_late_by_half_of_the_time_until_the_next(
    is_suspect: bool, skipped: list[float], autojump_clock
):
    """Extra heartbeats follow each other sooner."""
    facts, began_at = [], trio.current_time()
    sender = sender_on(Limited(0.0), facts)
    sender.is_suspect = is_suspect
    timetable = timetable_from(began_at, 5.0, beats=2, speedup=5)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(sender.keep_sending, timetable, 0.0, trio.Event())
        await trio.sleep(4.5)
        autojump_clock.jump(1.2)
    assert [fact.due_at - began_at for fact in facts if isinstance(fact, Skipped)] == skipped


@pytest.mark.parametrize("is_own", [True, False])
async def test_a_connection_that_fails_is_a_refusal_unless_this_machine_caused_it(is_own, autojump_clock):
    facts = []

    class Chat:
        async def send(self, canary, heartbeat) -> Accepted:
            raise OwnFault("no route to the host", Part.HOST)

    async def admit(fault: OwnFault) -> bool:
        await trio.sleep(0.5)  # until a control target has answered, or none
        return is_own

    timetable = timetable_from(began_at := trio.current_time(), 1.0, beats=1)
    await sender_on(Chat(), facts, admit).keep_sending(timetable, 0.0, trio.Event())
    assert [(type(fact), fact.at - began_at) for fact in facts] == [(Sent, 0.0), (Refused, 0.5)][: 2 - is_own]


async def test_receivers_in_other_agents_learn_what_became_of_each_heartbeat(autojump_clock):
    noted, began_at = [], trio.current_time()

    class History:
        def skip(self, seq, due_at) -> None:
            noted.append((seq, Skipped, due_at - began_at))

        def add_report(self, heartbeat, sent_at):
            return heartbeat

        def answer(self, seq, fact) -> None:
            noted.append((seq, type(fact), fact.at - began_at))

    class Chat:
        async def send(self, canary, heartbeat) -> Accepted:
            if heartbeat.seq == 1:
                raise OwnFault("no file descriptor", Part.MACHINE)
            return Accepted(trio.current_time() - 0.25, "n1", "b1")  # the answer waited for this program

    async def admit(fault: OwnFault) -> bool:
        return True

    sender = sender_on(Chat(), [], admit, lambda: trio.current_time() > began_at, History())
    timetable = timetable_from(began_at - 0.25, 1.0, beats=3)
    await sender.keep_sending(timetable, 0.0, trio.Event())
    assert noted == [(0, Skipped, -0.25), (1, Refused, 0.75), (2, Acked, 1.5)]


def sender_on(
    chat, facts: list, admit=None, has_session=lambda: True, history=None, in_flight=None
) -> Sender:
    async def tell(fact) -> None:
        facts.append(fact)

    in_flight = in_flight or InFlight(5.0, 3.0)
    return Sender(CANARY, chat, tell, admit, in_flight, has_session, BugReporter(pytest.fail), history)


async def test_a_sender_awaits_an_answer_from_the_moment_of_sending_on(autojump_clock):
    """The heartbeat is sent a quarter of a second late."""
    awaits, began_at = [], trio.current_time()

    class Chat:
        async def send(self, canary, heartbeat) -> Accepted:
            awaits.extend(sender.awaits_answer(began_at + after_s) for after_s in (-0.1, 0.0))
            return Accepted(trio.current_time(), "n1", "b1")

    sender = sender_on(Chat(), [])
    timetable = Timetable("e1", began_at - 0.25, 0.0, 1.0, ("canary:a", "canary:b"), beats=1)
    await sender.keep_sending(timetable, 0.0, trio.Event())
    assert (awaits, sender.awaits_answer(began_at)) == ([False, True], False)


async def test_a_message_is_under_way_until_its_deadline(autojump_clock):
    began_at, in_flight = trio.current_time(), InFlight(5.0, 3.0)
    for seq in range(3):
        in_flight.add(HeartbeatId(f"h{seq}"), began_at + seq)
    assert in_flight.sent_before(began_at + 1.0) == {"h0": began_at}
    await trio.sleep_until(began_at + 5.0)
    assert in_flight.sent_before(began_at + 9.0) == {"h1": began_at + 1.0, "h2": began_at + 2.0}
    remote = RemoteInFlight(5.0, 3.0)
    assert list(remote.sent_before(began_at + 0.1).values()) == [began_at + 0.1]
    assert remote.sent_before(began_at) == {}
    in_flight.add(HeartbeatId("h3"), began_at + 100.0)
    assert list(in_flight._sent_at) == ["h3"], "the others take no memory"


def timetable_from(at: float, period_s: float = 1.0, **options) -> Timetable:
    return Timetable("e1", at, 0.0, period_s, ("canary:a", "canary:b"), **options)


def test_a_timetable_with_an_end_ends_with_a_regular_heartbeat():
    timetable = Timetable("e1", 0.0, 0.0, 5.0, ("canary:c",), beats=3, speedup=5)
    assert [slot for slot in timetable.slots() if slot % 5 == 0] == [0, 5, 10]
    assert max(timetable.slots()) == 10


def test_no_extra_heartbeats_are_sent_on_a_shard_at_its_rate_limit():
    async def timeline(simulation: Simulation) -> None:
        await trio.sleep(3)
        simulation.network.nodes["us-east-1"].build = Build("lossy", dropped=1.0)
        await trio.sleep(8)

    simulation = simulate(timeline)
    assert simulation.of(Alarm)
    for sender in simulation.plan.phase_s:
        due = [event.heartbeat.due_at for event in simulation.of(Sent) if event.heartbeat.sender == sender]
        assert all(after - before > 0.99 for before, after in itertools.pairwise(due))


# --- a chat that refuses the sender -------------------------------------------------------------------------


class Limited:
    """A chat that lets a user send one message in `every_s` seconds, or none at all."""

    def __init__(self, every_s: float, asks_s: float | None = None) -> None:
        self.every_s, self.asks_s = every_s, asks_s
        self.open_at = 0.0

    async def send(self, canary, heartbeat) -> Accepted:
        now = trio.current_time()
        if now < self.open_at or self.asks_s is not None:
            raise SenderRefused("too often", self.open_at - now if self.asks_s is None else self.asks_s)
        self.open_at = now + self.every_s
        return Accepted(now, "n1", "b1")


async def facts_of(chat: Limited, lasts_s: int, in_flight: InFlight | None = None) -> list:
    facts = []
    sender = sender_on(chat, facts, in_flight=in_flight)
    timetable = timetable_from(trio.current_time(), 1.0, beats=lasts_s)
    await sender.keep_sending(timetable, 0.0, trio.Event())
    return facts


async def test_a_sender_over_its_rate_limit_skips_heartbeats_and_every_refusal_is_excused(autojump_clock):
    facts = await facts_of(Limited(4.5), 50)
    refused = [fact for fact in facts if isinstance(fact, Refused)]
    skipped = [fact for fact in facts if isinstance(fact, Skipped)]
    assert (sum(isinstance(fact, Acked) for fact in facts), len(refused), len(skipped)) == (10, 10, 30)
    assert all(fact.excused for fact in refused)
    assert {fact.reason for fact in skipped} == {"the chat limits how often a user may send"}


async def test_a_refused_heartbeat_is_not_awaited_and_one_without_an_answer_is(autojump_clock):
    class Unsure(Limited):
        async def send(self, canary, heartbeat) -> Accepted:
            accepted = await super().send(canary, heartbeat)
            if heartbeat.seq % 2:
                raise SendUnanswered("no answer within 3 s")
            return accepted

    in_flight = InFlight(1000.0, 3.0)
    facts = await facts_of(Unsure(4.5), 50, in_flight)
    answers = {
        kind: {fact.heartbeat for fact in facts if isinstance(fact, kind)} for kind in (Acked, Unanswered)
    }
    assert all(answers.values())
    assert in_flight.sent_before(1e9).keys() == answers[Acked] | answers[Unanswered]


@pytest.mark.parametrize("asks_s", [0.0, 10.0, 1e9])
async def test_a_refusal_counts_if_the_sender_has_waited_as_the_chat_asked(asks_s, autojump_clock):
    facts = await facts_of(Limited(0.0, asks_s), 100)
    refused = [fact for fact in facts if isinstance(fact, Refused)]
    assert [fact.excused for fact in refused] == [True] + [False] * (len(refused) - 1)
    assert len(refused) == 100 - sum(isinstance(fact, Skipped) for fact in facts) >= 100 - HOLD_MAX_S


async def test_a_sender_over_its_rate_limit_sends_no_extra_heartbeats(autojump_clock):
    sent = []

    class Chat(Limited):
        async def send(self, canary, heartbeat) -> Accepted:
            sent.append(heartbeat.due_at)
            if heartbeat.due_at == began_at + 10.0:
                raise SenderRefused("the access token was no longer valid")
            return await super().send(canary, heartbeat)

    sender = sender_on(Chat(5.0), [])
    sender.is_suspect = True
    timetable = timetable_from(began_at := trio.current_time(), 5.0, beats=5, speedup=5)
    await sender.keep_sending(timetable, 0.0, trio.Event())
    assert [at - began_at for at in sent] == [0.0, 1.0, 5.0, 10.0, 15.0, 20.0]


async def test_extra_heartbeats_begin_and_end_between_two_regular_ones(autojump_clock):
    sent, stop = [], trio.Event()

    class Chat:
        async def send(self, canary, heartbeat) -> Accepted:
            sent.append((heartbeat.seq, heartbeat.due_at - began_at))
            return Accepted(trio.current_time(), "n1", "b1")

    sender = sender_on(Chat(), [])
    timetable = timetable_from(began_at := trio.current_time(), 5.0, speedup=5)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(sender.keep_sending, timetable, 0.5, stop)
        for at in (0.2, 0.3, 7.7, 9.6, 9.7, 11.0):  # a suspicion begins and ends three times
            await trio.sleep_until(began_at + at)
            sender.is_suspect = not sender.is_suspect
        await trio.sleep_until(began_at + 16.0)
        stop.set()
    assert sent == list(enumerate([0.5, 5.5, 8.5, 9.5, 10.5, 15.5]))


async def test_a_refusal_is_excused_while_the_chat_may_have_accepted_another_heartbeat(autojump_clock):
    """The chat accepts one message in 5 s.

    It is so slow that its acceptances arrive after the refusals, or never.
    """

    class Slow(Limited):
        async def send(self, canary, heartbeat) -> Accepted:
            accepted = await super().send(canary, heartbeat)
            await trio.sleep(3.0)
            if heartbeat.seq % 2:
                raise SendUnanswered("no answer within 3 s")
            return accepted

    facts = await facts_of(Slow(5.0), 100)
    refused = [fact for fact in facts if isinstance(fact, Refused)]
    assert len(refused) > 10
    assert all(fact.excused for fact in refused)


@pytest.mark.parametrize("answer", [Accepted(0.0, "n1", "b1"), SendUnanswered("no answer within 3 s")])
async def test_the_next_refusal_is_excused_after_the_chat_may_have_accepted_a_heartbeat(
    answer, autojump_clock
):
    refusal = SenderRefused("too often", 0.5)
    answers = [refusal, answer, refusal, refusal]

    class Chat(Limited):
        async def send(self, canary, heartbeat) -> Accepted:
            if isinstance(found := answers[heartbeat.seq], Exception):
                raise found
            return found

    facts = await facts_of(Chat(0.0), 4)
    assert [fact.excused for fact in facts if isinstance(fact, Refused)] == [True, True, False]


async def test_a_shard_that_is_suspect_before_the_first_heartbeat_gets_all_of_them(autojump_clock):
    facts = []
    sender = sender_on(Limited(0.0), facts)
    timetable = Timetable("e1", trio.current_time(), 0.0, 5.0, ("canary:a", "canary:b"), beats=2, speedup=5)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(sender.keep_sending, timetable, 4.0, trio.Event())
        await trio.sleep(0.5)
        sender.is_suspect = True
    assert [fact.at for fact in facts if isinstance(fact, Sent)] == [4.0, 5.0, 6.0, 7.0, 8.0, 9.0]


async def test_a_lasting_rate_limit_counts_if_the_chat_has_accepted_this_rate_before(autojump_clock):
    """The sender still waits as the chat asks."""
    chat = Limited(0.0)
    async with trio.open_nursery() as nursery:

        async def limit() -> None:
            await trio.sleep(69.5)
            chat.every_s = 9.5

        nursery.start_soon(limit)
        facts = await facts_of(chat, 120)
    assert [fact.excused for fact in facts if isinstance(fact, Refused)] == [True] + [False] * 4
    assert sum(isinstance(fact, Sent) for fact in facts) == 70 + 10


@pytest.mark.parametrize("asks_s", [0.0, 0.5])
async def test_a_limit_on_every_other_heartbeat_counts_despite_a_short_one_at_the_start(
    asks_s, autojump_clock
):
    class Chat(Limited):
        async def send(self, canary, heartbeat) -> Accepted:
            if heartbeat.seq in (5, 70, 72, 74):
                raise SenderRefused("HTTP 429", asks_s)
            return await super().send(canary, heartbeat)

    facts = await facts_of(Chat(0.0), 80)
    assert [fact.excused for fact in facts if isinstance(fact, Refused)] == [True, False, False, False]


# --- connections --------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("period_s", "connections"), [(1.0, 1), (1.6, 1), (2.0, 1), (2.4, 20), (5.0, 20), (30.0, 20)]
)
async def test_no_heartbeat_waits_for_a_handshake(period_s, connections, nursery, autojump_clock):
    """Connecting takes 0.9 s, and the chat closes a connection that was idle for 5 s."""
    opened, facts = [], []

    async def serve(stream: trio.abc.Stream) -> None:
        async with stream:
            with trio.move_on_after(5) as idle:
                async for _ in stream:
                    await stream.send_all(b"HTTP/1.1 204 No Content\r\n\r\n")
                    idle.relative_deadline = 5

    class FarNetwork(Sockets):
        async def dial(self, host: str, port: int) -> trio.abc.HalfCloseableStream:
            await trio.sleep(0.9)
            near, far = memory_stream_pair()
            opened.append(near)
            nursery.start_soon(serve, far)
            return near

    class Chat(Calls):
        async def send(self, canary, heartbeat) -> Accepted:
            _, at = await super().send(canary, self.request(canary, "POST", "/message"))
            return Accepted(at, "n1", "b1")

    async with aclosing(Chat(FarNetwork(), "Chat")) as chat:
        await chat.attach(CANARY, chat.request(CANARY, "POST", "/watch"))
        sender = sender_on(chat, facts)
        timetable = timetable_from(trio.current_time(), period_s, beats=20)
        await sender.keep_sending(timetable, period_s / 2, trio.Event())
    due = [fact.heartbeat.due_at for fact in facts if isinstance(fact, Sent)]
    assert len(due) == 20
    assert [fact.at for fact in facts if isinstance(fact, Acked)] == pytest.approx(due, abs=0.001)
    assert connections <= len(opened) <= connections + 1

"""People in the rooms of the heartbeats, with a whole fleet in virtual time."""

from collections.abc import Sequence
from functools import partial

import httpx
import pytest
import trio

from canary.events import Alarm, Blind, Event, Incident, IncidentChanged, RoomPeople, Sent, Verdict
from canary.events.fleet_memory import EVERY_ROOM, FleetMemory
from canary.fleet.people import DECISION_S
from canary.outputs.briefing import briefing
from canary.testing.memory import MemoryNetwork
from tests.drivers.custom.playing import LISTED, play, shard_of
from tests.drivers.custom.products import ROOM, RocketChat
from tests.support.simulated import own_regions, simulate


def config(more: str = ""):
    return shard_of(f'driver = "rocketchat"\nuser = "probe"\nroom = "{ROOM}"\n{LISTED}{more}')


def with_people(kind: type[RocketChat] = RocketChat) -> RocketChat:
    chat = kind()
    chat.people = ("ada", "bob")
    return chat


def tickets(events: Sequence[Event]) -> list[Incident]:
    """Return the last state of each incident, and assert that nothing else has alerted."""
    assert not [event for event in events if isinstance(event, Alarm | Blind)]
    last = {event.incident.id: event.incident for event in events if isinstance(event, IncidentChanged)}
    assert all(incident.is_ticket for incident in last.values())
    return list(last.values())


async def test_nothing_is_sent_into_a_new_room_with_people_also_after_a_restart(autojump_clock):
    chat, memory = with_people(), FleetMemory()
    for _ in range(2):
        events, said = await play(
            chat, config('functions = ["edit"]'), partial(trio.sleep, 200), memory=memory
        )
        (ticket,) = tickets(events)
        assert ticket.people == RoomPeople((ROOM,), ("ada", "bob"), 2, holds_heartbeats=True)
        assert "allow_people" in briefing(ticket).text
        assert sum("ada and bob" in line for line in said) == 1
    assert (chat.messages, chat.deleted) == ({}, [])


async def test_heartbeats_begin_and_the_ticket_ends_when_the_people_leave(autojump_clock):
    chat = with_people()

    async def leave():
        await trio.sleep(20)
        chat.people = ()
        await trio.sleep(40)

    events, _ = await play(chat, config(), leave)
    (ticket,) = tickets(events)
    assert ticket.ended_wall
    assert chat.messages


async def test_people_who_join_cause_a_ticket_and_stop_neither_this_run_nor_the_next(autojump_clock):
    chat, memory = RocketChat(), FleetMemory()

    async def join():
        await trio.sleep(10)
        chat.people = ("ada",)
        await trio.sleep(50)

    for _ in range(2):
        events, _ = await play(chat, config(), join, memory=memory)
        (ticket,) = tickets(events)
        assert ticket.people == RoomPeople((ROOM,), ("ada",), 1)
        assert len([event for event in events if isinstance(event, Sent)]) >= 33


@pytest.mark.parametrize("earlier", ["unrecorded", "members = false"])
async def test_a_room_whose_members_were_never_read_is_not_new(autojump_clock, earlier):
    chat, memory = with_people(), FleetMemory(rooms={"chat": {EVERY_ROOM}} if earlier == "unrecorded" else {})
    if earlier != "unrecorded":
        await play(chat, config(earlier), partial(trio.sleep, 10), memory=memory)
    events, _ = await play(chat, config(), partial(trio.sleep, 10), seed=2, memory=memory)
    assert [ticket.people.holds_heartbeats for ticket in tickets(events)] == [False]
    assert memory.rooms == {"chat": {ROOM}}


async def test_allowed_people_get_heartbeats_and_their_ticket_ends(autojump_clock):
    chat, memory = with_people(), FleetMemory()
    events, _ = await play(chat, config(), partial(trio.sleep, 10), memory=memory)
    allowing = config("allow_people = true")
    events, said = await play(chat, allowing, partial(trio.sleep, 10), memory=memory, carried=tickets(events))
    assert [bool(ticket.ended_wall) for ticket in tickets(events)] == [True]
    assert chat.messages
    assert not said


@pytest.mark.parametrize(("failures", "is_sent"), [(2, False), (1000, True)])
async def test_only_members_that_cannot_be_read_at_all_are_ignored(autojump_clock, failures, is_sent):
    class Failing(RocketChat):
        reads = 0

        def rest(self, request):
            if not request.url.path.endswith(".members"):
                return super().rest(request)
            self.reads += 1
            return httpx.Response(500) if self.reads <= failures else super().rest(request)

    await play(chat := with_people(Failing), config(), partial(trio.sleep, DECISION_S))
    assert bool(chat.messages) is is_sent


def test_the_other_shards_run_while_people_hold_back_one_on_stream():
    two = own_regions()
    held, other = two.shards

    class Inhabited(MemoryNetwork):
        def chat(self, node):
            chat = super().chat(node)
            if node is self.nodes[held.entries[0].name] and held.channel in chat.store:
                chat.members(held.channel).add("ada")
            return chat

    async def wait(_):
        await trio.sleep(20)

    run = simulate(wait, config=two, network=Inhabited)
    assert {sent.heartbeat.shard for sent in run.of(Sent)} == {other.name}
    assert run.verdicts().keys() == {Verdict.DELIVERED}
    assert [(one.shards, one.people.names) for one in tickets(run.events)] == [((held.name,), ("ada",))]

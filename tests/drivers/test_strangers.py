"""With every driver, what a user writes ends no session, and reaches no output during any fault.

The journal, alerts, spans, metrics and pages are all made from the agent's events. So the test searches
those, and the agent's own lines.
"""

import logging
from random import Random

import pytest
import trio

from canary.agent import Agent, run_agent
from canary.config import parse
from canary.conformance.interceptor import InterceptingNetwork, cut_connection, withhold
from canary.conformance.malformed import MALFORMATIONS
from canary.drivers.custom.framings import PRESETS
from canary.drivers.plugins import Drivers
from canary.events import Detached, IncidentChanged, Received
from canary.plan import make_plan
from tests.drivers.crowded import CHATS
from tests.drivers.custom.chats import SECRET
from tests.support.stranger import MARK

FAULT_S = 6.0
"""Longer than the timeout of a call."""


class Tampering(InterceptingNetwork):
    def for_shard(self, _):
        return self


async def play_faults(chat, network):
    """Play each fault against open sessions, and then against new ones."""
    spoils = [withhold, lambda data: data[:-2], *(malformation.spoil for malformation in MALFORMATIONS)]
    faults = [(chat, "answers", False), (chat, "delivers", False), (chat, "status", 500)]
    for place, name, value in [*faults, *((network, "spoil", spoil) for spoil in spoils)]:
        healthy = getattr(place, name)
        setattr(place, name, value)
        await trio.sleep(FAULT_S)
        spoil, network.spoil = network.spoil, cut_connection
        await trio.sleep(1)
        network.spoil = spoil
        await trio.sleep(FAULT_S)
        setattr(place, name, healthy)
        await trio.sleep(FAULT_S)


def test_each_preset_has_a_chat():
    assert PRESETS.keys() <= CHATS.keys()


@pytest.mark.slow
@pytest.mark.parametrize("name", CHATS)
async def test_a_stranger_ends_no_session_and_is_never_quoted(name, nursery, autojump_clock, caplog):
    caplog.set_level(logging.INFO, "canary.frames")  # the longer errors of `canary check`
    chat, events, lines = CHATS[name](nursery), [], []
    shard = f'[shards.chat]\nsecret_env = "SECRET"\nnodes.n1 = "{chat.url}"\nchannels = 1\n{chat.keys}'
    config = parse(f'heartbeat.period = "2s"\n{shard}', {"SECRET": SECRET}, str, Drivers())
    network = Tampering(chat, [])
    offset_s = chat.wall() - trio.current_time()
    agent = Agent(make_plan(config, Random(1)), Random(1), offset_s, lines.append, network=network)
    agent.outputs = [events.append]

    async def keep_talking():
        while True:
            await trio.sleep(0.7)
            await chat.talk()

    def of(kind):
        return [event for event in events if isinstance(event, kind)]

    async with trio.open_nursery() as running:
        running.start_soon(run_agent, agent)
        running.start_soon(keep_talking)
        await trio.sleep(5)
        await chat.talk_oddly()
        received_before = len(of(Received))
        await trio.sleep(10)
        assert of(Detached) == []
        assert len(of(Received)) >= received_before + 4
        await play_faults(chat, network)
        running.cancel_scope.cancel()

    assert of(Detached)
    assert of(IncidentChanged)
    assert [text for text in (*map(repr, events), *lines, caplog.text) if MARK in text] == []

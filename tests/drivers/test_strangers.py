"""With every driver, what a user writes ends no session, changes no verdict, and reaches no output.

The journal, alerts, spans, metrics and pages are all made from the agent's events. So the test searches
those, and the agent's own lines. CANARY_STRANGERS=N plays N seeds in place of one.
"""

import logging
import os
from contextlib import asynccontextmanager
from dataclasses import replace
from random import Random

import pytest
import trio

from canary.agent import Agent, run_agent
from canary.config import parse
from canary.conformance.interceptor import InterceptingNetwork, cut_connection, withhold
from canary.conformance.malformed import MALFORMATIONS
from canary.drivers.custom.framings import PRESETS
from canary.drivers.plugins import Drivers
from canary.events import (
    Alarm,
    Attached,
    Detached,
    EventHandlers,
    IncidentChanged,
    Received,
    Refused,
    Settled,
    Unanswered,
    Verdict,
)
from canary.plan import make_plan
from tests.drivers.crowded import CHATS, ScriptedChat
from tests.drivers.custom.chats import SECRET
from tests.support.stranger import MARK, Stranger

FAULT_S = 6.0
"""Longer than the timeout of a call."""
WITHOUT_REPLAY = ("stream", "centrifugo")
"""These scripted chats replay no heartbeats, so their lookups fail without a stranger too."""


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


@pytest.fixture
def watching(nursery, caplog):
    """The test itself must request `autojump_clock`: pytest-trio ignores the clock of a fixture."""
    caplog.set_level(logging.INFO, "canary.frames")  # the longer errors of `canary check`

    @asynccontextmanager
    async def watch(name, seed, pause_s, looks_up=True):
        """Run an agent beside a stranger. Yield the chat, the network, and a function that selects events."""
        chat, events, lines = CHATS[name](nursery), [], []
        chat.stranger = Stranger(f"{name} {seed}")
        shard = f'[shards.chat]\nsecret_env = "SECRET"\nnodes.n1 = "{chat.url}"\nchannels = 1\n{chat.keys}'
        config = parse(f'heartbeat.period = "2s"\n{shard}', {"SECRET": SECRET}, str, Drivers())
        if not looks_up:
            (shard,) = config.shards
            config = replace(config, shards=(replace(shard, driver=replace(shard.driver, oracles=())),))
        network = Tampering(chat, [])
        offset_s = chat.wall() - trio.current_time()
        plan = make_plan(config, Random(1))
        if isinstance(chat, ScriptedChat):  # it has no rooms, so outsiders would report leaks
            plan = replace(plan, canaries=tuple(canary for canary in plan.canaries if canary.member))
        agent = Agent(plan, Random(1), offset_s, lines.append, network=network)
        attached = trio.Event()
        agent.outputs = [events.append, EventHandlers({Attached: lambda _: attached.set()})]

        async def keep_talking():
            while True:
                await trio.sleep(pause_s)
                await chat.talk()

        async with trio.open_nursery() as running:
            running.start_soon(run_agent, agent)
            running.start_soon(keep_talking)
            await attached.wait()
            yield chat, network, lambda kind: [event for event in events if isinstance(event, kind)]
            running.cancel_scope.cancel()
        assert [text for text in (*map(repr, events), *lines, caplog.text) if MARK in text] == []

    return watch


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(int(os.environ.get("CANARY_STRANGERS", "1"))))
@pytest.mark.parametrize("name", CHATS)
async def test_a_stranger_changes_nothing_on_a_healthy_chat(name, seed, watching, autojump_clock):
    async with watching(name, seed, pause_s=0.2, looks_up=name not in WITHOUT_REPLAY) as (_, _, of):
        await trio.sleep(25)
    assert of(Detached | Refused | Unanswered | Alarm) == []
    assert {(settled.verdict, *settled.flags) for settled in of(Settled)} == {(Verdict.DELIVERED,)}
    assert len(of(Settled)) >= 10


@pytest.mark.slow
@pytest.mark.parametrize("name", CHATS)
async def test_a_stranger_causes_no_failure_and_is_never_quoted(name, watching, autojump_clock):
    async with watching(name, seed=0, pause_s=0.7) as (chat, network, of):
        await trio.sleep(5)
        await chat.talk_oddly()
        received_before = len(of(Received))
        await trio.sleep(10)
        # After a message beyond its limit, canary reconnects.
        assert all(end.bug and "too large for canary" in end.reason for end in of(Detached))
        assert of(Alarm | Refused) == []
        assert {settled.verdict for settled in of(Settled)} <= {Verdict.DELIVERED, Verdict.VOID}
        assert len(of(Received)) >= received_before + 4
        await play_faults(chat, network)
    assert not all(end.bug for end in of(Detached))
    assert of(IncidentChanged)

"""An agent that only receives tries a connection while no heartbeat arrives."""

from types import SimpleNamespace

import pytest
import trio

from canary.fleet.placement.silence import ATTEMPT_EVERY_S, Silence

PERIOD_S = 2.0


def silence_of(sends: bool = False, has_remote_senders: bool = True) -> Silence:
    client = SimpleNamespace(canary=SimpleNamespace(sends=sends), has_remote_senders=has_remote_senders)
    return Silence([client], PERIOD_S)


async def test_a_period_without_a_heartbeat_needs_an_attempt(autojump_clock):
    silence = silence_of()
    for _ in range(10):
        await trio.sleep(PERIOD_S / 2)
        assert not silence.needs_attempt
        silence.note_heartbeat()
    await trio.sleep(PERIOD_S)
    assert silence.needs_attempt


async def test_the_attempts_go_on_with_pauses(autojump_clock):
    silence = silence_of()
    for _ in range(3):
        await trio.sleep(ATTEMPT_EVERY_S - 0.5)
        assert not silence.needs_attempt
        await trio.sleep(0.5)
        assert silence.needs_attempt
        silence.note_attempt()


@pytest.mark.parametrize("agent", [{"sends": True}, {"has_remote_senders": False}], ids=str)
async def test_other_agents_need_no_attempt(autojump_clock, agent):
    silence = silence_of(**agent)
    await trio.sleep(60)
    assert not silence.needs_attempt

"""Limits of the driver `custom` that no healthy server shows."""

import httpx
import pytest
import trio

from canary.drivers import AttachError
from canary.drivers.custom import open_driver
from canary.drivers.custom.clients import ATTACH_S
from canary.drivers.custom.framings.framing import Framing
from tests.drivers.conftest import open_and_close
from tests.drivers.custom.chats import ONE, PHOENIX, PhoenixServer, described


async def answer_slowly(request: httpx.Request) -> httpx.Response:
    await trio.sleep(4)
    return httpx.Response(200)


async def test_steps_that_are_each_in_time_have_a_common_limit(odd, autojump_clock):
    odd.rest, began_at = answer_slowly, trio.current_time()
    shard = described(PHOENIX + '[[shards.chat.login]]\npost = "/step"\n' * 10).shards[0]
    async with open_driver(shard, "drill", 1.0, odd) as driver:
        with pytest.raises(AttachError, match="more than 25 s together"):
            await open_and_close(driver.attach(ONE))
    assert trio.current_time() - began_at == pytest.approx(ATTACH_S)


async def test_an_open_session_outlasts_that_limit(odd, beat, autojump_clock):
    odd.websocket = PhoenixServer().serve
    async with (
        open_driver(described(PHOENIX).shards[0], "drill", 1.0, odd) as driver,
        driver.attach(ONE) as session,
    ):
        await trio.sleep(2 * ATTACH_S)
        await driver.send(ONE, heartbeat := beat(ONE))
        assert (await anext(session.receipts())).heartbeat == heartbeat.id


def test_a_frame_of_plain_json_may_have_several_objects_but_no_broken_one():
    assert [part.content for part in Framing({}).read(b'{"a":\n1}\n{"b":2}')] == [{"a": 1}, {"b": 2}]
    with pytest.raises(ValueError, match="truncated"):
        list(Framing({}).read(b'{"text":"heartbeat 1'))

"""What a driver keeps of a chat's answers has a limit, also over many answers."""

from dataclasses import replace

import httpx
import pytest

from canary.drivers import LookImpossible, centrifugo
from canary.drivers.calls import COOKIES_MAX, Calls
from tests.drivers.centrifugo.server import Server
from tests.drivers.conftest import CANARIES, FLEET, SHARD

CENTRIFUGO = replace(SHARD, driver=centrifugo.CAPABILITIES, options={})


async def test_a_canary_keeps_its_first_cookies_when_each_answer_sets_a_new_one(odd):
    odd.rest = lambda _: httpx.Response(200, headers={"Set-Cookie": f"c{len(odd.requests)}=x"})
    calls, canary = Calls(odd, "chat"), CANARIES[0]
    for _ in range(2 * COOKIES_MAX):
        await calls.look(canary, calls.request(canary, "GET", "/"))
    cookies = odd.requests[-1].headers["cookie"].split("; ")
    assert len(cookies) == COOKIES_MAX
    assert "c1=x" in cookies


async def test_a_history_without_an_end_is_searched_only_up_to_a_limit(odd, beat, autojump_clock):
    server = Server()
    page = {"epoch": "e", "publications": [{"offset": 7}] * 1000}
    odd.websocket, server.results["history"] = server.serve, page
    async with centrifugo.open_driver(CENTRIFUGO, FLEET, 1.0, odd) as driver:
        with pytest.raises(LookImpossible, match="more than 20000 publications"):
            await driver.stored(CANARIES[0], [beat(CANARIES[0], wall=-1.0)])

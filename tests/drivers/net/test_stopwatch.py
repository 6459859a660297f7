"""Canary's own waits are neither the latency nor a timeout of the chat. In virtual time."""

from functools import partial

import httpx
import pytest
import trio

from canary.drivers import LoginHeld, LookFailed, LookImpossible
from canary.drivers.custom import open_driver
from canary.drivers.custom.attaching import StepUnanswered
from canary.drivers.exchanges import looking, sending
from canary.drivers.net.stopwatch import Stopwatch, login_wait, own_wait
from canary.events import Aspect, Looked, Tried
from canary.testing.memory import Build
from tests.drivers.conftest import open_and_close
from tests.drivers.custom.chats import ONE, described
from tests.drivers.logins.chat import FRAME, HISTORY, LOGIN, SESSION, Chat
from tests.support.simulated import Simulation, simulate


async def wait(block, for_s):
    with block():
        await trio.sleep(for_s)


async def test_waits_that_overlap_are_left_out_once(autojump_clock):
    with Stopwatch() as connection, Stopwatch(excludes_login=True) as read:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(wait, own_wait, 1)
            nursery.start_soon(wait, own_wait, 2)
            nursery.start_soon(wait, login_wait, 3)
        await trio.sleep(0.5)
    assert [trio.current_time() - watch.began_at for watch in (connection, read)] == [1.5, 0.5]


async def test_the_chat_gets_its_whole_timeout_after_a_wait(autojump_clock):
    async def look():
        with looking(ONE):
            await wait(own_wait, 4)
            await trio.sleep_forever()

    began_at = trio.current_time()
    with pytest.raises(LookFailed) as raised:
        await look()
    assert (type(raised.value), trio.current_time() - began_at) == (LookFailed, 9)


@pytest.mark.parametrize(("call", "error"), [(partial(looking, ONE), LookImpossible), (sending, LoginHeld)])
async def test_a_call_that_only_waits_for_canary_is_void(call, error, autojump_clock):
    with pytest.raises(error, match="waited too long"), call():
        await wait(own_wait, 60)


@pytest.mark.slow
def test_the_pause_between_two_reads_is_not_their_latency():
    async def timeline(simulation: Simulation) -> None:
        await trio.sleep(2)
        simulation.network.nodes["us-east-1"].build = Build("lossy", dropped=1.0)
        await trio.sleep(10)

    simulation = simulate(timeline)
    reads = [*simulation.of(Looked), *(call for call in simulation.of(Tried) if call.aspect is Aspect.READ)]
    assert len(reads) > 10
    assert max(read.at - read.began_at for read in reads) < 0.2


class SlowChat(Chat):
    """Its logins take `login_s`. While `is_silent`, or for an expired login, it answers no subscription."""

    login_s, is_silent = 0.0, False

    def refusal(self, client):
        return 0

    def handle(self, client, frame):
        if not self.is_silent and self.is_valid(client.query["token"]):
            super().handle(client, frame)

    def open_on(self, odd):
        odd.websocket, odd.transport = self.serve, lambda: httpx.MockTransport(self.answer)
        return open_driver(described(LOGIN + SESSION + FRAME + HISTORY).shards[0], "drill", 1.0, odd)

    async def answer(self, request):
        if request.url.path == "/history":
            await trio.sleep(2)
            return httpx.Response(200, json={"messages": []})
        await trio.sleep(self.login_s)
        return self.rest(request)


async def test_a_login_is_no_part_of_a_read(odd, beat, autojump_clock):
    chat = SlowChat()
    async with chat.open_on(odd) as driver:
        chat.login_s = 60
        with pytest.raises(LookImpossible):
            await driver.stored(ONE, [beat(ONE)])
        chat.login_s = 4
        with Stopwatch(excludes_login=True) as watch:
            await driver.stored(ONE, [beat(ONE)])
        assert trio.current_time() - watch.began_at == pytest.approx(2)


@pytest.mark.parametrize(("timeouts", "login_s"), [(1, 0), (2, 60)])
async def test_a_timeout_keeps_a_login_that_works(odd, timeouts, login_s, autojump_clock):
    chat = SlowChat()
    async with chat.open_on(odd) as driver:
        await open_and_close(driver.attach(ONE))
        await trio.sleep(600)
        chat.is_silent, chat.login_s = True, login_s
        for _ in range(timeouts):
            with pytest.raises(StepUnanswered):
                await open_and_close(driver.attach(ONE))
        chat.is_silent = False
        await open_and_close(driver.attach(ONE))
    assert {query["token"] for _, query in chat.asked} == {"token0"}


async def test_a_chat_that_ignores_an_expired_login_gets_a_new_one(odd, autojump_clock):
    chat = SlowChat(life_s=60)
    async with chat.open_on(odd) as driver:
        await open_and_close(driver.attach(ONE))
        await trio.sleep(60)
        for _ in range(2):
            with pytest.raises(StepUnanswered):
                await open_and_close(driver.attach(ONE))
        await open_and_close(driver.attach(ONE))

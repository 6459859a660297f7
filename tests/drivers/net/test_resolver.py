"""A resolver that is slow or loses answers neither delays nor fails a connection. In virtual time."""

import socket
import ssl
from typing import Any

import pytest
import trio

from canary.drivers import Part
from canary.drivers.net.resolver import PENDING_MAX, without_previous_answers
from canary.drivers.net.stopwatch import Stopwatch
from canary.drivers.network import Sockets
from canary.drivers.own_fault import own_fault

LOST_S = 5.0
"""After this time, glibc asks again for an answer that was lost."""
NO_NAME = socket.gaierror(socket.EAI_NONAME, "no such name")
FAILURE = socket.gaierror(socket.EAI_AGAIN, "try again")


class NameServer(trio.abc.HostnameResolver):
    """Gives `answer` after `delay_s`. The questions whose numbers are in `lost` take `LOST_S`."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.answer: str | OSError = "127.0.0.1"
        self.delay_s, self.lost, self.asked = 0.0, range(0), 0

    async def getaddrinfo(self, host: bytes, port: int, *_: Any) -> Any:
        answer, self.asked = self.answer, self.asked + 1
        await trio.sleep(LOST_S if self.asked in self.lost else self.delay_s)
        if isinstance(answer, OSError):
            raise answer
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (answer, port))]

    async def getnameinfo(self, *_: Any) -> tuple[str, str]:
        raise NotImplementedError  # Trio's interface requires this method, but no test calls it

    async def dial(self) -> tuple[str, float]:
        """Connect by name, and return the address that was reached and the seconds that it took."""
        began_at = trio.current_time()
        async with await Sockets(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)).dial(
            "chat.invalid", self.port
        ) as stream:
            return stream.socket.getpeername()[0], trio.current_time() - began_at


@pytest.fixture
async def names():
    with socket.create_server(("127.0.0.1", 0)) as first:
        server = NameServer(first.getsockname()[1])
        with socket.create_server(("127.0.0.2", server.port)):
            trio.socket.set_custom_hostname_resolver(server)
            yield server


async def test_lost_answers_delay_no_frequent_connection(names, autojump_clock):
    names.lost = range(4, 100, 4)
    for _ in range(40):
        assert (await names.dial())[1] < 0.1
        await trio.sleep(3)
    assert names.asked == 40


async def test_the_wait_of_a_rare_connection_is_canarys_own(names, autojump_clock):
    await names.dial()
    await trio.sleep(180)
    names.delay_s = LOST_S
    with Stopwatch() as watch:
        assert await names.dial() == ("127.0.0.1", pytest.approx(1.0))
    assert watch.began_at == pytest.approx(trio.current_time())


async def test_a_first_lookup_that_is_lost_is_repeated(names, autojump_clock):
    names.lost = range(1, 2)
    assert await names.dial() == ("127.0.0.1", pytest.approx(1.0))


async def test_a_resolver_that_is_always_slow_fails_only_the_first_connection(names, autojump_clock):
    names.delay_s = LOST_S
    with pytest.raises(socket.gaierror) as raised:
        await names.dial()
    assert own_fault(raised.value).part is Part.RESOLVER
    for _ in range(20):
        await trio.sleep(3)
        assert (await names.dial())[0] == "127.0.0.1"


async def test_a_new_address_is_used_at_once(names, autojump_clock):
    await names.dial()
    names.answer = "127.0.0.2"
    assert (await names.dial())[0] == "127.0.0.2"


@pytest.mark.parametrize("delay_s", [0.0, LOST_S])
async def test_a_name_that_no_longer_exists_is_the_chats_fault(names, delay_s, autojump_clock):
    await names.dial()
    names.answer, names.delay_s = NO_NAME, delay_s
    if delay_s:
        await names.dial()
        await trio.sleep(delay_s)
    with pytest.raises(socket.gaierror) as raised:
        await names.dial()
    assert own_fault(raised.value) is None


@pytest.mark.parametrize("delay_s", [0.0, 1000.0])
async def test_the_previous_answer_ends_when_lookups_keep_failing(names, delay_s, autojump_clock):
    await names.dial()
    names.answer, names.delay_s = FAILURE, delay_s
    ends_at = trio.current_time() + 30
    while trio.current_time() < ends_at - 2:
        await names.dial()
        await trio.sleep(1)
    await trio.sleep_until(ends_at + 0.1)
    with pytest.raises(socket.gaierror) as raised:
        await names.dial()
    assert own_fault(raised.value).part is Part.RESOLVER
    assert not delay_s or names.asked == 1 + PENDING_MAX


async def test_a_test_of_the_resolver_gets_no_previous_answer(names, autojump_clock):
    await names.dial()
    names.answer = FAILURE
    with pytest.raises(socket.gaierror), without_previous_answers():
        await names.dial()

"""A bug in the reactor's tasks ends at most one connection, and is never taken for a fault of the chat."""

from random import Random

import pytest
import trio
from trio.testing import lockstep_stream_pair, memory_stream_pair, wait_all_tasks_blocked
from websockets.client import ClientProtocol
from websockets.uri import parse_uri

from canary.drivers.net.reactor import PART, UNWRITTEN_MAX, reactor_running, unread_since
from canary.drivers.websocket import DatedConnection
from canary.supervision import supervising
from tests.drivers.net.loopback import loopback
from tests.drivers.net.scripted import accept
from tests.support.fast_chat import TEXT, frame


def supervised():
    return supervising(lambda _: None, Random(1))


def received_by(link):
    send, receive = trio.open_memory_channel(10)
    link.receive = lambda data, _: send.send_nowait(data)
    return receive


async def test_a_timer_with_a_bug_does_not_stop_the_others(autojump_clock):
    called = trio.Event()
    with supervised() as supervisor:
        async with reactor_running() as reactor:
            reactor.call_at(1, lambda: {}["bug"])
            reactor.call_at(1, called.set)
            await called.wait()
    assert supervisor.bugs == {PART: 1}


async def test_reading_starts_again_after_a_bug_and_the_pause_is_the_agents_own(mock_clock):
    class Readable:
        """Stands for the link of a socket, and has a bug at its first call."""

        def serve(self, events):
            reactor.remove(trigger)
            raise KeyError

    (far, near), (other_far, other_near) = await loopback(), await loopback()
    trigger = other_near.socket
    with supervised() as supervisor, far, other_far, trigger:
        async with reactor_running() as reactor:
            link = reactor.link(near)
            received = received_by(link)
            reactor.add(Readable(), trigger, 1)
            other_far.send(b"x")
            while not supervisor.bugs:
                await wait_all_tasks_blocked()
            assert unread_since() == 0
            far.send(b"later")
            mock_clock.jump(2)
            assert await received.receive() == b"later"
            link.close()


@pytest.mark.parametrize("place", ["stream", "driver"])
async def test_the_owner_of_a_websocket_gets_the_bug_that_ended_it(place, autojump_clock):
    def bug(*_):
        raise KeyError

    near, far = memory_stream_pair()
    with supervised():
        async with reactor_running() as reactor, trio.open_nursery() as nursery:
            websocket = DatedConnection(None, reactor.link(near), ClientProtocol(parse_uri("ws://a/")))
            nursery.start_soon(websocket.handshake)
            await far.send_all(accept(bytes(await far.receive_some())))
            await wait_all_tasks_blocked()
            if place == "driver":
                websocket.listen(bug, lambda: None)
            else:
                near.receive_stream.receive_some = bug
            await far.send_all(frame(b"a", TEXT))
            await wait_all_tasks_blocked()
            assert not websocket.is_open
            with pytest.raises(KeyError):
                await websocket.ended()


@pytest.mark.parametrize("has_socket", [True, False])
async def test_a_connection_ends_if_the_other_side_reads_nothing(has_socket):
    far, near = await loopback()
    with far, near.socket:
        async with reactor_running() as reactor:
            link = reactor.link(near if has_socket else lockstep_stream_pair()[0])
            received = received_by(link)
            for _ in range(32):
                link.write(bytes(UNWRITTEN_MAX // 16))
            assert await received.receive() == b""
            assert isinstance(link.failure, ConnectionError)

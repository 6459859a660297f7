"""The meter of a path, on real sockets."""

import socket
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio

from canary.drivers.net.path import MUTE_S, AddressMeter
from canary.drivers.net.stream import MeasuredStream
from canary.events import PathState
from tests.support.long_path import NODES, long_path

pytestmark = pytest.mark.slow


@asynccontextmanager
async def connected(path, meter, server):
    with path.far_end():
        dialled = await meter.dial(partial(trio.open_tcp_stream, *server.getsockname()))
    async with MeasuredStream(dialled) as link:
        yield link


async def send_until(state, meter, *links):
    with trio.fail_after(20 * MUTE_S):
        while meter.state is not state:
            for link in links:
                await link.send_all(b"ping")
            await trio.sleep(0.1)
            meter.sample(trio.current_time())


async def test_a_process_that_reads_nothing_acknowledges_and_a_dead_path_does_not():
    meter = AddressMeter("n1")
    with long_path(0.05) as path, socket.create_server((NODES[0], 0)) as server:
        async with connected(path, meter, server) as link:
            await send_until(PathState.MUTE, meter, link)
            assert 0.05 <= meter.report().round_trip_s < 1
            path.loss = 1.0
            await send_until(PathState.UNANSWERED, meter, link)
            assert meter.report().round_trip_s is None
            path.loss = 0.0
            await send_until(PathState.MUTE, meter, link)
            report = meter.report()
            assert 0 < report.resent <= report.packets
    assert not meter.sockets


async def test_a_forgotten_connection_is_stuck_once_a_new_one_opens():
    meter = AddressMeter("n1")
    with long_path(0.05) as path, socket.create_server((NODES[0], 0)) as server:
        async with connected(path, meter, server) as old:
            path.forget_connections()
            await send_until(PathState.UNANSWERED, meter, old)
            async with connected(path, meter, server):
                meter.sample(trio.current_time())
                assert meter.state is PathState.STUCK

"""The listener for push notifications and webhooks, on real sockets of the loopback interface."""

import socket
from contextlib import asynccontextmanager
from math import inf

import httpx
import pytest
import trio

from canary.drivers.network import Sockets
from canary.drivers.probes import HookAnswer, Notice, Signal
from canary.fleet.bugs import BugReporter
from canary.fleet.probes.listener import LIMITS, CannotListen, Listener
from tests.support.ports import free_port


class Reader:
    """The `read_hook` of a protocol that posts the key of a webhook to `path`."""

    def __init__(self, path):
        self.path = path

    def read_hook(self, request):
        if request.path != self.path:
            return None
        signal = Signal(Notice.WEBHOOK, request.body.decode(), request.at, intact="x-key" in request.headers)
        return HookAnswer((signal,), b'{"read":true}')


def free_address():
    return f"127.0.0.1:{free_port()}"


@asynccontextmanager
async def listening(url="", say=pytest.fail):
    address = free_address()
    listener = Listener(address, url or f"http://{address}", Sockets(), BugReporter(say))
    async with (
        trio.open_nursery() as nursery,
        httpx.AsyncClient(base_url=listener.url, transport=Sockets().transport(), timeout=None) as client,
    ):
        nursery.start_soon(listener.run)
        await listener.tested.wait()
        yield listener, client
        nursery.cancel_scope.cancel()


async def test_every_driver_gets_a_request_while_it_reads():
    eu, us, other = [], [], []
    async with listening() as (listener, client):
        with (
            listener.reading(Reader("/other"), other.append),
            listener.reading(Reader("/hook"), eu.append),
            listener.reading(Reader("/hook"), us.append),
        ):
            answer = await client.put("/hook?token=1", content="k1", headers={"X-Key": "1"})
        await client.put("/hook", content="k2")
    assert (answer.status_code, answer.json()) == (200, {"read": True})
    assert [(signal.key, signal.intact) for signal in eu + us] == [("k1", True)] * 2
    assert other == []


async def test_an_unknown_or_too_large_request_gets_success_and_its_body_is_dropped():
    got = []
    async with listening() as (listener, client):
        with listener.reading(Reader("/hook"), got.append):
            unknown = await client.post("/elsewhere", content="hello")
            large = await client.post("/hook", content=b"x" * (LIMITS.kept_bytes + 1))
    assert (unknown.status_code, unknown.json(), large.status_code) == (200, {}, 200)
    assert [signal.key for signal in got] == [""]


async def test_a_sender_that_asks_before_it_sends_its_body_is_told_to_continue():
    got = []
    async with listening() as (listener, client):
        with listener.reading(Reader("/hook"), got.append):
            async with await trio.open_tcp_stream("127.0.0.1", client.base_url.port) as stream:
                await stream.send_all(
                    b"POST /hook HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\nExpect: 100-continue\r\n\r\n"
                )
                assert (await stream.receive_some()).startswith(b"HTTP/1.1 100")
                await stream.send_all(b"k1")
                assert (await stream.receive_some()).startswith(b"HTTP/1.1 200")
    assert [signal.key for signal in got] == ["k1"]


async def test_a_bug_in_one_driver_is_reported_without_the_request_and_spares_the_others():
    class Broken:
        def read_hook(self, request):
            raise KeyError(request.body)

    said, got = [], []
    async with listening(say=said.append) as (listener, client):
        with listener.reading(Broken(), got.append), listener.reading(Reader("/hook"), got.append):
            sent_at = trio.current_time()
            assert listener.interrupted_at < sent_at
            assert (await client.post("/hook", content="private")).status_code == 200
            assert listener.interrupted_at >= sent_at
    assert len(got) == len(said) == 1
    assert "KeyError" in said[0]
    assert "private" not in said[0]


async def test_it_is_alive_only_if_its_url_leads_to_itself():
    async with (
        listening() as (first, _),
        listening(url=first.url) as (second, _),
        listening(url=f"http://{free_address()}") as (third, _),
    ):
        assert (first.problem, first.alive_at > -inf) == ("", True)
        assert "another server answers" in second.problem
        assert "does not lead to this agent's listener: no answer from" in third.problem
        assert second.alive_at == third.alive_at == -inf


async def test_it_has_a_problem_while_it_does_not_run_and_can_run_again():
    async with listening() as (listener, _):
        pass
    assert listener.problem
    listener.tested = trio.Event()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(listener.run)
        await listener.tested.wait()
        assert listener.problem == ""
        nursery.cancel_scope.cancel()


def test_an_address_in_use_is_one_clear_error():
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        with pytest.raises(CannotListen, match=f"on {address}: Address already in use; .* in .probes.$"):
            Listener(address, f"http://{address}", Sockets(), BugReporter())

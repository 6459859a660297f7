"""`node_from`, and the keys that make canaries differ. `tests/servers/test_balancers.py` has real servers."""

from dataclasses import replace
from functools import partial
from itertools import count

import httpx
import pytest
import trio
from msgspec import structs

from canary.config import ConfigError
from canary.config.records import NodeFrom
from canary.drivers import AttachError, DriverError, EarlyConnection, OwnFault
from canary.drivers.net.identity import ClientIdentity, connecting_as
from canary.drivers.net.reuse import REPEATABLE
from canary.drivers.net.stopwatch import Stopwatch
from canary.drivers.network import Sockets, SourceAddressError
from canary.drivers.node_names import named_node, node_and_build_of
from canary.drivers.plugins import Drivers
from tests.drivers.conftest import CANARIES, SHARD, open_and_close
from tests.drivers.custom.chats import ONE, PHOENIX, TWO, described
from tests.drivers.xmpp import accounts as xmpp
from tests.drivers.xmppserver import XmppServer
from tests.support.forward_proxy import ForwardProxy

POSTED = 'connect.path = "/ws?t={secret}"\nsend = { post = "/say", json.text = "{text}" }\n'


def opened(description, network):
    return Drivers().open(described(description).shards[0], "drill", 1.0, network)


@pytest.mark.parametrize(
    ("value", "node"),
    [
        ("10.0.0.1:80, 10.0.0.2:80", "10.0.0.2:80"),
        ("a, b : [::1]:80", "[::1]:80"),
        ("\x1b[31mn1", "n1"),
        ("n" * 300, "n" * 252 + "…"),
    ],
    ids=range(4),
)
def test_a_header_names_the_last_node_as_plain_text(value, node):
    assert named_node(NodeFrom("header", "X-Node"), httpx.Headers({"x-node": value})) == node


@pytest.mark.parametrize(
    ("value", "node"),
    [
        ("Web1", "Web1"),
        ("s1|azX8m", "s1"),
        ("chat-node-1|azX+m|azX/Q", "chat-node-1"),
        ("s1.1798858800", "s1"),
        ("chat-7d9f8b6c5d-x2x4z", "chat-7d9f8b6c5d-x2x4z"),
        ("http://10.0.0.1:3000", "http://10.0.0.1:3000"),
        ("0123456789abcdef", "01234567"),
        ("0123456789abcdef0123456789abcdef.n1", ""),
        ("123e4567-e89b-12d3-a456-426614174000", ""),
        ("Zk3-pQ9xLm_2bVt7Rr-w", ""),
    ],
)
def test_a_cookie_that_may_be_a_secret_names_no_node(value, node, caplog):
    headers = httpx.Headers([("set-cookie", f"lb={value}; Path=/"), ("set-cookie", "other=1")])
    assert named_node(NodeFrom("cookie", "lb"), headers) == node
    assert value not in caplog.text


@pytest.mark.parametrize(
    ("body", "node"), [(b'{"a":[7]}', "7"), ({"a": ["n\n1"]}, "n 1"), (b'{"a":[{}]}', ""), (b"<html>", "")]
)
def test_a_field_is_a_text_or_an_integer(body, node):
    assert named_node(NodeFrom("field", "a.0"), body=body) == node


@pytest.mark.parametrize(
    ("kind", "key", "node"),
    [("header", "X-Pod", "p1"), ("cookie", "lb", "p2"), ("field", "me.id", "x"), ("header", "No", "unknown")],
)
async def test_stream_reads_each_form(odd, says, autojump_clock, kind, key, node):
    odd.websocket = says(headers=[("X-Pod", "p1"), ("Set-Cookie", "lb=p2")])
    shard = replace(SHARD, node_from=NodeFrom(kind, key), build_from=NodeFrom(kind, key))
    async with Drivers().open(shard, "drill", 1.0, odd) as driver, driver.attach(CANARIES[0]) as session:
        assert (session.node, session.build) == (node, "unknown" if kind == "cookie" else node)


async def test_stream_names_the_node_and_build_of_a_failed_send(odd, beat, autojump_clock):
    odd.rest = lambda _: httpx.Response(500, headers={"x-chat-node": "n3", "x-chat-build": "b2"})
    async with Drivers().open(SHARD, "drill", 1.0, odd) as driver:
        with pytest.raises(DriverError) as raised:
            await driver.send(CANARIES[0], beat(CANARIES[0]))
    assert node_and_build_of(raised.value) == ("n3", "b2")


@pytest.mark.parametrize(
    ("kind", "key", "node"), [("header", "Upgrade", "websocket"), ("field", "version", "7")]
)
async def test_xmpp_reads_the_handshake_and_the_version(nursery, beat, autojump_clock, kind, key, node):
    server, place = XmppServer(nursery), NodeFrom(kind, key)
    shard = replace(xmpp.SHARD, node_from=place, build_from=place)
    server.version = "7"
    async with xmpp.prepared(server, shard) as driver, driver.attach(xmpp.CANARY) as session:
        assert (
            session.node == (await driver.send(xmpp.CANARY, beat(xmpp.CANARY))).node == session.build == node
        )


@pytest.mark.parametrize("step", ['connect.hello = { expect.type = "welcome" }', ""])
async def test_a_described_chat_may_name_its_node_in_its_greeting(odd, says, autojump_clock, step):
    odd.websocket = says(hello='{"type": "welcome", "host": "n7", "version": "b7"}')
    keys = f'node_from = "field:host"\nbuild_from = "field:version"\n{step}'
    async with opened(POSTED + keys, odd) as driver, driver.attach(ONE) as session:
        assert (session.node, session.build) == ("n7", "b7")


async def test_a_refused_greeting_names_its_node(odd, says, autojump_clock):
    odd.websocket = says(hello='{"type": "full", "host": "n7"}')
    keys = 'node_from = "field:host"\nconnect.hello = { expect.type = "welcome", refused.type = "full" }'
    async with opened(POSTED + keys, odd) as driver:
        with pytest.raises(AttachError) as raised:
            await open_and_close(driver.attach(ONE))
    assert node_and_build_of(raised.value) == ("n7", "unknown")


@pytest.mark.parametrize("status", [201, 403, 500])
@pytest.mark.parametrize(
    ("headers", "origin"),
    [
        ({"X-Node": "n2", "X-Build": "b2"}, ("n2", "b2")),
        ({"X-Node": "n2"}, ("n2", "unknown")),
        ({"X-Node": "n1"}, ("n1", "b1")),
        ({}, ("unknown", "unknown")),
    ],
)
async def test_a_send_gets_the_build_of_no_other_node(
    odd, says, beat, autojump_clock, status, headers, origin
):
    odd.websocket = says(headers=[("X-Node", "n1"), ("X-Build", "b1")])
    odd.rest = lambda _: httpx.Response(status, headers=headers)
    keys = 'node_from = "header:X-Node"\nconnect.take.build = "header:X-Build"'
    async with opened(POSTED + keys, odd) as driver, driver.attach(ONE):
        try:
            accepted = await driver.send(ONE, beat(ONE))
            found = accepted.node, accepted.build
        except DriverError as error:
            found = node_and_build_of(error)
    assert found == origin


@pytest.mark.parametrize("hangs", [False, True])
async def test_a_session_opens_although_the_marks_for_its_subscription_cannot_be_sent(
    odd, says, autojump_clock, hangs
):
    async def rest(request):
        await trio.sleep(60 * hangs)
        return httpx.Response(500)

    odd.websocket, odd.rest = says(), rest
    async with opened(POSTED + 'subscribe.frame = { join = "{room}" }', odd) as driver, driver.attach(ONE):
        assert len(odd.requests) == 3


async def test_slow_marks_are_no_slow_connection(odd, says, autojump_clock):
    async def rest(request):
        await trio.sleep(60)

    odd.websocket, odd.rest = says(), rest
    with Stopwatch() as watch:
        async with (
            opened(POSTED + 'subscribe.frame = { join = "{room}" }', odd) as driver,
            driver.attach(ONE),
        ):
            assert trio.current_time() - watch.began_at < 0.5 < trio.current_time()


@pytest.mark.parametrize("status", [200, 403, 500])
async def test_a_read_of_the_history_has_its_own_node(odd, says, beat, autojump_clock, status):
    odd.websocket = says(headers=[("X-Node", "n1")])
    odd.rest = lambda _: httpx.Response(status, headers={"X-Node": "n2"}, json=[])
    keys = 'node_from = "header:X-Node"\nhistory = { get = "/messages", list = "." }'
    async with opened(POSTED + keys, odd) as driver, driver.attach(ONE):
        try:
            node = (await driver.stored(ONE, [beat(ONE)])).node
        except DriverError as error:
            node, _ = node_and_build_of(error)
    assert node == "n2"


@pytest.mark.parametrize("key", ["node_from", "connect.take.node"])
@pytest.mark.parametrize(("headers", "node"), [({"X-Node": "n2"}, "n2"), ({}, "unknown")])
async def test_a_send_over_http_has_its_own_node(odd, says, beat, autojump_clock, key, headers, node):
    odd.websocket, odd.rest = says(headers=[("X-Node", "n1")]), lambda _: httpx.Response(200, headers=headers)
    async with opened(f'{POSTED}{key} = "header:X-Node"', odd) as driver, driver.attach(ONE) as session:
        assert (session.node, (await driver.send(ONE, beat(ONE))).node) == ("n1", node)


async def test_a_send_has_the_sticky_cookie_of_its_own_newest_session(odd, says, beat, autojump_clock):
    numbers, other = count(1), structs.replace(TWO, url=ONE.url)

    async def websocket(stream):
        await says(headers=[("Set-Cookie", f"lb=n{next(numbers)}")])(stream)

    def rest(request):
        cookies = [("Set-Cookie", "login=1"), ("Set-Cookie", "lb=n0")]
        return httpx.Response(200, headers=cookies if request.url.path == "/in" else [])

    async def sent_by(canary):
        return (await driver.send(canary, beat(canary))).node, odd.requests[-1].headers["cookie"]

    odd.websocket, odd.rest = websocket, rest
    keys = 'user = "shared"\nlogin.get = "/in"\nnode_from = "cookie:lb"'
    async with opened(POSTED + keys, odd) as driver, driver.attach(ONE), driver.attach(other):
        assert isinstance(driver, EarlyConnection)
        async with driver.attach(ONE):
            assert await sent_by(ONE) == ("n3", "login=1; lb=n3")
        assert await sent_by(ONE) == ("n1", "login=1; lb=n1")
        assert await sent_by(other) == ("n2", "login=1; lb=n2")


def test_a_sticky_cookie_goes_to_no_other_host():
    identity, headers = ClientIdentity(0, "chat.test", ["lb"]), {}
    identity.keep_cookies("chat.test", httpx.Headers({"set-cookie": "lb=n1"}))
    identity.set_cookies("files.test", headers)
    assert (identity.cookie("lb"), headers) == ("n1", {})


async def test_each_attempt_takes_the_next_proxy(nursery):
    proxies = [ForwardProxy(credentials="needs:password") for _ in range(2)]
    for proxy in proxies:
        await nursery.start(proxy.serve)
    async with opened(f"{PHOENIX}proxy = {[proxy.url for proxy in proxies]}", Sockets()) as driver:
        for proxy in proxies * 2:
            with pytest.raises(OwnFault, match=proxy.url):
                await open_and_close(driver.attach(ONE))


async def test_a_connection_is_used_again_only_from_its_own_address(nursery):
    async def answer(stream):
        async for _ in stream:
            host, port = stream.socket.getpeername()
            await stream.send_all(f"HTTP/1.1 204 OK\r\nHost: {host}\r\nPort: {port}\r\n\r\n".encode())

    (listener,) = await nursery.start(partial(trio.serve_tcp, answer, 0, host="127.0.0.1"))
    url, sources, peers = (
        f"http://127.0.0.1:{listener.socket.getsockname()[1]}",
        ("127.0.0.2", "127.0.0.3"),
        [],
    )
    transport = Sockets(shard=replace(SHARD, source_addresses=sources)).transport()
    async with httpx.AsyncClient(transport=transport, timeout=None) as client:
        for source in (0, 1, 0, 1):
            with connecting_as(ClientIdentity(source)):
                peers.append((await client.get(url, extensions={REPEATABLE: True})).headers)
    assert tuple(peer["host"] for peer in peers[:2]) == sources
    assert peers[:2] == peers[2:]


def test_a_source_address_of_another_machine_is_refused_before_any_connection():
    with pytest.raises(SourceAddressError, match=r"shards\.chat\.source_addresses: .* 192\.0\.2\.1"):
        opened(PHOENIX + 'source_addresses = ["192.0.2.1"]', Sockets())


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ('node_from = "X-Node"', "node_from: must be `header:NAME`"),
        ('node_from = "header:X Node"', "node_from: must be"),
        ('node_from = "field:"', "node_from: must be"),
        ('build_from = "cookie:lb"', "build_from: must be `header:NAME` or `field:PATH`"),
        ('sticky_cookies = ["lb=1"]', "only names"),
        ('source_addresses = ["127.0.0.0/24"]', "single IP addresses"),
        ('source_addresses = ["127.0.0.1", "::1"]', "mixes"),
        ('source_addresses = ["127.0.0.1"]\nproxy = "env"', "only the proxy's address"),
        ("ip_version = 5", "must be 4 or 6"),
        ("ip_version = 4", "needs `address_per_node`"),
        ("proxy = []", "whole URLs"),
        ('proxy = ["http://a", "socks5://b"]', "of the type socks5"),
        ('proxy = ["http://a", "http://u:p@b"]', "credentials"),
    ],
)
def test_a_wrong_key_is_one_problem(line, words):
    with pytest.raises(ConfigError, match=words) as raised:
        described(PHOENIX + line)
    assert len(raised.value.problems) == 1

"""Each driver follows the login policy: against a server in memory, with attempts as frequent as those of a
canary.
"""

import json
import math
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from urllib.parse import urlsplit

import httpx
import jwt
import pytest
import trio
from msgspec import structs

from canary.config import Secret
from canary.drivers import (
    DriverError,
    LoginExpired,
    LoginHeld,
    Unauthorized,
    centrifugo,
    custom,
    stream,
    xmpp,
)
from canary.drivers.logins import LockedOut
from canary.drivers.probes import LogIn
from canary.events import CanaryName
from canary.fleet.preparation import prepare_a_part
from tests.drivers.centrifugo.server import RESULTS, Server, error
from tests.drivers.conftest import CANARIES, FLEET, SHARD, open_and_close
from tests.drivers.custom.chats import described
from tests.drivers.logins.chat import FRAME, LOGIN, SESSION, Chat
from tests.drivers.matrixserver import Homeserver, at_path, open_on, refused
from tests.drivers.xmpp import accounts
from tests.drivers.xmppserver import SASL, XmppServer

CENTRIFUGO = replace(SHARD, driver=centrifugo.CAPABILITIES, options={})


async def attach_for(seconds, driver, canaries):
    """Let each canary open a session every two seconds, and count the types of the errors."""
    errors = Counter()

    async def insist(canary):
        while True:
            try:
                async with driver.attach(canary):
                    errors[None] += 1
            except DriverError as raised:
                errors[type(raised)] += 1
            await trio.sleep(2)

    with trio.move_on_after(seconds):
        async with trio.open_nursery() as nursery:
            for canary in canaries:
                nursery.start_soon(insist, canary)
    return errors


def refusing_handshakes(handshakes, status, retry_after):
    async def serve(connection):
        handshakes.append(await connection.receive_some())
        await connection.send_all(
            b"HTTP/1.1 %d No\r\nRetry-After: %d\r\nContent-Length: 0\r\n\r\n" % (status, retry_after)
        )

    return serve


@pytest.mark.parametrize(
    ("plugin", "shard"),
    [(stream, SHARD), (centrifugo, CENTRIFUGO), (xmpp, accounts.SHARD)],
    ids=["stream", "centrifugo", "xmpp"],
)
async def test_a_handshake_with_retry_after_is_not_repeated_before_that_time(
    odd, plugin, shard, autojump_clock
):
    handshakes = []
    odd.websocket = refusing_handshakes(handshakes, 429, 100)
    async with plugin.open_driver(shard, FLEET, 1.0, odd) as driver:
        errors = await attach_for(150, driver, [accounts.CANARY])
    assert (len(handshakes), errors.keys()) == (2, {LoginHeld, LockedOut})


# --- XMPP ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("condition", ["not-authorized", "credentials-expired", "account-disabled"])
async def test_xmpp_repeats_a_refused_password_only_when_it_has_changed(
    nursery, beat, condition, autojump_clock
):
    server, password = XmppServer(nursery), ["old"]
    canaries = [structs.replace(accounts.CANARY, name=CanaryName(f"bird{n}")) for n in range(5)]
    server.passwords = {canary.name: "new" for canary in canaries}
    server.odd["auth"] = lambda _: [f"<failure {SASL}><{condition}/></failure>"]
    shard = replace(accounts.SHARD, secret=Secret("old", lambda: password[0]))
    async with xmpp.open_driver(shard, FLEET, 1.0, server) as driver:
        assert (await attach_for(5, driver, canaries)).keys() == {Unauthorized}
        for canary in canaries[:3]:
            with suppress(DriverError):
                await driver.send(canary, beat(canary))
            with suppress(DriverError):
                await driver.stored(canary, [beat(canary)])
            with suppress(DriverError):
                await driver.perform(canary, LogIn("probe", "channel", ""))
        assert sum("<auth" in frame for frame in server.heard) == 2
        del server.odd["auth"]
        password[0] = "new"
        assert await attach_for(1, driver, canaries) == {None: 5}


async def test_xmpp_waits_while_the_server_bans_its_address(nursery, autojump_clock):
    server = XmppServer(nursery)
    ban = '<stream:error xmlns:stream="http://etherx.jabber.org/streams"><policy-violation/></stream:error>'
    server.odd["open"] = lambda _: [ban]
    async with xmpp.open_driver(accounts.SHARD, FLEET, 1.0, server) as driver:
        assert (await attach_for(50, driver, [accounts.CANARY])).keys() == {LoginHeld}
    assert sum("<open" in frame for frame in server.heard) == 1


# --- Matrix -------------------------------------------------------------------------------------------------


async def test_matrix_repeats_a_refused_password_only_after_a_pause(autojump_clock):
    homeserver = Homeserver(passwords={canary.name: "another" for canary in CANARIES})
    async with open_on(homeserver) as driver:
        assert (await attach_for(200, driver, CANARIES)).keys() == {Unauthorized, LoginHeld}
    logins = Counter(json.loads(login.content)["identifier"]["user"] for login in homeserver.asked("/login"))
    assert set(logins.values()) == {2}


async def test_matrix_waits_for_all_of_retry_after_ms(autojump_clock):
    homeserver = Homeserver()
    async with open_on(homeserver) as driver:
        await driver.prepare(CANARIES[:1])
        homeserver.tokens.clear()
        homeserver.requests.clear()
        limit = {"status": 429, "code": "M_LIMIT_EXCEEDED", "retry_after_ms": 333_000}
        homeserver.odd = at_path("/login", refused(**limit))
        assert (await attach_for(330, driver, CANARIES[:1])).keys() == {LoginHeld}
        assert len(homeserver.asked("/login")) == 1
        homeserver.odd = lambda _: None
        assert None in await attach_for(10, driver, CANARIES[:1])


async def test_a_homeserver_that_rejects_every_token_gets_few_logins_and_is_blamed(autojump_clock):
    homeserver = Homeserver()
    async with open_on(homeserver) as driver:
        await driver.prepare(CANARIES[:1])
        homeserver.requests.clear()
        homeserver.odd = at_path("/sync", refused(401, "M_UNKNOWN_TOKEN"))
        errors = await attach_for(60, driver, CANARIES[:1])
    assert not errors.keys() & {None, LoginHeld}
    assert len(homeserver.asked("/login")) <= 4


# --- Stream and Centrifugo ----------------------------------------------------------------------------------


async def test_stream_repeats_a_refused_secret_less_and_less_often(odd, says, autojump_clock):
    handshakes = []
    hello = '{"type": "connection.error", "error": {"code": 43, "message": "signature", "StatusCode": 401}}'
    odd.websocket = says(hello=hello, asked=handshakes)
    async with stream.open_driver(SHARD, FLEET, 1.0, odd) as driver:
        errors = await attach_for(120, driver, CANARIES[:1])
    assert all(issubclass(kind, Unauthorized) for kind in errors)
    assert len(handshakes) == 2 * 10  # each attempt renews its token once


async def test_stream_waits_for_the_limit_of_a_call_that_opens_a_session(odd, autojump_clock):
    odd.rest = lambda _: httpx.Response(
        429, json={"code": 9, "message": "many"}, headers={"Retry-After": "100"}
    )
    async with stream.open_driver(SHARD, FLEET, 1.0, odd) as driver:
        assert (await attach_for(90, driver, CANARIES[:1])).keys() == {LoginHeld}
    assert len(odd.requests) == 1


@pytest.mark.parametrize(
    ("code", "raised", "attempts"), [(109, {Unauthorized}, 10), (111, {LoginHeld, LockedOut}, 6)]
)
async def test_centrifugo_repeats_a_refused_connect_less_and_less_often(
    odd, code, raised, attempts, autojump_clock
):
    server = Server()
    odd.websocket, server.results["connect"] = server.serve, error(code)
    async with centrifugo.open_driver(CENTRIFUGO, FLEET, 1.0, odd) as driver:
        assert (await attach_for(120, driver, CANARIES[:1])).keys() == raised
    assert len(server.asked("connect")) == attempts


@pytest.fixture
def issued(tmp_path, autojump_clock, odd):
    """Return a shard whose `token_command` prints a file, and a function that writes a token with some
    seconds of life there.
    """
    autojump_clock.autojump_threshold = math.inf  # the command runs in real time

    def issue(life_s):
        claims = {"sub": CANARIES[0].name, "exp": odd.wall() + life_s}
        (tmp_path / "token").write_text(token := jwt.encode(claims, jwt.Key.from_secret("k" * 32)))
        return token

    return replace(CENTRIFUGO, token_command=("cat", str(tmp_path / "token"))), issue


async def test_centrifugo_renews_an_issued_token_at_a_connect_and_excuses_its_expiry(
    odd, issued, autojump_clock
):
    server, (shard, issue) = Server(), issued
    odd.websocket, revoked = server.serve, issue(1000)
    async with centrifugo.open_driver(shard, FLEET, 1.0, odd) as driver:
        await open_and_close(driver.attach(CANARIES[0]))
        autojump_clock.jump(10)
        issue(20)
        server.results["connect"] = lambda command: (
            error(109) if command["token"] == revoked else RESULTS["connect"]
        )
        async with driver.attach(CANARIES[0]) as session:
            autojump_clock.jump(20)
            await server.close(3005)
            with pytest.raises(LoginExpired):
                await anext(session.receipts())


# --- a password that has never worked -----------------------------------------------------------------------


def mistyped(name, odd, nursery, canaries):
    """Return the block of a driver whose chat refuses its password at every node."""
    if name == "matrix":
        return open_on(Homeserver(passwords={canary.name: "another" for canary in canaries}))
    if name == "xmpp":
        server = XmppServer(nursery)
        server.passwords = {canary.name: "another" for canary in canaries}
        server.registers = False
        return xmpp.open_driver(accounts.SHARD, FLEET, 1.0, server)
    chat, login = Chat(), LOGIN
    chat.password, odd.websocket, odd.rest = "another", chat.serve, chat.rest
    if name == "custom with status 200":
        chat.wrong_password_form = lambda: httpx.Response(200, json={"token": "", "state": 7})
        login = LOGIN.replace("take =", "expect = { state = 1 }, take =")
    return custom.open_driver(described(login + SESSION + FRAME).shards[0], FLEET, 1.0, odd)


@pytest.mark.parametrize("nodes", [1, 2, 3, 10])
@pytest.mark.parametrize("name", ["custom", "custom with status 200", "matrix", "xmpp"])
async def test_no_part_of_a_shard_is_prepared_with_a_mistyped_password(
    name, nodes, odd, nursery, autojump_clock
):
    first = accounts.CANARY if name == "xmpp" else CANARIES[0]
    host = urlsplit(first.url).hostname
    canaries = [
        structs.replace(first, name=CanaryName(f"bird{n}"), url=first.url.replace(host, f"127.0.0.{n + 1}"))
        for n in range(nodes)
    ]
    async with mistyped(name, odd, nursery, canaries) as driver:

        async def prepare(some):
            try:
                await driver.prepare(some)
            except DriverError as raised:
                return raised
            return None

        assert isinstance(await prepare(canaries), Unauthorized)
        assert await prepare_a_part(prepare, canaries) == []

"""Behind a load balancer, a new login excuses a refusal or a close only if the old one has expired."""

from contextlib import asynccontextmanager
from dataclasses import replace
from itertools import count

import httpx
import pytest
import trio

from canary.config.records import NodeFrom
from canary.drivers import LoginExpired, SenderRefused, SendRefused, SessionEnded
from canary.drivers.custom import open_driver
from canary.drivers.custom.remedy import ONLY_SESSION_KEPT_S
from canary.drivers.logins.refusals import names_expiry
from tests.drivers.custom.chats import ONE, described
from tests.drivers.logins.chat import FRAME, LOGIN, NO, OK, POST, SESSION, Chat

NAMELESS = LOGIN + SESSION + FRAME
NAMED = LOGIN + SESSION.replace('"ok" } }', '"ok" }, take = { node = "node" } }') + FRAME
ONE_SESSION = NAMED.replace('path = "/ws"', 'path = "/ws", overlap = false')


class Nodes(Chat):
    """Sessions and posts go to the nodes of `pool` in turn. Those in `faulty` refuse all sends."""

    def __init__(self, error=""):
        super().__init__(self.refuse)
        self.pool, self.faulty, self.error = ["n1", "n2", "n3"], set(), error
        self.turns, self.nodes = count(), {}

    def next_node(self):
        return self.pool[next(self.turns) % len(self.pool)]

    def refuse(self, client=None):
        return client.send(NO | {"error": self.error}) if client else httpx.Response(401)

    def handle(self, client, frame):
        if frame["type"] == "join":
            client.topics[frame["room"]], self.nodes[client] = None, self.next_node()
            return client.send(OK | {"node": self.nodes[client]})
        return self.refuse(client) if self.nodes[client] in self.faulty else super().handle(client, frame)

    def rest(self, request):
        if request.url.path != "/say":
            return super().rest(request)
        node = self.next_node()
        response = self.refuse() if node in self.faulty else super().rest(request)
        response.headers["X-Node"] = node
        return response

    def expire_logins(self):
        self.expiries = dict.fromkeys(self.expiries, 0.0)


@pytest.fixture
def on_n1(odd, beat):
    """Yields a session on n1 that has worked, and a function that returns the results of some sends."""

    @asynccontextmanager
    async def opened(chat, description):
        odd.websocket, odd.rest = chat.serve, chat.rest
        chat.turns = count(-1 if FRAME in description else 0)  # the second connection sends the frames
        config, numbers = described(description), count()
        shard = replace(config.shards[0], node_from=NodeFrom("header", "X-Node"))

        async def send():
            await trio.sleep(1)
            try:
                await driver.send(ONE, beat(ONE, next(numbers)))
            except SendRefused as refusal:
                return "excused" if isinstance(refusal, SenderRefused) else "failed"
            return "ok"

        async def sends(times):
            return [await send() for _ in range(times)]

        async with open_driver(shard, config.fleet, 1.0, odd) as driver, driver.attach(ONE) as session:
            assert await sends(3) == ["ok"] * 3
            yield session, sends

    return opened


@pytest.mark.parametrize("description", [NAMED, NAMELESS], ids=["named", "nameless"])
@pytest.mark.parametrize("pool", [["n2", "n3"], ["n1", "n2", "n3"]], ids=["drained", "in service"])
async def test_the_session_on_a_node_that_refuses_sends_stays_until_the_repair(
    on_n1, autojump_clock, description, pool
):
    chat = Nodes("unauthorized")
    async with on_n1(chat, description) as (session, sends):
        chat.pool, chat.faulty = pool, {"n1"}
        assert await sends(30) == ["failed"] * 30
        chat.faulty = set()
        assert await sends(1) == ["ok"]
        assert session.is_open
    assert len(chat.login_times) <= 5


@pytest.mark.parametrize("description", [NAMED, NAMELESS], ids=["named", "nameless"])
async def test_an_expiry_without_words_is_excused_once_the_new_login_has_worked(
    on_n1, autojump_clock, description
):
    chat = Nodes()
    async with on_n1(chat, description) as (session, sends):
        chat.expire_logins()
        assert await sends(2) == ["excused", "ok"]
        assert not session.is_open


async def test_a_login_that_expires_during_a_failure_is_renewed_after_the_repair(on_n1, autojump_clock):
    chat = Nodes()
    async with on_n1(chat, NAMED) as (_, sends):
        chat.faulty = {"n1"}
        assert await sends(5) == ["failed"] * 5
        chat.faulty = set()
        chat.expire_logins()
        assert (await sends(8))[-1] == "ok"


@pytest.mark.parametrize("description", [NAMED, ONE_SESSION], ids=["named", "one session"])
async def test_a_stated_expiry_is_obeyed_on_a_drained_node(on_n1, autojump_clock, description):
    chat = Nodes("jwt expired")
    async with on_n1(chat, description) as (_, sends):
        chat.pool = ["n2"]
        chat.expire_logins()
        assert await sends(2) == ["excused", "ok"]


async def test_the_only_session_of_a_user_is_kept_long_enough_for_a_page(on_n1, autojump_clock):
    chat = Nodes("no database")
    async with on_n1(chat, ONE_SESSION) as (_, sends):
        chat.pool, chat.faulty = ["n2"], {"n1"}
        kept_until = trio.current_time() + ONLY_SESSION_KEPT_S
        while trio.current_time() < kept_until:
            assert await sends(1) == ["failed"]
        assert (await sends(25))[-1] == "ok"


async def test_a_node_that_refuses_each_post_is_excused_only_once(on_n1, autojump_clock):
    chat = Nodes()
    async with on_n1(chat, LOGIN + SESSION + POST) as (_, sends):
        chat.faulty = {"n1"}
        results = await sends(30)
    assert (results.count("excused"), results.count("failed"), len(chat.login_times)) == (1, 9, 2)


def test_only_the_expiry_of_a_login_is_one():
    assert all(map(names_expiry, ["TokenExpiredError", "Your session has expired", '{"error":"expired"}']))
    assert not any(map(names_expiry, ["certificate has expired", "lock timeout expired", "invalid token"]))


async def test_the_node_is_found_although_round_robin_leads_each_session_past_it(on_n1, autojump_clock):
    chat = Nodes()
    async with on_n1(chat, NAMED) as (_, sends):
        chat.pool, chat.turns = ["n1", "n2"], count()
        chat.expire_logins()
        assert await sends(1) == ["excused"]


class NodesWithTickets(Nodes):
    """A login opens the two connections of one session, which then needs it no more."""

    def refusal(self, client):
        others = [one for one in self.clients if one is not client]
        return 401 if sum(one.query["token"] == client.query["token"] for one in others) >= 2 else 0


@pytest.mark.parametrize(
    ("kind", "pool", "close", "is_excused"),
    [
        pytest.param(Nodes, ["n1", "n2", "n3"], (1000, ""), True, id="only a new login works there"),
        pytest.param(Nodes, ["n2"], (1000, "token expired"), True, id="stated in a drain"),
        pytest.param(Nodes, ["n2"], (1008, ""), False, id="works only elsewhere"),
        pytest.param(Nodes, ["n1", "n2", "n3"], (1011, ""), False, id="failure of the server"),
        pytest.param(NodesWithTickets, ["n1", "n2", "n3"], (1000, ""), False, id="one-time tickets"),
    ],
)
async def test_a_close_is_not_excused_just_because_its_login_no_longer_connects(
    on_n1, autojump_clock, kind, pool, close, is_excused
):
    chat = kind()
    async with on_n1(chat, NAMED) as (session, _):
        chat.pool = pool
        chat.expire_logins()
        for client in chat.clients:
            client.protocol.send_close(*close)
            client.flush()
        with pytest.raises(SessionEnded) as ending:
            await session.pass_receipts(lambda receipt: None)
    assert isinstance(ending.value, LoginExpired) == is_excused

"""A real reserve finds a connection limit that is nearly reached, and takes no other fault for one."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from math import inf
from random import Random

import pytest
import trio

from canary.drivers import AttachError, Unauthorized
from canary.drivers.logins import TooManyLogins
from canary.events.fleet_memory import FleetMemory
from canary.fleet.client import Client, keep_sessions
from canary.fleet.placement.spare import FreeConnections, find_limit
from canary.fleet.reserve import Reserve, ReserveClient
from canary.plan import make_plan
from tests.fleet.planned import PlannedSession
from tests.support.one_address import one_address

FULL = "HTTP 503: too many connections"
WANTED = 4


class LimitedChat:
    """A driver with room for `free` sessions of the reserve. `fail` gets each further attempt's number."""

    def __init__(self, free: float = inf, fail: Callable[[int], None] = lambda _: None, opens_s=0.02) -> None:
        self.free, self.fail, self.opens_s = free, fail, opens_s
        self.sessions, self.with_idle_connections = [], set()
        self.attempts, self.facts = 0, []

    async def add_users(self, users, creator) -> None:
        self.with_idle_connections.update(user.name for user in users)

    async def close_user(self, user) -> None:
        self.with_idle_connections.discard(user.name)

    @asynccontextmanager
    async def attach(self, canary) -> AsyncIterator[PlannedSession]:
        self.attempts += 1
        await trio.sleep(self.opens_s)
        if len(self.sessions) >= self.free:
            raise AttachError(FULL)
        self.fail(self.attempts)
        self.sessions.append(canary.name)
        try:
            yield PlannedSession()
        finally:
            self.sessions.remove(canary.name)

    async def tell(self, fact) -> None:
        self.facts.append(fact)


async def limit_of(chat: LimitedChat, may_pay: bool = True) -> FreeConnections | None:
    """Return the result of `find_limit`, which must leave nothing open and report nothing to the judge."""
    plan = make_plan(one_address('node_from = "header:X-Node"'), Random(1), outsiders=False)
    planned = [Client(one, chat, chat.tell, None, Random(1), inf) for one in plan.canaries]
    idle = [ReserveClient(one, chat, chat.tell, None, Random(1), inf) for one in plan.reserve]
    reserve = Reserve(plan, [*planned, *idle], FleetMemory(), lambda _: False, lambda _: None)
    async with trio.open_nursery() as sessions:
        sessions.start_soon(keep_sessions, idle, sessions)
        await trio.sleep(0.1)
        found = await find_limit(reserve, WANTED, lambda _: may_pay)
        assert all(one.is_idle for one in idle)
        sessions.cancel_scope.cancel()
    assert (chat.sessions, chat.with_idle_connections, chat.facts) == ([], set(), [])
    return found


@pytest.mark.parametrize("free", range(1, WANTED))
async def test_too_few_free_connections_are_a_limit(autojump_clock, free):
    assert await limit_of(LimitedChat(free)) == FreeConnections(free, FULL)


async def test_enough_free_connections_cost_one_attempt_each(autojump_clock):
    chat = LimitedChat(WANTED)
    assert await limit_of(chat) is None
    assert chat.attempts == WANTED


@pytest.mark.parametrize(
    "is_refused",
    [lambda _: True, lambda attempt: attempt % 3 != 0, lambda attempt: attempt > 2],
    ids=["outage", "two of three nodes", "account on a faulty node"],
)
async def test_refusals_that_do_not_depend_on_the_open_sessions_are_no_limit(autojump_clock, is_refused):
    def fail(attempt: int) -> None:
        if is_refused(attempt):
            raise AttachError("HTTP 502")

    assert await limit_of(LimitedChat(fail=fail)) is None


@pytest.mark.parametrize("error", [TooManyLogins("HTTP 429"), Unauthorized("HTTP 401", "check the secret")])
async def test_a_refused_login_is_not_repeated(autojump_clock, error):
    def fail(attempt: int) -> None:
        if attempt == 2:
            raise error

    chat = LimitedChat(fail=fail)
    assert await limit_of(chat) is None
    assert chat.attempts == 2


async def test_a_slow_refusal_is_not_repeated(autojump_clock):
    chat = LimitedChat(free=1, opens_s=5.0)
    assert await limit_of(chat) is None
    assert chat.attempts == 2


async def test_a_slow_chat_ends_the_count(autojump_clock):
    chat = LimitedChat(opens_s=6.0)
    assert await limit_of(chat) is None
    assert chat.attempts == 2


async def test_an_empty_budget_permits_no_attempt(autojump_clock):
    chat = LimitedChat(free=1)
    assert await limit_of(chat, may_pay=False) is None
    assert chat.attempts == 0

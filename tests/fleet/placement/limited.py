"""A real reserve on a chat that limits its sessions."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from math import inf
from random import Random

import trio

from canary.drivers import AttachError
from canary.events.fleet_memory import FleetMemory
from canary.fleet.client import Client, keep_sessions
from canary.fleet.reserve import Reserve, ReserveClient
from canary.plan import make_plan
from tests.fleet.planned import PlannedSession
from tests.support.one_address import one_address

FULL = AttachError("HTTP 503: too many connections")


class LimitedChat:
    """A driver with room for `free` sessions of the reserve. `fail` gets each further attempt's number."""

    def __init__(
        self, free: float = inf, fail: Callable[[int], None] = lambda _: None, opens_s=0.02, refusal=FULL
    ) -> None:
        self.free, self.fail, self.opens_s, self.refusal = free, fail, opens_s, refusal
        self.sessions, self.with_idle_connections = [], set()
        self.attempted_at, self.facts = [], []

    @property
    def attempts(self) -> int:
        return len(self.attempted_at)

    async def add_users(self, users, creator) -> None:
        self.with_idle_connections.update(user.name for user in users)

    async def close_user(self, user) -> None:
        self.with_idle_connections.discard(user.name)

    @asynccontextmanager
    async def attach(self, canary) -> AsyncIterator[PlannedSession]:
        self.attempted_at.append(trio.current_time())
        await trio.sleep(self.opens_s)
        if len(self.sessions) >= self.free:
            raise self.refusal
        self.fail(self.attempts)
        self.sessions.append(canary.name)
        try:
            yield PlannedSession()
        finally:
            self.sessions.remove(canary.name)

    async def tell(self, fact) -> None:
        self.facts.append(fact)


@asynccontextmanager
async def reserve_on(chat: LimitedChat) -> AsyncIterator[Reserve]:
    """Yield an idle reserve. The block must leave nothing open, and report nothing to the judge."""
    plan = make_plan(one_address('node_from = "header:X-Node"'), Random(1), outsiders=False)
    planned = [Client(one, chat, chat.tell, None, Random(1), inf) for one in plan.canaries]
    idle = [ReserveClient(one, chat, chat.tell, None, Random(1), inf) for one in plan.reserve]
    async with trio.open_nursery() as sessions:
        sessions.start_soon(keep_sessions, idle, sessions)
        await trio.sleep(0.1)
        yield Reserve(plan, [*planned, *idle], FleetMemory(), lambda _: False, lambda _: None)
        assert all(one.is_idle for one in idle)
        sessions.cancel_scope.cancel()
    assert (chat.sessions, chat.with_idle_connections, chat.facts) == ([], set(), [])

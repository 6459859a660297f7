"""When added canaries are given back. A rolling restart is not taken for a limit, and does not hide one."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from math import inf
from random import Random

import pytest
import trio

from canary.drivers.logins import TooManyLogins
from canary.events import UNKNOWN, Aspect, Detached, HeartbeatId, Refused, Tried
from canary.events.fleet_memory import ConnectionLimit
from canary.fleet.placement.grace import RENEWED_S, Grace
from canary.fleet.placement.headroom import QUIET_MIN_S, Headroom
from canary.fleet.placement.limit_signs import FAILURES, REACTION_S, Failure, Sign
from canary.fleet.placement.needs import Needs
from canary.fleet.reserve import Reserve
from canary.plan import make_plan
from tests.fleet.placement.limited import FULL, LimitedChat, reserve_on
from tests.support.one_address import one_address

ADDED = 6
EVICTED, RESTARTED = "replaced by a newer session", "1001 (going away)"
NODES = [f"n{number}" for number in range(FAILURES)]


class Shard:
    """The failures that a test reports to a real `Headroom`."""

    def __init__(self, reserve: Reserve) -> None:
        plan = make_plan(one_address("period = '2s'"), Random(1), outsiders=False)
        self.reserve, self.limits, self.said = reserve, {}, []
        timing, needs = plan.config.heartbeat, Needs(plan, {})
        self.headroom = Headroom(
            reserve, timing, self.limits, needs, trio.current_time, self.said.append, is_check=False
        )
        self._client = reserve.planned[0]

    async def evict(self, node: str, error: str = EVICTED) -> None:
        await self._drop(Failure(Sign.DISPLACED, trio.current_time(), node, UNKNOWN, error, is_oldest=True))

    async def restart(self, node: str) -> None:
        await self._drop(
            Failure(Sign.DROPPED, trio.current_time(), node, UNKNOWN, RESTARTED, fits_limit=False)
        )

    async def _drop(self, failure: Failure) -> None:
        await self._report(Detached(self._client.canary.name, failure.at, failure.reason), failure)

    async def refuse_session(self) -> None:
        now = trio.current_time()
        attempt = Tried(self._client.canary.name, Aspect.CONNECT, now, now, str(FULL))
        await self._report(attempt, Failure(Sign.NO_SESSION, now, UNKNOWN, UNKNOWN, str(FULL)))

    async def refuse_send(self, node: str) -> None:
        now = trio.current_time()
        refusal = Refused(HeartbeatId("e.c.1"), now, str(FULL))
        await self._report(refusal, Failure(Sign.NOT_SENT, now, node, UNKNOWN, str(FULL)))

    async def _report(self, fact, failure: Failure) -> None:
        self.headroom.observe(self._client, fact, failure)
        await trio.sleep(2 * REACTION_S)


@asynccontextmanager
async def settled_shard(chat: LimitedChat | None = None) -> AsyncIterator[Shard]:
    """Yield a shard whose added canaries have served long enough to count as harmless."""
    chat = chat or LimitedChat()
    async with reserve_on(chat) as reserve, trio.open_nursery() as tasks:
        shard = Shard(reserve)
        tasks.start_soon(shard.headroom.run)
        for client in reserve.idle[:ADDED]:
            client.enlist()
        await trio.sleep(2 * QUIET_MIN_S)
        assert reserve.serving == ADDED
        yield shard
        tasks.cancel_scope.cancel()
        with trio.CancelScope(shield=True):
            await reserve.give_back(0, ())
            await trio.sleep(1)
        chat.facts.clear()


async def test_a_rolling_restart_costs_no_added_canary(autojump_clock):
    async with settled_shard() as shard:
        await shard.restart("n9")
        for node in NODES:
            await shard.evict(node, RESTARTED)
            await shard.refuse_session()
        assert shard.reserve.serving == ADDED


async def test_evictions_with_different_errors_cost_no_added_canary(autojump_clock):
    async with settled_shard() as shard:
        for node in NODES:
            await shard.evict(node, f"{node} has crashed")
        assert shard.reserve.serving == ADDED


async def test_evictions_begin_a_test_during_a_restart(autojump_clock):
    async with settled_shard() as shard:
        for node in NODES:
            await shard.restart(node)
            await shard.evict(node)
        assert shard.reserve.serving < ADDED


async def test_a_restart_does_not_refute_a_test_for_evictions(autojump_clock):
    async with settled_shard() as shard:
        for node in NODES:
            await shard.evict(node)
        for node in NODES:
            await shard.restart(node)
        shard.headroom.note_session()
        await trio.sleep(QUIET_MIN_S)
        assert shard.limits[shard.reserve.shard].added_max == shard.reserve.serving < ADDED
        assert EVICTED in shard.said[0]


async def test_refusals_on_several_nodes_make_room_during_a_restart(autojump_clock):
    async with settled_shard() as shard:
        await shard.restart("n9")
        await shard.refuse_send("n1")
        await shard.refuse_session()
        await shard.refuse_session()
        assert shard.reserve.serving == ADDED
        await shard.refuse_send("n2")
        assert shard.reserve.serving == 0
        assert shard.limits == {}


async def test_at_a_known_limit_failed_sends_make_room_without_a_count(autojump_clock):
    chat = LimitedChat()
    async with settled_shard(chat) as shard:
        shard.limits[shard.reserve.shard] = ConnectionLimit(ADDED, trio.current_time(), 3600.0, False)
        attempts = chat.attempts
        await shard.refuse_send("n1")
        assert shard.reserve.serving == ADDED
        await shard.refuse_send(UNKNOWN)
        assert (shard.reserve.serving, chat.attempts) == (0, attempts)


@pytest.mark.parametrize(("free", "serving"), [(ADDED, 0), (inf, ADDED)], ids=["unclear", "no limit"])
async def test_failed_sends_make_room_unless_a_count_excludes_a_limit(autojump_clock, free, serving):
    async with settled_shard(LimitedChat(free, refusal=TooManyLogins("HTTP 429", 2.0))) as shard:
        await shard.refuse_send(UNKNOWN)
        shard.headroom.note_session()
        await trio.sleep(REACTION_S)
        assert shard.reserve.serving == serving


async def test_failed_sends_are_evidence_without_a_sign_of_a_limit(autojump_clock):
    async with settled_shard() as shard:
        assert not Grace(shard.headroom, period_s=2.0).covers(trio.current_time())


async def test_at_a_limit_the_first_periods_with_failed_sends_are_no_evidence(autojump_clock):
    async with settled_shard() as shard:
        for node in NODES:
            await shard.evict(node)
        await trio.sleep(QUIET_MIN_S / 2)
        grace = Grace(shard.headroom, period_s=2.0)
        assert [grace.covers(at) for at in range(12)] == [True] * 10 + [False] * 2
        # Rare failures get no new grace, so they page in the end.
        assert not grace.covers(RENEWED_S)
        assert not grace.covers(2 * RENEWED_S - 1)
        assert grace.covers(3 * RENEWED_S)

"""Real clients close their replaced sessions early only if a connection limit needs the connections."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from math import inf
from random import Random

import pytest
import trio

from canary.drivers import AttachError
from canary.events import Detached, HeartbeatId, Refused
from canary.fleet.client import CLOSED_EARLY, Client, keep_sessions
from canary.fleet.placement.limit_signs import FAILURES, LimitSigns
from canary.fleet.placement.overlaps import KNOWN_S, Overlaps
from canary.fleet.sender import RemoteInFlight
from canary.plan import make_plan
from tests.fleet.placement.limited import FULL, LimitedChat
from tests.support.one_address import one_address

CLIENTS, DEADLINE_S = 3, 5.0


class Fleet:
    """The planned clients of one address, and their placer and headroom. It accepts every session."""

    def __init__(self, chat: LimitedChat, has_remote_senders: bool, lacks_spare: bool) -> None:
        plan = make_plan(one_address(f"canaries = {CLIENTS}"), Random(1), outsiders=False)
        options = {"in_flight": RemoteInFlight(DEADLINE_S, inf), "reader": has_remote_senders or None}
        self.chat = chat
        self.clients = [
            Client(one, chat, chat.tell, None, Random(1), inf, **options) for one in plan.canaries
        ]
        self.lacks_spare, self.limit_errors = lacks_spare, []
        self.note_full_overlaps = self.limit_errors.append
        self.signs, self.overlaps = LimitSigns(self.clients), Overlaps(self.clients, self)
        self.ends_overlap = self.overlaps.must_end
        for client in self.clients:
            client.placer = self
            client.prepare_renewal()

    def is_at_limit(self) -> bool:
        return False

    def accepts(self, client, node, is_forced) -> bool:
        return True

    def observe(self, client, fact):
        self.overlaps.observe(client, fact, self.signs.failure_of(client, fact))
        return fact

    async def renew(self) -> int:
        """Renew a session, and return how many attempts to connect that causes within half a second."""
        client, before = self.clients[0], self.chat.attempts
        while not client.renew_early():  # noqa: ASYNC110 - each call is a further try
            await trio.sleep(1)
        await trio.sleep(0.5)
        return self.chat.attempts - before

    @property
    def ends(self) -> list[tuple[str, bool]]:
        return [(fact.reason, fact.bug) for fact in self.chat.facts if isinstance(fact, Detached)]


@asynccontextmanager
async def fleet_on(chat: LimitedChat, has_remote_senders=True, lacks_spare=False) -> AsyncIterator[Fleet]:
    fleet = Fleet(chat, has_remote_senders, lacks_spare)
    async with trio.open_nursery() as sessions:
        sessions.start_soon(keep_sessions, fleet.clients, sessions)
        await trio.sleep(1)
        yield fleet
        assert all(client.attached for client in fleet.clients)
        sessions.cancel_scope.cancel()


@pytest.mark.parametrize(("has_remote_senders", "attempts"), [(False, 1), (True, 2)])
async def test_an_overlap_that_leaves_a_connection_free_lasts(autojump_clock, has_remote_senders, attempts):
    async with fleet_on(LimitedChat(CLIENTS + 2), has_remote_senders) as fleet:
        assert await fleet.renew() == attempts
        await trio.sleep(DEADLINE_S)
        assert len(fleet.chat.sessions) == CLIENTS + 1
    assert fleet.ends == []


async def test_an_overlap_that_fills_the_limit_ends_and_voids_the_heartbeats_under_way(autojump_clock):
    async with fleet_on(LimitedChat(CLIENTS + 1)) as fleet:
        await fleet.renew()
        assert len(fleet.chat.sessions) == CLIENTS
    assert fleet.ends == [(CLOSED_EARLY, True)]


@pytest.mark.parametrize(("free", "sessions"), [(1, CLIENTS), (2, CLIENTS + 1)])
async def test_refused_sends_test_an_overlap_once(autojump_clock, free, sessions):
    async with fleet_on(LimitedChat(CLIENTS + free), has_remote_senders=False) as fleet:
        await fleet.renew()
        before = fleet.chat.attempts
        for _ in range(3):
            fleet.observe(fleet.clients[1], Refused(HeartbeatId("e.c.1"), trio.current_time(), "HTTP 503"))
            await trio.sleep(0.5)
        assert (fleet.chat.attempts, len(fleet.chat.sessions)) == (before + 1, sessions)


async def test_a_limit_that_keeps_ending_overlaps_is_tested_again_only_after_an_hour(autojump_clock):
    async with fleet_on(LimitedChat(CLIENTS + 1)) as fleet:
        assert [await fleet.renew() for _ in range(FAILURES + 2)] == [2] * FAILURES + [1, 1]
        assert len(fleet.chat.sessions) == CLIENTS
        assert fleet.limit_errors == [str(FULL)]
        fleet.chat.free = inf
        await trio.sleep(KNOWN_S)
        assert await fleet.renew() == 2
        assert len(fleet.chat.sessions) == CLIENTS + 1


async def test_refusals_that_also_come_without_an_overlap_are_no_limit(autojump_clock):
    def fail(attempt: int) -> None:
        if attempt > CLIENTS and attempt % 3 != 1:
            raise AttachError("HTTP 502")

    async with fleet_on(LimitedChat(fail=fail)) as fleet:
        for _ in range(2 * FAILURES):
            assert [await fleet.renew(), await fleet.renew()] == [2, 1]
        fleet.chat.fail = lambda _: None
        await fleet.renew()
        assert len(fleet.chat.sessions) == CLIENTS + 1


async def test_a_slow_refusal_ends_no_overlap(autojump_clock):
    async with fleet_on(LimitedChat(CLIENTS + 1)) as fleet:
        fleet.chat.opens_s = 2.0
        await fleet.renew()
        await trio.sleep(2 * DEADLINE_S)
    assert fleet.ends == []


async def test_without_spare_connections_an_overlap_ends_without_a_test(autojump_clock):
    async with fleet_on(LimitedChat(), lacks_spare=True) as fleet:
        assert await fleet.renew() == 1
        assert len(fleet.chat.sessions) == CLIENTS

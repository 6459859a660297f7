"""A real reserve finds a connection limit that is nearly reached, and takes no other fault for one."""

from types import SimpleNamespace

import pytest
import trio

from canary.drivers import AttachError, Unauthorized
from canary.drivers.logins import TooManyLogins
from canary.fleet.placement.spare import Finding, FreeConnections, count_free
from tests.fleet.placement.limited import FULL, LimitedChat, reserve_on

WANTED = 4


async def count_on(chat: LimitedChat) -> FreeConnections:
    async with reserve_on(chat) as reserve:
        return await count_free(reserve, WANTED)


@pytest.mark.parametrize("refusal", [FULL, TooManyLogins("HTTP 429", 2.0)], ids=["503", "429"])
@pytest.mark.parametrize("free", range(1, WANTED))
async def test_too_few_free_connections_are_a_limit(autojump_clock, free, refusal):
    found = await count_on(LimitedChat(free, refusal=refusal))
    assert found == FreeConnections(Finding.LIMIT, free, str(refusal))


async def test_enough_free_connections_cost_one_attempt_each(autojump_clock):
    chat = LimitedChat(WANTED)
    assert await count_on(chat) == FreeConnections(Finding.NO_LIMIT, WANTED)
    assert chat.attempts == WANTED


async def test_a_count_reports_the_node_of_each_session(autojump_clock):
    nodes = []
    async with reserve_on(LimitedChat()) as reserve:
        for client in reserve.clients:
            client.placer = SimpleNamespace(note_node=nodes.append)
        await count_free(reserve, WANTED)
    assert nodes == ["n"] * WANTED


@pytest.mark.parametrize(
    "is_refused",
    [lambda _: True, lambda attempt: attempt % 3 != 0, lambda attempt: attempt > 2],
    ids=["outage", "two of three nodes", "account on a faulty node"],
)
async def test_refusals_that_do_not_depend_on_the_open_sessions_are_no_limit(autojump_clock, is_refused):
    def fail(attempt: int) -> None:
        if is_refused(attempt):
            raise AttachError("HTTP 502")

    assert (await count_on(LimitedChat(fail=fail))).finding is not Finding.LIMIT


@pytest.mark.parametrize("burst", range(1, WANTED))
async def test_a_rate_limit_on_sessions_is_no_connection_limit(autojump_clock, burst):
    opened_at = []

    def fail(_: int) -> None:
        now = trio.current_time()
        if sum(at > now - 2.0 for at in opened_at) >= burst:
            raise TooManyLogins("HTTP 429", 2.0)
        opened_at.append(now)

    assert await count_on(LimitedChat(fail=fail)) == FreeConnections(Finding.OTHER_CAUSE, burst)


def failing_once(error: Exception) -> LimitedChat:
    def fail(attempt: int) -> None:
        if attempt == 2:
            raise error

    return LimitedChat(fail=fail)


async def test_a_rate_limit_on_logins_is_obeyed_and_is_no_connection_limit(autojump_clock):
    chat = failing_once(TooManyLogins("HTTP 429", 3.0))
    assert (await count_on(chat)).finding is Finding.UNCLEAR
    assert chat.attempted_at[2] >= chat.attempted_at[1] + 3.0


@pytest.mark.parametrize(
    "error", [TooManyLogins("HTTP 429", 60.0), Unauthorized("HTTP 401", "check the secret")]
)
async def test_a_long_wait_or_a_refused_account_ends_the_count(autojump_clock, error):
    chat = failing_once(error)
    assert (await count_on(chat)).finding is not Finding.LIMIT
    assert chat.attempts == 2


async def test_a_slow_refusal_is_not_repeated(autojump_clock):
    chat = LimitedChat(free=1, opens_s=2.0)
    assert (await count_on(chat)).finding is Finding.NO_LIMIT
    assert chat.attempts == 2


async def test_a_slow_chat_ends_the_count(autojump_clock):
    chat = LimitedChat(opens_s=6.0)
    assert (await count_on(chat)).finding is Finding.TOO_SLOW
    assert chat.attempts == 2


@pytest.mark.parametrize(("taken_from", "finding"), [(1, Finding.UNCLEAR), (2, Finding.OTHER_CAUSE)])
async def test_a_count_is_unclear_while_others_take_the_last_connection(autojump_clock, taken_from, finding):
    def fail(attempt: int) -> None:
        if attempt >= taken_from:
            raise FULL

    assert (await count_on(LimitedChat(fail=fail))).finding is finding


async def test_one_answer_of_a_rate_limit_leaves_a_count_unclear(autojump_clock):
    found = await count_on(LimitedChat(free=0, refusal=TooManyLogins("HTTP 429", 2.0)))
    assert found == FreeConnections(Finding.UNCLEAR, 0)

"""After a warning, a reserve grows only as far as a count of the free connections permits."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from canary.drivers.logins import TooManyLogins
from canary.events import UNKNOWN
from canary.fleet.placement.counts import (
    OTHER_CAUSES_MAX,
    RECENT_S,
    RETRY_S,
    SPARE_CONNECTIONS,
    VALID_S,
    Counts,
)
from canary.fleet.placement.limit_signs import Failure, LimitSigns, Sign
from canary.fleet.placement.spare import Finding
from canary.fleet.reserve import FIRST_PAUSE_S, Reserve
from tests.fleet.placement.limited import FULL, LimitedChat, reserve_on

QUIET_S, VACANT = 60.0, 2


@asynccontextmanager
async def warned(chat: LimitedChat, is_enabled: bool = True) -> AsyncIterator[tuple[Reserve, Counts]]:
    async with reserve_on(chat) as reserve:
        reserve.vacant_nodes = VACANT
        counts = Counts(reserve, LimitSigns(reserve.planned), QUIET_S, is_enabled)
        counts.note_warning(trio.current_time())
        yield reserve, counts


def failed_send(node: str) -> Failure:
    return Failure(Sign.NOT_SENT, trio.current_time(), node, UNKNOWN, str(FULL))


async def test_the_reserve_grows_after_a_count_that_finds_enough(autojump_clock):
    async with warned(LimitedChat(VACANT + SPARE_CONNECTIONS)) as (reserve, counts):
        assert not reserve.idle
        assert counts.is_due_for_growth(trio.current_time())
        assert (await counts.count()).finding is Finding.NO_LIMIT
        assert reserve.idle
        assert reserve.counted_max == VACANT


async def test_the_count_includes_the_canaries_for_the_vacant_nodes(autojump_clock):
    free = VACANT + SPARE_CONNECTIONS - 1
    async with warned(LimitedChat(free)) as (reserve, counts):
        assert (await counts.count()).number == free
        assert not reserve.idle


async def test_a_slow_count_permits_no_growth_and_is_not_repeated_soon(autojump_clock):
    async with warned(LimitedChat(opens_s=6.0)) as (reserve, counts):
        assert (await counts.count()).finding is Finding.TOO_SLOW
        assert not reserve.idle
        assert not counts.is_due_for_growth(trio.current_time() + RETRY_S)
        assert counts.is_due_for_growth(trio.current_time() + VALID_S)


async def test_a_warning_expires(autojump_clock):
    async with warned(LimitedChat()) as (reserve, counts):
        counts.expire_warning(trio.current_time() + QUIET_S - 1)
        assert not reserve.idle
        counts.expire_warning(trio.current_time() + QUIET_S)
        assert reserve.idle


async def test_a_spot_check_never_waits_for_a_count(autojump_clock):
    async with warned(LimitedChat(), is_enabled=False) as (reserve, _):
        assert reserve.idle


async def test_a_rate_limit_on_sessions_holds_the_reserve_only_for_a_few_counts(autojump_clock):
    def fail(attempt: int) -> None:
        if attempt % 2 == 0:
            raise TooManyLogins("HTTP 429", 60.0)

    async with warned(LimitedChat(fail=fail)) as (reserve, counts):
        for _ in range(OTHER_CAUSES_MAX):
            assert not reserve.idle
            assert (await counts.count()).finding is Finding.OTHER_CAUSE
            assert not counts.is_due_for_growth(trio.current_time())
            await trio.sleep(RETRY_S)
        counts.note_warning(trio.current_time())
        assert reserve.idle


async def test_refusals_that_do_not_recur_keep_the_reserve_waiting_for_a_count(autojump_clock):
    def fail(attempt: int) -> None:
        if attempt == 2:
            raise TooManyLogins("HTTP 429", 2.0)

    chat = LimitedChat(fail=fail)
    async with warned(chat) as (reserve, counts):
        for _ in range(OTHER_CAUSES_MAX):
            chat.attempted_at.clear()
            assert (await counts.count()).finding is Finding.UNCLEAR
        assert not reserve.idle


async def test_failures_that_go_on_repeat_a_count_only_after_a_pause(autojump_clock):
    async with warned(LimitedChat()) as (_, counts):
        await counts.count()
        now = trio.current_time()
        counts.note_failure(Failure(Sign.NOT_SENT, now + 1, UNKNOWN, UNKNOWN, "HTTP 429"), is_warning=True)
        assert not counts.is_due_for_failures(now + RECENT_S - 1)
        assert counts.is_due_for_failures(now + RECENT_S)


async def test_a_send_that_is_reported_only_after_a_count_is_still_a_warning(autojump_clock):
    async with reserve_on(LimitedChat()) as reserve:
        counts, failure = Counts(reserve, LimitSigns(reserve.planned), QUIET_S, True), failed_send(UNKNOWN)
        await counts.count()
        reserve.vacant_nodes = VACANT
        counts.note_failure(failure, is_warning=True)
        assert counts.is_due_for_growth(trio.current_time())


async def test_a_forgotten_failure_that_is_reported_again_needs_no_count(autojump_clock):
    async with warned(LimitedChat()) as (_, counts):
        failure = failed_send(UNKNOWN)
        await trio.sleep(1)
        counts.forget_failures()
        counts.note_failure(failure, is_warning=True)
        assert not counts.is_due_for_failures(trio.current_time())


async def test_a_count_for_failures_waits_until_the_reserve_may_connect(autojump_clock):
    async with warned(LimitedChat()) as (reserve, counts):
        counts.note_failure(failed_send("n1"), is_warning=False)
        counts.note_failure(failed_send(UNKNOWN), is_warning=False)
        reserve.note_failure(FULL)
        assert not counts.is_due_for_failures(trio.current_time())
        await trio.sleep(FIRST_PAUSE_S)
        assert counts.is_due_for_failures(trio.current_time())


async def test_sends_fail_widely_only_if_no_node_explains_it_and_not_for_long(autojump_clock):
    async with warned(LimitedChat()) as (_, counts):
        for node in ("n1", "n2", "n3"):
            assert not counts.do_sends_fail_widely(trio.current_time())
            counts.note_failure(failed_send(node), is_warning=False)
        assert counts.do_sends_fail_widely(trio.current_time())
        assert not counts.do_sends_fail_widely(trio.current_time() + VALID_S)

"""The pauses of `LoginPolicy` and the decisions of `Renewal`, in virtual time."""

import time
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from email.utils import formatdate

import msgspec
import pytest
import trio
from trio.testing import MockClock

from canary.config import Secret
from canary.drivers import AttachError, DriverError, LoginHeld, Unauthorized, Unreachable
from canary.drivers.logins import LockedOut, LoginPolicy, Renewal, limit_in
from canary.drivers.logins.memory import logging_refusals, storing_logins
from canary.drivers.net.pinning import PIN, Pin
from canary.events.passwords import Passwords
from tests.drivers import conftest

LOCKING = conftest.SHARD
SHARD = replace(LOCKING, driver=replace(LOCKING.driver, may_lock_accounts=False))


async def log_in(policy, account, url="n1", error=None, takes_s=0.1):
    """Return whether the chat was asked, and the type of the error."""
    is_asked = False
    try:
        async with policy.password(account, url):
            is_asked = True
            await trio.sleep(takes_s)
            if error is not None:
                raise error
    except DriverError as raised:
        return is_asked, type(raised)
    return is_asked, None


def wrong():
    return Unauthorized("wrong password", "correct it")


def start(records, wall, error=None, shard=SHARD, account="ann"):
    """Log in once in a new run that begins at a Unix time."""

    async def run():
        with storing_logins(records, wall - trio.current_time()):
            return await log_in(LoginPolicy(shard), account, error=error)

    records |= msgspec.json.decode(msgspec.json.encode(records), type=dict[str, Passwords])
    return trio.run(run, clock=MockClock(autojump_threshold=0))


def test_a_password_that_has_never_worked_gets_three_attempts_until_it_changes():
    records = {}
    results = [start(records, day * 86400, wrong(), account=f"user{day}") for day in range(20)]
    assert results == [(True, Unauthorized)] * 3 + [(False, Unauthorized)] * 17
    assert start(records, 2e6, shard=replace(SHARD, secret=Secret("new"))) == (True, None)
    assert start(records, 3e6) == (False, LoginHeld)


def test_the_pauses_of_a_password_that_has_worked_survive_restarts():
    records = {}
    start(records, 0)
    assert [wall for wall in range(50, 1500, 50) if start(records, wall, wrong())[0]] == [50, 100, 300, 1050]
    assert start(records, 4000) == start(records, 4001) == (True, None)


@pytest.mark.parametrize(("shard", "attempts"), [(LOCKING, 4), (SHARD, 20)])
def test_a_password_that_has_worked_stops_unless_the_chat_forgets_refusals(shard, attempts):
    records = {}
    start(records, 0)
    assert sum(start(records, day * 86400, wrong(), shard)[0] for day in range(1, 21)) == attempts
    assert start(records, 2e6, shard=shard, account="bob") == (True, None)
    assert start(records, 3e6, shard=replace(shard, secret=Secret("new"))) == (True, None)


def test_commands_without_a_common_journal_count_the_refusals_in_a_row_together():
    with logging_refusals():
        for error in (wrong(), wrong(), wrong(), None):
            assert start({}, 0, error, LOCKING)[0]
        assert [start({}, 0, wrong(), LOCKING) for _ in range(6)] == [(n < 4, Unauthorized) for n in range(6)]
        assert start({}, 0, shard=replace(LOCKING, secret=Secret("new"))) == (True, None)
        assert start({}, 0, shard=LOCKING, account="bob") == start({}, 0) == (True, None)


def test_a_state_folder_that_cannot_be_written_stops_no_login(monkeypatch, tmp_path):
    (tmp_path / "file").touch()
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "file"))
    with logging_refusals():
        assert start({}, 0, wrong(), LOCKING) == (True, Unauthorized)
        assert start({}, 0, shard=LOCKING) == (True, None)


async def test_many_accounts_and_nodes_stay_below_the_limits_of_an_account_and_of_an_address(autojump_clock):
    policy, asked = LoginPolicy(SHARD), Counter()

    async def insist(account, url):
        while True:
            is_asked, _ = await log_in(policy, account, url, wrong())
            asked[account] += is_asked
            await trio.sleep(30)

    with trio.move_on_after(3600):
        async with trio.open_nursery() as nursery:
            for number in range(30):
                nursery.start_soon(insist, f"user{number % 15}", f"n{number % 3}")
    assert max(asked.values()) < 5
    assert 5 < asked.total() < 20


async def test_a_slow_refusal_lets_no_second_login_of_the_account_through(autojump_clock):
    policy, results = LoginPolicy(SHARD), []

    async def attempt(url):
        results.append(await log_in(policy, "shared", url, wrong(), takes_s=4))

    async with trio.open_nursery() as nursery:
        for url in ("n1", "n2", "n3"):
            nursery.start_soon(attempt, url)
    assert Counter(results) == {(True, Unauthorized): 1, (False, LoginHeld): 2}


@pytest.mark.parametrize(("error", "raised"), [(Unreachable("no answer"), AttachError), (None, LoginHeld)])
async def test_waiting_for_a_shared_account_counts_where_its_logins_fail(
    error, raised, nursery, autojump_clock
):
    policy = LoginPolicy(SHARD)
    await log_in(policy, "shared", error=error, takes_s=5)
    nursery.start_soon(log_in, policy, "shared", "n1", error, 10)
    await trio.sleep(1)
    assert await log_in(policy, "shared") == (False, raised)
    assert await log_in(policy, "shared", "n2") == (False, LoginHeld)


async def test_one_refusal_holds_only_its_account_and_is_not_repeated_against_the_chat(autojump_clock):
    policy = LoginPolicy(SHARD)
    await log_in(policy, "ann", error=wrong())
    assert await log_in(policy, "bob") == (True, None)
    assert await log_in(policy, "ann", "n2") == (False, LoginHeld)
    await trio.sleep(45)
    assert await log_in(policy, "ann") == (True, None)


async def test_a_node_that_refuses_all_counts_as_failing_while_that_is_recent_and_spares_the_others(
    autojump_clock,
):
    policy = LoginPolicy(SHARD)
    for account in ("ann", "bob"):
        await log_in(policy, account, error=wrong())
    assert await log_in(policy, "cy") == (False, Unauthorized)
    assert await log_in(policy, "dee", "n2") == (True, None)
    await trio.sleep(45)
    assert await log_in(policy, "cy", error=wrong()) == (True, Unauthorized)
    await trio.sleep(61)
    assert await log_in(policy, "eve") == (False, LoginHeld)


async def test_deleted_accounts_do_not_hold_back_the_others_for_good(autojump_clock):
    policy = LoginPolicy(SHARD)
    for pause_s in (45, 180, 1):
        for account in ("ann", "bob"):
            await log_in(policy, account, error=wrong())
        await trio.sleep(pause_s)
    assert await log_in(policy, "cy") == (True, None)


async def test_a_pause_outlasts_a_reload_and_ends_with_a_new_secret(autojump_clock):
    await log_in(LoginPolicy(SHARD), "ann", error=wrong())
    for reloaded in (replace(SHARD, name="renamed"), replace(SHARD, entries=())):
        is_asked, _ = await log_in(LoginPolicy(reloaded), "ann")
        assert not is_asked
    assert await log_in(LoginPolicy(replace(SHARD, name="other", entries=())), "ann") == (True, None)
    assert await log_in(LoginPolicy(replace(SHARD, secret=Secret("new"))), "ann") == (True, None)


async def test_a_chat_that_does_not_answer_starts_no_pause(autojump_clock):
    policy = LoginPolicy(SHARD)
    for _ in range(10):
        assert await log_in(policy, "ann", error=Unreachable("down")) == (True, Unreachable)


@pytest.mark.parametrize(("status", "raised"), [(429, LoginHeld), (503, LockedOut)])
async def test_a_limit_holds_all_accounts_at_its_node_and_only_an_outage_counts(
    status, raised, autojump_clock
):
    policy = LoginPolicy(SHARD)
    assert await log_in(policy, "ann", error=limit_in(status, {"retry-after": "50"}, "wait")) == (
        True,
        raised,
    )
    await trio.sleep(49)
    assert await log_in(policy, "bob") == (False, raised)
    assert await log_in(policy, "bob", "n2") == (True, None)
    await trio.sleep(1)
    assert await log_in(policy, "bob") == (True, None)
    assert await log_in(policy, "ann") == (True, None)


async def test_the_limit_of_one_pod_holds_back_no_login_at_another(autojump_clock):
    policy = LoginPolicy(SHARD)
    before = PIN.set(Pin("n1", "127.0.0.2"))
    assert await log_in(policy, "ann", error=limit_in(429, {}, "wait")) == (True, LoginHeld)
    PIN.set(Pin("n1", "127.0.0.3"))
    assert await log_in(policy, "bob") == (True, None)
    PIN.reset(before)


async def test_retry_after_may_be_a_date(autojump_clock):
    in_an_hour = formatdate(time.time() + 3600, usegmt=True)
    assert limit_in(429, {"retry-after": in_an_hour}, "wait").again_s == pytest.approx(3600, abs=600)


async def test_a_limit_without_a_time_is_met_less_and_less_often(autojump_clock):
    policy, asked = LoginPolicy(SHARD), 0
    for _ in range(120):
        with suppress(LoginHeld, LockedOut), policy.limited("registration", "n1"):
            asked += 1
            raise limit_in(429, {}, "wait")
        await trio.sleep(1)
    assert asked == 6


async def excused_refusals(refuses_every_s, healthy_s):
    renewal, excused = Renewal(), []
    for second in range(1, healthy_s + 121):
        await trio.sleep(1)
        if second > healthy_s and second % refuses_every_s == 0:
            excused.append(renewal.refused("send", renewal.number, hides_failure=True))
        else:
            renewal.accepted("send")
    return excused


async def test_regular_expiry_is_always_excused_and_a_chat_that_begins_to_fail_now_and_then_is_not(
    autojump_clock,
):
    assert await excused_refusals(12, healthy_s=0) == [True] * 10
    assert await excused_refusals(12, healthy_s=120) == [True] * 2 + [False] * 8


async def test_a_lasting_refusal_is_excused_once_and_costs_few_logins(autojump_clock):
    renewal, excused = Renewal(), []
    for _ in range(300):
        excused.append(renewal.refused("send", renewal.number))
        renewal.accepted("connect")
        await trio.sleep(1)
    assert excused == [True] + [False] * 299
    assert 2 < renewal.number < 10


async def test_a_login_that_ends_early_again_and_again_is_renewed_at_the_second_refusal(autojump_clock):
    renewal = Renewal()
    await trio.sleep(3600)
    renewal.accepted("send")
    for _ in range(2):
        assert renewal.refused("send", renewal.number, hides_failure=True)
        renewal.accepted("send")
    assert [renewal.refused("send", 2, hides_failure=True) for _ in range(2)] == [False, True]
    assert renewal.number == 3

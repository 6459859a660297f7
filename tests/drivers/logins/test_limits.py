"""Which limits on logins count against the chat, in virtual time."""

import pytest
import trio

from canary.drivers import DriverError, LoginHeld
from canary.drivers.logins import LockedOut, LongWait, TooManyLogins
from canary.drivers.logins.limits import Limit


def attempt(limit, user="ann", url="n1", asks_s=None):
    """Return the type of the error. Unless `asks_s` is None, the chat refuses and asks for this wait."""
    try:
        with limit.respected(url, user):
            if asks_s is not None:
                raise TooManyLogins("HTTP 429", asks_s)
    except DriverError as error:
        return type(error)
    return None


async def proven_limit():
    limit = Limit("login")
    attempt(limit)
    await trio.sleep(10)
    attempt(limit)  # a renewal just before a limit begins has not caused it
    return limit


@pytest.mark.parametrize(("asks_s", "excused_s"), [(0, 14), (2, 10), (30, 30)])
@pytest.mark.parametrize("has_worked", [False, True])
async def test_a_limit_that_waiting_does_not_end_counts_for_all_users(
    asks_s, excused_s, has_worked, autojump_clock
):
    limit, results = await proven_limit() if has_worked else Limit("login"), []
    for _ in range(100):
        results.append([attempt(limit, user, asks_s=asks_s) for user in ("ann", "bob", "cy")][-1])
        await trio.sleep(1)
    assert results == [LoginHeld] * excused_s + [LockedOut] * (100 - excused_s)
    await trio.sleep(60)
    assert (attempt(limit), attempt(limit, asks_s=asks_s)) == (None, LoginHeld)


@pytest.mark.parametrize(("asks_s", "raised"), [(40, LoginHeld), (300, LongWait)])
async def test_a_new_limit_needs_no_second_refusal_if_its_wait_is_long(asks_s, raised, autojump_clock):
    limit = await proven_limit()
    assert attempt(limit, asks_s=asks_s) is LoginHeld
    await trio.sleep(10)
    assert attempt(limit, "bob") is raised


@pytest.mark.parametrize(("every_s", "asks_s"), [(333, 333), (20, 20), (50, 0)])
async def test_a_limit_that_canary_uses_up_at_several_addresses_never_counts(every_s, asks_s, autojump_clock):
    limit, waiting, open_at = Limit("login"), ["n1", "n2", "n3", "n4"], trio.current_time()
    while waiting:
        for url in list(waiting):
            result = attempt(limit, url, url, asks_s if trio.current_time() < open_at else None)
            assert result in (None, LoginHeld)
            if result is None:
                waiting.remove(url)
                open_at = trio.current_time() + every_s
        await trio.sleep(1)


async def test_a_limit_for_one_user_does_not_count_for_the_others_or_keep_them_out(autojump_clock):
    limit = await proven_limit()
    for _ in range(21):
        await trio.sleep(1)
        result = attempt(limit, asks_s=2)
    assert (result, attempt(limit, "bob")) == (LockedOut, LoginHeld)
    await trio.sleep(2)
    assert (attempt(limit, asks_s=2), attempt(limit, "bob")) == (LockedOut, None)


async def test_an_outage_of_the_login_inside_a_new_session_holds_back_no_other_session(autojump_clock):
    sessions, logins = Limit("session"), Limit("login")
    with pytest.raises(LockedOut), sessions.respected("n1", "ann"), logins.respected("n1", "ann"):
        raise TooManyLogins("HTTP 503", 30, is_outage=True)
    assert attempt(sessions, "bob") is None

"""Counts the connections that a limit has left, which a single new session does not show.

With few left, each renewal takes the last one for a second, and the calls of that second fail. So idle
reserve canaries hold sessions until enough are open, or one is refused. Their attempts do not count against
the chat. The limit is full only during `TRIES` attempts, because two seconds of failed sends would page.

A refusal shows a connection limit only if it depends on the open sessions. So the refused canary must then
connect alone, as often and as fast. A faulty node or a rate limit would refuse that too.

The budget of extra traffic does not pay for a count, because failed sends empty it just when one is needed.
"""

from collections.abc import Sequence
from enum import Enum, auto
from typing import NamedTuple

import trio

from canary.drivers import DriverError, LoginHeld, OwnFault, Unauthorized
from canary.drivers.codes import code_of, is_rate_limit
from canary.drivers.logins import TooManyLogins
from canary.fleet.placement.limit_signs import REACTION_S
from canary.fleet.reserve import Reserve, ReserveClient
from canary.fleet.sender import OWN_MATTERS

TRIES = 6
"""A canary is refused if so many attempts fail. Fewer could be those of faulty nodes."""

PAUSE_S = 0.01
"""The pause before each attempt, in which a proxy can release the connection of the last one. It is short,
because sends fail while the count fills the limit."""

COUNT_MAX_S = 10.0
"""After this time, a count begins no further attempt."""


class Finding(Enum):
    NO_LIMIT = auto()
    """No session was refused as a limit would refuse it."""
    LIMIT = auto()
    OTHER_CAUSE = auto()
    """After some sessions, one was refused, and it did not connect alone either."""
    UNCLEAR = auto()
    """The first session was refused, or a refusal did not recur. A renewal may have held a connection."""
    TOO_SLOW = auto()


class FreeConnections(NamedTuple):
    finding: Finding
    number: int
    """So many sessions were open together."""
    refusal: str = ""
    """The error of the limit for one more."""


class _Opened(NamedTuple):
    number: int
    refusal: DriverError | None
    """The chat's error for one more, if a connection limit can be the cause."""


async def count_free(reserve: Reserve, wanted: int) -> FreeConnections:
    """Open up to `wanted` sessions together, and close them. No canary is enlisted meanwhile."""
    ends_at = trio.current_time() + COUNT_MAX_S
    with reserve.counting() as idle:
        clients = [one for one in idle if one.canary.is_balanced][:wanted]
        found = await _count(clients, ends_at)
    is_complete = found.number == len(clients) or trio.current_time() < ends_at
    return found if is_complete else FreeConnections(Finding.TOO_SLOW, found.number)


async def _count(clients: Sequence[ReserveClient], ends_at: float) -> FreeConnections:
    free, refusal = await _connect_together(clients, ends_at)
    if refusal is None:
        return FreeConnections(Finding.NO_LIMIT, free)
    if not free:
        return FreeConnections(Finding.UNCLEAR, free)
    resumes_at = trio.current_time() + _wait_s(refusal)
    if resumes_at >= ends_at:
        return FreeConnections(Finding.OTHER_CAUSE, free)
    await trio.sleep_until(resumes_at)
    for _ in range(free + 1):
        alone = await _connect_together([clients[free]], ends_at)
        if not alone.number:
            return FreeConnections(Finding.OTHER_CAUSE, free)
    if _is_rate_limit(refusal):
        # A rate limit on logins may have caused it. These canaries are all logged in now.
        free, refusal = await _connect_together(clients[: free + 1], ends_at)
    if refusal is None:
        return FreeConnections(Finding.UNCLEAR, free)
    return FreeConnections(Finding.LIMIT, free, str(refusal))


async def _connect_together(clients: Sequence[ReserveClient], ends_at: float) -> _Opened:
    """Open a session for one canary after the other, up to the first that gets none. Then close them all."""
    released, number, refusal = trio.Event(), 0, None
    async with trio.open_nursery() as sessions:
        for client in clients:
            has_opened, refusal = await _connect(client, sessions, released, ends_at)
            if not has_opened:
                break
            number += 1
        released.set()
    return _Opened(number, refusal)


async def _connect(
    client: ReserveClient, sessions: trio.Nursery, released: trio.Event, ends_at: float
) -> tuple[bool, DriverError | None]:
    """Return whether the canary has a session, and else the refusal if a connection limit can cause it."""
    for _ in range(TRIES):
        await trio.sleep(PAUSE_S)
        began_at = trio.current_time()
        if began_at >= ends_at:
            return False, None
        error: DriverError | None = await sessions.start(client.hold_session, released)
        if error is None:
            return True, None
        if _has_other_cause(error) or trio.current_time() > began_at + REACTION_S:
            client.reserve.note_failure(error)
            return False, None
        if _is_rate_limit(error):
            break
    return False, error


def _is_rate_limit(error: DriverError) -> bool:
    """Many proxies answer too many connections as they answer too many requests."""
    return is_rate_limit(code_of(error))


def _wait_s(error: DriverError) -> float:
    return error.again_s if isinstance(error, (TooManyLogins, LoginHeld)) else 0.0


def _has_other_cause(error: DriverError) -> bool:
    if _is_rate_limit(error):
        return False
    return error.is_unsent or isinstance(error, (Unauthorized, OwnFault, *OWN_MATTERS))

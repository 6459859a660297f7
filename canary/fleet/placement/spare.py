"""Counts the connections that a limit has left, which a single new session does not show.

With few left, each renewal takes the last one for a second, and the calls of that second fail. So idle
reserve canaries hold sessions until enough are open, or one is refused. Their attempts do not count against
the chat. The limit is full only during `TRIES` attempts, because two seconds of failed sends would page.
"""

from collections.abc import Callable, Iterable
from itertools import islice
from typing import NamedTuple

import trio

from canary.drivers import DriverError, OwnFault, Unauthorized
from canary.drivers.codes import code_of, is_rate_limit
from canary.fleet.placement.limit_signs import REACTION_S
from canary.fleet.reserve import Reserve, ReserveClient
from canary.fleet.sender import OWN_MATTERS

TRIES, RETRY_S = 6, 0.05
"""A canary is refused if so many attempts fail, with this pause. Fewer could be those of faulty nodes."""

COUNT_MAX_S = 10.0
"""After this time, a count begins no further attempt."""

Permits = Callable[[float], bool]
"""Gets the time, and returns whether to make another attempt."""


class FreeConnections(NamedTuple):
    number: int
    refusal: str
    """The chat's error for one more connection."""


class _Unconnected(NamedTuple):
    client: ReserveClient
    refusal: str | None = None
    """None if a connection limit is not the cause."""


async def find_limit(reserve: Reserve, wanted: int, permits: Permits) -> FreeConnections | None:
    """Return what is free, if a limit has left some connections but fewer than `wanted`.

    Return None in all other cases, also if the attempts could not be made.
    """
    ends_at = trio.current_time() + COUNT_MAX_S

    def may_try(now: float) -> bool:
        return now < ends_at and reserve.may_connect and permits(now)

    idle = (one for one in reserve.clients if one.is_idle and one.canary.is_balanced)
    free, unconnected = await _connect_together(islice(idle, wanted), may_try)
    if not free or unconnected is None or unconnected.refusal is None:
        return None
    # Its account could be pinned to a faulty node. So it must connect now that the others have closed.
    connects_alone, _ = await _connect_together([unconnected.client], may_try)
    return FreeConnections(free, unconnected.refusal) if connects_alone else None


async def _connect_together(
    clients: Iterable[ReserveClient], permits: Permits
) -> tuple[int, _Unconnected | None]:
    """Open a session for one canary after the other, up to the first that gets none. Then close them all.

    Return how many were open, and that canary.
    """
    released, opened, unconnected = trio.Event(), 0, None
    async with trio.open_nursery() as sessions:
        for client in clients:
            if unconnected := await _connect(client, sessions, released, permits):
                break
            opened += 1
        released.set()
    return opened, unconnected


async def _connect(
    client: ReserveClient, sessions: trio.Nursery, released: trio.Event, permits: Permits
) -> _Unconnected | None:
    for _ in range(TRIES):
        began_at = trio.current_time()
        if not (client.is_idle and permits(began_at)):
            return _Unconnected(client)
        error: DriverError | None = await sessions.start(client.hold_session, released)
        if error is None:
            return None
        if _has_other_cause(error) or trio.current_time() > began_at + REACTION_S:
            client.reserve.note_failure(error)
            return _Unconnected(client)
        await trio.sleep(RETRY_S)
    return _Unconnected(client, str(error))


def _has_other_cause(error: DriverError) -> bool:
    # Several logins at once can meet a rate limit, which leaves connections free.
    is_limited = error.is_unsent or is_rate_limit(code_of(error))
    return is_limited or isinstance(error, (Unauthorized, OwnFault, *OWN_MATTERS))

"""Turns the opening of a session, its end, and an attempt to connect into facts."""

import trio

from canary.drivers import (
    AttachError,
    DirectSession,
    DriverError,
    RemoteRoomError,
    Unauthorized,
    Unreachable,
    WrongProtocol,
)
from canary.drivers.codes import code_of
from canary.drivers.logins import LongWait
from canary.events import Aspect, Attached, Canary, Detached, Tried
from canary.fleet.answers import is_own_matter


def attached_fact(canary: Canary, user: Canary, session: DirectSession, at: float) -> Attached:
    """`user` is the account of the session: the canary's own, or a spare one."""
    spare_user = "" if user.name == canary.name else user.name
    return Attached(canary.name, at, session.node, session.build, session.connection, user=spare_user)


def detached_fact(canary: Canary, ending: DriverError, is_orderly: bool) -> Detached:
    """Return the fact that `ending` has just ended or prevented a session."""
    now = trio.current_time()
    if is_orderly:
        return Detached(canary.name, now, str(ending), is_orderly=True, code=code_of(ending))
    return Detached(
        canary.name,
        now,
        str(ending),
        violation=ending.violation,
        bug=is_own_matter(ending),
        refused=_is_refused_by_server(ending),
        is_remote=isinstance(ending, RemoteRoomError),
        code=code_of(ending),
    )


def _is_refused_by_server(ending: DriverError) -> bool:
    has_other_cause = isinstance(ending, Unreachable | Unauthorized | WrongProtocol)
    return isinstance(ending, AttachError | LongWait) and not has_other_cause


def successful_attempt(canary: Canary, began_at: float, node: str) -> Tried:
    return Tried(canary.name, Aspect.CONNECT, began_at, trio.current_time(), node=node)


def failed_attempt(
    canary: Canary, began_at: float, node: str, build: str, failure: DriverError, excused: bool
) -> Tried:
    return Tried(
        canary.name,
        Aspect.CONNECT,
        began_at,
        trio.current_time(),
        error=str(failure),
        excused=excused,
        code=code_of(failure),
        node=node,
        build=build,
        is_unsent=failure.is_unsent,
    )

"""Measures whether a shard has room for the connections that canary needs beside its sessions.

Those are two at a time: one for a renewal or a test, and one for a send or a read. So two members each open a
further session at the same moment, and close it at once. The judge does not get the results, because canary
may have caused a refusal itself. The regular tests of connecting go on, and count as always.
"""

from typing import NamedTuple

import trio

from canary.drivers.codes import is_rate_limit
from canary.events import UNKNOWN, Detached, ErrorClass, ErrorCode, Tried
from canary.fleet.client import Client
from canary.fleet.reserve import Reserve

NEEDED = 2
"""The further connections that canary needs at a time."""

POLL_S = 0.05

DROP_S = 0.25
"""A limit that ends an old session for each new one has done so after this time."""

QUIET_MAX_S = 2.0
"""The longest wait for the end of other attempts and renewals, which would take some of the room."""

NOT_BY_A_LIMIT = frozenset({ErrorClass.CERTIFICATE, ErrorClass.NAME_NOT_FOUND, ErrorClass.LOGIN})


class RoomRefusal(NamedTuple):
    reason: str
    code: ErrorCode | None
    node: str = UNKNOWN
    """The node that has refused a new session, if the answer names it."""
    is_unsent: bool = False
    """True if the driver made no request, because it waits after an earlier refusal."""
    is_drop: bool = False
    """True if the chat has ended an open session, and not refused the new one."""


class Room(NamedTuple):
    """The result of one measurement. Without room and without `refusals`, it shows nothing about a limit."""

    free: int
    """The sessions that have opened and displaced no other, up to `NEEDED`."""
    refusals: tuple[RoomRefusal, ...] = ()
    """The failures that a limit on connections can cause."""

    @property
    def is_enough(self) -> bool:
        return self.free >= NEEDED


class RoomMeter:
    """For one shard. Report each end of a session to `note_end`. Run one measurement at a time."""

    def __init__(self, reserve: Reserve) -> None:
        self._reserve = reserve
        self._drop: Detached | None = None
        """The latest session that the chat has ended without notice since the measurement began."""

    def note_end(self, end: Detached) -> None:
        if end.attempt is None and not (end.is_orderly or end.is_silent or end.bug):
            self._drop = end

    async def measure(self, is_urgent: bool = False) -> Room:
        """Measure once. If `is_urgent`, do not wait for the end of other attempts."""
        with trio.move_on_after(0 if is_urgent else QUIET_MAX_S):
            while any(map(_takes_room, self._reserve.members)):  # noqa: ASYNC110 - clients have no events
                await trio.sleep(POLL_S)
        testers = self._testers()
        if len(testers) < NEEDED:
            return Room(free=0)
        self._drop = None
        results: list[Tried] = []
        for client in testers:
            client.connect_beside(take_result=results.append)
        # A tester that loses its own session uses the new one instead, and has no result.
        while len(results) < NEEDED and any(client.is_connecting for client in testers):  # noqa: ASYNC110 - as above
            await trio.sleep(POLL_S)
        free = sum(not result.error for result in results)
        refusals = [
            RoomRefusal(result.error, result.code, result.node, result.is_unsent)
            for result in results
            if _may_be_by_limit(result)
        ]
        if free:
            await trio.sleep(DROP_S)
            if self._drop is not None:
                drop = RoomRefusal(self._drop.reason, self._drop.code, is_drop=True)
                return Room(NEEDED - 1, (*refusals, drop))
        return Room(free, tuple(refusals))

    def _testers(self) -> list[Client]:
        """Return up to `NEEDED` members that can open a further session now."""
        members = self._reserve.members
        if sum(client.may_connect_beside for client in members) < NEEDED:
            for client in members:
                client.postpone_renewal()  # with a short `renew`, one is always near
        return [client for client in members if client.may_connect_beside][:NEEDED]


def _takes_room(client: Client) -> bool:
    return client.is_connecting or client.is_closing


def _may_be_by_limit(attempt: Tried) -> bool:
    if is_rate_limit(attempt.code):
        return True  # even if it is excused, because many proxies answer HTTP 429 at their connection limit
    has_other_cause = attempt.code is not None and attempt.code.error_class in NOT_BY_A_LIMIT
    return bool(attempt.error) and not (attempt.excused or has_other_cause)

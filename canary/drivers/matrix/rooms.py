"""Prepares many users and rooms within the rate limits.

A room is looked up first, and joined only by a user who is not in it.
"""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence

import trio

from canary.drivers import AttachError, DriverError, LoginHeld, Unauthorized, WrongProtocol
from canary.drivers.matrix.admission import Admission, RoomPlan
from canary.drivers.matrix.homeserver import Account
from canary.drivers.matrix.limits import EVENTS, JOINS, JOINS_OF_ROOM, NEW_ROOMS, Allowance, Use
from canary.events import Canary

CHANGES_MAX = 2
"""The most rooms that are created or joined at the same time.

With more, a small homeserver would not answer in time.
"""


class Rooms:
    """The rooms that the users of one driver are in."""

    def __init__(self, allowance: Allowance, admission: Admission) -> None:
        self._admission = admission
        self.ids: dict[str, str] = {}
        """Channel -> id of its room."""
        self._allowance = allowance
        self._creating: dict[str, trio.Lock] = defaultdict(trio.Lock)
        self._entering: dict[str, trio.Lock] = defaultdict(trio.Lock)
        self._changes = trio.CapacityLimiter(CHANGES_MAX)

    async def enter(self, account: Account, plans: Sequence[RoomPlan]) -> None:
        """Make the account a member of these rooms, however long the limits delay that.

        Raises AttachError or OwnFault.
        """
        async with self._entering[account.canary.name]:
            joined = await account.joined_rooms()
            waiting = list(plans)
            while waiting:
                # Users who prepare at the same time so create different rooms, and share the limit for that.
                free = [plan for plan in waiting if not self._creating[plan.channel].locked()]
                plan = (free or waiting)[0]
                waiting.remove(plan)
                room = await self._find_or_create(account, plan)
                if room in joined:
                    account.rooms[plan.channel] = room
                elif plan.channel not in account.rooms:
                    await self._change(account, plan, [*joining(account.canary), (JOINS_OF_ROOM, room)])
                await self._admission.make_private(account, plan)

    async def _find_or_create(self, asker: Account, plan: RoomPlan) -> str:
        async with self._creating[plan.channel]:
            room = await asker.find_room(plan.channel, plan.home)
            if not room:
                await self._change(plan.creator, plan, creating(plan.creator.canary))
            self.ids[plan.channel] = room or plan.creator.rooms[plan.channel]
            return self.ids[plan.channel]

    async def _change(self, account: Account, plan: RoomPlan, uses: Sequence[Use]) -> None:
        await self._allowance.take(uses)
        async with self._changes:
            await self._admission.join(account, plan)
        self._allowance.postpone(uses)


def joining(user: Canary) -> list[Use]:
    return [(EVENTS, user.name), (JOINS, user.name)]


def creating(user: Canary) -> list[Use]:
    return [(EVENTS, user.name), (NEW_ROOMS, user.name)]


async def in_turn(canaries: Sequence[Canary], prepare: Callable[[Canary], Awaitable[object]]) -> list[Canary]:
    """Prepare one canary after the other, but none at an address that has failed.

    Return those that are prepared. A canary whose login is held back is left out. Raises LoginHeld if all
    are, AttachError if all addresses fail, and Unauthorized, WrongProtocol and OwnFault at once.
    """
    failed: dict[str, AttachError] = {}
    held: dict[Canary, LoginHeld] = {}
    for canary in canaries:
        try:
            if canary.url not in failed:
                await prepare(canary)
        except Unauthorized, WrongProtocol:
            raise
        except LoginHeld as error:
            held[canary] = error
        except AttachError as error:
            failed[canary.url] = error
    if failed and len(failed) == len({canary.url for canary in canaries}):
        raise next(iter(failed.values()))
    if held and len(held) == len(canaries):
        raise next(iter(held.values()))
    return [canary for canary in canaries if canary.url not in failed and canary not in held]


async def at_once(canaries: Sequence[Canary], prepare: Callable[[Canary], Awaitable[object]]) -> None:
    """Prepare all canaries concurrently, because each waits for limits of its own.

    Raises as `in_turn` does, when all have ended.
    """
    errors: dict[Canary, DriverError] = {}

    async def attempt(canary: Canary) -> None:
        try:
            await prepare(canary)
        except DriverError as error:
            errors[canary] = error

    async def outcome(canary: Canary) -> None:
        if canary in errors:
            raise errors[canary]

    async with trio.open_nursery() as nursery:
        for canary in canaries:
            nursery.start_soon(attempt, canary)
    await in_turn(canaries, outcome)

"""Prepares a shard without the addresses and accounts that it refuses, so that one of them does not stop the tests of the others."""

from collections.abc import Awaitable, Callable, Sequence

from canary.drivers import DriverError
from canary.events import Canary

ALONE_MAX = 3
"""If so many canaries are refused one by one, the secret is probably wrong. Further attempts could get this machine banned."""


async def prepare_through_another_node(
    prepare: Callable[[Sequence[Canary]], Awaitable[DriverError | None]], canaries: Sequence[Canary]
) -> bool:
    """Repeat a refused preparation behind a load balancer, and return True if that works.

    Each attempt begins with another canary, because a driver pauses the account that a node has refused.
    """
    members = [canary for canary in canaries if canary.member]
    for first in (members[1:] + members[:1])[:ALONE_MAX]:
        if await prepare([first, *(canary for canary in canaries if canary is not first)]) is None:
            return True
    return False


async def prepare_a_part(
    prepare: Callable[[Sequence[Canary]], Awaitable[DriverError | None]], canaries: Sequence[Canary]
) -> list[Canary]:
    """Prepare as many of these canaries as the chat accepts, and return them. `prepare` returns its error, or None.

    A driver prepares through the address of the first canary, so the result begins with one that was accepted alone.
    """
    members = [canary for canary in canaries if canary.member]
    # From the end, because the attempt for all has probably failed at the first one.
    at_each_address = {canary.url: canary for canary in reversed(members)}.values()
    for first in list(dict.fromkeys([*at_each_address, *reversed(members)]))[:ALONE_MAX]:
        if await prepare([first]) is None:
            break
    else:
        return []
    others = [one for one in canaries if one is not first and await prepare([first, one]) is None]
    # A chat may refuse them together, for example because of their load. That is no fault of a part.
    return [first, *others] if await prepare([first, *others]) is None else []

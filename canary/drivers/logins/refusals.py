"""Tells the refusal of an expired login from that of a faulty node."""

import re
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from math import inf

import trio

from canary.bounded import put_bounded
from canary.config.document import NODES_MAX
from canary.drivers import AttachError
from canary.drivers.net.tracing import untraced
from canary.events import Canary

LOGIN_WORDS = r"(?:token|session|log(?:ged)?.?in|jwt|auth|credential|ticket|cookie|signature)"
EXPIRY = re.compile(rf'{LOGIN_WORDS}.{{0,20}}expired|expired.{{0,20}}{LOGIN_WORDS}|"expired"', re.IGNORECASE)

VALID_S = 30.0
"""A login counts as valid for this long after a node has accepted it."""


def names_login(answer: str) -> bool:
    return re.search(LOGIN_WORDS, answer, re.IGNORECASE) is not None


def names_expiry(answer: str) -> bool:
    """Return True if an answer of the chat states that the login has expired."""
    return EXPIRY.search(answer) is not None


async def connects_elsewhere(canary: Canary, connect: Callable[[AsyncExitStack], Awaitable[object]]) -> bool:
    """Return True if a refused token opens a second connection behind a load balancer, and so is valid."""
    if canary.is_balanced:
        with untraced(), suppress(AttachError):
            async with AsyncExitStack() as stack:
                await connect(stack)
                return True
    return False


class RefusingNodes:
    """The nodes that have refused a request of one user, and have accepted none since.

    A load balancer may choose a node for each request. A new login then seems to cure each refusal of a
    faulty node, because the next request reaches another one. `call` names a kind of request that a node
    may refuse while it accepts others.
    """

    def __init__(self) -> None:
        self._refused_at: dict[tuple[str, str], float] = {}
        self._accepted_at = -inf

    def note_accepted(self, node: str, call: str = "") -> None:
        self._refused_at.pop((node, call), None)
        self._accepted_at = trio.current_time()

    def blames(self, node: str, answer: str, call: str = "") -> bool:
        """Record a refusal. Return True if the node has refused before, and only others have worked since."""
        if names_expiry(answer):
            return False
        now = trio.current_time()
        first_at = self._refused_at.get((node, call), now)
        put_bounded(self._refused_at, (node, call), first_at, NODES_MAX)
        return max(first_at, now - VALID_S) < self._accepted_at

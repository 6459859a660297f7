"""Keeps calls within the limits per second that Stream Chat has for a whole application."""

from collections import deque
from enum import Enum
from math import inf

import trio

from canary.drivers import SenderRefused
from canary.drivers.codes import RATE_LIMIT

WINDOW_S = 1.1
"""A second, and a margin for calls that take different times to reach the chat."""


class PacedEndpoint(Enum):
    """The endpoints whose limits the probes of a shard can reach.

    Each has its name at Stream and its calls per second. That is a thirtieth of the limit for a minute. The
    one for a minute needs no count, because answers report it.
    """

    DELETE_FILE = "Delete File", 2
    DELETE_CHANNEL = "Delete Channel", 2
    SEARCH = "Search", 10
    UPDATE_CHANNEL = "Update Channel", 10


class Pacer:
    """Counts the calls of one driver.

    Other agents and the application's own calls may still use up a limit.
    """

    def __init__(self) -> None:
        self._turns = {endpoint: deque[float](maxlen=endpoint.value[1]) for endpoint in PacedEndpoint}
        """The monotonic times of the last calls, which may lie in the future."""

    async def wait_turn(self, endpoint: PacedEndpoint, wait_max_s: float = inf) -> None:
        """Wait until one more call is allowed.

        Raises SenderRefused at once if that takes longer than `wait_max_s`.
        """
        name, calls_per_s = endpoint.value
        turns, now = self._turns[endpoint], trio.current_time()
        turn_at = max(now, turns[0] + WINDOW_S) if len(turns) == calls_per_s else now
        if turn_at > now + wait_max_s:
            raise SenderRefused(
                f"Stream Chat allows an application only {calls_per_s} calls of `{name}` a second",
                code=RATE_LIMIT,
            )
        turns.append(turn_at)
        if turn_at > now:
            await trio.sleep_until(turn_at)

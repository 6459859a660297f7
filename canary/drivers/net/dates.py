"""Records the `Date` of the chat's HTTP answers, by which the agent checks the clock of its machine."""

from calendar import timegm
from collections.abc import Mapping
from email.utils import parsedate
from functools import lru_cache
from typing import NamedTuple

import trio


class ServerDate(NamedTuple):
    """The `Date` of an HTTP answer, and the monotonic times of the request and of the answer's arrival."""

    wall: float
    """The `Date` as Unix time."""
    asked_at: float
    answered_at: float


class ServerDates:
    """The latest `Date` of each chat server. `note` adds one, and `take` returns those that are new."""

    def __init__(self) -> None:
        self._new: dict[str, ServerDate] = {}

    def note(self, server: str, headers: Mapping[str, str], asked_at: float) -> None:
        """Record the `Date` of an answer of the host `server`, if `headers` have a valid one.

        `headers` are the HTTP headers of the answer by their names in lower case. `asked_at` is the time at
        which the request was sent, in monotonic seconds.
        """
        if "age" in headers:
            return  # a cache answered, with the date of the original answer
        wall = _unix_time(headers.get("date", ""))
        if wall is not None:
            self._new[server] = ServerDate(wall, asked_at, trio.current_time())

    def take(self) -> dict[str, ServerDate]:
        """Return the latest `Date` of each server that has sent one since the previous call."""
        new, self._new = self._new, {}
        return new


@lru_cache(maxsize=4)
def _unix_time(date: str) -> int | None:
    # All answers of one second have the same text.
    try:
        parsed = parsedate(date)
        return None if parsed is None else timegm(parsed)
    except TypeError, ValueError, OverflowError:
        return None

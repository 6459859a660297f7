"""Counts calls against the rate limits of a Synapse as installed, so that probes and rooms stay below them.

Synapse does not tell how much of a limit is left, and the limit of logins is shared with everyone at the
agent's address. So the driver keeps the same token buckets as the server. They are stored in the directory
`sessions`, for the next command and for one beside the agent.
"""

import os
from collections.abc import Callable, Hashable, Sequence
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import NamedTuple

import msgspec
import trio

from canary.drivers.calls import JUNK
from canary.drivers.probes import Rationed


class BurstLimit(NamedTuple):
    """A rate limit: `burst` calls at once, and then one in each `interval_s`."""

    setting: str
    burst: int
    interval_s: float


# The defaults in Synapse's `config/ratelimiting.py`.
EVENTS = BurstLimit("rc_message", 10, 5.0)
"""For each user. Every event in a room counts, also a join and the creation of a room."""
JOINS = BurstLimit("rc_joins.local", 10, 10.0)
JOINS_OF_ROOM = BurstLimit("rc_joins_per_room", 10, 1.0)
NEW_ROOMS = BurstLimit("rc_room_creation", 10, 62.5)
INVITATIONS = BurstLimit("rc_invites.per_user", 5, 334.0)
"""For each invited user. An invitation that comes with the creation of a room does not count."""
LOGINS = BurstLimit("rc_login.address", 5, 334.0)
PRESENCE = BurstLimit("rc_presence", 1, 10.0)

Use = tuple[BurstLimit, str]
"""One call against a limit, with the user, room or server for which it is counted."""

SLACK_S = 2.0
"""Added to each wait, because the server counts a call a little later than the driver."""
AHEAD_MAX_S = 300.0
"""No wait exceeds the interval of its limit by more.

A longer one would come from a clock that was set back.
"""

TURNS_MAX, TURN_S = 2, 3.0
"""The most calls that store an event at the same time, and how long one that gets no answer holds up the
next.
"""


class Allowance:
    """The calls that the limits still allow.

    `directory` is where the counts are stored; empty for nowhere. `wall` returns the Unix time. If
    `is_raised`, the operator has raised the limits, and nothing is counted.
    """

    def __init__(self, directory: str, wall: Callable[[], float], is_raised: bool) -> None:
        self._file = Path(directory, "limits.json") if directory else None
        self._wall = wall
        self.is_raised = is_raised
        self._full_at: dict[str, float] = {}
        """The Unix time at which each bucket is full again."""

    async def take(self, uses: Sequence[Use], wait_max_s: float = inf) -> None:
        """Wait until all these uses are allowed, and count them.

        Raises Rationed, and counts nothing, if that takes too long.
        """
        if self.is_raised or not uses:
            return
        self._load()
        wait_s, limit = max((self._wait_s(use), use[0]) for use in uses)
        if wait_s > wait_max_s:
            raise Rationed(
                (
                    "a rate limit of the chat allows no probe yet: "
                    f"`{limit.setting}` of a Synapse as installed allows the next in {wait_s:.0f} s"
                ),
                wait_s,
            )
        self._count(uses, self._wall() + wait_s)
        await trio.sleep(wait_s)

    def count(self, use: Use) -> None:
        """Count a call that cannot wait."""
        if not self.is_raised:
            self._load()
            self._count([use], self._wall())

    def postpone(self, uses: Sequence[Use]) -> None:
        """Correct the counts of `take` for a call that has been delayed until now."""
        if self.is_raised:
            return
        for use in uses:
            limit, key = use[0], _key(use)
            self._full_at[key] = max(self._full_at.get(key, 0.0), self._wall() + limit.interval_s)

    def _wait_s(self, use: Use) -> float:
        limit = use[0]
        free_at = self._full_at.get(_key(use), -inf) - (limit.burst - 1) * limit.interval_s
        return min(max(free_at + SLACK_S - self._wall(), 0.0), limit.interval_s + AHEAD_MAX_S)

    def _count(self, uses: Sequence[Use], at: float) -> None:
        for use in uses:
            self._full_at[_key(use)] = max(self._full_at.get(_key(use), at), at) + use[0].interval_s
        expired = self._wall() - SLACK_S
        self._full_at = {key: full_at for key, full_at in self._full_at.items() if full_at > expired}
        if self._file is not None:
            with suppress(OSError):  # the counts of this process remain right
                write_private(self._file, msgspec.json.encode(self._full_at))

    def _load(self) -> None:
        if self._file is not None:
            with suppress(OSError, *JUNK):
                stored = msgspec.json.decode(self._file.read_bytes(), type=dict[str, float])
                for key, full_at in stored.items():
                    self._full_at[key] = max(full_at, self._full_at.get(key, full_at))


class ActionTurns:
    """The actions that may be sent now. Only a few of those that store an event have a turn at the same time.

    All probes of a spot check begin at once, and a small homeserver would answer none of them in time.
    """

    def __init__(self) -> None:
        self._ends_at: dict[Hashable, float] = {}
        """Until when each action holds up others, in monotonic seconds."""
        self._queue = trio.Lock()
        self._ended = trio.Event()

    def __contains__(self, action: Hashable) -> bool:
        return action in self._ends_at

    async def begin(self, action: Hashable, stores: bool) -> None:
        """Wait for the turn of an action."""
        if not stores:
            self._ends_at[action] = -inf
            return
        async with self._queue:
            while len(others := self._running_until()) >= TURNS_MAX:
                self._ended = trio.Event()
                with trio.move_on_at(min(others)):
                    await self._ended.wait()
            self._ends_at[action] = trio.current_time() + TURN_S

    def _running_until(self) -> list[float]:
        return [ends_at for ends_at in self._ends_at.values() if ends_at > trio.current_time()]

    def end(self, action: Hashable) -> None:
        self._ends_at.pop(action, None)
        self._ended.set()


def _key(use: Use) -> str:
    return f"{use[0].setting} {use[1]}"


def write_private(path: Path, content: bytes) -> None:
    """Write `content` to a file that only the user of this process can read.

    An existing file is replaced in one step. Raises OSError if the file cannot be written.
    """
    new = path.with_suffix(".new")
    new.unlink(missing_ok=True)
    descriptor = os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    with open(descriptor, "wb") as file:
        file.write(content)
    new.replace(path)

"""Runs the step `logout` for each login that canary no longer uses, so that none pile up in the chat."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from math import inf

import trio

from canary.drivers import DriverError
from canary.drivers.custom.description import DescribedStep
from canary.drivers.custom.templates import Values
from canary.drivers.net.tracing import untraced
from canary.events import Canary

UNUSED_S = 60.0
"""A login stays for this long after its last release, because a request with it may be under way."""

LOGOUT_S = 2.0
"""The time for all logouts that are due. A login whose logout fails is left to expire."""


@dataclass(slots=True)
class _OpenLogin:
    canary: Canary
    values: Values
    holders: int = 0
    released_at: float = -inf


class Logouts:
    """An account holds its newest login, and a session the one with which it was opened."""

    def __init__(
        self, step: DescribedStep | None, run: Callable[[Canary, DescribedStep, Values], Awaitable[None]]
    ) -> None:
        self._step = step
        self._run = run
        self._names = sorted(step.placeholders) if step else []
        self._logins: dict[str, _OpenLogin] = {}

    def add(self, canary: Canary, values: Values) -> None:
        """Record a new login by its placeholders, and hold it."""
        if self._step is not None:
            self._logins.setdefault(self._key(values), _OpenLogin(canary, values))
            self.hold(values)

    def hold(self, values: Values) -> None:
        """Keep the login with these placeholders until `release`."""
        if login := self._logins.get(self._key(values)):
            login.holders += 1

    def release(self, values: Values) -> None:
        if login := self._logins.get(self._key(values)):
            login.holders -= 1
            login.released_at = trio.current_time()

    async def end_unused(self) -> None:
        before_at = trio.current_time() - UNUSED_S
        await self._end(
            [key for key, one in self._logins.items() if not one.holders and one.released_at < before_at]
        )

    async def end_all(self) -> None:
        await self._end(list(self._logins))

    def _key(self, values: Values) -> str:
        # A chat may give several logins the same token. One logout then ends them all.
        return repr([values.get(name) for name in self._names])

    async def _end(self, keys: list[str]) -> None:
        if not keys:
            return
        with trio.move_on_after(LOGOUT_S), untraced():
            async with trio.open_nursery() as nursery:
                for key in keys:
                    nursery.start_soon(self._log_out, self._logins.pop(key))

    async def _log_out(self, login: _OpenLogin) -> None:
        assert self._step is not None
        with suppress(DriverError):
            await self._run(login.canary, self._step, login.values)

"""Makes each session a new client for a load balancer that chooses the node by the client.

A session begins without sticky cookies, and takes its canary's next source address or proxy. So a canary
that reconnects can reach another node. Its sends and lookups have the identity of its newest open session,
so they reach the same node.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from inspect import iscoroutinefunction
from typing import Any, cast

import httpx

from canary.config import Shard
from canary.drivers import Driver
from canary.drivers.net.identity import ClientIdentity, connecting_as
from canary.events import Canary, CanaryName

SESSIONS = ("attach", "attach_probe")
"""The methods of a driver that open a session."""


Opening = AbstractAsyncContextManager[Driver]


def with_identities(opening: Opening, shard: Shard) -> Opening:
    """Wrap the driver that `opening` yields, if the shard's canaries can differ."""

    @asynccontextmanager
    async def wrapped() -> AsyncIterator[Driver]:
        async with opening as driver:
            yield cast(Driver, _IdentifiedDriver(driver, shard))

    return wrapped() if shard.has_differing_clients else opening


@dataclass(slots=True)
class _Account:
    next_source: int
    sessions: list[ClientIdentity] = field(default_factory=list)
    """The identities of its open sessions, oldest first."""


class _IdentifiedDriver:
    """Implements `Driver`, and the optional interfaces that `driver` has."""

    def __init__(self, driver: Driver, shard: Shard) -> None:
        self._driver, self._shard = driver, shard
        self._accounts: dict[CanaryName, _Account] = {}
        # `isinstance` with a protocol ignores `__getattr__`.
        for name in dir(type(driver)):
            if not name.startswith("_") and callable(getattr(type(driver), name)):
                method = getattr(driver, name)
                if name in SESSIONS:
                    method = partial(self._attach, method)
                elif iscoroutinefunction(method):
                    method = partial(self._call, method)
                setattr(self, name, method)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._driver, name)

    @asynccontextmanager
    async def _attach(
        self, attach: Callable[..., AbstractAsyncContextManager[Any]], user: Canary, *arguments: Any
    ) -> AsyncIterator[Any]:
        account, identity = self._account(user), self._next_identity(user)
        account.next_source += 1
        with connecting_as(identity):
            async with attach(user, *arguments) as session:
                account.sessions.append(identity)
                try:
                    yield session
                finally:
                    account.sessions.remove(identity)

    async def _call(
        self, method: Callable[..., Awaitable[Any]], users: Canary | Sequence[Canary], *arguments: Any
    ) -> Any:
        listed = [users] if isinstance(users, Canary) else users
        # `prepare` lists all canaries, so they begin at consecutive sources.
        account, *_ = map(self._account, listed)
        with connecting_as(account.sessions[-1] if account.sessions else self._next_identity(listed[0])):
            try:
                return await method(users, *arguments)
            except Exception:
                if not account.sessions:
                    account.next_source += 1  # the proxy may be down
                raise

    def _account(self, user: Canary) -> _Account:
        if user.name not in self._accounts:
            self._accounts[user.name] = _Account(len(self._accounts))
        return self._accounts[user.name]

    def _next_identity(self, user: Canary) -> ClientIdentity:
        source = self._account(user).next_source % (len(self._shard.sources) or 1)
        return ClientIdentity(source, httpx.URL(user.url).host, self._shard.balancer_cookies)

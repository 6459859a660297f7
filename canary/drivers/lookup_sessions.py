"""Keeps the sessions that only read the history, because a login for each lookup would burden the chat.

Behind a load balancer, a kept session tests only one node, and only those on working nodes are kept.
So each one is replaced regularly, and after a failure each lookup has a session of its own for a while.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Hashable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from math import inf
from typing import Protocol

import trio

KEPT_S = 50.0
"""How long an unused session is kept, because proxies close a silent connection after a minute.

Behind a load balancer, it is also the life of a session that is used.
"""

SAMPLING_S = 60.0
"""For this long after a failed lookup behind a load balancer, no session is kept."""


class _LookupSession(Protocol):
    @property
    def is_open(self) -> bool: ...


@dataclass(slots=True)
class _KeptSession[S: _LookupSession]:
    key: Hashable
    session: S
    closing: AsyncExitStack
    ends_at: float
    used_at: float = inf

    @property
    def until_at(self) -> float:
        return min(self.ends_at, self.used_at + KEPT_S)


class LookupSessions[S: _LookupSession]:
    """The sessions of one shard.

    One at a node's own address is used for `life_s`. They send no pings, so pass more than the default only
    if the chat expects none.
    """

    def __init__(self, life_s: float = KEPT_S) -> None:
        self._life_s = life_s
        self._idle: list[_KeptSession[S]] = []
        self._sampling_until_at = -inf

    @asynccontextmanager
    async def borrow(
        self, key: Hashable, open_session: Callable[[AsyncExitStack], Awaitable[S]], is_balanced: bool = False
    ) -> AsyncIterator[S]:
        """Yield an idle session with this key, or a new one.

        If the block fails, the session is closed, because a late answer may follow.
        """
        await self._close_expired(inf if self._is_sampling else trio.current_time())
        kept = next((one for one in self._idle if one.key == key and one.session.is_open), None)
        async with AsyncExitStack() as stack:
            try:
                if kept is None:
                    closing = await stack.enter_async_context(AsyncExitStack())
                    life_s = KEPT_S if is_balanced else self._life_s
                    kept = _KeptSession(
                        key, await open_session(closing), closing, trio.current_time() + life_s
                    )
                else:
                    self._idle.remove(kept)
                    stack.push_async_exit(kept.closing)
                yield kept.session
            except BaseException:  # a timeout cancels the block
                if is_balanced:
                    self._sampling_until_at = trio.current_time() + SAMPLING_S
                raise
            if not self._is_sampling:
                kept.used_at = trio.current_time()
                self._idle.append(kept)
                stack.pop_all()

    async def aclose(self) -> None:
        await self._close_expired(inf)

    @property
    def _is_sampling(self) -> bool:
        return trio.current_time() < self._sampling_until_at

    async def _close_expired(self, now: float) -> None:
        expired = [one for one in self._idle if one.until_at <= now]
        self._idle = [one for one in self._idle if one.until_at > now]
        # The stack closes all of them, also if the first one is cancelled or fails.
        async with AsyncExitStack() as stack:
            for one in expired:
                stack.push_async_exit(one.closing)

"""Wraps the driver of a shard with `public_url`, so that one canary connects as the users do.

That canary is at the *way in*: the ingress or load balancer in front of the nodes. Its sessions and calls
count at the node `WAY_IN`, without a build, whichever node answers them. The nodes have canaries of their
own, and `canary.judge.way_in` compares the two.
"""

from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import replace
from typing import Any

from canary.drivers import Accepted, ClientFault, DirectSession, Driver, Found, OwnFault, Part, Unreachable
from canary.drivers.driver import as_direct
from canary.errors import innermost_errors
from canary.events import UNKNOWN, WAY_IN, Canary
from canary.fleet.nodes.wrapper import DriverWrapper

BEYOND_THIS_MACHINE = (Part.ROUTE, Part.HOST)


class WayInDriver(DriverWrapper):
    """Passes the calls of the canary at the way in to `driver`, and all others to `of_nodes`.

    `of_nodes` is the same driver, or its `RoutedDriver`.
    """

    def __init__(self, driver: Driver, of_nodes: Driver) -> None:
        super().__init__(of_nodes)
        self._unrouted = driver

    async def _call(self, name: str, *arguments: Any) -> Any:
        if not (arguments and isinstance(arguments[0], Canary) and arguments[0].is_at_way_in):
            return await getattr(self._driver, name)(*arguments)
        with _sparing_other_tests(ClientFault):
            result = await getattr(self._unrouted, name)(*arguments)
        if isinstance(result, Accepted):
            return replace(result, node=WAY_IN, build=UNKNOWN)
        if isinstance(result, Found):
            return replace(result, node=WAY_IN)
        return WAY_IN if isinstance(result, str) else result  # `has_all` returns a node

    def attach(self, canary: Canary) -> AbstractAsyncContextManager[Any]:
        return self._attach_at_way_in(canary) if canary.is_at_way_in else self._driver.attach(canary)

    @asynccontextmanager
    async def _attach_at_way_in(self, canary: Canary) -> AsyncIterator[_WayInSession]:
        async with AsyncExitStack() as stack:
            with _sparing_other_tests(Unreachable):
                session = await stack.enter_async_context(self._unrouted.attach(canary))
            yield _WayInSession(as_direct(session))


class _WayInSession:
    """Implements the part of `DirectSession` that the fleet uses."""

    node, build = WAY_IN, UNKNOWN

    def __init__(self, session: DirectSession) -> None:
        self._session = session
        self.connection = session.connection
        self.pass_receipts = session.pass_receipts
        self.stop_receipts = session.stop_receipts

    @property
    def alive_at(self) -> float:
        return self._session.alive_at


@contextmanager
def _sparing_other_tests(without_route: type[Unreachable | ClientFault]) -> Iterator[None]:
    """Replace an `OwnFault` of the network, which would void the tests of the nodes too.

    If this machine has no network, their canaries report that. A missing route raises `without_route`. A
    failing resolver is not that of the users, so it voids this one call.
    """
    try:
        yield
    except Exception as error:  # it may be a group
        cause = innermost_errors(error)[0]
        if isinstance(cause, OwnFault) and cause.part in BEYOND_THIS_MACHINE:
            raise without_route(str(cause)) from error
        if isinstance(cause, OwnFault) and cause.part is Part.RESOLVER:
            raise ClientFault(str(cause)) from error
        raise

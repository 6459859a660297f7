"""Wraps a shard's driver, so that each canary reaches its own node although all have the same URL.

The `NodeList` has the addresses of the nodes. A *seat* is a group of users that change their node together: a
canary, its outsider (which is in no channel) and its probers. Its `Occupants` are their clients and sessions,
and the `seating` assigns an address to each seat.

The wrapper pins each call: it sets the context variable `PIN`, which makes the driver's connections to the
URL's host go to one address. That address is

    for a new session of a canary or prober    the address of its seat
    for a call, such as a send                 the address of the caller's session
    for a preparation                          each listed address, until one works

The *owner* of a session is the canary that keeps it. A *visit*, the short session of a spare account, has
none, and its failures are not recorded for the seat.

The wrapper also gives the nodes their names, and turns the failures of a node that has left the list into
NodeLeft, which does not count against the chat.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import replace
from typing import Any, cast

import trio

from canary.drivers import (
    Accepted,
    Driver,
    Found,
    NodeLeft,
)
from canary.drivers.driver import as_direct
from canary.drivers.net.pinning import PIN
from canary.drivers.probes import Performed, ProbeDriver
from canary.events import UNKNOWN, Canary
from canary.fleet.nodes.failures import (
    MOVES,
    failures_of_node,
    is_by_session,
    is_closed_to_calls,
    raise_if_left,
)
from canary.fleet.nodes.node_list import NodeList
from canary.fleet.nodes.preparing_node import Preparation
from canary.fleet.nodes.replica_sets import build_of
from canary.fleet.nodes.session_opening import handle_failed_attempt, open_session
from canary.fleet.nodes.sessions import Occupants, RoutedHeartbeats, RoutedSignals
from canary.fleet.nodes.wrapper import DriverWrapper

PREPARATIONS = ("prepare", "prepare_probes")
"""The methods of a driver that any node can serve."""


class RoutedDriver(DriverWrapper):
    """Routes each session and each call of `driver`.

    Args:
        occupants: those of each seat, by `Canary.region` and `Canary.entry`.
        host: the host name in the shard's URL, whose connections are pinned. The default is the source of
            `node_list`, which is right only if that is the same name.
        compared_builds: those of a gate. One that is a ReplicaSet counts as the build of its pods.
    """

    def __init__(
        self,
        driver: Driver,
        node_list: NodeList,
        occupants: Mapping[tuple[str, str], Occupants],
        host: str = "",
        compared_builds: Sequence[str] = (),
    ) -> None:
        super().__init__(driver)
        self._host = host or node_list.source
        self._node_list = node_list
        self._compared_builds = compared_builds
        self._occupants = occupants
        self._preparation = Preparation(node_list)

    def _update_seat_of(self, canary: Canary) -> Occupants:
        """Bring the seats up to date with the list, and return the occupants of this canary's seat."""
        # The creator of the channels may be a canary of another agent, which has no seat here.
        occupants = self._occupants.get((canary.region, canary.entry)) or self._first_occupants()
        occupants.seating.follow(self._node_list.addresses, trio.current_time())
        return occupants

    def _first_occupants(self) -> Occupants:
        return next(iter(self._occupants.values()))

    @contextmanager
    def _pinning(self, address: str) -> Iterator[None]:
        token = PIN.set(self._node_list.pin(self._host, address))
        try:
            yield
        finally:
            PIN.reset(token)

    # --- calls ---------------------------------------------------------------------------------------------

    async def _call(self, name: str, *arguments: Any) -> Any:
        call = self._prepare if name in PREPARATIONS else self._call_at_node
        return await call(getattr(self._driver, name), *arguments)

    async def _prepare(self, method: Callable[..., Awaitable[None]], *arguments: Any) -> None:
        async def prepare_at(address: str) -> None:
            with self._pinning(address):
                return await method(*arguments)

        await self._node_list.wait_known()
        first = self._first_occupants()
        first.seating.follow(self._node_list.addresses, trio.current_time())
        # The first seat's canary will connect to its address, so a fault of that node is measured too.
        await self._preparation.try_nodes(prepare_at, preferred=first.seat.address)

    async def _call_at_node(
        self, method: Callable[..., Awaitable[Any]], users: Canary | Sequence[Canary], *arguments: Any
    ) -> Any:
        """Call `method` at the address of the first user, and put the name of that node into its result."""
        await self._node_list.wait_known()
        user = users if isinstance(users, Canary) else users[0]
        occupants = self._update_seat_of(user)
        seat, own_address = occupants.seat, occupants.address_of(user)
        is_unlisted_seat = own_address == seat.address and own_address not in self._node_list.addresses
        # The users of a draining node keep their sessions, and their HTTP calls go to other nodes.
        is_diverted = is_unlisted_seat and seat.is_closed_to_calls
        address = occupants.seating.any_listed_address() if is_diverted else own_address
        try:
            with self._pinning(address):
                result = await method(users, *arguments)
        except Exception as error:  # it may be a group, and is raised again
            if is_diverted and failures_of_node(error):  # it would count at the node of the session
                raise NodeLeft(MOVES) from error
            if occupants.owner_of(user) and failures_of_node(error):
                self._node_list.note_failure(address)
            if is_unlisted_seat and is_closed_to_calls(error):
                seat.is_closed_to_calls = True
            elif is_unlisted_seat and (seat.is_on_faulty_node(trio.current_time()) or is_by_session(error)):
                raise  # the users who stay on that node meet this failure too
            await raise_if_left(error, self._node_list, address)
            raise
        if isinstance(result, Accepted | Found | Performed):
            result = replace(result, node=self._answering_node(result.node, address))
        if isinstance(result, Accepted | Performed) and self._compared_builds:
            return replace(result, build=build_of(result.node, result.build, self._compared_builds))
        if isinstance(result, str):  # `has_all` returns a node
            return self._answering_node(result, address)
        return result

    def _answering_node(self, reported: str, address: str) -> str:
        """Return the name of the answering node: its pod's, else the `reported` one, else the list's."""
        if reported == UNKNOWN or self._node_list.nodes.pod_at(address).name:
            return self._node_list.node_at(address)
        return reported

    # --- sessions ------------------------------------------------------------------------------------------

    @asynccontextmanager
    async def attach(self, canary: Canary) -> AsyncIterator[RoutedHeartbeats]:
        await self._node_list.wait_known()
        occupants = self._update_seat_of(canary)
        owner = occupants.owner_of(canary)
        # A canary connects to its seat's address, which is how it moves. A visit goes where the canary's
        # session is now.
        address = occupants.address_of(canary) if owner is None else occupants.seat.address
        async with AsyncExitStack() as stack:
            stack.enter_context(self._pinning(address))
            try:
                opened = await open_session(stack, self._driver.attach(canary), self._node_list, address)
            except Exception as error:  # it may be a group, and is raised again
                if address == occupants.seat.address and failures_of_node(error):
                    occupants.seat.admits_none = True
                if owner is not None:
                    handle_failed_attempt(error, owner, self._update_seat_of(owner), self._node_list, address)
                raise
            if address == occupants.seat.address:
                occupants.seat.admits_none = False
            session = RoutedHeartbeats(as_direct(opened), canary, self._node_list, address)
            session.build = build_of(session.node, session.build, self._compared_builds)
            # A pod may report its name only when a client joins a channel, which an outsider never does. Its
            # session then takes the name that is known for the address, and does not overwrite that.
            can_name_node = canary.member or opened.node != UNKNOWN
            if not can_name_node:
                session.node = self._node_list.node_at(address)
            stack.enter_context(occupants.including(session))
            if owner is not None:
                if can_name_node:
                    self._node_list.note_node(address, session.node, session.build)
                stack.enter_context(occupants.keeping(session, owner))
            yield session

    @asynccontextmanager
    async def attach_probe(
        self, user: Canary, channels: Sequence[str], position: object = None
    ) -> AsyncIterator[RoutedSignals]:
        await self._node_list.wait_known()
        occupants = self._update_seat_of(user)
        address = occupants.seat.address
        opening = cast(ProbeDriver, self._driver).attach_probe(user, channels, position)
        async with AsyncExitStack() as stack:
            stack.enter_context(self._pinning(address))
            opened = await open_session(stack, opening, self._node_list, address)
            session = RoutedSignals(opened, user, self._node_list, address)
            session.build = build_of(session.node, session.build, self._compared_builds)
            stack.enter_context(occupants.including(session))
            yield session

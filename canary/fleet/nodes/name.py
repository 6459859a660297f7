"""Resolves a host name that has one address for each node, again and again."""

from collections.abc import Callable
from math import inf
from typing import NoReturn

import trio

from canary.drivers import Unreachable
from canary.drivers.codes import NAME_NOT_FOUND
from canary.drivers.net.resolver import NO_SUCH_NAME, RESOLVE_S, silent_resolver
from canary.drivers.network import DIAL_S, Network, addresses_of
from canary.drivers.own_fault import own_fault
from canary.fleet.nodes.known import KnownNodes

RESOLVE_EVERY_S = 2.0

PAUSE_MIN_S = 0.2
"""The shortest time between two queries. Each failed call asks for one, and in an outage all calls fail."""

EMPTY_S = 3.0
"""A name counts as empty after this time without an address, so that a single answer closes no session."""

_LAST_ANSWERS = trio.lowlevel.RunVar[dict[str, tuple[str, ...]]]("last answers")
"""By host name. They outlast a reload, during which the resolver may be failing."""


class NodeName:
    """A host name and its addresses. Run `keep_resolving` while it is used.

    If the resolver fails, the last answer holds. It also holds if the name `is_empty`, so that its last nodes count as down, and not
    as retired.
    """

    def __init__(
        self,
        host: str,
        network: Network,
        say: Callable[[str], None],
        is_check: bool = False,
        ip_version: int = 0,
    ) -> None:
        self.host = host
        self.ip_version = ip_version
        self.addresses: tuple[str, ...] = ()
        """Sorted. Empty until the first answer."""
        self.network = network
        self._say = say
        self._is_check = is_check
        self.nodes = KnownNodes()
        self.is_empty = False
        self.has_changed = False
        self.failed_at: dict[str, float] = {}
        """When a canary first failed at each address. Only a spot check records it."""
        self._empty_since = inf
        self._error: OSError | None = None
        """Of the last query."""
        self._is_slow = False
        self._wanted = trio.Event()
        self._next_answer = trio.Event()
        """Set at the end of the next query that begins."""

    def node_at(self, address: str) -> str:
        """Return the name of the node at an address: its own, or else the address."""
        return self.nodes.name_at(address)

    def note_node(self, address: str, node: str, build: str = "") -> None:
        self.nodes.note_session(address, node, build, trio.current_time())

    def note_failure(self, address: str) -> None:
        if self._is_check:
            self.failed_at.setdefault(address, trio.current_time())

    @property
    def empty_text(self) -> str:
        return f"no node is ready: {self.host} has no address"

    async def wait_known(self) -> None:
        """Wait for the first answer. Raises Unreachable if there is none, and OwnFault if this machine is the cause."""
        if not self.addresses:
            await self._refresh(DIAL_S)
        if not self.addresses:
            if self._empty_since < inf:
                raise Unreachable(
                    f"{self.host} has no address: no node is ready, or the name is wrong", code=NAME_NOT_FOUND
                )
            error = self._error or silent_resolver()
            raise own_fault(error) or Unreachable(f"{self.host} has no address: {error.strerror}")

    async def has_left(self, address: str) -> bool:
        """Return True if the name no longer has this address. Asks the resolver again, unless that is failing."""
        if address in self.addresses and self._error is None and not self._is_slow:
            await self._refresh(RESOLVE_S)
        return address not in self.addresses

    async def _refresh(self, within_s: float) -> None:
        self._wanted.set()
        with trio.move_on_after(within_s) as waiting:
            await self._next_answer.wait()
        if waiting.cancelled_caught:
            self._is_slow = True

    async def keep_resolving(self) -> NoReturn:
        if not self._is_check:  # it would begin at the nodes of the check before
            self.addresses = self.addresses or _last_answers().get(self.host, ())
        while True:
            answered = self._next_answer
            self._next_answer, self._wanted = trio.Event(), trio.Event()
            await self._resolve()
            answered.set()
            await trio.sleep(PAUSE_MIN_S)
            with trio.move_on_after(RESOLVE_EVERY_S - PAUSE_MIN_S):
                await self._wanted.wait()

    async def _resolve(self) -> None:
        try:
            addresses = await addresses_of(self.network, self.host, self.ip_version)
        except OSError as error:
            if error.errno in NO_SUCH_NAME:
                self._empty_since = min(self._empty_since, trio.current_time())
                self.is_empty = trio.current_time() >= self._empty_since + EMPTY_S
            elif self.addresses and self._error is None:
                self._say(
                    f"canary: {self.host} does not resolve ({error.strerror}); its last addresses stay in use"
                )
            self._error = error
            return
        if self.addresses and self._error is not None:
            self._say(f"canary: {self.host} resolves again")
        self._error, self._is_slow = None, False
        self.is_empty, self._empty_since = False, inf
        self.has_changed |= self.addresses not in ((), addresses)
        self.addresses = _last_answers()[self.host] = addresses
        self.nodes.note_answer(addresses, trio.current_time())


def _last_answers() -> dict[str, tuple[str, ...]]:
    answers = _LAST_ANSWERS.get({})
    _LAST_ANSWERS.set(answers)
    return answers

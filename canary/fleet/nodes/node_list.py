"""Keeps the present addresses of a shard's nodes, in the same way for each source of nodes.

The source is DNS (`name.py`) or the Kubernetes API (`pods.py`). `NodeList.keep_current` queries it again
and again. A list is in one of these states:

    the source                         addresses          is_empty
    has never listed a node            ()                 False, or True after EMPTY_S of empty answers
    lists nodes                        its last answer    False
    has listed none for EMPTY_S        the last nodes     True
    fails                              unchanged          unchanged
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from math import inf
from typing import NoReturn

import trio

from canary.drivers import DriverError, Unreachable
from canary.drivers.codes import NO_POD_READY
from canary.drivers.net.pinning import Pin
from canary.drivers.network import DIAL_S, Network
from canary.errors import UserError
from canary.events import ErrorCode
from canary.fleet.nodes.known import KnownNodes, Pod

Answer = Mapping[str, Pod]
"""The addresses that a source lists."""

ASK_EVERY_S = 2.0

PAUSE_MIN_S = 0.2
"""The shortest time between two queries. Each failed call to a node requests a query (`has_left`), and in an
outage all calls fail."""

EMPTY_S = 3.0
"""The list counts as empty after this time without an address, so that a single answer closes no session."""

_LAST_ANSWERS = trio.lowlevel.RunVar[dict[str, Answer]]("last answers")
"""By source. They outlast a reload, during which the source may be failing."""


class SourceFailed(UserError):
    """Raised if a source of nodes gives no answer. That says nothing about the chat."""


class NodeList(ABC):
    """The nodes that one source lists. Run `keep_current` while it is used. A subclass asks the source.

    If the source fails, the last addresses hold. They also hold if the list `is_empty`, so that its last
    nodes count as down, and not as retired.

    Args:
        source: names the source in messages.
        is_check: True in a spot check, such as `canary check`.
    """

    answer_within_s: float
    """The timeout of `has_left`. A failed call is reported only after that has returned."""
    lists_pods = False
    """Whether it names the pods, and reports a change at once."""

    def __init__(self, source: str, network: Network, say: Callable[[str], None], is_check: bool) -> None:
        self.source = source
        self.network = network
        self.addresses: tuple[str, ...] = ()
        """Sorted. Empty until the first answer that has one."""
        self.nodes = KnownNodes()
        self.is_empty = False
        self.has_changed = False
        """Whether the addresses have changed since the first answer."""
        self.failed_at: dict[str, float] = {}
        """When a canary first failed at each address. Only a spot check records it."""
        self._may_have_missed_changes = True
        """True from the start and from a failed query, until `take_is_late` has seen the next answer."""
        self._say = say
        self._is_check = is_check
        self._empty_since = inf
        """The time of the first of the present empty answers. inf if the last answer had an address."""
        self._error: SourceFailed | None = None
        """The error of the last query. None if it has succeeded."""
        self._is_slow = False
        """Whether a caller has waited in vain for an answer since the last one."""
        self._query_wanted = trio.Event()
        """Set it to shorten the pause before the next query."""
        self._next_answer = trio.Event()
        """Set at the end of the next query that begins."""

    # --- what a source implements --------------------------------------------------------------------------

    @abstractmethod
    async def ask(self) -> Answer:
        """Return what the source lists now, which may be nothing. Raises SourceFailed."""

    @property
    @abstractmethod
    def empty_text(self) -> str:
        """The reason for which no session opens while the list is empty."""

    @property
    def empty_code(self) -> ErrorCode:
        return NO_POD_READY

    def pin(self, host: str, address: str, pod: Pod | None = None) -> Pin:
        """Return what leads the connections to `host` to a node. `pod` is needed only if it is not known."""
        return Pin(host, address)

    @abstractmethod
    def error_without_nodes(self) -> Unreachable:
        """Return the error of a call if the source answers, and has never listed a node."""

    @abstractmethod
    def _error_without_answer(self, error: SourceFailed | None) -> DriverError:
        """Return the error of a call before the source's first answer. `error` is None after silence."""

    async def check_settings(self) -> None:  # noqa: B027 - DNS cannot tell a wrong name from an outage
        """Raise a UserError if the operator must correct something before the source can be used."""

    @property
    def is_outdated(self) -> bool:
        """Whether the Kubernetes API fails, so that pods may have been replaced unseen. False for DNS."""
        return False

    async def _wait_for_next_query(self) -> None:
        await trio.sleep(PAUSE_MIN_S)
        with trio.move_on_after(ASK_EVERY_S - PAUSE_MIN_S):
            await self._query_wanted.wait()

    # --- what the fleet uses -------------------------------------------------------------------------------

    def node_at(self, address: str) -> str:
        """Return the name of the node at an address: its pod's, else its own, else the address."""
        return self.nodes.name_at(address)

    def listed_names(self) -> tuple[str, ...]:
        """Return the names of the nodes at `addresses`, sorted."""
        return tuple(sorted({self.node_at(address) for address in self.addresses}))

    def was_dropped(self, address: str) -> bool:
        """Return True if this is the address of a node that is no longer listed."""
        return address in self.nodes and (self.is_empty or address not in self.addresses)

    def take_is_late(self) -> bool:
        """Return True if the changes since the last call may have happened before that."""
        is_late = self._may_have_missed_changes
        self._may_have_missed_changes = not self.lists_pods or self._error is not None
        return is_late

    def note_node(self, address: str, node: str, build: str = "") -> None:
        self.nodes.note_session(address, node, build, trio.current_time())

    def note_failure(self, address: str) -> None:
        if self._is_check:
            self.failed_at.setdefault(address, trio.current_time())

    async def wait_known(self) -> None:
        """Wait for the first addresses. Raises a DriverError if there are none."""
        if not self.addresses:
            await self._ask_again(DIAL_S)
        if self.addresses:
            return
        has_answered = self._empty_since < inf
        if has_answered:
            raise self.error_without_nodes()
        raise self._error_without_answer(self._error)

    async def has_left(self, address: str) -> bool:
        """Return True if this address is no longer listed. Asks the source again, unless that is failing."""
        if address in self.addresses and not self._is_failing:
            await self._ask_again(self.answer_within_s)
        return address not in self.addresses

    async def keep_current(self) -> NoReturn:
        last_answer = _last_answers().get(self.source)
        # After a reload, begin with the last answer. A spot check does not, because it would begin at the
        # nodes of the check before.
        if last_answer and not self.addresses and not self._is_check:
            self._take(last_answer)
        while True:
            answered = self._next_answer
            self._next_answer, self._query_wanted = trio.Event(), trio.Event()
            await self._query()
            answered.set()
            await self._wait_for_next_query()

    # --- queries -------------------------------------------------------------------------------------------

    @property
    def _is_failing(self) -> bool:
        return self._error is not None or self._is_slow

    async def _ask_again(self, within_s: float) -> None:
        self._query_wanted.set()
        with trio.move_on_after(within_s) as waiting:
            await self._next_answer.wait()
        if waiting.cancelled_caught:
            self._is_slow = True

    async def _query(self) -> None:
        try:
            answer = await self.ask()
        except SourceFailed as error:
            self._note_error(error)
            return
        if self._error is not None:
            self._say(f"canary: {self.source} lists its nodes again")
        self._error, self._is_slow = None, False
        self._note_answer(answer)

    def _note_error(self, error: SourceFailed) -> None:
        if type(error) is not type(self._error):  # a series of errors of one class is logged once
            consequence = "; its last addresses stay in use" if self.addresses else ""
            self._say(f"canary: {error}{consequence}")
        self._error = error
        self._may_have_missed_changes = True

    def _note_answer(self, answer: Answer) -> None:
        if answer:
            self._take(answer)
            return
        now = trio.current_time()
        self._empty_since = min(self._empty_since, now)
        self.is_empty = now >= self._empty_since + EMPTY_S
        if not self.is_empty:
            self._query_wanted.set()

    def _take(self, answer: Answer) -> None:
        addresses = tuple(sorted(answer))
        if self.addresses and addresses != self.addresses:
            self.has_changed = True
        self.addresses = addresses
        self.is_empty, self._empty_since = False, inf
        self.nodes.note_answer(answer, trio.current_time())
        _last_answers()[self.source] = answer


def _last_answers() -> dict[str, Answer]:
    answers = _LAST_ANSWERS.get({})
    _LAST_ANSWERS.set(answers)
    return answers

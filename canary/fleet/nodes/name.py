"""DNS as the source of nodes: a host name that has one address for each node.

A cluster has several resolvers, whose caches differ in age. After a change, their answers alternate
between the old addresses and the new ones. So the list follows the newest answer that a resolver still
gives.

For example, with the answers A, A, B, A, B, the list changes to B at the first B and stays there. It
returns to A only when B has not been given for `AGREED_S`.
"""

from collections.abc import Callable

import trio

from canary.drivers import DriverError, Unreachable
from canary.drivers.codes import NAME_NOT_FOUND
from canary.drivers.net.resolver import NO_SUCH_NAME, RESOLVE_S, silent_resolver
from canary.drivers.network import Network, addresses_of
from canary.drivers.own_fault import own_fault
from canary.fleet.nodes.known import STALE_S, Pod
from canary.fleet.nodes.node_list import ASK_EVERY_S, EMPTY_S, Answer, NodeList, SourceFailed

AGREED_S = ASK_EVERY_S + EMPTY_S
"""An answer that was not given for this long is taken to be in no cache any more.

The next query comes within `ASK_EVERY_S`. While queries return an older answer, they follow each other every
0.2 s. So about 15 queries in a row must lack the newer answer."""


class NodeName(NodeList):
    """The nodes that a host name lists."""

    answer_within_s = RESOLVE_S

    def __init__(
        self,
        host: str,
        network: Network,
        say: Callable[[str], None],
        is_check: bool = False,
        ip_version: int = 0,
    ) -> None:
        super().__init__(host, network, say, is_check)
        self._ip_version = ip_version
        self._given_at: dict[frozenset[str], float] = {}
        """When each recent answer was last given, in the order of their first appearance."""

    async def ask(self) -> Answer:
        try:
            return dict.fromkeys(await addresses_of(self.network, self.source, self._ip_version), Pod())
        except OSError as error:
            if error.errno in NO_SUCH_NAME:
                return {}
            raise SourceFailed(f"{self.source} does not resolve ({error.strerror})") from error

    @property
    def empty_text(self) -> str:
        return f"no node is ready: {self.source} has no address"

    def error_without_nodes(self) -> Unreachable:
        return Unreachable(
            f"{self.source} has no address: no node is ready, or the name is wrong", code=NAME_NOT_FOUND
        )

    def _error_without_answer(self, error: SourceFailed | None) -> DriverError:
        cause = error.__cause__ if error else silent_resolver()
        assert isinstance(cause, OSError), "`ask` raises its error from the resolver's"
        return own_fault(cause) or Unreachable(f"{self.source} has no address: {cause.strerror}")

    def _note_answer(self, answer: Answer) -> None:
        if answer and self._is_from_old_cache(frozenset(answer)):
            # Ignore this answer, and ask again soon. The nodes may really be back in an earlier state, and
            # only many queries show whether all caches agree on that.
            self._query_wanted.set()
        else:
            super()._note_answer(answer)

    def _is_from_old_cache(self, addresses: frozenset[str]) -> bool:
        """Record an answer. Return True if one that appeared after it is still being given."""
        now = trio.current_time()
        self._given_at = {answer: at for answer, at in self._given_at.items() if now < at + STALE_S}
        self._given_at[addresses] = now
        still_given = [answer for answer, at in self._given_at.items() if now < at + AGREED_S]
        return addresses != still_given[-1]

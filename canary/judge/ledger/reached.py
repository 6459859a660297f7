"""Follows which nodes behind a load balancer accept or refuse new connections and reads.

`calls.py` uses this to decide whether a failed call counts, and at which node. A call that fails without an
answer names no node. But if new connections keep reaching the nodes a and b, and never c, it was probably c.

An *earlier run* is one before the agent was restarted.
"""

from collections import Counter
from collections.abc import Container, Set
from http import HTTPStatus
from math import inf
from typing import NamedTuple

from canary.bounded import put_bounded
from canary.config.document import NODES_MAX
from canary.events import UNKNOWN, Refused, Tried, Unanswered

CHANCE = 0.05
"""A node counts as unreached once so many calls have gone to the others that a random choice of nodes would
skip one with at most this chance."""

IN_A_ROW = 4
"""So many consecutive failed calls at one node are no chance, even if many calls work at the other nodes."""


def answering_node(call: Tried | Refused | Unanswered, known: Container[str]) -> str:
    """Return the node of a call through a load balancer, or UNKNOWN. `known` are the nodes of sessions.

    If no node is left, HAProxy names `<NOSRV>`, and nginx answers HTTP 502 with the name of the whole group.
    """
    if call.node == "<NOSRV>":
        return UNKNOWN
    is_bad_gateway = call.code is not None and call.code.status == HTTPStatus.BAD_GATEWAY
    if is_bad_gateway and call.node not in known:
        return UNKNOWN
    return call.node


def is_no_chance(nodes: int, calls: int) -> bool:
    """Return whether a random choice among so many nodes would hardly skip one in so many calls."""
    # It skips a given one of n nodes in k calls with the chance (1 - 1/n)^k. That it skips any is at most n
    # times as likely. With 3 nodes, 11 calls bring that below `CHANCE`.
    return nodes * (1 - 1 / nodes) ** calls <= CHANCE


class FailureStreak(NamedTuple):
    """Failed calls to one shard that have followed each other closely, at whichever nodes."""

    first_at: float = inf
    last_at: float = -inf
    number: int = 0
    earlier: int = 0
    """The failures in earlier runs of the agent. `number` has only those of this run."""

    def after(self, failure: Tried, gap_s: float) -> FailureStreak:
        """Return the streak with a further failure. One that begins over `gap_s` later begins a new one."""
        if self.number and failure.began_at > self.last_at + gap_s:
            return FailureStreak(failure.at, failure.at, 1)
        return FailureStreak(min(self.first_at, failure.at), failure.at, self.number + 1, self.earlier)


class _Refusals(NamedTuple):
    """The calls that one node has refused in a row."""

    first_at: float
    last_at: float
    """It is -inf if all of them are from an earlier run."""
    number: int


class ReachedNodes:
    """Where the calls of one kind to one shard have ended, since the first that failed."""

    def __init__(self) -> None:
        self._accepted = Counter[str]()
        """How many calls each node has accepted."""
        self._accepted_at = -inf
        """When any node last accepted a call."""
        self._refused: dict[str, _Refusals] = {}
        """The refusals of each node since it last accepted a call."""

    def observe(self, call: Tried, node: str) -> None:
        if node == UNKNOWN:
            return
        if call.error:
            first_at, _, number = self._refused.get(node, _Refusals(call.at, call.at, 0))
            put_bounded(self._refused, node, _Refusals(first_at, call.at, number + 1), NODES_MAX)
        else:
            put_bounded(self._accepted, node, self._accepted[node] + 1, NODES_MAX)
            self._refused.pop(node, None)
            self._accepted_at = call.at

    def resume(self, node: str, first_at: float, number: int) -> None:
        """Continue the refusals of an earlier run. They count only if the node refuses again."""
        self._refused[node] = _Refusals(first_at, -inf, number)

    def refusing(self) -> dict[str, tuple[float, int]]:
        """Return the nodes whose last answer in this run was a refusal, with the arguments of `resume`."""
        return {
            node: (refusals.first_at, refusals.number)
            for node, refusals in self._refused.items()
            if refusals.last_at > -inf
        }

    def is_refusing(self, node: str, longer_than_s: float) -> bool:
        """Return True if the last answer of this node was a refusal, and any node has refused for so long.

        It need not be this node. When a failure spreads, the further nodes thus count at once, and the
        incident does not go on naming only the first.
        """
        if node not in self._refused:
            return False
        return any(each.last_at - each.first_at > longer_than_s for each in self._refused.values())

    def is_persistent(self, node: str) -> bool:
        """Return True if a node that `is_refusing` has done so `IN_A_ROW` times."""
        return self._refused[node].number >= IN_A_ROW

    def unreached(self, connected: Set[str], failed_at: float) -> str:
        """Return the only one of the `connected` nodes that no new connection reaches, or UNKNOWN.

        `connected` are the nodes that have sessions. The result is also UNKNOWN if no node has accepted a
        call since `failed_at`, because the failure may then have spread to all.
        """
        unreached = connected - self._accepted.keys()
        if len(unreached) != 1 or self._accepted_at <= failed_at:
            return UNKNOWN
        if not is_no_chance(len(connected | self._accepted.keys()), self._accepted.total()):
            return UNKNOWN
        (node,) = unreached
        return node

"""Follows which nodes of an open failure are down. `timeline/absences.py` finds them.

An `Outage` has the nodes of one shard on which no canary gets a session.

Nodes that are back stay in `present` as long as they explain the last failure. The parameter `tested_at` is
the start of the period in which that failure was due. For example, node a was last seen down at 100 s. With
`tested_at` 98 it stays, and with 103 it is dropped, because something else has failed since.
"""

from collections.abc import Sequence
from itertools import chain
from math import inf

from msgspec import Struct
from msgspec.structs import replace

from canary.events import Kind, Outage, Scope
from canary.judge.incident.symptoms.tests import FailureTests
from canary.judge.timeline import absences

STEADY_S = 4.0
"""A change counts once it has lasted so long. The last moments of a failure often look graver."""


class Outages(Struct, frozen=True, gc=False):
    """The nodes that are down now, and the most that were down together."""

    present: tuple[Outage, ...] = ()
    worst: tuple[Outage, ...] = ()
    is_unconfirmed: bool = False
    """True while the nodes were down in an earlier run, and this run has found no outage yet."""
    changed_at: float = -inf
    """When `present` last changed from one outage to another."""
    down_since_at: float = -inf
    """When the last session on the shards of `present` was lost."""
    seen_at: float = -inf
    """When `present` was last found to be down."""
    first_pass_at: float = inf

    def have_ended(self, before_at: float, tested_at: float) -> bool:
        """Return True if the nodes came back before `before_at`, and nothing has failed since."""
        return bool(self.present) and tested_at < self.seen_at < before_at

    def has_returned(self, shards: frozenset[str]) -> bool:
        """Return True if a node of these shards was down, and none of the failure is now."""
        return not self.present and any(outage.shard in shards for outage in self.worst)

    def without_returned_nodes(self, scope: Scope) -> Scope:
        """Return `scope` without the rules whose nodes are all back.

        Suppose that node a is back, and b goes down. The outage of b is found before its trials fail, and
        until they do, the scope would still blame a.
        """
        returned = down_nodes(self.worst) - down_nodes(self.present)
        return scope.only(
            lambda rule: not rule.receiver_nodes or not returned.issuperset(rule.receiver_nodes)
        )


def follow_outages(tests: FailureTests, last_failure_at: float, before: Outages, now: float) -> Outages:
    """Return the outages after one more pass. A change replaces `present` only after `STEADY_S`."""
    if Kind.DETACHED not in tests.tallies:
        # A node that is down then has another cause, such as the rollback. The outages of an earlier run
        # stay.
        return before if before.first_pass_at == inf else Outages()
    timeline = tests.shared.timeline
    found = absences.outages(timeline, tests.shards, now)
    first_pass_at = min(before.first_pass_at, now)
    if not found:
        # A new run needs some time to find that the nodes are still down.
        may_be_down = before.is_unconfirmed and now < first_pass_at + 2 * tests.shared.session_down_s(
            tests.shards
        )
        has_failed_since = last_failure_at - tests.period_s > before.seen_at
        present = () if has_failed_since and not may_be_down else before.present
        return replace(before, present=present, first_pass_at=first_pass_at)

    down_since_at = max(absences.absent_since(timeline, tests.shards).values(), default=-inf)
    has_changed = bool(before.present) and found != before.present
    # A further node may only be restarting, and canaries return to a repaired chat one by one.
    has_grown = Outage.extent_of(found) > Outage.extent_of(before.present)
    if has_changed and now < (down_since_at if has_grown else before.seen_at) + STEADY_S:
        return replace(before, first_pass_at=first_pass_at)
    return Outages(
        present=found,
        worst=max(before.worst, found, key=Outage.extent_of),
        changed_at=now if has_changed else before.changed_at,
        down_since_at=down_since_at,
        seen_at=now,
        first_pass_at=first_pass_at,
    )


def down_nodes(outages: Sequence[Outage]) -> set[str]:
    return set(chain.from_iterable(outage.down for outage in outages))

"""Follows which nodes of an open incident are down. `timeline/absences.py` finds them.

An `Outage` has the nodes of one shard on which no canary gets a session. At each evaluation,
`incident/open_incident.py` passes the outages that were found to `Outages.note`.

Nodes that are back stay in `present` as long as they explain the incident's last failure. The parameter
`tested_at` is the start of the period in which that failure was due. For example, node a was last seen down
at 100 s. With `tested_at` 98 it stays, and with 103 it is dropped, because something else has failed since.
"""

from collections.abc import Sequence
from itertools import chain
from math import inf

from canary.events import Outage, Scope

STEADY_S = 4.0
"""A change counts once it has lasted so long. The last moments of a failure often look graver."""


class Outages:
    """The nodes that are down now, and the most that were down together.

    `were_down` is True if an earlier run has ended while the `recorded` nodes were down.
    """

    def __init__(self, recorded: tuple[Outage, ...], were_down: bool, session_down_s: float) -> None:
        self.present = self.worst = recorded
        self.changed_at = -inf
        """When `present` last changed from one outage to another."""
        self.down_since_at = -inf
        """When the last session on the shards of `present` was lost."""
        self._seen_at = -inf
        """When `present` was last found to be down."""
        self._is_unconfirmed = were_down
        """True while the nodes were down in the earlier run, and this run has found no outage yet."""
        self._first_note_at = inf
        self._confirming_s = 2 * session_down_s
        """A new run needs so long to find that the nodes are still down."""

    def note(self, found: tuple[Outage, ...], down_since_at: float, now: float, tested_at: float) -> bool:
        """Record the outages that are `found` now. Return True if there are some, and they are `present`.

        `down_since_at` is when the last of their sessions was lost. A change replaces `present` only after
        `STEADY_S`.
        """
        self._first_note_at = min(self._first_note_at, now)
        if not found:
            if tested_at > self._seen_at and not self._awaits_confirmation(now):
                self.present = ()  # the nodes are back, so they do not explain what has failed since
            return False
        if self.present and found != self.present:
            if not self._has_change_lasted(found, down_since_at, now):
                return False
            self.changed_at = now
        self.present = found
        self._seen_at = now
        self.down_since_at = down_since_at
        self._is_unconfirmed = False
        self.worst = max(self.worst, found, key=Outage.extent_of)
        return True

    def _awaits_confirmation(self, now: float) -> bool:
        """Return True if the agent has only just restarted, so that the nodes may still be down."""
        return self._is_unconfirmed and now < self._first_note_at + self._confirming_s

    def _has_change_lasted(self, found: tuple[Outage, ...], down_since_at: float, now: float) -> bool:
        # A further node may only be restarting, and canaries return to a repaired chat one by one.
        has_grown = Outage.extent_of(found) > Outage.extent_of(self.present)
        change_began_at = down_since_at if has_grown else self._seen_at
        return now >= change_began_at + STEADY_S

    def have_ended(self, before_at: float, tested_at: float) -> bool:
        """Return True if the nodes came back before `before_at`, and nothing has failed since."""
        are_back = self._seen_at < before_at
        return bool(self.present) and are_back and tested_at < self._seen_at

    def has_returned(self, shards: frozenset[str]) -> bool:
        """Return True if a node of these shards was down, and none of the incident is now."""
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

    def clear(self) -> None:
        self.present = self.worst = ()


def down_nodes(outages: Sequence[Outage]) -> set[str]:
    return set(chain.from_iterable(outage.down for outage in outages))

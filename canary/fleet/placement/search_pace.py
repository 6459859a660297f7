"""Counts the candidates for each `Goal`, and decides whether a further one may open.

A *candidate* is a new session that a canary opens beside its old one, to see which node the load balancer
chooses. A node is *vacant* if it should have a canary and has none. The goals of a candidate are:

    ACCOUNT   reach a vacant node with another account, because the balancer keeps each on one node
    SPREAD    bring a canary to a vacant node
    RENEW     repeat a regular renewal that has landed on the node of another canary
    TURN      move on, because there are more nodes than canaries, or the nodes have no names
    EXPLORE   find new and drained nodes, and whether there are `min_nodes`

`SessionPlacement` reports through the methods whose names begin with `note_`. Of the candidates that
`searches.py` proposes, it opens:

    usually                                the first that `is_due`, which decides the pauses
    at the start, and in a spot check      the first that `is_promising`, which decides when to give up

Example with 3 nodes: the first 12 candidates for SPREAD (`QUICK_TRIES` for each node) are *quick tries*, with
no pause between them. Later ones are `TURN_S` apart.
"""

from collections import Counter
from math import inf

from canary.fleet.client import Client
from canary.fleet.placement.goals import Candidate, Goal
from canary.fleet.placement.occupancy import Occupancy
from canary.judge.turns import TURN_S

QUICK_TRIES = 4
"""The number of quick tries for a goal is this many times the number of nodes."""

HURRIED_TRIES = 12
"""At the start and in a spot check, SPREAD and TURN are given up after so many candidates for each node."""

SHIFT_S = 4.0
"""A spot check opens a candidate after so long without one. That shifts a round-robin balancer by one node.
Otherwise the regular pattern of calls could keep all sends away from the same nodes."""


class SearchPace:
    """The pace of the candidates of one region on one shard."""

    def __init__(self, occupancy: Occupancy) -> None:
        self._occupancy = occupancy
        self.keeps_exploring = occupancy.permits_turns and not occupancy.shard.driver.opens_pages
        """Whether to look for new and drained nodes after the start."""
        self.tries = Counter[Goal]()
        """The candidates for each goal since it was last reached."""
        self._tried_at = dict.fromkeys(Goal, -inf)
        self.opened_count = 0
        """The number of all candidates so far."""
        self._vacant: set[str] = set()
        """The nodes that were vacant at the last call of `note_vacancies`."""
        self.renewal_tries_left: dict[Client, int] = {}
        """For each canary whose renewal was declined, how many candidates for RENEW it may still open."""

    def note_vacancies(self) -> None:
        """Begin a new series of quick tries if a further node has become vacant."""
        vacant = self._occupancy.vacant()
        newly_vacant = vacant - self._vacant
        if newly_vacant:
            del self.tries[Goal.SPREAD]
        self._vacant = vacant

    def note_opening(self, candidate: Candidate, now: float) -> None:
        self._tried_at[candidate.goal] = now
        self.tries[candidate.goal] += 1
        self.opened_count += 1
        if candidate.goal is Goal.RENEW:
            self.renewal_tries_left[candidate.client] -= 1
            if not self.renewal_tries_left[candidate.client]:
                del self.renewal_tries_left[candidate.client]

    def note_reached(self, goal: Goal) -> None:
        """Record that a candidate has reached its goal. The next ones for that goal are quick tries again."""
        del self.tries[goal]

    def note_declined_renewal(self, client: Client) -> None:
        self.renewal_tries_left.setdefault(client, self._quick_tries)

    def note_renewal(self, client: Client) -> None:
        self.renewal_tries_left.pop(client, None)

    def is_due(self, candidate: Candidate, now: float) -> bool:
        """Return whether a candidate may open now, or must wait for the pause after its goal's last one."""
        goal = candidate.goal
        if goal is Goal.EXPLORE and not self._is_counting_nodes:
            # The regular tests explore too (`Searches.for_test`). That suffices unless a drain is in doubt.
            return self._occupancy.drains.is_in_doubt
        # ACCOUNT and RENEW need no pauses, because they run out of accounts, or of `renewal_tries_left`.
        is_quick = goal in (Goal.ACCOUNT, Goal.RENEW) or self.tries[goal] < self._quick_tries
        if is_quick or self.seeks_stopped(goal, now):
            return True
        # While a drain is in doubt, EXPLORE has no pauses. A candidate that replaces it has none either.
        tests_drain = self.keeps_exploring and self._occupancy.drains.is_in_doubt
        if tests_drain and self.replaces_exploring(candidate):
            return True
        return now >= self._tried_at[goal] + TURN_S

    def replaces_exploring(self, candidate: Candidate) -> bool:
        """Return True if this candidate should be opened in place of one for EXPLORE.

        Both show where new sessions land. But if they land on a vacant node, only one for SPREAD stays there.
        An account that keeps reaching the same node shows nothing, so its candidate replaces none.
        """
        pinning = self._occupancy.pinning
        may_cover_node = candidate.goal is Goal.SPREAD and bool(self._occupancy.vacant())
        is_stuck = pinning.is_repeating or pinning.is_stuck(candidate.client.canary.name)
        return may_cover_node and not is_stuck

    def is_promising(self, goal: Goal, now: float) -> bool:
        """Return whether a goal is worth another candidate at the start, or in a spot check."""
        occupancy = self._occupancy
        if not occupancy.occupied():
            return False  # no member has a session, or the nodes have no names
        if self._is_counting_nodes or goal is Goal.ACCOUNT:
            return True
        if goal is Goal.EXPLORE:
            # Explore while a further node is plausible. After that, only to shift the balancer (`SHIFT_S`).
            last_session_at = max(occupancy.met.sampled_at, self._tried_at[goal])
            return occupancy.met.may_be_more or now >= last_session_at + SHIFT_S
        return self.tries[goal] < HURRIED_TRIES * occupancy.node_count and bool(occupancy.vacant())

    def seeks_stopped(self, goal: Goal, now: float) -> bool:
        """Return True if a candidate for this goal looks for a node that has just stopped."""
        return goal is Goal.SPREAD and self._occupancy.awaits_node(now)

    def is_last_of_series(self, goal: Goal) -> bool:
        """Return True if the next candidate ends the quick tries, or a further series of that length."""
        return (self.tries[goal] + 1) % self._quick_tries == 0

    @property
    def _is_counting_nodes(self) -> bool:
        """True until it is known whether `min_nodes` are within reach."""
        return not self._occupancy.census.is_decided

    @property
    def _quick_tries(self) -> int:
        return QUICK_TRIES * max(self._occupancy.node_count, 2)

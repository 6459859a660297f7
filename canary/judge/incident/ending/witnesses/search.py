"""Counts the new sessions that have worked since the witnesses of a failure were lost.

A *witness* is a session on which the failure has shown. It is *lost* if it ends before it has worked again.

Behind a load balancer, a new session may work only because it has avoided the faulty node. If one of ten
nodes fails, it does so nine times in ten. But 44 sessions in a row do so less than once in a hundred times.

A session is tested in one or two *roles*: as a sender and as a receiver. It is *proven* once it has enough
successes in each. It has *passed* a little later, when no failure can still be pending. It then counts, and
its canary opens the next one. On a named node where a session has passed, later sessions pass with their
first success.
"""

from collections import Counter
from dataclasses import dataclass, field
from math import inf

from canary.events import UNKNOWN, CanaryName
from canary.events.fleet_memory import Trail
from canary.judge.incident.ending.recovery import clean_needed
from canary.judge.record.trial_record import TrialRecord
from canary.judge.timeline import Timeline

SETTLE_S = 2.0
"""A success in these first seconds of a session may be one of the session that it replaces."""

LUCK = 0.01
"""The accepted chance that all new sessions have avoided a node that still fails."""

NODES_ASSUMED = 10
"""The least number of nodes that a shard is assumed to have if a node has no name."""

NODES_MAX = 200
"""The most node names that are kept. A shard may report new ones without end."""


@dataclass(slots=True)
class _NewSession:
    opened_at: float
    node: str
    clean: Counter[str] = field(default_factory=Counter)
    """Its successes as `sender` and as `receiver`."""
    proven_at: float = inf
    """When it had enough successes in each role. inf: not yet."""
    is_counted: bool = False


class WitnessSearch:
    """The search for one kind of failure on one shard.

    Pass each success to `note_success`, and call `count_passed` at each evaluation. The state that survives a
    restart of the agent is in `trail`:

        lost        read: the nodes of sender and receiver for each lost witness
        sessions    written: the number of passed sessions in each role
        nodes       written: the nodes of the new sessions that have had a success
        has_moved   written: whether a canary has changed its node during the search

    Args:
        verdict_s: the time in which a failure becomes known.
        min_nodes: as configured for the shard.
    """

    def __init__(self, trail: Trail, timeline: Timeline, verdict_s: float, min_nodes: int) -> None:
        self._trail = trail
        self._timeline = timeline
        self._verdict_s = verdict_s
        self._min_nodes = min_nodes
        self._new: dict[CanaryName, _NewSession] = {}
        """The latest session of each canary that has had a success during the search."""
        self._passed_nodes = set[tuple[str, str]]()
        """The named nodes on which a session has passed, each with a role of that session."""

    def restart(self) -> None:
        """Begin a new search, because the witnesses have changed. The open sessions must pass again too."""
        self.count_from_zero()
        self._new.clear()

    def count_from_zero(self) -> None:
        """Discard the count, because the sessions so far could not have reached the faulty node.

        Unlike with `restart`, the open sessions keep their successes.
        """
        self._trail.sessions.clear()
        self._passed_nodes.clear()

    def note_success(self, trial: TrialRecord, needed: int, min_age_s: float) -> None:
        """Count a success for the sessions of its sender and its receiver.

        A session is proven by `needed` successes in each role. They count once it is `min_age_s` old,
        which is 0 unless only old sessions have failed.
        """
        for role, canary in (("sender", trial.route.sender), ("receiver", trial.route.receiver)):
            opened_at = self._timeline.opened_at(canary)
            is_of_other_agent = opened_at == -inf
            is_too_young = opened_at > trial.due_at - max(min_age_s, SETTLE_S)
            if is_of_other_agent or is_too_young:
                continue
            session = self._new.get(canary)
            if session is None or session.opened_at != opened_at:
                session = self._begin(canary, opened_at)
            session.clean[role] += 1
            if min(session.clean.values()) >= needed:
                session.proven_at = min(session.proven_at, trial.due_at)

    def _begin(self, canary: CanaryName, opened_at: float) -> _NewSession:
        before = self._new.get(canary)
        node = self._timeline.node_of(canary)
        session = self._new[canary] = _NewSession(opened_at, node)
        if before is not None:
            session.clean.update(dict.fromkeys(before.clean, 0))  # it must work in the same roles
            if before.node != node:
                self._trail.has_moved = True
        if len(self._trail.nodes) < NODES_MAX:
            self._trail.nodes.add(node)
        return session

    def count_passed(self, now: float, failing: set[CanaryName]) -> set[CanaryName]:
        """Count the sessions that have passed, and return the canaries that need their next one.

        The sessions of the `failing` canaries do not pass.
        """
        to_replace = set[CanaryName]()
        for canary, session in self._new.items():
            node_roles = {(session.node, role) for role in session.clean}
            has_node_passed = node_roles <= self._passed_nodes
            has_passed = has_node_passed or now >= session.proven_at + self._verdict_s
            if canary in failing or not has_passed:
                continue
            is_name_kept = session.node in self._trail.nodes  # False beyond NODES_MAX
            if session.node != UNKNOWN and is_name_kept:
                self._passed_nodes |= node_roles
            if not session.is_counted:
                session.is_counted = True
                for role in session.clean:
                    self._trail.sessions[role] = self._trail.sessions.get(role, 0) + 1
            is_still_open = session.opened_at == self._timeline.opened_at(canary)
            if is_still_open:
                to_replace.add(canary)
        return to_replace

    @property
    def is_complete(self) -> bool:
        """True if so many sessions have passed in each role that the chance of luck is at most `LUCK`."""
        names = self._trail.nodes.union(*self._trail.lost)
        fewest_nodes = NODES_ASSUMED if UNKNOWN in names else 2
        node_count = max(self._min_nodes, len(names) + 1, fewest_nodes)  # one node may not be seen yet
        return min(self._trail.sessions.values(), default=0) >= clean_needed(1 / node_count, LUCK)

    @property
    def is_stuck(self) -> bool:
        """True if each canary always gets the same one of several nodes. New sessions then prove nothing."""
        names = self._trail.nodes - {UNKNOWN}
        if not names or self._trail.has_moved:
            return False
        has_failed_between_nodes = any(sender != receiver for sender, receiver in self._trail.lost)
        return len(names) > 1 or has_failed_between_nodes

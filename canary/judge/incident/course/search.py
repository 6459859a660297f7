"""Searches for a faulty node that the canaries may only have left. That is the doubt `Unobserved.MOVED`.

Behind a load balancer, a new session may work only because it has avoided the faulty node. If one of ten
nodes fails, it does so nine times in ten. But 44 sessions in a row do so less than once in a hundred times.

The doubt begins when a *witness*, a session on which the failure has shown, ends before it has worked again.
The nodes of sender and receiver become a *lost pair* in `trail.lost`. The *suspects* are the nodes that are
in each lost pair, or else all nodes of these pairs. With the lost pairs (b, a) and (b, c), b is the suspect.

The canaries then open one new session after the other. A session is tested in one or two *roles*: as a sender
and as a receiver. It is *proven* once it has enough successes in each. It has *passed* a little later, when
no failure can still be pending, and its canary opens the next one. On a named node where a session has
passed, later sessions pass with their first success.

The doubt lasts while there are lost pairs. Tests end it in three ways:

    `LostPairs.remove_working`            they succeed between the nodes of each lost pair
    `MovedDoubt.note_new_witnesses`       they fail again on a suspect
    `MovedDoubt.end_if_suspects_gone`     they succeed on so many new sessions that the node must be gone
"""

from collections import Counter
from dataclasses import dataclass, field
from math import inf

from canary.config import Heartbeats
from canary.events import UNKNOWN, Aspect, CanaryName
from canary.events.fleet_memory import NodePair, Trail
from canary.judge.crossings import Crossings, Way
from canary.judge.incident.course.sightings import Sighting
from canary.judge.incident.symptoms.count import Symptom
from canary.judge.incident.symptoms.recovery import clean_needed
from canary.judge.ledger.presence import OLD_S
from canary.judge.place.evident import ends_with, nodes_in
from canary.judge.place.scope import conditions
from canary.judge.place.suspects import ENDS, end_nodes
from canary.judge.record.trial_record import TrialRecord
from canary.judge.timeline import Timeline, absences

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


class LostPairs:
    """Counts the tests of the pairs in `trail.lost`, and removes a pair once enough have succeeded."""

    def __init__(self, trail: Trail) -> None:
        self._trail = trail
        self._clean_by_pair = Counter[NodePair]()
        """The successes between each lost pair of named nodes since its last failure."""
        self.last_at = -inf
        """When the last failure of a lost witness was due."""

    def add(self, lost: Sighting) -> None:
        if len(self._trail.lost) < NODES_MAX:
            self._trail.lost.add(lost.nodes)
        self.last_at = max(self.last_at, lost.last_failure_at)

    def note_success(self, nodes: NodePair) -> None:
        self._clean_by_pair.update(self._tested_by(nodes))

    def note_failure(self, nodes: NodePair) -> None:
        for pair in self._tested_by(nodes):
            del self._clean_by_pair[pair]

    def count_from_zero(self) -> None:
        self._clean_by_pair.clear()

    def remove_working(self, needed: int) -> None:
        """Remove the pairs with at least `needed` successes in a row."""
        self._trail.lost -= {pair for pair, clean in self._clean_by_pair.items() if clean >= needed}

    @property
    def has_each_succeeded(self) -> bool:
        """True if each pair has a success since its last failure."""
        return all(self._clean_by_pair[pair] for pair in self._trail.lost)

    def common_nodes(self) -> set[str]:
        """Return the nodes that are in each lost pair."""
        return self._all_nodes().intersection(*self._trail.lost)

    def suspects(self) -> set[str]:
        return self.common_nodes() or self._all_nodes()

    def _all_nodes(self) -> set[str]:
        return set[str]().union(*self._trail.lost)

    def _tested_by(self, nodes: NodePair) -> list[NodePair]:
        """Return the lost pairs whose test a trial between these nodes repeats."""
        sender_node, receiver_node = nodes
        common = self.common_nodes()
        if len(common) == 1:
            # One node is in all lost pairs. It must be at the same end, and any other can be its partner.
            # With the lost pairs (b, a) and (b, c), a trial from b to d tests both. One from a to b, or from
            # b to b, tests neither.
            (suspect,) = common
            ends = ends_with(suspect, nodes)
            return [pair for pair in self._trail.lost if ends_with(suspect, pair) == ends]
        if sender_node == receiver_node and sender_node in self._trail.failing_within:
            # A node that has failed by itself needs no partner.
            return [pair for pair in self._trail.lost if sender_node in pair]
        return [nodes] if nodes in self._trail.lost else []


class WorkingNodes:
    """Decides which nodes have passed, since the last failure, the test that they had failed.

    For example, heartbeats from node b to the other nodes have failed. A delivery to b does not repeat that
    test, and neither does one within b. Note each result, and call `update` at each pass. It writes
    `working_nodes`, `missed_nodes` and `failing_within` of the trail.
    """

    def __init__(self, trail: Trail, symptom: Symptom) -> None:
        self._trail = trail
        self.symptom = symptom
        self._crossings = Crossings()
        """When a test from each node, and one to each node, last succeeded."""
        self._failed_at = -inf
        """When the last failure was due, as of the last `update`."""

    def note_failure(self, nodes: NodePair) -> None:
        sender_node, receiver_node = nodes
        self._trail.missed_nodes.difference_update(nodes)
        involves_no_other_node = sender_node in (receiver_node, UNKNOWN)
        if involves_no_other_node and len(self._trail.failing_within) < NODES_MAX:
            self._trail.failing_within.add(receiver_node)

    def note_success(self, nodes: NodePair, due_at: float) -> None:
        sender_node, receiver_node = nodes
        # A delivery within one node does not repeat the test of a failure between nodes.
        must_cross = self.symptom.source is Aspect.LIVE and receiver_node not in self._trail.failing_within
        self._crossings.note(sender_node, receiver_node, due_at, must_cross)

    def has_passed(self, node: str) -> bool:
        """Return True if the node is in `trail.working_nodes`, or has passed since the last `update`."""
        return node in self._trail.working_nodes or self._has_worked_since_failure(node)

    def update(self) -> None:
        """Update `trail.working_nodes`. Each new failure empties it."""
        trail = self._trail
        failed_at = self.symptom.last_failure_at
        if failed_at > self._failed_at:
            trail.working_nodes.clear()
        self._failed_at = failed_at
        for node in nodes_in(self.symptom.scope) | trail.missed_nodes:
            if self._has_worked_since_failure(node):
                trail.working_nodes.add(node)
        trail.missed_nodes -= trail.working_nodes

    def _has_worked_since_failure(self, node: str) -> bool:
        """Return True if a test has succeeded at this node since the last failure, in the same direction."""
        failed_ways = []
        for end in ENDS:
            if any(node in end_nodes(rule, rule.conjunctions[0], end) for rule in self.symptom.scope.rules):
                failed_ways.append(Way(f"{end}.node"))
        if failed_ways:
            return self._crossings.is_tested(node, self._failed_at, failed_ways)
        # Outside the scope, it is not known in which direction the node has failed.
        return any(self._crossings.is_tested(node, self._failed_at, [way]) for way in Way)


SEARCH_MIN_S, SEARCH_MAX_S, SEARCH_PERIODS = 600.0, 1800.0, 60
"""A search is given up after so many periods, within these limits."""

SESSION_CHANCE = 0.1
"""The accepted chance that a new session passes by luck. It can be high, because a search tests many."""


class MovedDoubt:
    """The lost pairs of one `Proof`, and the search for their nodes."""

    def __init__(
        self, trail: Trail, symptom: Symptom, timeline: Timeline, timing: Heartbeats, min_nodes: int
    ) -> None:
        self._trail = trail
        self.symptom = symptom
        self._timeline = timeline
        self.pairs = LostPairs(trail)
        self.search = WitnessSearch(trail, timeline, timing.deadline_s, min_nodes)
        self.search_limit_s = min(max(SEARCH_PERIODS * timing.period_s, SEARCH_MIN_S), SEARCH_MAX_S)
        self.update_requirements()

    def update_requirements(self) -> None:
        """Set how many successes a new session needs, and from which age on they count."""
        self._clean_per_session = self.symptom.recovery.clean_needed(SESSION_CHANCE)
        # If the scope blames old sessions, a new one proves nothing until it has that label too.
        self._min_age_s = OLD_S if ("session", "old") in conditions(self.symptom.scope) else 0.0

    # --- its beginning, and the search ---

    def add_lost(self, sighting: Sighting) -> None:
        self.pairs.add(sighting)
        self._restart_search()

    def _restart_search(self) -> None:
        self.search.restart()
        self.pairs.count_from_zero()
        self._trail.searched_s = 0.0

    @property
    def is_searching(self) -> bool:
        return bool(self._trail.lost) and self._trail.searched_s < self.search_limit_s

    def note_success(self, trial: TrialRecord, nodes: NodePair) -> None:
        """Count a success that was due after the last failure of a lost witness."""
        self.search.note_success(trial, self._clean_per_session, self._min_age_s)
        age_s = trial.due_at - self._timeline.opened_at(trial.route.sender, trial.route.receiver)
        if UNKNOWN not in nodes and age_s >= max(SETTLE_S, self._min_age_s):
            self.pairs.note_success(nodes)

    def unreached_nodes(self, canaries: set[CanaryName]) -> set[str]:
        """Return the suspects on which none of these canaries has a session."""
        suspects = self.pairs.suspects()
        # The suspects may include the healthy partner of the faulty node, and a search leaves that without a
        # session for moments. So if the scope names some of the suspects, only these count.
        blamed = (suspects & nodes_in(self.symptom.scope)) or suspects
        reached = {self._timeline.node_of(canary) for canary in canaries}
        return blamed - reached - {UNKNOWN}

    def discard_count_if_suspect_restarts(self, canaries: set[CanaryName], now: float) -> None:
        """Discard the passed sessions while a suspect may be restarting. They cannot have reached it."""
        if any(
            absences.may_return(self._timeline, self._trail.shard, node, self.symptom.onset_at, now)
            for node in self.unreached_nodes(canaries)
        ):
            self.search.count_from_zero()

    # --- its end ---

    def note_new_witnesses(self, nodes: set[str]) -> None:
        """Record that the failure has shown again, on sessions at these nodes."""
        # New witnesses on a suspect have found the same fault again, and take over its test. Elsewhere they
        # show a further faulty node, so the lost pairs stay in doubt.
        if nodes & self.pairs.suspects():
            self._trail.lost = set()
        self._restart_search()

    def end_if_suspects_gone(self, working: WorkingNodes) -> None:
        """End the doubt if the search is complete, and the load balancer has really varied the nodes."""
        if not self.search.is_complete or self.search.is_stuck:
            return
        suspects = self.pairs.suspects()
        occupied = {session.node for session in self._timeline.open_sessions(self._trail.shard)} - {UNKNOWN}
        # A suspect that has a session is not gone. It must have passed the failed test instead.
        if all(map(working.has_passed, suspects & occupied)):
            self._trail.missed_nodes = suspects or self._trail.missed_nodes  # alerts name them
            self._trail.lost = set()

"""The doubt `Unobserved.MOVED`: tests may succeed only because the canaries have left the faulty node.

It begins when a *witness*, a session on which the failure has shown, ends before it has worked again. The
nodes of sender and receiver become a *lost pair* in `trail.lost`, from which the *suspects* follow
(`lost_pairs.py`). The canaries then *search*: they open one new session after the other, and keep each until
it has *passed* its tests (`search.py`). The doubt lasts while there are lost pairs. Tests end it in three
ways:

    `pairs.remove_working`    they succeed between the nodes of each lost pair
    `note_new_witnesses`      they fail again on a suspect
    `end_if_suspects_gone`    they succeed on so many new sessions that the faulty node must be gone
"""

from canary.config import Heartbeats
from canary.events import UNKNOWN, CanaryName
from canary.events.fleet_memory import NodePair, Trail
from canary.judge.incident.ending.witnesses.lost_pairs import LostPairs
from canary.judge.incident.ending.witnesses.search import SETTLE_S, WitnessSearch
from canary.judge.incident.ending.witnesses.sightings import Sighting
from canary.judge.incident.ending.witnesses.working_nodes import WorkingNodes
from canary.judge.incident.symptom import Symptom
from canary.judge.ledger.presence import OLD_S
from canary.judge.place.evident import nodes_in
from canary.judge.place.scope import conditions
from canary.judge.record.trial_record import TrialRecord
from canary.judge.timeline import Timeline, absences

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
        self._symptom = symptom
        self._timeline = timeline
        self.pairs = LostPairs(trail)
        self.search = WitnessSearch(trail, timeline, timing.deadline_s, min_nodes)
        self.search_limit_s = min(max(SEARCH_PERIODS * timing.period_s, SEARCH_MIN_S), SEARCH_MAX_S)
        self.update_requirements()

    def update_requirements(self) -> None:
        """Set how many successes a new session needs, and from which age on they count."""
        self._clean_per_session = self._symptom.end.recovery.clean_needed(SESSION_CHANCE)
        # If the scope blames old sessions, a new one proves nothing until it has that label too.
        self._min_age_s = OLD_S if ("session", "old") in conditions(self._symptom.scope) else 0.0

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
        blamed = (suspects & nodes_in(self._symptom.scope)) or suspects
        reached = {self._timeline.node_of(canary) for canary in canaries}
        return blamed - reached - {UNKNOWN}

    def discard_count_if_suspect_restarts(self, canaries: set[CanaryName], now: float) -> None:
        """Discard the passed sessions while a suspect may be restarting. They cannot have reached it."""
        if any(
            absences.may_return(self._timeline, self._trail.shard, node, self._symptom.onset_at, now)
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

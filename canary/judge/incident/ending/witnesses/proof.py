"""Decides for one kind of failure on one shard whether the present tests can show its end.

Behind a load balancer, successes show a repair only on the nodes where the failure was. A *sighting* has the
latest failures on one route, and its *witnesses* are the sessions at the two ends (`sightings.py`). It is
*open* until they have worked again, and *confirmed* once it has too many failures for a healthy chat.

If a witness ends while its sighting is open, the nodes of sender and receiver become a *lost pair*
(`lost_pairs.py`), and the end is in doubt. The canaries then *search*: they open one new session after the
other, and keep each until it has *passed* its tests (`search.py`). The doubt ends in one of three ways:

* tests succeed between the nodes of each lost pair;
* the failure shows again on these nodes, so that there are new witnesses;
* so many new sessions have worked that the faulty node must be gone.

The state is kept in a `Trail`, from which the fleet reads which sessions to keep and which to replace
(`session_choice.py`). It survives a restart of the agent. These of its fields matter most:

    failing          the pairs of nodes of the open witnesses
    lost             the lost pairs. The end is in doubt while there are any
    missed_nodes     the suspects that a finished search has not reached. Alerts name them
    is_abandoned     only old sessions failed, and a restart of the agent has closed them. That is a doubt too
    spares_new_sessions
                     only the sessions from before the onset miss heartbeats

The *suspects* are the nodes that all lost pairs have in common, or else all nodes of these pairs.
"""

from math import inf

from canary.config import Heartbeats
from canary.events import UNKNOWN, Aspect, CanaryName, Kind, Route, Unobserved
from canary.events.fleet_memory import NodePair, Trail
from canary.judge.incident.ending.witnesses.lost_pairs import LostPairs
from canary.judge.incident.ending.witnesses.route_results import RouteResults
from canary.judge.incident.ending.witnesses.search import SETTLE_S, WitnessSearch
from canary.judge.incident.ending.witnesses.session_choice import SessionChoice
from canary.judge.incident.ending.witnesses.sightings import Sightings
from canary.judge.incident.ending.witnesses.working_nodes import WorkingNodes
from canary.judge.incident.symptom import Symptom
from canary.judge.ledger.sessions import OLD_S
from canary.judge.place.evident import nodes_in
from canary.judge.place.scope import conditions
from canary.judge.record.trial_record import TrialRecord
from canary.judge.timeline import Timeline, absences

SEARCH_MIN_S, SEARCH_MAX_S, SEARCH_PERIODS = 600.0, 1800.0, 60
"""A search is given up after so many periods, within these limits."""

PAIR_CHANCE, SESSION_CHANCE = 0.01, 0.1
"""The accepted chance that a run of successes is luck, while the failure goes on. The first is for a pair of
witnesses or nodes. The second is for one new session, and is higher because a search tests many."""

ATTEMPT_GAP_S = 30.0
"""If only some attempts to connect fail, two such failures may be this far apart. The heartbeats that arrive
in between do not show that the failure has paused."""


class Proof:
    """Keeps `trail` up to date. Pass each result to `note`, and call `advance` at each evaluation."""

    def __init__(
        self, trail: Trail, symptom: Symptom, timeline: Timeline, timing: Heartbeats, min_nodes: int
    ) -> None:
        self.trail = trail
        self.symptom = symptom
        self._timeline = timeline
        self._timing = timing
        self._is_balanced = trail.shard in timeline.balanced
        self._routes = RouteResults(timeline)
        self._sessions = SessionChoice(trail, self._routes, timeline)
        self._sightings = Sightings(timeline, ends_sessions=trail.kind is Kind.DETACHED)
        self._search = WitnessSearch(trail, timeline, timing.deadline_s, min_nodes)
        self._search_limit_s = min(max(SEARCH_PERIODS * timing.period_s, SEARCH_MIN_S), SEARCH_MAX_S)
        self._lost = LostPairs(trail)
        self._working = WorkingNodes(trail, symptom)
        self._last_success_at = -inf
        """When the last success was due."""
        self.unclear_until = -inf
        """Until then, successes show no pause, because new sessions have failed."""
        self._first_trial_at = inf
        self._advanced_at = inf
        """When `advance` was called last. It begins as inf, so the first call adds nothing to `searched_s`."""
        self._update_needs()
        # A trail from an earlier run may have witnesses. Their sessions have ended with that run.
        trail.lost |= trail.failing
        if trail.spares_new_sessions:  # so the sessions of this run cannot show the failure
            trail.is_abandoned = True

    def _update_needs(self) -> None:
        """Set how many successes a pair of nodes and a new session need, and from which age of a session."""
        self._pair_needs = self.symptom.end.recovery.clean_needed(PAIR_CHANCE)
        self._session_needs = self.symptom.end.recovery.clean_needed(SESSION_CHANCE)
        # If the scope blames old sessions, a new one proves nothing until it has that label too.
        self._min_age_s = OLD_S if ("session", "old") in conditions(self.symptom.scope) else 0.0

    # --- results ---

    def note(self, trial: TrialRecord, has_failed: bool) -> None:
        self._first_trial_at = min(self._first_trial_at, trial.due_at)
        self._routes.note(trial, has_failed, self._pair_needs)
        nodes = trial.labels.nodes
        if has_failed:
            self._sightings.note_failure(trial)
            self._working.note_failure(nodes)
            self._lost.note_failure(nodes)
            return
        self._sightings.note_success(trial, self._pair_needs)
        self._last_success_at = max(self._last_success_at, trial.due_at)
        self._working.note_success(nodes, trial.due_at)
        if self.trail.lost and trial.due_at > self._lost.last_at:
            self._note_success_in_doubt(trial, nodes)

    def _note_success_in_doubt(self, trial: TrialRecord, nodes: NodePair) -> None:
        self._search.note_success(trial, self._session_needs, self._min_age_s)
        age_s = trial.due_at - self._timeline.opened_at(trial.route.sender, trial.route.receiver)
        if UNKNOWN not in nodes and age_s >= max(SETTLE_S, self._min_age_s):
            self._lost.note_success(nodes)

    def release_path(self, trial: TrialRecord) -> None:
        """Stop awaiting successes on the route and the nodes of this trial. Another incident awaits them."""
        self._sightings.open.pop(trial.route, None)
        self.trail.lost.discard(trial.labels.nodes)

    def note_failed_attempt(self, canary: CanaryName, at: float) -> None:
        """Record that a canary could not open a session."""
        if self._timeline.canaries[canary].shard == self.trail.shard:
            # A frozen node accepts no session, so all sessions that do open are on other nodes.
            self._search.count_from_zero()
            self.unclear_until = max(self.unclear_until, at + ATTEMPT_GAP_S)

    # --- evaluation ---

    def explains(self, other: "Proof") -> bool:
        """Return True if this failure has hit all routes, and that of `other` has shown only during it.

        `other` then counts as everywhere too, and needs no search. Rare tests, such as reads, are too few to
        show that by themselves.
        """
        if other is self or other.trail.shard != self.trail.shard or other.named_nodes:
            return False
        margin_s = self._timing.period_s + self._timing.deadline_s
        is_during = (
            other.symptom.onset_at >= self.symptom.onset_at - margin_s
            and other._routes.last_failure_at <= self._routes.last_failure_at + margin_s
        )
        return is_during and self._routes.check_everywhere()

    def advance(self, now: float, may_hide: bool, is_failing: bool, may_move: bool) -> None:
        """Update the trail.

        Args:
            may_hide: whether the failure may be limited to some nodes. False if another proof `explains` it.
            is_failing: False once the incident is recovering.
            may_move: whether sessions may be replaced. False while those of a new run must first grow as old
                as the sessions that have failed.
        """
        self._take_in_results()
        passed = self._search.count_passed(now, self._sightings.open_witnesses()) if may_move else set()
        if self._may_suspect_return(now):  # new sessions cannot reach it while it is away
            self._search.count_from_zero()
        is_everywhere = self._routes.check_everywhere()
        can_sessions_avoid_it = self._is_balanced and may_hide and not is_everywhere
        self._end_needless_doubt(is_failing, can_sessions_avoid_it)
        self._working.update(now)
        self._choose_sessions(passed, is_everywhere, now)
        self._advanced_at = now

    def _take_in_results(self) -> None:
        """Update the witnesses and the lost pairs from the results since the last `advance`."""
        self._update_needs()
        self._note_losses()
        self._sightings.narrow_witnesses(self._routes.working())
        self._note_sightings()
        self._lost.remove_working(self._pair_needs)

    def _end_needless_doubt(self, is_failing: bool, can_sessions_avoid_it: bool) -> None:
        """End the doubt if the incident recovers, the nodes cannot matter, or the suspects are gone."""
        trail = self.trail
        if not (is_failing and can_sessions_avoid_it):
            trail.failing = set()
            trail.lost = set()
        elif self._are_suspects_gone():
            trail.missed_nodes = self._lost.suspects() or trail.missed_nodes
            trail.lost = set()
        if not is_failing:
            trail.spares_new_sessions = False
            trail.is_abandoned = False

    def _choose_sessions(self, passed: set[CanaryName], is_everywhere: bool, now: float) -> None:
        witnesses = self._sightings.recent_witnesses(now)
        is_confirmed = bool(self._sightings.confirmed())
        has_worked_since_loss = self._last_success_at > self._lost.last_at
        is_total_loss = is_everywhere and self.trail.kind is Kind.UNDELIVERED
        # The search pauses while the failure shows on new witnesses, and until a test has succeeded since the
        # witnesses were lost. That time does not count toward its limit.
        if self.is_searching and not is_confirmed and has_worked_since_loss:
            self.trail.searched_s += max(now - self._advanced_at, 0.0)
            self._sessions.search(witnesses, passed, suspects=self._lost.common_nodes())
        elif is_confirmed and is_total_loss and self._is_balanced:
            self._sessions.try_new_session(witnesses, self.symptom.onset_at)
        else:
            self._sessions.keep_witnesses(witnesses)

    def _may_suspect_return(self, now: float) -> bool:
        """Return True if a suspected node without a session may be between two of its restarts."""
        return any(
            absences.may_return(self._timeline, self.trail.shard, node, self.symptom.onset_at, now)
            for node in self.unreached_nodes
        )

    def _are_suspects_gone(self) -> bool:
        """Return True if the search is complete, and the load balancer has really varied the nodes.

        A suspect that has a session is not gone. It must have passed the failed test instead.
        """
        if not self._search.is_complete or self._search.is_stuck:
            return False
        occupied = {session.node for session in self._timeline.open_sessions(self.trail.shard)} - {UNKNOWN}
        return all(map(self._working.has_passed, self._lost.suspects() & occupied))

    def _note_losses(self) -> None:
        """Turn the sightings that are lost into lost pairs.

        One also counts as lost if its route has had no test for the time of a whole search, while others had.
        """
        for sighting in self._sightings.take_lost(untested_at=self._last_success_at - self._search_limit_s):
            self._lost.add(sighting)
            self._restart_search()

    def _restart_search(self) -> None:
        self._search.restart()
        self._lost.count_from_zero()
        self.trail.searched_s = 0.0

    def _note_sightings(self) -> None:
        """Update the trail from the open sightings. New witnesses take the place of the lost ones."""
        trail = self.trail
        trail.failing = {sighting.nodes for sighting in self._sightings.open.values()}
        nodes_of_new_witnesses = set[str]()
        for route, sighting in self._sightings.confirmed().items():
            if sighting.last_failure_at > self._lost.last_at:
                nodes_of_new_witnesses.update(self._nodes_still_tested(route, sighting.nodes))
        if nodes_of_new_witnesses:
            # New witnesses on a suspect have found the same fault again, and take over its test. Elsewhere
            # they show a further faulty node, so the lost pairs stay in doubt.
            if nodes_of_new_witnesses & self._lost.suspects():
                trail.lost = set()
            trail.is_abandoned = False
            self._restart_search()
        trail.spares_new_sessions = trail.kind is Kind.UNDELIVERED and self._do_only_old_sessions_fail()

    def _do_only_old_sessions_fail(self) -> bool:
        """Return True if the receivers of all open sightings had their sessions before the onset."""
        if not self._sightings.open:
            return False
        newest_opened_at = max(self._timeline.opened_at(route.receiver) for route in self._sightings.open)
        # A session that opened earlier than this has had the time to settle and to receive a heartbeat.
        worked_before_at = self.symptom.onset_at - self._timing.period_s - SETTLE_S
        return -inf < newest_opened_at < worked_before_at

    def _nodes_still_tested(self, route: Route, nodes: NodePair) -> tuple[str, ...]:
        """Return those of `nodes` that the route goes on testing.

        A load balancer may give a single send to another node than that of the sender's session. Keeping
        that session does not test that node again.
        """
        sender_node, receiver_node = nodes
        was_sent_elsewhere = self._timeline.node_of(route.sender) not in (sender_node, UNKNOWN)
        return (receiver_node,) if was_sent_elsewhere else nodes

    # --- what `Witnesses` reads ---

    @property
    def named_nodes(self) -> set[str]:
        """The nodes that the scope of the failure names."""
        return nodes_in(self.symptom.scope)

    @property
    def unreached_nodes(self) -> set[str]:
        """The suspected nodes on which no canary has a session."""
        suspected = self._lost.suspects()
        # The suspects may include the healthy partner of the faulty node, and a search leaves that without a
        # session for moments. So if the scope names some of the suspects, only these count.
        blamed = (suspected & self.named_nodes) or suspected
        reached = {self._timeline.node_of(canary) for canary in self._routes.canaries()}
        return blamed - reached - {UNKNOWN}

    @property
    def is_back(self) -> bool:
        """True if tests succeed between the nodes of all lost witnesses, and only their number is too low."""
        return self.is_searching and self._lost.has_each_succeeded and not self.unreached_nodes

    @property
    def is_searching(self) -> bool:
        """True while further sessions may show whether the failure goes on."""
        return bool(self.trail.lost) and self.trail.searched_s < self._search_limit_s

    @property
    def awaits_witness(self) -> bool:
        """True if no open witness has worked since the last failure.

        Other sessions may have, because probes test only a few at a time.
        """
        has_witness_worked = self._sightings.worked_at > self._routes.last_failure_at
        return self._is_balanced and bool(self._sightings.open) and not has_witness_worked

    @property
    def awaits_turn(self) -> bool:
        """True if it `awaits_witness` because the canaries send in rotation, on a shard with many nodes.

        `Timeline.periods_per_send`, the number of periods between two sends through a node, is then above 1.
        """
        is_of_heartbeats = self.symptom.source in (Aspect.LIVE, Aspect.SEND)
        return (
            is_of_heartbeats
            and self.awaits_witness
            and self._timeline.periods_per_send([self.trail.shard]) > 1
        )

    def is_quiet_since(self, at: float) -> bool:
        """Return True if tests have succeeded for so long after `at` that a failure would have shown.

        That takes the time until each node has had a heartbeat, and then the deadline of that heartbeat.
        """
        since_at = max(at, self._first_trial_at)
        gap_s = self._routes.gap_periods(self.trail.shard) * self._timing.period_s
        return self._last_success_at > since_at + gap_s + self._timing.deadline_s

    @property
    def doubt(self) -> Unobserved | None:
        """Why the successes do not show a repair. None if they do."""
        if self.trail.lost:
            return Unobserved.MOVED
        return Unobserved.RESTARTED if self.trail.is_abandoned else None

"""Decides for one kind of failure on one shard whether the present tests can show its end.

A *sighting* has the latest failures on one route, and its *witnesses* are the sessions at the two ends
(`sightings.py`). It is *open* until they have worked again, and *confirmed* once it has too many failures for
a healthy chat. Successes of the witnesses show a repair. Successes of other sessions leave two doubts:

    `MOVED`       A witness has ended, and a load balancer may have given its canary a healthy node. The
                  canaries then *search* for the faulty node with new sessions (`moved_doubt.py`).
    `RESTARTED`   Only the sessions from before the onset failed (`trail.spares_new_sessions`), and a restart
                  of the agent has closed them (`trail.is_abandoned`). Those of real users may still fail.

The state is kept in a `Trail`, which survives a restart of the agent. The fleet reads from it which sessions
to keep and which to replace (`session_choice.py`).
"""

from math import inf

from canary.config import Heartbeats
from canary.events import UNKNOWN, Aspect, CanaryName, Kind, Route, Unobserved
from canary.events.fleet_memory import NodePair, Trail
from canary.judge.incident.ending.witnesses.moved_doubt import MovedDoubt
from canary.judge.incident.ending.witnesses.route_results import RouteResults
from canary.judge.incident.ending.witnesses.search import SETTLE_S
from canary.judge.incident.ending.witnesses.session_choice import SessionChoice
from canary.judge.incident.ending.witnesses.sightings import Sightings
from canary.judge.incident.ending.witnesses.working_nodes import WorkingNodes
from canary.judge.incident.symptom import Symptom
from canary.judge.place.evident import nodes_in
from canary.judge.record.trial_record import TrialRecord
from canary.judge.timeline import Timeline

PAIR_CHANCE = 0.01
"""The accepted chance that a pair of witnesses or nodes has a run of successes while the failure goes on."""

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
        self._moved = MovedDoubt(trail, symptom, timeline, timing, min_nodes)
        self._working = WorkingNodes(trail, symptom)
        self._last_success_at = -inf
        """When the last success was due."""
        self.unclear_until = -inf
        """Until then, successes show no pause, because new sessions have failed."""
        self._first_trial_at = inf
        self._advanced_at = inf
        """When `advance` was called last. With inf, the first call adds nothing to `searched_s`."""
        self._clean_per_pair = symptom.end.recovery.clean_needed(PAIR_CHANCE)
        """After so many successes in a row, a pair of witnesses or nodes works again."""
        # A trail from an earlier run may have witnesses. Their sessions have ended with that run.
        trail.lost |= trail.failing
        if trail.spares_new_sessions:  # so the sessions of this run cannot show the failure
            trail.is_abandoned = True

    # --- results ---

    def note(self, trial: TrialRecord, has_failed: bool) -> None:
        self._first_trial_at = min(self._first_trial_at, trial.due_at)
        self._routes.note(trial, has_failed, self._clean_per_pair)
        nodes = trial.labels.nodes
        if has_failed:
            self._sightings.note_failure(trial)
            self._working.note_failure(nodes)
            self._moved.pairs.note_failure(nodes)
            return
        self._sightings.note_success(trial, self._clean_per_pair)
        self._last_success_at = max(self._last_success_at, trial.due_at)
        self._working.note_success(nodes, trial.due_at)
        if self.trail.lost and trial.due_at > self._moved.pairs.last_at:
            self._moved.note_success(trial, nodes)

    def release_path(self, trial: TrialRecord) -> None:
        """Stop awaiting successes on the route and the nodes of this trial. Another incident awaits them."""
        self._sightings.open.pop(trial.route, None)
        self.trail.lost.discard(trial.labels.nodes)

    def note_failed_attempt(self, canary: CanaryName, at: float) -> None:
        """Record that a canary could not open a session."""
        if self._timeline.canaries[canary].shard == self.trail.shard:
            # A frozen node accepts no session, so all sessions that do open are on other nodes.
            self._moved.search.count_from_zero()
            self.unclear_until = max(self.unclear_until, at + ATTEMPT_GAP_S)

    # --- evaluation ---

    def advance(self, now: float, may_hide: bool, is_failing: bool, may_move: bool) -> None:
        """Update the trail.

        Args:
            may_hide: whether the failure may be limited to some nodes. False if another proof `explains` it.
            is_failing: False once the incident is recovering.
            may_move: whether sessions may be replaced. False while those of a new run must first grow as old
                as the sessions that have failed.
        """
        self._clean_per_pair = self.symptom.end.recovery.clean_needed(PAIR_CHANCE)
        self._moved.update_requirements()
        self._update_witnesses()
        self._moved.pairs.remove_working(self._clean_per_pair)

        passed = self._moved.search.count_passed(now, self._sightings.open_witnesses()) if may_move else set()
        self._moved.discard_count_if_suspect_restarts(self._routes.canaries(), now)

        is_everywhere = self._routes.check_everywhere()
        can_sessions_avoid_it = self._is_balanced and may_hide and not is_everywhere
        self._end_needless_doubts(is_failing, can_sessions_avoid_it)
        self._working.update(now)
        self._choose_sessions(passed, is_everywhere, now)
        self._advanced_at = now

    def _update_witnesses(self) -> None:
        """Record which witnesses were lost since the last `advance`, which are open, and which are new."""
        trail = self.trail
        # A witness also counts as lost if only other routes were tested for the time of a whole search.
        untested_at = self._last_success_at - self._moved.search_limit_s
        for sighting in self._sightings.take_lost(untested_at):
            self._moved.add_lost(sighting)
        self._sightings.narrow_witnesses(self._routes.working())
        trail.failing = {sighting.nodes for sighting in self._sightings.open.values()}
        if nodes := self._nodes_of_new_witnesses():
            self._moved.note_new_witnesses(nodes)
            trail.is_abandoned = False
        trail.spares_new_sessions = trail.kind is Kind.UNDELIVERED and self._do_only_old_sessions_fail()

    def _nodes_of_new_witnesses(self) -> set[str]:
        """Return the nodes of the confirmed sightings that have failed later than all lost ones."""
        nodes = set[str]()
        for route, sighting in self._sightings.confirmed().items():
            if sighting.last_failure_at > self._moved.pairs.last_at:
                nodes.update(self._nodes_still_tested(route, sighting.nodes))
        return nodes

    def _nodes_still_tested(self, route: Route, nodes: NodePair) -> tuple[str, ...]:
        """Return those of `nodes` that the route goes on testing.

        A load balancer may give a single send to another node than that of the sender's session. Keeping
        that session does not test that node again.
        """
        sender_node, receiver_node = nodes
        was_sent_elsewhere = self._timeline.node_of(route.sender) not in (sender_node, UNKNOWN)
        return (receiver_node,) if was_sent_elsewhere else nodes

    def _do_only_old_sessions_fail(self) -> bool:
        """Return True if the receivers of all open sightings had their sessions before the onset."""
        if not self._sightings.open:
            return False
        newest_opened_at = max(self._timeline.opened_at(route.receiver) for route in self._sightings.open)
        # A session that opened earlier than this has had the time to settle and to receive a heartbeat.
        worked_before_at = self.symptom.onset_at - self._timing.period_s - SETTLE_S
        return -inf < newest_opened_at < worked_before_at

    def _end_needless_doubts(self, is_failing: bool, can_sessions_avoid_it: bool) -> None:
        trail = self.trail
        if is_failing and can_sessions_avoid_it:
            self._moved.end_if_suspects_gone(self._working)
        else:  # the nodes of the sessions do not matter, which ends `MOVED`
            trail.failing = set()
            trail.lost = set()
        if not is_failing:  # ends `RESTARTED`
            trail.spares_new_sessions = False
            trail.is_abandoned = False

    def _choose_sessions(self, passed: set[CanaryName], is_everywhere: bool, now: float) -> None:
        """Set which sessions the fleet keeps. The canaries in `passed` need their next one in a search."""
        witnesses = self._sightings.recent_witnesses(now)
        is_confirmed = bool(self._sightings.confirmed())
        has_worked_since_lost = self._last_success_at > self._moved.pairs.last_at
        is_nothing_delivered = is_everywhere and self.trail.kind is Kind.UNDELIVERED
        # The search pauses while the failure shows on new witnesses, and until a test has succeeded since the
        # witnesses were lost. That time does not count toward its limit.
        if self.is_searching and not is_confirmed and has_worked_since_lost:
            self.trail.searched_s += max(now - self._advanced_at, 0.0)
            self._sessions.search(witnesses, passed, suspects=self._moved.pairs.common_nodes())
        elif is_confirmed and is_nothing_delivered and self._is_balanced:
            self._sessions.try_new_session(witnesses, self.symptom.onset_at)
        else:
            self._sessions.keep_witnesses(witnesses)

    # --- what `Witnesses` reads ---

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

    @property
    def named_nodes(self) -> set[str]:
        """The nodes that the scope of the failure names."""
        return nodes_in(self.symptom.scope)

    @property
    def unreached_nodes(self) -> set[str]:
        """The suspected nodes on which no canary has a session."""
        return self._moved.unreached_nodes(self._routes.canaries())

    @property
    def is_back(self) -> bool:
        """True if tests succeed between the nodes of all lost witnesses, and only their number is too low."""
        return self.is_searching and self._moved.pairs.has_each_succeeded and not self.unreached_nodes

    @property
    def is_searching(self) -> bool:
        """True while further sessions may show whether the failure goes on."""
        return self._moved.is_searching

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

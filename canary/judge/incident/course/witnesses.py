"""Decides whether successes show the end of a failure, or only that the canaries no longer meet it.

A *witness* is a session on which a failure has shown (`sightings.py`). Its successes show a repair. Those of
other sessions leave two doubts:

    `MOVED`       A witness has ended, and a load balancer may have given its canary a healthy node. The
                  canaries then *search* for the faulty node with new sessions (`search.py`).
    `RESTARTED`   Only the sessions from before the onset failed (`trail.spares_new_sessions`), and a restart
                  of the agent has closed them (`trail.is_abandoned`). Those of real users may still fail.

A `Proof` follows this for one kind of failure on one shard. It is the one part of a pass that has state of
its own, because it also steers the fleet: its `Trail` says which sessions to keep and which to replace, and
survives a restart of the agent. `Witnesses.follow` returns what the proofs of a failure have found.
"""

from collections.abc import Mapping, Sequence
from math import inf
from typing import NamedTuple

from msgspec import Struct

from canary.config import Heartbeats
from canary.events import (
    UNKNOWN,
    Aspect,
    CanaryName,
    IncidentId,
    Kind,
    Route,
    Tried,
    Unobserved,
)
from canary.events.fleet_memory import NodePair, Trail
from canary.judge.incident.course.search import SETTLE_S, MovedDoubt, WorkingNodes
from canary.judge.incident.course.sightings import EVERYWHERE_MIN, RouteResults, Sightings
from canary.judge.incident.symptoms.count import Symptom, Symptoms
from canary.judge.incident.symptoms.tally import AlarmTally
from canary.judge.incident.symptoms.tests import FailureTests
from canary.judge.place.evident import nodes_in
from canary.judge.record.history import TrialChange
from canary.judge.record.trial_record import TrialRecord
from canary.judge.timeline import Timeline


class SessionChoice:
    """Writes `kept`, `due` and `searching` of a trail. `Proof` calls one of its methods at each pass."""

    def __init__(self, trail: Trail, routes: RouteResults, timeline: Timeline) -> None:
        self._trail = trail
        self._routes = routes
        self._timeline = timeline

    def keep_witnesses(self, witnesses: set[CanaryName]) -> None:
        self._write(witnesses, kept=witnesses, to_replace=set())

    def search(self, witnesses: set[CanaryName], passed: set[CanaryName], suspects: set[str]) -> None:
        """Replace the sessions that have `passed` their tests, and keep the others.

        One sender and one receiver stay on each of the `suspects`, the nodes that must be tested again.
        """
        kept = witnesses | self._routes.canaries()
        self._write(witnesses, kept, to_replace=passed - self._canaries_on(suspects - {UNKNOWN}))

    def try_new_session(self, witnesses: set[CanaryName], onset_at: float) -> None:
        """Keep the witnesses, but replace one receiver if all receivers have sessions from before the onset.

        This is for a failure of all routes. The new session shows whether only old ones fail.
        """
        receivers = self._routes.receivers()
        are_all_old = all(self._timeline.opened_at(canary) < onset_at for canary in receivers)
        if are_all_old and len(receivers) >= EVERYWHERE_MIN:
            self._write(witnesses, kept=witnesses, to_replace={min(receivers)})
        else:
            self.keep_witnesses(witnesses)

    def _canaries_on(self, nodes: set[str]) -> set[CanaryName]:
        """Return one sender and one receiver on each of these nodes, as far as it has any."""
        chosen = set[CanaryName]()
        for canaries in (self._routes.senders(), self._routes.receivers()):
            by_node = {self._timeline.node_of(canary): canary for canary in sorted(canaries)}
            chosen.update(canary for node, canary in by_node.items() if node in nodes)
        return chosen

    def _write(self, witnesses: set[CanaryName], kept: set[CanaryName], to_replace: set[CanaryName]) -> None:
        trail = self._trail
        trail.kept = kept - to_replace
        # The time identifies the session that must go, so that its successor is not replaced too.
        trail.due = {canary: self._timeline.opened_at(canary) for canary in to_replace}
        trail.searching = trail.kept - witnesses


PAIR_CHANCE = 0.01
"""The accepted chance that a pair of witnesses or nodes has a run of successes while the failure goes on."""

ATTEMPT_GAP_S = 30.0
"""If only some attempts to connect fail, two such failures may be this far apart. The heartbeats that arrive
in between do not show that the failure has paused."""


class Proof:
    """Keeps `trail` up to date. `note` gets each result, and each pass calls `set_symptom` and `advance`."""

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
        self._clean_per_pair = symptom.recovery.clean_needed(PAIR_CHANCE)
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

    # --- each pass ---

    def set_symptom(self, symptom: Symptom) -> None:
        self.symptom = self._moved.symptom = self._working.symptom = symptom

    def advance(self, now: float, may_hide: bool, is_failing: bool, may_move: bool) -> None:
        """Update the trail.

        Args:
            may_hide: whether the failure may be limited to some nodes. False if another proof `explains` it.
            is_failing: False once the incident is recovering.
            may_move: whether sessions may be replaced. False while those of a new run must first grow as old
                as the sessions that have failed.
        """
        self._clean_per_pair = self.symptom.recovery.clean_needed(PAIR_CHANCE)
        self._moved.update_requirements()
        self._update_witnesses()
        self._moved.pairs.remove_working(self._clean_per_pair)

        passed = self._moved.search.count_passed(now, self._sightings.open_witnesses()) if may_move else set()
        self._moved.discard_count_if_suspect_restarts(self._routes.canaries(), now)

        is_everywhere = self._routes.check_everywhere()
        can_sessions_avoid_it = self._is_balanced and may_hide and not is_everywhere
        self._end_needless_doubts(is_failing, can_sessions_avoid_it)
        self._working.update()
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

    def explains(self, other: Proof) -> bool:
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


WITHOUT_WITNESS = (Kind.UNCONNECTABLE, Kind.UNMEASURED)
"""These failures show on no open session."""

RECALLED_PERIODS = 30
"""A proof begins with the trials of so many periods before the last failure."""


DOUBT_REASONS = {
    Unobserved.MOVED: "the connections on which it failed have ended, and no new one has tested their nodes",
    Unobserved.RESTARTED: "a restart of the agent has closed the connections on which it failed",
}


class Witnessed(Struct, frozen=True, gc=False):
    """What the proofs of one failure have found at one pass."""

    doubt: Unobserved | None = None
    reasons: tuple[str, ...] = ()
    """Why the successes do not show a recovery. Empty if they do."""
    is_conclusive: bool = True
    """False while there is a doubt, and the failure may still show again."""
    is_unobserved: bool = False
    """True if the failure is out of sight, and a doubt is stated."""
    has_failed: bool = False
    """True if a trial has failed in this run."""
    is_searching: bool = False
    awaits_better_tests: bool = False
    unreached_nodes: frozenset[str] = frozenset()
    """The suspects without a session, or those that a finished search has not reached."""
    untested_nodes: frozenset[str] = frozenset()
    """The nodes of the scopes that have not been tested since the last failure."""


class EarlierCourse(NamedTuple):
    """What `Witnesses` needs of the course."""

    is_failing: bool
    """False once it is recovering. A relapse counts at once."""
    last_failure_at: float
    """Also if that was in an earlier run."""
    is_unobserved: bool


class Witnesses:
    """The proofs of one open failure. Pass each result to `note` or `note_call`.

    Args:
        trails: those of each failure. They are updated in place, and may be from an earlier run.
        min_nodes: as configured for each shard.
    """

    def __init__(
        self, tests: FailureTests, trails: dict[IncidentId, list[Trail]], min_nodes: Mapping[str, int]
    ) -> None:
        self._tests = tests
        self._trails = trails
        self._min_nodes = min_nodes
        self._proofs: dict[tuple[AlarmTally, str], Proof] = {}
        self._last_reads: dict[CanaryName, Tried] = {}
        self._spreading_reads = set[str]()
        """The shards that have given two reads of one session to different nodes. Their reads have no
        witness either: each is a search by itself, and `unproven.py` demands one at each node."""

    def note(self, change: TrialChange) -> None:
        for (tally, _), proof in self._proofs.items():
            _pass_on(change, tally, proof)

    def note_call(self, call: Tried) -> None:
        if call.aspect is Aspect.CONNECT and call.error and not call.excused:
            for proof in self._proofs.values():
                proof.note_failed_attempt(call.canary, call.at)
        elif call.aspect is Aspect.READ and call.node != UNKNOWN:
            timeline, last = self._tests.shared.timeline, self._last_reads.get(call.canary, call)
            self._last_reads[call.canary] = call
            is_alike = last.oracle is call.oracle and timeline.opened_at(call.canary) < last.began_at
            if is_alike and last.node != call.node:
                self._spreading_reads.add(timeline.canaries[call.canary].shard)

    def follow(
        self, symptoms: Symptoms, course: EarlierCourse, is_rolled_back: bool, now: float
    ) -> Witnessed:
        """Update the trails, and return what they show. `is_rolled_back` if a suspected build is gone."""
        proofs = self._update_proofs(symptoms)
        # The sessions of a new run must first grow as old as the ones that have failed.
        may_move = not self._tests.has_young_sessions(now)
        for proof in proofs:
            # An abandoned trail is in doubt because old sessions of real users may still fail. A rollback has
            # ended these too.
            if is_rolled_back:
                proof.trail.is_abandoned = False
            # A failure cannot hide on some nodes if it has shown only while another one hit all routes.
            may_hide = not any(other_proof.explains(proof) for other_proof in proofs)
            proof.advance(now, may_hide, course.is_failing, may_move)

        doubted = [proof for proof in proofs if proof.doubt]
        doubt = doubted[0].doubt if doubted else None
        reasons = [DOUBT_REASONS[doubt]] if doubt else []
        if not doubt and any(proof.awaits_witness for proof in proofs):
            reasons.append("the connections on which it failed have not worked again")
        is_conclusive = not doubted or (may_move and self._is_out_of_sight(course, doubted))
        has_failed = any(symptom.newest_at > -inf for symptom in symptoms.values())
        unreached = [proof.unreached_nodes for proof in doubted] or [one.trail.missed_nodes for one in proofs]
        return Witnessed(
            doubt=doubt,
            reasons=tuple(reasons),
            is_conclusive=is_conclusive,
            is_unobserved=bool(doubt) if is_conclusive else course.is_unobserved and not has_failed,
            has_failed=has_failed,
            is_searching=any(proof.is_searching for proof in proofs),
            awaits_better_tests=any(map(_awaits_better_tests, proofs)),
            unreached_nodes=frozenset[str]().union(*unreached) - {UNKNOWN},
            untested_nodes=frozenset(_untested_nodes(proofs)) - {UNKNOWN},
        )

    def _is_out_of_sight(self, course: EarlierCourse, doubted: Sequence[Proof]) -> bool:
        """Return True if nothing has failed for a while, and the canaries are not back where it failed."""
        if all(proof.is_back for proof in doubted):
            return False
        # The quiet time begins at the latest of these.
        times_at = [course.last_failure_at]
        if not course.is_unobserved:
            # An alarm may come long after its failures. Its page must not begin with a pause.
            times_at.append(self._tests.first.opened_wall - self._tests.wall_offset_s)
            times_at += [stall.at for stall in self._tests.shared.history.stalls]  # they excuse failures
            times_at += [proof.unclear_until for proof in doubted]
        return all(proof.is_quiet_since(max(times_at)) for proof in doubted)

    def _update_proofs(self, symptoms: Symptoms) -> list[Proof]:
        """Return a proof for each shard of each symptom, and store their trails."""
        proofs = {}
        for kind, symptom in symptoms.items():
            tally = self._tests.tallies[kind]
            shards = tally.shards - self._spreading_reads if kind is Kind.UNREADABLE else tally.shards
            for shard in sorted(shards) if kind not in WITHOUT_WITNESS else ():
                proof = self._proofs.get((tally, shard)) or self._new_proof(tally, symptom, shard)
                proof.set_symptom(symptom)
                proofs[tally, shard] = proof
        self._proofs = proofs
        self._trails[self._tests.first.id] = [proof.trail for proof in proofs.values()]
        return list(proofs.values())

    def _new_proof(self, tally: AlarmTally, symptom: Symptom, shard: str) -> Proof:
        """Return a proof that has got the recent trials, and continues the stored trail if there is one."""
        shared = self._tests.shared
        stored = self._trails.get(self._tests.first.id, ())
        trail = next((one for one in stored if (one.shard, one.kind) == (shard, tally.alarm)), None)
        timing = shared.heartbeats.of(shard)
        min_nodes = self._min_nodes.get(shard, 0)
        proof = Proof(trail or Trail(shard, tally.alarm), symptom, shared.timeline, timing, min_nodes)
        for trial in shared.history.since(
            tally.source, symptom.newest_at - RECALLED_PERIODS * timing.period_s
        ):
            _pass_on((tally.source, None, trial), tally, proof)
        return proof


def _awaits_better_tests(proof: Proof) -> bool:
    """Return True if the successes so far must not count, because the faulty node is about to be tested."""
    if proof.awaits_turn:  # the canaries send in rotation, and no witness has worked since the last failure
        return True
    # If that node is gone, the successes on the other nodes are all that can show the end.
    return proof.is_searching and not proof.unreached_nodes


def _untested_nodes(proofs: Sequence[Proof]) -> set[str]:
    """Return the nodes that a scope names, and that no shard has tested since that kind last failed."""
    untested = set[str]()
    for proof in proofs:
        working = [other.trail.working_nodes for other in proofs if other.symptom is proof.symptom]
        untested |= proof.named_nodes.difference(*working)
    return untested


def _pass_on(change: TrialChange, tally: AlarmTally, proof: Proof) -> None:
    """Pass a trial to the proof, if it has a new result for the proof's kind of failure and shard."""
    aspect, before, after = change
    if aspect is not tally.source or after.labels.shard != proof.trail.shard:
        return
    has_failed = after.shows(tally.alarm)
    if has_failed is None:
        return
    if before is not None and before.shows(tally.alarm) is has_failed:
        return

    is_success_since_onset = not has_failed and after.due_at >= tally.onset_at
    if has_failed and tally.counts.is_shared(after):  # it is at the place of another incident
        proof.release_path(after)
    elif tally.counts.is_counted(after) or is_success_since_onset:
        proof.note(after, has_failed)

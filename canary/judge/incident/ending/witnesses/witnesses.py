"""Decides for each open incident whether its successes show a repair, or are in doubt.

A *witness* is a session on which a failure has shown. If it ends before it has worked again, a load balancer
may give its canary a healthy node. Successes then prove nothing, and the canaries *search*: they open new
sessions until they are back on the faulty node, or until that node must be gone.

A `Proof` follows this for one kind of failure on one shard, from the results of tests (*trials*). Its state
is a `Trail`, which is stored, and from which the fleet reads which sessions to keep or replace. A proof has a
*doubt* if the canaries may only have left the faulty node. That has three effects:

* The incident cannot become recovering.
* While the canaries search for the failure, the incident is not resolved.
* Once nothing has failed for a while, the record gets the doubt as `unobserved`, and the nodes that are no
  longer tested as `unreached_nodes`. Alerts then do not claim a repair.
"""

from collections.abc import Iterable, Mapping, Sequence
from itertools import chain

from msgspec.structs import replace

from canary.config import Heartbeats
from canary.events import UNKNOWN, Aspect, FailureRecord, IncidentId, Kind, Tried
from canary.events.fleet_memory import Trail
from canary.judge.incident.ending.witnesses.proof import Proof
from canary.judge.incident.open_incident import OpenIncident
from canary.judge.incident.symptom import Symptom
from canary.judge.record.history import TrialChange, TrialHistory
from canary.judge.timeline import Timeline

WITHOUT_WITNESS = (Kind.UNCONNECTABLE, Kind.UNMEASURED)
"""These failures show on no open session."""

RECALLED_PERIODS = 30
"""A proof begins with the trials of so many periods before the last failure."""


class Witnesses:
    """Pass each result to `note` or `note_call`, and call `follow` for each incident at each evaluation.

    Args:
        trails: those of each incident. They are updated in place, and may be from an earlier run.
        min_nodes: as configured for each shard.
    """

    def __init__(
        self,
        timeline: Timeline,
        timing: Heartbeats,
        history: TrialHistory,
        trails: dict[IncidentId, list[Trail]],
        min_nodes: Mapping[str, int],
    ) -> None:
        self._timeline = timeline
        self._timing = timing
        self._history = history
        self._trails = trails
        self._min_nodes = min_nodes
        self._proofs: dict[IncidentId, list[Proof]] = {}

    def note(self, change: TrialChange) -> None:
        for proof in self._all_proofs():
            _pass_on(change, proof)

    def note_call(self, call: Tried) -> None:
        if call.aspect is not Aspect.CONNECT or not call.error or call.excused:
            return
        for proof in self._all_proofs():
            proof.note_failed_attempt(call.canary, call.at)

    def follow(self, incident: OpenIncident, now: float, may_move: bool, is_rolled_back: bool) -> bool:
        """Update `unobserved` of an incident, and return True if successes do not show its recovery.

        `may_move` is False while sessions must not be replaced: those of a new run must first grow as old as
        the ones that have failed. `is_rolled_back` is True if a suspected build is gone.
        """
        name = incident.failure.id
        proofs = self._proofs[name] = self._proofs_of(incident)
        self._trails[name] = [proof.trail for proof in proofs]
        for proof in proofs:
            # An abandoned trail is in doubt because old sessions of real users may still fail. A rollback has
            # ended these too.
            if is_rolled_back:
                proof.trail.is_abandoned = False
            # A failure cannot hide on some nodes if it has shown only while another one hit all routes.
            may_hide = not any(other_proof.explains(proof) for other_proof in proofs)
            proof.advance(now, may_hide, incident.is_failing(), may_move)
        if any(_awaits_better_tests(proof) for proof in proofs):
            incident.forget_successes()
        doubted = [proof for proof in proofs if proof.doubt]
        self._update_record(incident, doubted, may_move)
        return bool(doubted) or any(proof.awaits_witness for proof in proofs)

    def _update_record(self, incident: OpenIncident, doubted: Sequence[Proof], may_move: bool) -> None:
        """Set `unobserved` and `unreached_nodes`. A doubt is stated only once the failure is out of sight."""
        if not doubted or (may_move and self._is_out_of_sight(incident, doubted)):
            incident.failure = self.with_doubt(incident.failure)
            return
        # It may still be failing. If nothing has failed in this run, the doubt of the last run stays.
        has_failed_in_run = any(symptom.counts.failure_times() for symptom in incident.symptoms.values())
        if has_failed_in_run:
            incident.failure = replace(incident.failure, unobserved=None, unreached_nodes=())

    def _is_out_of_sight(self, incident: OpenIncident, doubted: Sequence[Proof]) -> bool:
        """Return True if nothing has failed for a while, and the canaries are not back where it failed."""
        if all(proof.is_back for proof in doubted):
            return False
        # The quiet time begins at the latest of these.
        times_at = [incident.last_failure_at()]
        if not incident.failure.unobserved:
            # An alarm may come long after its failures. Its page must not begin with a pause.
            times_at.append(incident.failure.opened_wall - self._timeline.wall_offset_s)
            times_at += [stall.at for stall in self._history.stalls]  # a stall excuses the failures
            times_at += [proof.unclear_until for proof in doubted]
        return all(proof.is_quiet_since(max(times_at)) for proof in doubted)

    def with_doubt(self, failure: FailureRecord) -> FailureRecord:
        """Return `failure` with `unobserved` and `unreached_nodes` set from its proofs.

        It may have `unreached_nodes` although no proof has a doubt. They are then only reported.
        """
        proofs = self._proofs.get(failure.id, [])
        doubted = [proof for proof in proofs if proof.doubt]
        if not doubted:
            nodes = _nodes_without_success(proofs, bool(failure.recovering))
            return replace(failure, unobserved=None, unreached_nodes=tuple(sorted(nodes)))
        nodes = set[str]().union(*(proof.unreached_nodes for proof in doubted))
        return replace(failure, unobserved=doubted[0].doubt, unreached_nodes=tuple(sorted(nodes)))

    def is_searching(self, name: IncidentId) -> bool:
        return any(proof.is_searching for proof in self._proofs.get(name, ()))

    def drop(self, name: IncidentId) -> None:
        self._proofs.pop(name, None)

    def _all_proofs(self) -> Iterable[Proof]:
        return chain.from_iterable(self._proofs.values())

    def _proofs_of(self, incident: OpenIncident) -> list[Proof]:
        proofs = []
        for kind, symptom in incident.symptoms.items():
            if kind not in WITHOUT_WITNESS:
                proofs += [
                    self._proof_of(incident.failure.id, symptom, shard) for shard in sorted(symptom.shards)
                ]
        return proofs

    def _proof_of(self, name: IncidentId, symptom: Symptom, shard: str) -> Proof:
        """Return the existing proof, or else a new one that has got the recent trials."""
        for proof in self._proofs.get(name, ()):
            if proof.symptom is symptom and proof.trail.shard == shard:
                return proof
        trail = self._trail_of(name, shard, symptom.alarm)
        timing = self._timing.of(shard)
        proof = Proof(trail, symptom, self._timeline, timing, self._min_nodes.get(shard, 0))
        from_at = symptom.counts.newest_at - RECALLED_PERIODS * timing.period_s
        for trial in self._history.since(symptom.source, from_at):
            _pass_on((symptom.source, None, trial), proof)
        return proof

    def _trail_of(self, name: IncidentId, shard: str, kind: Kind) -> Trail:
        """Return the stored trail, or else a new one."""
        for trail in self._trails.get(name, ()):
            if trail.shard == shard and trail.kind == kind:
                return trail
        return Trail(shard, kind)


def _awaits_better_tests(proof: Proof) -> bool:
    """Return True if the successes so far must not count, because the faulty node is about to be tested."""
    if proof.awaits_turn:  # the canaries send in rotation, and no witness has worked since the last failure
        return True
    # If that node is gone, the successes on the other nodes are all that can show the end.
    return proof.is_searching and not proof.unreached_nodes


def _nodes_without_success(proofs: Sequence[Proof], is_recovering: bool) -> set[str]:
    """Return the nodes at which an incident has failed, and that have not been tested since.

    The nodes of its scope count only once it is recovering. Until then, the next test may still reach them.
    """
    untested = set[str]()
    for proof in proofs:
        untested |= proof.trail.missed_nodes  # those that a finished search has not reached
        if is_recovering:
            untested |= proof.named_nodes - _working_nodes(proofs, proof.symptom)
    return untested - {UNKNOWN}


def _working_nodes(proofs: Sequence[Proof], symptom: Symptom) -> set[str]:
    """Return the nodes of all shards that were tested since the last failure of this kind."""
    nodes = set[str]()
    for proof in proofs:
        if proof.symptom is symptom:
            nodes |= proof.trail.working_nodes
    return nodes


def _pass_on(change: TrialChange, proof: Proof) -> None:
    """Pass a trial to the proof, if it has a new result for the proof's kind of failure and shard."""
    aspect, before, after = change
    symptom = proof.symptom
    if aspect is not symptom.source or after.labels.shard != proof.trail.shard:
        return
    has_failed = after.shows(symptom.alarm)
    if has_failed is None:
        return
    if before is not None and before.shows(symptom.alarm) is has_failed:
        return
    is_success_since_onset = not has_failed and after.due_at >= symptom.onset_at
    if has_failed and symptom.counts.is_shared(after):  # it is at the place of another incident
        proof.release_path(after)
    elif symptom.counts.is_counted(after) or is_success_since_onset:
        proof.note(after, has_failed)

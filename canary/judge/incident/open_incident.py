"""One incident while it is open. This is the theory of operation of the diagnosis.

`Incidents` opens an `OpenIncident` at an alarm, and calls it about once a second until it is resolved: for
the stages 1 to 6, through `stages.py`. Its result is `failure`, a `FailureRecord` that each stage replaces.
Each part has one question:

    SymptomSet      Which kinds of failure have paged? Each `Symptom` counts its trials, and has a scope.
    Attribution     Which of these scopes belong to the cause, and which to another incident?
    Outages         Which nodes are down?
    ShardSilence    Since when does a shard deliver nothing?
    Course          Does it fail, has it paused, or is it recovering?
    Episodes        Which symptoms are present, and since when?
    LeadingSymptom  Which symptom leads, and what does the record state?
    HarmMeter       Is it so much worse that it must page again?

A *trial* is the result of one test, and a *scope* states where trials fail. The *hold time* must pass without
a failure before the incident is resolved. A *relapse* is a failure after it has begun to recover.

`join` adds an alarm, and `note` a trial. They only count. Then come these stages, in this order:

    1. evaluate                   locate and name each symptom; find the cause among them
    2. update_times               add the calls that failed before or after the trials; take each `Ending`
    3. follow_course              set the phase from all endings
    4. note_outages               needs the endings: a node that is down counts only beside lost sessions
    5. describe                   needs the phase: it writes the present symptoms, or else the past ones
    6. escalate                   needs the description, and the share of deliveries that fail now
    7. other_faults, give_up      move a fault with another cause to another incident, and repeat 1 to 6
    8. recovery, resolve          end the incident if each symptom is over

Stages 1 and 7 take most of the time, so they run only if `needs_evaluation`. `Incidents` reports the
record if `changes.py` finds a change in it.

An example, with a heartbeat each second from each of three nodes:

      0 s  Node b gets a build that delivers only to its own clients.
      6 s  The alarm `undelivered` opens the incident. `join` counts the trials since the onset, and stage 1
           finds the scope "sent through b, to another node". That is the cause.
     30 s  Node c dies, and the alarm `detached` follows. Its place is not known yet, so it joins as a second
           symptom. Its scope turns out to be c, which the cause does not own. So stage 5 only lists it.
     45 s  Stage 7 has found the fault at c four times in a row, and gives it up to a new incident.
     60 s  The build is rolled back. Once enough trials on b's routes have succeeded, stage 3 sets the phase
           `recovering`, and stage 5 changes from the present to the whole time.
    120 s  Nothing has failed for the hold time, and stage 8 resolves the incident. That of c stays open.
"""

from collections.abc import Collection, Mapping, Sequence
from math import inf

from msgspec.structs import replace

from canary.config import Detection
from canary.events import (
    Alarm,
    CanaryName,
    FailureRecord,
    Kind,
    Outage,
    Rate,
)
from canary.judge.incident.concurrent_symptoms import SymptomSet
from canary.judge.incident.diagnosis import DiagnosedSymptom
from canary.judge.incident.ending.course import Course, Doubts, TrialSchedule, recount_s
from canary.judge.incident.ending.phases import as_paused, as_resolved
from canary.judge.incident.ending.recovery import STOPPED_S
from canary.judge.incident.episodes import LASTING_S, Episodes
from canary.judge.incident.escalation import FIRST_PAGE_S, HarmMeter
from canary.judge.incident.faults import Fault, onset_of
from canary.judge.incident.first_record import alarm_kind_of, with_alarm
from canary.judge.incident.leading_symptom import LeadingSymptom
from canary.judge.incident.lookup_results import LookupResults
from canary.judge.incident.separation import Attribution
from canary.judge.incident.silence import ShardSilence
from canary.judge.incident.trial_counts import Exclusion
from canary.judge.place.network import is_same_network_fault
from canary.judge.place.outages import STEADY_S, Outages, down_nodes
from canary.judge.place.scope import covers, remove_region
from canary.judge.record.failed_calls import FailedCalls
from canary.judge.record.history import TrialChange, TrialHistory
from canary.judge.record.trial_record import ARRIVED, TrialRecord
from canary.judge.share.measure import first_share
from canary.judge.timeline import Timeline
from canary.judge.timeline.rollouts import uses_new_nodes

CELLS_PER_S = 500
PAUSE_MAX_S = 5.0
"""An evaluation takes time in proportion to the *cells*: the combinations of labels by which trials are
counted. A shard with 24 channels has 1700. So once the findings are settled, the pause between two
evaluations is a second for every `CELLS_PER_S` cells, up to this limit."""

NODES_BACK_S = 2 * STOPPED_S
"""The incident pauses once the nodes that were down have had sessions for this long. The proof of an end may
take half a minute, and alerts must not call a node down for so long after its return."""


class OpenIncident:
    """An incident that is open now. With `carried`, `failure` is one that an earlier run has left open."""

    def __init__(
        self,
        failure: FailureRecord,
        detection: Detection,
        region_of: Mapping[str, str],
        wall_offset_s: float,
        schedule: TrialSchedule,
        carried: bool = False,
    ) -> None:
        self.failure = failure
        self.reported = failure
        """The state in the last event about it."""
        self.share = first_share(failure if carried else None)
        self.doublings = 0
        """How often the hold time is doubled, because the failure has returned."""
        self._hold_s = detection.resolve_hold_s
        """The shortest time without a failure before it is resolved."""
        self._detection = detection
        self._wall_offset_s = wall_offset_s
        self._symptoms = SymptomSet(schedule.period_s, failure.pattern)
        self.symptoms = self._symptoms.by_alarm
        if carried:
            # Only the leading symptom continues, because the scopes of the others were not stored. Their
            # kinds stay listed in the incident, and they are followed again if they page again.
            alarm = alarm_kind_of(failure)
            record = _without_regions(failure, region_of)
            self.symptoms[alarm] = DiagnosedSymptom(alarm, detection, -inf, record)
        self._outages = Outages(failure.outages, carried and failure.is_failing, detection.session_down_s)
        self.attribution = Attribution(self._symptoms, self._outages, failure)
        self._silence = ShardSilence()
        self._course = Course(wall_offset_s, failure if carried else None, schedule)
        self._episodes = Episodes(self._symptoms, self._course, failure.episodes, wall_offset_s)
        self._leading = LeadingSymptom(self._episodes, self.attribution, failure, region_of)
        self._harm = HarmMeter(failure, failure.opened_wall - wall_offset_s, self._silence.delivered_at)

    @property
    def with_all_places(self) -> FailureRecord:
        """The record with the rules of its whole time added to the present ones, to find suspect builds."""
        leader = self._leading.overall_leader
        scope = self.failure.scope
        whole = leader.scope.rules if leader else ()
        return replace(self.failure, scope=replace(scope, rules=(*whole, *scope.rules)))

    @property
    def changed_at(self) -> float:
        """When the extent of the failure last changed, or -inf."""
        switched_at = max(symptom.location.switched_at for symptom in self.symptoms.values())
        return max(
            switched_at,
            self._silence.began_at,
            self._outages.changed_at,
            self._course.rolled_back_at,
            self._episodes.changed_wall - self._wall_offset_s,
        )

    @property
    def failed_paths(self) -> list[tuple[str, str]]:
        """The nodes of sender and receiver, for each of the latest failed trials."""
        return [trial.labels.nodes for symptom in self.symptoms.values() for trial in symptom.counts.failures]

    def last_failure_at(self) -> float:
        """Return when the last failure was due, also if that was in an earlier run."""
        known_at = (self.failure.last_failure_wall or -inf) - self._wall_offset_s
        return max(known_at, self._symptoms.newest_at)

    def is_failing(self) -> bool:
        """Return True unless it is recovering. A relapse counts before `follow_course` has recorded it."""
        return self.failure.is_failing or self._course.is_new_failure(self.failure, self._symptoms.newest_at)

    def is_outdated(self, wall: float, is_retested: bool) -> bool:
        """Return True if the counts have changed since the last event, and it is time for another.

        `is_retested` is True while this run tests the failure of an earlier run again.
        """
        reported = self.reported
        if wall - reported.counted_wall < recount_s(self.failure, wall, is_retested):
            return False
        # A change of these two fields alone needs no event.
        comparable = replace(self.failure, counted_wall=reported.counted_wall, measured=reported.measured)
        return comparable != reported

    # --- alarms and trials

    def join(
        self, alarm: Alarm, since: float, past: Sequence[TrialRecord], incidents: Sequence["OpenIncident"]
    ) -> None:
        """Add an alarm.

        The recent trials in `past` count from `since` on, unless another of the open `incidents` has them.
        """
        symptom = self.symptoms.get(alarm.kind)
        if symptom is None:
            symptom = self.symptoms[alarm.kind] = DiagnosedSymptom(alarm.kind, self._detection, since, None)
            for neighbour in incidents:
                places = neighbour.attribution.places(alarm.kind)
                if places and neighbour is not self:
                    symptom.exclude(neighbour.failure.id, Exclusion(places), ())
            symptom.recall(past)
        symptom.join(alarm, since, past)
        self.failure = with_alarm(self.failure, alarm, self._wall_offset_s)

    def set_schedule(self, schedule: TrialSchedule) -> None:
        """Replace the schedule, because a shard with another period may have joined or left."""
        self._symptoms.period_s = schedule.period_s
        self._course.schedule = schedule

    def note(self, change: TrialChange) -> None:
        aspect, before, after = change
        if after.live is ARRIVED and after.labels.shard in self.failure.shards:
            self._silence.note_arrival(after)
        for symptom in self.symptoms.values():
            if symptom.source is aspect:
                symptom.note(before, after)

    # --- the stages, in their order

    def needs_evaluation(self, wall: float) -> bool:
        """Return True if `evaluate` and `other_faults` are due at the Unix time `wall`."""
        symptoms = self.symptoms.values()
        is_settled = all(symptom.is_settled for symptom in symptoms)
        if self.failure.recovering or self.attribution.has_unconfirmed_faults or not is_settled:
            return True
        pause_s = min(sum(symptom.counts.cell_count for symptom in symptoms) // CELLS_PER_S, PAUSE_MAX_S)
        is_due_each_second = pause_s <= 1
        return is_due_each_second or wall - self.failure.counted_wall >= pause_s

    def evaluate(
        self, history: TrialHistory, lookups: LookupResults, timeline: Timeline, wall: float
    ) -> None:
        """Locate and name each symptom from the trials so far. `wall` is the present Unix time."""
        self._silence.update(self.symptoms.values(), self._symptoms.period_s)
        begin_at = max(self._course.recovered_at, self._silence.began_at)
        for symptom in self.symptoms.values():
            symptom.diagnose(history, timeline, lookups, begin_at, self._symptoms.period_s)
        self.attribution.find_cause(self.failure)
        self._symptoms.follow_split_store(timeline, lookups)
        self.failure = replace(self.failure, counted_wall=wall)

    def update_times(self, calls: FailedCalls, now: float) -> None:
        """Extend the incident to the failed calls that belong to it, and take the ending of each symptom."""
        for symptom in self.symptoms.values():
            symptom.add_failed_calls(calls, is_recovering=bool(self.failure.recovering))
            self.extend_to(symptom.first_call_at)
        self._symptoms.update_endings(now)

    def extend_to(self, failed_at: float) -> None:
        """Move the onset back to this time, if that is earlier."""
        onset_wall = min(self.failure.onset_wall, failed_at + self._wall_offset_s)
        self.failure = replace(self.failure, onset_wall=onset_wall)

    def forget_successes(self) -> None:
        """Let the recovery begin again, because the trials so far were not made where it has failed."""
        for ending in self._symptoms.endings.values():
            ending.recovery.forget_clean_trials()

    def await_sessions(self, absent: Collection[CanaryName]) -> None:
        """Let the recovery of lost sessions begin again while a canary that has failed is `absent`.

        The sessions of other canaries do not show that this one can connect.
        """
        symptom = self.symptoms.get(Kind.DETACHED)
        if symptom and any(route.receiver in absent for route in symptom.affected):
            self._symptoms.endings[Kind.DETACHED].recovery.forget_clean_trials()

    def follow_course(self, now: float, gone_builds: tuple[str, ...], doubts: Doubts) -> None:
        """Update the last failure and the phase. `gone_builds` are suspected builds that no node runs now."""
        # A rollback explains the end of a failure, so it need not stay away for longer than usual.
        doublings = 0 if gone_builds else self.doublings
        self._hold_s = self._detection.resolve_hold_s * 2.0**doublings
        are_nodes_back = self._outages.have_ended(now - NODES_BACK_S, self._last_period_at)
        is_unseen = doubts.is_unseen or are_nodes_back
        endings = list(self._symptoms.endings.values())
        self.failure = self._course.follow(
            self.failure, endings, now, self._hold_s, gone_builds, doubts._replace(is_unseen=is_unseen)
        )

    def note_outages(self, outages: tuple[Outage, ...], down_since_at: float, now: float) -> None:
        """Record which nodes of its shards are down now, and when the last session there was lost.

        In an incident without lost sessions, a node that is down has another cause, such as the rollback.
        """
        if Kind.DETACHED not in self._symptoms.endings:
            return
        if self._outages.note(outages, down_since_at, now, self._last_period_at):
            self.symptoms[Kind.DETACHED].include_nodes(down_nodes(outages))

    @property
    def _last_period_at(self) -> float:
        """The start of the period in which the last failure was due."""
        return self._symptoms.newest_at - self._symptoms.period_s

    def describe(self) -> None:
        """Write the symptoms into `failure`: the present ones, or all of them once it is recovering."""
        self.failure = self._leading.update(self.failure, self._symptoms, self._outages)

    def escalate(self, has_own_share: bool, now: float) -> None:
        """Count an escalation if there is one.

        `has_own_share` is False if the share `failure.current` may count other failures too.
        """
        failure = self.failure
        if not failure.is_failing:
            return
        if now >= self._outages.down_since_at + STEADY_S:  # the last moments of a failure often look graver
            self._harm.note_down(failure.down_shards, now)
        for symptom in self._episodes.present(failure):
            self._note_harm_of(symptom)
        self._harm.note_share(failure, has_own_share, now)
        # On a bad network, chance decides whether a lost packet delays a message or ends a session.
        if self._harm.take_escalation(now) and not is_same_network_fault(self.reported, failure):
            self.failure = replace(failure, escalations=failure.escalations + 1)

    def _note_harm_of(self, symptom: DiagnosedSymptom) -> None:
        """Count the kind of a present symptom as harm, if it belongs to the first page or has lasted."""
        origin = symptom
        if self._symptoms.is_by_split_store(symptom):  # its lookups only follow the missing heartbeats
            origin = self.symptoms[Kind.UNDELIVERED]
        after_onset_s = self._episodes.begin_wall(origin, self.failure) - self.failure.onset_wall
        # A failure that seems to have another cause gets the time to become an incident, with a page of its
        # own.
        wait_s = STEADY_S if self.attribution.owns(symptom) else LASTING_S
        belongs_to_first_page = after_onset_s < FIRST_PAGE_S
        if belongs_to_first_page or self._episodes.lasted_s(symptom, self.failure) >= wait_s:
            self._harm.note_kind(symptom.present.kind, after_onset_s)

    def other_faults(self, history: TrialHistory, now: float, evidence_min: float) -> list[Fault]:
        """Return the faults in `history` that were counted here, but certainly have another cause.

        Each needs a `Fault.evidence` of at least `evidence_min`.
        """
        if self.failure.escalations and self._harm.is_total(self.failure):
            return []  # it has paged because nothing works, which covers any further fault
        recovered_at = self._course.recovered_at
        faults = self.attribution.other_faults(self.failure, history, now, evidence_min, recovered_at)
        return [fault for fault in faults if not self._is_by_rollout(fault)]

    def give_up(self, fault: Fault, owner: "OpenIncident", past: Sequence[TrialRecord]) -> None:
        """Move one fault to `owner`, and count the trials of `past` again, which are oldest first."""
        symptom = self.symptoms[fault.kind]
        owner.attribution.take_over(fault)
        own_places = self.attribution.places(fault.kind)
        symptom.exclude(owner.failure.id, Exclusion(owner.attribution.places(fault.kind), own_places), past)
        self._leave_shards(symptom, fault, has_own_places=bool(own_places))
        self.attribution.find_cause(self.failure)
        self._correct_onset(fault, past, symptom.tolerated)

    def _leave_shards(self, symptom: DiagnosedSymptom, fault: Fault, has_own_places: bool) -> None:
        """Stop following `symptom` on the shards where only the fault that was given up has failed."""
        # If the cause has no place for this kind, the other incident takes these shards whole. That includes
        # stray failures, such as a session that a restart ended.
        given_up = set(fault.shards)
        if has_own_places:
            given_up = {shard for shard in given_up if not symptom.counts.fails_in(shard)}
        # If nothing would be left, the symptom stays as it is: an incident needs one, whose recovery resolves
        # it.
        if symptom.shards - given_up:
            symptom.shards.difference_update(given_up)
        elif len(self.symptoms) > 1:
            self.release(fault.kind)
        followed = set[str]().union(*(kept.shards for kept in self.symptoms.values()))
        shards = tuple(shard for shard in self.failure.shards if shard in followed)
        self.failure = replace(self.failure, shards=shards)

    def _correct_onset(self, given_up: Fault, past: Sequence[TrialRecord], tolerated: float) -> None:
        """Find the onset of the cause again, if it was that of the fault that was given up."""
        cause = self.attribution.cause
        if cause is None or cause.kind is not given_up.kind:
            return
        if given_up.onset_at > cause.onset_at:
            return  # the cause came first, so the onset is its own
        if not past or past[0].due_at >= given_up.onset_at:
            return  # `past` does not reach back to the onset
        at_cause = [trial for trial in past if covers(cause.rule, trial.labels)]
        onset_at = onset_of(cause.kind, at_cause, cause.rule.inside.share, tolerated)
        if onset_at < inf:
            self.failure = replace(self.failure, onset_wall=onset_at + self._wall_offset_s)

    def recovery(self, now: float) -> str | None:
        """Return the reason to close this incident, or None if it must stay open.

        Call `follow_course` first.
        """
        reasons = [symptom.recovery(now, self._hold_s) for symptom in self.symptoms.values()]
        if None in reasons:
            return None
        return "; ".join(reason for reason in reasons if reason)

    def resolve(self, wall: float) -> None:
        self.failure = replace(as_resolved(self.failure, wall), current=Rate(0, 0))
        self.describe()

    # --- other incidents

    @property
    def is_ticket(self) -> bool:
        return not self._detection.slow_pages and self.symptoms.keys() == {Kind.LATE}

    def unexplained(self) -> list[DiagnosedSymptom]:
        """Return the symptoms that are not at the place of its cause, or have no place."""
        cause = self.attribution.cause
        if cause is None:
            return []
        further = [symptom for symptom in self.symptoms.values() if symptom.alarm is not cause.kind]
        return [symptom for symptom in further if not self._explains(symptom)]

    def _explains(self, symptom: DiagnosedSymptom) -> bool:
        return self.attribution.owns(symptom) or self._symptoms.is_by_split_store(symptom)

    def release(self, kind: Kind) -> DiagnosedSymptom:
        """Remove and return a symptom that another incident follows from now on."""
        self._episodes.discard(kind)
        if kind is Kind.DETACHED:
            self._outages.clear()
        return self.symptoms.pop(kind)

    def has_cause_of(self, fault: Fault) -> bool:
        """Return True if `fault` probably has the cause of this incident, such as the same broken node."""
        return self._is_by_rollout(fault) or self.attribution.has_cause_of(fault, self.failure)

    def _is_by_rollout(self, fault: Fault) -> bool:
        """Return True if the suspect rollout explains a fault. Its kinds and places change with each node."""
        rollout = self.failure.rollout
        if rollout is None or not rollout.may_cause(fault.onset_at + self._wall_offset_s):
            return False
        return uses_new_nodes(rollout, fault.paths)

    def take_back_relapse(self, fault: Fault) -> None:
        """Undo a relapse that only `fault` has caused, after it was given up. The incident is then paused."""
        last_at = (self.failure.last_failure_wall or inf) - self._wall_offset_s
        has_recovered = self._course.recovered_at > -inf
        began_after_recovery = has_recovered and self._course.recovered_at <= fault.onset_at
        # The first failed trials of the fault may lack its labels, such as a new build, and so stay here.
        # Only a failure after its onset shows that this incident has relapsed too.
        if began_after_recovery and last_at <= fault.onset_at:
            self.failure = as_paused(self.failure)

    def paging_shards_of(self, fault: Fault) -> list[str]:
        """Return the shards of `fault` on which its kind of failure pages in this incident."""
        symptom = self.symptoms.get(fault.kind)
        return [shard for shard in fault.shards if symptom and shard in symptom.shards]

    def exclude(self, neighbour: "OpenIncident", history: TrialHistory, keeps: bool) -> None:
        """Stop counting the trials in the place of `neighbour`, so that no failure is counted twice.

        The failure rates are computed again from `history`. Where the places of the two overlap, the trials
        count here if `keeps` is True, which it is for the older incident.
        """
        for kind, symptom in self.symptoms.items():
            if kind not in neighbour.symptoms:
                continue
            if places := neighbour.attribution.places(kind):
                kept = self.attribution.places(kind) if keeps else ()
                symptom.exclude(neighbour.failure.id, Exclusion(places, kept), history.of(symptom.source))


def _without_regions(failure: FailureRecord, region_of: Mapping[str, str]) -> FailureRecord:
    """Return a stored record without the region that `LeadingSymptom` has added to its scopes."""
    earlier = tuple(remove_region(scope, region_of) for scope in failure.earlier)
    return replace(failure, scope=remove_region(failure.scope, region_of), earlier=earlier)

"""One incident while it is open: its symptoms, its cause, and the faults in it that have another cause."""

import dataclasses
from collections import deque
from collections.abc import Collection, Iterator, Mapping, Sequence
from math import inf

from msgspec.structs import replace

from canary.config import Detection
from canary.events import (
    ASPECTS,
    GRAVITY,
    Alarm,
    Aspect,
    CanaryName,
    Conjunction,
    Episode,
    Incident,
    IncidentId,
    Kind,
    Outage,
    Pattern,
    Rate,
    Rule,
    severity_of,
)
from canary.judge.failed_calls import FailedCalls
from canary.judge.incident.cause import (
    BY_ORACLES,
    Fault,
    find_faults,
    have_one_cause,
    onset_of,
    place_of,
    read_alike,
    share_a_place,
    usual_reason,
)
from canary.judge.incident.claims import SAME_TIME_S
from canary.judge.incident.course import RECOVERING, RELAPSE, Course, Ending, Schedule, recount_s
from canary.judge.incident.diagnosis import DiagnosedSymptom
from canary.judge.incident.episodes import Episodes, is_brief
from canary.judge.incident.escalation import LATER_S, NEARLY_ALL, Escalation, HarmMeter
from canary.judge.incident.history import ARRIVED, TrialChange, TrialHistory, TrialRecord
from canary.judge.incident.lookups import LASTING_S, LookupResults
from canary.judge.incident.patterns import Patterns
from canary.judge.incident.phases import (
    Ended,
    after_finding,
)
from canary.judge.incident.plain import blank_incident, with_alarm
from canary.judge.incident.recovery import STOPPED_S
from canary.judge.incident.scope import RuleSet, add_region, covers, outside, remove_region, rule_set, spell
from canary.judge.incident.symptom import OVERTAKEN_S, Claim, Symptom

CELLS_PER_S = 500
PAUSE_MAX_S = 5.0
"""An evaluation takes time in proportion to the cells, of which a shard with 24 channels has 1700. So once the findings are settled,
the pause between two evaluations is a second for every `CELLS_PER_S` cells, up to this limit."""

RECENT_S = 120.0
"""Other faults are searched among the trials of this time. In it a loss of 5 % on one node of three has shown some 30 times."""

CONFIRMED = 4
"""A fault gets an incident of its own when it was found this many times in a row, each time with a further failure."""

LIKE_MAX = 100
"""Places that are kept for an incident that spreads. It protects the memory from a shard that reports new node names without end."""

DISTINCT = 10.0
"""How much likelier the trials must be with a failure rate of its own for the other place, as a logarithm.

By chance, one of the hundred or so conditions reaches this once in some thousand evaluations.
"""

STEADY_S = 4.0
"""A graver kind leads the incident, and pages again, once it has lasted so long. The last moments of a failure often look graver."""

DELIVERY_ASPECTS = (Aspect.LIVE, Aspect.SEND, Aspect.SESSION)
"""Only their failures show that a shard delivers nothing. A read can fail after the last heartbeat of a run, for example."""


class OpenIncident:
    """An incident that is open now, with a `Symptom` for each kind of failure, such as late or lost messages."""

    def __init__(
        self,
        incident: Incident,
        detection: Detection,
        region_of: Mapping[str, str],
        wall_offset_s: float,
        schedule: Schedule,
        carried: bool = False,
    ) -> None:
        self.incident = incident
        self.reported = incident
        """The state in the last event about it."""
        self._worst_outages = self._outages = incident.outages
        self._outages_seen_at = self._outages_changed_at = self._down_since_at = -inf
        self._starting_until = inf if carried else -inf
        self._period_s = schedule.period_s
        self.symptoms: dict[Kind, DiagnosedSymptom] = {}
        self.doublings = 0
        """How often the hold time is doubled, because the failure has returned."""
        self._hold_s = detection.resolve_hold_s
        """The shortest time without a failure before it is resolved."""
        self._detection = detection
        self._region_of = region_of
        self._wall_offset_s = wall_offset_s
        self._course = Course(wall_offset_s, incident if carried else None, schedule)
        self._episodes = Episodes(incident.episodes, {incident.kind: alarm_kind_of(incident)})
        self._carried_kinds = incident.kinds - {incident.kind}
        self._delivered_at: dict[str, float] = {}
        """For each of its shards, when the last heartbeat that has arrived was due."""
        self._delivery_gap_s = 0.0
        """The longest time between two of them."""
        self._harm = HarmMeter(incident, incident.opened_wall - wall_offset_s, self._delivered_at)
        self._silent_at = -inf
        """When a shard last stopped to deliver anything. Single routes need several periods to show such a change."""
        self._endings: dict[Kind, Ending] = {}
        self._newest_at = -inf
        """When the last failure among them was due."""
        self._first_call_at: dict[Kind, float] = {}
        """For each symptom, since when its calls have failed in a row; infinity if it has none."""
        self._named_after: DiagnosedSymptom | None = None
        """The symptom that describes the whole time of the incident."""
        self._has_split_store = incident.pattern is not None and incident.pattern.is_history_incomplete
        """True if lookups behind a load balancer have missed heartbeats since these stopped to arrive."""
        self._cause: Fault | None = None
        self._own_rules: dict[Kind, list[Rule]] = {}
        """For each kind of failure, the parts of its scope that belong to the cause."""
        self._carried_places = {words for rule in incident.scope.rules for words in rule.conjunctions}
        self._like_it: dict[frozenset[str], Fault] = {}
        """Further faults with the same cause, by their servers."""
        self._taken_over: dict[Kind, deque[Conjunction]] = {}
        """The places of faults that other incidents gave up, the latest `LIKE_MAX`."""
        self._others: dict[tuple[Kind, frozenset[str]], tuple[int, float]] = {}
        """Faults that seem to have another cause: how often they were found in a row, and the time of their last failure."""
        # An incident of an earlier run continues with its gravest symptom only, because the scopes of the others were not stored. Their
        # kinds stay listed in the incident, and they are followed again if they page again.
        if carried:
            source = alarm_kind_of(incident)
            found = replace(
                incident,
                scope=remove_region(incident.scope, region_of),
                earlier=tuple(remove_region(scope, region_of) for scope in incident.earlier),
                unfound=0,  # their lookups have ended with that run
            )
            self.symptoms[source] = DiagnosedSymptom(source, detection, -inf, found)
            self._own_rules[source] = list(found.scope.rules)

    def join(
        self, alarm: Alarm, since: float, past: Sequence[TrialRecord], incidents: Sequence["OpenIncident"]
    ) -> None:
        """Add an alarm. The recent trials in `past` count from `since` on, unless another of the open `incidents` has them."""
        symptom = self.symptoms.get(alarm.kind)
        if symptom is None:
            blank = blank_incident(self.incident.id, alarm.kind, self.incident.opened_wall)
            symptom = self.symptoms[alarm.kind] = DiagnosedSymptom(alarm.kind, self._detection, since, blank)
            for other in incidents:
                if other is not self and (places := other.places(alarm.kind)):
                    symptom.exclude(other.incident.id, Claim(places), ())
            symptom.recall(past)
        symptom.join(alarm, since, past)
        self.incident = with_alarm(self.incident, alarm, self._wall_offset_s)

    def set_schedule(self, schedule: Schedule) -> None:
        """Replace the schedule, because a shard with another period may have joined or left."""
        self._period_s, self._course.schedule = schedule.period_s, schedule

    def note(self, step: TrialChange) -> None:
        aspect, before, after = step
        if after.live is ARRIVED and after.labels.shard in self.incident.shards:
            last_at = self._delivered_at.get(after.labels.shard, after.due_at)
            self._delivered_at[after.labels.shard] = max(last_at, after.due_at)
            self._delivery_gap_s = max(self._delivery_gap_s, after.due_at - last_at)
        for symptom in self.symptoms.values():
            if symptom.source is aspect:
                symptom.note(before, after)

    @property
    def with_all_places(self) -> Incident:
        """The incident with the rules of its whole time beside the present ones. Both point to builds."""
        whole = self._named_after.scope.rules if self._named_after else ()
        scope = self.incident.scope
        return replace(self.incident, scope=replace(scope, rules=(*whole, *scope.rules)))

    @property
    def changed_at(self) -> float:
        """When the extent of the failure last changed, or -inf."""
        switched_at = max(symptom.switched_at for symptom in self.symptoms.values())
        return max(
            switched_at,
            self._silent_at,
            self._outages_changed_at,
            self._course.rolled_back_at,
            self._episodes.changed_wall - self._wall_offset_s,
        )

    def last_failure_at(self, now: float) -> float:
        """Return when the last failure was due, also if that was in an earlier run, or came after `follow_course`."""
        known_at = (self.incident.last_failure_wall or -inf) - self._wall_offset_s
        return max(known_at, self._last_seen_at(now))

    def is_failing(self, now: float) -> bool:
        """Return True unless it is recovering. A relapse counts before `follow_course` has recorded it."""
        return self.incident.is_failing or self._course.is_new_failure(self.incident, self._last_seen_at(now))

    def _last_seen_at(self, now: float) -> float:
        return max(one.ending(now).last_failure_at for one in self.symptoms.values())

    def note_outages(self, outages: tuple[Outage, ...], down_since_at: float, now: float) -> None:
        """Record which nodes of its shards are down now, and when the last session there was lost.

        In an incident without lost sessions, a node that is down has another cause, such as the rollback.
        """
        if Kind.DETACHED not in self._endings:
            return
        # A new run needs some seconds to find that the nodes are still down.
        self._starting_until = min(self._starting_until, now + 2 * self._detection.session_down_s)
        if not outages and self._outages_seen_at == -inf and now < self._starting_until:
            return
        has_grown = Outage.extent_of(outages) > Outage.extent_of(self._outages)
        changed_at = down_since_at if has_grown else self._outages_seen_at
        if self._outages and outages not in ((), self._outages) and now < changed_at + STEADY_S:
            return  # a further node may only be restarting, and canaries return to a repaired chat one by one
        if outages:
            if self._outages and outages != self._outages:
                self._outages_changed_at = now
            self.symptoms[Kind.DETACHED].include_nodes(_down_nodes(outages))
            self._outages, self._outages_seen_at, self._down_since_at = outages, now, down_since_at
            self._worst_outages = max(self._worst_outages, outages, key=Outage.extent_of)
        elif self._newest_at > self._outages_seen_at + self._period_s:
            self._outages = ()  # the nodes are back, so they do not explain what has failed since

    def is_outdated(self, wall: float, is_retested: bool = False) -> bool:
        """Return True if the evidence has changed since the last event, and this event is old enough for another one."""
        now, last = self.incident, self.reported
        if wall - last.counted_wall < recount_s(now, wall, is_retested):
            return False
        return replace(now, counted_wall=last.counted_wall) != last

    def resolve(self, wall: float) -> None:
        self.incident = replace(after_finding(self.incident, Ended(wall)), current=Rate(0, 0))
        self.describe()

    def add_failed_calls(self, calls: FailedCalls) -> None:
        """Extend the incident to the first and the last of the failed calls that belong to it."""
        self._first_call_at = {kind: one.add_failed_calls(calls) for kind, one in self.symptoms.items()}
        first_at = min(self._first_call_at.values())
        if first_at + self._wall_offset_s < self.incident.onset_wall:
            self.incident = replace(self.incident, onset_wall=first_at + self._wall_offset_s)

    def follow_course(
        self,
        now: float,
        gone_builds: tuple[str, ...],
        is_doubtful: bool,
        is_unseen: bool,
        not_before_at: float = -inf,
    ) -> list[str]:
        """Update the last failure and the state `recovering`. Return a sentence if the state or its announcement has changed.

        `is_doubtful` is True while something fails on its shards that has not paged yet.
        The last two arguments are those of `Course.follow`.
        """
        # A rollback explains the end of a failure, so it need not stay away for longer than usual.
        self._hold_s = self._detection.resolve_hold_s * 2.0 ** (0 if gone_builds else self.doublings)
        before, cleared = self.incident.recovering, self.incident.cleared_builds
        withdrawn, had_paused = self.incident.withdrawn_builds, self.incident.has_paused
        self._endings = {kind: symptom.ending(now) for kind, symptom in self.symptoms.items()}
        self._newest_at = max(one.last_failure_at for one in self._endings.values())
        if self._outages and self._newest_at - self._period_s < self._outages_seen_at < now - 2 * STOPPED_S:
            is_unseen = True  # the nodes that were down have had sessions since
        endings = [one._replace(is_awaited=one.is_awaited or is_doubtful) for one in self._endings.values()]
        self.incident = self._course.follow(
            self.incident, endings, now, self._hold_s, gone_builds, is_unseen, not_before_at
        )
        after = self.incident.recovering
        reasons = [
            f"it fails without {build}" for build in self.incident.cleared_builds if build not in cleared
        ]
        reasons += [f"{build} is gone" for build in self.incident.withdrawn_builds if build not in withdrawn]
        if after != before:
            reasons.append(RELAPSE if after is None else RECOVERING)
        elif self.incident.has_paused != had_paused:
            reasons.append("it fails again" if had_paused else "it may have stopped")
        return reasons

    def forget_successes(self) -> None:
        """Let the recovery begin again, because the trials so far were not made where it has failed."""
        for ending in self._endings.values():
            ending.recovery.restart()

    def await_sessions(self, absent: Collection[CanaryName]) -> None:
        """Let the recovery of lost sessions begin again while a canary that has failed is `absent`. The others prove nothing for it."""
        symptom, ending = self.symptoms.get(Kind.DETACHED), self._endings.get(Kind.DETACHED)
        if symptom and ending and any(route.receiver in absent for route in symptom.affected):
            ending.recovery.restart()

    def recovery(self, now: float) -> str | None:
        """Return the reason to close this incident, or None if it must stay open. Call `follow_course` first."""
        reasons = [symptom.recovery(now, self._hold_s) for symptom in self.symptoms.values()]
        return None if None in reasons else "; ".join(reason for reason in reasons if reason)

    def needs_evaluation(self, wall: float) -> bool:
        """Return True if `evaluate` and `other_faults` are due at the Unix time `wall`."""
        symptoms = self.symptoms.values()
        if self.incident.recovering or self._others or not all(one.is_settled for one in symptoms):
            return True
        pause_s = min(sum(one.cells for one in symptoms) // CELLS_PER_S, PAUSE_MAX_S)
        return pause_s <= 1 or wall - self.incident.counted_wall >= pause_s

    def evaluate(self, history: TrialHistory, lookups: LookupResults, wall: float) -> None:
        """Locate and name each symptom from the trials so far. `wall` is the present Unix time."""
        self._note_silence()
        for symptom in self.symptoms.values():
            symptom.evaluate(lookups)
            symptom.diagnose(history, lookups, max(self._course.recovered_at, self._silent_at))
        self._find_cause()
        self.incident = replace(self.incident, counted_wall=wall)

    def follow_patterns(self, patterns: Patterns, lookups: LookupResults) -> None:
        """Update the pattern of each symptom. Call this after `evaluate`."""
        for symptom in self.symptoms.values():
            patterns.follow(symptom, self._period_s)
        missing = self.symptoms.get(Kind.UNDELIVERED)
        if missing and not self._has_split_store and patterns.are_balanced(missing.shards):
            first = (one for one in missing.latest if one.due_at < missing.onset_at + LATER_S)
            self._has_split_store = any(one.heartbeat in lookups.unfound for one in first)
        if missing and missing.is_split and self._has_split_store:  # another group's store may have them
            missing.present = replace(missing.present, kind=Kind.UNDELIVERED)
            missing.past = replace(missing.past, kind=Kind.UNDELIVERED)

    def _is_by_split_store(self, symptom: Symptom) -> bool:
        """Return True if failed lookups have the cause of the missing heartbeats, and have not outlasted it.

        Each lookup may reach another node. So it is chance where and when a heartbeat first counts as lost.
        """
        if not self._has_split_store or symptom.source is not Aspect.LOOK:
            return False
        missing = self._endings.get(Kind.UNDELIVERED)
        last_at = max(symptom.failure_times(), default=-inf)
        return missing is not None and last_at <= missing.last_failure_at + LATER_S

    def _note_silence(self) -> None:
        symptoms = [one for one in self.symptoms.values() if ASPECTS[one.alarm] in DELIVERY_ASPECTS]
        failed_at = max((at for one in symptoms for at in one.failure_times()[-1:]), default=-inf)
        for at in self._delivered_at.values():
            if failed_at > at + max(self._period_s, 2 * self._delivery_gap_s) + SAME_TIME_S:
                self._silent_at = max(self._silent_at, at + SAME_TIME_S)

    def escalate(self, has_own_share: bool, now: float) -> list[str]:
        """Count an escalation if there is one, and return a sentence about it.

        `has_own_share` is False if `current` may count other failures too.
        """
        incident, kinds = self.incident, list[Kind]()
        if not incident.is_failing:
            return []
        if now >= self._down_since_at + STEADY_S:
            self._harm.note_down(incident.down_shards, now)
        for symptom in self._present():
            origin = self.symptoms[Kind.UNDELIVERED] if self._is_by_split_store(symptom) else symptom
            after_onset_s = self._begin_wall(origin) - incident.onset_wall
            # A failure that seems to have another cause gets the time to become an incident, with a page of its own.
            wait_s = STEADY_S if self._own_rules.get(symptom.alarm) else LASTING_S
            if after_onset_s < LATER_S or self._lasted_s(symptom) >= wait_s:
                self._harm.note_kind(symptom.present.kind, after_onset_s)
                kinds.append(symptom.present.kind)
        if has_own_share:
            self._harm.note_share(incident, now)
        match self._harm.take_escalation(now):
            case None:
                return []
            case Escalation.DOWN:
                reason = "no client can connect"
            case Escalation.GRAVER:
                reason = max(kinds, key=severity_of).value
            case Escalation.TOTAL | Escalation.FAR_MORE:
                reason = f"{incident.current.share:.0%} fail"
        self.incident = replace(incident, escalations=incident.escalations + 1)
        return [f"much graver than before: {reason}"]

    # --- the description

    def describe(self) -> list[str]:
        """Let `incident` describe the present failures, or all once they have stopped. Return a sentence for each change."""
        before, present = self.incident, self._present()
        described = self._described(list(self.symptoms.values()))
        self._named_after = leader = self._gravest(self._own(described))
        if before.is_failing:
            outages = self._outages if any(one.alarm is Kind.DETACHED for one in present) else ()
            leader = self._leading(present, outages)
            shown, past_kinds = {one.alarm: one.present for one in present}, set[Kind]()
            if outages:
                shown[Kind.DETACHED] = self._without_returned_nodes(shown[Kind.DETACHED])
        else:
            outages = self._worst_outages
            shown, past_kinds = {one.alarm: one.past for one in described}, self._carried_kinds
        diagnosis = shown[leader.alarm]
        looked_up = shown.get(Kind.UNDELIVERED, diagnosis)
        kinds = past_kinds | {one.kind for one in shown.values()}
        region_of = self._region_of if ASPECTS[diagnosis.kind] is Aspect.SESSION else {}
        self.incident = replace(
            before,
            kind=diagnosis.kind,
            also=tuple(sorted(kinds - {diagnosis.kind}, key=GRAVITY.index)),
            scope=add_region(diagnosis.scope, region_of),
            earlier=tuple(add_region(scope, region_of) for scope in leader.earlier),
            stored=looked_up.stored,
            replayed=looked_up.replayed,
            unfound=looked_up.unfound,
            stranded=looked_up.stranded,
            routes=tuple(sorted(leader.affected, key=lambda route: (route.sender, route.receiver))),
            pattern=self._pattern_of(leader),
            examples=diagnosis.examples,
            reason=diagnosis.reason,
            outages=outages,
            episodes=self._episodes.follow({one.alarm: self._episode(one, outages) for one in present}),
        )
        silence = self.symptoms[Kind.UNDELIVERED] if Kind.UNDELIVERED in shown else None
        # The change from the present to the past is no news beside the recovery.
        is_news = before.is_failing or not self.reported.is_failing
        return list(self._changes(before, leader, silence)) if is_news else []

    def _without_returned_nodes(self, failure: Incident) -> Incident:
        # A node counts as down before its sessions have failed trials. Until then, the scope is that of the node that was down before.
        returned = _down_nodes(self._worst_outages) - _down_nodes(self._outages)
        scope = failure.scope.only(lambda one: not one.receiver_nodes or set(one.receiver_nodes) - returned)
        return replace(failure, scope=scope)

    def _present(self) -> list[DiagnosedSymptom]:
        endings = self._endings.items() if self.incident.is_failing else ()
        kinds = [kind for kind, one in endings if self._course.is_present(one, self._newest_at)]
        return self._described([self.symptoms[kind] for kind in kinds])

    def _described(self, symptoms: list[DiagnosedSymptom]) -> list[DiagnosedSymptom]:
        # During a split, a failed lookup shows neither a late nor a lost message. The pattern reports it.
        is_split = any(one.is_split for one in symptoms)
        return [one for one in symptoms if not (is_split and self._is_by_split_store(one))]

    def _pattern_of(self, symptom: DiagnosedSymptom) -> Pattern | None:
        if symptom.pattern and symptom.is_split:
            return replace(symptom.pattern, is_history_incomplete=self._has_split_store)
        return symptom.pattern

    def _own(self, symptoms: list[DiagnosedSymptom]) -> list[DiagnosedSymptom]:
        # A symptom that seems to have another cause is only listed.
        return [one for one in symptoms if self._own_rules.get(one.alarm) or not one.scope.rules] or symptoms

    def _leading(self, present: list[DiagnosedSymptom], outages: Sequence[Outage]) -> DiagnosedSymptom:
        if any(outage.is_total for outage in outages):
            return self.symptoms[Kind.DETACHED]
        own = [one for one in present if _stops_all_sends(one.present)] or self._own(present)
        steady = [one for one in own if self._lasted_s(one) >= STEADY_S]
        return min(steady or own, key=_rank)

    def _gravest(self, symptoms: Sequence[DiagnosedSymptom]) -> DiagnosedSymptom:
        # A brief symptom does not take the name from another one, and does not lose it either.
        episodes = self.incident.episodes
        lasting = [one for one in symptoms if one is self._named_after or not is_brief(one.kind, episodes)]
        return min(lasting or symptoms, key=lambda one: (GRAVITY.index(one.kind), not one.past.scope.rules))

    def _lasted_s(self, symptom: Symptom) -> float:
        onset_wall = max(symptom.onset_at + self._wall_offset_s, self.incident.onset_wall)
        return self._last_wall(symptom) - onset_wall

    def _last_wall(self, symptom: Symptom) -> float:
        last_at = self._endings[symptom.alarm].last_failure_at
        return last_at + self._wall_offset_s if last_at > -inf else self.incident.last_failure_wall or 0.0

    def _begin_wall(self, symptom: Symptom) -> float:
        """Return when a present symptom began, or when it returned."""
        first_call_at = self._first_call_at.get(symptom.alarm, inf)
        if symptom.source is Aspect.CONNECT and first_call_at < inf:  # a pause between renewals is no end
            return first_call_at + self._wall_offset_s
        if symptom.alarm not in self._episodes.ended_wall and symptom.onset_at > -inf:
            return symptom.onset_at + self._wall_offset_s
        ended_wall = self._episodes.ended_wall.get(symptom.alarm, -inf)
        walls = (
            at + self._wall_offset_s for at in symptom.failure_times() if at >= self._course.recovered_at
        )
        return next((wall for wall in walls if wall > ended_wall), self._last_wall(symptom))

    def _episode(self, symptom: DiagnosedSymptom, outages: Sequence[Outage]) -> Episode:
        present, last_wall = symptom.present, self._last_wall(symptom)
        down = tuple(one.shard for one in outages if one.is_total and symptom.alarm is Kind.DETACHED)
        begin_wall = self._down_since_at + self._wall_offset_s if down else self._begin_wall(symptom)
        begin_wall = max(begin_wall, self.incident.onset_wall)
        last_wall = max(last_wall, begin_wall)
        return Episode(present.kind, begin_wall, last_wall, True, present.scope.places, present.reason, down)

    def _changes(self, before: Incident, gravest: Symptom, silence: Symptom | None) -> Iterator[str]:
        after = self.incident
        has_moved = _places(before) != _places(after) or before.earlier != after.earlier
        if has_moved and after.scope.rules:
            yield "the failure is " + ", and ".join(map(spell, after.scope.places))
        if after.pattern != before.pattern:
            yield f"the pattern is {after.pattern.form.value}" if after.pattern else "no pattern fits"
        if before.kind != after.kind:
            yield f"{after.kind.value}, so far {before.kind.value}: {gravest.evidence()}"
        elif (
            silence and _has_lookups(after) and not (_has_lookups(before) and _kinds(before) <= _kinds(after))
        ):
            yield f"{silence.kind.value}: {silence.evidence()}"
        if also := _kinds(after) - _kinds(before) - {after.kind}:
            yield "also " + ", ".join(kind.value for kind in after.also if kind in also)
        if ended := [kind.value for kind in before.also if kind not in _kinds(after)]:
            yield "no longer " + ", ".join(ended)
        if after.reason and not (before.reason and read_alike(before.reason, after.reason)):
            yield after.reason
        if after.outages != before.outages:
            down = ", ".join(one.shard if one.is_total else ", ".join(one.down) for one in after.outages)
            yield f"no session on {down}" if down else "all nodes have sessions"

    # --- the cause

    def places(self, kind: Kind) -> tuple[Conjunction, ...]:
        """Return the places where this kind of failure occurs, such as `sender.node=us-1`."""
        found = [rule.conjunctions[0] for rule in self._own_rules.get(kind, ())]
        return tuple(dict.fromkeys([*found, *sorted(self._taken_over.get(kind, ()))]))

    def has_cause_of(self, fault: Fault) -> bool:
        """Return True if `fault` probably has the same cause as this incident, such as the same broken node."""
        if self._cause is None:
            return False
        known = self._cause, *self._like_it.values()
        return self._has_replaced(self._cause, fault) or any(have_one_cause(own, fault) for own in known)

    def _has_replaced(self, cause: Fault, fault: Fault) -> bool:
        # A failure that takes the place of the cause on its nodes continues the incident: a fix that fails in another way, or a node
        # that returns and does not rejoin the others. The second can harm any node of its shard.
        has_returned = not self._outages and any(
            one.shard in fault.place.shards for one in self._worst_outages
        )
        if cause.place.nodes.isdisjoint(fault.place.nodes) and not has_returned:
            return False
        gone = {*self.incident.withdrawn_builds, *self.incident.cleared_builds}
        if fault.rule.builds and not gone.isdisjoint(cause.rule.builds):
            return True
        ending = self._endings.get(cause.kind)
        pause_s = fault.onset_at - ending.last_failure_at if ending and fault.kind is not cause.kind else inf
        return -self._period_s - OVERTAKEN_S <= pause_s <= LATER_S

    def _find_cause(self) -> None:
        # The cause is the first place that was found, wherever it spreads later. Sets `_own_rules`, the parts of the scopes that belong to it.
        faults = [
            Fault(kind, rule, place_of(rule, labels), symptom.onset_at, symptom.reason())
            for kind, symptom in self.symptoms.items()
            for labels in [symptom.labels()]
            for rule in symptom.located.rules
        ]
        if not faults:
            return
        if last := self._cause:
            self._cause = max(faults, key=lambda fault: (share_a_place(last, fault), fault.kind is last.kind))
        else:
            self._cause = faults[0]
        self._own_rules = {}
        for fault in faults:
            if (
                fault is self._cause
                or self._has_replaced(self._cause, fault)
                or any(share_a_place(known, fault) for known in (self._cause, *self._like_it.values()))
                or not self._carried_places.isdisjoint(fault.rule.conjunctions)
            ):
                self._own_rules.setdefault(fault.kind, []).append(fault.rule)

    def other_faults(self, history: TrialHistory, now: float, proof: float) -> list[Fault]:
        """Return the faults in `history` that were counted in this incident, but certainly have another cause.

        `proof` is the `Fault.evidence` that each needs.
        """
        if self.incident.escalations and self._harm.is_total(self.incident):
            return []  # it has paged for this already
        confirmed = []
        for kind, symptom in self.symptoms.items():
            if symptom.pattern or self._is_by_split_store(symptom):  # these explain all its places
                self._others = {key: found for key, found in self._others.items() if key[0] is not kind}
                continue
            if self._cause is None or not symptom.has_news:
                continue
            doubtful = {key: found for key, found in self._others.items() if key[0] is kind}
            for key in doubtful:
                del self._others[key]
            for fault in self._faults_elsewhere(symptom, history, now):
                # Late verdicts from before a repair stand out against the successes after it.
                is_current = fault.last_at >= self._course.recovered_at
                is_strong = is_current and fault.evidence >= proof and fault.distinctness >= DISTINCT
                if self.has_cause_of(fault):
                    # While one of the error texts is not known, the two may still turn out to differ.
                    is_known = bool(fault.reason) is bool(self._cause.reason)
                    if kind is self._cause.kind and is_known and len(self._like_it) < LIKE_MAX:
                        self._like_it[fault.place.nodes] = fault
                elif is_strong and not symptom.shards.isdisjoint(fault.shards):
                    key = kind, fault.place.nodes
                    times, last_at = doubtful.get(key, (0, -inf))
                    times += fault.last_at > last_at
                    if times >= CONFIRMED:
                        confirmed.append(fault)
                    else:
                        self._others[key] = times, fault.last_at
        return confirmed

    def _faults_elsewhere(self, symptom: Symptom, history: TrialHistory, now: float) -> list[Fault]:
        # The faults outside the known place of this incident, from recent trials.
        kind, own = symptom.alarm, self.places(symptom.alarm)
        if not symptom.scope.rules:
            return []
        recent = history.since(symptom.source, now - RECENT_S)
        # Mostly there are none, and then only the failed trials need a look.
        failed = [one for one in recent if (one.live is not ARRIVED or one.failed) and one.shows(kind)]
        foreign = outside(own, {trial.labels for trial in failed})
        if not any(trial.labels in foreign and symptom.is_counted(trial) for trial in failed):
            return []
        inside, elsewhere = list[TrialRecord](), list[TrialRecord]()
        foreign = outside(own, {trial.labels for trial in recent})
        for trial in filter(symptom.is_counted, recent):
            (elsewhere if trial.labels in foreign else inside).append(trial)
        if self._cause and self._cause.kind is kind:
            # So far the error texts of all faults were counted together.
            self._cause = dataclasses.replace(self._cause, reason=usual_reason(kind, inside))
        results = [result for trial in inside if (result := trial.shows(kind)) is not None]
        known = Rate(sum(results), len(results))
        return find_faults(kind, elsewhere, symptom.labels(), symptom.tolerated, known)

    def paging_shards_of(self, fault: Fault) -> list[str]:
        """Return the shards of `fault` on which its kind of failure pages in this incident."""
        symptom = self.symptoms.get(fault.kind)
        return [shard for shard in fault.shards if symptom and shard in symptom.shards]

    def give_up(self, fault: Fault, owner: "OpenIncident", past: Sequence[TrialRecord]) -> None:
        """Move one fault from this incident to `owner`, and compute the failure rates again from `past`, oldest trial first."""
        symptom = self.symptoms[fault.kind]
        taken_over = owner._taken_over.setdefault(fault.kind, deque(maxlen=LIKE_MAX))
        if fault.rule.conjunctions[0] not in taken_over:
            taken_over.append(fault.rule.conjunctions[0])
        symptom.exclude(owner.incident.id, Claim(owner.places(fault.kind), self.places(fault.kind)), past)
        # What is left of a kind without a place here, such as a session that a restart ended, is followed by the other incident.
        has_place = bool(self.places(fault.kind))
        given_up = {shard for shard in fault.shards if not has_place or not symptom.fails_in(shard)}
        # If nothing would be left, the symptom stays as it is: an incident needs one, whose recovery resolves it.
        if symptom.shards - given_up:
            symptom.shards -= given_up
        elif len(self.symptoms) > 1:
            del self.symptoms[fault.kind]
            self._episodes.discard(fault.kind)
            if fault.kind is Kind.DETACHED:
                self._worst_outages = self._outages = ()
        shards = {shard for symptom in self.symptoms.values() for shard in symptom.shards}
        self.incident = replace(
            self.incident, shards=tuple(shard for shard in self.incident.shards if shard in shards)
        )
        symptom.located = symptom.scope
        self._find_cause()
        cause = self._cause
        if cause and cause.kind is fault.kind and past and past[0].due_at < fault.onset_at <= cause.onset_at:
            # So far the onset was that of the fault that began first.
            own = [trial for trial in past if covers(cause.rule, trial.labels)]
            onset_at = onset_of(cause.kind, own, cause.rule.inside.share, symptom.tolerated)
            if onset_at < inf:
                self.incident = replace(self.incident, onset_wall=onset_at + self._wall_offset_s)

    def exclude(self, other: "OpenIncident", history: TrialHistory, keeps: bool) -> None:
        """Stop counting the trials in the place of the incident `other`, so that no failure is counted twice.

        The failure rates are computed again from `history`. With `keeps`, trials on nodes that both incidents affect still
        count here.
        """
        for kind, symptom in self.symptoms.items():
            if kind in other.symptoms and (places := other.places(kind)):
                claim = Claim(places, self.places(kind) if keeps else ())
                symptom.exclude(other.incident.id, claim, history.of(symptom.source))

    def stop_excluding(self, other: IncidentId, at: float) -> None:
        """Count the trials of the ended incident `other` here too, if they were due at `at` or later."""
        for symptom in self.symptoms.values():
            symptom.stop_excluding(other, at)


def _rank(symptom: DiagnosedSymptom) -> tuple[int, int, bool, bool]:
    # Of two symptoms with one name, all heartbeats show more than a sample of lookups, and final answers more than first ones.
    kind = symptom.present.kind
    return -severity_of(kind), GRAVITY.index(kind), symptom.source is Aspect.LOOK, symptom.alarm is Kind.STALE


def _stops_all_sends(failure: Incident) -> bool:
    total = failure.scope.only(lambda rule: rule.inside.share >= NEARLY_ALL)
    return ASPECTS[failure.kind] is Aspect.SEND and any(dict(one).keys() <= {"shard"} for one in total.places)


def _places(incident: Incident) -> tuple[RuleSet, set[tuple[str, ...]]]:
    # A rule about a build stays the same while the build moves to other nodes.
    nodes = {
        rule.sender_nodes if name == "sender.build" else rule.receiver_nodes
        for rule in incident.scope.rules
        for name, _ in rule.conjunctions[0]
        if name.endswith(".build")
    }
    return rule_set(incident.scope), nodes


def _has_lookups(said: Incident) -> bool:
    return said.stored.total + said.replayed.total > 0


def _down_nodes(outages: Sequence[Outage]) -> set[str]:
    return {node for outage in outages for node in outage.down}


def _kinds(incident: Incident) -> set[Kind]:
    return {incident.kind, *incident.also}


def alarm_kind_of(incident: Incident) -> Kind:
    """Return the kind of the alarm after which an incident is named."""
    # An alarm about missing heartbeats is always `undelivered`. Their lookups may have renamed the incident since, such as to
    # `lost`. Only such an incident has rates of lookups.
    is_renamed = (
        _has_lookups(incident) and incident.kind in BY_ORACLES and Kind.UNDELIVERED not in incident.also
    )
    return Kind.UNDELIVERED if is_renamed else incident.kind

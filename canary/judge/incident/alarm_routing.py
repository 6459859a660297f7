"""Decides which open incident gets the failed tests of an alarm. That incident is their *owner*.

An *alarm* is the detector's finding that one kind of failure occurs on a shard. A *fault* is one kind of
failure at one place, such as late heartbeats from one node.

`Diagnosis` calls `owner_of_alarm` for each new alarm, which decides in three steps:

1. An incident is ruled out if the alarm is clearly a later fault at other nodes (`_is_apart`).
2. An incident whose cause is at the place of the alarm gets it, by the rule of `cause/rule.py`.
3. Otherwise the likeliest incident with the same shard or kind gets it. That happens to tests without a
   place, such as reads that no node has answered.

Step 3 is a guess. So `Diagnosis` later calls `better_owner` for each symptom that the cause of its incident
does not explain. A symptom is one kind of failure in an incident, and `incident.answers.cause.fault` is the
first fault that was located in it, or None.
"""

from collections.abc import Sequence

from canary.events import ASPECTS, Alarm, Aspect, Kind
from canary.judge.incident.cause.attribution import faults_of
from canary.judge.incident.cause.faults import Fault
from canary.judge.incident.cause.rule import OUTAGES, may_belong
from canary.judge.incident.course.course import END_TOGETHER_S
from canary.judge.incident.escalation import FIRST_PAGE_S, is_total
from canary.judge.incident.open_failure import OpenFailure
from canary.judge.incident.symptoms.count import Symptom
from canary.judge.incident.symptoms.tally import AlarmTally
from canary.judge.ledger.calls import CALL_RULES
from canary.judge.place.controls import EVIDENCE_MIN

LOCATED_AT_ONCE = (Aspect.SEND, Aspect.LIVE, Aspect.ARRIVAL)
"""The trials that test all nodes in each round, so that the first failures already show the place.

Reads and attempts to connect test only some nodes. Lost sessions mislead at first, because a chat that is
frozen everywhere loses them one after the other."""


def owner_of_alarm(
    alarm: Alarm, faults: Sequence[Fault], incidents: Sequence[OpenFailure]
) -> OpenFailure | None:
    """Return the incident that an alarm joins, or None if it needs a new one. `faults` are its places."""
    candidates = [incident for incident in incidents if not _are_all_apart(faults, incident)]
    if owner := _at_place_of(faults, candidates):
        return owner
    if alarm.kind is not Kind.LATE:
        # This alarm would turn the ticket for a slowdown into a page. If its fault later got an incident of
        # its own, that would page a second time.
        candidates = [incident for incident in candidates if not incident.is_ticket]
    related = [
        incident for incident in candidates if may_belong(alarm, incident.record.shards, incident.tallies)
    ]
    return max(related, key=lambda incident: _likelihood(incident, alarm.onset_at), default=None)


def better_owner(
    symptom: Symptom, present: OpenFailure, incidents: Sequence[OpenFailure]
) -> OpenFailure | None:
    """Return the incident that explains a symptom better than its `present` owner, or None."""
    tally = present.tallies[symptom.alarm]
    others = [incident for incident in incidents if _can_take(incident, tally)]
    if not others or not tally.has_news:  # without a new failure, there is nothing new to decide on
        return None
    candidates = [present, *others]
    faults_at_nodes = [fault for fault in faults_of(tally, symptom) if _is_at_nodes(fault)]
    if faults_at_nodes:
        owner = _at_place_of(faults_at_nodes, candidates)
    else:
        owner = max(candidates, key=lambda incident: _likelihood(incident, symptom.newest_at))
    return None if owner is present else owner


def _can_take(incident: OpenFailure, tally: AlarmTally) -> bool:
    """Return True if the incident pages, still fails on all shards of the symptom, and lacks its kind."""
    if tally.alarm in incident.tallies or incident.is_ticket:
        return False
    return incident.record.is_failing and tally.shards.issubset(incident.record.shards)


def _at_place_of(faults: Sequence[Fault], incidents: Sequence[OpenFailure]) -> OpenFailure | None:
    """Return the first incident that has the cause of one of the faults."""
    for fault in faults:
        for incident in incidents:
            if incident.has_cause_of(fault):
                return incident
    return None


def _likelihood(incident: OpenFailure, failed_at: float) -> tuple[bool, bool]:
    """Return a key that is highest for the incident that most likely explains a failure at `failed_at`.

    First comes an incident whose cause still failed at that time. Among those, an outage comes first.
    """
    cause = incident.answers.cause.fault
    if cause is None or cause.kind not in incident.tallies:
        return incident.record.is_failing, False
    last_at = incident.tallies[cause.kind].counts.newest_at
    return failed_at <= last_at + END_TOGETHER_S, cause.kind in OUTAGES


def _is_at_nodes(fault: Fault) -> bool:
    """Return True if the fault is limited to certain nodes, and all of them have names."""
    return fault.place.is_named_by_node and not fault.place.has_unnamed


def _are_all_apart(faults: Sequence[Fault], incident: OpenFailure) -> bool:
    """Return True if there are faults, and none of them belongs to the incident."""
    return bool(faults) and all(_is_apart(fault, incident) for fault in faults)


def _is_apart(fault: Fault, incident: OpenFailure) -> bool:
    """Return True if a fault of a further kind has begun later, at nodes that the incident does not have."""
    if fault.kind in incident.tallies or fault.kind in incident.record.kinds:
        return False
    if not _is_located(fault):
        return False
    onset_at = min(tally.onset_at for tally in incident.tallies.values())
    has_begun_together = fault.onset_at <= onset_at + FIRST_PAGE_S
    if has_begun_together:
        return False
    cause = incident.answers.cause.fault
    if cause and _has_known_place(cause):
        return not incident.has_cause_of(fault)
    # The place of the incident is unknown, so it normally takes the fault. But if only reads or attempts to
    # connect have failed in it, that does not explain why a node loses heartbeats much later.
    return _have_only_calls_failed(incident)


def _have_only_calls_failed(incident: OpenFailure) -> bool:
    return all(ASPECTS[kind] in CALL_RULES for kind in incident.tallies)


def _is_located(fault: Fault) -> bool:
    """Return True if the first tests of a fault already show its nodes, with enough evidence."""
    return (
        ASPECTS[fault.kind] in LOCATED_AT_ONCE and _is_at_nodes(fault) and fault.distinctness >= EVIDENCE_MIN
    )


def _has_known_place(cause: Fault) -> bool:
    """Return True if all nodes of the cause have names, or if its whole shard fails."""
    return not cause.place.has_unnamed or is_total(cause.rule)

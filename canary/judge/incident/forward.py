"""The pass: computes the answers about one open failure from the record of its tests and the answers before.

`answer` runs about once a second, and at each alarm. Each step returns an immutable answer, and reads only
the record, the answers of the steps above it, and those of the pass `before`. No step changes an earlier one.
`record_of` then writes the answers into the `FailureRecord` that the rest of canary reads.

An example, with a heartbeat each second from each of three nodes:

      0 s  Node b gets a build that delivers only to its own clients.
      6 s  The alarm `undelivered` opens the failure. Its location is "sent through b, to another node". That
           is the cause, and the deploy of b is the suspect.
     30 s  Node c dies, and the alarm `detached` follows. Its place is not known yet, so it joins as a second
           symptom. It turns out to be at c, which the cause does not own. So the title only lists it.
     45 s  `attribute` has found the fault at c four times in a row. `Diagnosis` hands it to a new failure.
     60 s  The build is rolled back. Once enough trials on b's routes have succeeded, the course is
           `recovering`, and the title changes from the present to the whole time.
    180 s  Nothing has failed for the hold time, and the course is `resolved`. The failure of c stays open.
"""

from math import inf

from msgspec import Struct
from msgspec.structs import replace

from canary.events import FailureRecord, Kind, Phase, Rate
from canary.judge.incident.cause.attribution import Attribution, Circumstances, attribute
from canary.judge.incident.course.course import Course, HiddenTimes, follow, hidden_times
from canary.judge.incident.course.phases import phase_fields
from canary.judge.incident.course.unproven import Neighbours, Unproven, find_unproven
from canary.judge.incident.course.witnesses import EarlierCourse, Witnesses
from canary.judge.incident.escalation import FIRST_PAGE_S, Escalation, Suffering, escalate
from canary.judge.incident.suspects import Rollback, SuspectChanges, changes, find_rollback
from canary.judge.incident.symptoms.count import Symptoms, count, last_failure_at, locate_each
from canary.judge.incident.symptoms.outages import STEADY_S, Outages, down_nodes, follow_outages
from canary.judge.incident.symptoms.tests import FailureTests
from canary.judge.incident.title import LASTING_S, Title, begin_wall, choose_title, lasted_s
from canary.judge.place.network import is_same_network_fault
from canary.judge.record.outline import Outline
from canary.judge.share.measure import Share, measure, with_retested_nodes
from canary.judge.timeline import absences


class Answers(Struct, frozen=True, gc=False, kw_only=True):
    """All that is known about one open failure after a pass."""

    symptoms: Symptoms
    outages: Outages
    rollback: Rollback
    cause: Attribution
    unproven: Unproven
    course: Course
    title: Title
    outline: Outline
    """The title and the course together."""
    share: Share
    suspects: SuspectChanges
    hidden: HiddenTimes
    escalation: Escalation
    located_wall: float
    """When the symptoms were last located."""


def answer(
    tests: FailureTests,
    witnesses: Witnesses,
    neighbours: Neighbours,
    before: Answers,
    relocates: bool,
    now: float,
) -> Answers:
    """Return the answers at the time `now`. Without `relocates`, the costly place, name and cause stay."""
    # What fails, and where?
    locations = locate_each(tests, before.course.recovered_at, before.symptoms) if relocates else {}
    is_recovering = not before.course.is_failing
    symptoms = count(
        tests, locations, down_nodes(before.outages.present), is_recovering, before.symptoms, now
    )
    last_at = last_failure_at(symptoms)
    outages = follow_outages(tests, last_at, before.outages, now)
    rollback = find_rollback(tests, before.outline, before.suspects, last_at, before.rollback, now)

    # Which of that has one cause?
    cause = replace(before.cause, foreign=())
    if relocates:
        cause = attribute(tests, circumstances(before, symptoms, outages, rollback), cause, now)

    # From when to when, and is it over?
    witnessed = witnesses.follow(
        symptoms, _earlier_course(tests, before.course, last_at), bool(rollback.gone), now
    )
    unproven = find_unproven(
        tests, symptoms, outages, witnessed, neighbours, before.outline, before.unproven, now
    )
    course = follow(tests, symptoms, unproven, rollback, before.course, now)

    # What is it called, how much fails, and what has changed?
    title = choose_title(tests, symptoms, outages, cause, course, before.title)
    outline = _outline(tests, title, course, rollback, before)
    changed_at = _changed_at(tests, symptoms, outages, rollback, title)
    share = measure(tests.shared.sources, outline, neighbours.beside, before.share, changed_at, now)
    if course.resolved_wall is not None:
        share = with_retested_nodes(
            tests.shared.sources, share, course.last_failure_wall - tests.wall_offset_s
        )
    suspects = changes(tests, replace(outline, current=share.current), title.past_rules, before.suspects, now)
    answers = Answers(
        symptoms=symptoms,
        outages=outages,
        rollback=rollback,
        cause=cause,
        unproven=unproven,
        course=course,
        title=title,
        outline=outline,
        share=share,
        suspects=suspects,
        hidden=hidden_times(tests, outline, course, before.hidden),
        escalation=before.escalation,
        located_wall=now + tests.wall_offset_s if relocates else before.located_wall,
    )

    # Must it page again?
    if not course.is_failing:
        return answers
    suffering = _suffering(tests, answers, neighbours, before, now)
    return replace(answers, escalation=escalate(suffering, before.escalation, now))


def record_of(tests: FailureTests, answers: Answers) -> FailureRecord:
    """Return the answers as a record. The fields that no answer has keep the values of `tests.first`."""
    title, course, share, suspects = answers.title, answers.course, answers.share, answers.suspects
    summary = title.summary
    return replace(
        tests.first,
        shards=tests.shards,
        is_ticket=tests.is_ticket,
        counted_wall=answers.located_wall,
        kind=summary.kind,
        also=title.also,
        scope=summary.scope,
        earlier=title.earlier,
        pattern=title.pattern,
        routes=title.routes,
        outages=title.outages,
        episodes=answers.outline.episodes,
        reason=summary.reason,
        examples=summary.examples,
        stored=summary.stored,
        replayed=summary.replayed,
        unfound=summary.unfound,
        stranded=summary.stranded,
        onset_wall=course.onset_wall,
        last_failure_wall=course.last_failure_wall,
        **phase_fields(course.phase, course.recovering, course.resolved_wall),
        course_reason=course.reason,
        session_age_s=_breaking_age_s(answers),
        unobserved=course.unobserved,
        unreached_nodes=course.unreached_nodes,
        may_be_older=answers.hidden.may_be_older,
        may_have_ended_later=answers.hidden.may_have_ended_later,
        measured=share.measured,
        current=share.current if course.resolved_wall is None else Rate(0, 0),
        worst=share.worst,
        deliveries=share.deliveries,
        late_s=share.late_s,
        deploys=suspects.deploys,
        rollout=suspects.rollout,
        path=suspects.path,
        cleared_builds=answers.rollback.cleared,
        withdrawn_builds=answers.rollback.withdrawn,
        escalations=answers.escalation.count,
    )


def _breaking_age_s(answers: Answers) -> float | None:
    """Return the age at which sessions break. Once one has outlived it, a failure has another cause."""
    limit = answers.unproven.age_limit
    is_past = limit is not None and limit.is_outlived and answers.course.phase is Phase.FAILING
    return None if limit is None or is_past else limit.age_s


# --- what one step needs of the others


def circumstances(before: Answers, symptoms: Symptoms, outages: Outages, rollback: Rollback) -> Circumstances:
    escalation = before.escalation
    covers_all = escalation.count > 0 and escalation.has_paged_as_total(before.outline, before.share.current)
    rollout, recovered_at = before.suspects.rollout, before.course.recovered_at
    return Circumstances(symptoms, outages, rollback.gone, rollout, recovered_at, covers_all)


def _earlier_course(tests: FailureTests, course: Course, last_at: float) -> EarlierCourse:
    return EarlierCourse(
        is_failing=course.is_failing or course.is_continued_by(last_at, tests.wall_offset_s),
        last_failure_at=max(course.last_failure_wall - tests.wall_offset_s, last_at),
        is_unobserved=course.unobserved is not None,
    )


def _outline(
    tests: FailureTests, title: Title, course: Course, rollback: Rollback, before: Answers
) -> Outline:
    return replace(
        before.outline,
        kind=title.summary.kind,
        also=title.also,
        shards=tests.shards,
        scope=title.summary.scope,
        pattern=title.pattern,
        stored=title.summary.stored,
        outages=title.outages,
        episodes=title.episodes.in_order,
        onset_wall=course.onset_wall,
        last_failure_wall=course.last_failure_wall,
        **phase_fields(course.phase, course.recovering, course.resolved_wall),
        cleared_builds=rollback.cleared,
        withdrawn_builds=rollback.withdrawn,
        deploys=before.suspects.deploys,
        rollout=before.suspects.rollout,
        measured=before.share.measured,
        current=before.share.current,
    )


def _changed_at(
    tests: FailureTests, symptoms: Symptoms, outages: Outages, rollback: Rollback, title: Title
) -> float:
    """Return when the extent of the failure last changed, or -inf. The present share counts from then."""
    return max(
        *(symptom.location.switched_at for symptom in symptoms.values()),
        tests.silent_from_at,
        outages.changed_at,
        max(rollback.gone_at.values(), default=-inf),
        title.episodes.changed_wall - tests.wall_offset_s,
    )


def _suffering(
    tests: FailureTests, answers: Answers, neighbours: Neighbours, before: Answers, now: float
) -> Suffering:
    symptoms, course, episodes = answers.symptoms, answers.course, answers.title.episodes
    kinds: dict[Kind, float] = {}
    for symptom in map(symptoms.__getitem__, episodes.present):
        # The lookups in a split store only follow the missing heartbeats.
        origin = symptoms[Kind.UNDELIVERED] if symptom.is_by_split_store else symptom
        after_onset_s = begin_wall(tests, origin, course, episodes) - course.onset_wall
        # A failure that seems to have another cause gets the time to become an incident, with a page of its
        # own.
        wait_s = STEADY_S if answers.cause.owns(symptom.alarm) else LASTING_S
        if after_onset_s < FIRST_PAGE_S or lasted_s(tests, symptom, course) >= wait_s:
            kinds[symptom.present.kind] = min(after_onset_s, kinds.get(symptom.present.kind, inf))

    # The share counts all deliveries of its shards. It is this failure's own only if nothing else fails: no
    # other incident is open there, and the nodes that are down are those in its own title.
    down = absences.outages(tests.shared.timeline, tests.shards, now)
    is_only_failure = not neighbours.beside and down == answers.title.outages
    return Suffering(
        down_shards=frozenset(answers.outline.down_shards),
        is_down_steadily=now >= answers.outages.down_since_at + STEADY_S,
        kinds=kinds,
        current=answers.share.current,
        is_own_share=is_only_failure and not tests.shared.is_of_probes,
        delivered_at=tests.delivered_at,
        is_by_same_network=is_same_network_fault(before.suspects.path, answers.suspects.path),
    )

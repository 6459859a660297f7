"""Chooses the symptom that gives an open failure its title, and lists from when to when each has lasted.

A record has one kind and one scope. They are those of the gravest symptom that has paged, by `severity_of`
and then by `GRAVITY`. The kinds of the others are listed in `also`. A symptom cannot take the title if:

* it seems to have another cause;
* the incident fails, and the symptom is not *present* any more, or has only just begun;
* the incident has stopped, and the symptom was brief, as a few failures during a repair are;
* the incident has stopped, and the symptom came from a restart of the agent.

If a whole shard is down, the lost sessions have the title.

Each time that a symptom lasts is an `Episode`. Symptoms are kept by the kind of their alarm, which never
changes. An episode has the kind that the lookups have found, so one symptom can have episodes of several
kinds. For example:

      0 s to  60 s   undelivered   heartbeats are missing, and the store has them
     60 s to  90 s   lost          the same alarm, but now the store lacks them too
     90 s to 120 s   detached      another alarm: a node ends its sessions
    120 s to 150 s   detached      no canary has a session. Such a total outage is an episode of its own
"""

from collections.abc import Iterable, Mapping, Sequence
from itertools import combinations
from math import inf
from operator import attrgetter

from msgspec import Struct
from msgspec.structs import replace

from canary.events import (
    ASPECTS,
    GRAVITY,
    Aspect,
    Episode,
    Kind,
    Outage,
    Pattern,
    Route,
    Rule,
    Scope,
    severity_of,
)
from canary.judge.incident.cause.attribution import Attribution
from canary.judge.incident.course.course import Course
from canary.judge.incident.symptoms.count import Symptom, Symptoms, last_failure_at
from canary.judge.incident.symptoms.naming import SymptomSummary
from canary.judge.incident.symptoms.outages import STEADY_S, Outages
from canary.judge.incident.symptoms.recovery import STOPPED_S
from canary.judge.incident.symptoms.tests import FailureTests
from canary.judge.place.locate import stated_scope
from canary.judge.place.scope import add_region

PRESENT_TOGETHER_S = STOPPED_S / 2
"""A kind stays present if it ended at most this long before the incident's last failure.

After a repair, the kinds end within seconds of each other. Without this tolerance, the kind that ends last
would briefly have the title, and be reported as a change."""

ENDED_MAX = 6
"""Beyond so many ended episodes, the two of one kind with the shortest pause between them become one."""

LASTING_S = 30
"""A kind of failure that has lasted so long is not brief, however long the incident has lasted."""

RENAMED_S = 25.0
"""If the kind of an episode changes within this time, the episode is renamed, and no new one begins. Only its
lookups had not been answered yet."""


class Episodes(Struct, frozen=True, gc=False):
    """From when to when each symptom has lasted."""

    present: Mapping[Kind, Episode] = {}
    """Those that go on, by the kinds of their alarms."""
    ended: tuple[Episode, ...] = ()
    ended_wall: Mapping[Kind, float] = {}
    """For each kind of alarm, the last failure of its last episode that has ended."""
    changed_wall: float = -inf
    """When a symptom last ended, returned or joined the others."""

    @property
    def in_order(self) -> tuple[Episode, ...]:
        """All episodes. Those of one kind that overlap, as of slow and of overdue messages, are joined."""
        joined: list[Episode] = []
        for episode in sorted([*self.ended, *self.present.values()], key=attrgetter("begin_wall")):
            for number, earlier in enumerate(joined):
                if _are_alike(earlier, episode) and episode.begin_wall <= earlier.last_wall:
                    joined[number] = _as_one(earlier, episode)
                    break
            else:
                joined.append(episode)
        return tuple(joined)


class Title(Struct, frozen=True, gc=False):
    """The answer of `choose_title`. The fields that `FailureRecord` has too are explained there."""

    summary: SymptomSummary
    """The kind, the scope, the error and the examples of the leading symptom, and the results of lookups."""
    leader: Kind
    """The alarm of that symptom."""
    overall_leader: Kind
    """The alarm of the symptom that leads the whole time. Another one may lead the present."""
    also: tuple[Kind, ...] = ()
    earlier: tuple[Scope, ...] = ()
    routes: tuple[Route, ...] = ()
    pattern: Pattern | None = None
    outages: tuple[Outage, ...] = ()
    past_rules: tuple[Rule, ...] = ()
    """The scope of the overall leader."""
    episodes: Episodes = Episodes()


def choose_title(
    tests: FailureTests,
    symptoms: Symptoms,
    outages: Outages,
    cause: Attribution,
    course: Course,
    before: Title,
) -> Title:
    """Return what a record states: the present symptoms, or all of them once the failure is recovering."""
    every = _describable(symptoms.values())
    # The cause is found anew when the place changes, and may then lack the symptom that paged first.
    first = [one for one in every if one.alarm is tests.first.kind and one.ceded_at == -inf]
    rivals = [one for one in (*_of_own_cause(every, cause), *first) if not _is_by_restart(tests, one)]
    overall = _overall_leader(rivals or every, before)
    present = _describable(_present(tests, symptoms, course, before.episodes)) if course.is_failing else []
    if present:
        down = outages.present if any(one.alarm is Kind.DETACHED for one in present) else ()
        summaries = {one.alarm: _as_users_see(tests, one, one.present, down) for one in present}
        if down:
            lost = summaries[Kind.DETACHED]
            summaries[Kind.DETACHED] = replace(lost, scope=outages.without_returned_nodes(lost.scope))
        leader = _present_leader(tests, present, down, cause, course)
        kinds = set[Kind]()
    else:
        summaries = {one.alarm: _as_users_see(tests, one, one.past, ()) for one in every}
        down, leader = outages.worst, overall
        kinds = tests.first.kinds - {tests.first.kind}  # those of an earlier run stay listed
    kinds.update(summary.kind for summary in summaries.values())

    leading = summaries[leader.alarm]
    others = [summary.scope for summary in summaries.values() if summary is not leading]
    scope = stated_scope(leading.scope, others, tests.shards, tests.tallies[leader.alarm].counts.labels())
    # Only the scope of lost sessions names the region from which this agent connects.
    region_of = tests.shared.region_of if ASPECTS[leading.kind] is Aspect.SESSION else {}
    return Title(
        summary=replace(
            summaries.get(Kind.UNDELIVERED, leading),
            kind=leading.kind,
            scope=add_region(scope, region_of),
            reason=leading.reason,
            examples=leading.examples,
        ),
        leader=leader.alarm,
        overall_leader=overall.alarm,
        also=tuple(sorted(kinds - {leading.kind}, key=GRAVITY.index)),
        earlier=tuple(add_region(earlier, region_of) for earlier in leader.location.earlier),
        routes=tuple(sorted(leader.routes, key=attrgetter("sender", "receiver"))),
        pattern=leader.pattern,
        outages=down,
        past_rules=overall.location.scope.rules,
        episodes=_next_episodes(tests, present, down, outages.down_since_at, course, before.episodes),
    )


# --- which symptom leads


def _describable(symptoms: Iterable[Symptom]) -> list[Symptom]:
    """Return `symptoms` without the lookups that fail by a split. The pattern reports those."""
    listed = list(symptoms)
    is_split = any(symptom.pattern and symptom.pattern.groups for symptom in listed)
    return [symptom for symptom in listed if not (is_split and symptom.is_by_split_store)]


def _of_own_cause(symptoms: list[Symptom], cause: Attribution) -> list[Symptom]:
    own = [symptom for symptom in symptoms if cause.owns(symptom.alarm) or not symptom.location.scope.rules]
    return own or symptoms


def _is_by_restart(tests: FailureTests, symptom: Symptom) -> bool:
    """Return True if the canaries lack sessions only because the agent restarted while none could be opened.

    The sessions of users have not broken then.
    """
    is_new = symptom.alarm is Kind.DETACHED and Kind.DETACHED not in tests.first.kinds
    if not is_new or Kind.UNCONNECTABLE not in tests.first.kinds:
        return False
    return symptom.begin_at <= tests.shared.timeline.started_at + tests.shared.session_down_s(tests.shards)


def _as_users_see(
    tests: FailureTests, symptom: Symptom, summary: SymptomSummary, down: Sequence[Outage]
) -> SymptomSummary:
    """Return `summary` as a failure to connect, if it comes from a restart and some canary has a session."""
    is_renamed = _is_by_restart(tests, symptom) and not any(outage.is_total for outage in down)
    return replace(summary, kind=Kind.UNCONNECTABLE) if is_renamed else summary


def _present(tests: FailureTests, symptoms: Symptoms, course: Course, before: Episodes) -> list[Symptom]:
    """Return the symptoms that go on.

    A kind that can no longer be tested, such as lateness in a chat that is down, is not present. It is not
    over either.
    """
    newest_at = last_failure_at(symptoms)
    if newest_at == -inf:  # nothing has failed in this run
        going_on = [symptom for alarm, symptom in symptoms.items() if alarm in before.present]
        return going_on or list(symptoms.values())[:1]

    def is_present(symptom: Symptom) -> bool:
        failed_at = symptom.last_failure_at
        has_ended_together = max(failed_at, symptom.given_up_at) >= newest_at - PRESENT_TOGETHER_S
        if (
            symptom.is_refused
            or failed_at >= newest_at
            or (failed_at >= course.recovered_at and has_ended_together)
        ):
            return True
        # A kind that failed earlier is present while its pause is no longer than usual for it. If it has
        # failed about every 10 s, it stays for 5 + 2 * 10 s.
        silent_max_s = STOPPED_S + max(tests.period_s, 2 * symptom.gap_s)
        is_recent = failed_at > max(newest_at - silent_max_s, course.recovered_at)
        return is_recent and not symptom.recovery.has_stopped

    return list(filter(is_present, symptoms.values()))


def _present_leader(
    tests: FailureTests, present: list[Symptom], down: Sequence[Outage], cause: Attribution, course: Course
) -> Symptom:
    if any(outage.is_total for outage in down):
        return next(symptom for symptom in present if symptom.alarm is Kind.DETACHED)
    own = _of_own_cause(present, cause)
    steady = [symptom for symptom in own if lasted_s(tests, symptom, course) >= STEADY_S]
    return min(steady or own, key=lambda symptom: _rank(symptom, symptom.present))


def _overall_leader(symptoms: Sequence[Symptom], before: Title) -> Symptom:
    episodes = before.episodes.in_order
    # A brief symptom does not take the title from another one, and does not lose it either.
    lasting = [
        one for one in symptoms if one.alarm is before.overall_leader or not is_brief(one.past.kind, episodes)
    ]
    return min(lasting or symptoms, key=lambda symptom: _rank(symptom, symptom.past))


def _rank(symptom: Symptom, summary: SymptomSummary) -> tuple[int, int, bool, bool, bool]:
    """Return a key that is lowest for the gravest symptom.

    Two symptoms can have the same kind, such as `lost`. One with a place then comes first. Missing heartbeats
    come before failed lookups, which test only a sample. The alarm `stale` comes last: its answers are not
    final.
    """
    is_sampled, is_stale = symptom.source is Aspect.LOOK, symptom.alarm is Kind.STALE
    return *rank_of(summary.kind), not summary.scope.rules, is_sampled, is_stale


def rank_of(kind: Kind) -> tuple[int, int]:
    """Return a key that is lowest for the gravest kind."""
    return -severity_of(kind), GRAVITY.index(kind)


def is_brief(kind: Kind, episodes: Sequence[Episode]) -> bool:
    """Return True if this kind has lasted under `LASTING_S`, and under half as long as another kind.

    Only the time up to its own last failure is compared. The last seconds of a failure often look different:
    while a store recovers, some messages do not arrive. Such a kind must not name the whole incident.
    """
    until_wall = max((episode.last_wall for episode in episodes if episode.kind is kind), default=inf)
    total_s = dict.fromkeys(Kind, 0.0)
    for episode in episodes:
        total_s[episode.kind] += max(min(episode.last_wall, until_wall) - episode.begin_wall, 0.0)
    return total_s[kind] < min(max(total_s.values()) / 2, LASTING_S)


# --- the times of each symptom


def lasted_s(tests: FailureTests, symptom: Symptom, course: Course) -> float:
    """Return the time from the first failure of a symptom to its last one."""
    onset_wall = max(symptom.onset_at + tests.wall_offset_s, course.onset_wall)
    return _last_wall(tests, symptom, course) - onset_wall


def _last_wall(tests: FailureTests, symptom: Symptom, course: Course) -> float:
    if symptom.last_failure_at == -inf:  # it has not failed in this run
        return course.last_failure_wall
    return symptom.last_failure_at + tests.wall_offset_s


def begin_wall(tests: FailureTests, symptom: Symptom, course: Course, episodes: Episodes) -> float:
    """Return when a present symptom began, or when it returned."""
    offset_s = tests.wall_offset_s
    if symptom.source is Aspect.CONNECT and symptom.first_call_at < inf:
        return symptom.first_call_at + offset_s  # attempts are rare, and the pause between two is no end
    if symptom.alarm not in episodes.ended_wall and symptom.onset_at > -inf:
        return symptom.onset_at + offset_s
    # It has returned: with its first failure after both its last episode and the last recovery.
    ended_wall = episodes.ended_wall.get(symptom.alarm, -inf)
    for failed_at in tests.tallies[symptom.alarm].counts.failure_times():
        if failed_at >= course.recovered_at and failed_at + offset_s > ended_wall:
            return failed_at + offset_s
    return _last_wall(tests, symptom, course)


def _next_episodes(
    tests: FailureTests,
    symptoms: Sequence[Symptom],
    down: Sequence[Outage],
    down_since_at: float,
    course: Course,
    before: Episodes,
) -> Episodes:
    """Continue or begin the episodes of the present `symptoms`, and end the others.

    An episode goes on, unless its kind has changed or a total outage has begun or ended. The next one then
    begins where it ends, or with the total outage.
    """
    present: dict[Kind, Episode] = {}
    # The episode of a symptom that has moved to another incident is dropped.
    ending = {alarm: episode for alarm, episode in before.present.items() if alarm in tests.tallies}
    changes_wall = [before.changed_wall]
    for symptom in symptoms:
        is_of_sessions = symptom.alarm is Kind.DETACHED
        down_shards = tuple(outage.shard for outage in down if outage.is_total and is_of_sessions)
        first_wall = (
            down_since_at + tests.wall_offset_s if down_shards else begin_wall(tests, symptom, course, before)
        )
        first_wall = max(first_wall, course.onset_wall)
        last_wall = max(_last_wall(tests, symptom, course), first_wall)
        summary, known = _as_users_see(tests, symptom, symptom.present, down), ending.get(symptom.alarm)
        if known is None:
            if before.ended or before.present or present:
                changes_wall.append(first_wall)
        elif bool(down_shards) == bool(known.down_shards) and (
            summary.kind is known.kind or last_wall < known.begin_wall + RENAMED_S
        ):
            first_wall = max(ending.pop(symptom.alarm).begin_wall, course.onset_wall)
        elif not down_shards:
            first_wall = known.last_wall
        present[symptom.alarm] = Episode(
            summary.kind, first_wall, last_wall, True, summary.scope.places, summary.reason, down_shards
        )

    changes_wall += [episode.last_wall for alarm, episode in ending.items() if alarm not in present]
    ended = [*before.ended, *(replace(episode, is_present=False) for episode in ending.values())]
    ended_wall = {**before.ended_wall, **{alarm: episode.last_wall for alarm, episode in ending.items()}}
    return Episodes(present, _fewer(ended), ended_wall, max(changes_wall))


def _fewer(ended: Sequence[Episode]) -> tuple[Episode, ...]:
    """Return about `ENDED_MAX` episodes, in which each kind still has its first and its last failure."""
    episodes = sorted(ended, key=attrgetter("begin_wall"))
    while len(episodes) > ENDED_MAX and (
        alike := [pair for pair in combinations(episodes, 2) if _are_alike(*pair)]
    ):
        earlier, later = min(alike, key=lambda pair: pair[1].begin_wall - pair[0].last_wall)
        episodes[episodes.index(earlier)] = _as_one(earlier, later)
        episodes.remove(later)
    return tuple(episodes)


def _are_alike(one: Episode, other: Episode) -> bool:
    return (one.kind, one.down_shards) == (other.kind, other.down_shards)


def _as_one(earlier: Episode, later: Episode) -> Episode:
    return replace(
        max(earlier, later, key=attrgetter("is_present", "last_wall")), begin_wall=earlier.begin_wall
    )

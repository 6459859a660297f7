"""Decides which symptoms of an open incident are present, and from when to when each has lasted."""

from collections.abc import Sequence
from math import inf

from canary.events import Aspect, Episode, FailureRecord, Kind, Outage
from canary.judge.incident.course import Course
from canary.judge.incident.diagnosis import DiagnosedSymptom
from canary.judge.incident.episodes import Episodes
from canary.judge.incident.symptom import Symptom
from canary.judge.incident.symptom_set import SymptomSet


class SymptomTimes:
    """The times of the symptoms, as of their last `update_endings`. `failure` is the latest record."""

    def __init__(
        self, symptoms: SymptomSet, course: Course, episodes: Episodes, wall_offset_s: float
    ) -> None:
        self.episodes = episodes
        self._symptoms, self._course, self._wall_offset_s = symptoms, course, wall_offset_s

    def present(self, failure: FailureRecord) -> list[DiagnosedSymptom]:
        """Return the symptoms that go on. A recovering incident has none."""
        symptoms = self._symptoms
        endings = symptoms.endings.items() if failure.is_failing else ()
        kinds = [kind for kind, one in endings if self._course.is_present(one, symptoms.newest_at)]
        return symptoms.describable([symptoms.by_alarm[kind] for kind in kinds])

    def begin_wall(self, symptom: Symptom, failure: FailureRecord) -> float:
        """Return when a present symptom began, or when it returned."""
        # A pause between renewals is no end.
        if symptom.source is Aspect.CONNECT and symptom.first_call_at < inf:
            return symptom.first_call_at + self._wall_offset_s
        if symptom.alarm not in self.episodes.ended_wall and symptom.onset_at > -inf:
            return symptom.onset_at + self._wall_offset_s
        ended_wall = self.episodes.ended_wall.get(symptom.alarm, -inf)
        walls = (
            at + self._wall_offset_s for at in symptom.failure_times() if at >= self._course.recovered_at
        )
        return next((wall for wall in walls if wall > ended_wall), self._last_wall(symptom, failure))

    def lasted_s(self, symptom: Symptom, failure: FailureRecord) -> float:
        """Return the time from the first failure of a symptom to its last one."""
        onset_wall = max(symptom.onset_at + self._wall_offset_s, failure.onset_wall)
        return self._last_wall(symptom, failure) - onset_wall

    def follow_episodes(
        self, failure: FailureRecord, outages: Sequence[Outage], down_since_at: float
    ) -> tuple[Episode, ...]:
        """Continue the episodes of the present symptoms, end the others, and return all."""
        episodes = {}
        for symptom in self.present(failure):
            down = tuple(one.shard for one in outages if one.is_total and symptom.alarm is Kind.DETACHED)
            begin_wall = down_since_at + self._wall_offset_s if down else self.begin_wall(symptom, failure)
            begin_wall = max(begin_wall, failure.onset_wall)
            last_wall, now = max(self._last_wall(symptom, failure), begin_wall), symptom.present
            episodes[symptom.alarm] = Episode(
                now.kind, begin_wall, last_wall, True, now.scope.places, now.reason, down
            )
        return self.episodes.follow(episodes)

    def _last_wall(self, symptom: Symptom, failure: FailureRecord) -> float:
        last_at = self._symptoms.endings[symptom.alarm].last_failure_at
        return last_at + self._wall_offset_s if last_at > -inf else failure.last_failure_wall or 0.0

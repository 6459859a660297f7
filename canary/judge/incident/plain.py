"""Failures without a diagnosis: they page and end while a bug keeps `Diagnosis` from working.

The `FailureFinder` gets such a *plain* failure in two ways:

* `page`: the diagnosis has failed on an alarm. The record has only the kinds and shards of its alarms.
* `adopt`: the diagnosis has failed while a failure was open. The record keeps what was found until then.

A plain failure is never located or separated, and never becomes paused or recovering here. It is resolved
once the `Recovery` of each of its alarms is over. An adopted one may be paused or recovering already. It is
reported as failing again if a further test fails.
"""

from collections.abc import Collection, Iterator, Mapping
from math import inf

from msgspec.structs import replace

from canary.config import Detection
from canary.events import (
    ASPECTS,
    GRAVITY,
    Alarm,
    Aspect,
    FailureRecord,
    IncidentId,
    Kind,
    Live,
    Outcome,
    Route,
    Trial,
)
from canary.judge.incident.cause.rule import may_belong
from canary.judge.incident.course.phases import RELAPSE, as_failing, as_resolved
from canary.judge.incident.first_record import alarm_kind_of, alarm_text, blank_failure, with_alarm
from canary.judge.incident.symptoms.recovery import Recovery, tolerated_share
from canary.judge.incident_ids import NewId
from canary.judge.place.scope import carried_loss


class _PlainSymptom:
    """Tests whether one kind of failure on one shard is over.

    Only the results on `routes` count, because successes elsewhere show no repair. If no routes are known, as
    for an adopted failure, each route that fails from now on is added.
    """

    def __init__(self, kind: Kind, routes: Collection[Route], loss: float, detection: Detection) -> None:
        self.last_at = -inf
        """When the last failure was due."""
        self._kind = kind
        self._places = set(map(self._place, routes))
        """The routes whose results count. While there are none, all count."""
        self._learns_places = not routes
        self._counted_at = -inf
        """When the last result that has counted was due."""
        self.recovery = Recovery(tolerated_share(kind, detection), loss, is_strict=kind is not Kind.LATE)

    def observe(self, event: Outcome | Trial) -> None:
        has_failed = _shows(event, self._kind)
        place = self._place(event.route)
        if has_failed and self._learns_places:
            self._places.add(place)
        is_elsewhere = bool(self._places) and place not in self._places
        if has_failed is None or is_elsewhere:
            return
        if has_failed or event.due_at != self._counted_at:  # the arrivals of one heartbeat count once
            self.recovery = self.recovery.after_failure() if has_failed else self.recovery.after_success()
        self._counted_at = event.due_at
        if has_failed:
            self.recovery = self.recovery.quiet_from(event.due_at)
            self.last_at = max(self.last_at, event.due_at)

    def is_over(self, now: float, hold_s: float) -> bool:
        """Return True if it is over. The first call begins the quiet time, unless a failure has."""
        if self.recovery.quiet_from_at == inf:
            self.recovery = self.recovery.quiet_from(now)
        return self.recovery.is_over(now, hold_s)

    def _place(self, route: Route) -> Route | str:
        """Return the route, or for a lookup only the canary that asks."""
        # Only a sample of the heartbeats is looked up, so the same pair of sender and asker is rare.
        return route.receiver if ASPECTS[self._kind] is Aspect.LOOK else route


def _shows(event: Outcome | Trial, kind: Kind) -> bool | None:
    """Return True if an event shows this kind of failure, False if it is a success, and None if neither.

    An `Outcome` is the state of a delivery. A `Trial` is any other test, and its aspect names the step that
    was tested, such as the send. `ASPECTS` has the step at which each kind of failure shows.
    """
    if isinstance(event, Trial):
        if event.failed is kind:
            return True
        is_success = event.failed is None and event.aspect is ASPECTS[kind] and kind is not Kind.UNMEASURED
        return False if is_success else None
    if kind is Kind.UNMEASURED:
        # This failure is that deliveries get no result. So even a missed one shows that it is over.
        return False if event.live in (Live.ARRIVED, Live.MISSED) else None
    if kind is Kind.UNDELIVERED and event.live in (Live.OVERDUE, Live.MISSED):
        return True
    # An arrival is also a success for kinds such as `duplicated`. Their failures come as separate trials.
    if event.live is Live.ARRIVED and ASPECTS[kind] in (Aspect.LIVE, Aspect.ARRIVAL):
        return False
    return None


def _failing_again(failure: FailureRecord) -> FailureRecord:
    # A paused record may state that the faulty nodes are no longer tested. A new failure outdates that, and
    # the diagnosis, which would remove the statement, does not run.
    return replace(as_failing(failure), unobserved=None, unreached_nodes=(), left_nodes=())


class PlainFailures:
    """The open plain failures.

    While there are `symptoms`, pass every outcome and trial to `observe`, and call `advance` about once a
    second.
    """

    def __init__(self, detection: Detection, wall_offset_s: float, new_id: NewId) -> None:
        self._detection = detection
        self._wall_offset_s = wall_offset_s
        self._new_id = new_id
        self._open: dict[IncidentId, FailureRecord] = {}
        self.symptoms: dict[tuple[str, Kind], _PlainSymptom] = {}
        """By the shard and the kind of each alarm that is not over."""

    def adopt(self, failure: FailureRecord, paging: Mapping[str, Collection[Kind]]) -> None:
        """Continue a failure of the diagnosis. `paging` has the kinds of the open alarms on each shard."""
        # Nothing would update the test results that its alerts show, so they are removed.
        self._open[failure.id] = replace(failure, measured=())
        for shard in failure.shards:
            for kind in paging.get(shard, [alarm_kind_of(failure)]):
                self.symptoms[shard, kind] = _PlainSymptom(
                    kind, (), carried_loss(failure.scope), self._detection
                )

    def failure_for(self, alarm: Alarm) -> FailureRecord | None:
        """Return the open failure that an alarm joins: the first with its shard or its kind."""
        for failure in self._open.values():
            if may_belong(alarm, failure.shards, failure.kinds):
                return failure
        return None

    def page(self, alarm: Alarm) -> tuple[FailureRecord, str]:
        """Add an alarm to an open failure or a new one. Return that failure, and the reason to report."""
        wall = alarm.at + self._wall_offset_s
        self.symptoms[alarm.shard, alarm.kind] = _PlainSymptom(
            alarm.kind, alarm.routes, alarm.loss, self._detection
        )
        before = self.failure_for(alarm) or blank_failure(self._new_id(wall), alarm.kind, wall)
        failure = self._open[before.id] = replace(
            with_alarm(_failing_again(before), alarm, self._wall_offset_s),
            # It keeps its kind, because an adopted scope describes that kind.
            also=tuple(sorted({*before.also, alarm.kind} - {before.kind}, key=GRAVITY.index)),
            routes=before.routes or alarm.routes,
            counted_wall=before.counted_wall or wall,
        )
        return failure, f"{alarm_text(alarm)}; a bug in canary keeps it from locating this failure"

    def observe(self, event: Outcome | Trial) -> None:
        for (shard, _), symptom in self.symptoms.items():
            if shard == event.labels.shard:
                symptom.observe(event)

    def advance(self, now: float) -> Iterator[tuple[FailureRecord, str]]:
        """Yield each failure that has ended or returned, with its news.

        The caller drops those that have ended.
        """
        hold_s = self._detection.resolve_hold_s
        for failure in list(self._open.values()):
            symptoms = [symptom for (shard, _), symptom in self.symptoms.items() if shard in failure.shards]
            # A record from `page` has no last failure yet. Its `counted_wall` is the time of its alarm.
            recorded_wall = failure.last_failure_wall or failure.counted_wall
            last_wall = max(recorded_wall, *(symptom.last_at + self._wall_offset_s for symptom in symptoms))
            present = replace(failure, last_failure_wall=last_wall)
            are_over = [symptom.is_over(now, hold_s) for symptom in symptoms]
            if all(are_over):
                yield (
                    as_resolved(present, now + self._wall_offset_s),
                    f"nothing failed for {hold_s:.0f} s",
                )
            elif failure.has_stopped and last_wall > recorded_wall:  # it was adopted as paused or recovering
                present = self._open[failure.id] = _failing_again(present)
                yield present, RELAPSE

    def drop(self, name: IncidentId) -> None:
        self._open.pop(name, None)
        shards = {shard for failure in self._open.values() for shard in failure.shards}
        self.symptoms = {
            (shard, kind): symptom for (shard, kind), symptom in self.symptoms.items() if shard in shards
        }

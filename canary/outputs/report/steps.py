"""Counts availability, verdicts and latencies in equal steps of time.

That is how the charts of reports and of the live page show them.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import count
from math import ceil

from msgspec import Struct

from canary.events import Availability, Rate, Verdict
from canary.journal.sums import (
    MINUTE,
    SILENCE_S,
    LatencyHistogram,
    LatencyQuantiles,
    Stretch,
    Sum,
    joined,
    watched_s,
)
from canary.judge.availability import DeliveryPlan
from canary.judge.record.rates import Sample, stretches
from canary.judge.spotcheck import UNJUDGED
from canary.outputs.report.timeline import TimeSpan

STEPS_MAX = 120
"""The most steps of a chart: each is three pixels wide on a phone."""
STEP_WIDTHS_S = (1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 21600, 43200)
"""The possible widths of a step in seconds."""
MANY_PERIODS = 10
"""In a step of so many periods, one heartbeat more or less is hardly visible."""


class ChartStep(Struct, frozen=True):
    """One time step of a report's charts: results and latencies of the messages due in it."""

    begin_wall: float
    verdicts: dict[str, int]
    """The number of deliveries by verdict."""
    same_region: LatencyQuantiles | None
    cross_region: LatencyQuantiles | None
    deliveries: Availability = Availability()
    """All deliveries that were due, also those of heartbeats that were not sent."""

    @property
    def judged(self) -> int:
        """The number of deliveries with a known result."""
        return sum(self.verdicts.get(verdict.value, 0) for verdict in Verdict if verdict not in UNJUDGED)

    @property
    def reach(self) -> float | None:
        """The share of the judged deliveries, 0 to 1, that arrived in time, or None.

        `deliveries.share` is the availability.
        """
        judged = self.judged
        return self.verdicts.get(Verdict.DELIVERED.value, 0) / judged if judged else None


@dataclass(slots=True)
class StepCounts:
    """The number of deliveries by result, and their latencies, in one time step of a chart."""

    verdicts: Counter[str] = field(default_factory=Counter)
    same_region: LatencyHistogram = field(default_factory=LatencyHistogram)
    cross_region: LatencyHistogram = field(default_factory=LatencyHistogram)
    deliveries: Availability = field(default_factory=Availability)

    def add(self, verdict: str, latency_s: float | None, is_near: bool, times: int = 1) -> None:
        """Count one delivery `times` times; -1 removes it again.

        `latency_s` is None if it did not arrive. `is_near` means that sender and receiver are in the same
        region.
        """
        self.verdicts[verdict] += times
        if latency_s is not None:
            (self.same_region if is_near else self.cross_region).put(latency_s, times)

    def add_sum(self, one: Sum) -> None:
        self.verdicts.update(one.verdicts)
        is_near = one.key.sender_region == one.key.receiver_region
        (self.same_region if is_near else self.cross_region).add(one.latency)

    def step(self, begin_wall: float) -> ChartStep:
        """Return the counts as the step of a chart that begins at `begin_wall`."""
        return ChartStep(
            begin_wall,
            dict(+self.verdicts),
            self.same_region.summary(),
            self.cross_region.summary(),
            self.deliveries,
        )


@dataclass(slots=True)
class WatchedTime:
    """The times in which deliveries were watched. Pauses of up to SILENCE_S belong to them."""

    _stretches: list[Stretch] = field(default_factory=list)

    def add(self, wall: float, last_wall: float | None = None) -> None:
        """Add a Unix time, or the time from it to `last_wall`, in any order."""
        new = wall, last_wall or wall
        found = joined([*self._stretches[-1:], new])
        if len(found) == 1:
            self._stretches[-1:] = found
        else:
            self._stretches.append(new)

    def within(self, span: TimeSpan) -> float:
        """Return the seconds of `span` that were watched."""
        return watched_s(self._stretches, span.begin_wall, span.end_wall)


def step_width(lasted_s: float) -> float:
    """Return a round width in seconds with which a chart of `lasted_s` has up to 120 columns."""
    days = ceil(lasted_s / STEPS_MAX / 86400)
    return next((width for width in STEP_WIDTHS_S if lasted_s <= width * STEPS_MAX), days * 86400)


def whole_periods(step_s: float, period_s: float) -> float:
    """Widen a step until each has as many heartbeats as the next. Else a steady loss would seem to flap.

    A step of a minute or more stays a whole number of minutes, as the sums are.
    """
    if not period_s or step_s >= MANY_PERIODS * period_s:
        return step_s
    if (widened_s := ceil(step_s / period_s) * period_s) < MINUTE:
        return widened_s
    widths_s = count(ceil(step_s / MINUTE) * MINUTE, MINUTE)
    return next(one for one in widths_s if one % period_s == 0 or one >= MANY_PERIODS * period_s)


def without_unsettled(steps: Sequence[ChartStep], since_wall: float) -> Sequence[ChartStep]:
    """Leave out the last steps from `since_wall` on that lack the failure, which is stored after a success.

    Of late messages, the newest ones still count as missing. Their steps would show the usual latency.
    """
    with_late = [step.begin_wall >= since_wall and Verdict.LATE.value in step.verdicts for step in steps]
    has_failure = with_late if any(with_late) else [step.deliveries.failed > 0 for step in steps]
    end = len(steps)
    while end and steps[end - 1].begin_wall >= since_wall and not has_failure[end - 1]:
        end -= 1
    return steps[:end]


def failed_shares(steps: Sequence[ChartStep], incident: TimeSpan) -> dict[float, float]:
    """Return the share that has failed for the steps of an incident, by their begins.

    It is that of the step's whole stretch. One step has so few heartbeats that a steady loss would flap.
    """
    inside = [step for step in steps if step.deliveries.due >= 1 and incident.holds(step.begin_wall)]
    rates = [Rate(round(step.deliveries.failed), round(step.deliveries.due)) for step in inside]
    shares = dict[float, float]()
    for stretch in stretches([Sample(rate, rate.missed) for rate in rates]):
        whole = sum((step.deliveries for step in inside[stretch]), Availability())
        shares |= dict.fromkeys((step.begin_wall for step in inside[stretch]), whole.failed / whole.due)
    return shares


def result_delay_s(plan: DeliveryPlan | None) -> float:
    """Return how long after its due time a failed heartbeat is stored at the latest. 0 without a plan."""
    return plan.deadline_s + plan.audit_window_s if plan else 0.0


def silences(shown: TimeSpan, steps: Sequence[ChartStep], step_s: float) -> list[TimeSpan]:
    """Return the periods within `shown` in which no heartbeat was due, so that the chat's state is unknown.

    `steps` are the columns of a chart that contain heartbeats, oldest first. Each column covers `step_s`
    seconds.
    """
    edges = [shown.begin_wall, *(step.begin_wall for step in steps), shown.end_wall]
    ends = [edges[0], *(step.begin_wall + step_s for step in steps)]
    return [
        TimeSpan(end, begin)
        for end, begin in zip(ends, edges[1:], strict=True)
        if begin - end > max(SILENCE_S, step_s)
    ]

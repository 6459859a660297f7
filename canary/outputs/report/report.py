"""The data of a report, which `page.py` draws, `postmortem.py` writes and `--json` prints.

`reading.py` makes it from a journal. Its charts and log cover the whole period that is shown. Its numbers
count the heartbeats that were due during the incident, or in the whole period if the report is about no
incident.
"""

from collections.abc import Iterator
from typing import NamedTuple

from msgspec import Struct

from canary.events import Attempted, Availability, Closed, Incident, Literal, Rate
from canary.functions import TEXT
from canary.lists import short_list_text
from canary.outputs.availability import (
    UNWATCHED_MAX,
    share_text,
    unwatched_text,
    whole_numbers,
)
from canary.outputs.briefing.figures import incident_leading_row, worst_and_mean
from canary.outputs.cell_reading import CellReading
from canary.outputs.log.entries import LogEntry
from canary.outputs.report.probes import (
    ExampleProbe,
    FunctionFigures,
)
from canary.outputs.report.regions import PairFigures
from canary.outputs.report.steps import ChartStep, silences
from canary.outputs.report.timeline import TimelineLane, TimeSpan, Trouble
from canary.outputs.text import (
    percent,
    time_text,
)

PEAK_SHARE = 0.8
"""A mean below this part of the worst share is stated beside it."""

TROUBLES_NAMED = 3


class ReportCell(Struct, frozen=True):
    """The number of deliveries from one node to another, and how many failed: a cell in a report's table."""

    shard: str
    sender_node: str
    sender_build: str
    receiver_region: str
    receiver_node: str
    failed: Rate
    kinds: dict[str, int]
    latency_s: float | None = None
    """As the next three fields, that of `CellReading`. None once the journal has deleted the heartbeats."""
    usual_s: float | None = None
    is_slow: bool = False
    late_s: float | None = None

    @property
    def reading(self) -> CellReading:
        return CellReading(1 - self.failed.share, self.latency_s, self.usual_s, self.is_slow, self.late_s)

    @property
    def arrived(self) -> int:
        """The number of messages that arrived without any failure."""
        return self.failed.total - self.failed.missed


class Feature(Struct, frozen=True):
    """A property of some deliveries, such as "between different servers", with their failure rate."""

    literal: Literal
    failed: Rate


class Totals(Struct, frozen=True):
    """The totals of a report: the number of messages, deliveries, connections and failures."""

    heartbeats: Rate
    """The heartbeats that were sent, and how many of them had any failure."""
    deliveries: Rate
    """The judged deliveries, one for each heartbeat and receiver, and how many of them failed."""
    unjudged: int
    kinds: dict[str, int]
    answers: dict[str, int]
    """The shard's answers to sends, with their number."""
    skipped: dict[str, int]
    """Scheduled heartbeats that were not sent, by reason."""
    look_ups: dict[str, Rate]
    """Lookups in the store and in the replay, and how many of them did not find the heartbeat."""
    attached: int
    detached: dict[str, int]
    """Sessions that ended or could not be opened, by reason."""
    routes: int
    features: tuple[Feature, ...]
    steps: dict[str, int] = {}
    """In a report about probes, the steps that failed, with their number."""


class ExampleHeartbeat(Struct, frozen=True):
    """A heartbeat that the report shows as an example, with the URL of the page that shows its trace."""

    closed: Closed
    failed: bool
    url: str
    """The page that shows its trace; empty if unknown."""

    @property
    def result(self) -> str:
        return "failed" if self.failed else "slow" if self.closed.slower_at else "delivered"


class ExampleAttempt(Struct, frozen=True):
    """A failed connection or read that the report shows as an example. `url` is as for a heartbeat."""

    attempt: Attempted
    url: str


class ImpactFigure(NamedTuple):
    """A figure at the top of the report about a period, such as `deliveries failed`, `42%`, `50 of 120`."""

    name: str
    value: str
    note: str


class WorstMoment(Struct, frozen=True):
    """The moment with the lowest availability.

    `wall` is the Unix time at which its first failed delivery was due.
    """

    wall: float
    deliveries: Availability


class Report(Struct, frozen=True):
    """The data of a report about an incident or a period.

    It is what the page and the post-mortem show, and `--json` prints.
    """

    fleet: str
    headline: str
    shown: TimeSpan
    counted: TimeSpan
    incident: Incident | None
    others: tuple[Incident, ...]
    """Other incidents in the shown time."""
    alarms: tuple[TimelineLane, ...]
    nodes: tuple[TimelineLane, ...]
    agent: tuple[TimelineLane, ...]
    step_s: float
    steps: tuple[ChartStep, ...]
    cells: tuple[ReportCell, ...]
    tried: Totals
    troubles: tuple[Trouble, ...]
    """Faults of this agent in the shown time."""
    examples: tuple[ExampleHeartbeat, ...]
    """Failed heartbeats first, then one without a failure."""
    story: tuple[LogEntry, ...]
    untold: int
    """The number of log entries that were left out of `story`."""
    dropped: dict[str, int]
    """Records that the journal lost or deleted, by reason."""
    watched_s: float = 0.0
    """For how many seconds of the counted time deliveries could be judged."""
    agents: tuple[str, ...] = ()
    """The names of the agents, if the report is made from the journals of several."""
    availability: dict[str, Availability] = {}
    """The deliveries that were due in the counted time, by shard.

    A report about an incident has only the shards of the incident.
    """
    worst_moment: WorstMoment | None = None
    """None if no delivery failed."""
    incomplete_before_wall: float | None = None
    """Set if an older version had pruned heartbeats of the counted time before this Unix time.

    The figures are then too bad.
    """
    probes: tuple[ExampleProbe, ...] = ()
    """Failed probes, if the report is about an incident of a probed function. All its figures then count the
    probes of that function as heartbeats, and their results as deliveries.
    """
    functions: tuple[FunctionFigures, ...] = ()
    """In a report about a period, the probed functions that failed in it or were not measured."""
    shares: dict[str, float | None] = {}
    """The availability of each shard, weighted by time.

    It differs from that of the counts if the period or the plan has changed.
    """
    region_pairs: tuple[PairFigures, ...] = ()
    """`availability` by sending and receiving region, with the latencies."""
    alert_id: str = ""
    """The id of the incident in its alerts. It is another agent's if that one has sent the first."""
    search_url: str = ""
    """Lists the incident's failed traces in Jaeger. Empty if no Jaeger has them."""
    compare_url: str = ""
    """Compares one of them with a healthy one. Or empty."""
    attempts: tuple[ExampleAttempt, ...] = ()
    """The examples of the incident that are no heartbeats."""
    milestones: tuple[LogEntry, ...] = ()
    """The timeline of the incident, oldest first."""

    @property
    def function(self) -> str:
        """The function that the figures and charts are about."""
        return self.incident.function if self.incident else TEXT

    @property
    def deliveries(self) -> Availability:
        return sum(self.availability.values(), Availability())

    @property
    def share(self) -> float | None:
        """The availability of all shards, each weighted by its deliveries.

        None if no delivery was measured.
        """
        if not (due := self.deliveries.due):
            return None
        failed = sum(
            (1 - self._share_of(shard)) * deliveries.due for shard, deliveries in self.availability.items()
        )
        return 1 - failed / due

    def _share_of(self, shard: str) -> float:
        return self.shares.get(shard, self.availability[shard].share) or 0.0

    @property
    def is_watched(self) -> bool:
        """True if the chat was monitored for the whole time of the report, or of its incident.

        A pause of up to 15 s is allowed.
        """
        is_whole = self.incomplete_before_wall is None and self.watched_s >= self.counted.lasted_s
        return is_whole and all(
            deliveries.unwatched_share <= UNWATCHED_MAX for deliveries in self.availability.values()
        )

    @property
    def worst(self) -> ChartStep | None:
        """The time step of the report's charts in which the smallest share of messages arrived in time.

        None if the report contains no message with a known result.
        """
        steps = [
            step
            for step in self.steps
            if step.reach is not None
            and step.begin_wall + self.step_s > self.counted.begin_wall
            and step.begin_wall < self.counted.end_wall
        ]
        return min(steps, key=lambda step: step.reach or 0.0, default=None)

    @property
    def silences(self) -> list[TimeSpan]:
        """The periods in which no message was due, so that the state of the chat service is unknown."""
        return silences(self.shown, self.steps, self.step_s)

    @property
    def milestones_s(self) -> float:
        """The time from the first milestone to the last."""
        return self.milestones[-1].wall - self.milestones[0].wall if self.milestones else 0.0

    def impact(self) -> list[ImpactFigure]:
        """Return the figures of a period. Those of an incident are in its briefing."""
        deliveries, shards = self.deliveries, self.availability
        if deliveries.share is None:
            return [ImpactFigure("availability", share_text(None), "no delivery was measured")]
        note = f"on {', '.join(shards)}"
        if len(shards) > 1:
            lowest = min(shards, key=self._share_of)
            note = (
                f"of {len(shards)} shards; {lowest} "
                f"{share_text(self.shares.get(lowest, shards[lowest].share))}"
            )
        failed, due = whole_numbers(deliveries)
        figures = [
            ImpactFigure("availability", share_text(self.share), note + unwatched_text(deliveries)),
            ImpactFigure("deliveries failed", percent(1 - deliveries.share), f"{failed} of {due}"),
        ]
        if (worst := self.worst_moment) is not None:
            when = f"at {time_text(worst.wall, self.counted.lasted_s)}"
            figures.append(
                ImpactFigure("availability at its worst", share_text(worst.deliveries.share), when)
            )
        return figures

    def remarks(self) -> list[str]:
        """Return the sentences that a report adds to the briefing of its incident."""
        assert self.incident is not None
        return [*_mean_sentence(self.incident), *self._trouble_sentence()]

    def _trouble_sentence(self) -> Iterator[str]:
        if self.troubles:
            reasons = short_list_text([trouble.reason for trouble in self.troubles], TROUBLES_NAMED)
            yield f"Some tests of this time were not judged, because canary itself had a fault: {reasons}."


def _mean_sentence(incident: Incident) -> Iterator[str]:
    """Yield the mean share of the failed deliveries, if the headline has a peak that is clearly above it."""
    row, (worst, mean) = incident_leading_row(incident), worst_and_mean(incident)
    if row is None or row.is_steady or not incident.has_stopped:
        return
    if mean.missed and mean.share < PEAK_SHARE * min(worst.share, row.share):
        yield f"From the begin to the end, on average {percent(mean.share)} of the deliveries failed."

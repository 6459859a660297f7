"""The data of a report, which `page.py` draws, `postmortem.py` writes and `--json` prints.

`reading.py` makes it from a journal. Its charts and log cover the whole period that is shown. Its numbers
count the heartbeats that were due during the incident, or in the whole period if the report is about no
incident.
"""

from collections.abc import Iterator
from typing import NamedTuple

from msgspec import Struct

from canary.events import (
    Activity,
    Availability,
    Closed,
    FailureRecord,
    Incident,
    Literal,
    Rate,
    ResultRow,
    Route,
    RowState,
)
from canary.functions import TEXT
from canary.outputs.availability import (
    UNWATCHED_MAX,
    share_text,
    unwatched_text,
    whole_numbers,
)
from canary.outputs.briefing.figures import incident_leading_row, worst_and_mean
from canary.outputs.briefing.wordings import latency_text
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
    duration_text,
    percent,
    time_text,
)

_NO_DELIVERIES = (Activity.CONNECT, Activity.HISTORY)
"""These can fail while every message arrives."""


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
    worst_routes: tuple[tuple[Route, Rate], ...]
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


class ImpactFigure(NamedTuple):
    """A number in a report for an incident's severity: its name, its value and a detail, all as text.

    Example: `lasted`, `1 min`, `22:15:00 to 22:16:00 UTC`.
    """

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
    explained: tuple[TimelineLane, ...]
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

    def impact(self) -> list[ImpactFigure]:
        """Return the figures of the incident's severity, such as its duration and the failed deliveries.

        If the report is not about one incident, they are those of the whole period, without a duration.
        """
        incident = self.incident
        if incident and incident.node_ticket:  # no test need have failed
            return self._duration_figures(incident)
        row = incident_leading_row(incident) if incident else None
        if incident and row and row.tests and (row.state is RowState.SLOW or row.activity in _NO_DELIVERIES):
            missing = _share_figures(incident) if incident.deliveries.missed else []
            return [
                *self._duration_figures(incident),
                *_row_figures(row),
                *missing,
                *_lookup_figures(incident),
            ]
        if incident and worst_and_mean(incident)[0].total:
            return [*self._duration_figures(incident), *_share_figures(incident), *_lookup_figures(incident)]
        # No incident, or none with measured shares.
        figures = [*self._availability_figures()]
        heartbeats = self.tried.heartbeats
        # Heartbeats that were not sent are not among these. So `0% affected` would mislead unless all
        # deliveries arrived.
        if heartbeats.missed or (heartbeats.total and self.deliveries.share == 1):
            sent = f"{heartbeats.missed} of {heartbeats.total} sent"
            name = "heartbeats affected" if self.function == TEXT else "probes failed"
            figures.append(ImpactFigure(name, percent(heartbeats.share), sent))
        if incident is None:
            return figures
        return [*self._duration_figures(incident), *figures, *_lookup_figures(incident)]

    def _availability_figures(self) -> Iterator[ImpactFigure]:
        deliveries, shards = self.deliveries, self.availability
        if deliveries.share is None:
            yield ImpactFigure("availability", share_text(None), "no delivery was measured")
            return
        note = f"on {', '.join(shards)}"
        if len(shards) > 1:
            lowest = min(shards, key=self._share_of)
            note = (
                f"of {len(shards)} shards; {lowest} "
                f"{share_text(self.shares.get(lowest, shards[lowest].share))}"
            )
        if self.function != TEXT:
            yield ImpactFigure(
                f"availability of {self.function}",
                share_text(self.share),
                note + unwatched_text(deliveries),
            )
            return
        yield ImpactFigure("availability", share_text(self.share), note + unwatched_text(deliveries))
        failed, due = whole_numbers(deliveries)
        yield ImpactFigure("deliveries failed", percent(1 - deliveries.share), f"{failed} of {due}")
        if (worst := self.worst_moment) is not None:
            when = f"at {self._time_text(worst.wall)}"
            yield ImpactFigure("availability at its worst", share_text(worst.deliveries.share), when)

    def _duration_figures(self, incident: Incident) -> list[ImpactFigure]:
        began = self._time_text(incident.onset_wall)
        span = f"since {began}, still open"
        if incident.ended_wall is not None:
            span = f"{began.removesuffix(' UTC')} to {self._time_text(incident.ended_wall)}"
        if incident.recovering:
            span += ", recovering"
        lasted_s = incident.duration_s if incident.last_failure_wall else self.counted.lasted_s
        lasted = ImpactFigure("lasted", duration_text(lasted_s), span)
        paged_wall, paged = incident.alerted_wall, "ticket" if incident.is_ticket else "paged"
        if paged_wall is None:
            return [lasted, ImpactFigure(paged, "no", "during maintenance")]
        after = duration_text(paged_wall - incident.onset_wall)
        return [lasted, ImpactFigure(f"{paged} after", after, f"at {self._time_text(paged_wall)}")]

    def _time_text(self, wall: float) -> str:
        return time_text(wall, self.counted.lasted_s)


def course_text(part: FailureRecord) -> str:
    """Describe one function of an incident.

    An example is `undelivered for 2 min; 67% at its worst, 50% on average; resolved`.
    """
    texts = [f"{part.kind_name} for {duration_text(part.duration_s)}"]
    if part.worst.total:
        texts.append(f"{percent(part.worst.share)} at its worst, {percent(part.deliveries.share)} on average")
    if part.is_failing:
        texts.append("still failing")
    else:
        texts.append("recovering" if part.recovering else "resolved")
    return "; ".join(texts)


def _row_figures(row: ResultRow) -> Iterator[ImpactFigure]:
    word = "slow" if row.state is RowState.SLOW else "failed"
    yield ImpactFigure(
        f"{row.activity.value}: {word}", percent(row.share), f"{row.affected} of {row.tests} tests"
    )
    if row.state is RowState.SLOW and row.latency_s is not None:
        usual = f"usually {latency_text(row.usual_s)}" if row.usual_s else "the usual one was not measured"
        yield ImpactFigure("their median latency", latency_text(row.latency_s), usual)


def _share_figures(incident: Incident) -> list[ImpactFigure]:
    what = "deliveries" if incident.function == TEXT else f"results of {incident.function}"
    if incident.users:
        what = "test clients"
    worst, mean = worst_and_mean(incident)
    rates = {"failed at its worst": worst, "failed on average": mean}
    return [
        ImpactFigure(name, percent(rate.share), f"{rate.missed} of {rate.total} {what}")
        for name, rate in rates.items()
        if rate.total
    ]


def _lookup_figures(incident: Incident) -> list[ImpactFigure]:
    rates = {"stored": incident.stored, "replayed": incident.replayed}
    if not (asked := {name: rate for name, rate in rates.items() if rate.total}):
        return []
    shares = " / ".join(percent(rate.share) for rate in asked.values())
    total = max(rate.total for rate in asked.values())
    return [ImpactFigure(f"not {' / '.join(asked)}", shares, f"of {total} missing live")]

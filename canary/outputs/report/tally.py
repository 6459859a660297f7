"""Reads a period of the journal and counts it, for a page (`page.py`) and for a post-mortem (`postmortem.py`).

`ReportBuilder` takes the journal's sums one by one, so pruning changes no figure, and a month needs no more memory than a minute.
The result is a `Report`. Its charts and log cover the whole period that is shown. Its numbers count the heartbeats that were
due during the incident, or in the whole period if the report is about no incident. `timeline.py` builds the timeline.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from functools import reduce
from itertools import islice
from math import floor, inf
from operator import or_
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from canary.events import (
    Attached,
    Availability,
    CanaryName,
    Closed,
    Detached,
    HeartbeatId,
    Incident,
    IncidentId,
    Literal,
    Rate,
    Route,
    Skipped,
    Verdict,
)
from canary.functions import TEXT
from canary.journal import Transition
from canary.journal.group import JournalGroup, JournalRecords
from canary.journal.sums import EXACT, HOUR, MINUTE, Sum, add_counts, joined, slot_of
from canary.journal.sums.counting import (
    ANSWER,
    CELL,
    FAILED,
    FEATURE,
    KIND,
    LOOK,
    OTHERS,
    ROUTE,
    ROUTE_FEATURES,
    SHAPE_FEATURES,
    TOTAL,
    UNJUDGED_KEY,
    OpenSums,
    positions_of,
)
from canary.journal.sums.probes import STEP, probe_sums_between
from canary.journal.sums.reading import (
    counted_period,
    followers,
    incomplete_before,
    last_due_wall,
    sums_between,
)
from canary.journal.sums.stored import whole_slots
from canary.judge.failures import failures
from canary.judge.spotcheck import UNJUDGED
from canary.outputs.availability import (
    UNWATCHED_MAX,
    availability_text,
    share_text,
    unwatched_text,
    whole_numbers,
)
from canary.outputs.briefing import incident_headline
from canary.outputs.log.lines import LogEntry
from canary.outputs.report.probes import (
    ExampleProbe,
    FunctionFigures,
    example_probes,
    function_figures,
    functions_sentence,
)
from canary.outputs.report.steps import ChartStep, StepCounts, WatchedTime, silences, step_width
from canary.outputs.report.timeline import Lane, Timeline, TimeSpan, Trouble
from canary.outputs.text import (
    EXAMPLES_MAX,
    duration_text,
    moment_text,
    one_line,
    percent,
    time_text,
)
from canary.outputs.traces.collected import collected_url

MARGIN_S = 60.0
"""Seconds shown before and after an incident, to compare with normal operation."""
WORST_S = 60.0
"""The worst moment of a report is at most this long. It is shorter if the steps of the charts are."""
SAME_TIME_S = 1e-5
"""The due time of one heartbeat differs by less than this between the journals of two agents."""
TEXTS_MAX = 50
"""Different texts from outside, such as error messages, that are counted separately."""
TEXTS_SHOWN = 6
"""The most frequent texts, which are shown. Few, because each node words the same error with its own address."""
TEXT_MAX = 100
"""The most letters of such a text."""
EXAMPLES_FROM = 200
"""Heartbeats without a failure among which one that arrived everywhere is searched."""
ROUTES_MAX = 10
"""Routes listed as those that failed most."""
FEATURES = (*ROUTE_FEATURES, *SHAPE_FEATURES)
"""Attributes by which deliveries are compared. Nodes and builds are missing here because the matrix shows them."""


# --- what is found -------------------------------------------------------------------------------------------------


class ReportCell(Struct, frozen=True):
    """The number of deliveries from one chat server to another, and how many failed: a cell in a report's table."""

    shard: str
    sender_node: str
    sender_build: str
    receiver_region: str
    receiver_node: str
    failed: Rate
    kinds: dict[str, int]

    @property
    def arrived(self) -> int:
        """The number of messages that arrived without any failure."""
        return self.failed.total - self.failed.missed


class Feature(Struct, frozen=True):
    """A property of some deliveries, such as "between different servers", with the failure rate of these deliveries."""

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


class ImpactFigure(NamedTuple):
    """A number in a report that shows how severe an incident was: its name, its value and a detail, all as text.

    Example: `lasted`, `1 min`, `22:15:00Z to 22:16:00Z`.
    """

    name: str
    value: str
    note: str


class WorstMoment(Struct, frozen=True):
    """The moment with the lowest availability. `wall` is the Unix time at which its first failed delivery was due."""

    wall: float
    deliveries: Availability


class Report(Struct, frozen=True):
    """The data of a report about an incident or a period: what the page and the post-mortem show, and `--json` prints."""

    fleet: str
    headline: str
    shown: TimeSpan
    counted: TimeSpan
    incident: Incident | None
    others: tuple[Incident, ...]
    """Other incidents in the shown time."""
    explained: tuple[Lane, ...]
    alarms: tuple[Lane, ...]
    nodes: tuple[Lane, ...]
    agent: tuple[Lane, ...]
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
    """The deliveries that were due in the counted time, by shard. A report about an incident has only the shards of the incident."""
    worst_moment: WorstMoment | None = None
    """None if no delivery failed."""
    incomplete_before_wall: float | None = None
    """Set if an older version had pruned heartbeats of the counted time before this Unix time. The figures are then too bad."""
    probes: tuple[ExampleProbe, ...] = ()
    """Failed probes, if the report is about an incident of a probed function. All its figures then count the probes of that function
    as heartbeats, and their results as deliveries."""
    functions: tuple[FunctionFigures, ...] = ()
    """In a report about a period, the probed functions that failed in it or were not measured."""

    @property
    def function(self) -> str:
        """The function that the figures and charts are about."""
        return self.incident.function if self.incident else TEXT

    @property
    def deliveries(self) -> Availability:
        return sum(self.availability.values(), Availability())

    @property
    def is_watched(self) -> bool:
        """True if the chat was monitored for the whole time of the report, or of its incident, without a pause of over 15 s."""
        is_whole = self.incomplete_before_wall is None and self.watched_s >= self.counted.lasted_s
        return is_whole and all(
            found.unwatched_share <= UNWATCHED_MAX for found in self.availability.values()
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
        """Return the figures that show how severe the incident was, such as its duration and the failed deliveries.

        If the report is not about one incident, they are those of the whole period, without a duration.
        """
        facts = [*self._availability_figures()]
        heartbeats = self.tried.heartbeats
        if heartbeats.missed or (
            heartbeats.total and self.deliveries.share == 1
        ):  # it leaves out missing sessions
            sent = f"{heartbeats.missed} of {heartbeats.total} sent"
            name = "heartbeats affected" if self.function == TEXT else "probes failed"
            facts.append(ImpactFigure(name, percent(heartbeats.share), sent))
        if self.incident is None:
            return facts
        return [*self._duration_figures(self.incident), *facts, *_lookup_figures(self.incident)]

    def _availability_figures(self) -> Iterator[ImpactFigure]:
        found, shards = self.deliveries, self.availability
        if found.share is None:
            yield ImpactFigure("availability", share_text(None), "no delivery was measured")
            return
        note = f"on {', '.join(shards)}"
        if len(shards) > 1:
            lowest = min(shards, key=lambda shard: shards[shard].share or 0.0)
            note = f"of {len(shards)} shards; {lowest} {share_text(shards[lowest].share)}"
        if self.function != TEXT:
            yield ImpactFigure(
                f"availability of {self.function}", share_text(found.share), note + unwatched_text(found)
            )
            return
        yield ImpactFigure("availability", share_text(found.share), note + unwatched_text(found))
        failed, due = whole_numbers(found)
        yield ImpactFigure("deliveries failed", percent(1 - found.share), f"{failed} of {due}")
        if (worst := self.worst_moment) is not None:
            when = f"at {self._time_text(worst.wall)}"
            yield ImpactFigure("availability at its worst", share_text(worst.deliveries.share), when)

    def _duration_figures(self, incident: Incident) -> list[ImpactFigure]:
        ended = (
            "still open"
            if incident.resolved_wall is None
            else f"to {self._time_text(incident.resolved_wall)}"
        )
        lasted = ImpactFigure(
            "lasted", duration_text(self.counted.lasted_s), f"{self._time_text(incident.onset_wall)} {ended}"
        )
        paged_wall, paged = incident.alerted_wall, "ticket" if incident.is_ticket else "paged"
        if paged_wall is None:
            return [lasted, ImpactFigure(paged, "no", "during maintenance")]
        after = duration_text(paged_wall - incident.onset_wall)
        return [lasted, ImpactFigure(f"{paged} after", after, f"at {self._time_text(paged_wall)}")]

    def _time_text(self, wall: float) -> str:
        return time_text(wall, self.counted.lasted_s)


def _lookup_figures(incident: Incident) -> list[ImpactFigure]:
    rates = {"stored": incident.stored, "replayed": incident.replayed}
    if not (asked := {name: rate for name, rate in rates.items() if rate.total}):
        return []
    found = " / ".join(percent(rate.share) for rate in asked.values())
    total = max(rate.total for rate in asked.values())
    return [ImpactFigure(f"not {' / '.join(asked)}", found, f"of {total} missing live")]


# --- reading -------------------------------------------------------------------------------------------------------


class NothingToReport(Exception):
    """Raised if there is no data for the requested report. The message says what is missing."""


def incident_report(journal: JournalRecords, incident: Incident) -> Report:
    """Return a report about an incident and up to 60 s before and after it, as far as the journal still contains that time.

    An incident that is not over ends with the last heartbeat in the journal.
    """
    last_wall = max(_last_wall(journal), incident.opened_wall)
    end_wall = last_wall if incident.resolved_wall is None else incident.resolved_wall
    if incident.function != TEXT:  # its sums are by minute
        shown = TimeSpan(
            *whole_slots(
                incident.onset_wall - MARGIN_S, max(end_wall, min(end_wall + MARGIN_S, last_wall)), MINUTE
            )
        )
        return _read(journal, shown, TimeSpan(incident.onset_wall, end_wall), incident)
    begin_wall = incident.onset_wall - MARGIN_S
    first = next(sums_between(journal, begin_wall, incident.onset_wall, EXACT), None)
    begin_wall = max(begin_wall, (first.begin_wall if first else incident.onset_wall) - 1.0)
    # The end of the incident is shown too, although no heartbeat may have been due since then, and a span is open at its end.
    shown = TimeSpan(begin_wall, max(end_wall + 1e-3, min(end_wall + MARGIN_S, last_wall)))
    return _read(journal, shown, TimeSpan(incident.onset_wall, end_wall), incident)


def last_report(journal: JournalRecords, lasted_s: float) -> Report:
    """Return a report about the last `lasted_s` seconds of the journal. Raises NothingToReport if no heartbeat was sent in them."""
    end_wall = _last_wall(journal)
    if not end_wall:
        raise NothingToReport("no heartbeat yet")
    return span_report(journal, TimeSpan(end_wall - lasted_s, end_wall))


def span_report(journal: JournalRecords, span: TimeSpan) -> Report:
    """Return a report about all heartbeats and incidents in `span`."""
    whole = TimeSpan(*counted_period(journal, span.begin_wall, span.end_wall)[:2])
    return _read(journal, whole, whole, None)


def find_incident(journal: JournalRecords, name: IncidentId) -> Incident:
    """Return the incident with the id `name`. If there is none, raises NothingToReport with a list of the latest ones."""
    found = journal.incidents()
    wanted = journal.incident_id(name) if isinstance(journal, JournalGroup) else name
    for incident in found:
        if incident.id == wanted:
            return incident
    known = ", ".join(incident.id for incident in found[-5:])
    raise NothingToReport(
        f"no incident {name}; {f'the last ones are {known}' if known else 'there was none'}"
    )


def _last_wall(journal: JournalRecords) -> float:
    last_wall = last_due_wall(journal)
    return 0.0 if last_wall is None else last_wall + 1e-3  # a span is open at its end


def _read(journal: JournalRecords, shown: TimeSpan, counted: TimeSpan, incident: Incident | None) -> Report:
    regions: tuple[str, ...] = ()
    agents: tuple[str, ...] = ()
    if isinstance(journal, JournalGroup):
        regions, agents = journal.regions, tuple(dict.fromkeys(journal.names))
    others = [
        other
        for other in journal.incidents(since_wall=shown.begin_wall)
        if other.onset_wall < shown.end_wall and (incident is None or other.id != incident.id)
    ]
    if incident and incident.function != TEXT:
        tally = _count_probes(journal, shown, counted, incident)
        report = tally.report(journal.fleet, others, [], journal.dropped(), agents)
        return replace(report, probes=example_probes(journal, incident, counted))
    _, _, narrowest_s = counted_period(journal, shown.begin_wall, shown.end_wall)
    tally = ReportBuilder(shown, counted, incident, regions, narrowest_s)
    for row in journal.transitions_before(shown.end_wall):
        tally.observe(row.event, row.agent)
    edges = shown.begin_wall, counted.begin_wall, counted.end_wall, shown.end_wall
    for part in range(3):
        for one in sums_between(journal, edges[part], edges[part + 1], tally.sum_width_s):
            tally.add(one, is_counted=part == 1)
    examples = _examples(journal, counted, incident)
    report = tally.report(
        journal.fleet, others, examples, journal.dropped(), agents, incomplete_before(journal)
    )
    functions = () if incident else function_figures(journal, shown)
    return replace(report, functions=functions, headline=report.headline + functions_sentence(functions))


def _count_probes(
    journal: JournalRecords, shown: TimeSpan, counted: TimeSpan, incident: Incident
) -> "ReportBuilder":
    tally = ReportBuilder(shown, counted, incident, narrowest_s=MINUTE)
    for row in journal.transitions_before(shown.end_wall):
        if not isinstance(row.event, Skipped):
            tally.observe(row.event, row.agent)
    for one in probe_sums_between(journal, shown.begin_wall, shown.end_wall, tally.sum_width_s):
        if one.key.function == incident.function and one.key.shard in incident.shards:
            tally.add(one, is_counted=counted.begin_wall - one.width_s < one.begin_wall < counted.end_wall)
    return tally


def _examples(
    journal: JournalRecords, counted: TimeSpan, incident: Incident | None
) -> list[ExampleHeartbeat]:
    # Some failed heartbeats and one that arrived everywhere. The failed ones are the incident's own examples. If the
    # journal no longer has them, they are the first failures of the counted time.
    named = incident.examples[:EXAMPLES_MAX] if incident else ()
    failed = _examples_named(journal, named)
    if not failed:
        failed = _examples_named(journal, _first(journal, counted, True, EXAMPLES_MAX)[:EXAMPLES_MAX])
    results = (journal.find(name) for name in _first(journal, counted, False, EXAMPLES_FROM))
    spotless = next((closed for closed in results if closed and _is_spotless(closed)), None)
    return [*failed, *([_example(journal, spotless)] if spotless else [])]


def _first(journal: JournalRecords, span: TimeSpan, failed: bool, limit: int) -> list[HeartbeatId]:
    # Returns up to `limit` heartbeats of each journal, with or without a failure, in the order of their due times.
    period = span.begin_wall, span.end_wall
    found = [
        closed.heartbeat
        for one in followers(journal)
        for closed in islice(one.heartbeats_between(*period, positions_of(one, *period), failed), limit)
    ]
    return [*dict.fromkeys(one.id for one in sorted(found, key=lambda one: one.due_wall))]


def _examples_named(journal: JournalRecords, names: Iterable[HeartbeatId]) -> list[ExampleHeartbeat]:
    return [_example(journal, closed) for name in names if (closed := journal.find(name))]


def _example(journal: JournalRecords, closed: Closed) -> ExampleHeartbeat:
    # The URL of the trace is empty if it is not a web address.
    url = collected_url(journal, closed)  # the journal may hold any text
    return ExampleHeartbeat(
        closed, bool(failures(closed)), url if url.startswith(("http://", "https://")) else ""
    )


# --- counting ------------------------------------------------------------------------------------------------------


class _Texts(Counter[str]):
    """A counter for texts, such as error messages.

    The number of different texts is limited. Further ones are counted together as `others`. Long texts are cut off.
    """

    def add(self, text: str, times: int = 1) -> None:
        plain = one_line(text)[:TEXT_MAX] or "no reason given"
        self[plain if plain in self or len(self) < TEXTS_MAX else OTHERS] += times

    def top(self) -> dict[str, int]:
        """Return the six most frequent texts in this counter, such as error messages, each with its count.

        `others` is the count of all other texts.
        """
        top = dict(
            Counter({text: count for text, count in self.items() if text != OTHERS}).most_common(TEXTS_SHOWN)
        )
        rest = self.total() - sum(top.values())
        return top | ({OTHERS: rest} if rest else {})


class ReportBuilder:
    """A builder for a report, which counts the events and messages of a period.

    First pass all events to `observe`, in order, until the end of the period. Begin with the oldest known event,
    because earlier events show the state in which the period began. Then pass the sums of the period to `add`, in order
    of time and at most `sum_width_s` wide. Then call `report`.
    """

    def __init__(
        self,
        shown: TimeSpan,
        counted: TimeSpan,
        incident: Incident | None,
        regions: Sequence[str] = (),
        narrowest_s: float = 0.0,
    ) -> None:
        # The time counts as watched only while deliveries to each of `regions` could be judged. Without `regions`, any
        # delivery is enough.
        self._shown, self._counted, self._incident = shown, counted, incident
        self._step_s = max(step_width(shown.lasted_s), narrowest_s)
        self.sum_width_s = max(width for width in (EXACT, MINUTE, HOUR) if width <= self._step_s)
        self._first_wall = slot_of(shown.begin_wall, self.sum_width_s)
        """The begin of the first step. No sum lies in two steps."""
        self._step_counts: defaultdict[int, StepCounts] = defaultdict(StepCounts)
        self._details = defaultdict[tuple[str, str, str], dict[tuple[str, ...], int]](dict)
        """`Sum.details` by shard, build and receiver region."""
        self._heartbeats = Counter[tuple[str, ...]]()
        self._slot: list[Sum] = []
        """The counted sums that begin at the latest time."""
        self._availability = defaultdict[str, Availability](Availability)
        self._moments = defaultdict[int, Availability](Availability)
        self._failed_from: dict[int, float] = {}
        """For each of these moments with a failure, when the first failed delivery was due."""
        self._watched = {region: WatchedTime() for region in regions or ("",)}
        self._skipped, self._detached, self._attached = _Texts(), _Texts(), 0
        self._timeline = Timeline(shown, incident.id if incident else None)

    def observe(self, event: Transition, agent: str = "") -> None:
        """Add an event, such as an alarm or a new connection, to the timeline and the counts of the report.

        `agent` is the name of the agent that reported it, if there are several.
        """
        if not self._timeline.observe(event, agent) or not self._counted.holds(event.at):
            return
        match event:
            case Skipped():
                self._skipped.add(event.reason)
            case Attached():
                self._attached += 1
            case Detached():
                self._detached.add(event.reason)

    def count(self, closed: Closed) -> None:
        """Add the verdicts of one heartbeat, for a report without a journal. It has no availability."""
        due_wall, sums = closed.heartbeat.due_wall, OpenSums(inf)
        sums.count(closed)
        for one in sums.take():
            if any(Verdict(name) not in UNJUDGED for name in one.verdicts):
                one.watched.append((due_wall, due_wall))
            self.add(one, self._counted.holds(due_wall))

    def add(self, one: Sum, is_counted: bool) -> None:
        """Add a sum of the shown time to the charts and, if it is of the counted time, to the figures."""
        key = one.key
        is_concerned = self._is_concerned(one)
        if one.verdicts or is_concerned:
            step = self._step_counts[max(0, floor((one.begin_wall - self._first_wall) / self._step_s))]
            step.add_sum(one)
            step.deliveries += one.deliveries if is_concerned else Availability()
        if not is_counted:
            return
        add_counts(self._details[key.shard, key.build, key.receiver_region], one.details)
        if self._slot and abs(one.begin_wall - self._slot[0].begin_wall) > SAME_TIME_S:
            self._count_slot()
        self._slot.append(one)
        if is_concerned and (one.minutes or key.function != TEXT):
            self._availability[key.shard] += one.deliveries

    def _is_concerned(self, one: Sum) -> bool:
        return self._incident is None or one.key.shard in self._incident.shards

    def _count_slot(self) -> None:
        # Each receiver region has counted the same heartbeats, possibly in the journal of another agent.
        found = defaultdict[tuple[str, str, str], dict[str, Counter[tuple[str, ...]]]](dict)
        for one in self._slot:
            by_region = found[one.key.shard, one.key.sender_region, one.key.function]
            by_region.setdefault(one.key.receiver_region, Counter()).update(one.heartbeats)
        for by_region in found.values():
            self._heartbeats.update(reduce(or_, by_region.values()))
        for region, watched in self._watched.items():
            sums = [one for one in self._slot if region in ("", one.key.receiver_region)]
            for stretch in joined({stretch for one in sums for stretch in one.watched}):
                watched.add(*stretch)
        self._count_moments([*filter(self._is_concerned, self._slot)])
        self._slot.clear()

    def _count_moments(self, sums: Sequence[Sum]) -> None:
        # Of an hour, only the minutes with a failure can be the worst.
        failing = {
            minute
            for one in sums
            if one.deliveries.failed
            for minute, found in one.minutes.items()
            if found.failed
        }
        moment_s = min(self._step_s, WORST_S)
        for one in sums:
            for minute in one.minutes.keys() & failing if one.width_s == HOUR else one.minutes:
                wall, found = max(minute, one.begin_wall), one.minutes[minute]
                moment = floor((wall - self._first_wall) / moment_s)
                self._moments[moment] += found
                if found.failed:
                    self._failed_from[moment] = min(wall, self._failed_from.get(moment, wall))

    def report(
        self,
        fleet: str,
        others: list[Incident],
        examples: list[ExampleHeartbeat],
        dropped: dict[str, int],
        agents: tuple[str, ...] = (),
        incomplete_wall: float | None = None,
    ) -> Report:
        self._count_slot()
        if incomplete_wall is not None and incomplete_wall <= self._counted.begin_wall:
            incomplete_wall = None
        timeline = self._timeline
        timeline.finish()
        steps = tuple(self._steps())
        return Report(
            fleet=fleet,
            headline=self._headline(others, agents) + incomplete_text(incomplete_wall),
            shown=self._shown,
            counted=self._counted,
            incident=self._incident,
            others=tuple(others),
            explained=timeline.explained.lanes(),
            alarms=timeline.alarms.lanes(),
            nodes=timeline.nodes.lanes(),
            agent=timeline.agent.lanes(),
            step_s=self._step_s,
            steps=steps,
            cells=tuple(self._cells()),
            tried=self._totals(),
            troubles=timeline.troubles(),
            examples=tuple(examples),
            story=tuple(timeline.story()),
            untold=timeline.untold,
            dropped=dropped,
            watched_s=self._watched_s(self._counted),
            agents=agents,
            availability=dict(sorted(self._availability.items())),
            worst_moment=self._worst_moment(),
            incomplete_before_wall=incomplete_wall,
        )

    def _worst_moment(self) -> WorstMoment | None:
        moments = [
            WorstMoment(wall, self._moments[moment]) for moment, wall in sorted(self._failed_from.items())
        ]
        return min(moments, key=lambda moment: round(moment.deliveries.share or 0.0, 6), default=None)

    def _steps(self) -> Iterator[ChartStep]:
        for number, found in sorted(self._step_counts.items()):
            yield found.step(self._first_wall + number * self._step_s)

    def _rates(self, what: str) -> dict[tuple[str, str], Rate]:
        counts = Counter[tuple[str, ...]]()
        for details in self._details.values():
            counts.update({key[1:]: number for key, number in details.items() if key[0] == what})
        return {
            (first, second): Rate(counts[first, second, FAILED], total)
            for (first, second, outcome), total in sorted(counts.items())
            if outcome == TOTAL
        }

    def _cells(self) -> Iterator[ReportCell]:
        cells = defaultdict[tuple[str, str, str, str, str], dict[str, int]](dict)
        for (shard, build, region), details in self._details.items():
            for key, number in details.items():
                if key[0] == CELL:
                    cells[shard, key[1], build, region, key[2]][key[3]] = number
        for cell, counts in sorted(cells.items()):
            yield ReportCell(*cell, Rate(counts.pop(FAILED, 0), counts.pop(TOTAL, 0)), counts)

    def _totals(self) -> Totals:
        heartbeats, answers = self._heartbeats, _Texts()
        for key, number in heartbeats.most_common():
            if key[0] == ANSWER:
                answers.add(key[1], number)
        routes, features = self._rates(ROUTE), self._rates(FEATURE)
        names = Counter(name for name, _ in features)
        worst = sorted(routes.items(), key=lambda one: (-one[1].share, -one[1].total, one[0]))
        return Totals(
            heartbeats=Rate(heartbeats[FAILED,], heartbeats[TOTAL,]),
            deliveries=Rate(
                sum(one.missed for one in routes.values()), sum(one.total for one in routes.values())
            ),
            unjudged=sum(details.get((UNJUDGED_KEY,), 0) for details in self._details.values()),
            kinds={key[1]: number for key, number in heartbeats.most_common() if key[0] == KIND},
            answers=answers.top(),
            skipped=self._skipped.top(),
            look_ups={
                key[1]: Rate(heartbeats[LOOK, key[1], FAILED], number)
                for key, number in sorted(heartbeats.items())
                if key[0] == LOOK and key[2] == TOTAL
            },
            attached=self._attached,
            detached=self._detached.top(),
            routes=len(routes),
            steps={key[1]: number for key, number in heartbeats.most_common() if key[0] == STEP},
            worst_routes=tuple(
                (Route(CanaryName(sender), CanaryName(receiver)), rate)
                for (sender, receiver), rate in worst[:ROUTES_MAX]
                if rate.missed
            ),
            features=tuple(
                Feature(literal, rate)
                for literal, rate in features.items()
                if names[literal[0]] > 1  # an attribute that all deliveries share explains nothing
            ),
        )

    def _watched_s(self, span: TimeSpan) -> float:
        return min(watched.within(span) for watched in self._watched.values())

    def _headline(self, others: list[Incident], agents: tuple[str, ...]) -> str:
        if self._incident:
            return incident_headline(self._incident)
        shown = self._shown
        when = f"between {moment_text(shown.begin_wall)} and {time_text(shown.end_wall, shown.lasted_s)}"
        deliveries = sum(self._availability.values(), Availability())
        if not deliveries.due:
            return f"Nothing could be judged {when}: what happened is not known."
        if (known_s := self._watched_s(shown)) < shown.lasted_s:
            when = f"in the {duration_text(known_s)} that were watched {when}"
        incidents = f"{len(others)} incident{'s'[: len(others) != 1]}" if others else "No incident"
        lost = self._timeline.blind_s
        who = "the agents were" if agents else "this agent was"
        blind = f", and {who} blind for {duration_text(lost)}" if lost else ""
        return f"{incidents} {when}: {availability_text(deliveries)}{blind}."


def _is_spotless(closed: Closed) -> bool:
    return bool(closed.settled) and all(
        settled.verdict is Verdict.DELIVERED and not settled.flags for settled in closed.settled
    )


def incomplete_text(before_wall: float | None) -> str:
    """Return a sentence, after a space, which says that the figures before this Unix time are incomplete. Empty for None."""
    if before_wall is None:
        return ""
    return (
        f" Incomplete: an older version of canary deleted heartbeats before {moment_text(before_wall)}, delivered ones first,"
        " so the figures may be worse than the truth."
    )

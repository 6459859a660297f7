"""Reads the report about an incident or a period from a journal.

It chooses the time to show, the sums and the examples.
"""

from collections.abc import Iterable, Iterator
from itertools import islice, product

from msgspec.structs import replace

from canary.events import (
    Closed,
    Heartbeat,
    HeartbeatId,
    Incident,
    IncidentId,
    Skipped,
    Verdict,
)
from canary.events.acknowledgements import Acknowledgement
from canary.functions import TEXT
from canary.journal.acknowledgements import acknowledgements_of
from canary.journal.alert_ids import AlertIds
from canary.journal.availability import stored_plan
from canary.journal.group import JournalGroup, JournalRecords
from canary.journal.sums import EXACT, MINUTE
from canary.journal.sums.counting import (
    positions_of,
)
from canary.journal.sums.probes import probe_sums_between
from canary.journal.sums.reading import (
    counted_period,
    followers,
    incomplete_before,
    last_due_wall,
    sums_between,
)
from canary.journal.sums.stored import whole_slots
from canary.judge.availability import DeliveryPlan
from canary.judge.failures import failures
from canary.outputs.report.builder import ReportBuilder
from canary.outputs.report.cell_latencies import cells_with_latencies
from canary.outputs.report.milestones import Milestones
from canary.outputs.report.own_shards import Transitions, own_transitions
from canary.outputs.report.probes import (
    example_probes,
    function_figures,
    functions_sentence,
)
from canary.outputs.report.report import ExampleAttempt, ExampleHeartbeat, Report
from canary.outputs.report.steps import result_delay_s, without_unsettled
from canary.outputs.report.timeline import TimeSpan
from canary.outputs.text import (
    EXAMPLES_MAX,
)
from canary.outputs.traces.collected import collected_attempt_url, collected_url
from canary.outputs.traces.links import jaeger_links

MARGIN_S = 60.0
"""Seconds shown before and after an incident, to compare with normal operation."""
LAST_FAILURE_S = 1.0
"""The figures of an incident count for so long after its last failure, which the clock of another agent may
have dated.
"""
EXAMPLES_FROM = 200
"""Heartbeats without a failure among which one that arrived everywhere is searched."""
SEARCHED_MAX = 2000
"""The most heartbeats that are read to find those of an incident's shards."""


class NothingToReport(Exception):
    """Raised if there is no data for the requested report. The message says what is missing."""


def incident_report(journal: JournalRecords, incident: Incident) -> Report:
    """Return a report about an incident and up to 60 s before and after it.

    It covers only the time that the journal still contains.
    Its figures count from the first failure to the last, and its charts go on to the resolution. An incident
    that is not over ends with the last heartbeat in the journal.
    """
    last_wall = max(_last_wall(journal), incident.opened_wall)
    end_wall = last_wall if incident.resolved_wall is None else incident.resolved_wall
    counted = TimeSpan(incident.onset_wall, end_wall)
    if incident.ended_wall:
        counted = TimeSpan(incident.onset_wall, min(end_wall, incident.ended_wall + LAST_FAILURE_S))
    shown = _shown_time(journal, incident, end_wall, last_wall)
    milestones = Milestones(incident)
    transitions = milestones.observing(own_transitions(journal, incident, shown))
    report = _read(journal, shown, counted, incident, transitions)
    attempts = tuple(islice(_attempts(journal, incident), EXAMPLES_MAX))
    if attempts:  # a heartbeat that worked shows nothing about them
        report = replace(report, examples=tuple(one for one in report.examples if one.failed))
    entries = milestones.entries(report.nodes, _acknowledgements(journal, incident))
    return _with_references(journal, replace(report, milestones=entries, attempts=attempts), incident)


def _shown_time(journal: JournalRecords, incident: Incident, end_wall: float, last_wall: float) -> TimeSpan:
    begin_wall, margin_wall = incident.onset_wall - MARGIN_S, min(end_wall + MARGIN_S, last_wall)
    if incident.function != TEXT:  # its sums are by minute
        return TimeSpan(*whole_slots(begin_wall, max(end_wall, margin_wall), MINUTE))
    first = next(sums_between(journal, begin_wall, incident.onset_wall, EXACT), None)
    begin_wall = max(begin_wall, (first.begin_wall if first else incident.onset_wall) - 1.0)
    # The end of the incident is shown too, although no heartbeat may have been due since then, and a span is
    # open at its end.
    return TimeSpan(begin_wall, max(end_wall + 1e-3, margin_wall))


def _attempts(journal: JournalRecords, incident: Incident) -> Iterator[ExampleAttempt]:
    for name in incident.examples:
        if row := journal.attempt(name):
            yield ExampleAttempt(row.attempt, _web_address(collected_attempt_url(journal, name)))


def _web_address(url: str) -> str:
    return url if url.startswith(("http://", "https://")) else ""  # the journal may hold any text


def _acknowledgements(journal: JournalRecords, incident: Incident) -> Iterable[Acknowledgement]:
    # Each agent has the incident under an id of its own, and a copy of each acknowledgement.
    seen_by = journal.seen_by(incident.id) if isinstance(journal, JournalGroup) else ()
    records = [one.incident for one in seen_by] or [incident]
    found = (
        acknowledgement
        for follower, record in product(followers(journal), records)
        for acknowledgement in acknowledgements_of(follower, record)
    )
    return {acknowledgement.id: acknowledgement for acknowledgement in found}.values()


def _with_references(journal: JournalRecords, report: Report, incident: Incident) -> Report:
    is_collected = any(
        one.url for examples in (report.examples, report.probes, report.attempts) for one in examples
    )
    views = (one.trace_view for one in followers(journal) if is_collected)
    view = next(filter(_web_address, views), "")
    search_url, compare_url = jaeger_links(incident, view, journal.fleet)
    alert_id = AlertIds(journal).shown(incident)
    return replace(report, alert_id=alert_id, search_url=search_url, compare_url=compare_url)


def last_report(journal: JournalRecords, lasted_s: float) -> Report:
    """Return a report about the last `lasted_s` seconds of the journal.

    Raises NothingToReport if no heartbeat was sent in them.
    """
    end_wall = _last_wall(journal)
    if not end_wall:
        raise NothingToReport("no heartbeat yet")
    return span_report(journal, TimeSpan(end_wall - lasted_s, end_wall))


def span_report(journal: JournalRecords, span: TimeSpan) -> Report:
    """Return a report about all heartbeats and incidents in `span`."""
    whole = TimeSpan(*counted_period(journal, span.begin_wall, span.end_wall)[:2])
    return _read(journal, whole, whole, None, own_transitions(journal, None, whole))


def find_incident(journal: JournalRecords, name: IncidentId) -> Incident:
    """Return the incident with the id `name`.

    If there is none, raises NothingToReport with a list of the latest ones.
    """
    ids = AlertIds(journal)
    if incident := ids.find(name):
        return incident
    known = ", ".join(map(ids.shown, journal.incidents()[-5:]))
    hint = f"the last ones are {known}" if known else "there was none"
    raise NothingToReport(f"no incident {name}; {hint}")


def _last_wall(journal: JournalRecords) -> float:
    last_wall = last_due_wall(journal)
    return 0.0 if last_wall is None else last_wall + 1e-3  # a span is open at its end


def _read(
    journal: JournalRecords,
    shown: TimeSpan,
    counted: TimeSpan,
    incident: Incident | None,
    transitions: Transitions,
) -> Report:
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
        builder = _count_probes(journal, shown, counted, incident, transitions)
        report = builder.report(journal.fleet, others, [], journal.dropped(), agents)
        return replace(report, probes=example_probes(journal, incident, counted))
    _, _, narrowest_s = counted_period(journal, shown.begin_wall, shown.end_wall)
    plans = _plans(journal, counted.end_wall, incident)
    period_s = max((plan.period_s for plan in plans), default=0.0)
    builder = ReportBuilder(shown, counted, incident, regions, narrowest_s, period_s)
    for event, agent in transitions:
        builder.observe(event, agent)
    before = TimeSpan(shown.begin_wall, counted.begin_wall)
    after = TimeSpan(counted.end_wall, shown.end_wall)
    for part in (before, counted, after):
        for slot_sum in sums_between(journal, part.begin_wall, part.end_wall, builder.sum_width_s):
            builder.add(slot_sum, is_counted=part is counted)
    examples = _examples(journal, counted, incident)
    report = builder.report(
        journal.fleet, others, examples, journal.dropped(), agents, incomplete_before(journal)
    )
    if incident and incident.is_failing and report.deliveries.failed:
        unsettled_wall = shown.end_wall - max(map(result_delay_s, plans), default=0.0)
        report = replace(report, steps=tuple(without_unsettled(report.steps, unsettled_wall)))
    functions = () if incident else function_figures(journal, shown)
    report = replace(report, cells=cells_with_latencies(journal, report))
    return replace(report, functions=functions, headline=report.headline + functions_sentence(functions))


def _plans(journal: JournalRecords, wall: float, incident: Incident | None) -> list[DeliveryPlan]:
    """Return the stored plans of this Unix time. With an incident, they have the timing of its shards."""
    plans = [plan for follower in followers(journal) if (plan := stored_plan(follower, wall))]
    return [plan.on(shard) for plan in plans for shard in incident.shards] if incident else plans


def _count_probes(
    journal: JournalRecords, shown: TimeSpan, counted: TimeSpan, incident: Incident, transitions: Transitions
) -> ReportBuilder:
    builder = ReportBuilder(shown, counted, incident, narrowest_s=MINUTE)
    for event, agent in transitions:
        if not isinstance(event, Skipped):
            builder.observe(event, agent)
    for slot_sum in probe_sums_between(journal, shown.begin_wall, shown.end_wall, builder.sum_width_s):
        if slot_sum.key.function == incident.function:
            builder.add(
                slot_sum,
                is_counted=counted.begin_wall - slot_sum.width_s < slot_sum.begin_wall < counted.end_wall,
            )
    return builder


def _examples(
    journal: JournalRecords, counted: TimeSpan, incident: Incident | None
) -> list[ExampleHeartbeat]:
    # Some failed heartbeats and one that arrived everywhere. The failed ones are the incident's own examples.
    # If the journal no longer has them, they are the first failures of the counted time.
    named = incident.examples[:EXAMPLES_MAX] if incident else ()
    failed = _examples_named(journal, named)
    if not failed and not (incident and incident.node_ticket):
        failed = _examples_named(
            journal, _first(journal, counted, incident, True, EXAMPLES_MAX)[:EXAMPLES_MAX]
        )
    results = (journal.find(name) for name in _first(journal, counted, incident, False, EXAMPLES_FROM))
    spotless = next((closed for closed in results if closed and _is_spotless(closed)), None)
    return [*failed, *([_example(journal, spotless)] if spotless else [])]


def _first(
    journal: JournalRecords, span: TimeSpan, incident: Incident | None, failed: bool, limit: int
) -> list[HeartbeatId]:
    # Returns up to `limit` heartbeats of each journal, with or without a failure, in the order of their due
    # times.
    period = span.begin_wall, span.end_wall
    heartbeats: list[Heartbeat] = []
    for follower in followers(journal):
        records = follower.heartbeats_between(*period, positions_of(follower, *period), failed)
        searched = islice(records, SEARCHED_MAX)
        own = (one.heartbeat for one in searched if not incident or one.heartbeat.shard in incident.shards)
        heartbeats += islice(own, limit)
    heartbeats.sort(key=lambda heartbeat: heartbeat.due_wall)
    return list(dict.fromkeys(heartbeat.id for heartbeat in heartbeats))


def _examples_named(journal: JournalRecords, names: Iterable[HeartbeatId]) -> list[ExampleHeartbeat]:
    return [_example(journal, closed) for name in names if (closed := journal.find(name))]


def _example(journal: JournalRecords, closed: Closed) -> ExampleHeartbeat:
    return ExampleHeartbeat(closed, bool(failures(closed)), _web_address(collected_url(journal, closed)))


def _is_spotless(closed: Closed) -> bool:
    return (
        bool(closed.settled)
        and not closed.slower_at
        and all(settled.verdict is Verdict.DELIVERED and not settled.flags for settled in closed.settled)
    )

"""Assembles the briefing of an incident, or of a failure that a spot check (`canary check`) has found.

A briefing has a headline, a *row* of results for each of connect, send, receive and history, and a few notes.
For example:

    us-east: 22% of messages do not arrive, since 22:16:57 UTC                  `headline`
    connect   ok, 12 ms                                                         `rows`
    send      ok, 9 ms
    receive   12 of 54 missing
    Where: messages sent through us-2 to clients of other nodes.                `where`
    Changed: us-2 got build b2 40 s before.                                     `changed`
    Next: roll back b2.                                                         `next_step`

An incident is *closed in doubt* if it was resolved although no test has shown a repair, as when a load
balancer has moved all test clients away from the faulty node.
"""

from collections.abc import Sequence

from msgspec import Struct
from msgspec.structs import replace

from canary.events import (
    UNKNOWN,
    WAY_IN,
    Incident,
    Kind,
    Pattern,
    Phase,
    ResultRow,
    RowState,
    Scope,
    Topology,
)
from canary.functions import TEXT
from canary.judge.coverage import vacancy_text
from canary.judge.incident.course.phases import phase_of
from canary.judge.place.incident_place import incident_place
from canary.judge.place.place import Place, scope_place
from canary.judge.place.suspects import described_parts
from canary.judge.share.leading import leading_row
from canary.outputs.briefing.advice import Advice, Findings
from canary.outputs.briefing.advice_words import advice_text
from canary.outputs.briefing.changes import changed_text, ending_text
from canary.outputs.briefing.figures import incident_leading_row, result_rows, row_kind
from canary.outputs.briefing.headline import failure_clause, headline
from canary.outputs.briefing.next_step import advice_for
from canary.outputs.briefing.place_words import place_text
from canary.outputs.briefing.row_symptoms import rows_symptom, symptoms_text
from canary.outputs.briefing.rows import BriefingRow, Lookups, briefing_rows, function_row_name, incident_rows
from canary.outputs.briefing.suspect_changes import suspects_of
from canary.outputs.briefing.wordings import names_text, sentences
from canary.outputs.text import quoted

NAME_WIDTH = 9
"""The least width of the rows' names in plain text."""

ONE_SERVICE = Topology()


class Briefing(Struct, frozen=True, kw_only=True):
    """An incident as people see it. Each text is one line of printable characters, and may be empty."""

    headline: str
    """Such as `us-east: 22% of messages do not arrive, since 22:16:57 UTC`. It is never empty, and has no
    full stop."""
    phase: Phase = Phase.FAILING
    before: str = ""
    """What has failed, if the headline states only that it has stopped."""
    rows: tuple[BriefingRow, ...] = ()
    """The latest results. Once the failure has stopped, those of its worst time."""
    leading: str = ""
    """The name of the row in the headline. Empty if no row fails."""
    where: str = ""
    """Begins with `Where:`."""
    place: Place = Place()
    changed: str = ""
    """Begins with `Changed:`."""
    next_step: str = ""
    """Begins with `Next:`."""
    advice: Advice | None = None
    ending: str = ""
    """What else has failed, and when. In the end also the builds that are gone and the retested nodes."""
    maintenance: str = ""
    """Why no alert was sent."""
    untested: str = ""
    """How many known nodes have no test client, while the failure lasts."""

    @property
    def row_lines(self) -> list[str]:
        """The rows as a table in plain text."""
        width = max([NAME_WIDTH, *(len(row.name) + 1 for row in self.rows)])
        return [f"{row.name:<{width}} {row.text}" for row in self.rows]

    @property
    def notes(self) -> list[str]:
        """The lines below the rows."""
        notes = self.where, self.untested, self.changed, self.ending, self.next_step, self.maintenance
        return [line for line in notes if line]

    @property
    def lines(self) -> list[str]:
        """All that follows the headline, for a screen or a report."""
        return [*self.preface, *self.row_lines, *self.notes]

    @property
    def body(self) -> str:
        """`lines` as one line, for a log."""
        return sentences(*self.preface, *(f"{row.name}: {row.text}." for row in self.rows), *self.notes)

    @property
    def text(self) -> str:
        return sentences(f"{self.headline}.", self.body)

    def shortened(self) -> Briefing:
        """Return it for a reader of the earlier messages. Of a failure that is over, only the end remains."""
        if self.phase in (Phase.FAILING, Phase.PAUSED):
            return self
        is_end_unproven = self.advice is not None  # only an incident closed in doubt still has advice
        if is_end_unproven:
            return replace(self, rows=())
        return Briefing(headline=self.headline, phase=self.phase, ending=self.ending)

    @property
    def preface(self) -> list[str]:
        """The lines above the rows."""
        lines = []
        if self.before:
            lines.append(self.before)
        if self.rows and self.phase is not Phase.FAILING:
            lines.append("At its worst:")
        return lines


def briefing(incident: Incident, shown_s: float = 0.0) -> Briefing:
    """Describe an incident; one whose failure has stopped in the past tense.

    `shown_s` is the length of the period that the reader has in view. From a day on, the onset has its date.
    """
    findings = findings_of(incident)
    place = findings.place
    advice = incident_advice(incident, findings)
    changed = changed_text(incident, place) if findings.kind else ""  # a ticket about nodes has no kind
    return Briefing(
        headline=headline(incident, shown_s),
        phase=phase_of(incident),
        before=_before_text(incident, shown_s),
        rows=incident_rows(incident),
        leading=_leading_name(incident, findings),
        where=_where_text(incident, place, with_builds=not changed),
        place=place,
        changed=changed,
        next_step=advice_text(advice, findings),
        advice=advice,
        ending=sentences(symptoms_text(incident, shown_s), ending_text(incident, place)),
        untested=_untested_text(incident),
        maintenance=_maintenance_text(incident),
    )


def incident_advice(incident: Incident, findings: Findings) -> Advice | None:
    """Return the next step, or None if the failure has stopped and there is nothing to do."""
    needs_advice = incident.closed_in_doubt or not incident.has_stopped
    return advice_for(findings) if needs_advice else None


def _before_text(incident: Incident, shown_s: float) -> str:
    has_headline_of_end = incident.recovering or incident.closed_in_doubt
    if not has_headline_of_end:
        return ""
    return f"Before that, {failure_clause(incident, shown_s)}."


def _where_text(incident: Incident, place: Place, with_builds: bool) -> str:
    if people := incident.people:
        more = f" and {people.count - len(people.names)} more" if people.count > len(people.names) else ""
        names = ", ".join(names_text([name]) for name in people.names) + more
        return f"Where: in {names_text(people.rooms)}. Members besides canary: {names}."
    if coverage := incident.coverage:
        return f"Where: only {names_text(coverage.nodes)} reached. A failure elsewhere would not be noticed."
    return place_text(place, incident.has_stopped, with_builds)


def _untested_text(incident: Incident) -> str:
    if incident.has_stopped:
        return ""
    return vacancy_text(incident.vacant_nodes.missed, incident.vacant_nodes.total)


def _maintenance_text(incident: Incident) -> str:
    if incident.alerted_wall is not None:
        return ""
    return f"No alert was sent, because it began during maintenance: {quoted(incident.maintenance)}."


def findings_of(incident: Incident) -> Findings:
    """Return the measured facts of an incident that decide its advice."""
    # This need not be `incident.function`, which may be recovering while another function still fails.
    first_part = described_parts(incident)[0]
    place = incident_place(incident)
    rows = result_rows(incident)
    named_restarting = tuple(name for name in incident.restarting if name != UNKNOWN)
    connected = (node for results in incident.measured for node in results.connected_nodes)
    return Findings(
        place=place,
        kind=None if incident.node_ticket else first_part.kind,
        row=incident_leading_row(incident),
        topology=incident.topology,
        suspects=suspects_of(incident, place),
        function=first_part.function,
        is_rate_limited=first_part.is_rate_limited,
        restarting=named_restarting if incident.restarting else None,
        coverage=incident.coverage,
        has_people=incident.people is not None,
        unobserved=incident.closed_in_doubt,
        unreached=incident.unreached_nodes,
        unlisted=tuple(node.name for node in connected if node.is_unlisted),
        has_no_session=not place.is_way_in
        and any(row.kind is Kind.DETACHED and row.share == 1 for row in rows),
        rows=rows,
        breaks_at_age=incident.session_age_s is not None,
        sessions=incident.sessions,
        limit_code=incident.limit_code,
        is_alert=True,
    )


def _leading_name(incident: Incident, findings: Findings) -> str:
    if incident.users:
        return "users"
    if findings.function != TEXT:
        return function_row_name(findings.function)
    return findings.row.activity.value if findings.row else ""


def spot_briefing(
    rows: Sequence[ResultRow],
    kind: Kind,
    scope: Scope,
    lookups: Lookups,
    topology: Topology = ONE_SERVICE,
    pattern: Pattern | None = None,
    *,
    down: tuple[str, ...] = (),
    working: tuple[str, ...] = (),
    doubted_steps: tuple[str, ...] = (),
) -> Briefing:
    """Describe a failure that a spot check has found. It has no onset and no deploys, and names no shard.

    `down` and `working` are as in `Place`, and `doubted_steps` as in `Findings`.
    """
    row = leading_row(rows)
    place = scope_place(scope, kind, topology, rows, pattern)
    if down:
        is_way_in = down == (WAY_IN,) and bool(working)
        place = replace(place, down=down, working=working, others_work=False, is_way_in=is_way_in)
    findings = Findings(place, kind, row, topology, doubted_steps=doubted_steps)
    advice = advice_for(findings)
    return Briefing(
        headline=rows_symptom(rows, (row_kind(row) if row else None) or kind),
        rows=briefing_rows(rows, lookups),
        leading=row.activity.value if row else "",
        where=place_text(place, is_over=False),
        place=place,
        next_step=advice_text(advice, findings),
        advice=advice,
    )


def incident_headline(incident: Incident, shown_s: float = 0.0) -> str:
    """Return the headline of an incident's briefing and the place, for a list of incidents."""
    brief = briefing(incident, shown_s)
    maintenance = ", during maintenance" if incident.alerted_wall is None else ""
    return sentences(f"{brief.headline}{maintenance}.", brief.where)


def briefing_gist(incident: Incident) -> object:
    """Return a value that is equal for two states whose briefings differ only in counts and times."""
    brief = briefing(incident)
    failing = [
        (row.name, row.state, row.code)
        for row in brief.rows
        if row.state in (RowState.FAILING, RowState.SLOW)
    ]
    return (
        (brief.phase, incident.closed_in_doubt, incident.shards, incident.subject, brief.leading, failing),
        [(part.function, part.kind, part.also, part.is_failing) for part in incident.by_function],
        (brief.place.paths, brief.place.nodes, brief.place.pattern, brief.place.is_chat_down),
        incident.path and (incident.path.finding, incident.path.works_from),
        (brief.changed, brief.advice, brief.ending, brief.maintenance),
    )


def runbook_name(incident: Incident) -> str:
    """Return the name of the runbook for the headline: a kind of failure, or `functions`."""
    if incident.function != TEXT:
        return "functions"
    row = incident_leading_row(incident)
    if row is None or row.kind is None:
        return incident.kind_name
    is_about_failed_tests = row.affected == row.failed  # and not about slow ones
    return row.kind.value if is_about_failed_tests else incident.kind_name

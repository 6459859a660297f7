"""What a message claims: what fails now, where, how much, and on what evidence.

Journals and peers have records of the type `Incident`, and `claim_of` reads a claim from one. For several
agents, pass their combined record: `canary/judge/incident/combine_records.py` has the rule for each field.
Do not combine the agents' claims instead: the place must be found from the evidence of all agents together.
"""

from math import inf

from msgspec import Struct

from canary.events import Activity, Form, Incident, Kind, Pattern, Phase, ResultRow, RowState
from canary.judge.incident.course.phases import phase_of
from canary.judge.incident.title import rank_of
from canary.judge.place.place import Place
from canary.judge.place.scope import conditions
from canary.judge.place.suspects import is_down
from canary.judge.share.rows import ACTIVITIES
from canary.outputs.briefing.advice import Advice
from canary.outputs.briefing.briefing import findings_of, incident_advice
from canary.outputs.briefing.figures import result_rows
from canary.outputs.briefing.suspect_changes import Suspects


class Claim(Struct, frozen=True, kw_only=True):
    """An incident, and the facts that its briefing states."""

    incident: Incident
    phase: Phase
    leading: Activity | None
    """The activity of the row in the headline. None if that row has no figures."""
    counted: ResultRow
    """The tests from which the share in the headline is computed."""
    rows: tuple[ResultRow, ...]
    place: Place
    suspects: Suspects
    advice: Advice | None
    is_down: bool
    """True if the headline states that the chat is down."""
    has_no_session: bool
    """True if no test client is connected. The chat counts as down some seconds later."""
    parts: tuple[Claim, ...]
    """The claim about each function, if there are several."""

    @property
    def by_function(self) -> tuple[Claim, ...]:
        return self.parts or (self,)

    @property
    def alarmed_kinds(self) -> set[Kind]:
        """The kinds of failure for which the detector has raised an alarm."""
        return {*self.incident.also, *(part.kind for part in self.incident.by_function)}

    @property
    def shown_kinds(self) -> set[Kind]:
        """`alarmed_kinds`, those of its earlier times, and those that its failing rows show without alarm."""
        kinds = self.alarmed_kinds | self.incident.kinds
        for row in self.rows:
            if row.kind and row.state is RowState.FAILING:
                kinds.add(row.kind)
        return kinds

    @property
    def alarmed_activities(self) -> set[Activity]:
        activities = {ACTIVITIES[kind] for kind in self.alarmed_kinds}
        if self.incident.pattern == Pattern(Form.NEW_REFUSED):  # old connections work, and new ones fail
            activities.add(Activity.CONNECT)
        return activities

    @property
    def shown_activities(self) -> set[Activity]:
        return self.alarmed_activities | {ACTIVITIES[kind] for kind in self.shown_kinds}

    @property
    def nodes(self) -> frozenset[str]:
        """The nodes to which the failure is limited."""
        return frozenset(self.place.nodes)

    @property
    def accounts(self) -> set[str]:
        """The failing test accounts, if the failure is limited to some."""
        users = self.incident.users
        return set(users.names) if users else set()

    @property
    def places(self) -> frozenset[str]:
        """The nodes to which the failure is limited, or else the regions and channels."""
        if self.nodes:
            return self.nodes
        labels = conditions(self.incident.scope)
        return frozenset(value for name, value in labels if name.endswith((".region", "channel")))

    @property
    def has_place(self) -> bool:
        return bool(self.nodes or self.incident.pattern or self.is_down)

    @property
    def last_failure_wall(self) -> float:
        return self.incident.last_failure_wall or 0.0

    @property
    def graver_until_wall(self) -> float:
        """The last failure of a graver kind than that of the title, among those that have ended, or -inf."""
        rank = rank_of(self.incident.kind)
        ended = (episode for episode in self.incident.episodes if not episode.is_present)
        return max((episode.last_wall for episode in ended if rank_of(episode.kind) < rank), default=-inf)


def claim_of(incident: Incident) -> Claim:
    findings = findings_of(incident)
    row = findings.row if incident.measured else None
    return Claim(
        incident=incident,
        phase=phase_of(incident),
        leading=row.activity if row else None,
        counted=_counted(incident, row),
        rows=result_rows(incident) if row else (),
        place=findings.place,
        suspects=findings.suspects,
        advice=incident_advice(incident, findings),
        is_down=is_down(incident),
        has_no_session=findings.has_no_session or is_down(incident),
        parts=tuple(claim_of(incident.only(part)) for part in incident.parts),
    )


def _counted(incident: Incident, leading: ResultRow | None) -> ResultRow:
    """Return `Claim.counted`. Without a leading row, a made-up row for receive holds the two counts."""
    if users := incident.users:
        # The count is exact, because the failure of each account is confirmed.
        return ResultRow(Activity.RECEIVE, RowState.FAILING, users.total, len(users.names), is_exact=True)
    if leading:
        return leading
    # Functions have no leading row.
    rate = incident.current if incident.current.total else incident.deliveries
    return ResultRow(Activity.RECEIVE, RowState.FAILING, rate.total, rate.missed)

"""What a message may claim: what fails now, where, how much, and on what evidence.

Journals and peers have records of the type `Incident`, and `claim_of` reads a claim from one. For several
agents, pass their combined record: `canary/judge/incident/merged_fields.py` has the rule for each field. The
next step and the nodes follow from the combined evidence, so they cannot be merged afterwards.
"""

from msgspec import Struct

from canary.events import Activity, Episode, Incident, Kind, Outage, Pattern, Phase, Rate, ResultRow, RowState
from canary.judge.incident.phases import phase_of
from canary.outputs.briefing.briefing import findings_of, incident_advice
from canary.outputs.briefing.next_step import Advice
from canary.outputs.briefing.rows import result_rows
from canary.outputs.briefing.suspects import is_down, scope_nodes

SHARE_TESTS_MIN = 9
"""The share of a row with fewer tests changes too much by chance to be news."""


class What(Struct, frozen=True):
    function: str
    kind: Kind
    also: frozenset[Kind]
    severity: int
    is_ticket: bool
    leading: tuple[Activity, RowState] | None = None
    """The row in the headline, if it has figures."""
    in_rows: frozenset[Kind] = frozenset()
    """The kinds that its failing rows show, with or without an alarm."""

    @property
    def kinds(self) -> frozenset[Kind]:
        return self.also | {self.kind}


class Where(Struct, frozen=True):
    """Each set but `shards` is empty unless the failure is limited to its members."""

    shards: frozenset[str]
    nodes: frozenset[str]
    regions_and_channels: frozenset[str]
    builds: frozenset[str]
    accounts: frozenset[str]
    pattern: Pattern | None = None
    shown_nodes: frozenset[str] = frozenset()
    """Those that the message names. Its rows can show a node before the scope has the evidence for it."""

    @property
    def places(self) -> frozenset[str]:
        return self.nodes or self.regions_and_channels


class HowMuch(Struct, frozen=True):
    """A share is None if it is not known."""

    share: float | None
    worst_share: float | None
    is_down: bool
    outages: tuple[int, int]
    """As from `Outage.extent_of`."""
    escalations: int
    has_no_session: bool = False
    """True if no test client is connected. The chat counts as down some seconds later."""
    shown_share: float | None = None
    """The share in the headline. Unlike `share`, it may be that of a few tests."""


class Evidence(Struct, frozen=True):
    episodes: tuple[Episode, ...]
    counted_wall: float
    last_failure_wall: float
    has_deploys: bool
    has_untested_rollback: bool
    is_unobserved: bool
    since_wall: float


class Claim(Struct, frozen=True):
    phase: Phase
    what: What
    where: Where
    how_much: HowMuch
    evidence: Evidence
    advice: Advice | None
    parts: tuple["Claim", ...]
    """The claim about each function, if there are several."""

    @property
    def by_function(self) -> tuple["Claim", ...]:
        return self.parts or (self,)

    @property
    def has_place(self) -> bool:
        return bool(self.where.nodes or self.where.pattern or self.how_much.is_down)


def claim_of(incident: Incident) -> Claim:
    findings = findings_of(incident)
    row = findings.row if incident.measured else None
    rows = result_rows(incident) if row else ()
    labels = (label for place in incident.scope.places for label in place)
    return Claim(
        phase_of(incident),
        What(
            incident.function,
            incident.kind,
            frozenset(incident.also),
            incident.severity,
            incident.is_ticket,
            (row.activity, row.state) if row else None,
            frozenset(one.kind for one in rows if one.kind and one.state is RowState.FAILING),
        ),
        Where(
            shards=frozenset(incident.shards),
            nodes=frozenset([*scope_nodes(incident.scope), *incident.down_nodes]),
            regions_and_channels=frozenset(
                value for name, value in labels if name.endswith((".region", "channel"))
            ),
            builds=frozenset(incident.scope.builds),
            accounts=frozenset(incident.users.names if incident.users else ()),
            pattern=incident.pattern,
            shown_nodes=frozenset(findings.place.nodes),
        ),
        HowMuch(
            share=_share(incident, row),
            worst_share=_worst_share(incident),
            is_down=is_down(incident),
            outages=Outage.extent_of(incident.outages),
            escalations=incident.escalations,
            has_no_session=findings.has_no_session or is_down(incident),
            shown_share=row.share if row and row.tests and not incident.has_stopped else None,
        ),
        Evidence(
            episodes=incident.episodes,
            since_wall=incident.since_wall,
            counted_wall=incident.counted_wall,
            last_failure_wall=incident.last_failure_wall or 0.0,
            has_deploys=bool(incident.deploys),
            has_untested_rollback=bool(findings.suspects.gone),
            is_unobserved=bool(incident.unobserved or incident.unreached_nodes),
        ),
        incident_advice(incident),
        tuple(claim_of(incident.only(part)) for part in incident.parts),
    )


def _share(incident: Incident, leading: ResultRow | None) -> float | None:
    """Return the share in the headline. Functions and records of earlier versions have no leading row."""
    if leading is None:
        return incident.current.share if incident.current.total else None
    return leading.share if leading.tests >= SHARE_TESTS_MIN and not incident.has_stopped else None


def _worst_share(incident: Incident) -> float | None:
    if incident.users:
        return Rate(len(incident.users.names), incident.users.total).share
    rates = [rate for part in incident.by_function for rate in (part.worst, part.deliveries)]
    return max((rate.share for rate in rates if rate.total), default=None)

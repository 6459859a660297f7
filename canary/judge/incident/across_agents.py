"""Merges the incidents that several agents have opened for one cause, so that people see each cause once.

Each agent judges the deliveries to its own canaries and finds causes without the others. Two agents have
found the same cause if their incidents overlap in time, and the rule of `cause/rule.py` joins them. Two
incidents of one agent that are open at the same time are never merged, because that agent had the evidence to
separate them.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import product
from operator import attrgetter

from msgspec import Struct
from msgspec.structs import replace

from canary.events import FailureRecord, Incident, IncidentId
from canary.judge.incident.cause.faults import fault_of, places_of
from canary.judge.incident.cause.rule import have_one_cause
from canary.judge.incident.combine_records import combined


class AgentIncident(Struct, frozen=True):
    """An incident as one agent has recorded it."""

    agent: str
    """Any text that differs between agents, such as its name or URL."""
    incident: Incident


class MergedIncident(Struct, frozen=True):
    """An incident that one or several agents have recorded."""

    incident: Incident
    """The records as one: from the first onset to the last end, with all failure rates added up.

    Its id is that of the agent that opened it first.
    """
    seen_by: tuple[AgentIncident, ...]
    """The record of each agent, the first one first."""


def merge_incidents(records: Iterable[AgentIncident]) -> list[MergedIncident]:
    """Merge the incidents of several agents by their causes. The incident that opened first comes first.

    If an agent has several records of one incident, such as from a journal and its backup, the latest one
    counts.
    """
    latest = {(record.agent, record.incident.id): record for record in sorted(records, key=_progress)}
    groups: list[list[AgentIncident]] = []
    open_groups: list[list[AgentIncident]] = []
    for record in sorted(latest.values(), key=attrgetter("incident.onset_wall", "incident.id")):
        # The records come in the order of their onsets, so a group that has ended gets no further ones.
        open_groups = [group for group in open_groups if _open_at_onset(record, group)]
        fitting = [group for group in open_groups if _belongs(record, group)]
        if fitting:
            max(fitting, key=lambda group: _likeness(record, group)).append(record)
        else:
            groups.append([record])
            open_groups.append(groups[-1])
    return list(_merged(groups))


def _progress(record: AgentIncident) -> tuple[bool, float]:
    """Return a key that is highest for the latest state of an incident."""
    return record.incident.resolved_wall is not None, record.incident.counted_wall


# --- one cause or two


def _open_at_onset(record: AgentIncident, group: Sequence[AgentIncident]) -> list[AgentIncident]:
    """Return the members of `group` that were not yet resolved at the onset of `record`."""
    return [
        member for member in group if not _is_resolved_before(member.incident, record.incident.onset_wall)
    ]


def _is_resolved_before(incident: Incident, wall: float) -> bool:
    return incident.resolved_wall is not None and incident.resolved_wall < wall


def _belongs(record: AgentIncident, group: Sequence[AgentIncident]) -> bool:
    members = _open_at_onset(record, group)
    if any(member.agent == record.agent for member in members):
        return False
    return any(are_one_incident(record.incident, member.incident) for member in members)


def _likeness(record: AgentIncident, group: Sequence[AgentIncident]) -> tuple[bool, bool, bool, float]:
    """Return a key that is highest for the group that is most like `record`.

    It decides only if the record could belong to several groups. A common function counts most, then a common
    place, then the kind, and last the nearest onset.
    """
    incident = record.incident
    members = [member.incident for member in group]
    shares_function = any(not set(incident.functions).isdisjoint(member.functions) for member in members)
    shares_place = any(places_of(incident) & places_of(member) for member in members)
    shares_kind = any(incident.kind is member.kind for member in members)
    apart_s = min(abs(incident.onset_wall - member.onset_wall) for member in members)
    return shares_function, shares_place, shares_kind, -apart_s


def are_one_incident(one: Incident, other: Incident) -> bool:
    """Return True if the simultaneous incidents of two agents probably have one cause."""
    # An incident has one part for each failing function, and heartbeats count as the function `text`. One
    # pair of parts with the same cause is enough.
    faults = [fault_of(part) for part in one.by_function]
    other_faults = [fault_of(part) for part in other.by_function]
    return any(have_one_cause(fault, other_fault) for fault, other_fault in product(faults, other_faults))


# --- one record of several


def _merged(groups: Iterable[Sequence[AgentIncident]]) -> Iterator[MergedIncident]:
    taken: set[IncidentId] = set()
    in_order = [sorted(group, key=_opened) for group in groups]
    for group in sorted(in_order, key=lambda group: _opened(group[0])):
        name = _free_id(group, taken)
        taken.add(name)
        merged = combined([record.incident for record in group])
        yield MergedIncident(replace(merged, id=name), tuple(group))


def _free_id(group: Sequence[AgentIncident], taken: set[IncidentId]) -> IncidentId:
    # Ids are times in whole seconds, so two agents may have given the same id to different incidents.
    for record in group:
        if record.incident.id not in taken:
            return record.incident.id
    return IncidentId(f"{group[0].incident.id}-{len(taken)}")


def _opened(record: AgentIncident) -> tuple[float, IncidentId, str]:
    return record.incident.opened_wall, record.incident.id, record.agent


def all_recover(incidents: Sequence[FailureRecord]) -> bool:
    """Return True if there are incidents, and each is recovering. The status and the metrics show this."""
    return bool(incidents) and all(incident.recovering for incident in incidents)

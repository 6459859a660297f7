"""Selects the transitions that belong into the report about an incident: none about another shard."""

from collections.abc import Collection, Iterable, Iterator

from canary.events import Alarm, Attached, CanaryName, Detached, Incident, IncidentChanged, Skipped, Tolerated
from canary.journal import Transition
from canary.journal.availability import stored_plan
from canary.journal.group import JournalRecords
from canary.journal.sums.reading import followers
from canary.outputs.report.timeline import TimeSpan


def own_transitions(
    journal: JournalRecords, incident: Incident | None, shown: TimeSpan
) -> Iterator[tuple[Transition, str]]:
    """Yield the transitions that give the state at the begin of `shown`, and then those within it.

    Each comes with its agent. Without an incident, those of all shards are yielded.
    """
    foreign = _foreign_canaries(journal, incident, shown) if incident else set()
    for row in journal.transitions_before(shown.end_wall, shown.begin_wall):
        if incident is None or _is_own(row.event, incident.shards, foreign):
            yield row.event, row.agent


def _is_own(event: Transition, shards: Collection[str], foreign: Collection[CanaryName]) -> bool:
    match event:
        case Attached() | Detached():
            return event.canary not in foreign
        case Skipped():
            return event.sender not in foreign
        case Alarm() | Tolerated():
            return event.shard in shards
        case IncidentChanged():
            return any(shard in shards for shard in event.incident.shards)
    return True


def _foreign_canaries(journal: JournalRecords, incident: Incident, shown: TimeSpan) -> set[CanaryName]:
    """Return the canaries of other shards. A stored plan has only members; the rest share their nodes."""
    plans = filter(None, (stored_plan(follower, incident.opened_wall) for follower in followers(journal)))
    members = [member for plan in plans for member in (*plan.members, *plan.remote_senders)]
    foreign = {member.name for member in members if member.shard not in incident.shards}
    if not foreign:
        return foreign
    own = {member.name for member in members} - foreign
    events = (row.event for row in journal.transitions_before(shown.end_wall, shown.begin_wall))
    sessions = {(event.canary, event.node) for event in events if isinstance(event, Attached)}
    foreign_nodes = _nodes_of(foreign, sessions) - _nodes_of(own, sessions)
    return foreign | {canary for canary, node in sessions if node in foreign_nodes}


def _nodes_of(canaries: Collection[CanaryName], sessions: Iterable[tuple[CanaryName, str]]) -> set[str]:
    return {node for canary, node in sessions if canary in canaries}

"""Selects the transitions that belong into the report about an incident: none about another shard."""

from collections.abc import Iterator
from itertools import chain, islice

from canary.events import (
    Alarm,
    Attached,
    CanaryName,
    Detached,
    Incident,
    IncidentChanged,
    MaintenanceChanged,
    Skipped,
    Tolerated,
)
from canary.journal import Transition
from canary.journal.availability import stored_plan
from canary.journal.group import JournalRecords
from canary.journal.sums.reading import followers
from canary.outputs.report.timeline import TimeSpan

READ_AHEAD = 10_000
"""Transitions that are read first, because a member may attach to a node later than another canary."""


Transitions = Iterator[tuple[Transition, str]]
"""Each comes with the name of its agent, which is empty if there is only one."""


def own_transitions(journal: JournalRecords, incident: Incident | None, shown: TimeSpan) -> Transitions:
    """Yield the transitions that give the state at the begin of `shown`, and then those within it.

    Without an incident, those of all shards are yielded.
    """
    rows = journal.transitions_before(shown.end_wall, shown.begin_wall)
    if incident is None:
        yield from ((row.event, row.agent) for row in rows)
        return
    shards = _OwnShards(journal, incident)
    first = list(islice(rows, READ_AHEAD))
    for row in first:
        shards.observe(row.event)
    for row in chain(first, rows):
        shards.observe(row.event)
        if shards.have(row.event):
            yield row.event, row.agent


class _OwnShards:
    """The shards of an incident. A stored plan has only members; other canaries share their nodes."""

    def __init__(self, journal: JournalRecords, incident: Incident) -> None:
        self._shards = incident.shards
        plans = filter(None, (stored_plan(follower, incident.opened_wall) for follower in followers(journal)))
        members = [member for plan in plans for member in (*plan.members, *plan.remote_senders)]
        self._is_own_member = {member.name: member.shard in incident.shards for member in members}
        self._is_own_node: dict[str, bool] = {}
        self._nodes: dict[CanaryName, str] = {}

    def observe(self, event: Transition) -> None:
        if isinstance(event, Attached):
            self._nodes[event.canary] = event.node
            if (is_own := self._is_own_member.get(event.canary)) is not None:
                self._is_own_node[event.node] = is_own or self._is_own_node.get(event.node, False)

    def have(self, event: Transition) -> bool:
        match event:
            case Attached() | Detached():
                return self._have_canary(event.canary)
            case Skipped():
                return self._have_canary(event.sender)
            case Alarm() | Tolerated():
                return event.shard in self._shards
            case IncidentChanged():
                return any(shard in self._shards for shard in event.incident.shards)
            case MaintenanceChanged():
                return any(map(event.window.covers, self._shards))
        return True

    def _have_canary(self, canary: CanaryName) -> bool:
        by_node = self._is_own_node.get(self._nodes.get(canary, ""), True)
        return self._is_own_member.get(canary, by_node)

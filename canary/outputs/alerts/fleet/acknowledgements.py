"""Keeps the acknowledgements of `canary ack`. The command writes one to the journal, and each peer stores a copy.

So an acknowledgement outlasts a restart, and the agent to which it was given.
"""

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from canary.events import Incident
from canary.events.acknowledgements import Acknowledgement
from canary.events.alarms import Episode
from canary.outputs.briefing.suspects import is_down, scope_nodes

KEPT_S = 86400.0
"""An older acknowledgement is deleted when its incident is not open."""


class Acknowledgements:
    """The acknowledgements of a fleet. One that has ended stays, so that it is not taken from a peer again."""

    def __init__(self) -> None:
        self.known: dict[str, Acknowledgement] = {}

    def add(self, acknowledgements: Iterable[Acknowledgement]) -> None:
        for acknowledgement in acknowledgements:
            self.known.setdefault(acknowledgement.id, acknowledgement)

    def of_agent_fault(self, ids: Sequence[str], since_wall: float) -> Acknowledgement | None:
        """Return the newest acknowledgement since a fault of an agent began. The next fault has the same ids."""
        given = [
            one for one in self.known.values() if set(ids) & set(one.incidents) and one.at_wall >= since_wall
        ]
        return max(given, key=lambda one: (one.at_wall, one.id), default=None)

    def of_incident(
        self, records: Sequence[Incident], merged: Incident, now_wall: float
    ) -> Acknowledgement | None:
        """Return the newest acknowledgement of an incident. It ends here if the incident is worse, or has another failure.

        `records` are those of the single agents, and `merged` is all of them as one.
        """
        given = [one for one in self.known.values() if any(map(one.is_about, records))]
        newest = max(given, key=lambda one: (one.at_wall, one.id), default=None)
        if newest is None or (seen := newest.state) is None:
            return None
        ids = dict.fromkeys([*newest.incidents, *(record.id for record in records)])
        newest = replace(newest, incidents=tuple(ids))
        is_other = _has_other_failure(merged, seen)
        if newest.holds_at(now_wall) and (is_other or merged.is_worse_than(seen)):
            newest = replace(newest, until_wall=now_wall, has_other_failure=is_other)
        self.known[newest.id] = newest
        return newest

    def forget_old(self, needed: Iterable[Acknowledgement], now_wall: float) -> None:
        """Delete those that are older than KEPT_S, except `needed`."""
        recent = [one for one in self.known.values() if now_wall < one.at_wall + KEPT_S]
        self.known = {one.id: one for one in (*needed, *recent)}


def _has_other_failure(incident: Incident, seen: Incident) -> bool:
    """Return True if something pages now that the state `seen` did not show."""
    paging = [part for part in incident.open_parts if part.is_failing and not part.is_ticket]
    return not all(any(_covers(known, part) for known in seen.by_function) for part in paging)


def _covers(seen: Incident, part: Incident) -> bool:
    if not set(part.shards) <= set(seen.shards):
        return False
    # A bad build that reaches a further node is the same failure.
    if is_down(seen) or (_builds(part) and _builds(part) <= _builds(seen) and seen.deploys):
        return True
    if any(_is_new_elsewhere(episode, seen) for episode in part.episodes if episode.is_present):
        return False
    if seen.users and part.users and set(part.users.names).isdisjoint(seen.users.names):
        return False
    if _places(seen) and _places(part):
        return _places(part) <= _places(seen)
    return part.function == seen.function and part.kind in (seen.kind, *seen.also)


def _is_new_elsewhere(episode: Episode, seen: Incident) -> bool:
    # While one node is down, all others may become slow. The scope of the incident still names only that node.
    known = {seen.kind, *seen.also, *(one.kind for one in seen.episodes)}
    values = [{value for _, value in place} for place in episode.places]
    is_there = bool(values) and all(one & _places(seen) for one in values)
    return episode.kind not in known and episode.begin_wall > seen.counted_wall and not is_there


def _builds(incident: Incident) -> set[str]:
    return {build for rule in incident.scope.rules for build in rule.builds}


def _places(incident: Incident) -> set[str]:
    """Return the nodes to which an incident is limited, or else its regions and channels."""
    nodes = {*scope_nodes(incident.scope), *incident.down_nodes}
    labels = (label for rule in incident.scope.rules for best in rule.conjunctions[:1] for label in best)
    return nodes or {value for name, value in labels if name.endswith((".region", "channel"))}

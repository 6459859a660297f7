"""The record with which an operator stops the updates and reminders of one incident: `canary ack`."""

from msgspec import Struct

from canary.events.incidents import Incident


class Acknowledgement(Struct, frozen=True, gc=False):
    """States that a person works on an incident.

    It holds until the incident ends or gets worse, and changes no figure.
    """

    id: str
    """The same in all agents that have taken it over."""
    incidents: tuple[str, ...]
    """The ids under which the agents have recorded the incident."""
    state: Incident | None
    """The incident as it was when it was acknowledged. None for a fault of an agent."""
    at_wall: float
    until_wall: float | None = None
    """When it ends at the latest. None: with the incident."""
    note: str = ""
    by: str = ""
    """The account that ran the command."""
    has_other_failure: bool = False
    """True if a failure that the person has not seen has ended it."""

    def holds_at(self, wall: float) -> bool:
        return self.until_wall is None or wall < self.until_wall

    def is_about(self, incident: Incident) -> bool:
        # Ids are times in whole seconds, so another agent may have the same id for an incident of another
        # shard.
        shards = self.state.shards if self.state else ()
        return incident.id in self.incidents and not set(incident.shards).isdisjoint(shards)

"""The parts of an agent's status from which the agents of a fleet agree on their alerts.

All times are Unix times.
"""

from collections.abc import Collection, Iterable, Sequence

from msgspec import Struct
from msgspec.structs import replace

from canary.events import Incident, IncidentId
from canary.events.acknowledgements import Acknowledgement
from canary.outputs.text import one_line, time_text


class PeerStatus(Struct, frozen=True):
    """What an agent knows about one of its `[agent] peers`."""

    url: str
    """The address without a password."""
    id: str = ""
    """`AgentStatus.id` of the peer. Empty if it has never answered."""
    name: str = ""
    """`AgentStatus.place` of the peer. Empty if it has never answered."""
    shards: tuple[str, ...] = ()
    """The shards that it watches."""
    silent_since_wall: float | None = None
    """Since when it has not answered. None if it answers."""
    problem: str = ""
    """Why it does not answer."""


class Thread(Struct, frozen=True):
    """Identifies all messages about one failure, by the agent that sent the first and its subject there."""

    fleet: str
    agent: str
    subject: str
    installation: str = ""
    """`AgentStatus.id` of that agent."""
    absence_wall: float | None = None
    """For a silent agent, when the alert was opened.

    It tells the absences of one agent apart, which share a subject.
    """

    @property
    def name(self) -> str:
        name = f"{self.fleet}/{self.agent}/{self.subject}"
        return f"{name}/{self.installation}" if self.installation else name


class LastMessage(Struct, frozen=True):
    """The last message about one failure that an address has got, from any agent."""

    thread: Thread
    number: int
    """Counts the messages of the thread, so that the newest is found without a clock."""
    sent_wall: float
    event_wall: float
    """The timestamp in the message."""
    is_over: bool = False
    """True for the message about the end, whose further fields are empty."""
    news: int = 0
    """The recent messages that were no reminders."""
    state: Incident | None = None
    """The last failing state that was sent. None for a fault of an agent."""
    recovering_since_wall: float | None = None
    """The time of the last failure, if this message reports a recovery."""
    is_refused: bool = False
    """True if the address has refused it for good. It is then not listed for the peers."""
    key: str = ""
    """The key of the alert, at a service that needs keys."""
    is_left_open: bool = False
    """True for an end without proof. The alert with this key stays open."""
    is_acknowledged: bool = False
    """True if the service has got an acknowledgement of that alert."""
    paged_after: str = ""
    """The id of the last acknowledgement after whose end it has paged again."""
    paged_wall: float = 0.0
    """When it last paged without an acknowledgement in effect. Earlier ones no longer count."""
    reason: str = ""
    """Why it was due."""
    has_relapsed: bool = False
    """True if an earlier message of the thread has reported a recovery."""

    @property
    def has_paged(self) -> bool:
        """True if it is about an open incident that is no ticket."""
        return self.state is not None and not self.state.is_ticket

    def shifted(self, step_s: float) -> LastMessage:
        """Return a copy whose own times are `step_s` later."""
        since_wall = self.recovering_since_wall
        return replace(
            self,
            sent_wall=self.sent_wall + step_s,
            paged_wall=self.paged_wall and self.paged_wall + step_s,
            event_wall=self.event_wall + step_s,
            recovering_since_wall=None if since_wall is None else since_wall + step_s,
        )


class MessageStatus(Struct, frozen=True):
    """What an agent knows about the messages to one address about one of its subjects."""

    destination: str
    """A digest of the address."""
    subject: str
    """The id of the agent's own incident, or the name of another failure."""
    last: LastMessage | None = None
    is_marked: bool = False
    """True while the agent is about to send a message."""


def ids_in_alerts(
    reports: Iterable[tuple[Sequence[MessageStatus], Incident]], of_others: Collection[IncidentId]
) -> list[IncidentId]:
    """Return the ids that the alerts about one incident show, the earliest first.

    `reports` has the messages of each agent with its record. An alert can continue that of another open
    incident, so the ids in `of_others` are left out.
    """
    about = (one for messages, record in reports for one in messages if one.subject == record.id)
    return sorted({IncidentId(one.last.thread.subject) for one in about if one.last}.difference(of_others))


def abridged(incident: Incident) -> Incident:
    """Return an incident without the long lists that neither a message nor a comparison needs."""
    parts = tuple(replace(part, earlier=(), routes=()) for part in incident.parts)
    by_shard = tuple(map(abridged, incident.by_shard))
    return replace(incident, earlier=(), routes=(), parts=parts, by_shard=by_shard)


def acknowledgement_text(acknowledgement: Acknowledgement) -> str:
    """Return a line such as `Acknowledged by kim at 12:25:52 UTC, until 13:25:52 UTC: rolling back`."""
    at_wall, until_wall = acknowledgement.at_wall, acknowledgement.until_wall
    lasts_s = 0.0 if until_wall is None else until_wall - at_wall
    by = f" by {acknowledgement.by}" if acknowledgement.by else ""
    until = "" if until_wall is None else f", until {time_text(until_wall, lasts_s)}"
    note = f": {acknowledgement.note}" if acknowledgement.note else ""
    return one_line(f"Acknowledged{by} at {time_text(at_wall, lasts_s)}{until}{note}")

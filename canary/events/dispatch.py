"""The types and names of all events, and the maps that pass an event to a function by its type."""

from collections.abc import Callable
from typing import Any

from canary.events.alarms import (
    Alarm,
    Blind,
    ClockWrong,
    Tolerated,
)
from canary.events.attempts import Attempted
from canary.events.availability import Measured
from canary.events.facts import (
    Acked,
    Alive,
    Attached,
    Delayed,
    Detached,
    Discovered,
    Fact,
    Looked,
    MaintenanceChanged,
    ProbeFact,
    Received,
    Refused,
    Resumed,
    Sent,
    Skipped,
    Stalled,
    Tried,
    Unanswered,
    Withdrawn,
)
from canary.events.incidents import IncidentChanged
from canary.events.paths import PathMeasured
from canary.events.places import NodesListed, NodesReached, PeopleFound, UsersRefused
from canary.events.probes import Probed, ProbesDue
from canary.events.verdicts import (
    AuditDue,
    Closed,
    FailedElsewhere,
    Outcome,
    RenewalDue,
    SearchDue,
    SentElsewhere,
    Settled,
    SlowArrival,
    Trial,
)
from canary.events.visits import SentAs, UserChosen, VisitDue, Visited

Finding = (
    Outcome
    | SlowArrival
    | Trial
    | AuditDue
    | SentElsewhere
    | SearchDue
    | RenewalDue
    | VisitDue
    | UserChosen
    | Skipped  # of a sender in another agent
    | Settled
    | Closed
    | FailedElsewhere
    | Alarm
    | Tolerated
    | IncidentChanged
    | Measured
    | Probed
    | ProbesDue
    | Blind
    | ClockWrong
)
Event = Fact | Finding

EVENT_NAMES: dict[type[Event], str] = {
    Sent: "sent",
    Skipped: "skipped",
    Acked: "acked",
    Refused: "refused",
    Unanswered: "unanswered",
    Attached: "attached",
    Detached: "detached",
    Alive: "alive",
    Received: "received",
    Looked: "looked",
    Tried: "tried",
    Attempted: "attempted",
    SentAs: "sent_as",
    Visited: "visited",
    UsersRefused: "users_refused",
    PeopleFound: "people_found",
    NodesListed: "nodes_listed",
    NodesReached: "nodes_reached",
    Withdrawn: "withdrawn",
    PathMeasured: "path_measured",
    Stalled: "stalled",
    Delayed: "delayed",
    Resumed: "resumed",
    Discovered: "discovered",
    MaintenanceChanged: "maintenance",
    Outcome: "outcome",
    Trial: "trial",
    Tolerated: "tolerated",
    AuditDue: "audit_due",
    SentElsewhere: "sent_elsewhere",
    SearchDue: "search_due",
    RenewalDue: "renewal_due",
    VisitDue: "visit_due",
    UserChosen: "user_chosen",
    Settled: "settled",
    Closed: "closed",
    SlowArrival: "slow_arrival",
    FailedElsewhere: "failed_elsewhere",
    Alarm: "alarm",
    IncidentChanged: "incident",
    Measured: "measured",
    ProbeFact: "probe_fact",
    Probed: "probed",
    ProbesDue: "probes_due",
    Blind: "blind",
    ClockWrong: "clock",
}
"""The stable name of every event, as in JSON lines and in the journal."""


class FailureHandler:
    """A function in `EventHandlers` that need not get the events of deliveries that go well.

    The agent then need not create these events, which are nearly all. `handle` gets every event that reports
    anything else, and may get some of them too. For the others, `on_success` is called with the monotonic
    time of a success, once for several. An expectation is no success.
    """

    def __init__(
        self, handle: Callable[[Any], None], on_success: Callable[[float], None] | None = None
    ) -> None:
        self.handle = handle
        self.on_success = on_success

    def __call__(self, event: Event) -> None:
        self.handle(event)


class EventHandlers(dict[type[Any], Callable[[Any], None]]):
    """Maps event types to functions.

    Call it with an event to pass that to its function; other types are ignored. A sender of events may read
    the map once and call the functions directly. That matters because most readers need few of the six events
    that follow from a delivery.
    """

    def __call__(self, event: Event) -> None:
        handler = self.get(type(event))
        if handler is not None:
            handler(event)

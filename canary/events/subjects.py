"""What an incident is about. `Incident.subject` derives it, so it is not stored.

Every incident has a `kind`. It describes only `FailingDelivery` and
`FailingFunction`. So use `match incident.subject`, and end with `assert_never`.
"""

from msgspec import Struct

from canary.events.places import FailingUsers, NodeCoverage, RoomPeople


class FailingDelivery(Struct, frozen=True, gc=False):
    """Heartbeats fail, or the sessions and calls that they need. `kind` is how, and `scope` is where."""


class FailingFunction(Struct, frozen=True, gc=False):
    """The probes of a function fail. `kind` is how, and `scope` is where."""

    name: str
    """The leading function, if several fail."""


class RestartingNodes(Struct, frozen=True, gc=False):
    """Nodes keep dropping out and returning. This is a ticket, and needs no failed heartbeat."""

    names: tuple[str, ...]
    """Sorted; `unknown` for a node without a name."""


Subject = FailingDelivery | FailingFunction | FailingUsers | RestartingNodes | NodeCoverage | RoomPeople
"""`NodeCoverage` and `RoomPeople` are the subjects of tickets in which no test has failed."""

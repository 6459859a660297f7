"""Findings that can lead to an alert: alarms of the detector, incidents, and faults of the agent itself."""

from msgspec import Struct
from msgspec.structs import force_setattr

from canary.events.heartbeats import HeartbeatId, IncidentId, Route, Word
from canary.events.verdicts import Kind


class Tier(Word):
    """The alarm state of a shard: no failure, a suspected one, or one that is nearly certain."""

    OK = "ok"
    """No failure is suspected."""
    SUSPECT = "suspect"
    """A failure is likely, but not certain enough to page. On a healthy fleet this happens about once an hour at most."""
    PAGE = "page"
    """A failure is nearly certain, and people are alerted."""


class Alarm(Struct, frozen=True, gc=False):
    """A change in the alarm state of a shard, such as from OK to PAGE.

    In the state PAGE, a failure is certain enough to alert an operator.
    """

    shard: str
    tier: Tier
    """The new state."""
    was: Tier
    """The state before. If both are PAGE, another kind of failure has been detected."""
    at: float
    evidence_rounds: float
    """The strength of the evidence: a healthy shard shows as much by chance once in this number of periods."""
    loss: float
    """The estimated share of trials that fail where the evidence is strongest, from 0 to 1."""
    onset_at: float
    """The estimated start of the failure: the due time of the first heartbeat that failed where the evidence is strongest."""
    routes: tuple[Route, ...]
    """The routes with evidence of their own, strongest first."""
    kind: Kind = Kind.UNDELIVERED
    """The kind of failure with the strongest evidence.

    UNDELIVERED only means that heartbeats do not arrive in time. Lookups decide later whether they are lost."""


class Tolerated(Struct, frozen=True, gc=False):
    """The event that canary changes its alarm limit for lost messages in one shard.

    The limit is the share of messages, 0 to 1, that the shard may lose without an alarm.
    """

    shard: str
    loss: float
    """The new limit, 0 to 1. It is learned while no failure is suspected."""
    missed: int
    settled: int
    """The loss is learned from `missed` missing heartbeats among this number of heartbeats."""
    at: float


Literal = tuple[str, str]
"""One condition on the labels, such as `("sender.build", "local-fanout")` or `("same_node", "no")`."""

Conjunction = tuple[Literal, ...]
"""Conditions that must all hold. An empty conjunction holds everywhere."""


class Rate(Struct, frozen=True, gc=False):
    """A failure rate as two numbers, such as 3 missing messages of 120."""

    missed: int
    total: int

    @property
    def share(self) -> float:
        return self.missed / self.total if self.total else 0.0


class Rule(Struct, frozen=True, gc=False):
    """A description of messages that fail, by what they have in common, such as `sender.node=us-1`.

    `inside` is the failure rate of the messages that fit this description.
    """

    conjunctions: tuple[Conjunction, ...]
    """Conditions that describe the same messages in different ways. The most useful one is first."""
    inside: Rate
    """The failure rate of these messages."""
    sender_nodes: tuple[str, ...] = ()
    """The nodes that accepted the messages that failed, sorted.

    Empty if the rule has no condition, if the nodes have no names, and in records of earlier versions."""
    receiver_nodes: tuple[str, ...] = ()
    """The same for the nodes of the receivers."""


class Scope(Struct, frozen=True, gc=False):
    """Conditions that describe which messages fail, such as `sender.node=us-1`: those that the chat server `us-1` accepted."""

    rules: tuple[Rule, ...]
    """One rule for each separate fault of the shard."""
    outside: Rate
    """The failure rate of the messages that no rule describes."""


class Change(Word):
    """The type of a change to an incident: opened, updated or resolved."""

    OPENED = "opened"
    UPDATED = "updated"
    RESOLVED = "resolved"


class Deploy(Struct, frozen=True, gc=False):
    """The change of a node's build."""

    shard: str
    node: str
    build: str
    was: str
    """The build before."""
    wall: float
    """When a canary first had a session with the new build."""


class Outage(Struct, frozen=True, gc=False):
    """The nodes of a shard that are down: no canary has a session with them."""

    shard: str
    down: tuple[str, ...]
    """Their names, sorted. Empty if the nodes have no names."""
    nodes: int
    """The number of named nodes that the canaries use on this shard."""
    is_total: bool
    """True if no canary has a session on the shard."""


class Topology(Struct, frozen=True, gc=False):
    """How a shard depends on separate chat services. By default its nodes are one service, which needs no other."""

    is_federated: bool = False
    """True if each node is a service with its own users and store, such as a Matrix homeserver."""
    rooms_server: str = ""
    """The name of the other service that has the shard's rooms. Empty if the shard has them itself."""


class Incident(Struct, frozen=True, gc=False):
    """A failure of the chat service that pages an operator: what fails, where, and when it began and ended.

    One incident can affect several shards, and can outlast the agent that opened it. All times are Unix times.
    """

    id: IncidentId
    kind: Kind
    """The most severe kind that paged. A kind that was brief compared with another one is only listed in `also`."""
    shards: tuple[str, ...]
    scope: Scope
    earlier: tuple[Scope, ...]
    """The scopes reported before this one, oldest first. During a rollout there is one for each stage."""
    onset_wall: float
    opened_wall: float
    resolved_wall: float | None
    stored: Rate
    """Of the missing heartbeats that were looked up, how many were *not* in the store."""
    replayed: Rate
    """Of the missing heartbeats that were looked up, how many were *not* in the replay."""
    routes: tuple[Route, ...]
    """The routes inside the scope on which a heartbeat has failed since the onset."""
    examples: tuple[HeartbeatId, ...]
    also: tuple[Kind, ...] = ()
    """The other kinds that paged."""
    reason: str = ""
    """The most frequent error text of the shard or of the connection to it. Empty if there was none."""
    counted_wall: float = 0.0
    """The time up to which the rates of scope and lookups are counted. 0 in records of versions that did not store it."""
    maintenance: str = ""
    """The reason of the maintenance during which it changed last, so that no alert was sent about this change. Else empty."""
    paged_wall: float | None = None
    """When the first alert about it was due. None if there was none because of maintenance, and in records of earlier versions."""
    deliveries: Rate = Rate(0, 0)
    """Of the deliveries that were due on its shards since the onset, how many failed, as the availability counts them."""
    unfound: int = 0
    """Missing heartbeats that the store has not returned so far, and that are still looked up. They are not counted in `stored`."""
    deploys: tuple[Deploy, ...] = ()
    """The deploys on its shards that may have caused it, oldest first."""
    outages: tuple[Outage, ...] = ()
    """The nodes that are down. While none is, those that were down last; once it is resolved, the most that were down together."""
    function: str = "text"
    """The function of the chat that fails: `text`, or the name of one that is probed."""
    is_ticket: bool = False
    """True if its function only makes a ticket, and wakes no one."""
    topology: Topology = Topology()
    """That of its shards, if they all have the same."""
    stranded: int = 0
    """Missing heartbeats that were stored on their sender's server, and not on their receiver's. `stored` counts them as found."""

    @property
    def alerted_wall(self) -> float | None:
        """The Unix time at which the operators were alerted about this incident.

        None if no alert was sent because of maintenance.
        """
        return self.paged_wall or (None if self.maintenance else self.opened_wall)


class Occasion(Word):
    """Why an incident is reported although no new observation has changed it."""

    CARRIED = "carried"
    """The agent has started, and continues an incident of its earlier run."""
    UNPLANNED = "unplanned"
    """The incident is resolved because the agent's new plan cannot observe its end."""


_OCCASIONS_IN_OLD_RECORDS = {
    "still open when the agent was started again": Occasion.CARRIED,
    "none of its routes is in the plan any more": Occasion.UNPLANNED,
}
"""The records of earlier versions have a `reason` and no `occasion`. These texts stay, also if the reasons are reworded."""


class IncidentChanged(Struct, frozen=True, gc=False):
    """The event that an incident was opened, updated or resolved.

    `incident` is its state after the change.
    """

    incident: Incident
    change: Change
    reason: str
    at: float
    occasion: Occasion | None = None
    """None if the change follows from observations, or from the end of a maintenance."""

    def __post_init__(self) -> None:
        if self.occasion is None:
            force_setattr(self, "occasion", _OCCASIONS_IN_OLD_RECORDS.get(self.reason))


class Blind(Struct, frozen=True, gc=False):
    """The event that the agent cannot judge the chat service because of faults of its own, or that it can again.

    `over` is True if it can judge again. The faults may concern only a part of the chat service. An operator must look at the
    agent.
    """

    at: float
    since_at: float
    reason: str
    over: bool
    """True if the agent can judge again. False if its faults have lasted for the time `[agent] void_alarm`."""


class ClockWrong(Struct, frozen=True, gc=False):
    """The event that the wall clock of this machine is wrong by seconds, or that it is right again.

    The field `over` is True in the second case. The agent still judges its own heartbeats, because they need no wall clock.
    """

    at: float
    since_at: float
    reason: str
    """By how much it differs from which other clocks."""
    over: bool
    """True if the clock is right again. False if it has been wrong for the time `[agent] void_alarm`."""
    ahead_s: float = 0.0
    """The estimated difference in seconds; negative if the clock of this machine is behind."""

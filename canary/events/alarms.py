"""Findings that can lead to an alert: alarms, what describes a failure, and faults of the agent itself."""

from collections.abc import Callable, Iterable, Sequence

from msgspec import Struct
from msgspec.structs import replace

from canary.events.heartbeats import UNKNOWN, Route, Word
from canary.events.verdicts import Kind


class Tier(Word):
    """The alarm state of a shard: no failure, a suspected one, or one that is nearly certain."""

    OK = "ok"
    """No failure is suspected."""
    SUSPECT = "suspect"
    """A failure is likely, but not certain enough to page.

    On a healthy fleet this happens about once an hour at most.
    """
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
    """The strength of the evidence: a healthy shard shows as much by chance once in this number of
    periods.
    """
    loss: float
    """The estimated share of trials that fail where the evidence is strongest, from 0 to 1."""
    onset_at: float
    """The estimated start of the failure: the due time of the first heartbeat that failed where the evidence
    is strongest.
    """
    routes: tuple[Route, ...]
    """The routes with evidence of their own, strongest first."""
    kind: Kind = Kind.UNDELIVERED
    """The kind of failure with the strongest evidence.

    UNDELIVERED only means that heartbeats do not arrive in time. Lookups decide later whether they are lost.
    """
    is_ticket: bool = False
    """True for a slowdown in the state PAGE, if `[detection] slow_pages` is false."""


class Tolerated(Struct, frozen=True, gc=False):
    """The event that canary has adjusted the share of messages that a shard may lose without an alarm.

    Canary adjusts that limit by itself when it learns how much the shard loses while it is healthy.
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

    @staticmethod
    def sum_of(rates: Iterable[Rate]) -> Rate:
        listed = list(rates)
        return Rate(sum(rate.missed for rate in listed), sum(rate.total for rate in listed))


class Method(Word):
    """How canary has found the place of a failure."""

    RATES = "rates"
    """Its failure rate stands out among all conditions, and other tests have worked at the same time."""
    COMMON_NODES = "common-nodes"
    """The failed tests have these nodes in common, and tests that avoid them work."""


class Doubt(Word):
    """What else may explain that the failures are at one place. Production must not be changed for it."""

    CHANCE = "chance"
    """The failures are so few that a fault of the whole chat may have hit only this place so far."""
    ONE_ACCOUNT = "one-account"
    """One test account has had a part in all failed tests, so the fault may be that of the account."""


class Basis(Struct, frozen=True, gc=False):
    """Why a place is named. A heartbeat counts once on each side, however many receivers it has there."""

    method: Method
    inside: Rate
    """The tests at the place, up to the last failure."""
    elsewhere: Rate
    """The tests of the same time that were at no named place."""
    odds: float
    """A fault that is alike everywhere would give such counts once in so many cases."""
    doubt: Doubt | None = None
    """None if the place is certain."""


class Rule(Struct, frozen=True, gc=False):
    """A group of messages with many failures, such as all messages sent through the node `us-1`.

    The field `inside` is the failure rate within that group.
    """

    conjunctions: tuple[Conjunction, ...]
    """Conditions that describe the same messages in different ways. The most useful one is first."""
    inside: Rate
    """The failure rate of these messages."""
    sender_nodes: tuple[str, ...] = ()
    """The nodes that accepted the messages that failed, sorted.

    Empty if the rule has no condition, or if the nodes have no names."""
    receiver_nodes: tuple[str, ...] = ()
    """The same for the nodes of the receivers."""
    basis: Basis | None = None
    """Why this group is named. None if it was not compared with others, as when all messages fail."""

    @property
    def doubt(self) -> Doubt | None:
        return self.basis.doubt if self.basis else None

    @property
    def builds(self) -> list[str]:
        """The builds that its first conjunction names."""
        best = self.conjunctions[0] if self.conjunctions else ()
        return [value for key, value in best if key.endswith(".build") and value != UNKNOWN]


class Scope(Struct, frozen=True, gc=False):
    """Which messages fail in an incident, as a set of conditions.

    For example, the condition `sender.node=us-1` means that the messages sent through the chat server `us-1`
    fail.
    """

    rules: tuple[Rule, ...]
    """One rule for each separate fault of the shard."""
    outside: Rate
    """The failure rate of the messages that no rule describes."""

    @property
    def places(self) -> tuple[Conjunction, ...]:
        """The most useful conjunction of each rule."""
        return tuple(rule.conjunctions[0] for rule in self.rules if rule.conjunctions)

    @property
    def builds(self) -> list[str]:
        """The builds that the rules name, each once."""
        return list(dict.fromkeys(build for rule in self.rules for build in rule.builds))

    def only(self, is_kept: Callable[[Rule], object]) -> Scope:
        return replace(self, rules=tuple(filter(is_kept, self.rules)))


class Change(Word):
    """The type of a change to an incident: opened, updated or resolved."""

    OPENED = "opened"
    UPDATED = "updated"
    RESOLVED = "resolved"


class Outage(Struct, frozen=True, gc=False):
    """The chat servers (nodes) that canary regards as down, because no test client is connected to them."""

    shard: str
    down: tuple[str, ...]
    """Their names, sorted. Empty if the nodes have no names."""
    nodes: int
    """The number of nodes that are listed, or else of the named ones that the test clients use."""
    is_total: bool
    """True if no test client has a session on the shard."""
    is_silent: bool = False
    """True if their sessions are still open and get no answers, so that no new one has been tried."""

    @staticmethod
    def extent_of(outages: Sequence[Outage]) -> tuple[int, int]:
        """Return the numbers of shards and of nodes that are down, to compare which outages are worse."""
        return sum(one.is_total for one in outages), sum(len(one.down) for one in outages)


class Topology(Struct, frozen=True, gc=False):
    """The architecture of the failing chat, which canary uses to choose the advice in an alert.

    For example, it says whether the chat is federated, or is behind a load balancer.
    """

    is_federated: bool = False
    """True if each node is a service with its own users and store, such as a Matrix homeserver."""
    rooms_server: str = ""
    """The name of the other service that has the shard's rooms. Empty if the shard has them itself."""
    is_described: bool = False
    """True if the operator has described the chat's protocol, so that a failure may be a mistake in the
    description.
    """
    shared_parts: str = ""
    """What the nodes of this kind of server share, for the advice in an alert, such as
    `on Synapse: Redis`.
    """
    is_balanced: bool = False
    """True if the test clients use one address, where a load balancer may choose their nodes."""


class Phase(Word):
    """The phase of an incident. `canary/judge/incident/course/phases.py` has the table of its transitions."""

    FAILING = "failing"
    PAUSED = "paused"
    """No test fails any more, but the tests do not yet show that the failure has stopped."""
    RECOVERING = "recovering"
    RESOLVED = "resolved"


class Unobserved(Word):
    """The reason why canary cannot confirm a repair, although its tests pass again.

    For example, the test clients may have moved from the faulty node to a healthy one.
    """

    MOVED = "moved"
    """The failing sessions have ended, and the load balancer may have sent all new ones to other nodes."""
    RESTARTED = "restarted"
    """A restart of the agent has closed the failing sessions, and no new session has ever failed."""
    UNTESTED = "untested"
    """A test that has failed could not be made again, or has not succeeded, although the others work."""


APART_S = 12.0
"""Failures that begin or end within this time do so together. A hanging session takes some seconds to end."""


class Episode(Struct, frozen=True, gc=False):
    """A period within an incident during which one kind of failure occurred, such as late messages."""

    kind: Kind
    begin_wall: float
    last_wall: float
    """When its last failure so far was due."""
    is_present: bool
    places: tuple[Conjunction, ...] = ()
    """The best explanation of each rule of its last scope."""
    reason: str = ""
    """Its last error text."""
    down_shards: tuple[str, ...] = ()
    """The shards on which no test client had a session."""


class Recovering(Struct, frozen=True, gc=False):
    """The state of an incident whose failure has stopped, but may still return."""

    since_wall: float
    """When the last failure was due."""
    resolves_wall: float
    """When the incident will be resolved if nothing fails until then.

    It moves if the tests come slower than expected.
    """
    gone_builds: tuple[str, ...] = ()
    """The suspected builds that no node of its shards runs any more."""


_MILD = frozenset({Kind.LATE, Kind.STALE, Kind.REORDERED, Kind.DUPLICATED, Kind.UNMEASURED})
_IRREVERSIBLE = frozenset({Kind.LOST, Kind.MISDELIVERED})


def severity_of(kind: Kind) -> int:
    """Return 0 if users are only hindered, 1 if something does not work, 2 if the harm outlasts the failure.

    A kind is much graver than another one if its severity is higher.
    """
    if kind in _MILD:
        return 0
    return 2 if kind in _IRREVERSIBLE else 1


class Blind(Struct, frozen=True, gc=False):
    """The event that a fault of the agent itself, such as too little CPU, keeps it from testing the chat.

    The fault may prevent only some of the tests. An operator must look at the agent. When the agent can test
    again, the event is repeated with `over` set to True. Before that, it is repeated after a restart, and if
    `silent_shards` grows.
    """

    at: float
    since_at: float
    reason: str
    over: bool
    """True if the agent can judge again.

    False if its faults have lasted for the time `[agent] void_alarm`.
    """
    is_start_refused: bool = False
    """True if the agent has ended at its start, because the chat refuses it and has never accepted it."""
    silent_shards: tuple[str, ...] = ()
    """The shards on which heartbeats have stopped arriving during the fault. The chat may be down there."""


class ClockWrong(Struct, frozen=True, gc=False):
    """The event that the clock of the agent's machine is wrong by several seconds.

    When the clock is right again, the event is repeated with `over` set to True. A wrong clock does not
    affect the results of the agent's own heartbeats, which it times with a monotonic clock.
    """

    at: float
    since_at: float
    reason: str
    """By how much it differs from which other clocks."""
    over: bool
    """True if the clock is right again. False if it has been wrong for the time `[agent] void_alarm`."""
    ahead_s: float = 0.0
    """The estimated difference in seconds; negative if the clock of this machine is behind."""

"""What an agent stores about its tests for its next run."""

from msgspec import Struct

from canary.events.facts import Oracle, ReplyPart
from canary.events.heartbeats import CanaryName, IncidentId
from canary.events.passwords import Passwords
from canary.events.verdicts import Kind

EVERY_ROOM = "*"
"""Stands for the present rooms of a shard that was watched before its rooms were recorded."""


class FailingSeat(Struct, frozen=True):
    """The address at which a test client of a shard with `address_per_node` has met failures."""

    address: str
    failures: int
    failed_wall: float


class ListedNode(Struct, frozen=True):
    name: str
    """The name in facts and alerts."""
    pod: str = ""
    uid: str = ""


class LastList(Struct, frozen=True):
    """The nodes that DNS or Kubernetes has listed, by address."""

    nodes: dict[str, ListedNode]
    wall: float
    """They were still listed at this time."""


class Shortage(Struct, frozen=True):
    """The nodes that the test clients have reached since a certain time, which are fewer than `min_nodes`."""

    nodes: tuple[str, ...]
    since_wall: float


class Refusals(Struct, frozen=True):
    """The failed attempts to connect at one place that had raised no alarm when a run ended."""

    first_wall: float
    number: int


class Retest(Struct):
    """What it takes to end a failure that outlasts a run."""

    session_age_s: float | None = None
    """How old the sessions were when it began. 0 if new sessions fail too, and None if it is not known."""
    clean: int = 0
    """The clean trials since its last failed one, in all runs."""
    recovers_wall: float = 0.0
    """When the sessions of the present run will be older than that. Earlier successes show no recovery."""
    ends_wall: float = 0.0
    """When the present run may resolve it."""


NodePair = tuple[str, str]
"""The nodes of the sender and of the receiver of a trial. Each may be `unknown`."""


class Trail(Struct):
    """On which sessions one kind of failure has shown on a shard. The judge writes it, the fleet reads it."""

    shard: str
    kind: Kind
    kept: set[CanaryName] = set()
    """The users whose sessions must stay open."""
    due: dict[CanaryName, float] = {}
    """The users that must open a new session to search for the failure, and when their last one opened."""
    failing: set[NodePair] = set()
    """Behind a load balancer: the nodes of the open sessions between which it fails."""
    lost: set[NodePair] = set()
    """The same for sessions that have ended before they worked again."""
    searched_s: float = 0.0
    """For how long the test clients have searched since, in all runs."""
    sessions: dict[str, int] = {}
    """The numbers of new sessions that have worked since, as `sender` and as `receiver`."""
    nodes: set[str] = set()
    """The nodes of those sessions."""
    has_moved: bool = False
    """True if a test client has changed its node during the search."""
    spares_new_sessions: bool = False
    """True if only sessions from before the onset miss messages, as far as is known."""
    is_abandoned: bool = False
    """True if a restart of the agent has closed such sessions. Those of users may still be open."""
    missed_nodes: set[str] = set()
    """The suspected nodes of the lost sessions, after enough new sessions have worked."""
    working_nodes: set[str] = set()
    """The nodes that were tested since the last failure."""
    failing_within: set[str] = set()
    """The nodes on which a test has failed that involved no other node."""
    searching: set[CanaryName] = set()
    """Those of `kept` that are no witnesses. They may move to a node that has no canary."""


class AskedQuestions(Struct):
    """The questions to the assistant of one shard."""

    day: int = 0
    """The day in UTC that the numbers count, in days since 1970."""
    asked: int = 0
    extra: int = 0
    """Those of `asked` that were not in a regular round."""
    times_s: dict[ReplyPart, list[float]] = {}
    """Those of the latest replies that have passed, the oldest first."""


class FleetMemory(Struct):
    """What a fleet needs after a restart to go on testing where it has failed.

    The fleet updates it in place.
    """

    seats: dict[str, FailingSeat] = {}
    """By the name of the test client."""
    users: dict[str, set[str]] = {}
    """By shard, the spare users that the chat has accepted."""
    addresses: set[str] = set()
    """Digests of the addresses at which a test client has had a session."""
    functions: dict[str, set[str]] = {}
    """By shard, the functions that have worked."""
    oracles: dict[str, set[Oracle]] = {}
    """By shard, the oracles that have answered."""
    retests: dict[IncidentId, Retest] = {}
    trails: dict[IncidentId, list[Trail]] = {}
    scheduled_wall: float | None = None
    """When the last scheduled run began."""
    shortages: dict[str, Shortage] = {}
    """By shard."""
    controls: set[str] = set()
    """The control targets that have answered."""
    passwords: dict[str, Passwords] = {}
    """By shard."""
    reserves: set[CanaryName] = set()
    """The reserve canaries in service."""
    refusals: dict[str, dict[str, Refusals]] = {}
    """By shard, and by the node behind a load balancer. `unknown` stands for the whole shard."""
    rooms: dict[str, set[str]] | None = None
    """By shard, the rooms into which heartbeats were sent. None in journals that did not record them."""
    questions: dict[str, AskedQuestions] = {}
    """By shard."""
    lists: dict[str, LastList] = {}
    """By the host name or the Service."""

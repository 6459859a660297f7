"""The events about the nodes and accounts that a fleet can test."""

from msgspec import Struct
from msgspec.structs import replace

from canary.events.errors import ErrorCode
from canary.events.heartbeats import Word

ROLLBACK_S = 20.0
"""A failure may outlast the nodes that cause it by this long, while clients reconnect. If it lasts longer,
the rollback has not helped."""


class NodesListed(Struct, frozen=True, gc=False):
    """The event that the nodes of a shard with `address_per_node` have changed."""

    shard: str
    at: float
    addresses: int
    """The number of addresses that the name lists now."""
    left: tuple[str, ...] = ()
    """The nodes that have left the name lately, and on which no test client has a session."""
    returned: tuple[str, ...] = ()
    """The nodes that were down or not listed, and have now opened a session with the same address, name and
    build.
    """
    listed: tuple[str, ...] = ()
    """The names of the nodes that are listed now, sorted. With DNS, a node that reports a name of its own is
    called by its address until its first session."""
    joined: tuple[str, ...] = ()
    """Those of `listed` that were not in the first list of this run, or have left it since. The last
    list of a recent run counts as the first."""
    replaced: tuple[str, ...] = ()
    """The names that a new node has now taken over from an earlier one, as in a StatefulSet."""
    are_pods: bool = False
    """True if the names are those of pods, from the Kubernetes API."""
    is_late: bool = False
    """True if the changes may be older than `at`: DNS caches its answers, and the API may have failed."""


class NodeCoverage(Struct, frozen=True, gc=False):
    """The nodes that canary has found behind a load balancer.

    `min_nodes` is the number of nodes that the configuration expects, or 0 if it sets none.
    """

    shard: str
    nodes: tuple[str, ...]
    min_nodes: int
    untested: tuple[str, ...] = ()
    """The nodes that were met, and to or from which no heartbeat has crossed recently."""
    lacks_crossing: bool = False
    """True if a heartbeat must cross between two nodes of the shard, and none has."""


class NodesReached(Struct, frozen=True, gc=False):
    """The event that the test clients reach or test other nodes of a shard than before."""

    shard: str
    at: float
    nodes: tuple[str, ...]
    """Empty until they are known. Fewer than `min_nodes` only after enough sessions to rule out chance."""
    min_nodes: int
    untested: tuple[str, ...] = ()
    """The nodes that were met, and to or from which no heartbeat has crossed recently."""
    has_false_names: bool = False
    """True if each session reports another name, so that the names are not those of nodes."""
    stretch: float = 1.0
    """The periods between two heartbeats through one node. Above 1 while the reserve shares the sends."""
    is_searching: bool = False
    """True at the start, while heartbeats of other agents may arrive and the nodes are not known yet."""
    known: int = 0
    vacant: int = 0
    """Of the `known` nodes, so many have no test client now. Both are 0 if each has one."""
    is_list_outdated: bool = False
    """True while the Kubernetes API fails, so that `nodes` is its last list."""
    has_crossed: bool | None = None
    """Whether the latest heartbeats have crossed between two nodes behind the load balancer. None if they
    need not: the shard lists its nodes, or declares that it has one or cannot name them."""
    limit_code: ErrorCode | None = None
    """The error of new connections that have failed beside an added test client, and worked without it."""

    @property
    def shortage(self) -> NodeCoverage | None:
        """Set if the nodes are known to be too few."""
        is_short = 0 < len(self.nodes) < self.min_nodes
        return NodeCoverage(self.shard, self.nodes, self.min_nodes) if is_short else None


class UsersRefused(Struct, frozen=True, gc=False):
    """The spare users that the chat has never accepted, which are not tested.

    The event comes when this list changes.
    """

    shard: str
    at: float
    names: tuple[str, ...]
    """Empty if the chat has now accepted them all."""
    reason: str


class RoomPeople(Struct, frozen=True, gc=False):
    """The members of the heartbeats' rooms who are no test clients."""

    rooms: tuple[str, ...]
    names: tuple[str, ...]
    """The first few."""
    count: int
    holds_heartbeats: bool = False
    """True if the agent sends nothing on the shard, because they would be notified in a new room."""


class PeopleFound(Struct, frozen=True, gc=False):
    """The event that the people in the rooms of a shard's heartbeats have changed."""

    shard: str
    at: float
    people: RoomPeople | None
    """None if they have left, or are allowed now."""


class FailingUsers(Struct, frozen=True, gc=False):
    """The test accounts that fail on whichever node they use, while the other accounts work."""

    names: tuple[str, ...]
    """Their accounts, sorted."""
    total: int
    """The number of all accounts that take turns on the shards."""
    can_send: bool = False
    can_receive: bool = False
    is_on_every_node: bool = True
    """False if the shard has more nodes than were tried."""
    untested: tuple[str, ...] = ()
    """Those of `names` that are no longer tested, and have not worked again."""


class Deploy(Struct, frozen=True, gc=False):
    """A deploy that canary has noticed: one chat server (node) began to report another build."""

    shard: str
    node: str
    build: str
    was: str
    """The build before."""
    wall: float
    """When a test client first had a session with the new build."""


class NodeEvent(Word):
    """What has happened to a chat server (node)."""

    JOINED = "joined"
    REPLACED = "replaced"
    RESTARTED = "restarted"
    LEFT = "left"


class NodeChange(Struct, frozen=True, gc=False):
    """A chat server (node) that has joined its shard, was replaced, restarted or left."""

    shard: str
    node: str
    event: NodeEvent
    wall: float
    """When canary saw that."""
    is_late: bool = False
    """True if it may have happened well before `wall`."""

    @property
    def is_start(self) -> bool:
        return self.event is not NodeEvent.LEFT


class NodeRollout(Struct, frozen=True, gc=False):
    """The nodes that have changed just before a failure, without a new build. Scaling looks the same."""

    changes: tuple[NodeChange, ...] = ()
    """Oldest first."""
    replica_set: str = ""
    """The Kubernetes ReplicaSet in the names of the nodes that joined, if no earlier node had it."""
    new_nodes: tuple[str, ...] = ()
    """All that have joined or restarted since the first change. Those of a rollback are among them."""
    is_suspect: bool = False
    """True if the failure has shown on the new nodes, or between new and old ones."""
    undone_wall: float | None = None
    """Since when the nodes that it has started are gone."""
    stateful_set: str = ""
    """The Kubernetes StatefulSet whose pods were replaced."""
    is_being_undone: bool = False
    """True once a later node has begun to replace those that it has started."""

    @property
    def starts(self) -> list[NodeChange]:
        return [change for change in self.changes if change.is_start]

    def may_cause(self, failed_wall: float) -> bool:
        """Return True if it is suspect, and a test that has failed at this time may have met its nodes."""
        return self.is_suspect and (self.undone_wall is None or failed_wall <= self.undone_wall + ROLLBACK_S)

    def shifted(self, step_s: float) -> NodeRollout:
        changes = tuple(replace(change, wall=change.wall + step_s) for change in self.changes)
        return replace(self, changes=changes, undone_wall=self.undone_wall and self.undone_wall + step_s)

"""The recent test results that an incident carries. `judge/share/` measures them."""

from math import sqrt

from msgspec import Struct
from msgspec.structs import replace

from canary.events.errors import ErrorCode
from canary.events.heartbeats import Word
from canary.events.verdicts import Kind


class Activity(Word):
    """The basic things that users do, such as connecting and sending. An alert has a row for each."""

    CONNECT = "connect"
    """To open a session, and to keep it."""
    SEND = "send"
    RECEIVE = "receive"
    """To get a message live: once, unaltered and in order."""
    HISTORY = "history"
    """To read earlier messages from the store or the replay."""


class RowState(Word):
    """Whether one basic action, such as connecting or sending, works, is slow, fails or is untested."""

    UNTESTED = "untested"
    OK = "ok"
    """It has tests, no alarm, and less than a tenth of them have failed or were slow."""
    SLOW = "slow"
    """Tests succeed within the deadline, and take far longer than usual."""
    FAILING = "failing"


class RowAlarm(Word):
    """Which incident a failure in one row of an alert belongs to.

    An alert has a row each for connecting, sending, receiving and reading the history. A failure in such a
    row belongs to this alert's incident (`own`), to another open incident (`other`), or to no incident yet
    (`none`).
    """

    NONE = "none"
    OWN = "own"
    OTHER = "other"
    """Another incident of the shard, whose alert reports this failure."""


class CommonNode(Struct, frozen=True, gc=False):
    """A suspected node: every failed or slow test went through it, and the tests that avoided it work."""

    name: str
    is_sender: bool
    """True if messages fail that it has accepted for other nodes."""
    is_receiver: bool
    """True if messages fail that other nodes have accepted for its clients."""


class ResultRow(Struct, frozen=True, gc=False):
    """One row of an alert: the recent results of connecting, sending, receiving or reading on a shard."""

    activity: Activity
    state: RowState
    tests: int = 0
    """For the kind `detached`, the number of test clients. For new sessions and reads on nodes that have
    their own addresses, only the latest round of each test client is counted."""
    failed: int = 0
    slow: int = 0
    kinds: tuple[tuple[Kind, int], ...] = ()
    """The number of failed tests of each kind, the most important first. `late` means after the deadline."""
    code: ErrorCode | None = None
    """The most frequent class of error."""
    reason: str = ""
    """The latest error text of that class."""
    latency_s: float | None = None
    """The median of the tests that succeeded. In the state `slow`, the median of the slow ones. If the row
    fails with late messages, the median of these."""
    usual_s: float | None = None
    """The median before the incident. None if the agent has not measured it."""
    alarm: RowAlarm = RowAlarm.NONE
    node: CommonNode | None = None
    from_wall: float = 0.0
    """The tests were due after this time."""
    until_wall: float = 0.0
    """The tests were due by this time."""
    send_share: float | None = None
    """For slow deliveries: the share of their time that passed before the chat had confirmed the send, from
    0 to 1. None if other agents have sent them."""
    node_pairs: tuple[tuple[str, str], ...] = ()
    """The named nodes of sender and receiver between which tests keep failing or being slow; at most 32."""
    is_exact: bool = False
    """True if chance has no part in its share: in several whole rounds, the same routes were affected."""
    is_steady: bool = False
    """In a row of `worst`: True if the failure has had about this share for its whole time."""
    is_partial: bool = False
    """For new sessions and reads: True if a node that has its own address is in none of its tests."""

    @property
    def kind(self) -> Kind | None:
        """The most important kind of failure. None if no test has failed."""
        return self.kinds[0][0] if self.kinds else None

    @property
    def hurts(self) -> bool:
        return self.state in (RowState.FAILING, RowState.SLOW)

    @property
    def affected(self) -> int:
        """The number of tests that show its state: the slow ones in the state `slow`, and else the failed."""
        return self.slow if self.state is RowState.SLOW else self.failed

    @property
    def share(self) -> float:
        """`affected` as a share of the tests that could show it, from 0 to 1. A failed test is never slow."""
        tests = self.tests - self.failed if self.state is RowState.SLOW else self.tests
        return self.affected / tests if tests else 0.0

    def standard_error(self, true_share: float) -> float:
        """Return how far `share` would usually be from this one by chance."""
        return 0.0 if self.is_exact else sqrt(true_share * (1 - true_share) / max(self.tests, 1))

    def shifted(self, step_s: float) -> ResultRow:
        return replace(self, from_wall=self.from_wall + step_s, until_wall=self.until_wall + step_s)


class LostNode(Struct, frozen=True, gc=False):
    """A node whose test clients lost their connections when a failure began. It has accepted none since."""

    name: str
    wall: float
    is_silent: bool = False
    """True if it did not close the connections, and only stopped answering. `wall` is when that showed."""


class ConnectedNode(Struct, frozen=True, gc=False):
    """A node whose name is known, and to which a test client is connected."""

    name: str
    build: str
    is_unlisted: bool = False
    """True if it has left the shard's list of nodes, as a pod does that is not ready."""


class ShardResults(Struct, frozen=True, gc=False):
    """The results of connecting, sending, receiving and reading on one shard during an incident."""

    shard: str
    recent: tuple[ResultRow, ...]
    """The latest rows. A chat without store and replay has no row for its history."""
    worst: tuple[ResultRow, ...]
    """For each activity, the row of the time in which it hurt most: all of it, if the failure is steady."""
    lost_nodes: tuple[LostNode, ...] = ()
    connected_nodes: tuple[ConnectedNode, ...] = ()
    faulty_builds: tuple[str, ...] = ()
    """The builds whose removal has ended an earlier incident. A rollback to them would repeat it."""
    retested_nodes: tuple[str, ...] = ()
    """Once a failure of delivery is resolved: the nodes on which heartbeats have arrived since it ended."""
    untested_nodes: tuple[str, ...] = ()
    """The nodes that have their own addresses, and on which no test client has a session."""

    def shifted(self, step_s: float) -> ShardResults:
        """Return a copy in which all times are `step_s` later."""
        return replace(
            self,
            recent=tuple(row.shifted(step_s) for row in self.recent),
            worst=tuple(row.shifted(step_s) for row in self.worst),
            lost_nodes=tuple(replace(node, wall=node.wall + step_s) for node in self.lost_nodes),
        )

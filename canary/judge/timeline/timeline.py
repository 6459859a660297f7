"""Records the sessions of the canaries, the gaps between them, and the nodes and builds that they met.

`FailureFinder` passes the facts to the `observe` methods, and the rest of the judge reads. The facts are:

    Attached    a canary has a working session. That ends its gap, and may show a deploy
    Detached    its session has ended, or an attempt to connect has failed. That begins or extends a gap,
                unless `bug` shows that the agent was at fault
    Withdrawn   a canary of the reserve is no longer needed. That ends its gap, and its sessions are forgotten

A *member* is a canary in the shard's channels. An *outsider* is in none, and tests that no heartbeat leaks.
The *reserve* are members that connect only while a further node needs a canary. A shard is *balanced* if a
load balancer chooses the node of each session.

Times that end in `_at` are monotonic, and `wall_offset_s` turns them into Unix times. An infinite time means
that the event has not happened. `UNKNOWN` stands for a node or build without a name.
"""

from collections import defaultdict, deque
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from math import inf

from canary.events import (
    UNKNOWN,
    WAY_IN,
    Aspect,
    Attached,
    Canary,
    CanaryName,
    ConnectedNode,
    Detached,
    ErrorClass,
    Tried,
    Withdrawn,
)
from canary.judge.roster import stretch_of
from canary.judge.timeline.builds import NO_NAMES, BuildHistory
from canary.judge.timeline.lives import NodeLives
from canary.judge.timeline.nodes import UNWATCHED_S, PlacementHistory, ShardNodes

GAPS_KEPT = 200
SESSIONS_KEPT = 16
ATTEMPTS_KEPT = 50

BRIEF_S = 3.0
"""A shorter session has not tested its node."""


@dataclass(slots=True, eq=False)
class Gap:
    """A time in which a canary had no working session. A fault of the agent begins none."""

    canary: Canary
    session: Attached | None
    """The session that has ended. None if the gap has begun with a failed attempt."""
    first: Detached
    """The event that has begun the gap."""
    last: Detached
    """The latest event, such as a failed attempt. At first it is `first`."""
    failed_attempts_at: list[float] = field(default_factory=list)
    """When attempts to connect have failed. Only the first `ATTEMPTS_KEPT` are listed."""
    until_at: float = inf
    """When this canary had a session again, on any node. It is inf while the gap is open."""
    node_back_at: float = inf
    """When any canary had a session again on the node of `session`. It is inf until then."""

    @property
    def node(self) -> str:
        return self.session.node if self.session else UNKNOWN

    @property
    def is_open(self) -> bool:
        return self.until_at == inf

    @property
    def is_node_back(self) -> bool:
        return self.node_back_at < inf

    @property
    def is_silence(self) -> bool:
        """True if the session got no data. Canary itself gives up such a session."""
        is_given_up = self.first.code is not None and self.first.code.error_class is ErrorClass.TIMEOUT
        return is_given_up or self.first.is_silent

    @property
    def is_closed_by_chat(self) -> bool:
        return self.session is not None and not self.is_silence


class Timeline:
    """Pass each fact about a session to `observe`, and call `forget` from time to time.

    `restart_s` is the time that the restart of a node may take: the key `session_down`. `own_restart_s` has
    that of each shard which has another.
    """

    def __init__(
        self,
        canaries: Iterable[Canary],
        restart_s: float,
        wall_offset_s: float,
        own_restart_s: Mapping[str, float] = {},
    ) -> None:
        self.canaries = {canary.name: canary for canary in canaries}
        self.restart_s = defaultdict(lambda: restart_s, own_restart_s)
        """By shard."""
        self.wall_offset_s = wall_offset_s
        self.balanced = {canary.shard for canary in self.canaries.values() if canary.is_balanced}
        """The shards in which a load balancer chooses the node of each session."""
        self.started_at = inf
        """The time of the first fact."""

        # The sessions
        self.gaps = defaultdict[str, deque[Gap]](lambda: deque(maxlen=GAPS_KEPT))
        """The latest gaps of each shard, oldest first."""
        self.last_gaps: dict[CanaryName, Gap] = {}
        """The latest gap of each canary, which may be open or over."""
        self.moves = defaultdict[CanaryName, deque[float]](lambda: deque([-inf], maxlen=SESSIONS_KEPT))
        """When each canary opened the sessions that may be on another node than the one before. The -inf at
        the start lets a caller read the last move of a canary that has made none."""
        self._sessions: dict[CanaryName, deque[Attached]] = {}
        """The latest sessions of each canary in service, oldest first."""
        self._open: dict[CanaryName, Attached] = {}
        """The sessions that work now."""

        # The nodes and builds
        self.nodes = defaultdict[str, ShardNodes](ShardNodes)
        self.placements = defaultdict[str, PlacementHistory](PlacementHistory)
        """By shard. Only balanced shards have placements."""
        self.lives = NodeLives(wall_offset_s)
        self.builds = BuildHistory(self.canaries, self.serving, self.balanced, self.nodes, wall_offset_s)
        self._last_nodes = {canary.name: canary.node or UNKNOWN for canary in self.canaries.values()}
        """The node that each canary has met last."""

    # --- sessions

    def serving(self, shard: str) -> list[Canary]:
        """Return the canaries of a shard, without the reserve that is not in service."""
        of_shard = (canary for canary in self.canaries.values() if canary.shard == shard)
        return [canary for canary in of_shard if not canary.is_reserve or canary.name in self._sessions]

    def members(self, shard: str) -> list[Canary]:
        return [canary for canary in self.serving(shard) if canary.member]

    def periods_per_send(self, shards: Collection[str]) -> float:
        """Return the most periods between two heartbeats through one node of these shards.

        The reserve adds no heartbeats, and shares those of the planned members. With 3 of each, a member
        sends in every second period, and the result is 2.
        """
        return max((stretch_of(self.serving(shard)) for shard in shards), default=1.0)

    def session(self, canary: CanaryName) -> Attached | None:
        """Return the canary's session, if it has one that works."""
        return self._open.get(canary)

    def sessions(self, canary: CanaryName) -> Sequence[Attached]:
        """Return the canary's latest sessions, oldest first."""
        return self._sessions.get(canary, ())

    def open_sessions(self, shard: str) -> list[Attached]:
        return [session for name, session in self._open.items() if self.canaries[name].shard == shard]

    def opened_at(self, *canaries: CanaryName) -> float:
        """Return since when these canaries all have their present sessions, or inf if one has none.

        It is -inf for a canary whose sessions this agent does not see, such as a sender of another agent.
        """
        sessions = (self._open.get(name) for name in canaries if name in self._sessions)
        return max((session.at if session else inf for session in sessions), default=-inf)

    def open_gaps(self, shards: Collection[str]) -> list[Gap]:
        return [gap for gap in self.last_gaps.values() if gap.is_open and gap.canary.shard in shards]

    # --- nodes

    def node_of(self, canary: CanaryName) -> str:
        """Return the node of the canary's session, or UNKNOWN if it has none."""
        return self._open[canary].node if canary in self._open else UNKNOWN

    def last_node_of(self, canary: CanaryName) -> str:
        """As `node_of`. Without a session, it is the node that the canary had, or that it is pinned to."""
        return self._last_nodes[canary]

    def connected_nodes(self, shard: str) -> list[ConnectedNode]:
        oldest_first = sorted(self.open_sessions(shard), key=lambda session: session.at)
        builds = {session.node: session.build for session in oldest_first}
        nodes = sorted(builds.keys() - {UNKNOWN, WAY_IN})
        return [ConnectedNode(node, builds[node], self.lives.is_unlisted(shard, node)) for node in nodes]

    def was_last_used_before(self, shard: str, name: str, before_at: float) -> bool:
        """Return True if the canaries stopped using a node before this time. The node may still run."""
        node = self.nodes[shard].get(name)
        if node is None or any(self.last_node_of(canary.name) == name for canary in self.serving(shard)):
            return False
        if shard in self.balanced:
            # A load balancer also moves canaries away from a node that still serves. So the node must have
            # ended a session, and opened none since.
            return node.seen_at < node.closed_at < before_at
        return max(node.seen_at, node.closed_at, node.tested_until_at) < before_at

    def has_left_shard(self, shard: str, node: str) -> bool:
        """Return True if a node has no session and is no longer part of the shard, as after a rollback.

        If the shard has a list of nodes, as in DNS, that decides. Otherwise the node must have closed its
        last session. A canary may still be assigned to it.
        """
        return not self._has_session(shard, node) and self.lives.has_gone(shard, node)

    def _has_session(self, shard: str, node: str) -> bool:
        return any(session.node == node for session in self.open_sessions(shard))

    # --- recording

    def observe(self, fact: Attached | Detached | Withdrawn) -> None:
        if (canary := self.canaries.get(fact.canary)) is None:
            return
        self.started_at = min(self.started_at, fact.at)
        self._sessions.setdefault(canary.name, deque(maxlen=SESSIONS_KEPT))
        # Each of these facts ends the present session: an `Attached` replaces it.
        ended = self._open.pop(canary.name, None)
        last_gap = self.last_gaps.get(canary.name)
        open_gap = last_gap if last_gap and last_gap.is_open else None
        if ended and canary.member and _has_tested_node(ended, fact):
            self.nodes[canary.shard].use(ended.node).tested_until_at = fact.at
        if isinstance(fact, Detached):
            self._detach(canary, fact, ended, open_gap)
            return

        if open_gap:
            open_gap.until_at = fact.at
        if isinstance(fact, Attached):
            self._attach(canary, fact, open_gap)
        else:  # `Withdrawn`
            del self._sessions[canary.name]
            self._last_nodes[canary.name] = UNKNOWN
        if canary.is_balanced and canary.member:
            self.placements[canary.shard].note(canary.name, self._last_nodes[canary.name], fact.at)

    def observe_call(self, call: Tried) -> None:
        """Take only the node that a load balancer has chosen for a call."""
        canary = self.canaries.get(call.canary)
        if canary is None or not canary.is_balanced or call.node in NO_NAMES:
            return
        self.lives.note_answer(canary.shard, call.node, call.at)
        if call.aspect is Aspect.CONNECT:  # reads may reuse a connection, and so its node
            self.lives.count_sample(canary.shard)

    def forget(self, before_at: float) -> None:
        """Drop the gaps and deploys from before this time, and the nodes that have had no session since."""
        self.builds.forget(before_at)
        for gaps in self.gaps.values():
            while gaps and gaps[0].until_at < before_at:
                gaps.popleft()
        in_use = set(self._last_nodes.values())
        for nodes in self.nodes.values():
            nodes.forget(before_at, in_use)
        self.lives.forget(before_at, in_use)

    def _attach(self, canary: Canary, fact: Attached, ended_gap: Gap | None) -> None:
        self.builds.note_session(canary.shard, fact)
        sessions = self._sessions[canary.name]
        has_stayed = bool(sessions) and sessions[-1].node == fact.node
        if not has_stayed or fact.node == UNKNOWN:
            self.moves[canary.name].append(fact.at)
        self._note_watch_begins(canary, fact, has_stayed)
        self._note_node_back(canary.shard, fact)
        self._note_sign_of_life(canary, fact, ended_gap)
        # A silent session that answers again is reported as `Attached` once more. It is no new session, and
        # keeps its first record, so that it still counts as the one that has seen the failure.
        was_silent = ended_gap is not None and ended_gap.last.is_silent
        is_same_session = has_stayed and was_silent and sessions[-1].connection == fact.connection
        if not is_same_session:
            sessions.append(fact)
        self._open[canary.name] = sessions[-1]
        self._last_nodes[canary.name] = fact.node

    def _note_watch_begins(self, canary: Canary, fact: Attached, has_stayed: bool) -> None:
        """Record if a member arrives at a node that no member has tested for `UNWATCHED_S`."""
        node = self.nodes[canary.shard].use(fact.node)
        is_arriving_member = canary.member and not has_stayed
        was_tested_lately = fact.at <= node.tested_until_at + UNWATCHED_S
        if is_arriving_member and not was_tested_lately and not self._has_member(canary.shard, fact.node):
            node.watched_from_at = fact.at

    def _note_node_back(self, shard: str, fact: Attached) -> None:
        for gap in self.gaps[shard]:
            if not gap.is_node_back and gap.node == fact.node:
                gap.node_back_at = fact.at

    def _has_member(self, shard: str, node: str) -> bool:
        sessions = (session for session in self.open_sessions(shard) if session.node == node)
        return any(self.canaries[session.canary].member for session in sessions)

    def _note_sign_of_life(self, canary: Canary, fact: Attached, ended_gap: Gap | None) -> None:
        if fact.node in NO_NAMES or canary.is_at_way_in:
            return
        if canary.is_balanced:
            self.lives.note_answer(canary.shard, fact.node, fact.at)
        else:
            follows_close = ended_gap is not None and ended_gap.is_closed_by_chat
            self.lives.note_session(canary.shard, fact.node, fact.at, follows_close)

    def _detach(self, canary: Canary, fact: Detached, ended: Attached | None, gap: Gap | None) -> None:
        """Begin a gap or extend the open `gap`. `ended` is the lost session, or None for a failed attempt."""
        if fact.node and not canary.is_balanced:  # with `address_per_node`, it may have tried another node
            self._last_nodes[canary.name] = fact.node
        if gap:
            gap.last = fact
        if fact.bug:
            return
        if gap is None:
            gap = self.last_gaps[canary.name] = Gap(canary, ended, fact, fact)
            self.gaps[canary.shard].append(gap)
        if ended:
            self.nodes[canary.shard].use(ended.node).closed_at = fact.at
        elif len(gap.failed_attempts_at) < ATTEMPTS_KEPT:
            gap.failed_attempts_at.append(fact.at)
        self._note_sign_of_stop(gap, fact, has_ended_session=ended is not None)

    def _note_sign_of_stop(self, gap: Gap, fact: Detached, has_ended_session: bool) -> None:
        """Pass a closed session or a failed attempt to `lives`, if its node has no session left."""
        shard, node = gap.canary.shard, self._last_nodes[gap.canary.name]
        if node in NO_NAMES or gap.canary.is_at_way_in or self._has_session(shard, node):
            return
        if has_ended_session and gap.is_closed_by_chat:
            self.lives.note_closed(shard, node, fact.at, fact.is_orderly)
        elif not has_ended_session and not gap.canary.is_balanced:
            self.lives.note_failed_attempt(shard, node, fact.at)


def _has_tested_node(session: Attached, end: Attached | Detached | Withdrawn) -> bool:
    """Return True if a session has tested its node up to the fact that ends it.

    A fault of the agent voids the session's last tests, which may have shown a failure.
    """
    is_excused = isinstance(end, Detached) and end.bug
    return not is_excused and end.at >= session.at + BRIEF_S

"""Records which build each node runs, and the deploys that have changed that. `deploys.py` reads them.

Each session reports the build of its node. A *deploy* is the moment at which a node is first seen with
another build, or at which a new node replaces one of another build.
"""

from collections import deque
from collections.abc import Callable, Mapping, Set
from math import inf

from canary.events import UNKNOWN, Attached, Canary, CanaryName, Deploy
from canary.judge.timeline.lives import ROLLOUT_S
from canary.judge.timeline.nodes import ShardNodes

DEPLOYS_KEPT = 1000

BUILDS_KEPT = 20

STARTING_S = 10.0
"""The nodes that are met so soon after a shard's first session were there before the agent."""

NO_NAMES = frozenset({"", UNKNOWN})
"""The values that stand for a node or a build whose name is not known."""


class BuildHistory:
    """The part of `Timeline` that follows builds. The arguments are its members of the same names.

    It sets `build` and `seen_at` of the `nodes`.
    """

    def __init__(
        self,
        canaries: Mapping[CanaryName, Canary],
        serving: Callable[[str], list[Canary]],
        balanced: Set[str],
        nodes: Mapping[str, ShardNodes],
        wall_offset_s: float,
    ) -> None:
        self._canaries = canaries
        self._serving = serving
        self._balanced = balanced
        self._nodes = nodes
        self._wall_offset_s = wall_offset_s
        self.deploys = deque[Deploy](maxlen=DEPLOYS_KEPT)
        self.left_builds = deque[str](maxlen=BUILDS_KEPT)
        """The builds from which a canary has moved to another one."""
        self._build_of: dict[CanaryName, str] = {}
        """The build that each canary has met last."""
        self._first_session_at: dict[str, float] = {}
        """By shard."""

    def note_session(self, shard: str, session: Attached) -> None:
        """Record the build of a session that the timeline has too."""
        self._first_session_at.setdefault(shard, session.at)
        self.note_build(session)

    def note_build(self, fact: Attached) -> None:
        """Record the build in `fact`, and a deploy if it is new on its node. This records no session."""
        shard = self._canaries[fact.canary].shard
        node = self._nodes[shard].use(fact.node)
        # A user of the probes reports its session only with its next probe. If the node was seen since, the
        # build in `fact` may be outdated.
        if node.seen_at > fact.at:
            self._build_of[fact.canary] = node.build
            return
        # Without a node's name, two builds may be two nodes behind one address.
        if NO_NAMES.isdisjoint((fact.node, fact.build)):
            replaced = self._replaced_build(shard, fact) if node.build == UNKNOWN else node.build
            if replaced not in NO_NAMES and replaced != fact.build:
                wall = fact.at + self._wall_offset_s
                self.deploys.append(Deploy(shard, fact.node, fact.build, replaced, wall))
            node.build, node.seen_at = fact.build, fact.at
        last_build = self._build_of.get(fact.canary, fact.earlier_build)
        if last_build != fact.build and last_build not in self.left_builds:
            self.left_builds.append(last_build)
        self._build_of[fact.canary] = fact.build

    def forget(self, before_at: float) -> None:
        """Drop the deploys from before this time."""
        while self.deploys and self.deploys[0].wall < before_at + self._wall_offset_s:
            self.deploys.popleft()

    def deploy_of(self, session: Attached) -> Deploy | None:
        """Return the deploy that has brought the build of a session to its node."""
        if (canary := self._canaries.get(session.canary)) is None:
            return None
        for deploy in reversed(self.deploys):
            if deploy.shard == canary.shard and deploy.node == session.node:
                return deploy if deploy.build == session.build else None
        return None

    def running(self, shard: str, seen_from_at: float = -inf) -> set[str]:
        """Return the build that each canary has met last, or UNKNOWN for one that has met none.

        A load balancer may have moved all canaries away from a node that still runs. So the build of a node
        also counts if the node has not closed its last session, and was seen after `seen_from_at`.
        """
        on_nodes = (canary for canary in self._serving(shard) if not canary.is_at_way_in)
        builds = {self._build_of.get(canary.name, UNKNOWN) for canary in on_nodes}
        if shard in self._balanced:
            for node in self._nodes[shard].values():
                if node.seen_at > max(node.closed_at, seen_from_at) and node.build not in NO_NAMES:
                    builds.add(node.build)
        return builds

    def _replaced_build(self, shard: str, fact: Attached) -> str:
        """Return the build that a new node replaces. Empty if it is just one more node of a present build.

        At a node's own address, that is `fact.earlier_build`: the build which the canary had before, if the
        node has just joined. Behind a load balancer, the canary's earlier node shows nothing, so it is a
        build that other nodes have run lately. For example, all nodes run b1:

            n3 appears with b1                   empty: it is one more node
            n4 appears with b2                   b1, the build of the node that was used last
            n5 appears with b2, b1 still runs    b1, as in the deploy of n4
            n6 appears with b2, b1 is gone       empty: the rollout is over
        """
        if shard not in self._balanced or fact.at < self._first_session_at.get(shard, inf) + STARTING_S:
            return fact.earlier_build
        running = self.running(shard, fact.at - ROLLOUT_S) - NO_NAMES
        if fact.build in running:
            # A rollout of this build may be under way. This node then replaces the same build as the others.
            steps = (deploy for deploy in reversed(self.deploys) if deploy.shard == shard)
            candidates = (deploy.was for deploy in steps if deploy.build == fact.build)
        else:
            candidates = (node.build for node in reversed(self._nodes[shard].values()))
        return next((build for build in candidates if build in running), "")

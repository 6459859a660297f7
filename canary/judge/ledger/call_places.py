"""Decides at which node and build the trial of a new connection or of a read counts.

That is the node of the canary's session, unless a load balancer may have given the call to another one.
"""

from collections.abc import Mapping

from msgspec.structs import replace

from canary.events import UNKNOWN, Aspect, CanaryName, End, Tried
from canary.judge.ledger.call_series import HeldCall
from canary.judge.ledger.presence import Presence
from canary.judge.ledger.reached import ReachedNodes, answering_node


class CallPlaces:
    """`presences` are the sessions of all canaries, which show the build of each node."""

    def __init__(self, presences: Mapping[CanaryName, Presence]) -> None:
        self._presences = presences

    def end_of(self, call: Tried, presence: Presence) -> End:
        """Return where a call was answered."""
        if not presence.canary.is_balanced:
            return presence.here
        builds = self._builds(presence.canary.shard)
        node = answering_node(call, builds)
        return End(presence.canary.region, node, builds.get(node, UNKNOWN), call.canary)

    def with_likely_node(self, failure: HeldCall, shard: str, reached: ReachedNodes) -> HeldCall:
        """Assign a failure that no node has answered to the node that no new connection reaches."""
        if failure.end.node != UNKNOWN or failure.call.aspect is Aspect.READ:  # reads reuse their connections
            return failure
        builds = self._builds(shard)
        node = reached.unreached(builds.keys(), failure.call.began_at)
        return HeldCall(failure.call, replace(failure.end, node=node, build=builds.get(node, UNKNOWN)))

    def _builds(self, shard: str) -> dict[str, str]:
        """Return the build of each named node that has a session."""
        builds = {}
        for presence in self._presences.values():
            if presence.canary.shard == shard and presence.session and presence.here.node != UNKNOWN:
                builds[presence.here.node] = presence.here.build
        return builds

"""Decides at which node and build the trial of a new connection or of a read counts.

That is the node of the canary's session, unless a load balancer may have given the call to another one.
"""

from collections.abc import Mapping

from msgspec.structs import replace

from canary.events import UNKNOWN, Aspect, CanaryName, End, Tried
from canary.judge.ledger.call_series import HeldCall
from canary.judge.ledger.presence import Presence, builds_by_node
from canary.judge.ledger.reached import ReachedNodes, answering_node


class CallPlaces:
    """`presences` are the sessions of all canaries, which show the build of each node."""

    def __init__(self, presences: Mapping[CanaryName, Presence]) -> None:
        self._presences = presences

    def end_of(self, call: Tried, presence: Presence) -> End:
        """Return where a call was answered."""
        if not presence.canary.is_balanced:
            return presence.here
        builds = builds_by_node(self._presences, presence.canary.shard)
        node = answering_node(call, builds)
        build = builds.get(node, UNKNOWN) if call.build in ("", UNKNOWN) or node == UNKNOWN else call.build
        return End(presence.canary.region, node, build, call.canary)

    def with_likely_node(self, failure: HeldCall, shard: str, reached: ReachedNodes) -> HeldCall:
        """Assign a failure that no node has answered to the node that no new connection reaches."""
        if failure.end.node != UNKNOWN or failure.call.aspect is Aspect.READ:  # reads reuse their connections
            return failure
        builds = builds_by_node(self._presences, shard)
        node = reached.unreached(builds.keys(), failure.call.began_at)
        return HeldCall(failure.call, replace(failure.end, node=node, build=builds.get(node, UNKNOWN)))

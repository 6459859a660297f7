"""Finds the paths between pods on which a failure has shown, and which canaries still test.

Canaries move from pod to pod, and a reload may seat them anew. So a success between two canaries that once
failed shows no repair. Only a success between the same pods does. A *pod* is a node of a shard with
`address_per_node`. The canaries of such a shard have an `entry`.
"""

from typing import NamedTuple

from canary.events import Labels, Scope
from canary.judge.timeline import Timeline


class PodPath(NamedTuple):
    """The deliveries from any of the pods `senders` to any of the pods `receivers`."""

    senders: set[str]
    receivers: set[str]
    must_cross: bool
    """True if only deliveries between different pods have failed."""

    def is_taken_by(self, labels: Labels) -> bool:
        sender, receiver = labels.sender.node, labels.receiver.node
        if self.must_cross and sender == receiver:
            return False
        return sender in self.senders and receiver in self.receivers

    def has_end(self, end: str, pod: str) -> bool:
        """Return True if this pod is the `sender` or the `receiver` of a delivery that takes the path."""
        own, others = (self.senders, self.receivers) if end == "sender" else (self.receivers, self.senders)
        return pod in own and not (self.must_cross and others == {pod})


def pod_paths(scope: Scope, shard: str, timeline: Timeline) -> list[PodPath]:
    """Return a path for each rule of a scope, limited to the failed pods on which canaries are connected now.

    There are none without `address_per_node`, or if the pods are gone.
    """
    on_pods = [canary for canary in timeline.members(shard) if canary.entry]
    connected = [canary for canary in on_pods if timeline.session(canary.name)]
    receiving = {timeline.node_of(canary.name) for canary in connected}
    sending = {timeline.node_of(canary.name) for canary in connected if canary.sends}
    paths = []
    for rule in scope.rules:
        senders = sending & set(rule.sender_nodes)
        receivers = receiving & set(rule.receiver_nodes)
        must_cross = ("same_node", "no") in rule.conjunctions[0] and len(senders | receivers) > 1
        if senders and receivers:
            paths.append(PodPath(senders, receivers, must_cross))
    return paths

"""Keeps the canaries of a shard with `address_per_node` on the nodes that its host name lists.

`name` resolves the name, `known` records its nodes, `seats` decides which canaries belong on which address, `routing` leads the driver's connections there, and
`following` joins these to the fleet. `rollout` serves spot checks.
"""

from canary.fleet.nodes.following import Following

__all__ = ["Following"]

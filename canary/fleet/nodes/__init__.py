"""Decides which node each canary tests, in a shard whose nodes come and go.

Such a shard has `address_per_node` or `kubernetes_service`. Begin with `following`, which joins the other
modules to the fleet.

* `node_list` is the list of the nodes. Its source is a host name (`name`) or a Kubernetes Service (`pods`,
  with `kubernetes_api` and `ports`). `sources` chooses between them.
* `known` records the name of the node at each address, and which nodes have left or returned. `listing`
  reports that to the judge.
* `seats` decides on which address each `seat` belongs, with `next_seat`, and `moves` carries that out.
  `seat_failures` counts the failures that keep a canary on its node.
* `routing` leads the driver's connections there, with `preparing_node`, `session_opening` and `sessions`.
  `failures` decides which errors count, and `replica_sets` which build a gate sees.
* `way_in` leads one canary through the shard's `public_url` instead, also beside `nodes`. It shares `wrapper`
  with `routing`.
* `rollout` finds out whether a rollout has disturbed a spot check.
"""

from canary.fleet.nodes.following import Following

__all__ = ["Following"]

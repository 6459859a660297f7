"""Gives each node behind a load balancer the same weight in a share, as users are spread evenly.

Three clients on two nodes would otherwise measure 33 % or 67 % for a fault of one node. So the tests of
one of the two clients that share a node are left out, and the share is 50 %.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Sequence
from functools import cache

from canary.judge.share.rows import Result, count_affected
from canary.judge.timeline.nodes import Placement


def evenly(results: Sequence[Result], placements: Sequence[Placement]) -> Sequence[Result]:
    """Return the tests of equally many clients on each node. `placements` has their nodes at each time.

    A client is left out only if another on its node has the same result, so that a fault of one connection
    is never hidden. Where the weights make no difference, as in a total failure, all tests count.
    """
    affected = [result for result in results if result.is_affected]
    affected_receivers = {result.canary for result in affected}
    affected_senders = {result.sender for result in affected}
    begins_at = [placement.from_at for placement in placements]

    @cache
    def surplus_clients(placement_number: int) -> set[str]:
        """Return the clients whose tests are left out while this placement holds.

        Of the clients with the same node and the same result, as many stay as the emptiest node has.
        """
        node_of = placements[placement_number].node_of
        fewest = min(Counter(node_of.values()).values(), default=0)
        alike = Counter[object]()
        surplus = set[str]()
        for client, node in node_of.items():
            node_and_result = node, client in affected_receivers, client in affected_senders
            alike[node_and_result] += 1
            if alike[node_and_result] > fewest:
                surplus.add(client)
        return surplus

    counted = []
    for result in results:
        placement_number = max(bisect_right(begins_at, result.due_at) - 1, 0)
        surplus = surplus_clients(placement_number)
        if result.sender not in surplus and result.canary not in surplus:
            counted.append(result)
    return counted if 0 < count_affected(counted) < len(counted) else results

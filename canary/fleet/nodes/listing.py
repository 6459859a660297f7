"""Reports to the judge which nodes are listed, and which have joined, left or returned."""

from collections.abc import Collection, Sequence
from typing import NoReturn

import trio
from msgspec import structs

from canary.events import NodesListed, PathMeasured
from canary.events.fleet_memory import FleetMemory, LastList
from canary.fleet.nodes.moves import CHECK_EVERY_S
from canary.fleet.nodes.node_list import NodeList
from canary.fleet.nodes.sessions import Occupants
from canary.fleet.sender import ReportFact

LIST_KEPT_S = 7200.0
"""A rollout between two runs is linked to a failure if these are at most this far apart."""

STORED_EVERY_S = 300.0
"""The time of a stored list is rounded down to this, so that the journal is seldom written."""


async def keep_reporting(
    node_list: NodeList,
    shards: Sequence[str],
    all_occupants: Collection[Occupants],
    memory: FleetMemory,
    tell: ReportFact,
) -> NoReturn:
    """Report each change of a list as `NodesListed`, once for each of the `shards` that use it.

    The list is also kept in `memory`, for `restore_list` in the next run.
    """
    reported = None
    while True:
        await trio.sleep(CHECK_EVERY_S)
        if not node_list.addresses and not node_list.is_empty:
            continue  # the source has not listed a node yet, and does not count as empty yet
        listing = _listing(node_list, all_occupants)
        returned, replaced = node_list.nodes.take_returned(), node_list.nodes.take_replaced()
        is_late = node_list.take_is_late()
        _store_list(node_list, memory)
        if returned or replaced or listing != reported:
            reported = listing
            changes = structs.replace(
                listing, returned=returned, replaced=replaced, are_pods=node_list.lists_pods, is_late=is_late
            )
            for shard in shards:
                await tell(structs.replace(changes, shard=shard, at=trio.current_time()))


def _store_list(node_list: NodeList, memory: FleetMemory) -> None:
    wall = node_list.network.wall()
    memory.lists[node_list.source] = LastList(node_list.nodes.stored(), wall - wall % STORED_EVERY_S)


def restore_list(node_list: NodeList, memory: FleetMemory) -> None:
    """Begin with the nodes of the run before, unless that was long ago. Older lists are forgotten."""
    oldest_wall = node_list.network.wall() - LIST_KEPT_S
    for source in [source for source, last in memory.lists.items() if last.wall < oldest_wall]:
        del memory.lists[source]
    if last := memory.lists.get(node_list.source):
        node_list.nodes.restore(last.nodes, trio.current_time())


def _listing(node_list: NodeList, all_occupants: Collection[Occupants]) -> NodesListed:
    """Return the present state of a list, without a shard and a time."""
    addresses_in_use = set()
    for occupants in all_occupants:
        if any(client.is_serving for client in occupants.clients):
            addresses_in_use.add(occupants.seat.address)
    left = node_list.nodes.left(addresses_in_use)
    if node_list.is_empty:
        return NodesListed("", 0.0, 0, left)
    listed, joined = node_list.listed_names(), node_list.nodes.joined()
    return NodesListed("", 0.0, len(node_list.addresses), left, listed=listed, joined=joined)


def of_listed_nodes(measured: PathMeasured, node_list: NodeList) -> PathMeasured:
    """Return the paths without the nodes that are no longer listed, and with names in place of addresses."""
    paths = [path for path in measured.addresses if not node_list.was_dropped(path.name)]
    named = tuple(structs.replace(path, name=node_list.node_at(path.name)) for path in paths)
    return structs.replace(measured, addresses=named)

"""Chooses the source that lists the nodes of a shard."""

from collections.abc import Callable
from urllib.parse import urlsplit

import trio

from canary.config import Shard
from canary.drivers import Unreachable
from canary.drivers.net.pinning import Pin
from canary.drivers.network import DIAL_S, PORTS, Network, address_of
from canary.fleet.nodes.name import NodeName
from canary.fleet.nodes.node_list import NodeList, SourceFailed
from canary.fleet.nodes.pods import ServicePods


def node_list_of(shard: Shard, network: Network, say: Callable[[str], None], is_check: bool) -> NodeList:
    """Return a new list for a shard with `address_per_node`.

    `say` gets lines for the operator. `is_check` is True in a spot check.
    """
    if shard.kubernetes_service:
        _, port = address_of(shard.entries[0].url, {**PORTS, **shard.driver.ports})
        return ServicePods(shard.kubernetes_service, port, network, say, is_check, shard.ip_version)
    return NodeName(shard.nodes_host, network, say, is_check, shard.ip_version)


async def listed_pins(shard: Shard, network: Network) -> list[Pin]:
    """Ask once for the nodes, and return for each what leads the shard's connections there.

    Raises Unreachable if there are none now, and another UserError if the operator must correct something.
    """
    node_list = node_list_of(shard, network, say=lambda line: None, is_check=True)
    await node_list.check_settings()
    with trio.move_on_after(DIAL_S):
        try:
            answer = await node_list.ask()
        except SourceFailed as error:
            raise Unreachable(str(error)) from error
        if not answer:
            raise node_list.error_without_nodes()
        host = urlsplit(shard.entries[0].url).hostname or ""
        return [node_list.pin(host, address, answer[address]) for address in sorted(answer)]
    raise Unreachable(f"{node_list.source} has not listed its nodes within {DIAL_S:g} s")

"""Finds the shards on which delivery between nodes is not tested, because all canaries reach one node."""

from collections.abc import Iterable

from canary.events import UNKNOWN


def single_nodes(sessions: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Return the node of each shard whose sessions are all on one node, or all on nodes without a name (`UNKNOWN`).

    `sessions` has the shard and the node of each canary that receives heartbeats.
    """
    nodes: dict[str, set[str]] = {}
    for shard, node in sessions:
        nodes.setdefault(shard, set()).add(node)
    return {shard: names.pop() for shard, names in sorted(nodes.items()) if len(names) == 1}


def one_node_text(shard: str, node: str) -> str:
    """Return the warning for one entry of `single_nodes`, with the remedy."""
    if node == UNKNOWN:
        problem = f"is not tested for certain on {shard}: the chat does not name its nodes"
    else:
        problem = f"is not tested on {shard}: all test clients reach the node {node}"
    return (
        f"Delivery between nodes {problem}. "
        "If it has several, list the address of each under `nodes` in the configuration, or as NAME=URL in the command."
    )

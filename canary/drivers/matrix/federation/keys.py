"""What the keys `home` and `rooms` imply for a shard."""

from collections.abc import Sequence
from dataclasses import replace

from canary.capabilities import Capabilities
from canary.config.table import Table
from canary.events import Topology

SHARED, PAIRS = "shared", "pairs"
"""The values of the option `rooms`."""


def with_federation(capabilities: Capabilities, table: Table) -> Capabilities:
    """Return the capabilities of the shard that `table` configures.

    Wrong combinations of keys are reported to `table`.
    """
    has_nodes = table.has("nodes") and table.is_table("nodes")
    nodes: Sequence[str] = list(table.values["nodes"]) if has_nodes else ()
    has_pairs = table.values.get("rooms") == PAIRS
    has_home = bool(table.values.get("home"))
    if has_pairs and has_home:
        table.problem("home", f'has no meaning with `rooms = "{PAIRS}"`; remove it')
    if has_pairs and len(nodes) < 2:
        table.problem("rooms", f"`{PAIRS}` needs two or more `nodes`, one for each homeserver")
    if len(nodes) < 2 or not (has_pairs or has_home):
        return capabilities
    copies = len(nodes) - 1 if has_pairs else 1
    limits = capabilities.limits
    return replace(
        capabilities,
        topology=Topology(is_federated=True),
        removes_heartbeats=False,  # an administrator's token is valid on only one of them
        users_gap="each node is a homeserver with its own users, so none can be tried through another",
        limits=replace(limits, calls_per_user_per_min=limits.calls_per_user_per_min / copies),
        initial_period_s=capabilities.initial_period_s * copies,
    )

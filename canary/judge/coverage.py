"""Finds the shards on which delivery between nodes is not shown, and words the problem and its remedy.

A *gap* is the `NodeCoverage` of such a shard: its nodes have no names, the canaries reach too few of them,
or some are untested. Gaps have two sources: the nodes of the sessions, and the fleet's event `NodesReached`.

    gap                        fields                            keeps the shard from being green
    the nodes have no names    `nodes` is empty                  if `lacks_crossing`
    all are on one node        one of `nodes`                    if `lacks_crossing`
    too few nodes              fewer `nodes` than `min_nodes`    yes
    some nodes are untested    `untested` is not empty           yes

`must_cross` is the rule for a shard behind a load balancer. The fleet applies it to the heartbeats, and
reports the result as `NodesReached.has_crossed`. `min_nodes` is 0 if the operator has not set it. A node is
untested if no heartbeat has recently crossed between it and another node.
"""

from collections.abc import Collection, Iterable, Mapping

from msgspec.structs import replace

from canary.events import UNKNOWN, WAY_IN, Canary, CanaryName, Incident, NodeCoverage, NodesReached
from canary.functions import TEXT
from canary.lists import first_names_text

NAMED_MAX = 3
"""A text names at most so many nodes."""

ONE_ACCOUNT = "delivery between users is not shown, because all test clients share one account"
"""A chat may pass a message between the sessions of one user while no other user gets it."""

NO_CROSSING = "delivery between nodes is not shown"

NAMING_HINT = "let the load balancer name them, and set `node_from`"
ONE_NODE_HINT = "If the chat has only one node, write `min_nodes = 1` in the shard."
UNNAMED_HINT = "If its nodes cannot be named, write `unnamed_nodes = true` to do without this test."
LEAST_CONNECTIONS_HINT = (
    "With least connections (`leastconn`), an empty node gets them all until it has filled."
)
STICKY_BALANCER_HINT = (
    "If the load balancer keeps a client on one node, set `source_addresses`, `sticky_cookies` "
    "or a list as `proxy`."
)


def must_cross(min_nodes: int, unnamed_nodes: bool, has_names: bool) -> bool:
    """Return True if a shard behind a load balancer is green only while heartbeats cross between two nodes.

    The first two arguments are its settings. `has_names` is True if its sessions report names of nodes.
    """
    return min_nodes != 1 and (has_names or not unnamed_nodes)


def gaps(sessions: Iterable[tuple[str, str]], min_nodes: Mapping[str, int]) -> list[NodeCoverage]:
    """Return the shards whose sessions are on fewer named nodes than `min_nodes`, which defaults to two.

    `sessions` has the shard and the node of each session.
    """
    nodes: dict[str, set[str]] = {}
    for shard, node in sessions:
        if node != WAY_IN:
            nodes.setdefault(shard, set()).add(node)
    found = []
    for shard, names in sorted(nodes.items()):
        coverage = NodeCoverage(shard, tuple(sorted(names - {UNKNOWN})), min_nodes.get(shard, 0))
        needs_several = coverage.min_nodes != 1
        if needs_several and len(coverage.nodes) < max(coverage.min_nodes, 2):
            found.append(coverage)
    return found


def present_gaps(
    sessions: Iterable[tuple[str, str]], reached: Mapping[str, NodesReached]
) -> list[NodeCoverage]:
    """Return the gaps of a running agent, given the latest event of each shard that has one.

    The sessions show a gap only if they are on fewer than two nodes. Canaries that take turns test more nodes
    than they are on at one moment, so only the fleet's events show whether those are enough.
    """
    found = gaps(sessions, {shard: event.min_nodes for shard, event in reached.items()})
    return with_reported((gap for gap in found if len(gap.nodes) < 2), reached.values())


def with_reported(found: Iterable[NodeCoverage], reached: Iterable[NodesReached]) -> list[NodeCoverage]:
    """Return the gaps in `found`, and those that the fleet has reported. The latter take precedence."""
    by_shard = {gap.shard: gap for gap in found}
    for event in reached:
        gap = reported_gap(event) or by_shard.pop(event.shard, None)
        if gap is None or (event.has_crossed and not forbids_green(gap)):
            continue  # the sends may reach other nodes than the sessions
        by_shard[gap.shard] = replace(gap, lacks_crossing=event.has_crossed is False)
    return list(by_shard.values())


def reported_gap(reached: NodesReached) -> NodeCoverage | None:
    """Return the gap that an event of the fleet shows, if any."""
    if reached.has_false_names:  # each session reports another name, which is as good as none
        if reached.min_nodes == 1:
            return None
        return NodeCoverage(reached.shard, (), reached.min_nodes)
    if reached.shortage:
        return reached.shortage
    if not reached.untested:
        return None
    tested = tuple(node for node in reached.nodes if node not in reached.untested)
    return NodeCoverage(reached.shard, tested, reached.min_nodes, reached.untested)


def forbids_green(gap: NodeCoverage) -> bool:
    """Return False for a gap that the configuration accepts. It only adds a clause to the verdict."""
    has_fewer_than_configured = bool(gap.nodes and gap.min_nodes)
    return gap.lacks_crossing or bool(gap.untested) or has_fewer_than_configured


def why_not_green(reached: NodesReached) -> str:
    """Return as a clause what keeps a shard from being green although nothing fails, or an empty text."""
    if reached.is_searching:
        return "the nodes are not tested yet"
    if reached.is_list_outdated:
        return "the Kubernetes API fails, so new pods are not tested; canary's log has the error"
    gap = reported_gap(reached)
    if gap and forbids_green(gap):
        return gaps_clause([gap])
    return NO_CROSSING if reached.has_crossed is False else ""


def gaps_of_canaries(
    canaries: Iterable[Canary], last_nodes: Mapping[CanaryName, str], reached: Mapping[str, NodesReached]
) -> list[NodeCoverage]:
    """Return `present_gaps`, given the node of each canary's latest session.

    The node of a canary is unknown if it has had no session, or runs in another agent. It may be a further
    node, so the gaps that a further node would close are left out.
    """
    sessions = []
    incomplete_shards = set()
    for canary in canaries:
        if not canary.member:  # it is in no channel, so it tests no delivery
            continue
        node = last_nodes.get(canary.name) or canary.node
        if node:
            sessions.append((canary.shard, node))
        else:
            incomplete_shards.add(canary.shard)

    def may_close(gap: NodeCoverage) -> bool:
        # A further node closes only the gap "all are on one node". It does not help if nodes have no names,
        # and `min_nodes` applies to each agent's own canaries.
        return gap.shard in incomplete_shards and bool(gap.nodes) and not forbids_green(gap)

    return [gap for gap in present_gaps(sessions, reached) if not may_close(gap)]


def beside_incidents(found: Iterable[NodeCoverage], incidents: Iterable[Incident]) -> list[NodeCoverage]:
    """Leave out the untested nodes of shards that page: the failure is why no heartbeat has crossed."""
    paging_shards = set[str]()
    for incident in incidents:
        if incident.function == TEXT and not incident.is_ticket:
            paging_shards.update(incident.shards)

    def is_explained(gap: NodeCoverage) -> bool:
        return bool(gap.untested) and gap.shard in paging_shards

    return [gap for gap in found if not is_explained(gap)]


def gaps_clause(found: Collection[NodeCoverage]) -> str:
    """Return the few words for the line of a verdict."""
    untested = [node for gap in found for node in gap.untested]
    if untested:
        return f"nodes not tested: {first_names_text(untested, NAMED_MAX)}"
    if any(len(gap.nodes) < 2 for gap in found):
        return NO_CROSSING
    return "too few nodes are tested"


def gap_text(gap: NodeCoverage) -> str:
    """Return what is not shown and why, as a sentence."""
    if gap.untested:
        return f"Nodes of {gap.shard} that are not tested: {first_names_text(gap.untested, NAMED_MAX)}."
    names = first_names_text(gap.nodes, NAMED_MAX)
    if not gap.nodes:
        return f"Delivery between nodes is not shown on {gap.shard}: the chat does not name its nodes."
    if len(gap.nodes) == 1:
        return (
            f"Delivery between nodes is not tested on {gap.shard}: all test clients reach the node {names}."
        )
    return f"Only {len(gap.nodes)} of at least {gap.min_nodes} nodes of {gap.shard} are tested: {names}."


def vacancy_text(vacant: int, known: int) -> str:
    """Return a sentence on the nodes without a canary, or an empty text if there are none."""
    if not vacant:
        return ""
    return f"Not tested now: {vacant} of {known} known nodes, for lack of a test client there."


def remedy_text(gap: NodeCoverage) -> str:
    if gap.untested:
        return "If that lasts without an alert, check that they get new connections. Raise `canaries` if set."
    listing = "list the address of each under `nodes`"
    if not gap.nodes:
        if gap.lacks_crossing:
            return f"{ONE_NODE_HINT} If it has several, {NAMING_HINT}; or {listing}. {UNNAMED_HINT}"
        return f"To test that, {NAMING_HINT}; or {listing}."
    if not gap.min_nodes:
        if gap.lacks_crossing:
            return f"{ONE_NODE_HINT} If it has several, {listing}. {STICKY_BALANCER_HINT}"
        return f"If it has several, {listing}, or as NAME=URL in the command."
    check = f"Check that {gap.min_nodes} nodes get new connections"
    check += f". {ONE_NODE_HINT}" if len(gap.nodes) == 1 else ", or lower `min_nodes`."
    return f"{check} {LEAST_CONNECTIONS_HINT} {STICKY_BALANCER_HINT}"


def warning_text(gap: NodeCoverage) -> str:
    return f"{gap_text(gap)} {remedy_text(gap)}"

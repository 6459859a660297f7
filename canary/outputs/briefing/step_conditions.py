"""The longer conditions of the table `STEPS` in `next_step.py`. Read that first: it words each of them.

The *place* of a failure is where it is: its nodes, its network, or its *paths*, which are the failing routes
that have something in common. A place `has_rivals` if another explanation fits the tests as well.
`Findings.row` has the figures in the headline of the alert.
"""

from collections.abc import Sequence

from canary.events import WAY_IN, Activity, ErrorClass, Form, Kind, PathFinding, Unobserved
from canary.functions import TEXT
from canary.judge.place.failing_paths import FailingPaths
from canary.outputs.briefing.advice import NEW_NODES, Findings

_BY_A_NETWORK = frozenset({ErrorClass.TIMEOUT, ErrorClass.CONNECTION_REFUSED, ErrorClass.CLOSED})
"""The errors that a fault of the network can cause."""

Names = Sequence[str] | None
"""The builds, nodes, regions or functions to which a step applies. None if it does not fit."""


# --- rollouts -----------------------------------------------------------------------------------------------


def new_replica_set(findings: Findings) -> Names:
    rollout = findings.suspects.rollout
    if rollout is None or rollout.undone_wall is not None or not rollout.replica_set:
        return None
    return [rollout.replica_set]


def undone_rollout(findings: Findings) -> Names:
    rollout = findings.suspects.rollout
    if rollout is None or rollout.undone_wall is None:
        return None
    return [rollout.replica_set or NEW_NODES]


# --- the network --------------------------------------------------------------------------------------------


def only_region_without_packets(findings: Findings) -> Names:
    network = findings.place.network
    if network is None or network.finding is not PathFinding.UNREACHABLE:
        return None
    is_only_region = len(network.regions) == 1 and not network.works_from
    return network.regions if is_only_region else None


def regions_on_sound_network(findings: Findings) -> Names:
    """Return the failing regions if the chat works from others, and TCP shows no fault of the network.

    TCP then shows nothing (`UNKNOWN`), or packets are acknowledged and no data comes (`MUTE`). The cause may
    be a node: a load balancer that chooses by address sends a whole region to the same one.
    """
    network = findings.place.network
    if network is None or network.finding not in (PathFinding.UNKNOWN, PathFinding.MUTE):
        return None
    return network.regions if network.works_from else None


def regions_on_bad_network(findings: Findings) -> Names:
    """Return the regions in which TCP shows a fault, or else those to which the failing paths are limited."""
    network = findings.place.network
    if network and network.points_to_network:
        # If no packet is acknowledged and the chat works from nowhere else, its machines may be dead.
        may_be_chat = network.finding is PathFinding.UNREACHABLE and not network.works_from
        return None if may_be_chat else network.regions
    # If all test clients have lost their sessions, "the chat is down" may fit as well as their region does.
    # The network is then blamed only for an error that it can cause.
    may_be_down = findings.has_no_session and findings.place.has_rivals
    if may_be_down and findings.error_class not in _BY_A_NETWORK:
        return None
    regions = [_failing_region(paths) for paths in findings.place.paths]
    if not regions or not all(regions):
        return None
    return list(dict.fromkeys(regions))


def _failing_region(paths: FailingPaths) -> str:
    """Return the region to which these paths are limited. Empty if there is none."""
    if paths.region:
        return paths.region
    return "other regions" if paths.same_region == "no" else ""


def fails_at_way_in(findings: Findings) -> bool:
    # A later step has better advice for a rate limit, wherever that is.
    return findings.place.is_way_in and findings.error_class is not ErrorClass.RATE_LIMIT


# --- single nodes -------------------------------------------------------------------------------------------


def nodes_in_doubt(findings: Findings) -> Names:
    """Return the nodes to test if the canaries may have left the faulty ones, so that no repair is proved."""
    if findings.unobserved is not Unobserved.MOVED:
        return None
    return findings.unreached or ["each node"]


def reached_nodes(findings: Findings) -> Names:
    return [node for node in findings.place.nodes if node not in findings.unreached] or None


def doubted_steps(findings: Findings) -> Names:
    # A mistake in a description affects all nodes alike, so a node that fails alone refutes the doubt.
    place = findings.place
    is_located = place.cut_off_node or (place.nodes and place.others_work)
    return None if is_located else findings.doubted_steps or None


def nodes_to_take_out(findings: Findings) -> Names:
    """Return the faulty nodes if they are certain, still get clients, and others can serve these instead."""
    place = findings.place
    if findings.function != TEXT or findings.topology.is_federated or place.has_rivals:
        return None
    if WAY_IN in place.nodes:
        return None
    if not set(place.nodes).isdisjoint(findings.unreached):  # the load balancer sends no test client there
        return None
    if place.down:
        return place.down if place.working else None
    if place.cut_off_node:  # the other nodes reach each other. It is the only fault if no further path fails
        return None if place.paths else [place.cut_off_node]
    # The node must fail as a whole, and not only for some messages, such as large ones, or some clients.
    is_whole_node = not any(paths.properties or paths.is_of_some_clients for paths in place.paths)
    if len(place.nodes) == 1 and is_whole_node and place.others_work:
        return place.nodes
    return None


def nodes_taken_out(findings: Findings) -> Names:
    nodes = nodes_to_take_out(findings)
    return nodes if nodes and set(nodes).issubset(findings.unlisted) else None


# --- between nodes ------------------------------------------------------------------------------------------


def is_between_nodes(findings: Findings) -> bool:
    place = findings.place
    is_split = place.pattern is not None and bool(place.pattern.groups)
    do_all_cross = bool(place.paths) and all(map(_crosses_nodes, place.paths))
    return is_split or do_all_cross


def federating_servers(findings: Findings) -> Names:
    crossing = [paths for paths in findings.place.paths if _crosses_nodes(paths)]
    if not findings.topology.is_federated or not crossing:
        return None
    nodes = sorted({node for paths in crossing for node in paths.nodes})
    if not nodes:
        return ["the homeservers"]
    if len(nodes) == 1:
        return [*nodes, "the other homeservers"]
    return nodes


def _crosses_nodes(paths: FailingPaths) -> bool:
    return paths.is_between_nodes or bool(paths.senders and paths.receivers)


def rooms_server(findings: Findings) -> Names:
    server = findings.topology.rooms_server
    if not server or findings.place.nodes:
        return None
    if findings.kind is Kind.UNACKED:  # the sender's own server confirms a send
        return None
    return [server]


# --- the whole chat -----------------------------------------------------------------------------------------


def limits_heartbeats(findings: Findings) -> bool:
    """Return True if a rate limit hits the sends or open sessions, so that a longer `period` may help."""
    if findings.error_class is not ErrorClass.RATE_LIMIT or findings.place.is_chat_down:
        return False
    return findings.row is not None and findings.row.kind in (Kind.REJECTED, Kind.UNACKED, Kind.DETACHED)


def refuses_logins(findings: Findings) -> bool:
    is_everywhere = findings.place.is_chat_down or not findings.place.nodes
    return findings.error_class is ErrorClass.LOGIN and is_everywhere


def is_down(findings: Findings) -> bool:
    network = findings.place.network
    is_unreachable = network is not None and network.finding is PathFinding.UNREACHABLE
    return findings.place.is_chat_down or is_unreachable


def only_old_connections_fail(findings: Findings) -> bool:
    pattern = findings.place.pattern
    return pattern is not None and pattern.form is Form.OLD_DEAF


def only_new_connections_miss_messages(findings: Findings) -> bool:
    pattern = findings.place.pattern
    return pattern is not None and pattern.form is Form.NEW_DEAF


def function_failing_everywhere(findings: Findings) -> Names:
    if len(findings.place.paths) != 1:
        return None
    (paths,) = findings.place.paths
    if paths.is_everywhere and paths.functions == (findings.function,):
        return [findings.function]
    return None


def fails_everywhere(findings: Findings) -> bool:
    """Return True if the place is all nodes. Without paths, all tests in `findings.row` must have failed.

    If those are new connections, a later step advises to check the proxy instead.
    """
    if findings.place.paths:
        return any(paths.is_everywhere for paths in findings.place.paths)
    row = findings.row
    if row is None or row.activity is Activity.CONNECT:
        return False
    return 0 < row.failed == row.tests


def is_alert_for_connections(findings: Findings) -> bool:
    return findings.is_alert and findings.row is not None and findings.row.activity is Activity.CONNECT

"""Finds groups of clients that do not get each other's messages.

For example, a and b get each other's heartbeats, and c gets only its own. A scope would need a rule for each
direction. The *parties* of a group are nodes if they have names, and else canaries. There are three forms:

    split         the group of the sender decides who gets a heartbeat
    scattering    each heartbeat reaches one group, whichever canary has sent it, because a load balancer
                  gives each send to any node
    confinement   the heartbeats that one node accepts reach only its own clients. All others reach everyone

`patterns.py` calls the three `find_` functions. The `Pattern` that they return lists the node names of each
group, the smallest group first. A confinement is stored with the form `SCATTERED`, and `confining_nodes`.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Sequence, Set
from itertools import chain, combinations
from typing import NamedTuple

from msgspec.structs import replace

from canary.events import UNKNOWN, End, Form, Labels, Pattern

MISSES_MIN = 2
"""Between two groups, so many deliveries must be missing per direction on average, and one in each."""

SCATTERED_MIN = 20
"""A scattering needs so many heartbeats that fit it. Random losses can fit a few."""

SCATTERED_ALIKE_MIN = 6
"""So many are enough if a group has several named nodes.

Random losses would hit these nodes independently, so they would all get or all miss a heartbeat only by
chance. A heartbeat then fits with a probability of at most a third. This does not hold for clients on unnamed
nodes, which may all share one.
"""

CONFINED_MIN = 3
"""So many heartbeats for each node must have reached only its clients.

If three nodes lose a fifth of their deliveries at random, that fits in one case of a thousand."""

HeartbeatDeliveries = Sequence[tuple[Labels, bool]]
"""The deliveries of one heartbeat, each with True if it is missing."""


class _Party(NamedTuple):
    node: str = ""
    canary: str = ""


def find_split(deliveries: Iterable[tuple[Labels, bool]]) -> Pattern | None:
    """Return the groups if everything arrives within them and nothing between them, or else None.

    `deliveries` are those of one shard, each with True if it is missing. A party that neither sends nor gets
    anything is in no group.
    """
    arrived = Counter[tuple[_Party, _Party]]()
    missed = Counter[tuple[_Party, _Party]]()
    for labels, is_missing in deliveries:
        counts = missed if is_missing else arrived
        counts[_party(labels.sender), _party(labels.receiver)] += 1
    group_of = _groups({sender for sender, _ in (*arrived, *missed)}, arrived.keys())
    groups = set(group_of.values())
    if not arrived or len(groups) < 2:
        return None
    missed_between = Counter[tuple[frozenset[_Party], frozenset[_Party]]]()
    for (sender, receiver), misses in missed.items():
        if receiver in group_of:
            missed_between[group_of[sender], group_of[receiver]] += misses
    if any(missed_between[group, group] for group in groups):
        return None
    for first, second in combinations(groups, 2):
        there, back = missed_between[first, second], missed_between[second, first]
        if not there or not back or there + back < 2 * MISSES_MIN:
            return None
    nodes = [_node_names(group) for group in groups]
    return Pattern(Form.SPLIT, tuple(sorted(nodes, key=lambda names: (len(names), names))))


def find_scattering(heartbeats: Collection[HeartbeatDeliveries]) -> Pattern | None:
    """Return the groups if each heartbeat reaches one of them or none, and half of all arrive. Else None.

    The node that accepted a heartbeat is unknown, but is in the group that the heartbeat has reached. So one
    receiver that got it is taken as its sender, which turns a scattering into a split.
    """
    deliveries = []
    arrived = 0
    for results in heartbeats:
        reached = [labels.receiver for labels, is_missing in results if not is_missing]
        if reached:
            deliveries += [(replace(labels, sender=reached[0]), is_missing) for labels, is_missing in results]
            arrived += 1
    if arrived < len(heartbeats) / 2:
        return None
    split = find_split(deliveries)
    if split is None:
        return None
    largest_group = split.groups[-1]
    needed = SCATTERED_ALIKE_MIN if len(largest_group) > 1 else SCATTERED_MIN
    return replace(split, form=Form.SCATTERED) if arrived >= needed else None


def find_confinement(heartbeats: Iterable[HeartbeatDeliveries]) -> Pattern | None:
    """Return a pattern if each heartbeat reaches all clients, or only those of one node. Else None.

    This finds a node that passes no messages on, where only the receivers' nodes have names. If some
    heartbeats reach a, b and c, and the others reach only c, then c has accepted those and confines them. The
    groups are then (c) and (a, b). `heartbeats` are in the order of time.
    """
    confined = Counter[str]()  # how many heartbeats have reached only this node
    have_missed: set[str] = set()
    have_received_again: set[str] = set()
    for results in heartbeats:
        if not all(_names_only_receiver(labels) for labels, _ in results):
            return None
        reached = {labels.receiver.node for labels, is_missing in results if not is_missing}
        missed = {labels.receiver.node for labels, is_missing in results if is_missing}
        is_confined = len(reached) == 1 and reached.isdisjoint(missed)
        if missed and not is_confined:
            return None
        if len(missed) > 1:  # if only one node has missed it, that node may be the faulty one
            confined.update(reached)
        have_received_again |= reached & have_missed
        have_missed |= missed
    if have_received_again != have_missed:
        return None  # a node has received nothing since its first miss, so it may be the faulty one
    confining = tuple(sorted(confined))
    healthy = tuple(sorted(have_missed - confined.keys()))
    if not confining or not healthy or confined.total() < CONFINED_MIN * len(confining):
        return None
    alone = [(node,) for node in confining]
    return Pattern(Form.SCATTERED, (*alone, healthy), confining_nodes=confining)


def still_fits(pattern: Pattern, heartbeats: Iterable[HeartbeatDeliveries]) -> bool:
    """Return True if only one end of each delivery has a node's name, and the groups explain all results.

    This keeps an earlier pattern while the tests cannot prove it again. Canary cannot choose the node of an
    unnamed end. If all receivers have moved to a node that is cut off, the healthy nodes would look faulty
    without the earlier groups.
    """
    by_unnamed_end = _by_unnamed_end(heartbeats)
    if not by_unnamed_end:
        return False
    groups = pattern.groups
    if pattern.confining_nodes:  # the last group has the healthy nodes, whose heartbeats reach all
        groups = (*groups[:-1], tuple(chain(*groups)))
    # Each unnamed end is in one group, so its deliveries must work with exactly the nodes of that group.
    for node_results in by_unnamed_end:
        if not any(_is_explained_by(group, node_results) for group in groups):
            return False
    return True


def _by_unnamed_end(heartbeats: Iterable[HeartbeatDeliveries]) -> list[list[tuple[str, bool]]]:
    """Return, for each unnamed end, the named nodes at the other end, with True for a missing delivery.

    An unnamed end is the sending node of one heartbeat, or the node of one receiver. The result is empty
    unless each delivery names exactly one node.
    """
    by_heartbeat = defaultdict[int, list[tuple[str, bool]]](list)
    by_receiver = defaultdict[str, list[tuple[str, bool]]](list)
    for number, results in enumerate(heartbeats):
        for labels, is_missing in results:
            if _names_only_receiver(labels):
                by_heartbeat[number].append((labels.receiver.node, is_missing))
            elif labels.sender.node != UNKNOWN and labels.receiver.node == UNKNOWN:
                by_receiver[labels.receiver.canary].append((labels.sender.node, is_missing))
            else:
                return []
    return [*by_heartbeat.values(), *by_receiver.values()]


def _is_explained_by(group: Collection[str], node_results: Iterable[tuple[str, bool]]) -> bool:
    """Return True if exactly the deliveries with nodes outside the group are missing."""
    return all(is_missing == (node not in group) for node, is_missing in node_results)


def _names_only_receiver(labels: Labels) -> bool:
    return labels.sender.node == UNKNOWN and labels.receiver.node != UNKNOWN


def _node_names(group: Iterable[_Party]) -> tuple[str, ...]:
    return tuple(sorted(party.node for party in group if party.node))


def _party(end: End) -> _Party:
    return _Party(canary=end.canary) if end.node == UNKNOWN else _Party(node=end.node)


def _groups(senders: Set[_Party], links: Iterable[tuple[_Party, _Party]]) -> dict[_Party, frozenset[_Party]]:
    """Return the connected component of each sender, and of each party that one of them reaches."""
    group_of = {sender: frozenset([sender]) for sender in senders}
    for sender, receiver in links:
        if receiver not in group_of[sender]:
            joined = group_of[sender] | group_of.get(receiver, {receiver})
            group_of |= dict.fromkeys(joined, joined)
    return group_of

"""Turns the rules of a scope into lists of names. `rule_paths` reads one, and `joined_paths` joins them.

    sender.node=a & size=large           FailingPaths(senders=("a",), properties=(("size", "large"),))
    sender.node=a, or sender.node=b      FailingPaths(senders=("a", "b"))
    sender.node=a, or receiver.node=a    FailingPaths(around=("a",))

A rule lists equivalent `conjunctions` of conditions, the best first. Its `sender_nodes` and `receiver_nodes`
are the nodes of its failed tests, whether or not a condition names them.
"""

from collections.abc import Iterable
from operator import attrgetter

from msgspec import Struct
from msgspec.structs import replace

from canary.events import ASPECTS, Aspect, Conjunction, Kind, Rule, Topology
from canary.functions import FUNCTIONS, TEXT
from canary.judge.place.suspects import ENDS, end_nodes, properties_of

_AT_ONE_NODE = (Aspect.SEND, Aspect.SESSION, Aspect.CONNECT, Aspect.READ)
"""The tests that use only one node, unlike a delivery."""


class FailingPaths(Struct, frozen=True):
    """Tests that fail for one reason. A field that is empty does not limit them."""

    senders: tuple[str, ...] = ()
    """The nodes that accept the messages."""
    receivers: tuple[str, ...] = ()
    """The nodes of the clients that get them."""
    at_nodes: tuple[str, ...] = ()
    """The nodes of tests that use only one, such as sends."""
    around: tuple[str, ...] = ()
    """The nodes from which and to which messages fail."""
    is_between_nodes: bool = False
    """True if only messages fail that pass from one node to another."""
    is_of_some_clients: bool = False
    """True if the rule names single canaries, so that other clients of the same nodes may work."""
    region: str = ""
    """That of the clients which get the messages, or make the calls."""
    sender_region: str = ""
    same_region: str = ""
    """`yes` or `no`, if it matters whether sender and receiver are in one region."""
    shard: str = ""
    properties: Conjunction = ()
    """Such as `size=large`."""
    build: str = ""
    """The build that only the failing nodes run."""
    functions: tuple[str, ...] = ()
    """Empty for heartbeats."""
    are_calls: bool = False
    """True if each test uses only one node, as a send does."""

    @property
    def regions(self) -> tuple[str, str, str]:
        return self.region, self.sender_region, self.same_region

    @property
    def nodes(self) -> tuple[str, ...]:
        return tuple(sorted({*self.senders, *self.receivers, *self.at_nodes, *self.around}))

    @property
    def is_everywhere(self) -> bool:
        return self == FailingPaths(functions=self.functions, are_calls=self.are_calls)

    def may_include(self, sender: str, receiver: str) -> bool:
        """Return False if its nodes exclude the tests from the node `sender` to the node `receiver`."""
        if self.senders and sender not in self.senders:
            return False
        if self.receivers and receiver not in self.receivers:
            return False
        at_either_end = {*self.at_nodes, *self.around}
        if at_either_end and sender not in at_either_end and receiver not in at_either_end:
            return False
        return not (self.is_between_nodes and sender == receiver)


def is_between_nodes(rule: Rule) -> bool:
    best = rule.conjunctions[0]
    return ("same_node", "no") in best or ("same_build", "no") in best


def _names_single_clients(rule: Rule, sending_nodes: tuple[str, ...]) -> bool:
    """Return True if the rule's best explanation is limited to a sending or a receiving canary."""
    attributes = dict(rule.conjunctions[0])
    if "sender" in attributes:
        return True
    # Some chats name only the sending node. A receiving canary then stands for its node, not for one client.
    names_only_sending_nodes = bool(sending_nodes) and not rule.receiver_nodes
    return "receiver" in attributes and not names_only_sending_nodes


def rule_paths(rule: Rule, kind: Kind, topology: Topology, function: str) -> FailingPaths | None:
    """Return the names in the best explanation of a rule. None if it has none that a person can act on."""
    best = rule.conjunctions[0]
    values = dict(best)
    senders, receivers = (tuple(end_nodes(rule, best, end)) for end in ENDS)
    # In a federation, each node is a separate server. If messages fail only from some servers to others, both
    # ends are named, whichever conditions the rule has.
    is_between_servers = topology.is_federated and set(rule.sender_nodes).isdisjoint(rule.receiver_nodes)
    if is_between_servers:
        senders, receivers = rule.sender_nodes, rule.receiver_nodes
    paths = FailingPaths(
        # With names at both ends, these names describe the path instead.
        is_between_nodes=is_between_nodes(rule) and not (senders and receivers),
        is_of_some_clients=_names_single_clients(rule, senders),
        same_region=values.get("same_region", ""),
        shard=values.get("shard", ""),
        properties=properties_of(best),
        build=rule.builds[0] if len(set(rule.builds)) == 1 else "",
        functions=() if function == TEXT else (function,),
    )
    sender_region = values.get("sender.region", "")
    is_local_function = function in FUNCTIONS and FUNCTIONS[function].is_local
    if ASPECTS[kind] in _AT_ONE_NODE or is_local_function:
        region = values.get("receiver.region", sender_region)
        paths = replace(paths, at_nodes=senders or receivers, region=region, are_calls=True)
    else:
        region = values.get("receiver.region", "")
        paths = replace(
            paths, senders=senders, receivers=receivers, region=region, sender_region=sender_region
        )
    # Empty paths would claim that tests fail everywhere. That is not known if the rule has conditions that
    # give no names, or behind a load balancer, which may have put all canaries on one node.
    may_be_limited = bool(best) or topology.is_balanced
    if paths.is_everywhere and may_be_limited:
        return None
    return paths


def joined_paths(all_paths: Iterable[FailingPaths]) -> tuple[FailingPaths, ...]:
    """Join the paths that differ only in one list of names, and those from and to the same nodes."""
    joined = list(dict.fromkeys(all_paths))
    # Functions that fail everywhere are listed together, whether their tests use one node or two.
    if len({paths.are_calls for paths in joined}) > 1:
        joined = [replace(paths, are_calls=False) if paths.is_everywhere else paths for paths in joined]
    for field in ("senders", "receivers", "at_nodes", "functions"):
        joined = _joined_by(field, joined)
    if len(joined) == 2 and _are_opposite(*joined):
        first, second = joined
        both_ways = replace(
            first,
            senders=(),
            receivers=(),
            around=first.nodes,
            is_between_nodes=first.is_between_nodes and second.is_between_nodes,
            build=first.build or second.build,
        )
        return (both_ways,)
    return tuple(joined)


def _joined_by(field: str, all_paths: Iterable[FailingPaths]) -> list[FailingPaths]:
    """Join the paths that differ only in this list of names. An empty list means all, so it stays apart."""
    names_by_rest: dict[tuple[FailingPaths, bool], list[str]] = {}
    for paths in all_paths:
        names = getattr(paths, field)
        rest = replace(paths, **{field: ()})
        names_by_rest.setdefault((rest, bool(names)), []).extend(names)
    joined = []
    for (rest, _), names in names_by_rest.items():
        distinct = list(dict.fromkeys(names))
        if field != "functions":  # these keep their order
            distinct.sort()
        joined.append(replace(rest, **{field: tuple(distinct)}))
    return joined


def _are_opposite(first: FailingPaths, second: FailingPaths) -> bool:
    """Return True if one has the messages from some nodes, and the other has those to the same nodes."""
    limits_one_end = bool(first.senders) != bool(first.receivers)
    is_reversed = (first.senders, first.receivers) == (second.receivers, second.senders)
    traits = attrgetter("nodes", "properties", "regions", "functions")
    return limits_one_end and is_reversed and traits(first) == traits(second)

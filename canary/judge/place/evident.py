"""Names the nodes that all failed tests have in common.

`explain.py` compares hundreds of conditions, so it needs much evidence for each. A spot check and the
first page have too few tests for that. This module compares only nodes.

Begin with `refine_by_nodes`. A *path* is a pair of a sending and a receiving node. A *place* is a list of
conditions such as `sender.node=a`, and a *scope* has the places of one failure. *Cells* are the failure rates
by labels, as in `scope.py`. Failures are *evident* at a place if all tests there fail, and all others work.
With the nodes a, b and c:

    these paths fail, and all others work    the evident places
    a->a, a->b, a->c                         sender.node=a
    a->b, a->c                               sender.node=a & same_node=no
    a->b                                     sender.node=a & receiver.node=b

If no place is evident, the node that nearly all failures share is named instead.

A call, such as a send, uses one node, which is then at both ends of its path. The parameter `end` decides
whether its place is written with `sender.node` or with `receiver.node`.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain
from math import prod

from msgspec.structs import replace

from canary.events import UNKNOWN, CommonNode, Conjunction, End, Labels, Literal, Rate, Rule, Scope
from canary.judge.place.scope import ATTRIBUTES, RULES_MAX, Cells, conditions, fit, matches, rated

NODE_TESTS_MIN = 4
"""A node is common to a failure if so many tests have failed with it, and so many have worked without it."""

CHANCE_MAX = 0.015
"""A fault of all nodes may by chance hit only the tests of one. A node is named only if that chance is at
most this. Four failures with the node and four successes without it are just enough: their chance is 1 in 70.
A node that also has successes, or that most paths use, needs more failures."""

NODE_SHARE = 0.95
"""The node must have this share of the failed tests. A healthy chat loses or delays a few messages too."""

Path = tuple[str, str]
"""The nodes of sender and receiver. A call has its node at both ends."""


def common_node(rates: Mapping[Path, Rate]) -> CommonNode | None:
    """Return the only node that nearly all failed tests have used, if tests work without it."""
    failed = Counter({path: rate.missed for path, rate in rates.items() if rate.missed})
    if failed.total() < NODE_TESTS_MIN:
        return None
    node = shared_node(failed)
    if not node:
        return None
    without = Rate.sum_of(rate for path, rate in rates.items() if node not in path and UNKNOWN not in path)
    if without.total - without.missed < NODE_TESTS_MIN or _chance(node, rates) > CHANCE_MAX:
        return None
    crossing = [(sender, receiver) for sender, receiver in failed if sender != receiver]
    is_sender = any(sender == node for sender, _ in crossing)
    is_receiver = any(receiver == node for _, receiver in crossing)
    return CommonNode(node, is_sender, is_receiver)


def _chance(node: str, rates: Mapping[Path, Rate]) -> float:
    """Return the chance that as many failures, drawn at random from all tests, would all use the node.

    They must use it at the same ends of their paths as the real failures did.
    """
    failed_ends = {ends_with(node, path) for path, rate in rates.items() if rate.missed and node in path}
    inside = Rate.sum_of(rate for path, rate in rates.items() if ends_with(node, path) in failed_ends)
    tests = Rate.sum_of(rates.values()).total
    return prod((inside.total - drawn) / (tests - drawn) for drawn in range(inside.missed))


def ends_with(node: str, path: Path) -> tuple[bool, bool]:
    """Return whether the node is the path's sender, and whether it is its receiver."""
    sender, receiver = path
    return sender == node, receiver == node


def shared_node(tests: Counter[Path]) -> str:
    """Return the only node that nearly all of these tests have used. Empty if there is none."""
    tests_by_node = Counter[str]()
    for path, number in tests.items():
        for node in set(path):
            tests_by_node[node] += number
    if UNKNOWN in tests_by_node:
        return ""
    shared = [node for node, number in tests_by_node.items() if number >= NODE_SHARE * tests.total()]
    return shared[0] if len(shared) == 1 else ""


REPEATS = 2
"""In `canary run`, a place is evident only after each failing path has failed so many times on average."""

BETTER = 3.0
"""The given scope is kept if its log-likelihood exceeds that of the evident nodes by more than this."""

CROSSING = ("same_node", "no")
"""The condition that a message passes from one node to another."""

_UNSPECIFIC = frozenset({"shard", "same_node", "same_build", "session"})
"""A place with only these attributes may hide one faulty node. After a restart, for example, that node has
all the new sessions."""


def refine_by_nodes(scope: Scope, cells: Cells, end: str = "sender", repeats: int = REPEATS) -> Scope:
    """Check a statistical `scope` against the nodes of the failed tests, and return one of three results.

    *   The nodes that `evident_scope` finds, unless `scope` is complete or fits clearly better.
    *   The whole shard, if `scope` blames nodes that the tests cannot single out.
    *   Otherwise `scope`, as always if several shards fail.
    """
    with_any_node = {labels: rate for labels, rate in cells.items() if _nodes_of(labels) - {UNKNOWN}}
    failed = {labels: rate for labels, rate in with_any_node.items() if rate.missed}
    shards = {labels.shard for labels in failed}
    if len(shards) != 1:
        return scope
    (shard,) = shards
    if any(UNKNOWN in _nodes_of(labels) for labels in failed):  # a test names only one end, and so no path
        return _without_doubtful_nodes(scope, cells, shard)
    if _is_complete(scope, failed):
        return scope
    by_nodes = evident_scope(_rates_by_path(with_any_node, shard), end, repeats)
    if not nodes_in(by_nodes):
        return scope
    by_nodes = rated(_with_shard_and_builds(by_nodes, shard, with_any_node, cells), cells)
    if fit(rated(scope, cells)) > fit(by_nodes) + BETTER:
        return scope
    return by_nodes


def _with_shard_and_builds(scope: Scope, shard: str, with_any_node: Cells, cells: Cells) -> Scope:
    """Add the builds to its places, and the shard if another one has a receiving node of the same name."""
    nodes_elsewhere = {labels.receiver.node for labels in with_any_node if labels.shard != shard}
    on_shard = (("shard", shard),) if nodes_in(scope) & nodes_elsewhere else ()
    rules = []
    for rule in scope.rules:
        place = (*rule.conjunctions[0], *on_shard)
        rules.append(replace(rule, conjunctions=_with_build(place, cells)))
    return replace(scope, rules=tuple(rules))


def _nodes_of(labels: Labels) -> set[str]:
    return {labels.sender.node, labels.receiver.node}


def _rates_by_path(cells: Cells, shard: str) -> dict[Path, Rate]:
    by_path = defaultdict[Path, list[Rate]](list)
    for labels, rate in cells.items():
        if labels.shard == shard:
            by_path[labels.sender.node, labels.receiver.node].append(rate)
    return {path: Rate.sum_of(rates) for path, rates in by_path.items()}


def _without_doubtful_nodes(scope: Scope, cells: Cells, shard: str) -> Scope:
    """Return the whole shard if `scope` blames nodes, several fail and only one works. Else return `scope`.

    This concerns tests that name the node of only one end. Suppose that sends through a and b are lost,
    and those through c arrive. Then c may be the faulty one: it may be cut off, and have all the receivers.
    """
    by_node = defaultdict[str, list[Rate]](list)
    for labels, rate in cells.items():
        if labels.shard != shard:
            continue
        if UNKNOWN not in _nodes_of(labels):
            return scope
        for node in _nodes_of(labels) - {UNKNOWN}:
            by_node[node].append(rate)
    mostly_working = [node for node, rates in by_node.items() if Rate.sum_of(rates).share <= 1 / 2]
    failing_count = len(by_node) - len(mostly_working)
    do_all_but_one_fail = len(mostly_working) == 1 and failing_count >= 2
    if not (do_all_but_one_fail and nodes_in(scope)):
        return scope
    has_other_shards = any(labels.shard != shard for labels in cells)
    whole_shard = (("shard", shard),) if has_other_shards else ()
    return _rated_places([whole_shard], cells)


def _with_build(place: Conjunction, cells: Cells) -> tuple[Conjunction, ...]:
    """Return the equivalent ways to name `place`, which begins with a node.

    If no other node runs the build of that node, the same place by that build comes first.
    """
    inside = [labels for labels in cells if matches(place, labels)]
    (node_key, _), *further_conditions = place
    build_key = node_key.replace(".node", ".build")
    build = ATTRIBUTES[build_key](inside[0])
    by_build = ((build_key, build), *further_conditions)
    if build != UNKNOWN and inside == [labels for labels in cells if matches(by_build, labels)]:
        return by_build, place
    return (place,)


def _is_complete(scope: Scope, failed: Cells) -> bool:
    """Return True if each place of the scope is specific, and nearly all failures are at these places."""
    for place in scope.places:
        if all(key in _UNSPECIFIC for key, _ in place):
            return False
    return rated(scope, failed).outside.missed <= (1 - NODE_SHARE) * Rate.sum_of(failed.values()).missed


def nodes_in(scope: Scope) -> set[str]:
    """Return the nodes in the conditions of a scope."""
    return {value for key, value in conditions(scope) if key.endswith(".node")}


def evident_scope(rates: Mapping[Path, Rate], end: str = "sender", repeats: int = 1) -> Scope:
    """Return the simplest evident place. Without one, return the node that nearly all failures share, if any.

    A place is evident only after the failing paths have failed `repeats` times each on average.
    """
    # A path that fails only at times is in both sets.
    failed = {path for path, rate in rates.items() if rate.missed}
    working = {path for path, rate in rates.items() if rate.missed < rate.total}
    has_repeated = Rate.sum_of(rates.values()).missed >= repeats * len(failed)
    if failed and working and has_repeated:
        for places in _candidates(sorted(failed), working, end):
            scope = _scope_of(places, rates)
            is_exact = not scope.outside.missed and all(rule.inside.share == 1 for rule in scope.rules)
            if is_exact and UNKNOWN not in nodes_in(scope):
                return scope
    node = common_node(rates)
    if node is None:
        return _scope_of((), rates)
    places = places_of(node, end)
    within = node.name, node.name
    works_within = within in working and within not in failed
    if node.is_sender and node.is_receiver and works_within:  # so it is cut off from the other nodes
        places = [(*place, CROSSING) for place in places]
    return _scope_of(places, rates)


def places_of(node: CommonNode, end: str) -> list[Conjunction]:
    """Return a place for each end at which a node fails, or for `end` if only its calls fail."""
    ends = []
    if node.is_sender:
        ends.append("sender")
    if node.is_receiver:
        ends.append("receiver")
    return [((f"{failing_end}.node", node.name),) for failing_end in ends or [end]]


def _candidates(failed: Sequence[Path], working: set[Path], end: str) -> Iterator[Sequence[Conjunction]]:
    """Yield the explanations of the failed paths, the simplest first. Each is a list of places."""
    yield [(CROSSING,)]
    suspects = _suspect_ends(failed, working, end)
    for literals in suspects:
        yield [(literal,) for literal in literals]
    if len(failed) > 1:  # a single path does not show which of its ends is at fault
        for literals in suspects:
            yield [(literal, CROSSING) for literal in literals]
    if len(failed) <= RULES_MAX:
        yield [(("sender.node", sender), ("receiver.node", receiver)) for sender, receiver in failed]


def _suspect_ends(failed: Sequence[Path], working: set[Path], end: str) -> list[list[Literal]]:
    """Return the sets of ends that may be at fault: all senders, all receivers, or both ends of one node."""
    senders = [("sender.node", node) for node in dict.fromkeys(sender for sender, _ in failed)]
    receivers = [("receiver.node", node) for node in dict.fromkeys(receiver for _, receiver in failed)]
    suspects: list[list[Literal]] = []
    if not _do_both_ends_fit(failed, working):
        suspects = [senders, receivers] if end == "sender" else [receivers, senders]
    if node := shared_node(Counter(failed)):
        suspects.append([("sender.node", node), ("receiver.node", node)])
    return suspects


def _do_both_ends_fit(failed: Sequence[Path], working: set[Path]) -> bool:
    """Return True if the tests cannot show whether the failing senders or their receivers are at fault.

    If a->b fails and b->a works, sending through a may be broken, or receiving at b. A working a->c would
    clear a, and a working c->b would clear b.
    """
    senders = {sender for sender, _ in failed}
    receivers = {receiver for _, receiver in failed}
    is_either_cleared = any(sender in senders or receiver in receivers for sender, receiver in working)
    return senders != receivers and not is_either_cleared


def _scope_of(places: Iterable[Conjunction], rates: Mapping[Path, Rate]) -> Scope:
    ends = {node: End(UNKNOWN, node, UNKNOWN, UNKNOWN) for node in chain(*rates)}
    cells = {Labels("", ends[sender], ends[receiver]): rate for (sender, receiver), rate in rates.items()}
    return _rated_places(places, cells)


def _rated_places(places: Iterable[Conjunction], cells: Cells) -> Scope:
    """Return a scope with one rule for each place, and with the rates of `cells`."""
    rules = tuple(Rule((place,), Rate(0, 0)) for place in places)
    return rated(Scope(rules, Rate(0, 0)), cells)

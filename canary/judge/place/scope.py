"""Defines the conditions of a scope, and matches, rates and edits scopes. `explain.py` finds them.

A *scope* is the shortest conditions on labels that separate failed trials from the rest. Terms:

    cell          one combination of labels, such as sending node, receiving node and message size, with the
                  number of its trials (`total`) and of the failed ones (`missed`, for any kind of failure)
    literal       one condition, such as `sender.node=us-1`
    conjunction   literals that must all hold. The empty one holds everywhere
    rule          the conjunctions that cover the same failing cells. No data could tell them apart, so all
                  are named, the best first. A scope has one rule for each fault

For example, if 20 of 20 deliveries from the node `a` fail, and 0 of 40 from `b` and `c`, the scope has the
one rule `sender.node=a`. If only `a` runs the build `v2`, that rule also has `sender.build=v2`.

Relations such as `same_node` are labels too. Without them, a broken link between nodes would be a list of
pairs. A literal on channels may list several, as in `channel=a,b,c`.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from operator import attrgetter

from msgspec.structs import replace

from canary.events import UNKNOWN, Aspect, Conjunction, Labels, Literal, Rate, Rule, Scope
from canary.judge.record.rates import log_likelihood

Cells = Mapping[Labels, Rate]

RuleSet = tuple[frozenset[Conjunction], ...]
"""The rules of a scope without their rates."""

ATTRIBUTES: Mapping[str, Callable[[Labels], str]] = {
    "sender.build": attrgetter("sender.build"),
    "sender.node": attrgetter("sender.node"),
    "sender.region": attrgetter("sender.region"),
    "sender": attrgetter("sender.canary"),
    "receiver.build": attrgetter("receiver.build"),
    "receiver.node": attrgetter("receiver.node"),
    "receiver.region": attrgetter("receiver.region"),
    "receiver": attrgetter("receiver.canary"),
    "session": attrgetter("session"),
    "shard": attrgetter("shard"),
    "channel": attrgetter("shape.channel"),
    "size": attrgetter("shape.size"),
    "text": attrgetter("shape.text"),
    "same_node": lambda labels: _yes(labels.same_node) if _has_node(labels) else "",
    "same_region": lambda labels: _yes(labels.sender.region == labels.receiver.region),
    "same_build": lambda labels: _yes(labels.sender.build == labels.receiver.build),
}
"""How to read each attribute from the labels, in the order in which conditions are written.

An empty value means unknown, and gives no condition.
"""


SENDER_ATTRIBUTES = ("sender.build", "sender.node", "sender.region", "sender")
_RECEIVER_ATTRIBUTES = ("receiver.build", "receiver.node", "receiver.region", "receiver")
SHAPE_ATTRIBUTES = ("channel", "size", "text")
PROPERTIES = ("session", *SHAPE_ATTRIBUTES)
"""The attributes that describe a message or the age of a session, and no location."""
_RELATIONS = ("same_node", "same_region", "same_build")

ATTRIBUTES_OF: Mapping[Aspect, tuple[str, ...]] = {
    Aspect.LIVE: tuple(ATTRIBUTES),
    Aspect.ARRIVAL: tuple(ATTRIBUTES),
    Aspect.LEAK: tuple(ATTRIBUTES),
    Aspect.SEND: (*SENDER_ATTRIBUTES, "shard", *SHAPE_ATTRIBUTES),
    Aspect.LOOK: (*SENDER_ATTRIBUTES, *_RECEIVER_ATTRIBUTES, "shard", *SHAPE_ATTRIBUTES, *_RELATIONS),
    Aspect.SESSION: (*_RECEIVER_ATTRIBUTES, "shard"),
    Aspect.CONNECT: ("receiver.build", "receiver.node", "receiver.region", "shard"),
    Aspect.READ: (*_RECEIVER_ATTRIBUTES, "shard"),
}
"""Attributes that can explain a failed trial: a send has no receiver, a session no message, a lookup no
websocket."""

WORKING_SHARE = 0.02
"""The tests outside a place work if at most this share of them has failed."""

RULES_MAX = 3
"""Most rules in a scope."""
NODES_MAX = 200
"""Most nodes that a rule names at each end."""


def gain(rate: Rate, tolerated_loss: float) -> float:
    """Return the log-likelihood ratio of `rate` to `tolerated_loss`, the rate (0 to 1) of a healthy shard."""
    return log_likelihood(rate, max(rate.share, tolerated_loss)) - log_likelihood(rate, tolerated_loss)


def fit(scope: Scope) -> float:
    """Return a scope's log-likelihood: 0 if its rules separate the failures exactly, and else negative."""
    rates = [scope.outside, *(rule.inside for rule in scope.rules)]
    return sum(log_likelihood(rate, rate.share) for rate in rates)


def rated(scope: Scope, cells: Cells) -> Scope:
    """Return `scope` with its failure rates and its nodes computed from `cells`.

    A cell counts for the first rule that it meets.
    """
    left = dict(cells)
    rules = []
    for rule in scope.rules:
        inside = {labels: rate for labels, rate in left.items() if covers(rule, labels)}
        for labels in inside:
            del left[labels]
        locating = _locating_failures(rule, inside)
        senders = node_names(labels.sender.node for labels in locating)
        receivers = node_names(labels.receiver.node for labels in locating)
        rules.append(Rule(rule.conjunctions, Rate.sum_of(inside.values()), senders, receivers, rule.basis))
    return Scope(tuple(rules), Rate.sum_of(left.values()))


def _locating_failures(rule: Rule, inside: Cells) -> list[Labels]:
    """Return the failed cells of a rule, if their nodes show where the failure is."""
    failed = [labels for labels, rate in inside.items() if rate.missed]
    if not failed or not rule.conjunctions[0]:  # an empty conjunction holds everywhere
        return []
    unnamed = sum(inside[labels].missed for labels in failed if not _has_node(labels))
    if unnamed > sum(inside[labels].missed for labels in failed) / 2:
        return []  # the few that have a node do not locate the others
    return failed


def node_names(nodes: Iterable[str]) -> tuple[str, ...]:
    """Return up to `NODES_MAX` different names among `nodes`, sorted, without those of unknown nodes."""
    return tuple(sorted(set(nodes) - {"", UNKNOWN})[:NODES_MAX])


def covers(rule: Rule, labels: Labels) -> bool:
    """Return True if a trial with these labels meets `rule`."""
    return matches(rule.conjunctions[0], labels)


def matches(conjunction: Conjunction, labels: Labels) -> bool:
    """Return True if a trial with these labels meets all conditions of `conjunction`."""
    for name, value in conjunction:
        if name == "user":
            # This is no label. Only `canary.judge.users` makes such a rule, and keeps its trials apart.
            return False
        actual = ATTRIBUTES[name](labels)
        holds = (actual in value.split(",")) if name == "channel" else (actual == value)
        if not holds:
            return False
    return True


def outside(places: Sequence[Conjunction], labels: Set[Labels]) -> set[Labels]:
    """Return those of `labels` that meet none of the conjunctions."""
    return {cell for cell in labels if not any(matches(place, cell) for place in places)}


def conditions(scope: Scope) -> set[Literal]:
    """Return all conditions in the best explanations of a scope."""
    return set().union(*scope.places)


def rule_set(scope: Scope) -> RuleSet:
    """Return the equivalent conjunctions of each rule without the failure rates, to compare two scopes."""
    return tuple(frozenset(rule.conjunctions) for rule in scope.rules)


def loss_of(scope: Scope) -> float:
    """Return the highest failure rate inside a rule of `scope`, 0 to 1. Without a rule it is 0."""
    return max((rule.inside.share for rule in scope.rules), default=0.0)


def overall_loss(scope: Scope) -> float:
    """Return the failure rate of the trials inside and outside `scope` together. Without a rule it is 0."""
    if not scope.rules:
        return 0.0
    return Rate.sum_of([*(rule.inside for rule in scope.rules), scope.outside]).share


def carried_loss(scope: Scope) -> float:
    """Return the failure rate that a new run must rule out before it ends an open incident with this scope.

    The scope has no rate if the run before ended soon after its own start. A total failure is assumed then,
    because ruling out a rate of nearly 0 would keep the incident open for hours. A smaller failure that goes
    on raises a new alarm.
    """
    return loss_of(scope) or 1.0


def spell(conjunction: Conjunction) -> str:
    """Return the conditions as text, such as `sender.node=us-1 & size=large`, or `everywhere`."""
    return " & ".join(f"{name}={value}" for name, value in conjunction) or "everywhere"


def add_region(scope: Scope, region_of: Mapping[str, str]) -> Scope:
    """Name the canaries' region where `scope` says only that sessions fail on a whole remote shard.

    `shard=eu` becomes `receiver.region=us, shard=eu`, and remains as an equally good explanation: an agent
    that connects from one region cannot distinguish a broken link from a broken shard. `region_of` maps each
    remote shard to that region.
    """
    rules = []
    for rule in scope.rules:
        regional = _regional(rule.conjunctions, region_of)
        if regional is None or regional in rule.conjunctions:
            rules.append(rule)
        else:
            rules.append(replace(rule, conjunctions=(regional, *rule.conjunctions)))
    return replace(scope, rules=tuple(rules))


def remove_region(scope: Scope, region_of: Mapping[str, str]) -> Scope:
    """Undo `add_region`. Other scopes are returned unchanged."""
    rules = []
    for rule in scope.rules:
        rest = rule.conjunctions[1:]
        is_added = bool(rest) and rule.conjunctions[0] == _regional(rest, region_of)
        rules.append(replace(rule, conjunctions=rest) if is_added else rule)
    return replace(scope, rules=tuple(rules))


def _regional(conjunctions: Sequence[Conjunction], region_of: Mapping[str, str]) -> Conjunction | None:
    """Return the first conjunction with the region added. None unless it is a whole remote shard."""
    match conjunctions:
        case ((("shard", shard),), *_) if shard in region_of:
            return ("receiver.region", region_of[shard]), ("shard", shard)
    return None


def _has_node(labels: Labels) -> bool:
    return labels.sender.node != UNKNOWN or labels.receiver.node != UNKNOWN


def _yes(holds: bool) -> str:
    return "yes" if holds else "no"

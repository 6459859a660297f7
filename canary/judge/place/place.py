"""Defines `Place`: where a failure is and what works, as lists of names that the outputs put into words.

`scope_place` makes one from a scope. `failing_paths.py` gives it the names in each rule, and this module
decides whether all other tests work. For that, it also reads the rows.

A *scope* states which tests fail, with one *rule* for each fault, such as `sender.node=a`. A *pattern* is
what no rule can state, such as two groups of clients that miss each other's messages.

A *row* is the result of one activity, such as sending, in the record. It *hurts* if it is failing or slow.
Its `node_pairs` are the nodes between which its tests keep failing, and its `node` is one that all share.
"""

from collections.abc import Sequence
from itertools import chain

from msgspec import Struct
from msgspec.structs import replace

from canary.events import (
    ASPECTS,
    WAY_IN,
    Doubt,
    FailingUsers,
    Kind,
    LostNode,
    PathEvidence,
    Pattern,
    ResultRow,
    RowAlarm,
    Rule,
    Scope,
    Topology,
)
from canary.functions import TEXT
from canary.judge.ledger.calls import CALL_RULES
from canary.judge.place.failing_paths import FailingPaths, is_between_nodes, joined_paths, rule_paths
from canary.judge.place.scope import WORKING_SHARE
from canary.judge.place.suspects import explanations, is_whole_shard
from canary.judge.share.rows import ACTIVITIES


class Place(Struct, frozen=True):
    """Where a failure is, and what works. It is empty as far as that was not measured."""

    paths: tuple[FailingPaths, ...] = ()
    has_rivals: bool = False
    """True if another explanation fits the tests as well as `paths`."""
    others_work: bool = False
    """True if tests outside `paths` were made, and work."""
    down: tuple[str, ...] = ()
    """The nodes on which no canary gets a session."""
    is_chat_down: bool = False
    lost: tuple[LostNode, ...] = ()
    """Behind a load balancer, the nodes whose sessions broke and which no canary has reached since."""
    working: tuple[str, ...] = ()
    """Beside nodes that are down or lost: those that deliver messages."""
    pattern: Pattern | None = None
    network: PathEvidence | None = None
    users: FailingUsers | None = None
    refuses_logins: bool = False
    """True if the nodes of `down` answer, and refuse the login."""
    is_way_in: bool = False
    """True if each failed test has gone through the shard's `public_url`, so that the nodes work."""
    doubt: Doubt | None = None
    """What else may explain that the failures are at `paths`."""

    @property
    def is_certain(self) -> bool:
        """True if neither chance nor one test account can explain the place."""
        return self.doubt is None

    @property
    def nodes(self) -> tuple[str, ...]:
        """All nodes to which the failure is limited."""
        nodes = {*self.down, *(node.name for node in self.lost), self.cut_off_node}
        if self.pattern:
            nodes.update(self.pattern.confining_nodes)
        for paths in self.paths:
            nodes.update(paths.nodes)
        return tuple(sorted(nodes - {""}))

    @property
    def cut_off_node(self) -> str:
        """The node that is alone while all others form one group. Empty if there is none."""
        if self.pattern is None or self.pattern.confining_nodes or len(self.pattern.groups) != 2:
            return ""
        smaller, larger = self.pattern.groups
        return smaller[0] if len(smaller) == 1 and len(larger) > 1 else ""


def scope_place(
    scope: Scope,
    kind: Kind,
    topology: Topology,
    rows: Sequence[ResultRow] = (),
    pattern: Pattern | None = None,
    function: str = TEXT,
) -> Place:
    """Return the place of a scope. The `rows` only show whether all other tests work."""
    rules = [rule for rule in scope.rules if rule.conjunctions and not _is_in_pattern(rule, pattern)]
    paths_by_rule = [rule_paths(rule, kind, topology, function) for rule in rules]
    place = Place(
        joined_paths(paths for paths in paths_by_rule if paths is not None),
        has_rivals=any(len(explanations(rule)) > 1 for rule in rules),
        pattern=pattern,
        is_way_in=_is_at_way_in(scope, rows),
        doubt=next((rule.doubt for rule in rules if rule.doubt), None),
    )
    explains_all_rows = all(_explains_row(place, kind, row) for row in rows if row.hurts)
    return replace(place, others_work=explains_all_rows and _works_outside(scope, place))


def _is_at_way_in(scope: Scope, rows: Sequence[ResultRow]) -> bool:
    in_scope = [(WAY_IN,) in (rule.sender_nodes, rule.receiver_nodes) for rule in scope.rules]
    in_rows = (WAY_IN in pair for row in rows if row.hurts for pair in row.node_pairs)
    return bool(in_scope) and all(in_scope) and all(in_rows)


def _is_in_pattern(rule: Rule, pattern: Pattern | None) -> bool:
    """Return True if the pattern describes the failures of this rule too.

    A pattern without names of nodes, such as "old sessions get nothing", stands for all rules. Groups of
    nodes stand for the rules about messages between nodes, and for those whose nodes are all in a group.
    """
    if pattern is None:
        return False
    grouped = set(chain.from_iterable(pattern.groups))
    if not grouped or is_between_nodes(rule):
        return True
    return grouped.issuperset((*rule.sender_nodes, *rule.receiver_nodes))


def _works_outside(scope: Scope, place: Place) -> bool:
    """Return True if the place is limited, and the tests outside it have worked."""
    if place.pattern:
        return False
    for rule in scope.rules:
        # If the whole shard fits as well, the tests that work are those of other shards.
        if any(map(is_whole_shard, rule.conjunctions)):
            return False
    of_all_clients = [paths for paths in place.paths if not paths.is_of_some_clients]
    is_limited = any(paths.nodes or paths.properties or any(paths.regions) for paths in of_all_clients)
    return is_limited and scope.outside.total > 0 and scope.outside.share <= WORKING_SHARE


def _explains_row(place: Place, kind: Kind, row: ResultRow) -> bool:
    """Return True if all failures of `row` may be at `place`, which was found for the failures of `kind`."""
    if row.alarm is RowAlarm.OTHER:
        return False  # another incident reports these failures
    if place.nodes and _has_calls_without_pairs(row, kind):
        # The row may have failures at nodes that the place lacks: it counts a failed call at once, and the
        # scope does so only when no restart can explain it.
        return row.node is not None and row.node.name in place.nodes
    if row.activity is ACTIVITIES[kind]:  # the row has the same tests as the scope, so directions count
        return all(_may_include(place, sender, receiver) for sender, receiver in row.node_pairs)
    return _explains_other_activity(place, row)


def _has_calls_without_pairs(row: ResultRow, kind: Kind) -> bool:
    """Return True if `row` has the failed calls of `kind`, and at most its `node` locates them.

    *Calls* are attempts to connect and reads. Behind a load balancer, their rows have no `node_pairs`.
    """
    is_about_calls = ASPECTS[kind] in CALL_RULES
    return is_about_calls and row.kind is kind and not row.node_pairs


def _explains_other_activity(place: Place, row: ResultRow) -> bool:
    """For example, return True if deliveries from node `a` fail, and the failed sends are at `a` too."""
    if row.node_pairs and place.nodes:  # a faulty node at either end is enough
        return all(sender in place.nodes or receiver in place.nodes for sender, receiver in row.node_pairs)
    if row.alarm is RowAlarm.NONE:
        return True  # the failures have raised no alarm, and nothing shows them to be elsewhere
    # Nothing locates these failures. The faulty nodes get only a part of the tests, so they explain a
    # failure rate of up to 50 %.
    return bool(place.nodes) and row.share <= 1 / 2


def _may_include(place: Place, sender: str, receiver: str) -> bool:
    return any(paths.may_include(sender, receiver) for paths in place.paths)

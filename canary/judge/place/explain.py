"""Finds the scope of a failure from the failure rates of its cells. The terms are in `scope.py`.

`explain` uses no routes, times, alarms or kinds of failure. A conjunction becomes a rule if two failure
rates, one inside it and one outside, are much likelier than a single rate for all cells. Each literal has a
price, so that chance does not produce rules. `cell_table.py` computes these scores.
"""

from collections.abc import Collection
from math import log

from canary.events import UNKNOWN, Aspect, Conjunction, Rate, Rule, Scope
from canary.judge.place.cell_table import CellCounts, CellTable
from canary.judge.place.scope import (
    ATTRIBUTES,
    ATTRIBUTES_OF,
    RULES_MAX,
    SENDER_ATTRIBUTES,
    Cells,
    gain,
    rated,
)

PREFERENCE = (
    "sender.build",
    "same_node",
    "same_region",
    "shard",
    "receiver.build",
    "same_build",
    "sender.region",
    "receiver.region",
    "sender.node",
    "receiver.node",
    "channel",
    "size",
    "text",
    "session",
    "sender",
    "receiver",
)
"""Order of equivalent explanations: the one whose attributes come first here is named first.

*   Builds come first. They differ during a rollout only, and then the change is the likely cause.
*   Relations between places come before single nodes: a relation is a cause, a list of nodes is its effect.
*   Properties of the message come after all places, because in the first seconds a place has received few
    kinds of messages.
*   A single canary comes last. If it is the only one on its node, the node is the likelier cause.
"""


def explain(
    cells: Cells, tolerated_loss: float, aspect: Aspect = Aspect.LIVE, ignored: Collection[str] = ()
) -> Scope:
    """Find out what the failed trials have in common, such as `sender.node=us-1`.

    Returns up to three rules, one for each fault. Trials that meet a rule fail significantly more often than
    others. If trials fail at the same rate everywhere, there is one rule without a condition. If nothing
    stands out, there is no rule.

    Args:
        tolerated_loss: the failure rate, 0 to 1, of a healthy shard.
        aspect: decides which labels are compared.
        ignored: attributes that are not compared.
    """
    counted = {labels: rate for labels, rate in cells.items() if rate.total}
    if not counted:
        return Scope((), Rate(0, 0))
    # A call that no node has answered has an unknown node and build. That is an effect of its failure, so
    # "unknown" must not become a condition.
    ignored_values = [UNKNOWN] if aspect in (Aspect.SESSION, Aspect.CONNECT, Aspect.READ, Aspect.SEND) else []
    names = [name for name in ATTRIBUTES_OF[aspect] if name not in ignored]
    counts = CellCounts(counted, names, ignored_values)
    table = CellTable(counts, counts.every_cell, tolerated_loss)
    rules = _find_rules(table, aspect)
    if any(_names_sender_and_its_node(rule.conjunctions[0]) for rule in rules):
        # Senders take turns, so it is chance which of them has used the node while it failed.
        return explain(cells, tolerated_loss, aspect, ignored=[*ignored, "sender"])
    if not rules and _fails_everywhere(table.all, tolerated_loss):
        everywhere: Conjunction = ()
        return Scope((Rule((everywhere,), table.all),), Rate(0, 0))
    return rated(Scope(tuple(rules), Rate(0, 0)), counted)


def _find_rules(table: CellTable, aspect: Aspect) -> list[Rule]:
    """Find one rule after the other. The cells of each are left out of the next search."""
    rules: list[Rule] = []
    while len(rules) < RULES_MAX:
        extension = table.best()
        if extension is None:
            break
        for part in table.parts(extension, RULES_MAX - len(rules)):
            descriptions = sorted(table.descriptions(part), key=_preference)
            if aspect is Aspect.LEAK:
                # The receiver's node decides to which channels its clients belong. So it is the likelier
                # cause of a leak, and descriptions that name a sender come last.
                descriptions.sort(key=_names_sender)
            rules.append(Rule(tuple(descriptions), table.counts.rate(part)))
            table = table.without(part)
    return rules


def _fails_everywhere(rate: Rate, tolerated_loss: float) -> bool:
    """Return True if all trials together fail so often that this is worth the price of a rule."""
    # The prices of one literal and of a second rate, as in `CellTable._score`.
    price = log(len(ATTRIBUTES)) + 0.5 * log(rate.total)
    return gain(rate, tolerated_loss) > price


def _preference(conjunction: Conjunction) -> tuple[bool, list[int], Conjunction]:
    """Return the key by which equivalent conjunctions are sorted, the best first."""
    # A canary that never had a session has met no build. That is an effect of its failure.
    has_unknown = any(value == UNKNOWN for _, value in conjunction)
    return has_unknown, sorted(PREFERENCE.index(name) for name, _ in conjunction), conjunction


def _names_sender(conjunction: Conjunction) -> bool:
    return any(name in SENDER_ATTRIBUTES for name, _ in conjunction)


def _names_sender_and_its_node(conjunction: Conjunction) -> bool:
    names = {name for name, _ in conjunction}
    return "sender" in names and "sender.node" in names

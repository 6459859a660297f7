"""The keys of `Sum.details` and `Sum.heartbeats`, and the limit on the nodes that they name.

The keys of `Sum.details`, where OUTCOME is TOTAL, FAILED or, for a cell, also each kind of failure:

    (CELL, sender's node, receiver's node, OUTCOME)    (ROUTE, sender, receiver, OUTCOME)
    (FEATURE, attribute, value, OUTCOME)               (UNJUDGED_KEY,)

The keys of `Sum.heartbeats`: (TOTAL,), (FAILED,), (KIND, kind of failure), (ANSWER, text) and (LOOK, oracle,
OUTCOME).
"""

from collections import Counter
from collections.abc import Collection, Iterable

from canary.journal.sums.sum import add_counts

CELL, ROUTE, FEATURE, UNJUDGED_KEY = "cell", "route", "feature", "unjudged"
TOTAL, FAILED, KIND, ANSWER, LOOK = "total", "failed", "kind", "answer", "look"

OTHERS = "others"
"""Stands for the nodes or texts that exceed a limit."""

NODES_MAX = 32
"""The most nodes that the sum of an hour or a day names.

Where nodes come and go, each deploy brings new names.
"""

DetailKey = tuple[str, ...]
"""A key of `Sum.details` or `Sum.heartbeats`."""


def main_nodes(all_details: Iterable[dict[DetailKey, int]]) -> set[str]:
    """Return up to NODES_MAX nodes of the cells.

    First come those with the most failures, and then those with the most deliveries.
    """
    counts = Counter[tuple[str, str]]()
    for details in all_details:
        for key, number in details.items():
            if key[0] == CELL:
                _, sender, receiver, outcome = key
                counts[sender, outcome] += number
                counts[receiver, outcome] += number
    nodes = sorted({node for node, _ in counts} - {OTHERS})
    nodes.sort(key=lambda node: (counts[node, FAILED], counts[node, TOTAL]), reverse=True)
    return set(nodes[:NODES_MAX])


def with_only(nodes: Collection[str], details: dict[DetailKey, int]) -> dict[DetailKey, int]:
    """Return a copy of `details` in which all other nodes are named OTHERS. No count is lost."""
    folded: dict[DetailKey, int] = {}
    for key, number in details.items():
        if key[0] == CELL:
            _, sender, receiver, outcome = key
            key = (
                CELL,
                sender if sender in nodes else OTHERS,
                receiver if receiver in nodes else OTHERS,
                outcome,
            )
        add_counts(folded, {key: number})
    return folded

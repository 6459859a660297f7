"""Finds the failures at nodes that have worked since, so that an alert no longer names these nodes.

For example, the nodes `a` and `b` lose messages, and then `a` is repaired. Once `a` has more successes than
chance explains, it is *healed*, and `diagnosis.py` leaves its failures out of the present.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from math import inf, log
from operator import attrgetter

from canary.events import Kind, Route, Rule
from canary.judge.place.scope import covers, matches
from canary.judge.record.rates import DIFFERENT
from canary.judge.record.trial_record import TrialRecord

HEALED_RATE_MAX = 0.75
"""The highest failure rate that `_healed_nodes` assumes. So even after a total failure, a node needs four
successes in a row to count as healed."""


def healed_failures(alarm: Kind, rule: Rule, trials: Sequence[TrialRecord]) -> Iterator[tuple[Route, float]]:
    """Yield route and due time of each failure in `rule` at a node that has worked since.

    Successes count with any build, so that a rollback heals a node. Whole nodes are judged, because a
    single route has too few trials to show the end of a partial loss.
    """
    place = rule.conjunctions[0]
    place_without_build = tuple((name, value) for name, value in place if not name.endswith(".build"))
    all_labels = {trial.labels for trial in trials}
    tested_labels = {labels for labels in all_labels if matches(place_without_build, labels)}
    covered_labels = {labels for labels in tested_labels if covers(rule, labels)}
    tested = [trial for trial in trials if trial.labels in tested_labels]
    inside = [trial for trial in tested if trial.labels in covered_labels]
    failed = [trial for trial in inside if trial.shows(alarm)]
    if not failed:
        return
    for node_of in (attrgetter("labels.sender.node"), attrgetter("labels.receiver.node")):
        healed_nodes = _healed_nodes(node_of, tested, inside, failed)
        yield from ((trial.route, trial.due_at) for trial in failed if node_of(trial) in healed_nodes)


def _healed_nodes(
    node_of: Callable[[TrialRecord], str],
    tested: Sequence[TrialRecord],
    inside: Sequence[TrialRecord],
    failed: Sequence[TrialRecord],
) -> set[str]:
    """Return the nodes with so many successes since their last failure that the fault there has ended.

    At the failure rate of the rule, chance would not explain these successes. If 75 % failed, that takes 4
    successes. If 20 % failed, it takes 25.

    Args:
        node_of: returns the node at one end of a trial.
        tested: the trials at the place of the rule, with any build.
        inside: those of them that the rule covers.
        failed: those of `inside` that have failed, oldest first. There is at least one.
    """
    # A test is a pair of node and due time, so that a heartbeat counts once at each node.
    failures = {(node_of(trial), trial.due_at) for trial in failed}
    last_failure_at = dict(sorted(failures))  # by node; of its times, the latest one stays
    earliest_at = min(last_failure_at.values())
    later_tests = {(node_of(trial), trial.due_at) for trial in tested if trial.due_at > earliest_at}
    successes = Counter(node for node, due_at in later_tests if due_at > last_failure_at.get(node, inf))
    if not successes:
        return set()
    # The failure rate counts the tests up to the last failure, and one success after it. If all later
    # successes counted, the rate would keep falling while the node works, and so would their evidence.
    tests = {(node_of(trial), trial.due_at) for trial in inside if trial.due_at <= failed[-1].due_at}
    rate = min(len(failures) / (len(tests) + 1), HEALED_RATE_MAX)
    evidence_of_a_success = -log(1 - rate)
    return {node for node, count in successes.items() if count * evidence_of_a_success >= DIFFERENT}

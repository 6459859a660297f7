"""Counts failure rates, and decides whether they differ by more than chance.

contrast      how much two rates differ
last_change   since when the rate of a series of single tests has been steady
stretches     the parts of a series of shares within which they differ only by chance
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from itertools import pairwise
from math import log, sqrt
from statistics import fmean
from typing import NamedTuple

from canary.events import UNKNOWN, Rate, Tried

NEARLY_ALL = 0.95
"""From this share on, a failure counts as total."""


def rates_of[Key](results: Iterable[tuple[Key, bool]]) -> dict[Key, Rate]:
    """Return the failure rate for each key. Each result is a key, and True if its test has failed."""
    counts = Counter(results)
    rates = {}
    for key, _ in counts:
        failed, worked = counts[key, True], counts[key, False]
        rates[key] = Rate(failed, failed + worked)
    return rates


def log_likelihood(rate: Rate, share: float) -> float:
    """Return the logarithm of the chance of these results, if each test fails with the chance `share`."""
    of_failures = rate.missed * log(share) if rate.missed else 0.0
    of_successes = (rate.total - rate.missed) * log(1 - share) if rate.missed < rate.total else 0.0
    return of_failures + of_successes


def contrast(one: Rate, other: Rate) -> float:
    """Return the log-likelihood ratio of two separate failure rates to one common rate.

    It is 0 for equal rates. Two failures of two against none of two give 2.8, and four against four give 5.5.
    """
    both = Rate.sum_of([one, other])
    apart = log_likelihood(one, one.share) + log_likelihood(other, other.share)
    return apart - log_likelihood(both, both.share)


DIFFERENT = 5.5
"""Two rates or two scopes differ if that makes the trials this much likelier, as a logarithm.

Four successes after four failures reach it. A route with a steady partial loss reaches it in about one
evaluation of a hundred."""

STRETCH_CALLS_MIN = 6
"""Calls are samples, so those from before a change count until so many have followed it."""


def last_stretch(calls: Sequence[Tried]) -> Sequence[Tried]:
    """Return the calls since the failure rate last changed outside the nodes that always fail now.

    A load balancer may select such nodes several times in a row by chance, which would look like a change.
    """
    broken = {node for node, (_, is_broken) in _states_of_nodes(calls).items() if is_broken}
    elsewhere = [call for call in calls if call.node not in broken]
    first, _ = last_change([bool(call.error) for call in elsewhere])
    changed = calls[calls.index(elsewhere[first]) :] if first else calls
    return changed if len(changed) >= STRETCH_CALLS_MIN else calls


def since_last_node_change(calls: Sequence[Tried]) -> Sequence[Tried]:
    """Return the calls since a further node began to fail always, or since a node's failure rate changed."""
    onset = next((position for position, call in enumerate(calls) if call.error), 0)
    begins = [begin for begin, _ in _states_of_nodes(calls).values()]
    changes = [begin for begin in begins if onset < begin <= len(calls) - STRETCH_CALLS_MIN]
    return calls[max(changes, default=0) :]


def _states_of_nodes(calls: Sequence[Tried]) -> dict[str, tuple[int, bool]]:
    """Return the named nodes at which all calls fail (True), or whose failure rate has changed (False).

    Each has the position of its first call in that state.
    """
    by_node = defaultdict[str, list[int]](list)
    for position, call in enumerate(calls):
        if call.node != UNKNOWN:
            by_node[call.node].append(position)
    states = {}
    for node, positions in by_node.items():
        failed = [bool(calls[position].error) for position in positions]
        first, _ = last_change(failed)
        if first or all(failed):
            states[node] = positions[first], all(failed[first:])
    return states


def last_change(failed: Sequence[bool]) -> tuple[int, float]:
    """Return the position from which the failure rate has been steady, and by how much it changed there.

    Return (0, 0) if it never changed. The results are split where two rates fit best, and then the later
    part again (binary segmentation).
    """
    first, step = 0, 0.0
    while change := _likeliest_change(failed, first):
        first, step = change
    return first, step


def _likeliest_change(failed: Sequence[bool], first: int) -> tuple[int, float] | None:
    """Return the position and size of the likeliest change after `first`, or None if chance explains it."""
    all_missed = sum(failed[first:])
    if not all_missed:
        return None
    best, best_contrast = None, DIFFERENT
    missed = 0
    for split in range(first + 1, len(failed)):
        missed += failed[split - 1]
        if failed[split] is failed[split - 1]:
            continue  # the best split is never between two equal results
        before = Rate(missed, split - first)
        after = Rate(all_missed - missed, len(failed) - split)
        split_contrast = contrast(before, after)
        if split_contrast >= best_contrast:
            best, best_contrast = (split, abs(after.share - before.share)), split_contrast
    return best


CHANGED = 8.0
"""Two shares differ if separate rates explain their tests e^8 (about 3000) times better than one rate."""

FAILURES_MIN = 5
"""Fewer failed heartbeats show no change."""


class Sample(NamedTuple):
    """The tests of a short time. There is at least one."""

    rate: Rate
    failures: int
    """The number of heartbeats to which the failed tests belong."""


def stretches(samples: Sequence[Sample]) -> list[slice]:
    """Return the stretches in their order. 30 %, 35 %, 90 %, 95 %, 33 % is three, if each has enough tests.

    The method is circular binary segmentation. It finds the *peak*, the consecutive samples with the most
    failures above the mean. If chance does not explain the peak, it cuts the series before and after it, and
    searches each of the three parts again.

    The test for chance is quasi-binomial. A send through a faulty node fails all its deliveries at once, so
    shares can scatter far more than their number of tests suggests. That scatter, the *dispersion*, is
    measured between neighbouring samples. The more they scatter, the more evidence a peak needs.
    """
    found: list[slice] = []
    unsplit = [slice(0, len(samples))]
    while unsplit:
        part = unsplit.pop()
        if part.start == part.stop:
            continue
        if peak := _peak(samples[part]):
            start, stop = part.start + peak.start, part.start + peak.stop
            # The earliest comes last, so that it is popped first.
            unsplit += [slice(stop, part.stop), slice(start, stop), slice(part.start, start)]
        else:
            found.append(part)
    return found


def _peak(samples: Sequence[Sample]) -> slice | None:
    """Return the part with the most failures above the mean, unless chance explains it."""
    rates = [sample.rate for sample in samples]
    whole = Rate.sum_of(rates)
    # With a mean of 50 %, a sample with 8 of 10 has 3 failures above the mean, and one with 2 of 10 has -3.
    # These are multiplied by `whole.total`, so that they are whole numbers.
    excess = [rate.missed * whole.total - whole.missed * rate.total for rate in rates]
    peak = _largest_sum(excess)
    if sum(sample.failures for sample in samples[peak]) < FAILURES_MIN:
        return None
    before, inside, after = rates[: peak.start], rates[peak], rates[peak.stop :]
    # No pair spans an edge of the peak. The step there is the change in question, and not scatter.
    neighbours = [*pairwise(before), *pairwise(inside), *pairwise(after)]
    evidence = contrast(Rate.sum_of(inside), Rate.sum_of([*before, *after]))
    # If 10 heartbeats have failed at 3 receivers each, that is 30 failed tests and 3 copies.
    copies = max(whole.missed / sum(sample.failures for sample in samples), 1.0)
    return peak if evidence >= CHANGED * _dispersion(neighbours, whole.share, copies) else None


def _largest_sum(values: Sequence[int]) -> slice:
    """Return the part with the largest sum, by Kadane's algorithm. It is empty if no value is positive."""
    best, best_sum = slice(0, 0), 0
    start, running = 0, 0
    for position, value in enumerate(values):
        if running <= 0:
            start, running = position, 0
        running += value
        if running > best_sum:
            best, best_sum = slice(start, position + 1), running
    return best


def _dispersion(neighbours: Sequence[tuple[Rate, Rate]], share: float, copies: float) -> float:
    """Return the variance of the shares, as a multiple of that of independent tests.

    It is near 0 if the same routes fail in each round. `copies` is the number of tests that fail with one
    heartbeat. If heartbeats fail at random, the result is about `copies`, so the estimate starts from there.
    """
    multiples = [copies, copies]  # the starting value weighs as much as two pairs of neighbours
    for left, right in neighbours:
        # The variance that the difference of the two shares would have if all tests were independent.
        variance = share * (1 - share) * (1 / left.total + 1 / right.total)
        multiples.append((left.share - right.share) ** 2 / variance)
    # Few neighbours may agree by chance, which would make the estimate too low. So this adds two standard
    # errors. For a mean of n squared differences, one is sqrt(2 / n) of the mean: 8 values double the result.
    return fmean(multiples) * (1 + 2 * sqrt(2 / len(multiples)))

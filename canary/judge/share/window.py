"""Chooses the *window*: the latest tests of heartbeats or probes, from which the present share is computed.

A window is short, so that it follows a change quickly. It grows while it has too few failures for a reliable
share. The *share* is the part of its tests that have failed. A window consists of whole *rounds*, in which
each sender sends once. `_latest_rounds` finds them from the order of the senders, and not from the schedule.

`reading.py` first asks up to which time the tests are decided (`decided_at`), and then for the window that
ends there (`recent_window`). A test is dated by the time at which it was due.
"""

from collections.abc import Iterator, Sequence
from itertools import chain, groupby
from math import inf
from typing import NamedTuple

from canary.events import Kind
from canary.judge.share.rows import Result, count_affected

SHORTEST_S = 6.0
"""The length of a window without an alarm, unless a round is longer."""

USUAL_LONGEST_S, ENOUGH_FAILURES = 60.0, 30
"""With an alarm, a window grows up to this length, until so many heartbeats have failed in it. With that
many, chance changes its share by less than a fifth."""

LONGEST_S, FEWEST_FAILURES = 600.0, 5
"""It grows further only while it has fewer failures than this. `reading.py` passes no older tests."""

STEADY_ROUNDS = 3
"""After so many rounds in a row with a failure, a round without one may follow a repair."""

LATE_MARGIN = 1.2
"""If the latest late message took 10 s, a missing one may still arrive until it is 1.2 times 10 s old."""

ROUNDING_S = 1e-3
"""The limits of a window are due times, which rounding must not move to the other side."""


class Window(NamedTuple):
    """The tests that were due after `from_at` and by `until_at`."""

    results: Sequence[Result]
    from_at: float
    until_at: float
    is_partial: bool = False
    """True if it is so short that some senders have not sent in it. `reading.py` sets it."""

    @property
    def may_span_repair(self) -> bool:
        """True if a steady failure has just stopped, so that the clean rounds would lower its share.

        With x for a round with a failure, oldest first, `x x x . .` fits. `x x .` is too short, and
        `x . x x .` is a failure that skips rounds anyway.
        """
        failed_from_latest = [count_affected(tests) > 0 for tests in _latest_rounds(self.results)]
        failed_rounds = failed_from_latest.count(True)
        clean_rounds = failed_from_latest.count(False)
        are_clean_rounds_last = not any(failed_from_latest[:clean_rounds])
        return clean_rounds > 0 and failed_rounds >= STEADY_ROUNDS and are_clean_rounds_last


def decided_at(results: Sequence[Result], now: float, deadline_s: float) -> float:
    """Return the due time up to which all tests have a result.

    A success is known earlier than a failure, so later tests would make the share too low. If the slowest
    result in `results` took 3 s, the tests of the last 3 s are left out. The deadline limits that time,
    because a test without an arrival has failed by then.
    """
    longest_wait_s = max((result.at - result.due_at for result in results), default=0.0)
    until_at = now - min(longest_wait_s, deadline_s)
    # While messages arrive after their deadline, a missing one of about that age is not decided either.
    may_arrive_from_at = now - LATE_MARGIN * _latest_lateness_s(results)
    for result in results:
        if result.failed is Kind.UNDELIVERED and result.due_at > may_arrive_from_at:
            # End just before this test. `recent_window` adds one `ROUNDING_S` again.
            until_at = min(until_at, result.due_at - 2 * ROUNDING_S)
    return until_at


def _latest_lateness_s(results: Sequence[Result]) -> float:
    """Return the latency of the latest message that has arrived after its deadline, or 0."""
    for result in reversed(results):
        if result.failed is Kind.LATE:
            return result.latency_s or 0.0
    return 0.0


def recent_window(
    results: Sequence[Result],
    since_at: float,
    until_at: float,
    round_s: float,
    has_alarm: bool,
    scaled_at: float = -inf,
) -> Window:
    """Return the latest tests between the two times. `results` are sorted by their due times.

    The window has whole rounds if it can, so that each sender has the same weight. `scaled_at` is when a
    node last came or went. That changes the share of a faulty node, so tests from before that time are used
    only to reach `FEWEST_FAILURES`.
    """
    due = [result for result in results if since_at - ROUNDING_S <= result.due_at <= until_at + ROUNDING_S]
    rounds: list[list[Result]] = []  # the latest first
    failures = 0
    # Add ever older rounds. `tests` is the next one, latest first: `tests[0]` is its latest test, and
    # `tests[-1]` its earliest.
    for tests in _latest_rounds(due):
        length_s = until_at - tests[0].due_at  # without this round
        is_long_enough = length_s >= max(SHORTEST_S, round_s)
        is_old = length_s >= USUAL_LONGEST_S
        is_before_scaling = tests[-1].due_at < scaled_at
        needed = FEWEST_FAILURES if is_old or is_before_scaling else ENOUGH_FAILURES
        if is_long_enough and (failures >= needed or not has_alarm):
            break
        rounds.append(tests)
        # A heartbeat counts once, even if it has failed at several receivers.
        failures += len({(test.sender, test.due_at) for test in tests if test.is_affected})
    # The oldest or the latest round may lack some senders, so that the other senders would weigh more.
    if len(rounds) > 1 and _can_be_left_out(rounds[-1], neighbour=rounds[-2], rest=rounds[:-1]):
        del rounds[-1]
    if len(rounds) > 1 and _can_be_left_out(rounds[0], neighbour=rounds[1], rest=rounds[1:]):
        del rounds[0]
    if not rounds:
        return Window((), since_at, until_at)
    latest_first = list(chain.from_iterable(rounds))
    return _window_of(latest_first[::-1])


def _can_be_left_out(edge: list[Result], neighbour: list[Result], rest: list[list[Result]]) -> bool:
    """Return True if the round at an edge of a window lacks senders, and the rest still shows the failure."""
    is_partial = len(senders(edge)) < len(senders(neighbour))
    return is_partial and count_affected(chain.from_iterable(rest)) > 0


def first_round(results: Sequence[Result], since_at: float) -> Window | None:
    """Return the first test of each route from this time on. None while a route of `results` has none."""
    first_by_route: dict[tuple[str, str], Result] = {}
    for result in results:
        if result.due_at >= since_at - ROUNDING_S:
            first_by_route.setdefault((result.sender, result.canary), result)
    is_complete = all((result.sender, result.canary) in first_by_route for result in results)
    return _window_of(list(first_by_route.values())) if is_complete else None


def senders(results: Sequence[Result]) -> set[str]:
    return {result.sender for result in results}


def _window_of(results: Sequence[Result]) -> Window:
    return Window(results, results[0].due_at - ROUNDING_S, results[-1].due_at + ROUNDING_S)


def _latest_rounds(results: Sequence[Result]) -> Iterator[list[Result]]:
    """Yield the tests in reverse order, in rounds. A round ends before a sender repeats."""
    tests: list[Result] = []
    seen_senders = set[str]()
    for (_, sender), of_heartbeat in groupby(reversed(results), lambda test: (test.due_at, test.sender)):
        if sender in seen_senders:
            yield tests
            tests = []
            seen_senders = set()
        tests += of_heartbeat
        seen_senders.add(sender)
    if tests:
        yield tests

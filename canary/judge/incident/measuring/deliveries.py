"""Reads the deliveries that were due from the record, for `current`, `worst` and `deliveries` of a failure.

While sends and sessions work, they are the tests of the row receive.
"""

from collections import defaultdict, deque
from collections.abc import Sequence
from math import floor, inf
from statistics import fmean

from canary.events import UNACCEPTED, Aspect, Excuse, FailureRecord, Kind, Live, Rate, Verdict
from canary.judge.incident.measuring.heartbeats import HeartbeatTests, result_of
from canary.judge.results.result import Result

SUMS_KEPT = 120
"""One for each evaluation. A failure with another cause is found and taken back sooner."""


def due_deliveries(tests: HeartbeatTests, failure: FailureRecord, from_at: float) -> list[Result]:
    """Failed sends and lost sessions count once the failure has their alarm. They may be a restart."""
    counts_sessions = Kind.DETACHED in failure.kinds
    counts_sends = counts_sessions or not UNACCEPTED.isdisjoint(failure.kinds)
    sends = tests.records(Aspect.SEND, from_at) if counts_sends else ()
    unsent, results = {one.heartbeat: one.fault for one in sends}, []
    for record in tests.records(Aspect.LIVE, from_at):
        kind = unsent.get(record.heartbeat) or tests.missed_as(record)
        if counts_sessions and record.excuse is Verdict.DETACHED:
            kind = Kind.DETACHED
        if kind or record.live is Live.ARRIVED:
            results.append(result_of(record, kind))
    members = [one.name for one in tests.timeline.members(tests.shard)]
    refused = {one.route.sender for one in sends if one.fault is Kind.REJECTED}
    for skip in (one for one in tests.history.skipped if one.due_at >= from_at and one.sender in members):
        is_waiting = skip.cause is None and skip.sender in refused  # as the refusal has asked it to
        if is_waiting or (counts_sessions and skip.cause is Excuse.NO_SESSION):
            results += (Result(skip.due_at, skip.at, to, Kind.DETACHED, sender=skip.sender) for to in members)
    are_some_down = any(not outage.is_total for outage in failure.outages)
    if failure.kind in UNACCEPTED or are_some_down:  # other agents would add only the sends that have worked
        results = [one for one in results if one.sender in tests.timeline.canaries]
    return tests.in_order(results)


def probe_results(tests: HeartbeatTests, failure: FailureRecord, from_at: float) -> list[Result]:
    """Return a test for each user that had to see the result of a probe. A wrong result has failed too.

    For a leak, each outsider counts instead, because the members only prove that the message was sent.
    """
    if failure.kind is Kind.MISDELIVERED:
        return tests.in_order(result_of(one, one.fault) for one in tests.records(Aspect.LEAK, from_at))
    unsent, results = {one.heartbeat: one.fault for one in tests.records(Aspect.SEND, from_at)}, []
    for record in tests.records(Aspect.LIVE, from_at):
        kind = unsent.get(record.heartbeat) or tests.missed_as(record) or record.fault
        if kind or record.live is Live.ARRIVED:
            results.append(result_of(record, kind))
    return tests.in_order(results)


class Mean:
    """The deliveries of one shard from the onset on. It sums up old rounds, which the record will drop."""

    def __init__(self) -> None:
        self.rate = Rate(0, 0)
        self._sums = deque([(-inf, self.rate)], maxlen=SUMS_KEPT)
        """Each has all rounds up to its time."""

    @property
    def summed_at(self) -> float:
        return self._sums[-1][0]

    def take_back(self, after_at: float) -> None:
        """Drop the rounds after this time. What seemed to be a relapse may have been another incident."""
        while len(self._sums) > 1 and self.summed_at > after_at:
            self._sums.pop()
            _, self.rate = self._sums[-1]

    def count(
        self, results: Sequence[Result], from_at: float, until_at: float, final_at: float, round_s: float
    ) -> None:
        """Count the whole rounds between the first two times, and sum up those that ended by `final_at`.

        A route counts once in a round, because extra heartbeats would give the first seconds more weight.
        """
        _, summed = self._sums[-1]
        cells = defaultdict[tuple[int, str, str], list[bool]](list)
        for one in results:
            cells[floor((one.due_at - from_at) / round_s), one.sender, one.canary].append(bool(one.failed))

        def with_rounds(rounds: int) -> Rate:
            shares = [fmean(failed) for (number, _, _), failed in cells.items() if 0 <= number < rounds]
            return Rate.sum_of([summed, Rate(round(sum(shares)), len(shares))])

        self.rate = with_rounds(floor((until_at - from_at) / round_s))
        if (final := floor((min(until_at, final_at) - from_at) / round_s)) > 0:
            self._sums.append((from_at + final * round_s, with_rounds(final)))

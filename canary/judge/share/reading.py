"""One failure on one shard at one moment: its times, its alarms, and which of its tests count as now.

`measure` makes a new `Reading` at each evaluation. From it, `present_rows.py` makes the *rows* of an alert:
connect, send, receive and history. `totals.py` adds its tests to the counts of the whole failure.

A *round* is the time in which each sender sends once (`round_s`). A *window* is the latest rounds, from which
a row's present share is computed. It ends where all tests are *decided*, that is, have their result.

Times that end in `_at` are monotonic. Adding `offset_s` gives the Unix times that end in `_wall`.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Sequence
from functools import cache
from math import inf

from msgspec.structs import replace

from canary.events import Activity, Kind, ResultRow
from canary.judge.record.outline import Outline
from canary.judge.share.heartbeats import HeartbeatTests
from canary.judge.share.rows import ACTIVITIES, Alarms, Result, count_affected
from canary.judge.share.window import (
    LONGEST_S,
    SHORTEST_S,
    Window,
    decided_at,
    first_round,
    recent_window,
    senders,
)
from canary.judge.timeline import restarts
from canary.judge.timeline.nodes import Placement

FAR_ABOVE = 2.0
"""A send or another call is slow only if it takes more than this multiple of its usual time."""


class Reading:
    """One failure on one shard at the time `now`.

    `alarms` has the kinds of failure of this incident (`own`), and those of the shard's other incidents
    (`other`). `tolerated_s` is `tolerated_latency`. `changed_at` is when the share or the place last changed.
    """

    def __init__(
        self,
        tests: HeartbeatTests,
        failure: Outline,
        alarms: Alarms,
        tolerated_s: float,
        changed_at: float,
        now: float,
    ) -> None:
        self.tests = tests
        self.timeline = tests.timeline
        self.shard = tests.shard
        self.round_s = tests.round_s
        self.failure = failure
        self.alarms = alarms
        self.now = now
        self.tolerated_s = tolerated_s
        self.offset_s = tests.timeline.wall_offset_s
        self.onset_at = failure.onset_wall - self.offset_s
        self.since_at = failure.since_wall - self.offset_s
        """When the present failure began. After a relapse, that is later than the onset."""
        self._changed_at = max(changed_at, self.since_at)
        self.alarmed_kinds = alarms.own | alarms.other
        """The kinds of failure that have an alarm on the shard, of any incident."""
        self._placements = tests.timeline.placements[tests.shard]

    @property
    def last_failure_at(self) -> float:
        """When the last failed test was due. It is inf for a record that has no last failure yet."""
        return (self.failure.last_failure_wall or inf) - self.offset_s

    def has_alarm(self, activity: Activity) -> bool:
        return any(ACTIVITIES[kind] is activity for kind in self.alarmed_kinds)

    def heartbeat_tests(self, activity: Activity, from_at: float, usual_s: float | None) -> list[Result]:
        """Return the tests of the row send or receive from `from_at` on. `usual_s` is its usual latency."""
        if activity is Activity.RECEIVE:
            is_slowdown = Kind.LATE in self.alarmed_kinds and Kind.UNDELIVERED not in self.alarmed_kinds
            return self.tests.deliveries(from_at, is_slowdown)
        # The latency bound of a route is made for deliveries, so a slow send must also be far above usual.
        sends = [send for send in self.tests.sends(from_at) if not self.is_by_restart(activity, send)]
        return [_slow_only_above(send, FAR_ABOVE * (usual_s or 0.0)) for send in sends]

    def is_by_restart(self, activity: Activity, call: Result) -> bool:
        """Return True for a failed call that a restart explains. If the row has an alarm, none does."""
        if not call.failed or self.has_alarm(activity) or not self.timeline.gaps[self.shard]:
            return False
        return restarts.excuses_call(self.timeline, call.canary, call.due_at, call.at, self.now)

    def evenly(self, results: Sequence[Result]) -> Sequence[Result]:
        """Leave out tests, so that each node behind a load balancer has the same weight."""
        return evenly(results, self._placements.oldest_first)

    def read_from_at(self, last_from_wall: float) -> float:
        """Return the earliest due time that the next window needs, less a margin of two rounds.

        A window only moves forward. So it begins no earlier than the last one (`last_from_wall`), than
        the present failure, or than `LONGEST_S` ago.
        """
        last_from_at = last_from_wall - self.offset_s
        return max(last_from_at, self.since_at, self.now - LONGEST_S) - 2 * self.round_s

    def is_of_present_failure(self, wall: float) -> bool:
        """Return False for a time before the present failure began, such as one before a relapse."""
        return wall >= self.failure.since_wall

    def window(self, results: Sequence[Result], has_alarm: bool, can_keep_last: bool) -> Window | None:
        """Return the tests that count as now, or None if the caller must keep its last figures.

        The window normally has only tests since the share or the place last changed. `can_keep_last` is True
        if the last figures show the present failure. During an alarm, they then stay if some senders were not
        tested since the change, or if a steady failure has just stopped: the clean rounds after a repair
        would lower its share.
        """
        until_at = decided_at(results, self.now, self.tests.deadline_s)
        scaled_at = self._scaled_at(until_at)

        def window_between(since_at: float, end_at: float) -> Window:
            return recent_window(results, since_at, end_at, self.round_s, has_alarm, scaled_at)

        window = window_between(self._changed_at, until_at)
        has_just_changed = until_at < self._changed_at + self.round_s
        is_partial = has_just_changed and senders(window.results) != senders(results)
        # Some senders have no decided test since the change. The first test of each route is then enough.
        if is_partial and (first := first_round(results, self._changed_at)):
            window = first
            is_partial = False

        if has_alarm and can_keep_last:
            return None if is_partial or window.may_span_repair else window

        # There is nothing to keep. So look further back, and then at undecided tests, until a failure shows.
        if is_partial or (has_alarm and not count_affected(window.results)):
            window = window_between(self.since_at, until_at)
        if has_alarm and not count_affected(window.results):
            window = window_between(self.since_at, self.now)
        return window._replace(is_partial=is_partial)

    def _scaled_at(self, until_at: float) -> float:
        """Return when a node last came or went, for a window that ends at `until_at`.

        That changes the share of a faulty node, so the window avoids earlier tests. A change is ignored until
        the shortest window fits after it.
        """
        return self._placements.nodes_changed_at(until_at - max(SHORTEST_S, self.round_s))

    def dated(self, row: ResultRow, window: Window) -> ResultRow:
        return replace(
            row, from_wall=window.from_at + self.offset_s, until_wall=window.until_at + self.offset_s
        )


def _slow_only_above(result: Result, bound_s: float) -> Result:
    return result if (result.latency_s or 0.0) > bound_s else result._replace(is_slow=False)


def evenly(results: Sequence[Result], placements: Sequence[Placement]) -> Sequence[Result]:
    """Return the tests of equally many clients on each node. `placements` has their nodes at each time.

    Three clients on two nodes would otherwise measure 33 % or 67 % for a fault of one node.

    A client is left out only if another on its node has the same result, so that a fault of one connection
    is never hidden. Where the weights make no difference, as in a total failure, all tests count.
    """
    affected = [result for result in results if result.is_affected]
    if not 0 < len(affected) < len(results) or not any(placement.node_of for placement in placements):
        return results
    affected_receivers = {result.canary for result in affected}
    affected_senders = {result.sender for result in affected}
    begins_at = [placement.from_at for placement in placements]

    @cache
    def surplus_clients(placement_number: int) -> set[str]:
        """Return the clients whose tests are left out while this placement holds.

        Of the clients with the same node and the same result, as many stay as the emptiest node has.
        """
        node_of = placements[placement_number].node_of
        fewest = min(Counter(node_of.values()).values(), default=0)
        alike = Counter[object]()
        surplus = set[str]()
        for client, node in node_of.items():
            node_and_result = node, client in affected_receivers, client in affected_senders
            alike[node_and_result] += 1
            if alike[node_and_result] > fewest:
                surplus.add(client)
        return surplus

    counted = []
    for result in results:
        placement_number = max(bisect_right(begins_at, result.due_at) - 1, 0)
        surplus = surplus_clients(placement_number)
        if result.sender not in surplus and result.canary not in surplus:
            counted.append(result)
    return counted if 0 < count_affected(counted) < len(counted) else results

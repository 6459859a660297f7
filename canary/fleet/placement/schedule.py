"""Decides when canary tests whether clients can connect.

A test is a short session beside the one that a canary keeps. It also finds nodes, and shows which get no new
connections. Any other new session of a *member*, a canary that is in the channels, counts as a test too.
There are four reasons for a test:

    reason     when                                     who tests
    regular    at a fixed pace                          one member
    burst      for `BURST_S` after a failed attempt     all members, at `BURST_EVERY_S`
    follow-up  after the burst, until the doubt ends    the canaries that have failed, at a slower pace
    round      during an alarm, or on request           a few members, once each

An alert states whether clients can connect, from the tests of the last half minute. Rounds make sure that it
has some. They are not the rounds of heartbeats.

All but the regular tests are *extra*, and count against the shard's budget of extra traffic.
`SessionPlacement` asks `is_due` and `extra`, begins the tests, and reports to the `note_` methods.
"""

from collections.abc import Callable, Sequence
from math import inf

import trio

from canary.drivers.codes import is_rate_limit
from canary.events import Tried
from canary.fleet.client import Client
from canary.judge.share.calls import RETEST_S, RETESTED_MIN

BURST_S = 60.0
"""The length of the burst that follows the first failure at a node."""

BURST_EVERY_S = 2.0
"""During a burst, each member tests at this interval."""

WORKING_EVERY_S = 5.0
"""The interval of a follow-up, if the canary's latest test has succeeded.

After a total failure, the judge needs 24 successes to end the incident. At this pace they take two minutes.
That is the default of `resolve_hold`, the time for which a recovery must last in any case."""

FAILING_EVERY_S = 20.0
"""The interval if that test has failed. A chat that refuses sessions is often overloaded."""

SAMPLE_EVERY_S = 10.0
"""Replaces `FAILING_EVERY_S` behind a load balancer. Each attempt there may reach another node, so it takes
several to measure the share that fails, and to notice that this share grows."""


class ConnectSchedule:
    """For the canaries of one region on one shard.

    Args:
        every_s: the time between two regular tests. inf: there are none.
        is_in_doubt: returns whether the judge has failed attempts that are undecided, suspected or paging.
    """

    def __init__(self, clients: Sequence[Client], every_s: float, is_in_doubt: Callable[[], bool]) -> None:
        now = trio.current_time()
        self._every_s = every_s
        self._is_in_doubt = is_in_doubt
        self._tried_at = dict.fromkeys(clients, -inf)
        """When each canary began its latest attempt."""
        self._tested_at = now
        """When the latest attempt of any member began."""
        senders = sum(client.canary.sends for client in clients if client.is_serving)
        self._round_size = max(senders, RETESTED_MIN)
        """So many members test in a round: one for each sender, and at least `RETESTED_MIN`."""
        self._round_from = -inf
        """Tests from this time on count for the round."""
        self._burst_until = -inf
        self._alarm_from = inf
        """The onset of the alarm that needs rounds. inf: there is none."""
        self._is_failing: dict[Client, bool] = {}
        """For each canary that has failed since the doubt began, whether its latest attempt has."""
        self._failing_nodes: set[str] = set()
        """The nodes that have failed since then. Only the first failure at each begins a burst."""
        if is_in_doubt():  # an earlier run has left a failure open
            self._burst_until = now + BURST_S
            self._is_failing = {client: False for client in clients if client.is_serving}

    def note_attempt(self, client: Client, began_at: float) -> None:
        self._tried_at[client] = max(self._tried_at[client], began_at)
        if client.canary.member:  # an outsider opens no channel, so it may connect where no user can
            self._tested_at = max(self._tested_at, began_at)

    def note_result(self, client: Client, attempt: Tried) -> None:
        self.note_attempt(client, attempt.began_at)
        if attempt.excused or is_rate_limit(attempt.code):
            return  # a rate limit speeds up nothing, and the driver waits as long as the chat asks
        if attempt.error or client in self._is_failing:
            self._is_failing[client] = bool(attempt.error)
        if attempt.error and attempt.node not in self._failing_nodes:
            self._failing_nodes.add(attempt.node)
            self._burst_until = attempt.at + BURST_S

    def request_round(self, from_at: float) -> None:
        """Have some members test, unless enough have done so since this time."""
        self._round_from = max(self._round_from, from_at)

    def note_alarm(self, onset_at: float) -> None:
        """Repeat rounds while an alarm lasts. Pass inf when it is over."""
        self._alarm_from = onset_at

    def is_due(self, now: float) -> bool:
        """Return True if a regular test is due."""
        return now >= self._tested_at + self._every_s

    def members(self) -> list[Client]:
        """Return the members that have a session. The first has waited longest for its test."""
        members = [client for client in self._tried_at if client.canary.member]
        attached = [client for client in members if client.attached]
        return sorted(attached, key=self._tried_at.__getitem__)

    def is_in_burst(self, now: float) -> bool:
        """Return True during the quick tests after a failure."""
        return now < self._burst_until

    def is_urgent(self, now: float) -> bool:
        """Return True while an alarm or an alert waits for the extra tests."""
        return self.is_in_burst(now) or bool(self._due_for_round(now))

    def extra(self, now: float) -> list[Client]:
        """Return the canaries whose extra test is due, the most urgent first."""
        return list(dict.fromkeys([*self._due_for_failure(now), *self._due_for_round(now)]))

    def _due_for_failure(self, now: float) -> list[Client]:
        """Return the canaries whose test of the burst, or whose follow-up, is due.

        If a follow-up is due and the judge has no doubt left, this forgets the failures, which ends them all.
        """
        if self.is_in_burst(now):
            intervals_s = dict.fromkeys([*self.members(), *self._is_failing], BURST_EVERY_S)
            return self._overdue(intervals_s, now)
        intervals_s = {client: self._interval_s(client) for client in self._followed()}
        due = self._overdue(intervals_s, now)
        if due and not self._is_in_doubt():  # the failure is over
            self._is_failing.clear()
            self._failing_nodes.clear()
            return []
        return due

    def _followed(self) -> list[Client]:
        """Return the canaries that make follow-ups.

        Behind a load balancer, the attempts of members show the same as those of the others, and only they
        count for the share. So the others leave them the budget, which timeouts make small.
        """
        failing = [client for client, is_failing in self._is_failing.items() if is_failing]
        if any(client.canary.member and client.canary.is_balanced for client in failing):
            return [client for client in self._is_failing if client.canary.member]
        return list(self._is_failing)

    def _interval_s(self, client: Client) -> float:
        if not self._is_failing[client]:
            return WORKING_EVERY_S
        return SAMPLE_EVERY_S if client.canary.is_balanced else FAILING_EVERY_S

    def _overdue(self, intervals_s: dict[Client, float], now: float) -> list[Client]:
        due = [client for client, every_s in intervals_s.items() if now >= self._tried_at[client] + every_s]
        return sorted(due, key=self._tried_at.__getitem__)

    def _due_for_round(self, now: float) -> list[Client]:
        """Return the members that must still test for the round. During an alarm, renew the request first."""
        if self._alarm_from < inf:
            # A test counts only if it is from after the onset, and no older than `RETEST_S`.
            self.request_round(max(self._alarm_from, now - RETEST_S))
        # `_round_from` can be `RETEST_S` old when it is requested. The request then lasts as long again.
        if now > self._round_from + 2 * RETEST_S:
            return []
        members = self.members()
        untested = [client for client in members if self._tried_at[client] < self._round_from]
        tested = len(members) - len(untested)
        lacking = self._round_size - tested
        return untested[: max(lacking, 0)]

"""Checks what else has happened on the shards of an incident, before its successes count as an end.

The two results go into the `Doubts` of `course.py`:

    may_still_fail   something else has failed since, so the incident cannot become recovering
    is_unseen        the failure can no longer show, so the incident pauses

A *trial* is the result of one test. A *call* is an attempt to connect or a read. A failed call is *held* for
up to half a minute before it becomes a trial, because a restart may explain it (`ledger/calls.py`). So the
checks also read the calls themselves.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from math import inf

from canary.events import ASPECTS, Aspect, FailureRecord, Kind, Live
from canary.judge.incident.ending.undelivered_end import OVERTAKEN_S
from canary.judge.incident.timing import TrialTiming
from canary.judge.ledger.calls import CALL_RULES
from canary.judge.place.scope import conditions
from canary.judge.place.suspects import scope_nodes
from canary.judge.record.failed_calls import FailedCalls
from canary.judge.record.history import TrialHistory
from canary.judge.timeline import absences

RETEST_MAX_S = 18.0
"""The longest wait after the last failed trial until the place of the failure counts as tested again."""

CALLS_S = 15.0
"""A failed renewal or read keeps an incident from recovering for this long. The next one may need 10 s to
time out."""


class DoubtChecks:
    """The argument `beside` always has the records of the other open incidents on a shard of `failure`."""

    def __init__(
        self, history: TrialHistory, failed_calls: FailedCalls, timing: TrialTiming, wall_offset_s: float
    ) -> None:
        self._history = history
        self._failed_calls = failed_calls
        self._timing = timing
        self._timeline = timing.timeline
        self._wall_offset_s = wall_offset_s

    def is_unseen(self, failure: FailureRecord, beside: Sequence[FailureRecord], now: float) -> bool:
        """Return True if the failure no longer shows, although no trials have shown its end.

        That is so in two cases. Its shards are down in another incident, so that nothing can be tested. Or it
        is a failure of calls, and these no longer fail, but the last failures may still be held.
        """
        is_down = any(
            neighbour.is_failing and set(neighbour.down_shards) >= set(failure.shards) for neighbour in beside
        )
        if is_down and not failure.outages:  # the nodes that are down are not its own finding
            return True
        if any(outage.is_total for outage in absences.outages(self._timeline, failure.shards, now)):
            return False  # the calls have stopped only because no canary has a session
        is_of_calls = all(ASPECTS[kind] in CALL_RULES for kind in (failure.kind, *failure.also))
        return is_of_calls and self._failed_calls.have_stopped(failure.shards, now - CALLS_S)

    def may_still_fail(
        self,
        failure: FailureRecord,
        beside: Sequence[FailureRecord],
        paging: Mapping[str, Collection[Kind]],
        now: float,
    ) -> bool:
        """Return True if something that has not paged yet has failed since the incident's last failure.

        A node that returns from a freeze may have sessions again, and deliver nothing. That is no recovery.
        `paging` has the kinds that have paged on each shard.
        """
        if not failure.is_failing or failure.last_failure_wall is None:
            return False
        last_at = failure.last_failure_wall - self._wall_offset_s
        if now < last_at + self._retest_wait_s(failure):
            return True
        doubtful_kinds = set[Kind]()
        for shard in failure.shards:
            doubtful_kinds |= self._failures_after(shard, last_at, now).difference(paging.get(shard, ()))
            if shard in self._timeline.balanced:
                doubtful_kinds.update(self._doubtful_calls(failure, shard, now))
        if all(neighbour.has_stopped for neighbour in beside):
            return bool(doubtful_kinds)
        # Another incident still fails, and probably causes the kinds that this one never had.
        return not doubtful_kinds.isdisjoint(failure.kinds)

    def _retest_wait_s(self, failure: FailureRecord) -> float:
        """Return how long it may take after its last failure until the same place is tested again."""
        attributes = {attribute for attribute, _ in conditions(failure.scope)}
        names_one_canary = "sender" in attributes or "receiver" in attributes
        if names_one_canary:
            return RETEST_MAX_S  # the failure may only be out of sight, because the canary has moved
        has_calls = any(ASPECTS[kind] in CALL_RULES for kind in failure.kinds)
        is_balanced = not self._timeline.balanced.isdisjoint(failure.shards)
        if has_calls and is_balanced:
            return RETEST_MAX_S  # a further call must first reach the faulty node, and then time out
        # A session returns within a period after its last failure, and gets its first heartbeat within
        # another.
        return min(2 * self._timing.period_s(failure.shards) + OVERTAKEN_S, RETEST_MAX_S)

    def _doubtful_calls(self, failure: FailureRecord, shard: str, now: float) -> Iterator[Kind]:
        """Yield the kinds of failure of calls that may go on behind a load balancer.

        A kind may if one of its calls has failed so recently that it is still held. It also may if
        the last call at a node of the scope has failed: the later successes were all at other nodes.
        """
        connected_nodes = {session.node for session in self._timeline.open_sessions(shard)}
        blamed_nodes = connected_nodes.intersection(scope_nodes(failure.scope))
        for aspect, rule in CALL_RULES.items():
            # `outlast` is the time for which a failed call is held, as a multiple of `session_down_s`.
            held_s = rule.outlast * self._timing.session_down_s([shard]) + self._timing.period_s([shard])
            last_errors = {call.node: call.error for call in self._history.calls[shard, aspect]}
            is_untested = rule.kind in failure.kinds and any(last_errors.get(node) for node in blamed_nodes)
            if is_untested or self._has_failed_call(shard, aspect, after_at=now - held_s):
                yield rule.kind

    def _has_failed_call(self, shard: str, aspect: Aspect, after_at: float) -> bool:
        return aspect in self._failed_calls.since(shard, began_after=-inf, failed_after=after_at)

    def _failures_after(self, shard: str, at: float, now: float) -> set[Kind]:
        """Return the kinds of the recent failures after `at`, also of those that are not certain yet."""
        period_s = self._timing.period_s([shard])
        failed_calls = self._failed_calls.since(shard, began_after=at + period_s, failed_after=now - CALLS_S)
        kinds = {CALL_RULES[aspect].kind for aspect in failed_calls}
        # A period and a deadline are enough for each route to have a result.
        from_at = max(at, now - period_s - self._timing.heartbeats.of(shard).deadline_s)
        for trial in self._history.since(Aspect.LIVE, from_at) + self._history.since(Aspect.SEND, from_at):
            if trial.labels.shard != shard:
                continue
            # Only own heartbeats count as awaited. One of another agent may have arrived, and still wait for
            # the next one, which names its node.
            is_awaited = trial.live is Live.EXPECTED and trial.route.sender in self._timeline.canaries
            if trial.shows(Kind.UNDELIVERED) or (is_awaited and trial.due_at < now - OVERTAKEN_S):
                kinds.add(Kind.UNDELIVERED)
            else:
                kinds.update(trial.failed)
        return kinds - {Kind.LATE}  # a healthy shard has slow arrivals too

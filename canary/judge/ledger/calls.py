"""Turns the calls that are no heartbeats into trials: new connections, and reads of store and replay.

A node that restarts first *drains*: it refuses such calls (`Tried`) for a while, and then ends its sessions.
Two rules keep that and short disturbances from paging. `down_s` is the setting `session_down`, usually 10 s.

*   A failure is *held*: for `down_s` if it is a read, and three times as long if it is an attempt to connect.
    It counts only if the canary's session outlasts it. If the session ends or is silent, the node or the way
    to it is down, and the trials of the session report that.
*   Failures that follow each other within `down_s` are a *burst*. Those in its first `down_s` seconds count
    once, because one disturbance fails all calls that it meets.

For example, a read fails at 0 s and is held. If the session ends at 8 s, a restart may explain both, and the
read is discarded. Otherwise it becomes a failed trial at 10 s, if the session has received data since 0 s.

The wait ends early once no drain can explain the failure:

*   Attempts to connect have failed in a *streak* for longer than the wait, and no session has ended. The next
    run of the agent continues the streak, so that short scheduled runs can page too.
*   The node is *refusing*: it is behind a load balancer, and has refused calls for `REFUSING` times `down_s`.
    A load balancer would have stopped using a node that drains. The way in counts as such a node.

To judge a further kind of call, give it an `Aspect`, a `Kind` with a weight, and an entry in `CALL_RULES`.
"""

from collections import defaultdict, deque
from collections.abc import Mapping
from math import inf
from typing import NamedTuple

from msgspec.structs import replace

from canary.events import (
    Aspect,
    CanaryName,
    Detached,
    Kind,
    Labels,
    Stalled,
    Trial,
    Tried,
)
from canary.events.fleet_memory import Refusals
from canary.judge.ledger.call_places import CallPlaces
from canary.judge.ledger.call_series import REFUSING, CallSeries, HeldCall, RefusalMemory
from canary.judge.ledger.failing_reads import FailingReads
from canary.judge.ledger.presence import Presence
from canary.judge.ledger.reached import FailureStreak
from canary.judge.timeline.restarts import DRAINING


class CallRule(NamedTuple):
    """How the calls of one aspect are judged."""

    kind: Kind
    outlast: float
    """For how long the session must outlast a failure, as a multiple of `down_s`."""


GAP_MAX_S = 90.0
"""Two failed calls that are further apart are unrelated. A canary whose calls fail tries again within a
minute."""

CALL_RULES = {
    Aspect.CONNECT: CallRule(Kind.UNCONNECTABLE, outlast=DRAINING),
    Aspect.READ: CallRule(Kind.UNREADABLE, outlast=1),
}

STALL_MARGIN_S = 1.0
"""A stall also excuses the calls that failed this long before it. A fault of the machine is reported once a
second."""


class CallJudge:
    """Judges the calls of all canaries. `observe` and `advance` return the trials that have become certain.

    `presences` are the sessions, which the caller keeps up to date. `down_s` is the setting `session_down`,
    and `own_down_s` that of each shard which has another. Pass each call to `observe`, and each end of a
    session and each stall to `excuse`. Call `advance` once in each period.
    """

    def __init__(
        self, presences: Mapping[CanaryName, Presence], down_s: float, own_down_s: Mapping[str, float] = {}
    ) -> None:
        self._presences = presences
        self._down_s = defaultdict(lambda: down_s, own_down_s)
        self._usual_down_s = down_s
        self._series: dict[tuple[str, Aspect], CallSeries] = {}
        """The recent calls by shard and aspect, which is connect or read. Only kept after a failure."""
        self._places = CallPlaces(presences)
        self._failing_reads = FailingReads()
        self._stalled_at = -inf
        self._memory = RefusalMemory({}, wall_offset_s=0.0)

    def resume(self, stored: dict[str, dict[str, Refusals]], wall_offset_s: float) -> None:
        """Continue with `FleetMemory.refusals`, and update it in place from now on."""
        self._memory = RefusalMemory(stored, wall_offset_s)

    def is_undecided(self, shard: str) -> bool:
        """Return True if failed attempts to connect are still held, or were so in the run before."""
        series = self._series.get((shard, Aspect.CONNECT))
        return shard in self._memory.earlier or (series is not None and bool(series.held))

    def _continue_earlier_run(self, now: float) -> None:
        """Continue the refusals of the run before as series of this run."""
        for shard, series in self._memory.take_earlier(self._down_s, kept_until=now + GAP_MAX_S).items():
            self._series[shard, Aspect.CONNECT] = series

    # --- facts

    def observe(self, call: Tried) -> list[Trial]:
        """Process a call. A success is a trial at once, unless it must wait behind a held failure."""
        if self._memory.earlier:
            self._continue_earlier_run(call.at)
        presence = self._presences.get(call.canary)
        is_own_fault = call.excused or call.remedy  # of the agent, or of its configuration
        if presence is None or is_own_fault:
            return []
        if call.error:
            self._hold_failure(call, presence)
            return []
        return self._observe_success(call, presence)

    def _hold_failure(self, call: Tried, presence: Presence) -> None:
        """Hold a failed call, unless a stall or a time without a session overlaps it."""
        unwatched_until = max(self._stalled_at, presence.attached_since)
        if presence.session is None or call.began_at <= unwatched_until:
            return
        if call.oracle is not None:
            self._failing_reads.note_failure(call.canary, call.oracle, call.at)
        held = HeldCall(call, self._places.end_of(call, presence))
        shard = presence.canary.shard
        series = self._series.setdefault((shard, call.aspect), CallSeries(self._down_s[shard]))
        if presence.canary.is_at_way_in:  # a shard's longer time is for the lag of its list of nodes
            series.refusing_s = min(series.refusing_s, REFUSING * self._usual_down_s)
        series.streak = series.streak.after(call, series.down_s)
        series.kept_until = call.at + max(series.down_s, GAP_MAX_S)
        if presence.canary.is_balanced or presence.canary.is_at_way_in:
            series.reached.observe(call, held.end.node)
        series.held.append(held)

    def _observe_success(self, call: Tried, presence: Presence) -> list[Trial]:
        if call.oracle is not None:
            self._failing_reads.note_success(call.canary, call.oracle)
            if call.at < self._failing_reads.last_failure_at(call.canary) + GAP_MAX_S:
                return []  # its other oracle still fails: a working replay shows no repair of the store
        held = HeldCall(call, self._places.end_of(call, presence))
        series = self._series.get((presence.canary.shard, call.aspect))
        if series is None:
            return [self._trial(held)]
        # Only a member of the channels shows that a node accepts calls. Another canary opens no channel, so
        # it may connect where no user can.
        if (presence.canary.is_balanced and presence.canary.member) or presence.canary.is_at_way_in:
            series.reached.observe(call, held.end.node)
        if series.held:
            series.held.append(held)
            return []
        return [self._trial(held)]

    def excuse(self, fact: Detached | Stalled) -> None:
        """Discard the held failures that the end of a session, or a stall of the agent, explains."""
        if isinstance(fact, Stalled):
            self._stalled_at = max(self._stalled_at, fact.at)
        for (shard, _), series in self._series.items():
            series.held = deque(held for held in series.held if not _excuses(fact, held.call))
            if self._ends_streak(fact, shard):
                series.streak = FailureStreak()

    def _ends_streak(self, fact: Detached | Stalled, shard: str) -> bool:
        """Return True for a stall, and for the end of a session on this shard.

        Either may explain the failures so far, so later ones do not continue their streak.
        """
        if isinstance(fact, Stalled):
            return True
        presence = self._presences.get(fact.canary)
        # A `Detached` with an `attempt` is a failed attempt to connect, which has ended no session.
        return fact.attempt is None and presence is not None and presence.canary.shard == shard

    # --- the end of the wait

    def advance(self, now: float) -> list[Trial]:
        """Return the trials whose wait is over, and store the refusals for the next run."""
        if self._memory.earlier:
            self._continue_earlier_run(now)
        trials = []
        for (shard, aspect), series in list(self._series.items()):
            trials += self._release(shard, series, now)
            if not series.held and now > series.kept_until:
                del self._series[shard, aspect]
                if aspect is Aspect.CONNECT:
                    self._memory.forget(shard)
            elif aspect is Aspect.CONNECT:
                self._memory.store(shard, series, now)
        return trials

    def _release(self, shard: str, series: CallSeries, now: float) -> list[Trial]:
        """Return the trials of the held calls that need not wait any longer, in their order.

        So a failure that must wait blocks the calls behind it.
        """
        trials = []
        while series.held:
            held = series.held[0]
            must_wait = self._must_wait(held, series, now)
            if must_wait and not any(series.is_by_refusing_node(later) for later in series.held):
                break
            series.held.popleft()
            if must_wait:
                continue  # discarded: it is in doubt, and would delay the certain failure of a refusing node
            if not held.call.error:
                trials.append(self._trial(held, now))
            elif trial := self._judge_failure(held, shard, series, now):
                trials.append(trial)
        return trials

    def _must_wait(self, held: HeldCall, series: CallSeries, now: float) -> bool:
        """Return True if a restart may still turn out to explain this call."""
        call = held.call
        wait_s = CALL_RULES[call.aspect].outlast * series.down_s
        has_waited = call.at <= now - wait_s
        if not call.error or has_waited or series.is_by_refusing_node(held):
            return False
        if call.aspect is Aspect.CONNECT and series.has_outlasted_drain:
            # The earlier failures have used up the wait. This one only needs a sign of life from its session.
            return not self._has_session_outlasted(held)
        return True

    def _judge_failure(self, held: HeldCall, shard: str, series: CallSeries, now: float) -> Trial | None:
        """Add a failure that has waited to its burst. Return its trial, or None if it does not count.

        The trial is marked `is_persistent` if chance cannot explain so many failures in a row. The detector
        then weighs it like a protocol violation.
        """
        is_by_refusing_node = series.is_by_refusing_node(held)
        if not is_by_refusing_node and not self._has_session_outlasted(held):
            return None  # the trials of the session report it, so it joins no burst
        is_repeat = series.add_to_burst(held.call)
        if series.continues_earlier_runs:
            is_persistent = True
        elif is_by_refusing_node:
            is_persistent = series.reached.is_persistent(held.end.node)
        elif is_repeat:
            return None
        else:
            is_persistent = False
        trial = self._trial(self._places.with_likely_node(held, shard, series.reached), now)
        return replace(trial, is_persistent=is_persistent)

    def _has_session_outlasted(self, held: HeldCall) -> bool:
        """Return True if the canary's session has received data since the call failed."""
        return self._presences[held.call.canary].alive_at > held.call.at

    def _trial(self, held: HeldCall, now: float = -inf) -> Trial:
        call = held.call
        presence = self._presences[call.canary]
        failed = CALL_RULES[call.aspect].kind if call.error else None
        labels = Labels(presence.canary.shard, held.end, held.end)
        # A read that was answered after its timeout has the code TIMEOUT, and counts as an ordinary failure.
        is_slow = call.is_slow and call.code is None
        return Trial(
            call.aspect,
            failed,
            presence.route,
            call.at,
            max(call.at, now),
            labels,
            None,
            self._failing_reads.reason(call),
            is_slow=is_slow,
        )


def _excuses(fact: Detached | Stalled, call: Tried) -> bool:
    if not call.error:
        return False
    if isinstance(fact, Detached):
        return call.canary == fact.canary
    return call.at >= fact.at - fact.lasted_s - STALL_MARGIN_S

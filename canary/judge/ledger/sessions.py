"""Follows the sessions of all canaries, and reports a trial for each canary in each period.

Each canary has a `Presence` with the state of its session; read `presence.py` first. No heartbeat is used.

| in a period, the canary                            | its trial                                        |
| -------------------------------------------------- | ------------------------------------------------ |
| has kept its session, or renewed it                | succeeds                                         |
| is back after an orderly close, and missed nothing | succeeds                                         |
| is back after an end that `rollouts.py` explains   | succeeds                                         |
| has lost its session in another way                | fails                                            |
| still has no session                               | none, and fails once that has lasted too long    |
| was disturbed by a stall or a bug of the agent     | none                                             |
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from math import inf

from msgspec.structs import replace

from canary.events import (
    UNKNOWN,
    Aspect,
    Attached,
    Canary,
    Detached,
    End,
    Kind,
    Labels,
    Stalled,
    Trial,
)
from canary.judge.batches import Successes, flat
from canary.judge.ledger.equal_ages import EqualAges
from canary.judge.ledger.presence import Presence
from canary.judge.ledger.rollouts import Rollouts

AFTERMATH_S = 10.0
"""For this long after a stall of the agent no session is judged.

A session that ends so soon may have died of the stall, because the shard got no ping. A session that is still
there gets no trial either. Its successes would make the detector count periods in which no heartbeat was
measured, and report that against the shard."""


class Sessions:
    """Records which canaries have a session, and makes a trial of each canary's session in each period.

    Pass every `Attached`, `Detached` and `Stalled` to `observe`, and call `advance` at `period_ends_at`. The
    first `Attached` or `Detached` starts the first period.

    Args:
        down_s: a canary that stays without a session fails further trials after this time. Half of it is
            enough if the whole shard is down (`_is_shard_down`).
        own_periods_s: the period of each shard that does not use `period_s`.
        own_down_s: the time of each shard that does not use `down_s`.
    """

    def __init__(
        self,
        canaries: Iterable[Canary],
        period_s: float,
        down_s: float,
        own_periods_s: Mapping[str, float] = {},
        own_down_s: Mapping[str, float] = {},
    ) -> None:
        self.presences = {canary.name: Presence.of(canary) for canary in canaries}
        self.changes = Counter[str]()
        """By shard: how often a session began or ended. While it stays the same, so do the labels of all its
        canaries."""
        self._shards_by_period: dict[float, list[str]] = {}
        """By the length of their period."""
        self._serving: dict[str, list[Presence]] = {}
        """The canaries that get trials, by shard. A reserve canary is among them only from its first
        `Attached` or `Detached` until `withdraw`."""
        for presence in self.presences.values():
            serving = self._serving.setdefault(presence.canary.shard, [])
            if not presence.canary.is_reserve:
                serving.append(presence)
        for shard in self._serving:
            self._shards_by_period.setdefault(own_periods_s.get(shard, period_s), []).append(shard)
        self._last_successes: dict[str, Successes] = {}
        """A cache. By shard, the last trials, if all succeeded and no session has changed since."""
        self.period_ends_at = inf
        self.stalled_at = -inf
        self._ends_at: dict[float, float] = {}
        """When the present period of each length ends. `period_ends_at` is the earliest."""
        self._down_s = {shard: own_down_s.get(shard, down_s) for shard in self._serving}
        self._usual_down_s = down_s
        self.rollouts = defaultdict[str, Rollouts](Rollouts)
        """By shard."""
        self._ages = defaultdict[str, EqualAges](EqualAges)

    # --- facts

    def observe(self, fact: Attached | Detached | Stalled) -> None:
        if isinstance(fact, Stalled):
            self._stall(fact)
            return
        self.start_periods(fact.at)
        presence = self.presences.get(fact.canary)
        if presence is None:
            return
        shard = presence.canary.shard
        self._note_change(shard)
        if presence.canary.is_reserve and presence not in self._serving[shard]:
            self._serving[shard].append(presence)
        if isinstance(fact, Attached):
            presence.attach(fact)
        else:
            self._detach(presence, fact)

    def note_poll(self, presence: Presence, node: str) -> None:
        """Record the node that has answered a long poll. Each poll of a session may reach another."""
        canary, session = presence.canary, presence.session
        build = session.build if session and session.node == node else UNKNOWN
        presence.here = presence.end = End(canary.region, node, build, canary.name)
        self._note_change(canary.shard)

    def withdraw(self, ending: Detached) -> None:
        """Take a reserve canary out of service. It has no further trials."""
        presence = self.presences[ending.canary]
        self._serving[presence.canary.shard].remove(presence)
        self._last_successes.pop(presence.canary.shard, None)
        presence.session = None
        presence.ended = None
        presence.detached = ending

    def _note_change(self, shard: str) -> None:
        self.changes[shard] += 1
        self._last_successes.pop(shard, None)

    def _stall(self, stall: Stalled) -> None:
        for presence in self.presences.values():
            self._keep_absence(presence, stall.at - stall.lasted_s)
        self.stalled_at = max(stall.at, self.stalled_at)

    def _detach(self, presence: Presence, fact: Detached) -> None:
        if fact.bug:
            self._keep_absence(presence, fact.at)
        canary = presence.canary
        session = presence.session
        ended_before, node_before = presence.ended, presence.end.node
        presence.detach(fact)
        if session is None and fact.node and node_before not in (UNKNOWN, fact.node):
            self._begin_absence_anew(presence, fact.at)
        if session is None or fact.violation or fact.bug:
            return  # a rollout explains only the ordinary end of a session
        others = [other.session for other in self._serving[canary.shard] if other is not presence]
        presence.has_met_age_limit = self._ages[canary.shard].note_end(session, fact.at, others)
        if canary.node:
            return  # it stays on that node, so it cannot land on the one that restarts next
        if self.rollouts[canary.shard].explains(canary.name, session.node, fact.at, session.build):
            presence.ended = ended_before  # so this end fails no trial

    def _begin_absence_anew(self, presence: Presence, at: float) -> None:
        """Count the time without a session from the first attempt at another node, unless all are down.

        A list that lags can give a canary two deleted nodes in a row. Together they would outlast `down_s`.
        """
        if any(other.session for other in self._serving[presence.canary.shard]):
            presence.absent_since, presence.absent_before_s = at, 0.0

    def _keep_absence(self, presence: Presence, fault_at: float) -> None:
        """Add the time without a session up to a fault of the agent to `absent_before_s`.

        A fault interrupts that time and does not reset it, or faults that repeat would hide a dead node. The
        `AFTERMATH_S` of an earlier stall are not added, because no session was judged in them.

        For example, a session ends at 0 s, and the agent stalls from 4 s to 6 s. That adds 4 s. At 20 s,
        `_absent_s` is 4 + (20 - 6) = 18 s.
        """
        if presence.session is None and not presence.bug:
            seen_from = max(presence.absent_since, self.stalled_at + AFTERMATH_S)
            presence.absent_before_s += max(fault_at - seen_from, 0.0)

    # --- trials

    def start_periods(self, at: float) -> None:
        """Start the first period, unless it has begun."""
        if self.period_ends_at == inf:
            self._ends_at = {period_s: at + period_s for period_s in self._shards_by_period}
            self.period_ends_at = min(self._ends_at.values(), default=inf)
            for presence in self.presences.values():
                presence.absent_since = at

    def advance(self, now: float) -> list[Trial]:
        """As `advance_all`, with a separate trial for each success in place of a batch (`Successes`)."""
        return [event for event in flat(self.advance_all(now)) if isinstance(event, Trial)]

    def advance_all(self, now: float) -> list[Trial | Successes]:
        """Return for each canary whether it has kept its session since the previous call.

        A canary has no result if the agent stalled in that period or shortly before, if a bug of the agent
        took its session, or if it has had no session for only `down_s` seconds or less. After a gap of
        several periods only the last one is checked.
        """
        trials: list[Trial | Successes] = []
        for period_s, due_at in self._ends_at.items():
            if due_at <= now:
                while due_at + period_s <= now:
                    due_at += period_s
                self._ends_at[period_s] = due_at + period_s
                trials += self._end_period(self._shards_by_period[period_s], due_at, now)
        self.period_ends_at = min(self._ends_at.values(), default=inf)
        return trials

    def _end_period(self, shards: list[str], due_at: float, now: float) -> list[Trial | Successes]:
        if due_at <= self.stalled_at + AFTERMATH_S:
            for shard in shards:
                for presence in self._serving[shard]:
                    presence.ended = None
            return []
        failures: list[Trial] = []
        successes: list[Successes] = []
        for shard in shards:
            last = self._last_successes.get(shard)
            if last is not None:
                successes.append(Successes(Aspect.SESSION, due_at, now, None, last.routes, last.labels))
                continue
            presences = self._serving[shard]
            lasted, failed = self._judge_shard(presences, due_at, now)
            failures += failed
            if lasted:
                successes.append(_successes(lasted, due_at, now))
                if len(lasted) == len(presences):
                    self._last_successes[shard] = successes[-1]
        return [*failures, *successes]

    def _judge_shard(
        self, presences: list[Presence], due_at: float, now: float
    ) -> tuple[list[Presence], list[Trial]]:
        """Return the canaries whose session has lasted for the whole period, and the failures of others."""
        lasted: list[Presence] = []
        failures: list[Trial] = []
        is_shard_down = self._is_shard_down(presences, now)
        for presence in presences:
            ended = presence.ended
            presence.ended = None
            is_own_fault = ended.bug if ended else bool(presence.bug)
            if is_own_fault:
                continue
            is_harmless = ended is None or (ended.is_orderly and not presence.has_missed)
            if is_harmless and presence.session is not None:
                lasted.append(presence)
            elif is_shard_down or self._has_failed(presence, ended, now):
                failures.append(_failure(presence, ended, due_at, now))
        return lasted, failures

    def _has_failed(self, presence: Presence, ended: Detached | None, now: float) -> bool:
        """Return True if the trial fails. `ended` is None if no session has ended in this period."""
        if ended is not None:
            may_be_due_to_stall = ended.at <= self.stalled_at + AFTERMATH_S
            return not may_be_due_to_stall
        canary = presence.canary
        down_s = self._down_s[canary.shard]
        if canary.is_at_way_in:  # a shard's longer time is for the lag of its list of nodes
            down_s = min(down_s, self._usual_down_s)
        return self._absent_s(presence, now) > down_s

    def _is_shard_down(self, presences: list[Presence], now: float) -> bool:
        """Return True if all of several nodes have been down for half of `down_s`.

        A deploy restarts the nodes one by one, so it does not explain that. The whole of `down_s` applies
        if a canary has never had a session, because the chat may start together with the agent. It also does
        if the nodes come from DNS, where an old answer may hide their successors.
        """
        are_from_dns = bool(presences[0].canary.entry)
        if are_from_dns:
            return False
        down_s = self._down_s[presences[0].canary.shard]
        for presence in presences:
            if not presence.has_lost_session or self._absent_s(presence, now) <= down_s / 2:
                return False
        return len({presence.nowhere.node for presence in presences}) > 1

    def _absent_s(self, presence: Presence, now: float) -> float:
        """Return for how long a canary has had no session, without the time of the agent's own faults."""
        return presence.absent_before_s + now - max(presence.absent_since, self.stalled_at)


def _failure(presence: Presence, ended: Detached | None, due_at: float, now: float) -> Trial:
    end = presence.ended_on if ended and presence.ended_on else presence.end
    labels = Labels(presence.canary.shard, end, end)
    cause = ended or presence.detached
    reason = cause.reason if cause else ""
    violation = cause.violation if cause else False
    trial = Trial(Aspect.SESSION, Kind.DETACHED, presence.route, due_at, now, labels, None, reason, violation)
    return replace(trial, is_persistent=ended is not None and presence.has_met_age_limit)


def _successes(presences: list[Presence], due_at: float, now: float) -> Successes:
    """Return the successful trials of canaries of one shard."""
    # No label for the age of the session: where sessions keep ending, all are new, which explains nothing.
    labels = tuple([Labels(presence.canary.shard, presence.end, presence.end) for presence in presences])
    routes = tuple([presence.route for presence in presences])
    return Successes(Aspect.SESSION, due_at, now, None, routes, labels)

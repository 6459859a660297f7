"""The sessions of the canaries: which node each canary is connected to, and whether its session held.

This module knows the canaries, their sessions and the stalls of the agent, and nothing of heartbeats.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from itertools import chain
from math import inf

from msgspec import Struct

from canary.events import (
    UNKNOWN,
    Aspect,
    Attached,
    Canary,
    Detached,
    End,
    Kind,
    Labels,
    Route,
    Shape,
    Stalled,
    Trial,
)
from canary.judge.batches import Successes, flat
from canary.judge.ledger.rollouts import Rollouts

OLD_S = 60.0
"""Age from which a session is labelled `old`."""

AFTERMATH_S = 10.0
"""For this long after a stall of the agent no session is judged.

A session that ends so soon may have died of the stall, because the shard got no ping. A session that is still there is no
proof of a healthy shard either: as long as there are no trials at all, no missing measurement is reported."""

NO_SHAPE = Shape()


class Presence(Struct, eq=False):
    """A canary, with the state of its session."""

    canary: Canary
    route: Route
    """From the canary to itself."""
    nowhere: End
    """The end of a route without a session: the configured node, if it has a name, on an unknown build."""
    here: End
    """The node of the current session; `nowhere` without one."""
    end: End
    """The node of the current session, or else the one that the canary cannot return to."""
    session: Attached | None = None
    old_from: float = inf
    """For a heartbeat that is sent at this time or later, the session is labelled `old`."""
    attached_since: float = inf
    """The canary has had a session without a gap since then. A renewal is no gap."""
    alive_at: float = -inf
    """Time of the last sign of life."""
    absent_since: float = inf
    absent_before_s: float = 0.0
    """How long the canary was seen to be without a session before the latest fault of the agent."""
    detached: Detached | None = None
    """The latest reason why a session ended or did not begin."""
    ended: Detached | None = None
    """Why a session ended in the current period. A protocol violation takes precedence over an ordinary end, and that over a
    bug of the agent."""
    ended_on: End | None = None
    """Where that was. By the end of the period the canary may be on another node or build."""
    has_missed: bool = False
    """True if the end of its last session has cost the canary a heartbeat."""

    @classmethod
    def of(cls, canary: Canary) -> "Presence":
        nowhere = End(canary.region, canary.node or UNKNOWN, UNKNOWN, canary.name)
        return cls(canary, Route(canary.name, canary.name), nowhere, nowhere, nowhere)

    def attach(self, session: Attached) -> None:
        """Record that the canary has opened a session. It replaces one that is still open, which does not count as lost."""
        if self.session is None:
            self.attached_since, self.absent_before_s = session.at, 0.0
        self.session, self.old_from = session, session.at + OLD_S
        self.here = self.end = End(self.canary.region, session.node, session.build, self.canary.name)
        if self.canary.entry:
            self.nowhere = End(self.canary.region, session.node, UNKNOWN, self.canary.name)
        self.alive_at = max(session.at, self.alive_at)

    def labels(self, sender: End, sent_at: float) -> Labels:
        """Return the labels of a heartbeat to this canary, without its shape. `sender` has the node that accepted it."""
        return Labels(
            self.canary.shard, sender, self.here, NO_SHAPE, "old" if sent_at >= self.old_from else "new"
        )

    @property
    def has_lost_session(self) -> bool:
        return self.session is None and self.attached_since < inf

    @property
    def bug(self) -> str:
        """The text of a bug of the agent that prevents this canary from connecting, or an empty string."""
        return self.detached.reason if self.session is None and self.detached and self.detached.bug else ""

    def detach(self, fact: Detached) -> None:
        """Record that the canary lost its session, or could not connect.

        A protocol violation by the shard counts as a failure even if no session was open.
        """
        if self.session is not None or self.bug:  # the time without a session because of a bug does not count
            self.absent_since = fact.at
        self.detached = fact
        if (self.session is not None or fact.violation) and not (
            self.ended and (self.ended.violation or fact.bug or fact.is_orderly)
        ):
            self.ended, self.ended_on = fact, self.end if self.session else None
        if self.session is not None:
            self.session, self.has_missed = None, False
            self.here, self.old_from = self.nowhere, inf
        if fact.node and fact.node != self.end.node:
            self.nowhere = End(self.canary.region, fact.node, UNKNOWN, self.canary.name)
            self.here = self.end = self.nowhere
        elif fact.attempt and self.canary.is_balanced:
            self.end = self.nowhere  # the load balancer may have chosen any node


class Sessions:
    """Records which canaries have a session, and makes a trial of each canary's session in each period.

    Pass every `Attached`, `Detached` and `Stalled` to `observe`, and call `advance` at `period_ends_at`. The first `Attached`
    or `Detached` starts the first period. The end of a session fails the trial of its period. A canary that stays without a
    session fails further trials only after `down_s` seconds, or after half of them if all of several nodes of its shard are down.
    `own_periods_s` has the shards with another period than `period_s`.
    """

    def __init__(
        self,
        canaries: Iterable[Canary],
        period_s: float,
        down_s: float,
        own_periods_s: Mapping[str, float] = {},
    ) -> None:
        self.presences = {canary.name: Presence.of(canary) for canary in canaries}
        self.changes = Counter[str]()
        """By shard: how often a session began or ended. While it stays the same, so do the labels of all its canaries."""
        self._by_period: dict[float, dict[str, list[Presence]]] = {}
        """The canaries by the length of their period, and by shard."""
        self._serving: dict[str, list[Presence]] = {}
        """The same lists by shard alone. They have a reserve canary only while it is in service."""
        for presence in self.presences.values():
            shard = presence.canary.shard
            shards = self._by_period.setdefault(own_periods_s.get(shard, period_s), {})
            serving = self._serving[shard] = shards.setdefault(shard, [])
            if not presence.canary.is_reserve:
                serving.append(presence)
        self._attached: dict[str, Successes] = {}
        """The results of the last period in each shard where all canaries had a session, and none has changed since."""
        self.period_ends_at = inf
        self.stalled_at = -inf
        self._ends_at: dict[float, float] = {}
        """When the present period of each length ends. `period_ends_at` is the earliest."""
        self._down_s = down_s
        self.rollouts = defaultdict[str, Rollouts](Rollouts)
        """By shard."""

    def observe(self, fact: Attached | Detached | Stalled) -> None:
        if isinstance(fact, Stalled):
            for each in self.presences.values():
                self._keep_absence(each, fact.at - fact.lasted_s)
            self.stalled_at = max(fact.at, self.stalled_at)
            return
        self.start_periods(fact.at)
        if presence := self.presences.get(fact.canary):
            self.changes[presence.canary.shard] += 1
            self._attached.pop(presence.canary.shard, None)
            if presence.canary.is_reserve and presence not in self._serving[presence.canary.shard]:
                self._serving[presence.canary.shard].append(presence)
            if isinstance(fact, Detached) and fact.bug:
                self._keep_absence(presence, fact.at)
            presence.attach(fact) if isinstance(fact, Attached) else self._detach(presence, fact)

    def note_poll(self, presence: Presence, node: str) -> None:
        canary, session = presence.canary, presence.session
        build = session.build if session and session.node == node else UNKNOWN
        presence.here = presence.end = End(canary.region, node, build, canary.name)
        self.changes[canary.shard] += 1
        self._attached.pop(canary.shard, None)

    def withdraw(self, ending: Detached) -> None:
        presence = self.presences[ending.canary]
        self._serving[presence.canary.shard].remove(presence)
        self._attached.pop(presence.canary.shard, None)
        presence.session, presence.ended, presence.detached = None, None, ending

    def _detach(self, presence: Presence, fact: Detached) -> None:
        canary, session, earlier = presence.canary, presence.session, presence.ended
        presence.detach(fact)
        if session is None or not canary.is_balanced or fact.violation or fact.bug:
            return
        if self.rollouts[canary.shard].explains(canary.name, session.node, fact.at, session.build):
            presence.ended = earlier

    def start_periods(self, at: float) -> None:
        """Start the first period, unless it has begun."""
        if self.period_ends_at == inf:
            self._ends_at = {period_s: at + period_s for period_s in self._by_period}
            self.period_ends_at = min(self._ends_at.values(), default=inf)
            for absent in self.presences.values():
                absent.absent_since = at

    def _keep_absence(self, presence: Presence, fault_at: float) -> None:
        # A fault of the agent interrupts the time without a session and does not reset it. Otherwise faults that repeat would
        # hide a dead node.
        if presence.session is None and not presence.bug:
            seen_from = max(presence.absent_since, self.stalled_at + AFTERMATH_S)
            presence.absent_before_s += max(fault_at - seen_from, 0.0)

    def advance(self, now: float) -> list[Trial]:
        return [event for event in flat(self.advance_all(now)) if isinstance(event, Trial)]

    def advance_all(self, now: float) -> list[Trial | Successes]:
        """Return for each canary whether it has kept its session since the previous call.

        A canary has no result if the agent stalled in that period or shortly before, if a bug of the agent took its session, or
        if it has had no session for only `down_s` seconds or less. After a gap of several periods only the last one is checked.
        """
        trials: list[Trial | Successes] = []
        for period_s, due_at in self._ends_at.items():
            if due_at <= now:
                while due_at + period_s <= now:
                    due_at += period_s
                self._ends_at[period_s] = due_at + period_s
                trials += self._end_period(self._by_period[period_s], due_at, now)
        self.period_ends_at = min(self._ends_at.values(), default=inf)
        return trials

    def _end_period(
        self, shards: Mapping[str, list[Presence]], due_at: float, now: float
    ) -> list[Trial | Successes]:
        if due_at <= self.stalled_at + AFTERMATH_S:
            for presence in chain.from_iterable(shards.values()):
                presence.ended = None
            return []
        failed, successes = list[Trial](), list[Successes]()
        for shard, presences in shards.items():
            if (known := self._attached.get(shard)) is not None:
                successes.append(Successes(Aspect.SESSION, due_at, now, None, known.routes, known.labels))
            elif attached := self._check(presences, due_at, now, failed):
                successes.append(_successes(attached, due_at, now))
                if len(attached) == len(presences):
                    self._attached[shard] = successes[-1]
        return [*failed, *successes]

    def _check(
        self, presences: list[Presence], due_at: float, now: float, failed: list[Trial]
    ) -> list[Presence]:
        # Returns the canaries whose session has lasted for the whole period, and adds the failures of the others to `failed`.
        attached, is_shard_down = [], self._is_shard_down(presences, now)
        for presence in presences:
            ended, presence.ended = presence.ended, None
            if ended.bug if ended else presence.bug:
                continue
            is_harmless = ended is None or (ended.is_orderly and not presence.has_missed)
            if is_harmless and presence.session is not None:
                attached.append(presence)
            elif is_shard_down or self._is_down(presence, ended, now):
                failed.append(_failure(presence, ended, due_at, now))
        return attached

    def _is_down(self, presence: Presence, ended: Detached | None, now: float) -> bool:
        if ended is not None:
            return ended.at > self.stalled_at + AFTERMATH_S
        return self._absent_s(presence, now) > self._down_s

    def _is_shard_down(self, presences: list[Presence], now: float) -> bool:
        # A deploy restarts the nodes in turn, so it does not explain that all of them have gone down. A chat that starts together with
        # the agent has the whole time. So have nodes from DNS, whose successors an old answer may hide.
        if presences[0].canary.entry:
            return False
        is_all = all(
            one.has_lost_session and self._absent_s(one, now) > self._down_s / 2 for one in presences
        )
        return is_all and len({one.nowhere.node for one in presences}) > 1

    def _absent_s(self, presence: Presence, now: float) -> float:
        return presence.absent_before_s + now - max(presence.absent_since, self.stalled_at)


def _failure(presence: Presence, ended: Detached | None, due_at: float, now: float) -> Trial:
    why = ended or presence.detached
    end = presence.ended_on if ended and presence.ended_on else presence.end
    reason, violation = (why.reason, why.violation) if why else ("", False)
    labels = Labels(presence.canary.shard, end, end)
    return Trial(Aspect.SESSION, Kind.DETACHED, presence.route, due_at, now, labels, None, reason, violation)


def _successes(presences: list[Presence], due_at: float, now: float) -> Successes:
    # `presences` are of one shard.
    # No label for the age of the session: where sessions keep ending, all are new, which explains nothing.
    labels = tuple([Labels(one.canary.shard, one.end, one.end) for one in presences])
    return Successes(Aspect.SESSION, due_at, now, None, tuple([one.route for one in presences]), labels)

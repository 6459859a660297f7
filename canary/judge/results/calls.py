"""The tests of the rows connect and history, and the nodes that have dropped their sessions."""

from collections import Counter, defaultdict, deque
from collections.abc import Iterable, Sequence, Set
from dataclasses import dataclass
from math import inf
from statistics import median

from canary.events import (
    UNKNOWN,
    Aspect,
    Attached,
    Canary,
    CanaryName,
    ConnectedNode,
    Detached,
    ErrorClass,
    Kind,
    LostNode,
    Oracle,
    Tried,
    Withdrawn,
)
from canary.judge.ledger.calls import CALL_RULES
from canary.judge.results.rows import Result
from canary.judge.roster import stretch_of

CALLS_KEPT, ENDS_KEPT = 200, 100
"""The latest calls of each aspect, and the latest ends of sessions, that are kept for each shard."""

DRAINING_S = 30.0
"""A node that restarts may refuse calls for this long before it ends its sessions, as on Kubernetes."""


@dataclass(slots=True)
class _End:
    """The end of a session."""

    fact: Detached
    node: str
    node_back_at: float = inf
    """When any canary has opened a session on that node again."""

    @property
    def is_silence(self) -> bool:
        """True if the session got no data. Canary itself gives up such a session."""
        is_given_up = self.fact.code is not None and self.fact.code.error_class is ErrorClass.TIMEOUT
        return is_given_up or self.fact.is_silent

    @property
    def is_drop(self) -> bool:
        """True if the chat has ended it without notice."""
        return not (self.is_silence or self.fact.is_orderly)


@dataclass(slots=True)
class SilentSession:
    """A time in which the open session of a member got no data."""

    canary: CanaryName
    node: str
    noticed_at: float
    until_at: float = inf


class CallResults:
    """Keeps the latest sessions and calls. Pass each `Attached`, `Detached` and `Tried` fact to `observe`.

    An outsider opens no channel, so it may connect where no user can. Its calls are not counted.
    `restart_s` is the time that a node may take to restart.
    """

    def __init__(self, canaries: Iterable[Canary], restart_s: float) -> None:
        self._restart_s = restart_s
        self._canaries = {canary.name: canary for canary in canaries}
        self._sessions: dict[CanaryName, Attached] = {}
        self._own_nodes: dict[CanaryName, str] = {}
        """The node of each canary that does not use a load balancer, also while it has no session."""
        self._absent: dict[CanaryName, Detached] = {}
        """The canaries without a session, each with the latest reason."""
        self._ends = defaultdict[str, deque[_End]](lambda: deque(maxlen=ENDS_KEPT))
        self._silences = defaultdict[str, deque[SilentSession]](lambda: deque(maxlen=ENDS_KEPT))
        self._calls = defaultdict[tuple[str, Aspect], deque[Tried]](lambda: deque(maxlen=CALLS_KEPT))
        self._latest: dict[tuple[CanaryName, Aspect, Oracle | None], Tried] = {}

    def observe(self, fact: Attached | Detached | Withdrawn | Tried) -> None:
        if (canary := self._canaries.get(fact.canary)) is None:
            return
        if not isinstance(fact, Tried):
            self._follow_silence(canary, fact)
        if isinstance(fact, Attached):
            self._attach(canary, fact)
        elif isinstance(fact, Detached):
            self._detach(canary, fact)
        elif isinstance(fact, Withdrawn):
            self._sessions.pop(canary.name, None)
        elif not (fact.excused or fact.remedy):
            self._note_call(canary, fact)

    def _follow_silence(self, canary: Canary, fact: Attached | Detached | Withdrawn) -> None:
        silences, session = self._silences[canary.shard], self._sessions.get(canary.name)
        for silence in silences:
            if silence.canary == canary.name:
                silence.until_at = min(silence.until_at, fact.at)
        if isinstance(fact, Detached) and fact.is_silent and session and canary.member:
            silences.append(SilentSession(canary.name, session.node, fact.at))

    def silences(self, shard: str, from_at: float) -> list[SilentSession]:
        return [one for one in self._silences[shard] if one.until_at >= from_at]

    def _attach(self, canary: Canary, fact: Attached) -> None:
        self._sessions[canary.name] = fact
        if not canary.is_balanced:
            self._own_nodes[canary.name] = fact.node
        absence = self._absent.pop(canary.name, None)
        if absence is None or not absence.is_silent:
            # A renewal is reported as a call too, with its duration. That call replaces this one.
            self._note_call(canary, Tried(canary.name, Aspect.CONNECT, fact.at, fact.at))
        for end in self._ends.get(canary.shard, ()):
            if end.node == fact.node:
                end.node_back_at = min(end.node_back_at, fact.at)

    def _detach(self, canary: Canary, fact: Detached) -> None:
        session = self._sessions.pop(canary.name, None)
        before = self._absent.pop(canary.name, None)
        if fact.bug:
            return
        self._absent[canary.name] = fact
        if session is not None:
            self._ends[canary.shard].append(_End(fact, session.node))
        elif before is None or not before.is_silent:
            failed = Tried(canary.name, Aspect.CONNECT, fact.at, fact.at, fact.reason, code=fact.code)
            self._note_call(canary, failed)

    def _note_call(self, canary: Canary, call: Tried) -> None:
        if not canary.member:
            return
        key, calls = (canary.name, call.aspect, call.oracle), self._calls[canary.shard, call.aspect]
        if calls and calls[-1] is self._latest.get(key) and _is_same_session(calls[-1], call):
            calls.pop()
        calls.append(call)
        self._latest[key] = call

    def calls(
        self, shard: str, aspect: Aspect, since_at: float, recent_at: float, at_last_failure: bool = False
    ) -> list[Result]:
        """Return the new sessions or the reads of a shard, in the order of time.

        Behind a load balancer each call is a sample of all nodes, so those from `recent_at` on count.
        Otherwise a failing canary calls far more often than the others, so only the latest call of each
        counts, from `since_at` on. With `at_last_failure`, those are taken as they were at that time.
        """
        if any(one.is_balanced for one in self._members(shard)):
            recent = [one for one in self._calls[shard, aspect] if one.at >= max(since_at, recent_at)]
            calls = _of_failing_oracles(recent)
        else:
            members = {one.name for one in self._members(shard)}
            latest = (one for one in self._latest.values() if one.aspect is aspect and one.canary in members)
            calls = [one for one in latest if one.at >= since_at]
            if at_last_failure:
                calls = self._at_last_failure(calls, since_at)
            calls = _one_per_canary(_of_failing_oracles(calls))
        nodes = self._met_nodes(shard)
        return [_of_call(one, nodes) for one in calls]

    def _at_last_failure(self, latest: Sequence[Tried], since_at: float) -> list[Tried]:
        """Return the `latest` calls as they were when the last of them failed.

        The canaries notice a repair one after the other, and the share would fall meanwhile.
        """
        calls = {(one.canary, one.oracle): one for one in latest}
        if failed := [one for one in latest if one.error]:
            last = max(failed, key=lambda one: one.at)
            kept = self._calls[self._canaries[last.canary].shard, last.aspect]
            calls |= {(one.canary, one.oracle): one for one in kept if since_at <= one.at <= last.at}
        return list(calls.values())

    def _met_nodes(self, shard: str) -> set[str]:
        return {
            *(node.name for node in self.connected_nodes(shard)),
            *(end.node for end in self._ends[shard]),
        }

    def usual_s(self, shard: str, aspect: Aspect, before_at: float) -> float | None:
        """Return the median duration of the calls that had succeeded by this time, if any is still kept."""
        earlier = (one for one in self._calls[shard, aspect] if one.at < before_at and not one.error)
        durations_s = [one.at - one.began_at for one in earlier if one.at > one.began_at]
        return median(durations_s) if durations_s else None

    def sessions(self, shard: str, from_at: float, counts_restarts: bool, now: float) -> list[Result]:
        """Return a result for each member: failed if it has no session, or if the chat has dropped one.

        A drop counts from `from_at` on. Unless `counts_restarts`, it does not once the canary is back.
        While a node is down, which explains the alarm, the single drop of another one is a restart too.
        """
        drops = [one.fact for one in self._ends[shard] if one.is_drop and one.fact.at >= from_at]
        counts, least = Counter(one.canary for one in drops), 2 if self._has_outage(shard, now) else 1
        lost = {one.canary: one for one in drops if counts_restarts and counts[one.canary] >= least}
        lost |= self._absent
        results = []
        for canary in self._members(shard):
            if fact := lost.get(canary.name):
                results.append(
                    Result(now, now, canary.name, Kind.DETACHED, code=fact.code, reason=fact.reason)
                )
            elif canary.name in self._sessions:
                results.append(Result(now, now, canary.name))
        return results

    def _has_outage(self, shard: str, now: float) -> bool:
        """Return True if a canary has been without a session for longer than a restart takes."""
        ended_at = {one.fact.canary: one.fact.at for one in self._ends[shard]}
        return any(now >= at + self._restart_s for name, at in ended_at.items() if name in self._absent)

    def is_by_restart(self, shard: str, result: Result, now: float) -> bool:
        """Return True if the test was made during a restart of its node that is over, or may soon be."""
        is_balanced = any(one.is_balanced for one in self._members(shard))
        for end in self._ends[shard]:
            is_restart = end.node_back_at < inf or now < end.fact.at + self._restart_s
            is_meanwhile = end.fact.at - DRAINING_S <= result.at and result.due_at <= end.node_back_at
            is_there = is_balanced or end.fact.canary == result.canary
            if (end.is_drop or end.fact.is_orderly) and is_restart and is_meanwhile and is_there:
                return True
        return False

    def lost_nodes(self, shard: str, from_at: float, until_at: float, wall_offset_s: float) -> list[LostNode]:
        """Return the nodes on which a session broke in this time, and which were not reached since."""
        reached = {UNKNOWN, *(node.name for node in self.connected_nodes(shard))}
        ends = [one for one in self._ends[shard] if from_at <= one.fact.at <= until_at]
        broken = (one for one in reversed(ends) if not one.fact.is_orderly and one.node_back_at == inf)
        first = {one.node: one for one in broken if one.node not in reached}
        return [
            LostNode(name, one.fact.at + wall_offset_s, one.is_silence) for name, one in sorted(first.items())
        ]

    def own_nodes(self, canaries: Iterable[CanaryName]) -> list[str]:
        """Return the nodes to which all calls of these canaries go. Empty unless each of them is known."""
        nodes = {self._own_nodes.get(name, UNKNOWN) for name in canaries}
        return [] if UNKNOWN in nodes else sorted(nodes)

    def has_session(self, shard: str) -> bool:
        return any(one.name in self._sessions for one in self._members(shard))

    def connected_nodes(self, shard: str) -> list[ConnectedNode]:
        sessions = [one for name, one in self._sessions.items() if self._canaries[name].shard == shard]
        builds = {one.node: one.build for one in sorted(sessions, key=lambda one: one.at)}
        return [ConnectedNode(node, builds[node]) for node in sorted(builds.keys() - {UNKNOWN})]

    def stretch(self, shard: str) -> float:
        """Return the periods between two heartbeats through one node."""
        return stretch_of(
            one for one in self._members(shard) if not one.is_reserve or one.name in self._sessions
        )

    def _members(self, shard: str) -> Sequence[Canary]:
        return [one for one in self._canaries.values() if one.shard == shard and one.member]


def _of_failing_oracles(calls: Sequence[Tried]) -> list[Tried]:
    """Return all calls if none has failed. A replay that works says nothing about a store that fails."""
    failing = {one.oracle for one in calls if one.error}
    return [one for one in calls if not failing or one.oracle in failing]


def _one_per_canary(calls: Iterable[Tried]) -> list[Tried]:
    """Return the latest failed call of each canary, or else its latest one, in the order of time.

    A canary whose reads fail asks store and replay separately, while the others need only one request.
    """
    chosen = {one.canary: one for one in sorted(calls, key=lambda one: (bool(one.error), one.at))}
    return sorted(chosen.values(), key=lambda one: one.at)


def _is_same_session(attached: Tried, renewal: Tried) -> bool:
    is_untimed = attached.aspect is Aspect.CONNECT and attached.began_at == attached.at == renewal.at
    return is_untimed and not (attached.error or renewal.error)


def _of_call(call: Tried, met_nodes: Set[str]) -> Result:
    # A load balancer that has reached no node may put another word in the place of the name.
    node = call.node if call.node in met_nodes else UNKNOWN
    result = Result(call.began_at, call.at, call.canary, sender_node=node, receiver_node=node)
    if call.error and not call.is_slow:
        return result._replace(failed=CALL_RULES[call.aspect].kind, code=call.code, reason=call.error)
    return result._replace(latency_s=call.at - call.began_at or None, is_slow=call.is_slow)

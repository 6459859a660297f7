"""Follows the nodes through the canaries' sessions: which nodes got a new build, and which are down."""

from collections import deque
from collections.abc import Collection, Iterable, Mapping
from math import inf
from operator import attrgetter
from typing import NamedTuple

from canary.bounded import put_bounded
from canary.events import (
    UNKNOWN,
    Attached,
    Canary,
    CanaryName,
    Deploy,
    Detached,
    FailureRecord,
    Outage,
)
from canary.judge.roster import stretch_of
from canary.judge.turns import SPREAD_S

DEPLOYS_MAX = 1000
"""Deploys and builds of nodes that are kept, the latest ones. A shard may report new node names without end."""

LEFT_BUILDS_MAX = 20

BEFORE_S = 600.0
"""A deploy is reported with an incident if it is at most this much older than the onset."""

AFTER_S = 5.0
"""A deploy may be seen this much later than its first effect, because a canary must reconnect to see it."""

UNWATCHED_S = 10.0
"""If a node has had no canary for longer, its failure may be much older than the first test that shows it."""

NOTICED_S = 30.0
"""The canaries of a node notice its end within this time. One that lost its session earlier was refused."""

BRIEF_S = 3.0
"""A shorter stay on a node does not count. A canary leaves at once if a refusal may be due to its login."""

PROVEN_FAILURES = 10
"""A further build is suspected at once if the scope names it with so many failures. A few may be under way while it is deployed."""


class _SeenBuild(NamedTuple):
    build: str
    at: float
    """When a canary last opened a session on the node."""


class Nodes:
    """The builds and sessions of all nodes. Pass each `Attached` and `Detached` fact to `observe`."""

    def __init__(self, canaries: Iterable[Canary], down_s: float, wall_offset_s: float) -> None:
        """Count a node as down when none of its canaries has had a session for `down_s` seconds."""
        self._known = {canary.name: canary for canary in canaries}
        self._canaries = {name: canary for name, canary in self._known.items() if not canary.is_reserve}
        """Those in service."""
        self._members: dict[str, list[CanaryName]] = {}
        for canary in (one for one in self._known.values() if one.member):
            self._members.setdefault(canary.shard, []).append(canary.name)
        self.balanced = {one.shard for one in self._canaries.values() if one.is_balanced}
        """The shards in which a load balancer chooses the node of each session."""
        self._down_s = down_s
        self._wall_offset_s = wall_offset_s
        self._node_of = {name: canary.node for name, canary in self._canaries.items()}
        self._detached_at: dict[CanaryName, float] = {}
        self._silent = set[CanaryName]()
        """The canaries whose last `Detached` has left the session open."""
        self._arrived_at: dict[CanaryName, float] = {}
        """For each member, since when its present node has had a canary."""
        self._moved_at: dict[CanaryName, float] = {}
        """When each member came to its present node."""
        self._last_stays: dict[tuple[str, str], tuple[float, float]] = {}
        """By shard and node, that time for the last member that has left it, and when it left."""
        self._started_at = inf
        self.closed_at: dict[str, float] = {}
        """When each node last ended a session, as it does when it stops."""
        self._build_of: dict[CanaryName, str] = {}
        """The build of each canary's latest session."""
        self._left_builds = deque[str](maxlen=LEFT_BUILDS_MAX)
        self._builds: dict[tuple[str, str], _SeenBuild] = {}
        """By shard and node. The node with the oldest session is first."""
        self._deploys: deque[Deploy] = deque(maxlen=DEPLOYS_MAX)

    def observe(self, fact: Attached | Detached) -> None:
        canary = self._known.get(fact.canary)
        if canary is None:
            return
        self._canaries[canary.name] = canary
        self._node_of.setdefault(canary.name, "")
        self._started_at = min(self._started_at, fact.at)
        if isinstance(fact, Detached):
            (self._silent.add if fact.is_silent else self._silent.discard)(canary.name)
            if fact.node:
                self._node_of[canary.name] = fact.node
            if fact.is_remote:
                self._detached_at.pop(canary.name, None)
            elif not fact.bug:
                self._detached_at.setdefault(canary.name, fact.at)
                self.closed_at[self._node_of[canary.name]] = fact.at
            elif canary.name in self._moved_at:
                # The excuse may hide the first failure. So the stay counts as brief if the canary leaves now.
                self._moved_at[canary.name] = fact.at
            return
        node = "" if fact.node == UNKNOWN else fact.node
        if canary.member and (node != self._node_of[canary.name] or canary.name not in self._arrived_at):
            self._note_move(canary, node, fact.at)
        self._detached_at.pop(canary.name, None)
        self._node_of[canary.name] = node
        if (seen := self._builds.get((canary.shard, node))) and seen.at > fact.at:
            self._build_of[canary.name] = seen.build  # a user of the probes may report an old session
            return
        before = self._build_of.get(canary.name, fact.earlier_build)
        if before not in (fact.build, *self._left_builds):
            self._left_builds.append(before)
        self._build_of[canary.name] = fact.build
        # Without a node's name, two builds may be two nodes behind one address.
        if node and fact.build not in ("", UNKNOWN):
            self._note_build(canary.shard, node, fact.build, fact.at, fact.earlier_build)

    def _note_move(self, canary: Canary, node: str, at: float) -> None:
        if at >= self._moved_at.get(canary.name, inf) + BRIEF_S:
            stay = self._arrived_at[canary.name], self._detached_at.get(canary.name, at)
            put_bounded(self._last_stays, (canary.shard, self._node_of[canary.name]), stay, DEPLOYS_MAX)
        stays = [self._last_stays.get((canary.shard, node), (at, at))]
        stays += (
            (self._arrived_at[name], self._detached_at.get(name, at))
            for name in self._members[canary.shard]
            if name in self._arrived_at and self._node_of[name] == node
        )
        unbroken_from = (from_at for from_at, until_at in stays if at <= until_at + UNWATCHED_S)
        self._arrived_at[canary.name] = min(unbroken_from, default=at)
        self._moved_at[canary.name] = at

    def withdraw(self, canary: CanaryName) -> None:
        self._canaries.pop(canary, None)
        self._arrived_at.pop(canary, None)
        self._moved_at.pop(canary, None)

    def stretch(self, shards: Collection[str]) -> float:
        """Return the most periods between two heartbeats through one node of these shards."""
        canaries = self._canaries.values()
        grown = {one.shard for one in canaries if one.is_reserve and one.shard in shards}
        return max((stretch_of(one for one in canaries if one.shard == at) for at in grown), default=1.0)

    def were_just_reached(self, failure: FailureRecord, period_s: float) -> bool:
        """Return True if the nodes of an incident got their canaries too late for a test before its onset."""
        named = {value for place in failure.scope.places for key, value in place if key.endswith(".node")}
        members = [one for one in self._arrived_at if self._canaries[one].shard in failure.shards]
        there = [self._arrived_at[one] for one in members if not named or self._node_of[one] in named]
        first_test_s = period_s + (0.0 if self.balanced.isdisjoint(failure.shards) else SPREAD_S)
        watched_s = failure.onset_wall - self._wall_offset_s - min(there, default=inf)
        return -AFTER_S <= watched_s <= first_test_s

    def forget(self, before_at: float) -> None:
        """Drop the deploys from before this time, and the nodes on which no canary has had a session since."""
        while self._deploys and self._deploys[0].wall < before_at + self._wall_offset_s:
            self._deploys.popleft()
        self.closed_at = {node: at for node, at in self.closed_at.items() if at >= before_at}
        in_use = {(canary.shard, self._node_of[name]) for name, canary in self._canaries.items()}
        self._builds = {
            place: seen for place, seen in self._builds.items() if seen.at >= before_at or place in in_use
        }

    def deploys(self, failure: FailureRecord) -> tuple[Deploy, ...]:
        """Return the deploys on the incident's shards that may have caused it, oldest first, at most two for each node.

        These are the last deploy of each node shortly before the onset, and later deploys of the same builds or of a build that
        the scope names. So a rollback is not among them. A node's second one is a further new build that fails too. Deploys that
        the incident has from an earlier run are kept.
        """
        known = [deploy for deploy in (*failure.deploys, *self._deploys) if deploy.shard in failure.shards]
        known.sort(key=attrgetter("wall"))
        by_node: dict[tuple[str, str], Deploy] = {}
        for deploy in known:
            if -BEFORE_S <= deploy.wall - failure.onset_wall <= AFTER_S:
                by_node[deploy.shard, deploy.node] = deploy

        suspects = _suspect_builds(failure, by_node.values())
        for deploy in known:
            if deploy.wall <= failure.onset_wall or deploy.build not in suspects:
                continue
            chosen = by_node.get((deploy.shard, deploy.node))
            if chosen is None or chosen.build not in suspects:
                by_node[deploy.shard, deploy.node] = deploy
        further = _further_deploys(failure, by_node, known)
        return tuple(sorted([*by_node.values(), *further], key=attrgetter("wall")))

    def gone_builds(self, failure: FailureRecord) -> tuple[str, ...]:
        """Return the builds that may have caused the incident, and that no canary on its shards has met in its latest session."""
        canaries = [name for name, canary in self._canaries.items() if canary.shard in failure.shards]
        running = {self._build_of.get(name, UNKNOWN) for name in canaries}
        if not running or running & {"", UNKNOWN}:
            return ()
        # A node that the canaries have only left still runs its build.
        running |= {
            seen.build
            for (shard, node), seen in self._builds.items()
            if shard in self.balanced.intersection(failure.shards)
            and seen.at > self.closed_at.get(node, -inf)
        }
        # Sessions cannot show the end of a build that has only answered calls, as after an upgrade without a restart.
        met = {*self._left_builds, *failure.withdrawn_builds, *failure.cleared_builds}
        suspects = {deploy.build for deploy in failure.deploys} or _suspect_builds(failure, ()) & met
        return tuple(sorted(suspects - running - {UNKNOWN}))

    def outages(self, shards: Collection[str], now: float) -> tuple[Outage, ...]:
        """Return the nodes that are down now, for each of these shards that has any."""
        return tuple(outage for shard in shards if (outage := self._outage(shard, now)))

    def last_detached_at(self, shards: Collection[str]) -> float:
        """Return when the last canary that has no session on these shards lost it, or -inf if all have one."""
        lost_at = (at for name, at in self._detached_at.items() if self._canaries[name].shard in shards)
        return max(lost_at, default=-inf)

    def absent(self, shards: Collection[str], since_at: float) -> set[CanaryName]:
        """Return the canaries of these shards that have no session, unless they had none at `since_at` already."""
        never_attached = dict.fromkeys(self._canaries.keys() - self._build_of.keys(), self._started_at)
        return {
            name
            for name, at in (self._detached_at | never_attached).items()
            if since_at < at < inf and self._canaries[name].shard in shards
        }

    def _note_build(self, shard: str, node: str, build: str, at: float, earlier_build: str) -> None:
        before = self._builds.pop((shard, node), None)
        was = earlier_build if before is None else before.build  # a new node is a deploy too
        put_bounded(self._builds, (shard, node), _SeenBuild(build, at), DEPLOYS_MAX)
        if was not in ("", UNKNOWN, build):
            self._deploys.append(Deploy(shard, node, build, was, at + self._wall_offset_s))

    def _outage(self, shard: str, now: float) -> Outage | None:
        # All nodes without a name count as one, whose name is empty.
        node_of = {name: self._node_of[name] for name, one in self._canaries.items() if one.shard == shard}
        up = {node for name, node in node_of.items() if name not in self._detached_at}
        if not any(self._lost_at(node, node_of) <= now - self._down_s for node in {*node_of.values()} - up):
            return None
        # A load balancer chooses the node of each attempt, so a failed one shows nothing about the last node.
        named = set() if shard in self.balanced else set(node_of.values()) - {""}
        # Nodes that fail together lose their sessions some seconds apart, so one lasting loss confirms the others.
        down = named - up
        if up and not down:
            return None
        is_silent = node_of.keys() & self._detached_at.keys() <= self._silent
        return Outage(shard, tuple(sorted(down)), len(named), is_total=not up, is_silent=is_silent)

    def _lost_at(self, node: str, node_of: Mapping[CanaryName, str]) -> float:
        """Return when a node without sessions stopped working."""
        times = [self._detached_at[name] for name in node_of if node_of[name] == node]
        return min(at for at in times if at >= max(times) - NOTICED_S)


def _further_deploys(
    failure: FailureRecord, first: Mapping[tuple[str, str], Deploy], known: Iterable[Deploy]
) -> Iterable[Deploy]:
    # The last deploy of each node that has replaced a suspected build by a new one, and has not ended the failure. Such a build may
    # have the same fault or a worse one. Only the return to an earlier build shows that the deploys were not the cause.
    earlier = {deploy.was for deploy in first.values()}
    proven = failure.scope.only(lambda rule: rule.inside.missed >= PROVEN_FAILURES).builds
    further = {}
    for deploy in known:
        before = first.get((deploy.shard, deploy.node))
        if before is None or deploy.wall <= before.wall or deploy.build in (before.build, *earlier):
            continue
        if deploy in failure.deploys or deploy.build in proven or deploy.was in failure.cleared_builds:
            further[deploy.shard, deploy.node] = deploy
    return further.values()


def _suspect_builds(failure: FailureRecord, before_onset: Collection[Deploy]) -> set[str]:
    # The builds that the scope names, unless they were replaced before the onset, and the build that was deployed last before it.
    builds = set(failure.scope.builds) - {deploy.was for deploy in before_onset}
    if before_onset:
        builds.add(max(before_onset, key=attrgetter("wall")).build)
    return builds

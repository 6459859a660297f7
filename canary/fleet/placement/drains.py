"""Finds the nodes that a load balancer gives no new connections, from the nodes that new sessions reach.

A deploy may wait until such a *drained* node has no connections, so the canaries must leave it. A session
*misses* each node on which it does not land. A node passes four states while sessions keep missing it. "The
chance" is that of so many misses in a row behind an even balancer.

1. In doubt: the chance is below `DRAIN_DOUBT`. If a canary is there, the canaries open *candidates* (further
   sessions) without a pause, to settle the doubt.
2. Suspected: the chance is below `DRAIN_SUSPICION`. The outsiders leave the node.
3. Bypassed: since it was suspected, sessions have reached enough other nodes.
4. Drained: the chance is below `DRAIN_CHANCE`, sessions have kept missing the node since it was bypassed,
   and its last new session is at least `avoided_min_s` old.

Example with three nodes, of which `c` gets no more sessions: `c` is in doubt after 7 misses, and suspected
after 15. It is bypassed when `a` and `b` have each got a session since. It is drained after 26 misses at the
earliest, of which 7 must follow the bypass.

Misses alone prove nothing, because they have four other causes:

* The node refuses sessions. So a failed attempt restarts the count for all nodes.
* The balancer pins each account to a node, and this node's accounts open no session. So a node counts as
  *avoided*, and can enter these states, only if some account has changed its node since its last session.
* A balancer that prefers the least connections gives all sessions of a quiet chat to one node for a minute,
  and then to the next. State 3 therefore needs several other nodes, which may be reached one after another.
* Such a balancer also gives all sessions to a new and empty node until it has filled. Then the old nodes get
  sessions again. State 4 therefore needs further misses.

A deploy may leave too few nodes for state 3, as when it drains one of two. A node is then *shut out*, and
counts as drained after twice the time of state 4, if least connections is no likely cause:

* Each node that gets the sessions has shared them with this one since it last joined or restarted, so it is
  not empty. Or it has returned from a drain, and this node is the only one left for the deploy.
* The balancer has not recently avoided a running node for long, and then used it again.

With the key `leave_after`, there are no such states. Only the time since a node's last new session decides.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from math import inf
from typing import NamedTuple

from canary.bounded import put_bounded
from canary.config.document import NODES_MAX
from canary.judge.turns import (
    DRAIN_CHANCE,
    DRAIN_DOUBT,
    DRAIN_SUSPICION,
    avoided_min_s,
    sessions_to_rule_out,
    shut_out_s,
)

DOUBT_MAX_S = 60.0
"""With `leave_after`, a node is in doubt for the second half of that time, but no longer than this."""

UNEVEN_KEPT_S = 86400.0
"""If a running node gets a session after the misses and the time of state 4, the balancer counts as uneven
for this long."""

DEPLOY_MAX_S = 3600.0
"""A node that has returned from a drain belongs to the present deploy for this long."""

SessionNumber = int
"""The new sessions are numbered from 1. These numbers are the clock for all that is decided by chance."""


@dataclass(slots=True)
class _NodeMisses:
    """The latest session on a node, and the states that the node has entered since."""

    last_session: SessionNumber
    last_session_at: float
    missed_since: SessionNumber
    """The sessions after this one count as misses. A failed attempt moves it on from `last_session`."""
    first_session: SessionNumber
    """The first since the node has joined, restarted or returned from a drain."""
    returned_at: float
    """When it has last returned from a drain."""
    may_have_stopped: bool = False
    """True if it has ended a session since its latest one."""
    suspected_since: SessionNumber | None = None
    bypassed_since: SessionNumber | None = None


class _Findings(NamedTuple):
    drained: list[str]
    in_doubt: list[str]


class Drains:
    """For one region on one shard. `leave_after_s` (0 if not set) and `renew_s` are those of `Turns`."""

    def __init__(self, min_nodes: int, leave_after_s: float, renew_s: float) -> None:
        self._min_nodes = min_nodes
        self._leave_after_s = leave_after_s
        self._renew_s = renew_s
        self.drained: dict[str, float] = {}
        """When each drained node was found. It is removed when a session reaches it again."""
        self.is_in_doubt = False
        """True while further sessions must show whether the node of a canary is drained."""
        self._nodes: dict[str, _NodeMisses] = {}
        """The nodes that are not drained, in the order of their last sessions."""
        self._latest_session: SessionNumber = 0
        self._latest_move: SessionNumber = 0
        """The latest session that has taken an account to another node."""
        self._latest_join: SessionNumber = 0
        """The latest session that has reached a new node, or one that was drained."""
        self._uneven_until = -inf

    def suspects(self, node: str) -> bool:
        return node in self._nodes and self._nodes[node].suspected_since is not None

    def note_end(self, node: str) -> None:
        """Record that a node has ended a session, so that it may be empty when it gets the next."""
        if node in self._nodes:
            self._nodes[node].may_have_stopped = True

    def note_failed_attempt(self) -> None:
        self.is_in_doubt = False
        for node in self._nodes.values():
            node.missed_since = self._latest_session
            node.suspected_since = node.bypassed_since = None

    def note_session(self, node: str, at: float, has_moved: bool, occupied: Collection[str]) -> list[str]:
        """Count a new session, and return the nodes that it shows to be drained.

        `has_moved` is True if its account was on another node before. `occupied` are the canaries' nodes.
        """
        if node in occupied and self._was_avoided_for_long(node, at):
            self._uneven_until = at + UNEVEN_KEPT_S
        self._count_session(node, at, has_moved)
        if self._leave_after_s:
            findings = self._judge_by_time(at)
        else:
            self._mark_suspected_and_bypassed(occupied)
            findings = self._judge_by_chance(at, occupied)
        for name in findings.drained:
            del self._nodes[name]
            put_bounded(self.drained, name, at, NODES_MAX)
        self.is_in_doubt = any(name in occupied for name in findings.in_doubt)
        return findings.drained

    def _count_session(self, name: str, at: float, has_moved: bool) -> None:
        self._latest_session += 1
        session = self._latest_session
        if has_moved:
            self._latest_move = session
        if name not in self._nodes:
            self._latest_join = session
        node = _NodeMisses(session, at, missed_since=session, first_session=session, returned_at=-inf)
        before = self._nodes.pop(name, None)  # so that it becomes the last
        if self.drained.pop(name, None) is not None:
            node.returned_at = at
        elif before is not None:
            node.returned_at = before.returned_at
            if not before.may_have_stopped:
                node.first_session = before.first_session
        put_bounded(self._nodes, name, node, NODES_MAX)

    def _was_avoided_for_long(self, name: str, now: float) -> bool:
        node = self._nodes.get(name)
        if node is None:
            return name in self.drained
        is_recent = now < node.last_session_at + avoided_min_s(self._renew_s, len(self._nodes))
        if is_recent or node.may_have_stopped:
            return False
        missed_since = {other: misses.missed_since for other, misses in self._avoided().items()}
        return name in self._missed_too_often(missed_since, DRAIN_CHANCE)

    def _avoided(self) -> dict[str, _NodeMisses]:
        return {name: node for name, node in self._nodes.items() if node.last_session < self._latest_move}

    def _judge_by_time(self, now: float) -> _Findings:
        findings = _Findings(drained=[], in_doubt=[])
        doubt_s = min(self._leave_after_s / 2, DOUBT_MAX_S)
        for name, node in self._avoided().items():
            drained_at = node.last_session_at + self._leave_after_s
            if now >= drained_at:
                findings.drained.append(name)
            elif now >= drained_at - doubt_s:
                findings.in_doubt.append(name)
        return findings

    def _mark_suspected_and_bypassed(self, occupied: Collection[str]) -> None:
        missed_since = {name: node.missed_since for name, node in self._avoided().items()}
        for name in self._missed_too_often(missed_since, DRAIN_SUSPICION):
            node = self._nodes[name]
            if node.suspected_since is None:
                node.suspected_since = self._latest_session
            if node.bypassed_since is None and self._have_reached_enough(node.suspected_since, occupied):
                node.bypassed_since = self._latest_session

    def _judge_by_chance(self, now: float, occupied: Collection[str]) -> _Findings:
        avoided = self._avoided()
        missed_since = {name: node.missed_since for name, node in avoided.items()}
        bypassed_since = self._valid_bypasses(occupied)
        below_doubt = self._missed_too_often(missed_since, DRAIN_DOUBT)
        below_drain_chance = self._missed_too_often(missed_since, DRAIN_CHANCE)
        missed_after_bypass = self._missed_too_often(bypassed_since, DRAIN_DOUBT)

        # A node is in doubt only while it lacks misses, because quick candidates supply nothing else.
        findings = _Findings(drained=[], in_doubt=[])
        for name, node in avoided.items():
            if name in below_drain_chance and name in missed_after_bypass:
                if now >= self._earliest_drain_at(node, occupied):
                    findings.drained.append(name)
            elif name in below_drain_chance and name not in bypassed_since:
                if self._is_shut_out(node, below_drain_chance, now):
                    findings.drained.append(name)
            elif name in below_doubt:
                findings.in_doubt.append(name)
        return findings

    def _is_shut_out(self, node: _NodeMisses, missed: Collection[str], now: float) -> bool:
        """Return True if a node is drained although it lacks the bypass. `missed` get no new sessions."""
        if now < max(self._uneven_until, node.last_session_at + shut_out_s(self._renew_s, len(self._nodes))):
            return False
        may_be_next = len(missed) == 1 and now >= node.returned_at + DEPLOY_MAX_S
        for name, other in self._nodes.items():
            has_shared_sessions = other.first_session < node.last_session
            is_ahead_in_deploy = may_be_next and now < other.returned_at + DEPLOY_MAX_S
            if name not in missed and not (has_shared_sessions or is_ahead_in_deploy):
                return False
        return True

    def _valid_bypasses(self, occupied: Collection[str]) -> dict[str, SessionNumber]:
        """Return the nodes that count as bypassed now, each with the session that completed the bypass."""
        if not self._have_reached_enough(self._latest_join, occupied):
            # The newest node may still be filling. A canary that left an old node could not return to it.
            return {}
        return {name: node.bypassed_since for name, node in self._avoided().items() if node.bypassed_since}

    def _earliest_drain_at(self, node: _NodeMisses, occupied: Collection[str]) -> float:
        """Return when a node's last session is old enough for state 4.

        The time grows with the number of nodes: this one, and the occupied ones that have had sessions since.
        """
        reached_since = self._reached_from(node.last_session + 1)
        other_nodes = len(reached_since.intersection(occupied))
        return node.last_session_at + avoided_min_s(self._renew_s, 1 + other_nodes)

    def _reached_from(self, first: SessionNumber) -> set[str]:
        """Return the nodes of the sessions from `first` on."""
        return {name for name, node in self._nodes.items() if node.last_session >= first}

    def _have_reached_enough(self, first: SessionNumber, occupied: Collection[str]) -> bool:
        """Return whether the sessions from `first` on have reached enough nodes to leave the rest.

        That takes one for each occupied node that they have missed, up to `min_nodes`, and always two. For
        example, with `min_nodes = 3` and canaries on four missed nodes, they must have reached three others.
        """
        reached = self._reached_from(first)
        not_reached = self._nodes.keys() - reached
        to_leave = len(not_reached.intersection(occupied))
        return len(reached) >= max(2, min(to_leave, self._min_nodes))

    def _missed_too_often(self, missed_since: Mapping[str, SessionNumber], chance: float) -> list[str]:
        """Return the nodes that an even balancer would miss for so long with no more than this chance.

        `missed_since` has the node with the most misses first. With `c` and `d` of four nodes, both are
        returned if the misses of `d` are too many for sessions on two nodes. Otherwise `c` is returned if its
        misses are too many for sessions on three.
        """
        group = list(missed_since)
        while group:
            fewest_misses = self._latest_session - missed_since[group[-1]]
            other_nodes = len(self._nodes) - len(group)
            if fewest_misses >= sessions_to_rule_out(other_nodes, chance):
                break
            group.pop()
        return group

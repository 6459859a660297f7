"""Records the failures of a shard's heartbeats and sessions that can explain a failed probe.

*Text* means the heartbeats, as opposed to the functions. A *call* is the renewal of a session, or a read of
the store or the replay. `probing_watch.py` records what happens with the `note_` methods. `causes.py` and
`accounts.py` ask with the `has_` and `have_` methods, whose `since_at` is when the failed probe or test
began.

The times in this table are those of the default period of 1 s and `session_down` of 10 s:

    failure                         explains the probes that begin until
    an alarm that pages             5 s after its end
    one that is only a suspicion    the same, and at most 30 s after the suspicion was reported
    one failed heartbeat            6 s after it, or 60 s while a kind of `BY_PLACE` pages; only at its nodes
    one failed call                 30 s after it, and at most 180 s after the first of its series

Which probes an alarm explains depends on its kind: see `EXPLAINS_ONLY` and `BY_PLACE`. Any other kind
explains all probes of the shard.

Nodes have the names of the configuration. Behind a load balancer all have the empty name, so that each
failure concerns all routes.

The diagnosis also records when each pair of nodes last failed. `TextHealth` has its own record, because it
must work after a bug has discarded the other. It reads sessions and restarts from the `Timeline`.
"""

from collections.abc import Collection, Iterable, Iterator
from itertools import pairwise
from math import inf
from typing import NamedTuple

from canary.config import Config
from canary.events import Aspect, Canary, CanaryName, Kind, Live, Outcome, Trial, Tried
from canary.functions import Trait
from canary.judge.ledger.calls import CALL_RULES
from canary.judge.timeline import Timeline, restarts

EXPLAINS_ONLY = {Kind.UNCONNECTABLE: Trait.NEEDS_NEW_SESSION, Kind.UNREADABLE: Trait.NEEDS_STORE}
"""The kinds of failure in which messages still arrive. Each explains only the functions with its trait."""

BY_PLACE = frozenset({Kind.UNDELIVERED, Kind.REJECTED, Kind.UNACKED, Kind.DETACHED})
"""The kinds that explain only the probes at the nodes where heartbeats fail."""

SUSPICION_PERIODS = 4
"""A suspicion excuses probes for at least so many periods of the heartbeats. If text fails so often that
several probes in a row would fail with it, it pages by then."""

CALLS_PAGE_S = 180.0
"""Calls that keep failing page within this time. Until then, each failed one explains probes by itself."""

REMEMBERED_PERIODS, REMEMBERED_S = 30, 60.0
"""While text pages, a failed heartbeat explains probes for the longer of these times. The failure may hit
only a share of the heartbeats, so the next one to fail can be long in coming."""


class _Series(NamedTuple):
    """Failed calls of one kind that are less than `CALLS_PAGE_S` apart."""

    first_at: float
    last_at: float


class TextHealth:
    """The state of text on one shard, as the canaries in the region of its probes see it."""

    def __init__(self, config: Config, canaries: Iterable[Canary], shard: str, timeline: Timeline) -> None:
        down_s = config.session_down_s(shard)
        period_s = config.heartbeat.of(shard).period_s
        region = config.shard(shard).region
        self.failing_users: set[CanaryName] = set()
        """The users of the probes whose account has failed a test. `accounts.py` updates both sets."""
        self.deaf_users: set[CanaryName] = set()
        """The users of the probes that get no messages. One is listed while the shard's spare accounts are
        tested for the same fault, and while an incident about accounts is open."""
        self.restart_max_s = restarts.SLOW_RESTART * down_s
        """A longer time without a session is no restart."""
        self._aftermath_s = down_s / 2
        """For this long after a failure or a restart, a probe may still meet its effects."""
        self._suspicion_max_s = max(3 * down_s, SUSPICION_PERIODS * period_s)
        """For this long, a suspicion that has not paged yet explains failed probes."""
        self._failed_call_s = self._suspicion_max_s
        """For this long, one failed call explains them."""
        self._period_s = period_s
        self._node_of: dict[CanaryName, str] = {}
        for canary in canaries:
            if canary.shard == shard and canary.region == region:
                self._node_of[canary.name] = canary.node
        self._shard = shard
        self.timeline = timeline
        self.paging: Collection[Kind] = ()
        """The kinds of failure of text that page now."""
        self._failing_until: dict[Kind, float] = {}
        """Until when the alarm of each kind explains probes. Infinite while it pages."""
        self._failed_calls: dict[Kind, _Series] = {}
        """The latest series of each kind."""
        self._missed_at: dict[tuple[str, str], float] = {}
        """When a heartbeat last failed to arrive, by its two nodes."""
        self._unaccepted_at: dict[str, float] = {}
        """When each node last failed to accept one."""

    def note_alarms(self, paging: Collection[Kind], suspected: Collection[Kind], at: float) -> None:
        """Record the kinds of failure that page or are suspected from now on. All others end.

        A suspicion excuses only for a limited time, because a short failure can keep a shard in that state
        for many minutes.
        """
        self.paging = paging
        for kind, until in self._failing_until.items():
            self._failing_until[kind] = min(until, at + self._aftermath_s)
        for kind in suspected:
            self._failing_until[kind] = at + self._suspicion_max_s
        for kind in paging:
            self._failing_until[kind] = inf

    def note_heartbeat(self, finding: Outcome | Trial) -> None:
        """Record an overdue or missed heartbeat, or a failed send. Other findings are ignored."""
        sender, receiver = self._node_of.get(finding.route.sender), self._node_of.get(finding.route.receiver)
        if sender is None or receiver is None:
            return
        if isinstance(finding, Outcome) and finding.live in (Live.OVERDUE, Live.MISSED):
            self._missed_at[sender, receiver] = finding.at
        elif isinstance(finding, Trial) and finding.aspect is Aspect.SEND and finding.failed:
            self._unaccepted_at[sender] = finding.at

    def note_call(self, call: Tried) -> None:
        """Record a failed call. Its alarm may come later than that of the probes that fail with it."""
        is_canarys_fault = call.excused or call.remedy  # a `remedy` means an error in the configuration
        if not call.error or is_canarys_fault:
            return
        kind = CALL_RULES[call.aspect].kind
        series = self._failed_calls.get(kind)
        if series is not None and call.at < series.last_at + CALLS_PAGE_S:
            self._failed_calls[kind] = _Series(series.first_at, call.at)
        else:
            self._failed_calls[kind] = _Series(call.at, call.at)

    @property
    def new_build_at(self) -> float:
        """When a canary last found another build on its node."""
        changed_at = -inf
        for canary in self._node_of:
            for old, new in pairwise(self.timeline.sessions(canary)):
                if old.node == new.node and old.build != new.build:
                    changed_at = max(changed_at, new.at)
        return changed_at

    def have_messages_failed(self, from_node: str, to_node: str, since_at: float) -> bool:
        """Return True if any failure of text explains a probe between these nodes.

        That is an alarm of the whole shard, a lost session or a failed send at either node, or `has_missed`.
        """
        if any(_explains_whole_shard(kind) for kind in self._kinds_since(since_at)):
            return True
        # A node without a session gets no heartbeats, so none fails there. Its refused canary counts instead.
        if Kind.DETACHED in self.paging and self._is_canary_refused_at((from_node, to_node)):
            return True
        unaccepted_at = max(self._unaccepted_at.get(node, -inf) for node in (from_node, to_node))
        if since_at < unaccepted_at + self._remembered_s:
            return True
        return self.has_missed(from_node, to_node, since_at)

    def has_missed(self, from_node: str, to_node: str, since_at: float) -> bool:
        """Return True if a heartbeat between these nodes was missed after `since_at` - `_remembered_s`."""
        return since_at < self._missed_at.get((from_node, to_node), -inf) + self._remembered_s

    def has_needed_call_failed(self, traits: Trait, since_at: float) -> bool:
        """Return True if calls that a function with these traits needs have failed since that time."""
        kinds = self._kinds_since(since_at)
        for kind, (first_at, last_at) in self._failed_calls.items():
            if since_at < min(last_at + self._failed_call_s, first_at + CALLS_PAGE_S):
                kinds.append(kind)
        return any(kind in EXPLAINS_ONLY and EXPLAINS_ONLY[kind] in traits for kind in kinds)

    def has_restarted(self, since_at: float, nodes: Collection[str] | None = None) -> bool:
        """Return True if one of `nodes`, by default any, has restarted since that time or is restarting."""
        return any(
            restarts.was_node_away(self.timeline, canary, since_at) for canary in self._canaries_at(nodes)
        )

    @property
    def _remembered_s(self) -> float:
        """For this long, one failed heartbeat explains the failed probes at its nodes."""
        if BY_PLACE.isdisjoint(self.paging):
            return self._period_s + self._aftermath_s
        return max(REMEMBERED_PERIODS * self._period_s, REMEMBERED_S)

    def _is_canary_refused_at(self, nodes: Collection[str]) -> bool:
        """Return True if a canary of these nodes has no session, and has failed to open one."""
        refused = {
            gap.canary.name for gap in self.timeline.open_gaps([self._shard]) if gap.failed_attempts_at
        }
        return not refused.isdisjoint(self._canaries_at(nodes))

    def _canaries_at(self, nodes: Collection[str] | None) -> Iterator[CanaryName]:
        return (name for name, node in self._node_of.items() if nodes is None or node in nodes)

    def _kinds_since(self, since_at: float) -> list[Kind]:
        return [kind for kind, until in self._failing_until.items() if since_at < until]


def _explains_whole_shard(kind: Kind) -> bool:
    return kind not in EXPLAINS_ONLY and kind not in BY_PLACE

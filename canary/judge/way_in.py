"""Keeps the tests through the way in from the finder while a fault of the nodes explains them.

In a shard with `public_url`, one canary connects through the ingress or load balancer, at the node `WAY_IN`.
Its connections end on real nodes, so it fails with them. The canaries on the nodes locate such a fault, and
the way in would only look like a further faulty node. So its failures wait until those canaries have been
tested too, and count only if the nodes do not explain them:

    at the way in                         is explained if
    a session ends                        a node has stopped at that time
    a session or a connection is lacking  no listed node accepts connections
    only some connections fail            any node accepts none, or has stopped
    a send or a read fails                the same, or messages fail between the nodes
    any other test of a message fails     messages fail between the nodes, or a node has stopped

While messages fail between the nodes, the successes at the way in are left out too. It would otherwise look
like the only node that works. For the same reason, its arrivals from before that failure was known are taken
back. The verdicts, and so the availability, count all its tests.
"""

from collections import deque
from collections.abc import Iterable, Sequence
from math import inf
from typing import NamedTuple

from msgspec.structs import replace

from canary.config import Config, Shard
from canary.events import (
    WAY_IN,
    Aspect,
    Attached,
    Canary,
    CanaryName,
    Detached,
    Fact,
    Finding,
    Live,
    NodesListed,
    Outcome,
    PathMeasured,
    Trial,
    Tried,
    Withdrawn,
)
from canary.judge.batches import Batch, Deliveries, Successes, flat
from canary.judge.timeline import Timeline

Test = Outcome | Trial

NEAR_S = 10.0
"""A fault of the nodes explains what fails at the way in this long after it."""

DNS_LAG_S = 30.0
"""The way in may lead to a new node this long before DNS lists it, and so before it has a canary."""

FAILED_ROUNDS = 2
"""Messages fail between the nodes if so many have. A healthy chat may lose one."""

REFUSAL_KEPT_S = 45.0
"""A node accepts no connection for this long after it has refused one, unless it accepts one. Its canary
tries again sooner."""

ARRIVALS_KEPT = 500
"""More heartbeats arrive only long before a failure between the nodes is known."""

REFUSED_IN_A_ROW = 5
"""So many failed connections in a row are not only some."""


class WayInWatch:
    """Pass the ledger's findings through `sift` on their way to the finder, and each fact to `observe`.

    At least once in each period, pass the results of `release` and `take_back` to the finder. Nothing is
    held in a spot check (`is_brief`), which could end before its release.
    """

    def __init__(self, config: Config, timeline: Timeline, is_brief: bool) -> None:
        canaries = () if is_brief else timeline.canaries.values()
        watched = {canary.shard for canary in canaries if canary.is_at_way_in}
        self._canaries = timeline.canaries
        self._shards = {name: _ShardWayIn(config, config.shard(name), timeline) for name in sorted(watched)}

    def observe(self, fact: Fact) -> None:
        if isinstance(fact, NodesListed) and fact.shard in self._shards:
            self._shards[fact.shard].note_list(fact)
        elif isinstance(fact, Attached | Detached | Withdrawn | Tried):
            canary = self._canaries.get(fact.canary)
            if canary is not None and canary.member and canary.shard in self._shards:
                self._shards[canary.shard].note_connection(canary, fact)

    def sift(self, findings: list[Finding | Batch]) -> list[Finding | Batch]:
        """Return the findings without the tests that the nodes explain, or may still explain."""
        if not self._shards:
            return findings
        sifted = list[Finding | Batch]()
        for finding in findings:
            way_in = self._shards.get(_shard_of(finding))
            sifted += way_in.sift(finding) if way_in else (finding,)
        return sifted

    def release(self, now: float) -> list[Finding | Batch]:
        """Return the tests that `sift` has held back and that need wait no longer, as they count now."""
        return [test for way_in in self._shards.values() for test in way_in.release(now)]

    def take_back(self, now: float) -> list[Outcome]:
        """Return the arrivals that `sift` has passed on, and that are left out now, as excused."""
        return [outcome for way_in in self._shards.values() for outcome in way_in.take_back(now)]


class _Held(NamedTuple):
    test: Test
    until_at: float


class _ShardWayIn:
    def __init__(self, config: Config, shard: Shard, timeline: Timeline) -> None:
        self._shard = shard.name
        self._timeline = timeline
        self._period_s = config.heartbeat.of(shard.name).period_s
        self._slow_s = config.detection.tolerated_latency_s
        self._lag_s = DNS_LAG_S if shard.nodes_host else 0.0
        self._held: dict[object, _Held] = {}
        """Oldest first. A delivery has only its latest state."""
        self._arrivals = deque[Deliveries | Outcome](maxlen=ARRIVALS_KEPT)
        """The latest that have passed. A batch also has arrivals between the nodes."""
        self._counted_at = -inf
        """When a failed message at the way in last counted. The next ones need not wait."""
        self._refused_in_a_row = 0
        """The latest connections through the way in that have failed."""

        # What is known of the nodes.
        self._failed_messages = deque[tuple[object, float]](maxlen=FAILED_ROUNDS)
        """The latest heartbeats or calls that have failed between them, each with the time."""
        self._stopped_at = -inf
        """When one last ended a session, or left the list."""
        self._refused_at: dict[CanaryName, float] = {}
        """For each of their canaries whose latest attempt to connect has failed: when."""
        self._listed: set[str] | None = None
        """None if the configuration lists them."""

    def note_list(self, listing: NodesListed) -> None:
        if self._listed and not self._listed.issubset(listing.listed):
            self._stopped_at = listing.at
        self._listed = set(listing.listed)

    def note_connection(self, canary: Canary, fact: Attached | Detached | Withdrawn | Tried) -> None:
        """Call this before the timeline gets the fact."""
        if isinstance(fact, Tried) and (fact.aspect is not Aspect.CONNECT or fact.excused):
            return
        is_refused = isinstance(fact, Tried) and bool(fact.error)
        if canary.is_at_way_in:
            if not isinstance(fact, Detached):
                self._refused_in_a_row = self._refused_in_a_row + 1 if is_refused else 0
        elif is_refused:
            self._refused_at[canary.name] = fact.at
        else:
            self._refused_at.pop(canary.name, None)
            if isinstance(fact, Detached) and self._timeline.session(canary.name):
                self._stopped_at = fact.at

    # --- the tests

    def sift(self, finding: Finding | Batch) -> Iterable[Finding | Batch]:
        if isinstance(finding, Deliveries | Successes) and self._must_unfold(finding):
            return [sifted for event in finding.events() for sifted in self.sift(event)]
        if isinstance(finding, Deliveries):
            self._arrivals.append(finding)
        if not isinstance(finding, Test):
            return (finding,)
        if not finding.labels.is_through_way_in:
            self._note_test_of_nodes(finding)
            return (finding,)
        return self._sift_test(finding)

    def _must_unfold(self, batch: Deliveries | Successes) -> bool:
        """Return True if a batch may have a test that does not simply pass."""
        if self._held or self._do_messages_fail(batch.at):
            return True
        if isinstance(batch, Successes):
            return False
        arrivals = batch.arrivals
        return any(arrivals.received_at[place] > arrivals.began_at + self._slow_s for place in batch.places)

    def _note_test_of_nodes(self, test: Test) -> None:
        if self._has_failed(test) and not _is_of_connections(test):
            message = test.heartbeat or test.due_at
            if all(message != known for known, _ in self._failed_messages):
                self._failed_messages.append((message, test.at))

    def _sift_test(self, test: Test) -> Sequence[Test]:
        key = (test.heartbeat, test.route) if isinstance(test, Outcome) else test
        earlier = self._held.pop(key, None)
        if not self._has_failed(test):
            if not _is_of_connections(test) and self._do_messages_fail(test.at):
                return _excused(test)
            if isinstance(test, Outcome) and test.live is Live.ARRIVED:
                self._arrivals.append(test)
            return (test,)
        if self._is_explained(test, test.at):
            return _excused(test)
        wait_s = self._wait_s(test)
        if not wait_s:
            return (self._counted(test, test.at),)
        self._held[key] = _Held(test, earlier.until_at if earlier else test.at + wait_s)
        return ()

    def release(self, now: float) -> list[Test]:
        released = list[Test]()
        for key, (test, until_at) in list(self._held.items()):
            if self._is_explained(test, now):
                released += _excused(test)
            elif now >= until_at or not self._wait_s(test):
                released.append(self._counted(test, now))
            else:
                continue
            del self._held[key]
        return released

    def take_back(self, now: float) -> list[Outcome]:
        if not self._do_messages_fail(now):
            return []
        events = flat(self._arrivals)
        self._arrivals.clear()
        arrivals = (event for event in events if isinstance(event, Outcome))
        return [_as_excused(arrival) for arrival in arrivals if arrival.labels.is_through_way_in]

    def _counted(self, test: Test, now: float) -> Test:
        if not _is_of_connections(test):
            self._counted_at = now
        return test

    def _has_failed(self, test: Test) -> bool:
        """Return True also for a slow arrival, which the detector may count as a failure."""
        if isinstance(test, Trial):
            return test.failed is not None
        return test.live in (Live.OVERDUE, Live.MISSED) or (test.latency_s or 0.0) > self._slow_s

    def _wait_s(self, test: Test) -> float:
        """Return how long it may take until the same fault shows at the canaries on the nodes."""
        if _is_of_connections(test):  # the ledger has held a failed connection already
            return self._period_s if _aspect_of(test) is Aspect.SESSION else 0.0
        if test.at < self._counted_at + NEAR_S:
            return 0.0
        return FAILED_ROUNDS * self._round_s() + self._lag_s

    def _round_s(self) -> float:
        """Return the time between two heartbeats through one node."""
        return self._period_s * self._timeline.periods_per_send([self._shard])

    # --- the nodes

    def _is_explained(self, test: Test, now: float) -> bool:
        """Apply the table of this module."""
        aspect = _aspect_of(test)
        has_node_stopped = self._stopped_at >= test.due_at - NEAR_S
        if not _is_of_connections(test) and (has_node_stopped or self._do_messages_fail(now)):
            return True
        accepting = self._do_nodes_accept(now)
        if not any(accepting):
            return True
        if aspect is Aspect.SESSION:
            gap = self._timeline.last_gaps.get(test.route.receiver)
            is_only_an_end = gap is not None and gap.first.at >= test.due_at - self._period_s
            return is_only_an_end and has_node_stopped
        is_call_to_any_node = aspect in (Aspect.SEND, Aspect.READ) or (
            aspect is Aspect.CONNECT and self._refused_in_a_row < REFUSED_IN_A_ROW
        )
        return is_call_to_any_node and (has_node_stopped or not all(accepting))

    def _do_messages_fail(self, now: float) -> bool:
        if len(self._failed_messages) < FAILED_ROUNDS:
            return False
        _, first_at = self._failed_messages[0]
        return now < first_at + NEAR_S + FAILED_ROUNDS * self._round_s()

    def _do_nodes_accept(self, now: float) -> list[bool]:
        """Return for the canary of each listed node whether it has a session, and can open a further one."""
        accepting = []
        for canary in self._timeline.members(self._shard):
            session = self._timeline.session(canary.name)
            is_unlisted = session and self._listed is not None and session.node not in self._listed
            if not (canary.is_at_way_in or is_unlisted):
                is_refused = now < self._refused_at.get(canary.name, -inf) + REFUSAL_KEPT_S
                accepting.append(session is not None and not is_refused)
        return accepting


def to_nodes(measured: PathMeasured) -> PathMeasured:
    """Return the paths without that to the way in, whose failure is none of the network to the nodes."""
    return replace(measured, addresses=tuple(path for path in measured.addresses if path.name != WAY_IN))


def _shard_of(finding: Finding | Batch) -> str:
    """Return the shard of a test, or of a batch of results. It is empty for any other finding."""
    if isinstance(finding, Deliveries):
        return finding.arrivals.heartbeat.shard
    if isinstance(finding, Successes):
        return finding.labels[0].shard
    return finding.labels.shard if isinstance(finding, Test) else ""


def _aspect_of(test: Test) -> Aspect:
    return test.aspect if isinstance(test, Trial) else Aspect.LIVE


def _is_of_connections(test: Test) -> bool:
    return _aspect_of(test) in (Aspect.SESSION, Aspect.CONNECT)


def _excused(test: Test) -> list[Test]:
    """Return what the finder gets in place of a test. It waits for the last state of each delivery."""
    if isinstance(test, Trial) or test.live is Live.OVERDUE:
        return []
    return [test if test.live is Live.EXPECTED else _as_excused(test)]


def _as_excused(outcome: Outcome) -> Outcome:
    return replace(outcome, live=Live.EXCUSED, latency_s=None)

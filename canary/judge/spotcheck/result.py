"""The result of a spot check, and the conclusions that follow from it.

`collect.py` fills the fields from the events of the check. The conclusion is `SpotCheckResult.health`. For
heartbeats, the first line that fits decides:

    FAILING        a failure that only the chat can cause, such as a lost message
    FAILING        a failure that this machine's network could cause too (`AMBIGUOUS`), if that has worked
    SLOW           a latency exceeds a limit that the user has set
    INCONCLUSIVE   nothing was delivered, or something was not tested or has no result
    HEALTHY        otherwise

A failed function makes any check FAILING. A function without a result, or too few tested nodes, make a
healthy one INCONCLUSIVE. The other properties give details for the summary.

A `Closed` is a heartbeat with all its verdicts. A `Settled` is its verdict at one receiver.
"""

from collections import Counter
from collections.abc import Mapping, Sequence, Set
from dataclasses import dataclass, field
from enum import Enum
from functools import cached_property

from msgspec.structs import replace

from canary.events import (
    ACCEPTED,
    FAILED,
    Availability,
    CanaryName,
    Closed,
    Detached,
    HeartbeatId,
    Kind,
    NodeCoverage,
    NodesReached,
    Oracle,
    Pattern,
    Rate,
    RoomPeople,
    Settled,
    Stalled,
    Tried,
    Verdict,
)
from canary.judge.coverage import forbids_green, gaps, with_reported
from canary.judge.failures import Failure, failures, route_failures
from canary.judge.ledger.calls import CALL_RULES
from canary.judge.place.groups import find_split
from canary.judge.probe_results import FunctionState
from canary.judge.spotcheck.functions import CheckedFunction
from canary.judge.spotcheck.latency import LatencyLimit, MeasuredLatency, measure_latencies
from canary.judge.spotcheck.matrix import AMBIGUOUS, MatrixPlace, SpotCheckCell, cell_of, place_of

JUDGED = FAILED | {Verdict.DELIVERED}
"""Verdicts on accepted heartbeats whose result is known."""

UNJUDGED = frozenset({Verdict.UNACKED, Verdict.DETACHED, Verdict.VOID})
"""Verdicts that say neither that the shard delivered a heartbeat nor that it failed to."""

ARRIVED = frozenset({Verdict.DELIVERED, Verdict.LATE})
"""Verdicts on heartbeats that arrived, so that their latency is known."""


class Health(Enum):
    """The conclusion of `canary check`. The value is its exit code."""

    HEALTHY = 0
    FAILING = 1
    INCONCLUSIVE = 3
    SLOW = 4
    """Nothing failed, but a latency exceeds a limit that the user has set, such as `--max-p95`."""


@dataclass(frozen=True)
class SpotCheckResult:
    """Everything that `canary check` observed, and its conclusion."""

    closed: Sequence[Closed]
    """Every heartbeat that was sent, with its verdicts, as last known."""
    skipped: bool
    """True if at least one scheduled heartbeat was not sent."""
    violations: Sequence[Detached]
    """Sessions that ended because the shard broke its own protocol."""
    stalls: Sequence[Stalled]
    """Times in which this agent itself could not observe."""
    troubles: Mapping[CanaryName, str]
    """Canaries without a session, each with the reason."""
    disabled: Set[CanaryName] = frozenset()
    """The canaries of `troubles` for which the shard is not to blame: canary or its driver has a bug, or has
    held back their login."""
    limits: Sequence[LatencyLimit] = ()
    """The highest latencies that the user accepts."""
    is_interrupted: bool = False
    """True if the user ended the check before every heartbeat was judged."""
    unfinished: Sequence[Settled] = ()
    """After an interruption, the known results of heartbeats that are not in `closed`."""
    failed_calls: Sequence[Tried] = ()
    """Reads and renewals of sessions that failed through no fault of this agent or its configuration."""
    forbidden: Sequence[Tried] = ()
    """Reads that the chat has never permitted. That is an error in the configuration."""
    refusals: Sequence[Detached] = ()
    """Failed attempts to open the first session of a canary that succeeded later. The cause may be a fault,
    or only the restart of a node."""
    endings: Sequence[Detached] = ()
    """Sessions that ended in an ordinary way."""
    has_contact: bool = False
    """True if the chat has answered: it refused a session, or sent data after the last heartbeat was sent.
    It is always False if the agent has stalled."""
    availability: Availability = field(default_factory=Availability)
    functions: Sequence[CheckedFunction] = ()
    remarks: Sequence[str] = ()
    """What the drivers noted with acknowledgements, such as the two versions of a changed text."""
    min_nodes: Mapping[str, int] = field(default_factory=dict)
    """For each shard, the number of nodes that the configuration requires to be tested, or 0."""
    reached: Mapping[str, NodesReached] = field(default_factory=dict)
    """For each shard, the fleet's last report of the nodes that the canaries have reached."""
    unready: Sequence[CanaryName] = ()
    """Senders that skipped a heartbeat before their first attempt to connect had ended."""
    people: Sequence[RoomPeople] = ()
    """For each shard on which nothing was sent because of them, the people in its rooms."""

    # --- what was observed

    @cached_property
    def settled(self) -> list[Settled]:
        """The last verdict of each heartbeat at each receiver."""
        return [settled for closed in self.closed for settled in closed.settled] + list(self.unfinished)

    @cached_property
    def failures(self) -> list[Failure]:
        """All failures that the heartbeats of the check have shown."""
        found = list[Failure]()
        for closed in self.closed:
            found += failures(closed)
        for settled in self.unfinished:
            found += route_failures(settled)
        return found

    @cached_property
    def kinds(self) -> Counter[Kind]:
        """The number of failures of each kind. A protocol violation counts as `detached`."""
        kinds = Counter(failure.kind for failure in self.failures)
        calls = Counter(CALL_RULES[call.aspect].kind for call in self.failed_calls)
        return kinds + Counter({Kind.DETACHED: len(self.violations)}) + calls

    @property
    def has_network(self) -> bool:
        """True if this machine's network has worked, so that `AMBIGUOUS` failures are those of the shard."""
        return self.delivered > 0 or self.has_contact

    @property
    def excused_refusal(self) -> str:
        """Why a send failed through no fault of the shard, such as a rate limit. Empty if none did."""
        for closed in self.closed:
            is_void = any(settled.verdict is Verdict.VOID for settled in closed.settled)
            if is_void and closed.answer != ACCEPTED:
                return closed.answer
        return ""

    @cached_property
    def gaps(self) -> list[NodeCoverage]:
        """The shards on which too few nodes were tested, or only one. Empty if sessions were missing.

        These are gaps in the coverage of nodes, and not the gaps between sessions.
        """
        if self.troubles:
            return []
        receivers = [(settled.labels.shard, settled.labels.receiver.node) for settled in self.settled]
        found = gaps(receivers, self.min_nodes)
        if self.failures:
            # The fleet reports a node as untested if no heartbeat has crossed to it. The failures explain
            # that, so it is no gap.
            reached = [replace(event, untested=()) for event in self.reached.values()]
            return with_reported(found, reached)
        return with_reported(found, self.reached.values())

    @property
    def lacks_pairs(self) -> bool:
        """True if a shard has more nodes than receivers, so that not each pair of nodes was tested.

        The canaries have then moved from node to node during the check.
        """
        receivers = {(settled.labels.shard, settled.route.receiver) for settled in self.settled}
        receivers_by_shard = Counter(shard for shard, _ in receivers)
        return any(len(reached.nodes) > receivers_by_shard[shard] for shard, reached in self.reached.items())

    @property
    def shortages(self) -> list[NodeCoverage]:
        """The gaps that make the check inconclusive."""
        return [gap for gap in self.gaps if forbids_green(gap)]

    @property
    def uncrossed(self) -> list[str]:
        """The shards on which a heartbeat must cross between two nodes, and none has."""
        return [shard for shard, reached in self.reached.items() if reached.has_crossed is False]

    @property
    def delivered(self) -> int:
        return len([settled for settled in self.settled if settled.verdict is Verdict.DELIVERED])

    @property
    def judged(self) -> int:
        """The number of deliveries with a known result. Verdicts such as `void` are not counted."""
        return len([settled for settled in self.settled if settled.verdict in JUDGED])

    @property
    def failed_functions(self) -> list[CheckedFunction]:
        """The functions that failed by a fault of the chat, those that page first."""
        failed = [checked for checked in self.functions if checked.kind]
        if not self.has_network:
            failed = [checked for checked in failed if checked.kind not in AMBIGUOUS]
        return sorted(failed, key=lambda checked: not checked.pages)

    @property
    def may_be_from_a_stop(self) -> bool:
        """True if the check has not passed, and a node that stops can cause all that it has seen.

        A stop does not explain a lost message.
        """
        if self.health not in (Health.FAILING, Health.INCONCLUSIVE):
            return False
        kinds = [*self.kinds, *(checked.kind for checked in self.failed_functions)]
        return all(kind in AMBIGUOUS or kind is Kind.REJECTED for kind in kinds)

    # --- the conclusion

    @cached_property
    def health(self) -> Health:
        """The conclusion of the check. A function that only makes a ticket counts like any other."""
        if self.failed_functions:
            return Health.FAILING
        is_complete = all(
            checked.state in (FunctionState.OK, FunctionState.UNCHECKED) for checked in self.functions
        )
        if self.text_health is Health.HEALTHY and (self.shortages or self.uncrossed or not is_complete):
            return Health.INCONCLUSIVE
        return self.text_health

    @cached_property
    def text_health(self) -> Health:
        """The conclusion from the heartbeats alone. They test text messages, and no other function."""
        if any(kind not in AMBIGUOUS for kind in self.kinds):
            return Health.FAILING
        if self.has_network and (self.kinds or self._have_sessions_failed):
            return Health.FAILING
        if any(latency.is_exceeded for latency in self.latencies):
            return Health.SLOW
        if not self.delivered or self._lacks_results:
            return Health.INCONCLUSIVE
        return Health.HEALTHY

    @property
    def _have_sessions_failed(self) -> bool:
        """True if a canary got no session, or a refused or ended session has made deliveries fail."""
        is_kept_out = any(canary not in self.disabled for canary in self.troubles)
        # `availability.failed` also counts skipped heartbeats. The first check may skip some while it creates
        # its accounts, without any error of the chat. So it counts only if a session was refused or ended.
        has_lacked_session = bool(self.endings or self.refusals) and not self.is_interrupted
        is_unavailable = has_lacked_session and self.availability.failed > 0
        return is_kept_out or is_unavailable

    @property
    def _lacks_results(self) -> bool:
        """True if a part of the heartbeats' tests was not made, or has no result."""
        return bool(
            self.is_interrupted
            or self.skipped
            or self.disabled
            or self.forbidden
            or self.refusals
            or self.availability.failed
            or any(settled.verdict in UNJUDGED for settled in self.settled)
            or any(latency.latency_ms is None for latency in self.latencies)
        )

    # --- latencies

    @cached_property
    def measured(self) -> dict[str, list[Settled]]:
        """The deliveries whose latencies are compared with limits such as `--max-p95`, by shard.

        The first heartbeat of each sender is left out: it may be slow only because the shard has just created
        the channel and its caches are cold.
        """
        measured: dict[str, list[Settled]] = {closed.heartbeat.shard: [] for closed in self.closed}
        for closed in self.closed:
            if closed.heartbeat.seq:  # a sender's first heartbeat has the number 0
                measured[closed.heartbeat.shard] += [
                    settled for settled in closed.settled if settled.verdict in ARRIVED
                ]
        return measured

    @cached_property
    def latencies(self) -> list[MeasuredLatency]:
        """The measured latency of each shard for each of `limits`."""
        seconds = {
            shard: [settled.latency_s for settled in deliveries if settled.latency_s is not None]
            for shard, deliveries in self.measured.items()
        }
        return measure_latencies(seconds, self.limits)

    @property
    def slowest(self) -> list[Settled]:
        """All deliveries of the shards whose latency exceeds a limit, the slowest first."""
        shards = {latency.shard for latency in self.latencies if latency.is_exceeded}
        deliveries = [settled for shard in shards for settled in self.measured[shard]]
        return sorted(deliveries, key=lambda settled: settled.latency_s or 0.0, reverse=True)

    # --- details for the summary

    @cached_property
    def main_failures(self) -> list[Failure]:
        """All failures of the most frequent kind, if any. In a tie, the first in `Kind` is chosen."""
        counts = Counter(failure.kind for failure in self.failures)
        main = max(Kind, key=lambda kind: counts[kind])
        return [failure for failure in self.failures if failure.kind is main]

    @cached_property
    def recorded(self) -> frozenset[HeartbeatId]:
        """The heartbeats whose traces can be shown: those with a final result for each receiver."""
        return frozenset(closed.heartbeat.id for closed in self.closed)

    @property
    def main_heartbeats(self) -> list[HeartbeatId]:
        """The ids of all heartbeats that show the most frequent kind of failure."""
        return list(dict.fromkeys(failure.heartbeat for failure in self.main_failures))

    @property
    def failed_deliveries(self) -> Rate | None:
        """The number of deliveries with the most frequent kind of failure, and of all in the check.

        None if no delivery failed, or if something else failed more often, such as lookups in the store.
        """
        main = {failure.kind for failure in self.main_failures}
        failed = 0
        for settled in self.settled:
            failed += len([failure for failure in route_failures(settled) if failure.kind in main])
        return Rate(failed, len(self.settled)) if failed else None

    @property
    def split(self) -> Pattern | None:
        """The groups of clients that explain all failed deliveries. None if there are no such groups."""
        shards = {settled.labels.shard for settled in self.settled if settled.verdict in FAILED}
        on_shards = [settled for settled in self.settled if settled.labels.shard in shards]
        judged = [settled for settled in on_shards if settled.verdict in JUDGED]
        split = find_split((settled.labels, settled.verdict not in ARRIVED) for settled in judged)
        if split is None:
            return None
        heartbeats = [closed for closed in self.closed if closed.heartbeat.shard in shards]
        looks = [look for closed in heartbeats for look in closed.looks]
        is_incomplete = any(look.oracle is Oracle.STORED and not look.found for look in looks)
        return replace(split, is_history_incomplete=is_incomplete)

    def cells(self) -> list[SpotCheckCell]:
        """Return the failures and the latency of the deliveries for each pair of sending and receiving node.

        Receivers in different regions are counted separately, even if they are on the same node.
        """
        groups: dict[MatrixPlace, list[Settled]] = {}
        for settled in self.settled:
            groups.setdefault(place_of(settled), []).append(settled)
        return [cell_of(place, group) for place, group in sorted(groups.items())]

"""Records which routes of a shard are tested, and which of them work now, on whichever sessions.

A route that has failed *works* again after enough successes in a row. `sightings.py` asks the narrower
question whether it works on the same sessions.
"""

from math import inf

from canary.config.document import OCCUPIED_MAX
from canary.events import UNKNOWN, CanaryName, Route
from canary.judge.record.trial_record import TrialRecord
from canary.judge.timeline import Timeline

EVERYWHERE_MIN = 3
"""A failure counts as everywhere only with this number of canaries. Fewer are too often all on one node."""

UNEVEN_REPAIR_S = 60.0
"""After the repair of a failure on all routes, some of them may work this much later than others."""


class RouteResults:
    """The results for one kind of failure on one shard. Pass each to `note`."""

    def __init__(self, timeline: Timeline) -> None:
        self.last_failure_at = -inf
        """When the last failure was due."""
        self._timeline = timeline
        self._successes_left: dict[Route, int] = {}
        """For each tested route, how many more successes it needs. 0 means that it works."""
        self._failed_nodes = set[str]()
        """The nodes of failed trials. It stops growing at two: only "one node" or "several" matters."""
        self._everywhere_at = -inf
        """When all routes last failed together."""
        # The senders of other agents, and the nodes through which they have sent. Both sets stop growing at
        # `OCCUPIED_MAX` nodes, the most on which an agent keeps canaries by default.
        self._remote_senders = set[CanaryName]()
        self._remote_nodes = set[str]()

    def note(self, trial: TrialRecord, has_failed: bool, clean_needed: int) -> None:
        """Record a result. After a failure, its route needs `clean_needed` successes in a row."""
        route = trial.route
        is_remote = route.sender not in self._timeline.canaries
        if is_remote and len(self._remote_nodes) < OCCUPIED_MAX:
            self._remote_senders.add(route.sender)
            self._remote_nodes.add(trial.labels.sender.node)
        if has_failed:
            self._successes_left[route] = clean_needed
            self.last_failure_at = max(self.last_failure_at, trial.due_at)
            if len(self._failed_nodes) < 2:
                self._failed_nodes.update(trial.labels.nodes)
        else:
            self._successes_left[route] = max(self._successes_left.get(route, 0) - 1, 0)

    def working(self) -> list[Route]:
        return [route for route, left in self._successes_left.items() if not left]

    def senders(self) -> set[CanaryName]:
        return {route.sender for route in self._successes_left}

    def receivers(self) -> set[CanaryName]:
        return {route.receiver for route in self._successes_left}

    def canaries(self) -> set[CanaryName]:
        return self.senders() | self.receivers()

    def check_everywhere(self) -> bool:
        """Return True if all routes have failed together, so that no choice of nodes avoids the failure.

        This call remembers the finding, because routes recover one by one. It is withdrawn if the failure
        goes on for `UNEVEN_REPAIR_S` while other routes work.
        """
        do_all_routes_fail = all(left > 0 for left in self._successes_left.values())
        is_one_node = len(self._failed_nodes) == 1 and UNKNOWN not in self._failed_nodes
        if do_all_routes_fail and len(self.canaries()) >= EVERYWHERE_MIN and not is_one_node:
            self._everywhere_at = self.last_failure_at
        return self._everywhere_at > self.last_failure_at - UNEVEN_REPAIR_S

    def gap_periods(self, shard: str) -> float:
        """Return the most periods between two heartbeats through one node.

        An agent that covers 6 nodes with 3 heartbeats a period needs a *cycle* of 2 periods to send through
        each. The order varies, so a node may come first in one cycle and last in the next. That doubles the
        gap, to 4. The cycle of other agents is estimated from their heartbeats.
        """
        own_cycle = self._timeline.periods_per_send([shard])
        remote_cycle = len(self._remote_nodes) / max(len(self._remote_senders), 1)
        cycle = max(remote_cycle, own_cycle)
        return 2 * cycle if cycle > 1 else 1.0

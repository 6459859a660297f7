"""Remembers between which sessions a failure has shown, until it has stopped between the same ones.

A `Sighting` has the latest failures on one route. Its *witnesses* are the sessions at the two ends. It is

    open        until these sessions have worked again, often enough in a row
    confirmed   if it is open, and has more failures than a healthy chat loses
    lost        if a witness ends while it is open. Successes on a new session may be those of another node

For example, a receiver on node b misses three heartbeats of one sender: the sighting is open and confirmed.
The receiver then reconnects, perhaps to node c: the sighting is lost, and its `Proof` begins a search.

`RouteResults` answers the wider question which routes work now, on whichever sessions.
"""

from collections.abc import Collection
from dataclasses import dataclass
from math import inf

from canary.config.document import OCCUPIED_MAX
from canary.events import UNKNOWN, CanaryName, Route
from canary.events.fleet_memory import NodePair
from canary.judge.record.trial_record import TrialRecord
from canary.judge.timeline import Timeline

CONFIRMING = 3
"""So many failures between two sessions are not the usual loss of a healthy chat."""

RELAPSE_S = 180.0
"""A session that works again is kept for this long, in case the failure returns."""


@dataclass(slots=True)
class Sighting:
    """The latest failures on one route."""

    nodes: NodePair
    """The nodes of sender and receiver at the last failure."""
    last_failure_at: float
    witnesses: tuple[CanaryName, ...]
    """Both ends of the route, unless one of them explains the failures alone."""
    failures: int = 0
    clean: int = 0
    """The successes since the last failure."""
    last_success_at: float = -inf


class Sightings:
    """The sightings of one kind of failure on one shard. Pass each result to a `note_` method.

    With `ends_sessions`, the failure is the end of a session, so no session is left as its witness.
    """

    def __init__(self, timeline: Timeline, ends_sessions: bool) -> None:
        self.open: dict[Route, Sighting] = {}
        """The sightings whose sessions have not worked again."""
        self.worked_at = -inf
        """When the last success between sessions that had failed was due."""
        self._timeline = timeline
        self._ends_sessions = ends_sessions
        self._lost: list[Sighting] = []
        """The lost sightings that `take_lost` has not returned yet."""
        self._latest: dict[Route, Sighting] = {}
        """The last sighting of each route, open or not."""

    def note_failure(self, trial: TrialRecord) -> None:
        route = trial.route
        sighting = self.open.get(route)
        if sighting and self._is_lost(sighting):
            self._lost.append(self.open.pop(route))
            sighting = None
        if sighting is None:
            sighting = Sighting(trial.labels.nodes, trial.due_at, witnesses=(route.sender, route.receiver))
            self.open[route] = self._latest[route] = sighting
        elif trial.due_at >= sighting.last_failure_at:  # results may come out of order
            sighting.nodes = trial.labels.nodes
            sighting.last_failure_at = trial.due_at
        sighting.failures += 1
        sighting.clean = 0

    def note_success(self, trial: TrialRecord, clean_needed: int) -> None:
        """Count a success. `clean_needed` in a row close the sighting of its route."""
        route = trial.route
        sighting = self.open.get(route)
        if sighting is None:
            return
        if self._is_lost(sighting):
            self._lost.append(self.open.pop(route))
            return
        if trial.due_at <= sighting.last_failure_at:
            return
        # Only the name of its node shows that the sender of another agent has moved.
        is_remote = route.sender in sighting.witnesses and route.sender not in self._timeline.canaries
        if is_remote and trial.labels.nodes != sighting.nodes:
            self._lost.append(self.open.pop(route))
            return
        sighting.clean += 1
        sighting.last_success_at = trial.due_at
        self.worked_at = max(self.worked_at, trial.due_at)
        if sighting.clean >= clean_needed:
            del self.open[route]

    def _is_lost(self, sighting: Sighting) -> bool:
        """Return True if a witness has no session, or has opened a new one since the last failure."""
        if self._ends_sessions:
            return True
        # `opened_at` gives the newest of their sessions. It is inf if one has none, and ignores the sender of
        # another agent.
        return self._timeline.opened_at(*sighting.witnesses) > sighting.last_failure_at

    def take_lost(self, untested_at: float) -> list[Sighting]:
        """Remove and return the lost sightings.

        It includes those without a test since `untested_at`: the agent of the sender may have stopped.
        """
        lost, self._lost = self._lost, []
        for route, sighting in list(self.open.items()):
            is_untested = max(sighting.last_failure_at, sighting.last_success_at) < untested_at
            if self._is_lost(sighting) or is_untested:
                lost.append(self.open.pop(route))
        return lost

    def confirmed(self) -> dict[Route, Sighting]:
        """Return the open sightings with at least `CONFIRMING` failures."""
        return {route: sighting for route, sighting in self.open.items() if sighting.failures >= CONFIRMING}

    def open_witnesses(self) -> set[CanaryName]:
        canaries = set[CanaryName]()
        for sighting in self.open.values():
            canaries.update(sighting.witnesses)
        return canaries

    def recent_witnesses(self, now: float) -> set[CanaryName]:
        """Return the canaries whose present session shows the failure, or has done so lately."""
        canaries = self.open_witnesses()
        for sighting in self._latest.values():
            if now < sighting.last_failure_at + RELAPSE_S and not self._is_lost(sighting):
                canaries.update(sighting.witnesses)
        return canaries

    def narrow_witnesses(self, working: Collection[Route]) -> None:
        """Where one end of a route explains its failures, let only that end be the witness.

        For example, the route from a to b fails. A route from a is `working`, and none to b is. Then only the
        session of b must be kept.
        """
        working_senders = {route.sender for route in working}
        working_receivers = {route.receiver for route in working}
        for route, sighting in self.confirmed().items():
            if sighting.clean:  # this route has begun to work too, so the comparison singles out neither end
                continue
            sender_works = route.sender in working_senders
            receiver_works = route.receiver in working_receivers
            if sender_works and not receiver_works:
                sighting.witnesses = (route.receiver,)
            elif receiver_works and not sender_works:
                sighting.witnesses = (route.sender,)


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

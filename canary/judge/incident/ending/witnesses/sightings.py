"""Remembers between which sessions a failure has shown, until it has stopped between the same ones.

A `Sighting` has the latest failures on one route. Its *witnesses* are the sessions at the two ends. It is

    open        until these sessions have worked again, often enough in a row
    confirmed   if it is open, and has more failures than a healthy chat loses
    lost        if a witness ends while it is open. Successes on a new session may be those of another node

For example, a receiver on node b misses three heartbeats of one sender: the sighting is open and confirmed.
The receiver then reconnects, perhaps to node c: the sighting is lost, and its `Proof` begins a search.
"""

from collections.abc import Collection
from dataclasses import dataclass
from math import inf

from canary.events import CanaryName, Route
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

"""Selects the trials that decide whether one kind of failure is over.

If node b has stopped delivering, arrivals from node a prove nothing. So usually only the trials on the
*affected* routes decide: those that have failed inside the scope. There are three exceptions:

    calls behind a load balancer   all calls decide, because any of them may reach the faulty node
    canaries that change pods      the trials between the pods that have failed decide, on any route
    lookups                        all routes of the canaries at the failing end decide
"""

from canary.events import CanaryName, Kind, Route, Scope
from canary.judge.incident.trial_counts import TrialCounts
from canary.judge.place.pod_paths import PodPath, pod_paths
from canary.judge.place.scope import conditions
from canary.judge.record.trial_record import TrialRecord
from canary.judge.timeline import Timeline


class DecidingTrials:
    """The selection for one `Symptom`, which changes the sets `shards` and `routes` in place."""

    def __init__(self, alarm: Kind, counts: TrialCounts, shards: set[str], routes: set[Route]) -> None:
        self._alarm = alarm
        self._counts = counts
        self.shards = shards
        """The shards that have raised an alarm."""
        self.routes = routes
        """The affected routes."""
        self.are_balanced_calls = False
        """True for failed calls behind a load balancer."""
        self._paths: dict[str, list[PodPath]] = {}
        """By shard, the ways between pods that have failed. If any have, only successes on them count."""
        self._senders, self._receivers = set[CanaryName](), set[CanaryName]()
        """For a failure of lookups, the canaries whose routes all decide as well."""

    def include(self, trial: TrialRecord) -> bool:
        """Return True if the result of this trial counts for the recovery."""
        # At the place of another incident, a failure may have that cause. A success there counts for both.
        if trial.shows(self._alarm) and self._counts.is_shared(trial):
            return False
        if self.are_balanced_calls:
            return trial.labels.shard in self.shards
        if paths := self._paths.get(trial.labels.shard):
            if any(path.is_taken_by(trial.labels) for path in paths):
                return True
            if trial.shows(self._alarm) is False:  # a success between other pods proves nothing
                return False
        route = trial.route
        if route in self.routes or route.sender in self._senders or route.receiver in self._receivers:
            return True
        # If no single route is affected, all trials of the shard count.
        return not self.routes and trial.labels.shard in self.shards

    def follow_pods(self, scope: Scope, timeline: Timeline) -> None:
        """Update the ways between pods. Where canaries change their pods, a route does not show them."""
        self._paths = {shard: pod_paths(scope, shard, timeline) for shard in self.shards}

    def widen_to_failing_end(self, scope: Scope) -> None:
        """Let the lookups on all routes of the affected senders, or of the affected receivers, decide.

        Only a sample of heartbeats is looked up. If the scope names only one end of a route, it was chance
        which canary was at the other end. For example, with the scope `receiver.node=b`, each lookup by an
        affected receiver counts, for a heartbeat of any sender. A scope that names no end is treated as one
        of senders. If it names both, as `same_node` does, only the affected routes count.
        """
        attributes = [attribute for attribute, _ in conditions(scope)]
        names_relation = any(attribute.startswith("same_") for attribute in attributes)
        names_sender = any(attribute.startswith("sender") for attribute in attributes)
        names_receiver = any(attribute.startswith("receiver") for attribute in attributes)
        self._senders, self._receivers = set(), set()
        if names_relation or (names_sender and names_receiver):
            return
        if names_receiver:
            self._receivers = {route.receiver for route in self.routes}
        else:
            self._senders = {route.sender for route in self.routes}

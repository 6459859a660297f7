"""Chooses which sessions the fleet keeps and which it replaces, to test whether a failure is over.

A *witness* is a session on which the failure has shown. `Proof` calls one of three methods at each
evaluation, and each of them writes these fields of the `Trail`:

    kept        the canaries whose sessions must stay open
    due         the canaries that must open a new session
    searching   those of `kept` that are no witnesses. The fleet may move them to a node without a canary
"""

from canary.events import UNKNOWN, CanaryName
from canary.events.fleet_memory import Trail
from canary.judge.incident.ending.witnesses.route_results import EVERYWHERE_MIN, RouteResults
from canary.judge.timeline import Timeline


class SessionChoice:
    def __init__(self, trail: Trail, routes: RouteResults, timeline: Timeline) -> None:
        self._trail = trail
        self._routes = routes
        self._timeline = timeline

    def keep_witnesses(self, witnesses: set[CanaryName]) -> None:
        self._write(witnesses, kept=witnesses, to_replace=set())

    def search(self, witnesses: set[CanaryName], passed: set[CanaryName], suspects: set[str]) -> None:
        """Replace the sessions that have `passed` their tests, and keep the others.

        One sender and one receiver stay on each of the `suspects`, the nodes that must be tested again.
        """
        kept = witnesses | self._routes.canaries()
        self._write(witnesses, kept, to_replace=passed - self._canaries_on(suspects - {UNKNOWN}))

    def try_new_session(self, witnesses: set[CanaryName], onset_at: float) -> None:
        """Keep the witnesses, but replace one receiver if all receivers have sessions from before the onset.

        This is for a failure of all routes. The new session shows whether only old ones fail.
        """
        receivers = self._routes.receivers()
        are_all_old = all(self._timeline.opened_at(canary) < onset_at for canary in receivers)
        if are_all_old and len(receivers) >= EVERYWHERE_MIN:
            self._write(witnesses, kept=witnesses, to_replace={min(receivers)})
        else:
            self.keep_witnesses(witnesses)

    def _canaries_on(self, nodes: set[str]) -> set[CanaryName]:
        """Return one sender and one receiver on each of these nodes, as far as it has any."""
        chosen = set[CanaryName]()
        for canaries in (self._routes.senders(), self._routes.receivers()):
            by_node = {self._timeline.node_of(canary): canary for canary in sorted(canaries)}
            chosen.update(canary for node, canary in by_node.items() if node in nodes)
        return chosen

    def _write(self, witnesses: set[CanaryName], kept: set[CanaryName], to_replace: set[CanaryName]) -> None:
        trail = self._trail
        trail.kept = kept - to_replace
        # The time identifies the session that must go, so that its successor is not replaced too.
        trail.due = {canary: self._timeline.opened_at(canary) for canary in to_replace}
        trail.searching = trail.kept - witnesses

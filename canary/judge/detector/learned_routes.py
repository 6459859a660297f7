"""The routes of one shard, each with its normal delays and its *place*: its fixed index in every round."""

from collections.abc import Callable, Iterable, Mapping, Sequence

from canary.events import Route
from canary.judge.detector.budget import Group
from canary.judge.detector.latencies import Latencies
from canary.judge.detector.rounds import LearnedRoute
from canary.judge.detector.silences import Silences
from canary.judge.detector.streams import LiveGroup


class LearnedRoutes(dict[Route, LearnedRoute]):
    """In the order of their places. No route is ever removed, because heartbeats may be under way on it."""

    __slots__ = ("_of_shard", "_tolerated_latency_s", "by_place", "initial_count")

    def __init__(self, routes: Sequence[Route], tolerated_latency_s: float) -> None:
        super().__init__()
        self._tolerated_latency_s = tolerated_latency_s
        self._of_shard = Silences(prior=None)
        """The silences of all routes together."""
        self.by_place: list[LearnedRoute] = []
        for route in _by_sender(routes):
            self._append(route, Latencies(tolerated_latency_s))
        self.initial_count = len(self)

    def add_new(self, routes: Iterable[Route], like: Callable[[Route], Route]) -> None:
        """Append the routes that are new, each with the latencies of the route that `like` returns."""
        for route in routes:
            if route not in self:
                latencies = Latencies(self._tolerated_latency_s)
                latencies.resume(self[like(route)].latencies.baseline(route), self._tolerated_latency_s)
                self._append(route, latencies)

    def _append(self, route: Route, latencies: Latencies) -> None:
        learned = LearnedRoute(len(self), Silences(prior=self._of_shard), latencies)
        self[route] = learned
        self.by_place.append(learned)

    def places_of(self, routes: Sequence[Route]) -> Sequence[int]:
        """Return the places of `routes`: a single route, or all routes of one sender in their order."""
        # At the start, the routes of a sender have adjacent places, so a range describes them. That ends once
        # `add_new` has appended further routes.
        if len(self) > self.initial_count:
            return [self[route].place for route in routes]
        first = self[routes[0]].place
        return range(first, first + len(routes))

    def live_groups(self, weights: Mapping[Group, float]) -> tuple[LiveGroup, ...]:
        """Return these groups with their weights, and with a place for each route."""
        return tuple(
            LiveGroup(tuple([self[route].place for route in group.routes]), weight, group.single)
            for group, weight in weights.items()
        )


def _by_sender(routes: Sequence[Route]) -> list[Route]:
    """Return the routes in their order, except that those of one sender follow each other."""
    senders = dict.fromkeys(route.sender for route in routes)
    rank = {sender: number for number, sender in enumerate(senders)}
    return sorted(routes, key=lambda route: rank[route.sender])

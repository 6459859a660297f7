"""Follows which reserve canaries are in service, and which routes their shard has with them."""

from collections.abc import Iterable, Sequence
from math import inf

from canary.events import Attached, Canary, CanaryName, Route, Withdrawn
from canary.plan import routes_between


def stretch_of(serving: Iterable[Canary]) -> float:
    """Return the periods between two heartbeats through one node, given a shard's canaries in service."""
    members = [one for one in serving if one.member]
    regions = {one.region for one in members if one.is_reserve}
    sharing = [one for one in members if one.region in regions]
    return max(len(sharing), 1) / max(sum(not one.is_reserve for one in sharing), 1)


class Roster:
    """`canaries` are those of this agent, with the reserve."""

    def __init__(self, canaries: Sequence[Canary], remote_senders: Sequence[Canary]) -> None:
        self._canaries, self._remote_senders = canaries, remote_senders
        self._reserve = {one.name: one for one in canaries if one.is_reserve}
        self._idle_since = dict.fromkeys(self._reserve, -inf)
        self._withdrawn_at = -inf

    def observe(self, fact: Attached | Withdrawn) -> str | None:
        """Return the shard whose routes the fact changes, if any."""
        if isinstance(fact, Withdrawn) and fact.canary in self._reserve:
            self._idle_since[fact.canary] = self._withdrawn_at = fact.at
        elif self._idle_since.pop(fact.canary, None) is None:
            return None
        return self._reserve[fact.canary].shard

    def routes(self, shard: str, at: float = inf) -> tuple[Route, ...]:
        """Return the routes of the canaries in service, and of those that were withdrawn after `at`."""
        here = (one for one in self._canaries if one.shard == shard)
        serving = [one for one in here if at <= self._idle_since.get(one.name, inf)]
        return routes_between([*serving, *self._remote_senders], serving)

    def former_routes(self, shard: str, at: float) -> tuple[Route, ...]:
        """Return `routes` if a canary was withdrawn after `at`, and else none."""
        return self.routes(shard, at) if at < self._withdrawn_at else ()

    def planned_like(self, route: Route) -> Route:
        """Return a route of the plan that joins the same regions."""
        return Route(self._planned_like(route.sender)[0], self._planned_like(route.receiver)[-1])

    def _planned_like(self, name: CanaryName) -> list[CanaryName]:
        if (reserve := self._reserve.get(name)) is None:
            return [name]
        members = (one for one in self._canaries if one.member and not one.is_reserve)
        return [one.name for one in members if (one.shard, one.region) == (reserve.shard, reserve.region)]

"""Follows which reserve canaries are in service, and which routes their shard has with them.

A reserve canary is in service from its first session (`Attached`) until the fleet withdraws it (`Withdrawn`).
"""

from collections.abc import Iterable, Sequence
from math import inf

from canary.events import Attached, Canary, CanaryName, Route, Withdrawn
from canary.plan import routes_between


def stretch_of(serving: Iterable[Canary]) -> float:
    """Return the periods between two heartbeats through one node, given a shard's canaries in service.

    The reserve adds no heartbeats. It shares those of the planned members in its region. For example, with 3
    planned members and 3 of the reserve, each sends in every second period, and the result is 2.
    """
    members = [canary for canary in serving if canary.member and not canary.is_at_way_in]
    regions_with_reserve = {member.region for member in members if member.is_reserve}
    sharing = [member for member in members if member.region in regions_with_reserve]
    planned = [member for member in sharing if not member.is_reserve]
    return max(len(sharing), 1) / max(len(planned), 1)


class Roster:
    """The routes that the canaries in service have. `canaries` are those of this agent, with the reserve."""

    def __init__(self, canaries: Sequence[Canary], remote_senders: Sequence[Canary]) -> None:
        self._canaries, self._remote_senders = canaries, remote_senders
        self._reserve = {canary.name: canary for canary in canaries if canary.is_reserve}
        self._idle_since = dict.fromkeys(self._reserve, -inf)
        """When each reserve canary that is not in service was withdrawn. -inf if it has never served."""
        self._withdrawn_at = -inf
        """The time of the latest withdrawal."""

    def observe(self, fact: Attached | Withdrawn) -> str | None:
        """Return the shard whose routes the fact changes, if any."""
        if isinstance(fact, Withdrawn) and fact.canary in self._reserve:
            self._idle_since[fact.canary] = fact.at
            self._withdrawn_at = fact.at
            return self._reserve[fact.canary].shard
        if fact.canary in self._idle_since:
            del self._idle_since[fact.canary]
            return self._reserve[fact.canary].shard
        return None

    def routes(self, shard: str, at: float = inf) -> tuple[Route, ...]:
        """Return the routes of the canaries in service, and of those that were withdrawn after `at`."""
        of_shard = (canary for canary in self._canaries if canary.shard == shard)
        serving = [canary for canary in of_shard if at <= self._idle_since.get(canary.name, inf)]
        return routes_between([*serving, *self._remote_senders], serving)

    def former_routes(self, shard: str, at: float) -> tuple[Route, ...]:
        """Return the routes for a heartbeat that was sent at `at`, if a canary has been withdrawn since.

        Otherwise return none. This serves the heartbeats of other agents, which become known late.
        """
        return self.routes(shard, at) if at < self._withdrawn_at else ()

    def planned_like(self, route: Route) -> Route:
        """Return a route of the plan that joins the same regions."""
        # The first and the last member, so that sender and receiver differ.
        sender = self._planned_members_for(route.sender)[0]
        receiver = self._planned_members_for(route.receiver)[-1]
        return Route(sender, receiver)

    def _planned_members_for(self, name: CanaryName) -> list[CanaryName]:
        """Return the planned members of a reserve canary's shard and region. Any other stands for itself."""
        reserve = self._reserve.get(name)
        if reserve is None:
            return [name]
        names = []
        for canary in self._canaries:
            is_planned_member = canary.member and not (canary.is_reserve or canary.is_at_way_in)
            if is_planned_member and canary.shard == reserve.shard and canary.region == reserve.region:
                names.append(canary.name)
        return names

"""How the budget of false alarms is shared among the detector's streams.

A *stream* is one kind of failure, watched on one group of routes. The detector keeps a score for each stream
and raises an alarm on their weighted sum. This module decides which groups are watched and the weight of
each. The weights of all streams of one agent add up to 1, which keeps its false alarms within the budget.

A group is *single* if it is one route or one canary, and *pooled* if it has several. For example, missing
heartbeats have the weight 0.7. If an agent has 6 routes and 7 pooled groups (3 senders, 3 receivers and the
shard), each route gets 0.35 / 6, and each pooled group 0.35 / 7.

The groups depend on the *aspect* of a kind, which is what its trials test: a send, a session, an arrival.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from canary.config import Detection
from canary.events import ASPECTS, Aspect, Kind, Oracle, Route
from canary.judge.detector.latencies import EXCEEDED

GROUP_LOSS_MAX = 0.2
"""A pooled group is not watched if a healthy shard may fail in more than this share of its rounds.

A group fails if any member does. So a failed round of a very large group would prove little."""

WEIGHTS = {
    Kind.UNDELIVERED: 0.70,
    Kind.LATE: 0.10,
    Kind.DETACHED: 0.02,
    Kind.REJECTED: 0.02,
    Kind.UNACKED: 0.02,
    Kind.LOST: 0.02,
    Kind.UNREPLAYED: 0.02,
    Kind.STALE: 0.02,
    Kind.MISDELIVERED: 0.0175,
    Kind.CORRUPTED: 0.0175,
    Kind.DUPLICATED: 0.0175,
    Kind.REORDERED: 0.0175,
    Kind.UNCONNECTABLE: 0.005,
    Kind.UNREADABLE: 0.005,
}
"""Share of the budget by kind of failure. A small share delays an alarm by one or two rounds only."""

RARE = 1e-5
"""The tolerated rate of the failures that should never occur, such as a corrupted message.

A single one raises no alarm. The second one within a hundred rounds does.
"""

TOLERATED = {
    Kind.LOST: RARE,
    Kind.UNREPLAYED: RARE,
    Kind.MISDELIVERED: RARE,
    Kind.CORRUPTED: RARE,
    Kind.DUPLICATED: RARE,
    Kind.REORDERED: RARE,
}
"""Tolerated share of failed trials per round. All other kinds but `late` have the configured
`tolerated_loss`."""


BY_ROUTE = (Aspect.LIVE, Aspect.ARRIVAL, Aspect.LOOK)
"""The aspects that are tested for each pair of sender and receiver."""


def tolerated_share(kind: Kind, detection: Detection) -> float:
    """Return the share of trials, 0 to 1, that may show this kind of failure on a healthy shard."""
    if kind is Kind.LATE:
        return EXCEEDED[-1]  # the share that may exceed the learned 99 % quantile of latency
    return TOLERATED.get(kind, detection.tolerated_loss)


@dataclass(frozen=True, slots=True)
class Group:
    """A group of routes that one fault can break together, such as those of one sender."""

    names: tuple[str, ...]
    """What the group has in common: `("sender", "us-1")`, or `("shard",)` for all."""
    routes: tuple[Route, ...]
    """Empty for the groups of canaries, whose trials belong to no route."""
    members: int
    """The most trials of the group in one slot of the schedule."""
    single: bool
    """Whether this is the smallest unit, one route or one canary, and not several of them."""


class _GroupCounts(NamedTuple):
    """The numbers of watched groups of one kind of failure."""

    single: int
    pooled: int


def budget(
    kind: Kind, detection: Detection, routes: Mapping[str, Sequence[Route]]
) -> dict[str, dict[Group, float]]:
    """Divide the permitted false alarms of one kind among the groups, and return those of each shard.

    Each group is tested separately, so each can cause false alarms. The single groups get one half in equal
    parts, and the pooled groups the other half. Over all shards the weights add up to `WEIGHTS[kind]`.
    """
    whole = Budget(detection, routes.values())
    return {name: whole.weights(kind, members) for name, members in routes.items()}


class Budget:
    """The shares of all groups in the permitted false alarms of one agent, as `budget` returns them.

    `shards` has the routes of each shard. The groups themselves are not kept, because an agent with hundreds
    of shards needs few of them. `weights` has the share of each kind of failure, as `WEIGHTS` has.
    """

    def __init__(
        self, detection: Detection, shards: Iterable[Sequence[Route]], weights: Mapping[Kind, float] = WEIGHTS
    ) -> None:
        self._detection = detection
        counts = [self._count(routes) for routes in shards]
        self._shares: dict[Kind, tuple[float, float]] = {}
        """For each kind of failure, the weight of one single group, and that of one pooled group."""
        for kind, weight in weights.items():
            singles = sum(of_shard[kind].single for of_shard in counts)
            pooled = sum(of_shard[kind].pooled for of_shard in counts)
            # Single and pooled groups each get half. If there is only one sort, it gets the whole weight.
            part = weight * (0.5 if singles and pooled else 1.0)
            self._shares[kind] = part / max(singles, 1), part / max(pooled, 1)

    def redivided(self, routes: Sequence[Route], new_routes: Sequence[Route]) -> Budget:
        """Return a budget that divides the share of the shard with `routes` among its `new_routes`."""
        return Budget(self._detection, [new_routes], self.totals(routes))

    def tolerated(self, kind: Kind) -> float:
        return tolerated_share(kind, self._detection)

    def weights(self, kind: Kind, routes: Sequence[Route]) -> dict[Group, float]:
        """Return the watched groups of the shard with these routes, each with its share of false alarms."""
        single, pooled = self._shares[kind]
        watched = self._watched(kind, groups_of(ASPECTS[kind], routes))
        return {group: single if group.single else pooled for group in watched}

    def totals(self, routes: Sequence[Route]) -> dict[Kind, float]:
        """Return for each kind of failure the sum of the shares that `weights` returns."""
        totals = {}
        for kind, counts in self._count(routes).items():
            single_weight, pooled_weight = self._shares[kind]
            totals[kind] = counts.single * single_weight + counts.pooled * pooled_weight
        return totals

    def _count(self, routes: Sequence[Route]) -> dict[Kind, _GroupCounts]:
        groups = groups_by_aspect(routes)
        counts = {}
        for kind in WEIGHTS:
            watched = self._watched(kind, groups[ASPECTS[kind]])
            singles = [group for group in watched if group.single]
            counts[kind] = _GroupCounts(len(singles), len(watched) - len(singles))
        return counts

    def _watched(self, kind: Kind, groups: Iterable[Group]) -> list[Group]:
        """Leave out the pooled groups that are too large; see `GROUP_LOSS_MAX`."""
        tolerated = self.tolerated(kind)
        return [group for group in groups if group.single or group.members * tolerated <= GROUP_LOSS_MAX]


def groups_of(aspect: Aspect, routes: Sequence[Route]) -> list[Group]:
    """Return the groups of one shard's routes whose failures of this aspect are counted together."""
    senders, receivers = _senders(routes), _receivers(routes)
    match aspect:
        case Aspect.SEND:
            return _canary_groups("sender", senders, 1)
        case Aspect.LEAK:  # a trial for each canary outside the channel, which are no more than the receivers
            return _canary_groups("sender", senders, len(receivers))
        case Aspect.SESSION | Aspect.CONNECT | Aspect.READ:
            # A canary may read both the store and the replay in one slot.
            checks_per_slot = len(Oracle) if aspect is Aspect.READ else 1
            return _canary_groups("receiver", list(dict.fromkeys([*senders, *receivers])), checks_per_slot)
        case _:
            return _route_groups(routes)


def groups_by_aspect(routes: Sequence[Route]) -> dict[Aspect, list[Group]]:
    """Return the result of `groups_of` for each aspect. Aspects with the same groups have the same list."""
    by_route = _route_groups(routes)
    return {aspect: by_route if aspect in BY_ROUTE else groups_of(aspect, routes) for aspect in Aspect}


def group_names(aspect: Aspect, route: Route) -> tuple[tuple[str, ...], ...]:
    """Return the names of the groups in which a trial on this route counts, smallest first.

    A name is such as `("sender", "us-1")`. A send has no receiver, so it counts only in groups of the sender.
    `budget` may leave some of the groups out.
    """
    match aspect:
        case Aspect.SEND | Aspect.LEAK:
            return ("sender", route.sender), ("shard",)
        case Aspect.SESSION | Aspect.CONNECT | Aspect.READ:
            return ("receiver", route.receiver), ("shard",)
        case _:
            return (
                ("route", route.sender, route.receiver),
                ("sender", route.sender),
                ("receiver", route.receiver),
                ("shard",),
            )


def _route_groups(routes: Sequence[Route]) -> list[Group]:
    groups = [Group(("route", route.sender, route.receiver), (route,), 1, single=True) for route in routes]
    pooled: dict[tuple[str, ...], list[Route]] = defaultdict(list)
    for route in routes:
        pooled["sender", route.sender].append(route)
    for route in routes:
        pooled["receiver", route.receiver].append(route)
    pooled[("shard",)] = list(routes)
    # A group with the same routes as an earlier one would be tested twice.
    names_by_members: dict[tuple[Route, ...], tuple[str, ...]] = {}
    for names, members in pooled.items():
        if len(members) > 1:
            names_by_members.setdefault(tuple(members), names)
    groups += [
        Group(names, members, len(members), single=False) for members, names in names_by_members.items()
    ]
    return groups


def _canary_groups(role: str, names: Sequence[str], checks_per_slot: int) -> list[Group]:
    singles = [Group((role, name), (), checks_per_slot, single=True) for name in names]
    shard = Group(("shard",), (), checks_per_slot * len(names), single=False)
    return [*singles, shard] if len(names) > 1 else singles


def _senders(routes: Sequence[Route]) -> list[str]:
    return list(dict.fromkeys(route.sender for route in routes))


def _receivers(routes: Sequence[Route]) -> list[str]:
    return list(dict.fromkeys(route.receiver for route in routes))

"""What the ledger keeps about each sender: its receivers, the labels of its routes, and the order of its arrivals."""

from array import array
from collections.abc import Iterable, Mapping
from math import inf
from operator import is_

from msgspec import Struct

from canary.events import Canary, CanaryName, End, Labels, Route
from canary.judge.ledger.sessions import Presence


class Receivers(Struct, eq=False):
    """The canaries that should receive the heartbeats of a sender, and those that must not."""

    members: tuple[Presence, ...]
    places: dict[CanaryName, int]
    """The index of each member."""
    outsiders: tuple[Presence, ...]
    """The canaries of the shard that are in no channel. A heartbeat that arrives there was leaked."""


class LabelledRoutes(Struct, eq=False):
    """The labels of all deliveries of one heartbeat, without its shape.

    They hold for all heartbeats that the same node accepts, until a session of the shard begins, ends or becomes old.
    """

    sender_end: End
    changes: int
    """`Sessions.changes` of the shard."""
    from_at: float
    until_at: float
    """They hold for heartbeats that are sent from `from_at` until before `until_at`."""
    is_complete: bool
    """Whether all receivers have a session."""
    members: tuple[Labels, ...]
    """In the order of `SenderRoutes.routes`."""
    own: tuple[Labels, ...]
    """For the answer to the send."""
    outsiders: tuple[Route, ...]
    """Routes to the outsiders that have a session."""
    outsider_labels: tuple[Labels, ...]


class SenderRoutes(Struct, eq=False):
    """A sender, with all canaries that should receive its heartbeats."""

    presence: Presence
    own: tuple[Route]
    """The route of its sends, from the canary to itself."""
    index: int
    """Position among the senders. It shifts the sample of look-ups, so that two senders do not sample the same heartbeats."""
    receivers: Receivers
    routes: tuple[Route, ...]
    """To `receivers.members`, in their order."""
    to_outsiders: tuple[Route, ...]
    is_remote: bool
    """The canary runs in another agent."""
    _newest_sent_at: "dict[str, array[float]]" = {}
    _labelled: tuple[LabelledRoutes, ...] = ()
    """One for each node that has accepted a heartbeat since the last change of a session."""

    def route_to(self, receiver: CanaryName) -> Route:
        place = self.receivers.places.get(receiver)
        return Route(self.presence.canary.name, receiver) if place is None else self.routes[place]

    def newest_sent_at(self, channel: str) -> "array[float]":
        """Return for each route when the newest heartbeat of `channel` was sent that has arrived there, or -inf.

        The caller updates the times.
        """
        # By channel, because a chat keeps the order within a channel and promises none between two.
        if channel not in self._newest_sent_at:
            self._newest_sent_at[channel] = array("d", [-inf]) * len(self.routes)
        return self._newest_sent_at[channel]

    def labelled(self, end: End, sent_at: float, changes: int) -> LabelledRoutes:
        """Return the labels of all deliveries of a heartbeat from this canary, given the present sessions.

        `end` has the node that accepts the heartbeat. `changes` is `Sessions.changes` of the shard.
        """
        for known in self._labelled:
            if (
                known.changes == changes
                and known.from_at <= sent_at < known.until_at
                and known.sender_end == end
            ):
                return known
        others = [one for one in self._labelled if one.changes == changes and one.sender_end != end]
        new = self._label(end, sent_at, changes)
        for old in self._labelled[:1]:
            # The records of thousands of earlier heartbeats keep the old labels, and most of them have not changed.
            new.members, new.own = _reused(old.members, new.members), _reused(old.own, new.own)
            new.outsider_labels = _reused(old.outsider_labels, new.outsider_labels)
        self._labelled = (new, *others)
        return new

    def _label(self, end: End, sent_at: float, changes: int) -> LabelledRoutes:
        members, outsiders = self.receivers.members, self.receivers.outsiders
        attached = [place for place, outsider in enumerate(outsiders) if outsider.session is not None]
        old_from = [receiver.old_from for receiver in (*members, *outsiders)]
        is_each_attached = len(attached) == len(outsiders)
        return LabelledRoutes(
            end,
            changes,
            max([at for at in old_from if at <= sent_at], default=-inf),
            min([at for at in old_from if at > sent_at], default=inf),
            None not in [receiver.session for receiver in members],
            tuple([receiver.labels(end, sent_at) for receiver in members]),
            (Labels(self.presence.canary.shard, end, end),),
            self.to_outsiders if is_each_attached else tuple([self.to_outsiders[at] for at in attached]),
            tuple([outsiders[place].labels(end, sent_at) for place in attached]),
        )


def _reused(old: tuple[Labels, ...], new: tuple[Labels, ...]) -> tuple[Labels, ...]:
    # Returns `new`, made of the objects of `old` where they are equal and describe the same session.
    if len(old) != len(new):
        return new
    found = tuple(
        [
            was if was.receiver is now.receiver and was == now else now
            for was, now in zip(old, new, strict=True)
        ]
    )
    return old if all(map(is_, old, found)) else found


def senders_of(
    routes: Iterable[Route], presences: Mapping[CanaryName, Presence], remote_senders: Iterable[Canary]
) -> dict[CanaryName, SenderRoutes]:
    """Group routes by their sender. `presences` has only the canaries of this agent."""
    remote = {canary.name: Presence.of(canary) for canary in remote_senders}  # their sessions are unknown
    by_sender: dict[CanaryName, list[Route]] = {}
    for route in routes:
        by_sender.setdefault(route.sender, []).append(route)
    outsiders: dict[str, list[Presence]] = {}
    for presence in presences.values():
        if not presence.canary.member:
            outsiders.setdefault(presence.canary.shard, []).append(presence)
    senders: dict[CanaryName, SenderRoutes] = {}
    shared: dict[tuple[str, tuple[CanaryName, ...]], Receivers] = {}
    for name, own_routes in by_sender.items():
        presence = remote.get(name) or presences[name]
        shard, names = presence.canary.shard, tuple([route.receiver for route in own_routes])
        if (shard, names) not in shared:
            members = tuple([presences[one] for one in names])
            places = {one: at for at, one in enumerate(names)}
            shared[shard, names] = Receivers(members, places, tuple(outsiders.get(shard, ())))
        receivers = shared[shard, names]
        to_outsiders = tuple([Route(name, outsider.canary.name) for outsider in receivers.outsiders])
        senders[name] = SenderRoutes(
            presence, (presence.route,), len(senders), receivers, (*own_routes,), to_outsiders, name in remote
        )
    return senders

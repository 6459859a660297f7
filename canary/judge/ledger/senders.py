"""What the ledger keeps about each sender: its receivers, the labels of its routes, the order of arrivals.

Labels change only when a session does. So they are made once, and shared by all heartbeats until then.

A `Presence` is a canary with the state of its session, and an `End` is a canary with its node and build. A
*place* here is an index into the members or the outsiders. The *shape* of a heartbeat is its channel, size
and text.
"""

from array import array
from collections.abc import Iterable, Mapping
from math import inf
from operator import is_

from msgspec import Struct

from canary.events import Canary, CanaryName, End, Labels, Route
from canary.judge.ledger.presence import Presence


class Receivers(Struct, eq=False):
    """The canaries that should receive the heartbeats of a sender, and those that must not."""

    members: tuple[Presence, ...]
    places: dict[CanaryName, int]
    """The index of each canary in `members`."""
    outsiders: tuple[Presence, ...]
    """The canaries of the shard that are in no channel. A heartbeat that arrives there was leaked."""


class LabelledRoutes(Struct, eq=False):
    """The labels of all deliveries of one heartbeat, without its shape.

    They hold for all heartbeats that the same node accepts, until a session of the shard begins, ends or
    reaches the age at which its label changes from `new` to `old` (`presence.OLD_S`).
    """

    sender_end: End
    changes: int
    """How often a session of the shard had begun or ended when they were made (`Sessions.changes`)."""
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
    """Position among the senders. It shifts the sample of lookups, so that two senders do not sample the same
    heartbeats."""
    receivers: Receivers
    routes: tuple[Route, ...]
    """To `receivers.members`, in their order."""
    to_outsiders: tuple[Route, ...]
    is_remote: bool
    """The canary runs in another agent."""
    _newest_sent_at: dict[str, array[float]] = {}
    """By channel. msgspec gives each instance its own dict."""
    _labelled: tuple[LabelledRoutes, ...] = ()
    """One for each node that has accepted a heartbeat since the last change of a session, newest first."""

    def route_to(self, receiver: CanaryName) -> Route:
        place = self.receivers.places.get(receiver)
        if place is None:
            return Route(self.presence.canary.name, receiver)
        return self.routes[place]

    def newest_sent_at(self, channel: str) -> array[float]:
        """Return for each route the latest sending time among its arrivals in `channel`, or -inf.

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
            is_current = known.changes == changes and known.from_at <= sent_at < known.until_at
            if is_current and known.sender_end == end:
                return known
        new = self._label(end, sent_at, changes)
        if self._labelled:
            # The records of thousands of earlier heartbeats keep the old labels, and most have not changed.
            old = self._labelled[0]
            new.members = _reused(old.members, new.members)
            new.own = _reused(old.own, new.own)
            new.outsider_labels = _reused(old.outsider_labels, new.outsider_labels)
        still_valid = [known for known in self._labelled if known.changes == changes]
        of_other_nodes = [known for known in still_valid if known.sender_end != end]
        self._labelled = (new, *of_other_nodes)
        return new

    def _label(self, end: End, sent_at: float, changes: int) -> LabelledRoutes:
        members, outsiders = self.receivers.members, self.receivers.outsiders
        attached = [place for place, outsider in enumerate(outsiders) if outsider.session is not None]
        to_attached = self.to_outsiders
        if len(attached) < len(outsiders):
            to_attached = tuple([self.to_outsiders[place] for place in attached])
        # The labels change at each time at which a session becomes old.
        change_times = [receiver.old_from for receiver in (*members, *outsiders)]
        return LabelledRoutes(
            sender_end=end,
            changes=changes,
            from_at=max([at for at in change_times if at <= sent_at], default=-inf),
            until_at=min([at for at in change_times if at > sent_at], default=inf),
            is_complete=all(receiver.session is not None for receiver in members),
            members=tuple([receiver.labels(end, sent_at) for receiver in members]),
            own=(Labels(self.presence.canary.shard, end, end),),
            outsiders=to_attached,
            outsider_labels=tuple([outsiders[place].labels(end, sent_at) for place in attached]),
        )


def _reused(old: tuple[Labels, ...], new: tuple[Labels, ...]) -> tuple[Labels, ...]:
    """Return `new`, made of the objects of `old` where they are equal and describe the same session."""
    if len(old) != len(new):
        return new
    merged = []
    for old_labels, new_labels in zip(old, new, strict=True):
        is_same = old_labels.receiver is new_labels.receiver and old_labels == new_labels
        merged.append(old_labels if is_same else new_labels)
    if all(map(is_, old, merged, strict=True)):
        return old
    return tuple(merged)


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
    shared: dict[tuple[str, tuple[CanaryName, ...]], Receivers] = {}  # by shard and the receivers' names
    for sender, own_routes in by_sender.items():
        presence = remote.get(sender) or presences[sender]
        shard = presence.canary.shard
        names = tuple([route.receiver for route in own_routes])
        if (shard, names) not in shared:
            members = tuple([presences[name] for name in names])
            places = {name: place for place, name in enumerate(names)}
            shared[shard, names] = Receivers(members, places, tuple(outsiders.get(shard, ())))
        receivers = shared[shard, names]
        senders[sender] = SenderRoutes(
            presence=presence,
            own=(presence.route,),
            index=len(senders),
            receivers=receivers,
            routes=tuple(own_routes),
            to_outsiders=tuple([Route(sender, outsider.canary.name) for outsider in receivers.outsiders]),
            is_remote=sender in remote,
        )
    return senders

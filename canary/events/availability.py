"""Findings about availability: how many of the deliveries that were due have failed."""

from msgspec import Struct


class Availability(Struct, frozen=True, gc=False):
    """Numbers of deliveries, by the way in which they count. Add two with `+`.

    `canary/judge/availability/` has the definition.
    The numbers can be fractions, because all heartbeats of a sender in one period share the weight of one.
    """

    arrived: float = 0.0
    """Confirmed by the shard, and received by the deadline."""
    failed: float = 0.0
    """Late or missing, also because the send was refused, unanswered or skipped, or because a session was
    missing.
    """
    replaced: float = 0.0
    """Not due: the sender or the receiver was between two sessions for a short time, as during a deploy."""
    unwatched: float = 0.0
    """Not known, because canary itself was at fault."""

    def __add__(self, other: Availability) -> Availability:
        return Availability(
            self.arrived + other.arrived,
            self.failed + other.failed,
            self.replaced + other.replaced,
            self.unwatched + other.unwatched,
        )

    @property
    def due(self) -> float:
        """The deliveries that were due and watched."""
        return self.arrived + self.failed

    @property
    def share(self) -> float | None:
        """The availability, from 0 to 1. None if no delivery was due and watched."""
        return self.arrived / self.due if self.due else None

    @property
    def unwatched_share(self) -> float:
        """The share of all due deliveries that were not watched, from 0 to 1."""
        return self.unwatched / (self.due + self.unwatched) if self.unwatched else 0.0


class DeliveryGroup(Struct, frozen=True, gc=False, cache_hash=True):
    """The labels by which availability is counted."""

    shard: str
    sender_region: str
    receiver_region: str
    build: str
    """The build that accepted the heartbeats; for others, that of the sender's last session."""


class Counted(Struct, frozen=True, gc=False):
    """The deliveries of one group that were due in one period."""

    due_at: float
    group: DeliveryGroup
    deliveries: Availability
    is_silent: bool = False
    """True if the deliveries are unwatched only because nothing came from their sender in another agent."""


class Measured(Struct, frozen=True, gc=False):
    """The event that deliveries were counted for the availability. It comes about once a second."""

    at: float
    period_s: float
    """The longest period of the agent's shards."""
    final: tuple[Counted, ...]
    """Each delivery is in this field of exactly one event, so these counts can be added up."""
    provisional: tuple[Counted, ...]
    """The deliveries whose counts may still change; an overdue one counts as failed.

    They replace those of the event before.
    """
    shorter_periods_s: tuple[tuple[str, float], ...] = ()
    """Each shard that has a shorter period, with that period."""

"""Which deliveries are due in a run, and the numbers of the periods in which they are counted."""

from collections.abc import Sequence
from math import floor
from typing import NamedTuple

from msgspec import Struct, structs

from canary.config import Config
from canary.events import Canary, CanaryName

BORDER = 0.013
"""The borders between periods are shifted by this fraction of a period. Otherwise a due time such as 10.0
would lie on a border, and a rounding error would decide its period."""


class Member(NamedTuple):
    """A canary that is a member of its shard's channels."""

    name: CanaryName
    shard: str
    region: str


class DeliveryPlan(Struct, frozen=True):
    """What the plan of one run makes due. The journal stores it, so new fields need defaults."""

    period_s: float
    """The longest among the shards, as are `deadline_s` and `session_down_s`."""
    pause_allowance_s: float
    deadline_s: float
    audit_window_s: float
    session_down_s: float
    members: tuple[Member, ...]
    """The canaries of this agent. Each must receive all heartbeats of its shard."""
    remote_senders: tuple[Member, ...] = ()
    faster: dict[str, tuple[float, float]] = {}
    """The period and the deadline of each shard on which one of them is shorter."""
    shorter_down_s: dict[str, float] = {}
    """The `session_down` of each shard on which it is shorter than `session_down_s`."""
    at_way_in: dict[CanaryName, float] = {}
    """The members and remote senders at a `public_url`, each with its `session_down`."""

    @classmethod
    def of(
        cls, config: Config, canaries: Sequence[Canary], remote_senders: Sequence[Canary] = ()
    ) -> DeliveryPlan:
        members = tuple(
            Member(canary.name, canary.shard, canary.region) for canary in canaries if canary.member
        )
        timings = {member.shard: config.heartbeat.of(member.shard) for member in members}
        slowest = config.heartbeat.slowest(timings)
        faster = {
            shard: (timing.period_s, timing.deadline_s)
            for shard, timing in timings.items()
            if timing != slowest
        }
        down_s = {shard: config.session_down_s(shard) for shard in timings}
        longest_down_s = max(down_s.values(), default=config.detection.session_down_s)
        # A shard's longer time is for the lag of its list of nodes, which the way in does not wait for.
        at_way_in = {
            canary.name: min(config.session_down_s(canary.shard), config.detection.session_down_s)
            for canary in (*canaries, *remote_senders)
            if canary.is_at_way_in and canary.member
        }
        return cls(
            slowest.period_s,
            slowest.pause_allowance_s,
            slowest.deadline_s,
            slowest.audit_window_s,
            longest_down_s,
            members,
            tuple(Member(sender.name, sender.shard, sender.region) for sender in remote_senders),
            faster,
            {shard: own_s for shard, own_s in down_s.items() if own_s < longest_down_s},
            at_way_in,
        )

    def on(self, shard: str) -> DeliveryPlan:
        """Return the plan with the period and the deadline of one shard. All other times stay the same."""
        if shard not in self.faster:
            return self
        period_s, deadline_s = self.faster[shard]
        return structs.replace(self, period_s=period_s, deadline_s=deadline_s)

    @property
    def settle_s(self) -> float:
        """Seconds after its due time by which it is known how a delivery counts."""
        return self.deadline_s + max(self.audit_window_s, self.session_down_s)


def period_at(at: float, period_s: float) -> int:
    """Return the number of the period in which a delivery with this due time is counted."""
    return floor(at / period_s - BORDER)


def period_begin_at(period: int, period_s: float) -> float:
    return (period + BORDER) * period_s

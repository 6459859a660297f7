"""The service levels of a period, as `canary report --json` prints them.

Shares are from 0 to 1, and None means not measured.
"""

from collections.abc import Iterable

from msgspec import Struct

from canary.events import Availability, IncidentId, Kind, Word
from canary.functions import TEXT
from canary.outputs.report.timeline import TimeSpan


class ObjectiveResult(Word):
    """Whether objectives were kept. Of several results, the first in this order counts."""

    MISSED = "missed"
    UNKNOWN = "unknown"
    """Nothing was missed, but too little of the period was watched."""
    KEPT = "kept"
    NO_OBJECTIVE = "no objective"

    @classmethod
    def worst(cls, results: Iterable[ObjectiveResult]) -> ObjectiveResult:
        """Return the result that counts; `NO_OBJECTIVE` if there is none."""
        return min(results, key=list(cls).index, default=cls.NO_OBJECTIVE)


class Uptime(Struct, frozen=True):
    """The availability of a time, and how much of this time was watched."""

    lasted_s: float
    watched_s: float
    unwatched_s: float
    deliveries: Availability
    availability: float | None
    """Weighted by time, so it may differ from the share of the `deliveries`."""
    down_s: float
    """The watched time, weighted by the share of the deliveries that failed: two minutes in which half of
    them failed count as one.
    """


class ErrorBudget(Struct, frozen=True):
    """An objective, and the error budget that it leaves in the watched time."""

    objective: float
    reached: float | None
    result: ObjectiveResult
    allowed_s: float
    used_share: float | None
    """Above 1 if the objective was missed."""
    left_s: float | None
    """Negative if the objective was missed."""
    period_allowed_s: float = 0.0
    """What may fail in the whole period, also in its time that was not watched or is still to come."""

    @property
    def used_s(self) -> float | None:
        return None if self.used_share is None else self.used_share * self.allowed_s


class Latency(Struct, frozen=True):
    """Quantiles of the latency of the delivered heartbeats, and the availability of their routes.

    The availability is weighted by time.
    """

    availability: float | None
    count: int
    p50_s: float | None
    p95_s: float | None
    p99_s: float | None
    untimed: int = 0
    """Further deliveries, whose latency is not known because the clocks of two agents were in doubt."""


class RegionPair(Struct, frozen=True):
    sender_region: str
    receiver_region: str
    latency: Latency


class BuildLatency(Struct, frozen=True):
    build: str
    latency: Latency


class RegionGap(Struct, frozen=True):
    """For how long a region had to watch a shard, and for how much of that time it did not."""

    region: str
    lasted_s: float
    unwatched_s: float


class Day(Struct, frozen=True):
    """The part of a day in UTC that is in the period. Planned work is left out of `uptime`."""

    date: str
    uptime: Uptime
    planned_s: float
    result: ObjectiveResult
    """The day, judged by the objectives as if it were the whole period."""


class ServiceLevel(Struct, frozen=True):
    """How one function of one shard served during a period.

    Planned work is left out of all fields but `planned`.
    """

    shard: str
    function: str
    result: ObjectiveResult
    uptime: Uptime
    planned: Uptime
    availability_budget: ErrorBudget | None
    """None without an objective."""
    latency_budget: ErrorBudget | None
    latency_limit_s: float | None
    is_watched: bool
    """True if enough of the period was watched for objectives to count as kept."""
    is_incomplete: bool
    """True if heartbeats were deleted before they were summed, so that the figures may be wrong."""
    region_pairs: tuple[RegionPair, ...]
    builds: tuple[BuildLatency, ...]
    days: tuple[Day, ...]
    region_gaps: tuple[RegionGap, ...] = ()
    unconfigured_s: float = 0.0
    """The time of the period before it was added to the configuration, or after it was removed.

    It counts in no other field.
    """
    unread_s: float = 0.0
    """For text messages: the time down of history reads, if the function `history` is not probed."""

    @property
    def is_empty(self) -> bool:
        """True if the journal has no delivery of the period."""
        return not self.region_pairs and self.planned.deliveries == Availability()


class IncidentTimes(Struct, frozen=True):
    """How long an incident took, counted from its onset."""

    id: IncidentId
    kind: Kind
    shards: tuple[str, ...]
    onset_wall: float
    to_page_s: float | None
    """None if no alert was sent because of planned work."""
    to_resolve_s: float | None
    """None if it is still open."""
    function: str = TEXT
    is_ticket: bool = False
    """True if it made a ticket in place of a page."""
    functions: tuple[str, ...] = ()
    """All that it lists. `function` is the first."""
    duration_s: float = 0.0
    """From its first failure to its last one so far."""
    worst_share: float | None = None
    """The largest share of the deliveries that failed at one time."""
    mean_share: float | None = None
    is_recovering: bool = False
    summary: str = ""
    """What failed, where, from when and for how long, in the words of its alert."""


class LevelReport(Struct, frozen=True):
    """The service levels of a fleet in one period."""

    fleet: str
    title: str
    """The period in words, such as `November 2026`."""
    period: TimeSpan
    result: ObjectiveResult
    levels: tuple[ServiceLevel, ...]
    incidents: tuple[IncidentTimes, ...]
    agents: tuple[str, ...]
    """The names of the agents, if the journals of several were read."""

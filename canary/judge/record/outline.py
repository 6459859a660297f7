"""Defines `Outline`: what fails, where and when. The share and the suspects of a failure follow from it."""

from msgspec import Struct

from canary.events import (
    Deploy,
    Episode,
    FailureRecord,
    IncidentId,
    Kind,
    NodeRollout,
    Outage,
    Pattern,
    Rate,
    Recovering,
    Scope,
    ShardResults,
)
from canary.events.incidents import present_since_wall
from canary.events.subjects import Subject


class Outline(Struct, frozen=True, gc=False):
    """The title and the course of a failure. The names mean the same as in `FailureRecord`."""

    id: IncidentId
    subject: Subject
    kind: Kind
    also: tuple[Kind, ...]
    shards: tuple[str, ...]
    scope: Scope
    pattern: Pattern | None
    stored: Rate
    outages: tuple[Outage, ...]
    episodes: tuple[Episode, ...]
    onset_wall: float
    opened_wall: float
    last_failure_wall: float | None
    has_paused: bool
    recovering: Recovering | None
    resolved_wall: float | None
    spans_runs: bool
    # What the pass before has found.
    deploys: tuple[Deploy, ...]
    rollout: NodeRollout | None
    cleared_builds: tuple[str, ...]
    withdrawn_builds: tuple[str, ...]
    measured: tuple[ShardResults, ...]
    current: Rate

    @staticmethod
    def of(failure: FailureRecord) -> Outline:
        return Outline(*(getattr(failure, name) for name in Outline.__struct_fields__))

    @property
    def kinds(self) -> set[Kind]:
        return {self.kind, *self.also, *(episode.kind for episode in self.episodes)}

    @property
    def down_shards(self) -> tuple[str, ...]:
        return tuple(outage.shard for outage in self.outages if outage.is_total)

    @property
    def is_failing(self) -> bool:
        return self.recovering is None and self.resolved_wall is None

    @property
    def has_stopped(self) -> bool:
        return self.has_paused or not self.is_failing

    @property
    def since_wall(self) -> float:
        is_open = self.resolved_wall is None
        return present_since_wall(self.kind, self.episodes, self.onset_wall) if is_open else self.onset_wall

    @property
    def ended_wall(self) -> float | None:
        return None if self.is_failing else self.last_failure_wall

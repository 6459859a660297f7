"""Plays outcomes and alarms to the incidents."""

from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import count
from random import Random

from msgspec.structs import replace

from canary.config import Detection, Heartbeats
from canary.events import (
    Alarm,
    Aspect,
    Canary,
    HeartbeatId,
    Incident,
    IncidentChanged,
    IncidentId,
    Kind,
    Labels,
    Live,
    Looked,
    Oracle,
    Outcome,
    Route,
    Settled,
    Tier,
    Trial,
    Verdict,
)
from canary.judge.incident.diagnosis import Diagnosis, FailureChanged
from canary.judge.incident.symptoms.count import Symptom
from canary.judge.incident.symptoms.counts import TrialCounts
from canary.judge.place.network import Paths
from canary.outputs.news.claim import claim_of
from canary.outputs.news.differences import News, news_between
from tests.support.places import (
    Loss,
    Place,
    alone,
    both_regions_per_node,
    passages,
    rollout,
)

OFFSET_S = 1_000_000.0


@dataclass
class Story:
    """Simulates a fleet with one heartbeat per second and sender.

    A missing one is overdue after 3 s and missed after 5 s.
    """

    places: list[Place] = field(default_factory=both_regions_per_node)
    carried: tuple[Incident, ...] = ()
    detection: Detection = Detection()  # noqa: RUF009 - frozen
    now: float = 0.0
    stored: bool = True
    replayed: bool = True
    late: bool = False
    session: str = ""
    """The age of all receivers' sessions, as in `Labels`."""
    tries: dict[Aspect, Callable[[Labels], Kind | None]] = field(default_factory=dict)
    """Further trials in every second: a function returns the failure for each set of labels, or None."""
    region_of: dict[str, str] = field(default_factory=dict)
    """The remote shards, each with the region from which this agent connects to it."""
    canaries: tuple[Canary, ...] = ()
    paths: Paths | None = None

    def __post_init__(self) -> None:
        numbers = count(1)
        self.incidents = Diagnosis(
            Heartbeats(1, 5, 3),
            self.detection,
            OFFSET_S,
            lambda wall: IncidentId(f"{wall:.0f}-{next(numbers)}"),
            self.carried,
            self.region_of,
            self.canaries,
            paths=self.paths,
        )
        self.builds: Callable[[Place], str] = rollout(0)
        self.loss: Loss = lambda labels: 0.0
        self.excused: Callable[[Labels], bool] = lambda labels: False
        self.random = Random(1)
        self.reason: Callable[[float], str] = lambda now: ""
        self.changes: list[IncidentChanged] = []
        self.waiting: list[tuple[float, Live, Outcome]] = []

    def play(self, seconds: int, evaluate_every: int = 1) -> list[IncidentChanged]:
        before = len(self.changes)
        for second in range(1, seconds + 1):
            self._beat()
            for aspect, fails in self.tries.items():
                self._try(aspect, fails)
            self.now += 1
            self._ripen()
            if second % evaluate_every == 0:
                self.changes += as_events(self.incidents.advance(self.now))
        return self.changes[before:]

    def _beat(self) -> None:
        outcomes = [
            Outcome(
                HeartbeatId(f"1.{route.sender}.{self.now:.0f}"),
                route,
                Live.EXPECTED,
                self.now,
                self.now,
                None,
                replace(labels, session=self.session) if self.session else labels,
            )
            for route, labels in passages(self.places, self.builds).items()
        ]
        for outcome in outcomes:
            self.incidents.observe(outcome)
        for outcome in outcomes:
            if self.excused(outcome.labels):
                self.incidents.observe(replace(outcome, live=Live.EXCUSED))
            elif self.random.random() < self.loss(outcome.labels):
                self.waiting += [(self.now + 3, Live.OVERDUE, outcome), (self.now + 5, Live.MISSED, outcome)]
            else:
                self.incidents.observe(replace(outcome, live=Live.ARRIVED, at=self.now + 0.1, latency_s=0.1))

    def _try(self, aspect: Aspect, fails: Callable[[Labels], Kind | None]) -> None:
        solo = aspect in (Aspect.SEND, Aspect.SESSION, Aspect.CONNECT, Aspect.READ)
        tried = (alone if solo else passages)(self.places, self.builds)
        for route, labels in tried.items():
            failed = fails(labels)
            if failed or aspect is not Aspect.ARRIVAL:
                self.tell(aspect, failed, route, labels)

    def tell(
        self, aspect: Aspect, failed: Kind | None, route: Route, labels: Labels, due_at: float | None = None
    ) -> None:
        due_at = self.now if due_at is None else due_at
        heartbeat = HeartbeatId(f"1.{route.sender}.{due_at:.0f}")
        reason = self.reason(due_at) if failed else ""
        self.incidents.observe(Trial(aspect, failed, route, due_at, self.now, labels, heartbeat, reason))

    def _ripen(self) -> None:
        ripe = [entry for entry in self.waiting if entry[0] <= self.now]
        self.waiting = [entry for entry in self.waiting if entry[0] > self.now]
        for at, live, outcome in ripe:
            self.incidents.observe(replace(outcome, live=live, at=at))
            if live is Live.OVERDUE and self.stored:
                self._look(outcome.heartbeat, Oracle.STORED, at)
            if live is Live.OVERDUE and self.replayed:
                self._look(outcome.heartbeat, Oracle.REPLAYED, at)
            if live is Live.MISSED:
                self._settle(outcome, at)

    def _look(self, heartbeat: HeartbeatId, oracle: Oracle, at: float) -> None:
        self.incidents.observe(Looked(heartbeat, oracle, True, at, at, "n"))

    def _settle(self, outcome: Outcome, at: float) -> None:
        verdict = (
            Verdict.LATE
            if self.late
            else Verdict.LOST
            if not self.stored
            else Verdict.UNREPLAYED
            if not self.replayed
            else Verdict.UNDELIVERED
        )
        self.incidents.observe(
            Settled(
                outcome.heartbeat,
                outcome.route,
                verdict,
                "",
                at,
                None,
                None,
                None,
                self.stored,
                self.replayed,
                frozenset(),
                outcome.labels,
            )
        )

    def page(
        self, shard: str, onset_at: float, loss: float = 1.0, kind: Kind = Kind.UNDELIVERED
    ) -> IncidentChanged:
        alarm = Alarm(shard, Tier.PAGE, Tier.SUSPECT, self.now, 3e6, loss, onset_at, (), kind)
        self.changes += as_events(self.incidents.observe(alarm))
        return self.changes[-1]

    def symptoms(self) -> dict[Kind, Symptom]:
        (failure,) = self.incidents._open
        return failure.answers.symptoms

    def counts(self, alarm: Kind) -> TrialCounts:
        (failure,) = self.incidents._open
        return failure.tallies[alarm].counts

    @property
    def incident(self) -> Incident:
        return self.changes[-1].incident


def news(told: Incident, present: Incident) -> dict[News, str]:
    """Return how the present state matters to the reader of a message about `told`."""
    return news_between(*(claim_of(one) for one in (told, present)))


def as_events(changes: list[FailureChanged]) -> list[IncidentChanged]:
    """Return the events of an owner that groups no failures."""
    return [IncidentChanged(Incident.of(one.failure), one.change, one.reason, one.at) for one in changes]

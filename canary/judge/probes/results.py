"""Puts the result of each probe together from its steps and the findings of the ledger."""

from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field
from math import inf

from canary.events import (
    UNKNOWN,
    Aspect,
    Attached,
    CanaryName,
    End,
    Finding,
    Flag,
    HeartbeatId,
    Kind,
    Live,
    Observation,
    Outcome,
    Probed,
    ProbeStep,
    Settled,
    Trial,
    Verdict,
)
from canary.judge.probes.excuses import TextHealth
from canary.probe_plan import ProbeGroup

STEPS_S = 0.25
"""A result waits this long for the steps that ended at the same time."""

EARLY_MAX = 1000
"""Probes whose steps are kept although they have not begun. Steps that come after the result never find their probe."""

TEXT_FAILS = "text messages fail too"
NOT_DELIVERED = "the members did not get the message either"
"""Two reasons why an observation is not judged."""

FAILURES = {Verdict.LATE: Kind.LATE, Verdict.UNDELIVERED: Kind.UNDELIVERED}
"""A call that fails is reported by its trial, which comes before the verdicts."""


@dataclass(slots=True)
class OpenProbe:
    """A probe whose result is not reported yet."""

    sender: End
    due_at: float
    members: dict[CanaryName, End]
    """The users that must see it."""
    outsiders: dict[CanaryName, End]
    steps: list[ProbeStep]
    seen: dict[CanaryName, Observation] = field(default_factory=dict)
    is_accepted: bool = False
    report_at: float = inf

    @property
    def users(self) -> dict[CanaryName, End]:
        return self.members | self.outsiders

    def note(self, user: CanaryName, observation: Observation, at: float) -> None:
        """Record the result for a user that the probe concerns. Only a failure replaces an earlier result."""
        if user in self.users and (user not in self.seen or observation.failed):
            self.seen[user] = observation
            if self.seen.keys() >= self.members.keys():
                self.report_at = min(self.report_at, at + STEPS_S)

    def excuse(self, users: Iterable[CanaryName], reason: str, at: float) -> None:
        ends = self.users
        for user in ends.keys() & users:
            self.note(user, _unjudged(ends[user], reason), at)

    def observations(self) -> list[Observation]:
        is_delivered = any(self.seen[user].latency_s is not None for user in self.members)
        return [
            self.seen.get(user) or (Observation(end) if is_delivered else _unjudged(end, NOT_DELIVERED))
            for user, end in self.users.items()
        ]


class Results:
    """The open probes of one function. Call `report` at `due_at`."""

    def __init__(self, group: ProbeGroup, health: TextHealth, wall_offset_s: float) -> None:
        self.open: dict[HeartbeatId, OpenProbe] = {}
        self.has_worked = False
        """Whether a probe has arrived since the agent started."""
        self._group = group
        self._health = health
        self._wall_offset_s = wall_offset_s
        self._ends = {
            user.name: End(user.region, user.node or UNKNOWN, UNKNOWN, user.name) for user in group.canaries
        }
        """Where each user had its last session."""
        self._early_steps: dict[HeartbeatId, list[ProbeStep]] = {}

    @property
    def due_at(self) -> float:
        return min([probe.report_at for probe in self.open.values()], default=inf)

    def note_session(self, fact: Attached) -> None:
        self._ends[fact.canary] = End(self._ends[fact.canary].region, fact.node, fact.build, fact.canary)

    def begin(
        self, name: HeartbeatId, sender: CanaryName, due_at: float, only: Collection[CanaryName]
    ) -> None:
        """Open a probe. `only` is its `ProbeFact.receivers`."""
        members = [route.receiver for route in self._group.routes if route.sender == sender]
        outsiders = [user.name for user in self._group.canaries if not user.member]
        self.open[name] = OpenProbe(
            self._ends[sender],
            due_at,
            # If only an outsider is named, the members still have to prove the delivery.
            {user: self._ends[user] for user in [one for one in members if one in only] or members},
            {user: self._ends[user] for user in outsiders if user in only or not only},
            self._early_steps.pop(name, []),
        )

    def add_step(self, name: HeartbeatId, step: ProbeStep) -> None:
        (self.open[name].steps if name in self.open else self._early_steps.setdefault(name, [])).append(step)
        if len(self._early_steps) > EARLY_MAX:
            del self._early_steps[next(iter(self._early_steps))]

    def observe(self, findings: Iterable[Finding]) -> Iterator[Finding]:
        """Record the findings, and yield them without the trials of outsiders that a probe does not concern."""
        for finding in findings:
            name = finding.heartbeat if isinstance(finding, Outcome | Settled | Trial) else None
            probe = self.open.get(name) if name else None
            if probe is None or self._note(probe, finding):
                yield finding

    def _note(self, probe: OpenProbe, finding: Finding) -> bool:
        match finding:
            case Outcome(live=live, labels=labels):
                probe.sender = labels.sender
                self.has_worked = self.has_worked or live is Live.ARRIVED
            case Settled(route=route, at=at):
                probe.note(route.receiver, _observation(finding, probe.steps), at)
            case Trial(Aspect.SEND, None):
                probe.is_accepted = True
            case Trial(Aspect.SEND, failed, at=at, reason=reason):
                for user, end in probe.users.items():
                    probe.note(user, Observation(end, failed, reason=reason), at)
            case Trial(Aspect.LEAK, None, route):
                return route.receiver in probe.outsiders
            case Trial(Aspect.LEAK, failed, route, at=at, labels=labels):
                probe.note(route.receiver, Observation(labels.receiver, failed), at)
        return True

    def report(self, now: float) -> Iterator[Probed]:
        for name in [name for name, probe in self.open.items() if probe.report_at <= now]:
            remedy, probe = self.remedy(name), self.open.pop(name)
            observations = probe.observations()
            if self._health.has_failed(probe.due_at):
                observations = [
                    _unjudged(one.receiver, TEXT_FAILS) if one.failed else one for one in observations
                ]
            yield Probed(
                name,
                self._group.function.name,
                self._group.shard,
                probe.sender,
                probe.due_at,
                probe.due_at + self._wall_offset_s,
                now,
                tuple(observations),
                tuple(probe.steps),
                remedy,
            )

    def remedy(self, name: HeartbeatId) -> str:
        """Return what the operator must change, if a step says so and the function has not worked since the agent started."""
        steps = self.open[name].steps if name in self.open and not self.has_worked else ()
        return next((step.remedy for step in steps if step.remedy), "")


def _observation(settled: Settled, steps: Iterable[ProbeStep]) -> Observation:
    end = settled.labels.receiver
    if settled.verdict is not Verdict.DELIVERED and settled.verdict not in FAILURES:
        return _unjudged(end, settled.reason)
    failed = Kind.CORRUPTED if Flag.CORRUPTED in settled.flags else FAILURES.get(settled.verdict)
    errors = (step.error for step in steps if failed and step.error and step.canary == end.canary)
    return Observation(end, failed, settled.latency_s, next(errors, ""))


def _unjudged(receiver: End, reason: str) -> Observation:
    return Observation(receiver, reason=reason, is_judged=False)

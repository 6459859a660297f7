"""Gives a function the state "not judged" while a bug keeps its judge from working."""

from math import inf

from canary.events import (
    Alive,
    Attached,
    CanaryName,
    Detached,
    Fact,
    HeartbeatId,
    Observation,
    Probed,
    ProbeFact,
    ProbesDue,
    Sent,
    Skipped,
    sender_of,
)
from canary.judge.bugs import Guard
from canary.judge.probes.function import FunctionSettings, FunctionWatch
from canary.judge.probes.health import TextHealth
from canary.judge.probes.results import configured_ends

BUG = "a bug in canary keeps it from judging this function"
"""The reason of the results that are not judged."""


class GuardedFunction:
    """The judge of one function on one shard. Pass the facts to `observe`, then call `update_due_at`, and call `advance` at `due_at`."""

    def __init__(self, settings: FunctionSettings, health: TextHealth) -> None:
        self.shard = settings.group.shard
        self.due_at = -inf
        self._settings = settings
        self._ends = configured_ends(settings.group)
        self._senders = {route.sender for route in settings.group.routes}
        self._team = set(self._ends)
        """The users of this function, and those of the shard's other functions, after which a round may be named."""
        for team in settings.group.teams:
            for users in team.users.values():
                self._team.update(user.name for user in users)
        self._unreported: dict[HeartbeatId, tuple[CanaryName, float]] = {}
        """The sender and the due time of each probe that has begun and has no result yet."""
        name = f"judge of {settings.group.function.name} on {self.shard}"
        self._watch = Guard(name, lambda: FunctionWatch(settings, health), settings.owner.on_bug)

    @property
    def unsettled(self) -> int:
        """The number of probes whose result is not reported yet."""
        return len(self._unreported)

    def owns(self, wrapped: ProbeFact) -> bool:
        """Return True if a fact of this function is about this shard, and about users that the plan has."""
        fact = wrapped.fact
        if isinstance(fact, Attached | Detached | Alive):
            return fact.canary in self._ends
        if isinstance(fact, Sent):
            return fact.heartbeat.sender in self._senders
        if isinstance(fact, Skipped):
            return fact.sender in self._senders
        return sender_of(wrapped.probe) in self._team

    def observe(self, fact: Fact) -> None:
        """Process a `ProbeFact` that it `owns`, or another fact as `FunctionWatch.observe` does."""
        match fact:
            case ProbeFact(fact=Attached(user) | Detached(user)):
                self._watch.note_session(user, lambda watch: watch.observe(fact))
                return
            case ProbeFact(fact=Sent(heartbeat)):
                self._unreported[fact.probe] = heartbeat.sender, heartbeat.due_at
            case ProbeFact(fact=Skipped(sender, due_at=due_at)):
                self._unreported.setdefault(fact.probe, (sender, due_at))
        self._watch.call(FunctionWatch.observe, fact)

    def update_due_at(self) -> None:
        due_at = self._watch.call(FunctionWatch.next_deadline)
        if due_at is None:
            due_at = -inf if self._unreported else self._watch.retry_at
        self.due_at = due_at

    def advance(self, now: float) -> list[Probed | ProbesDue]:
        """Return what `FunctionWatch.advance` does, and update `due_at`."""
        findings = self._watch.call(FunctionWatch.advance, now)
        if findings is None:
            findings = [self._unjudged(probe, now) for probe in self._unreported]
        for finding in findings:
            if isinstance(finding, Probed):
                self._unreported.pop(finding.id, None)
        self._watch.advance(now)
        self.update_due_at()
        return findings

    def _unjudged(self, probe: HeartbeatId, now: float) -> Probed:
        group = self._settings.group
        sender, due_at = self._unreported[probe]
        receivers = [self._ends[route.receiver] for route in group.routes if route.sender == sender]
        return Probed(
            id=probe,
            function=group.function.name,
            shard=group.shard,
            sender=self._ends[sender],
            due_at=due_at,
            due_wall=due_at + self._settings.owner.wall_offset_s,
            at=now,
            observations=tuple(Observation(receiver, reason=BUG, is_judged=False) for receiver in receivers),
        )

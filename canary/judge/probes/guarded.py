"""Gives a function the state "not judged" while a bug keeps its judge from working.

The judge, a `FunctionWatch`, runs inside a `Guard`. After an exception, the guard discards the judge, and
makes a new one at `retry_at`. Until then, `Guard.call` returns None.
"""

from collections.abc import Callable
from math import inf

from canary.events import (
    Alive,
    Attached,
    Detached,
    Heartbeat,
    HeartbeatId,
    Observation,
    Probed,
    ProbeFact,
    ProbesDue,
    Sent,
    Skipped,
    Stalled,
    sender_of,
)
from canary.judge.bugs import Guard
from canary.judge.incident.joiner import FailureJoiner
from canary.judge.probes.function import FunctionWatch
from canary.judge.probes.results import configured_ends
from canary.probe_plan import ProbeGroup

BUG = "a bug in canary keeps it from judging this function"
"""The reason of the results that are not judged."""


class GuardedFunction:
    """The judge of one function on one shard.

    Pass the facts to `observe`, then call `update_due_at`, and call `advance` at `due_at`.
    """

    def __init__(self, group: ProbeGroup, joiner: FailureJoiner, make: Callable[[], FunctionWatch]) -> None:
        self.group = group
        self.due_at = -inf
        self.unreported: dict[HeartbeatId, Heartbeat | Skipped] = {}
        """The probes that have begun and have no result yet."""
        self._wall_offset_s = joiner.wall_offset_s
        self._ends = configured_ends(group)
        """The region and node of each user of this function."""
        self._senders = {route.sender for route in group.routes}
        self._probe_users = set(self._ends)
        """The users of all the shard's functions. The id of a probe may name any of them as its sender."""
        for team in group.teams:
            self._probe_users.update(user.name for user in team.all_users)
        self._guard = Guard(f"judge of {group.function.name} on {group.shard}", make, joiner.on_bug)

    def owns(self, wrapped: ProbeFact) -> bool:
        """Return True if a fact of this function is about this shard, and about users that the plan has."""
        fact = wrapped.fact
        if isinstance(fact, Attached | Detached | Alive):
            return fact.canary in self._ends
        if isinstance(fact, Sent):
            return fact.heartbeat.sender in self._senders
        if isinstance(fact, Skipped):
            return fact.sender in self._senders
        return sender_of(wrapped.probe) in self._probe_users

    def observe(self, fact: ProbeFact | Attached | Stalled) -> None:
        """Process a `ProbeFact` that it `owns`, or another fact as `FunctionWatch.observe` does."""
        match fact:
            case ProbeFact(fact=Attached(user) | Detached(user)):
                # The guard passes this on, and repeats it to a new judge, which would lack the open sessions.
                self._guard.note_session(user, lambda watch: watch.observe(fact))
                return
            case ProbeFact(fact=Sent(heartbeat)):
                self.unreported[fact.probe] = heartbeat
            case ProbeFact(fact=Skipped() as skipped):
                self.unreported.setdefault(fact.probe, skipped)
        self._guard.call(FunctionWatch.observe, fact)

    def update_due_at(self) -> float:
        """Set `due_at` from the deadline of the judge, and return it."""
        due_at = self._guard.call(FunctionWatch.next_deadline)
        if due_at is None:
            # The judge has a bug, since a working one always returns a time. Open probes are reported as not
            # judged at once.
            due_at = -inf if self.unreported else self._guard.retry_at
        self.due_at = due_at
        return due_at

    def advance(self, now: float) -> list[Probed | ProbesDue]:
        """Return what `FunctionWatch.advance` does, and update `due_at`."""
        findings = self._guard.call(FunctionWatch.advance, now)
        if findings is None:
            findings = [self._unjudged(probe_id, probe, now) for probe_id, probe in self.unreported.items()]
        for finding in findings:
            if isinstance(finding, Probed):
                self.unreported.pop(finding.id, None)
        self._guard.advance(now)  # makes a new judge, if that is due
        self.update_due_at()
        return findings

    def _unjudged(self, probe_id: HeartbeatId, probe: Heartbeat | Skipped, now: float) -> Probed:
        receivers = [
            self._ends[route.receiver] for route in self.group.routes if route.sender == probe.sender
        ]
        return Probed(
            id=probe_id,
            function=self.group.function.name,
            shard=self.group.shard,
            sender=self._ends[probe.sender],
            due_at=probe.due_at,
            due_wall=probe.due_at + self._wall_offset_s,
            at=now,
            observations=tuple(Observation(receiver, reason=BUG, is_judged=False) for receiver in receivers),
        )

"""Confines a bug in the judge of one function to that function, which then has the state "not judged".

After an exception, the state of the `FunctionWatch` may be half changed, so it is discarded. Each probe that it has not reported,
and each probe of the next `RETRY_AFTER_S`, gets a result that is not judged. Then a new `FunctionWatch` continues the open incidents,
as after a restart of the agent.
"""

from collections.abc import Sequence
from math import inf

from canary.events import (
    Alive,
    Attached,
    CanaryName,
    Change,
    Detached,
    Fact,
    HeartbeatId,
    Incident,
    MaintenanceChanged,
    Observation,
    Probed,
    ProbeFact,
    ProbesDue,
    Sent,
    Skipped,
    sender_of,
)
from canary.judge.bugs import RETRY_AFTER_S
from canary.judge.incident.maintenance import CurrentMaintenance
from canary.judge.probes.function import FunctionFinding, FunctionSettings, FunctionWatch
from canary.judge.probes.health import TextHealth
from canary.judge.probes.results import configured_ends

BUG = "a bug in canary keeps it from judging this function"
"""The reason of the results that are not judged."""


class GuardedFunction:
    """The judge of one function on one shard, whose exceptions go to `settings.on_bug`.

    Pass the facts to `observe`, then call `update_due_at`, and call `advance` at `due_at`. `carried` are the function's open
    incidents of an earlier run.
    """

    def __init__(self, settings: FunctionSettings, health: TextHealth, carried: Sequence[Incident]) -> None:
        self.shard = settings.group.shard
        self.due_at = -inf
        self._settings = settings
        self._health = health
        self._ends = configured_ends(settings.group)
        self._senders = {route.sender for route in settings.group.routes}
        self._team = set(self._ends)
        """The users of this function, and those of the shard's other functions, after which a round may be named."""
        for team in settings.group.teams:
            for users in team.users.values():
                self._team.update(user.name for user in users)
        self._unreported: dict[HeartbeatId, tuple[CanaryName, float]] = {}
        """The sender and the due time of each probe that has begun and has no result yet."""

        # What a new `FunctionWatch` needs to continue. The fleet reports each session and each window only once.
        self._incidents = {incident.id: incident for incident in carried}
        self._sessions: dict[CanaryName, ProbeFact] = {}
        self._maintenance = CurrentMaintenance()

        self._watch: FunctionWatch | None = None
        """None from a bug until the retry."""
        self._now = -inf
        self._retry_at = inf
        self._start()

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
        self._now = max(self._now, fact.at)
        self._remember(fact)
        if self._watch is not None:
            try:
                self._watch.observe(fact)
            except Exception as error:  # noqa: BLE001 - passed to on_bug
                self._fall_back(error)

    def update_due_at(self) -> None:
        if self._watch is not None:
            try:
                self.due_at = self._watch.next_deadline()
                return
            except Exception as error:  # noqa: BLE001 - passed to on_bug
                self._fall_back(error)
        self.due_at = self._now if self._unreported else self._retry_at

    def advance(self, now: float) -> list[FunctionFinding]:
        """Return what `FunctionWatch.advance` does, and update `due_at`."""
        self._now = now
        findings = list[FunctionFinding]()
        if self._watch is not None:
            try:
                findings = self._watch.advance(now)
            except Exception as error:  # noqa: BLE001 - passed to on_bug
                self._fall_back(error)
        for finding in findings:
            self._note_reported(finding)
        if self._watch is None:
            findings += [self._unjudged(probe, now) for probe in self._unreported]
            self._unreported.clear()
            if now >= self._retry_at:
                self._start()
        self.update_due_at()
        return findings

    def _remember(self, fact: Fact) -> None:
        match fact:
            case ProbeFact(fact=Sent(heartbeat)):
                self._unreported[fact.probe] = heartbeat.sender, heartbeat.due_at
            case ProbeFact(fact=Skipped(sender, due_at=due_at)):
                self._unreported.setdefault(fact.probe, (sender, due_at))
            case ProbeFact(fact=Attached(user) | Detached(user)):
                self._sessions[user] = fact
            case MaintenanceChanged():
                self._maintenance.observe(fact)

    def _note_reported(self, finding: FunctionFinding) -> None:
        if isinstance(finding, ProbesDue):
            return
        if isinstance(finding, Probed):
            self._unreported.pop(finding.id, None)
        elif finding.change is Change.RESOLVED:
            self._incidents.pop(finding.incident.id, None)
        else:
            self._incidents[finding.incident.id] = finding.incident

    def _start(self) -> None:
        try:
            self._watch = FunctionWatch(self._settings, self._health, list(self._incidents.values()))
            for session in self._sessions.values():
                self._watch.observe(session)
            for window in self._maintenance.values():
                self._watch.observe(MaintenanceChanged(window, over=False, at=self._now))
        except Exception as error:  # noqa: BLE001 - passed to on_bug
            self._fall_back(error)

    def _fall_back(self, error: Exception) -> None:
        group = self._settings.group
        self._settings.on_bug(f"judge of {group.function.name} on {group.shard}", error)
        self._watch = None
        self._retry_at = self._now + RETRY_AFTER_S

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
            due_wall=due_at + self._settings.wall_offset_s,
            at=now,
            observations=tuple(Observation(receiver, reason=BUG, is_judged=False) for receiver in receivers),
        )

"""The judge of one function on one shard, to which a probe is a heartbeat."""

from collections.abc import Callable, Iterable, Sequence
from math import inf

from msgspec.structs import replace

from canary.config import Config
from canary.events import (
    Acked,
    Alive,
    Aspect,
    Attached,
    CanaryName,
    Detached,
    Excused,
    Fact,
    Finding,
    HeartbeatId,
    Incident,
    IncidentChanged,
    IncidentId,
    Kind,
    Labels,
    Probed,
    ProbeFact,
    ProbeStep,
    Rate,
    Received,
    Refused,
    Route,
    Sent,
    Skipped,
    Trial,
    Unanswered,
    sender_of,
)
from canary.judge.batches import Batch, flat
from canary.judge.detector.budget import WEIGHTS
from canary.judge.probes.excuses import Excuses, TextHealth
from canary.judge.probes.results import Results
from canary.judge.watch import Watch
from canary.probe_plan import ProbeGroup

PROBE_WEIGHTS = dict.fromkeys(WEIGHTS, 0.0) | {
    Kind.UNDELIVERED: 0.36,
    Kind.REJECTED: 0.3,
    Kind.UNACKED: 0.3,
    Kind.CORRUPTED: 0.02,
    Kind.MISDELIVERED: 0.02,
}
"""Share of a function's budget by kind of failure. A round takes about a minute, so a refusal must not need one more than a loss."""

PAUSE_S = 1.0
"""The shortest time between two evaluations. The detector asks for ten a second while a probe is under way."""


class FunctionWatch(Watch):
    """Judges the probes of one group. Pass facts to `take`, then call `plan`, and call `report` at `due_at`.

    `config` has the period, the deadline and the budgets of the function. `health` is kept up to date by the caller.
    """

    _weights = PROBE_WEIGHTS
    _kept = 300

    def __init__(
        self,
        config: Config,
        group: ProbeGroup,
        health: TextHealth,
        wall_offset_s: float,
        new_id: Callable[[float], IncidentId],
        carried: Sequence[Incident],
    ) -> None:
        super().__init__(config, group.canaries, group.routes, wall_offset_s, new_id, carried)
        self._group = group
        self._users = {user.name for user in group.canaries} | {
            user.name for team in group.teams for users in team.users.values() for user in users
        }
        """With the users of other functions, after which a round may be named."""
        self._health = health
        self._excuses = Excuses(group.function, health, config.detection.session_down_s)
        self._results = Results(group, health, wall_offset_s)
        self._advanced_at = -inf
        self.due_at = -inf

    @property
    def unsettled(self) -> int:
        """The number of probes whose result is not reported yet."""
        return len(self._results.open)

    def owns(self, wrapped: ProbeFact) -> bool:
        """Return True if a fact of this function is about this shard."""
        fact = wrapped.fact
        user = fact.canary if isinstance(fact, Attached | Detached | Alive) else sender_of(wrapped.probe)
        return user in self._users

    def take(self, fact: Fact) -> None:
        """Process a `ProbeFact` that it `owns`, or a fact about the agent. What follows from it comes with `report`."""
        if isinstance(fact, ProbeFact):
            self._unwrap(fact)
        else:
            self.observe(fact)

    def report(self, now: float) -> list[Probed | IncidentChanged]:
        """Return the results and the changes of incidents that are due."""
        if self._advanced_at == -inf:
            # Starts the count of periods, so that a function whose users never connect becomes `unmeasured`.
            self.observe(Detached(CanaryName(""), now, ""))
        if self._health.has_failed(now, self._group.function.name):
            self._detector.restart_measurement(self._group.shard)
        self._advanced_at = now
        super()._spread([*self._excuses.release(now)])
        changes = self._changes(self.advance_all(now))
        results = [*self._results.report(now)]
        self.plan()
        return [*results, *changes]

    def plan(self) -> None:
        """Update `due_at`."""
        deadline = self.next_deadline()
        judge_at = max(inf if deadline is None else deadline, self._advanced_at + PAUSE_S)
        if self._advanced_at > -inf:
            self.due_at = min(judge_at, self._excuses.due_at, self._results.due_at)

    def _unwrap(self, wrapped: ProbeFact) -> None:
        # Only the judge of the heartbeats reports a blind agent. Here a bug is a probe without a result, and a lasting one
        # ends as `unmeasured`.
        name, fact = wrapped.probe, wrapped.fact
        match fact:
            case ProbeStep():
                self._add_step(name, fact)
            case Sent(heartbeat, at):
                self._results.begin(name, heartbeat.sender, heartbeat.due_at, wrapped.receivers)
                self.observe(fact)
                others = self._users - self._results.open[name].members.keys()
                self._spread(self._ledger.excuse(name, others, at, "not addressed"))
            case Skipped(sender, _, due_at, at, reason):
                if name not in self._results.open:
                    self._results.begin(name, sender, due_at, wrapped.receivers)
                self._void(name, at, reason)
            case Excused(_, receiver, at, reason) if probe := self._results.open.get(name):
                # Without its outsider, a probe proves nothing.
                users = probe.users if receiver in probe.outsiders else [receiver]
                probe.excuse(users, reason, at)
                self._spread(self._ledger.excuse(name, users, at, reason))
            case Refused(_, at, reason, excused) if excused or self._results.remedy(name):
                self._void(name, at, reason)
            case Unanswered(_, at, reason, bug=True):
                self._void(name, at, reason)
            case Detached():
                self.observe(replace(fact, bug=False))
            case Attached():
                self._results.note_session(fact)
                self.observe(fact)
            case Acked() | Refused() | Unanswered() | Alive() | Received():
                self.observe(fact)

    def _add_step(self, name: HeartbeatId, step: ProbeStep) -> None:
        self._results.add_step(name, step)
        if step.remedy and not self._results.has_worked:
            self._detector.restart_measurement(self._group.shard)
        probe = self._results.open.get(name)
        if not step.remedy or probe is None or not probe.is_accepted:
            return
        # The chat has accepted the message, and refuses a later call, such as the search for it.
        if self._results.has_worked:
            end = probe.sender
            route = Route(CanaryName(end.canary), CanaryName(end.canary))
            labels = Labels(self._group.shard, end, end)
            self._spread(
                [Trial(Aspect.SEND, Kind.REJECTED, route, probe.due_at, step.at, labels, name, step.error)]
            )
        self._void(name, step.at, step.error)

    def _void(self, name: HeartbeatId, at: float, reason: str) -> None:
        if probe := self._results.open.get(name):
            probe.excuse(probe.users, reason, at)
        self.observe(Refused(name, at, reason, excused=True))

    def _spread(self, findings: list[Finding | Batch]) -> list[Finding | Batch]:
        return super()._spread([*self._excuses.filter(self._results.observe(flat(findings)))])

    def _changes(self, findings: Iterable[Finding | Batch]) -> list[IncidentChanged]:
        # The availability is that of messages, so the incident of a function has no deliveries.
        name, is_ticket = self._group.function.name, not self._group.function.pages
        return [
            replace(
                one, incident=replace(one.incident, function=name, is_ticket=is_ticket, deliveries=Rate(0, 0))
            )
            for one in findings
            if isinstance(one, IncidentChanged)
        ]

"""Passes each fact to the judge of the heartbeats or to that of its function, and joins their findings."""

from collections.abc import Collection, Sequence
from math import inf

from canary.events import (
    Alarm,
    Aspect,
    Attached,
    Detached,
    Fact,
    Finding,
    Incident,
    IncidentChanged,
    Live,
    Outcome,
    ProbeFact,
    Refused,
    RenewalDue,
    Stalled,
    Tier,
    Trial,
    Tried,
    Unanswered,
    Visited,
)
from canary.functions import TEXT, Trait
from canary.judge.batches import Batch
from canary.judge.bugs import OnBug, raise_bug
from canary.judge.incident_ids import NewId
from canary.judge.probes.accounts import ProbeAccounts
from canary.judge.probes.budget import detection_of_function, detection_of_text
from canary.judge.probes.function import FunctionSettings
from canary.judge.probes.guarded import GuardedFunction
from canary.judge.probes.health import TextHealth
from canary.judge.watch import JOINED, Watch
from canary.plan import Plan


def watch_of(
    plan: Plan,
    wall_offset_s: float,
    new_id: NewId,
    carried: Sequence[Incident] = (),
    on_bug: OnBug = raise_bug,
) -> Watch:
    """Return the judge of a plan, with its probes. The other arguments are those of `Watch`.

    `on_bug` also gets the exceptions of each function's judge. Carried incidents of functions that the plan lacks are ignored.
    """
    if plan.probes:
        return ProbingWatch(plan, wall_offset_s, new_id, carried, on_bug)
    return Watch(
        plan.config,
        plan.canaries,
        plan.routes,
        wall_offset_s,
        new_id,
        carried,
        plan.remote_senders,
        on_bug,
        spare_users=plan.spare_users,
    )


class ProbingWatch(Watch):
    """Judges the heartbeats as `Watch` does, and passes each `ProbeFact` to the judge of its function."""

    def __init__(
        self,
        plan: Plan,
        wall_offset_s: float,
        new_id: NewId,
        carried: Sequence[Incident] = (),
        on_bug: OnBug = raise_bug,
    ) -> None:
        config = plan.config
        super().__init__(
            config,
            plan.canaries,
            plan.routes,
            wall_offset_s,
            new_id,
            carried,
            plan.remote_senders,
            on_bug,
            detection=detection_of_text(config.detection, config.heartbeat.period_s),
            spare_users=plan.spare_users,
            probes=plan.probes,
        )
        self._health = {
            shard: _health_of(plan, shard) for shard in dict.fromkeys(one.shard for one in plan.probes)
        }
        for shard, health in self._health.items():
            health.note_alarms(self.paging.get(shard, ()), (), -inf)
        self._probed_shard_of = {
            canary.name: canary.shard for canary in plan.canaries if canary.shard in self._health
        }
        """The shard of each canary whose shard has probes."""
        self._accounts = ProbeAccounts(plan, self._health, self._users)

        self._judges: list[GuardedFunction] = []
        self._judges_by_function: dict[str, list[GuardedFunction]] = {}
        is_brief = plan.probe_rounds is not None
        for group in plan.probes:
            detection = detection_of_function(config.detection, group, len(plan.probes))
            is_alone = sum(other.shard == group.shard for other in plan.probes) == 1
            settings = FunctionSettings(group, config.heartbeat, detection, self._owner, is_brief, is_alone)
            judge = GuardedFunction(settings, self._health[group.shard])
            self._judges.append(judge)
            self._judges_by_function.setdefault(group.function.name, []).append(judge)

        self._tests_connecting = {
            group.function.name for group in plan.probes if Trait.TESTS_CONNECTING in group.function.traits
        }
        self._first_due_at = -inf
        """No judge in `_judges` is due before this time, except those in `_changed`."""
        self._changed: set[GuardedFunction] = set()
        """The judges whose `due_at` is outdated. It is computed only when needed, because the facts of a probe come together."""

    @property
    def unsettled(self) -> int:
        """The number of heartbeats and probes that await their result, and of incidents that await their first event."""
        return super().unsettled + self._owner.unsettled + sum([judge.unsettled for judge in self._judges])

    def close_remote(self) -> None:
        super().close_remote()
        for judge in self._judges:
            self._health[judge.shard].is_ending = True
            judge.due_at = self._first_due_at = -inf

    def observe_all(self, facts: Sequence[Fact]) -> list[Finding | Batch]:
        # Several facts come together only if all are of the types in `JOINED`, which no function needs.
        fact = facts[-1]
        if type(fact) is ProbeFact:
            return self._observe_probe(fact)
        findings = super().observe_all(facts)
        if type(fact) in JOINED:
            return findings
        self._follow_text(findings)
        # `Delayed` is not passed on. It can come ten times a second and corrects milliseconds, but only a probe's deadline counts.
        if isinstance(fact, Stalled):
            self._pass_to(self._judges, fact)
        elif isinstance(fact, Attached | Detached) and fact.canary in self._probed_shard_of:
            shard = self._probed_shard_of[fact.canary]
            self._health[shard].note_session(fact)
            if isinstance(fact, Attached):
                self._pass_to([judge for judge in self._judges if judge.shard == shard], fact)
        elif isinstance(fact, Tried) and fact.canary in self._probed_shard_of:
            self._health[self._probed_shard_of[fact.canary]].note_call(fact)
        elif isinstance(fact, Visited) and (doubted := self._accounts.observe(fact)):
            findings += self._renewals_on({doubted}, fact.at)
        return findings

    def advance_all(self, now: float) -> list[Finding | Batch]:
        # The heartbeats come first, so that their newest alarm excuses the probes that are judged in the same call.
        findings = super().advance_all(now)
        self._follow_text(findings)
        if now < self._functions_due_at():
            return findings
        for judge in self._judges:
            if judge.due_at <= now:
                findings += judge.advance(now)
        self._first_due_at = min(judge.due_at for judge in self._judges)
        return [*findings, *self._owner.advance(now)]

    def next_deadline(self) -> float:
        text_due_at = super().next_deadline()
        functions_due_at = self._functions_due_at()
        return functions_due_at if text_due_at is None else min(text_due_at, functions_due_at)

    def _pass_to(self, judges: Sequence[GuardedFunction], fact: Fact) -> None:
        for judge in judges:
            judge.observe(fact)
        self._changed.update(judges)

    def _functions_due_at(self) -> float:
        while self._changed:
            judge = self._changed.pop()
            judge.update_due_at()
            self._first_due_at = min(self._first_due_at, judge.due_at)
        return self._first_due_at

    def _follow_text(self, findings: Sequence[Finding | Batch]) -> None:
        for finding in findings:
            if isinstance(finding, Alarm) or (
                isinstance(finding, IncidentChanged) and finding.incident.function == TEXT
            ):
                self._update_health(finding)
            elif (
                isinstance(finding, Outcome | Trial)
                and _is_failed_heartbeat(finding)
                and (health := self._health.get(finding.labels.shard))
            ):
                health.note_failure(finding)

    def _update_health(self, finding: Alarm | IncidentChanged) -> None:
        suspected = []
        if isinstance(finding, IncidentChanged):
            shards = finding.incident.shards
        else:
            shards = (finding.shard,)
            if finding.tier is Tier.SUSPECT:
                suspected.append(finding.kind)
        paging = self.paging
        for shard in shards:
            if shard in self._health:
                self._health[shard].note_alarms(paging.get(shard, ()), suspected, finding.at)

    def _observe_probe(self, wrapped: ProbeFact) -> list[Finding | Batch]:
        judges = [
            judge for judge in self._judges_by_function.get(wrapped.function, ()) if judge.owns(wrapped)
        ]
        self._pass_to(judges, wrapped)
        if wrapped.function not in self._tests_connecting or not _is_failed_call(wrapped):
            return []
        return [*self._renewals_on({judge.shard for judge in judges}, wrapped.at)]

    def _renewals_on(self, shards: Collection[str], at: float) -> list[RenewalDue]:
        # The canaries renew their sessions only every few minutes. If a user of the probes cannot connect, they try at once. If they
        # fail too, their alarm excuses the probes, and one fault does not page twice.
        return [RenewalDue(canary, at) for canary, shard in self._probed_shard_of.items() if shard in shards]


def _is_failed_call(wrapped: ProbeFact) -> bool:
    fact = wrapped.fact
    return (isinstance(fact, Refused) and not fact.excused) or (isinstance(fact, Unanswered) and not fact.bug)


def _is_failed_heartbeat(finding: Outcome | Trial) -> bool:
    if isinstance(finding, Outcome):
        return finding.live in (Live.OVERDUE, Live.MISSED)
    return finding.aspect is Aspect.SEND and finding.failed is not None


def _health_of(plan: Plan, shard: str) -> TextHealth:
    config = plan.config
    region = config.shard(shard).region
    canaries = [canary for canary in plan.canaries if canary.shard == shard and canary.region == region]
    return TextHealth(canaries, config.detection.session_down_s, config.heartbeat.period_s)

"""Passes each fact about a probe to the judge of its function, and follows the heartbeats of its shard."""

from collections.abc import Collection, Iterable, Sequence
from functools import partial
from math import inf

from canary.config import Config
from canary.events import (
    Alarm,
    Attached,
    Canary,
    Fact,
    Finding,
    IncidentChanged,
    Kind,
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
from canary.judge.finder import FailureFinder
from canary.judge.incident.joiner import FailureJoiner
from canary.judge.probes.accounts import ProbeAccounts
from canary.judge.probes.function import FunctionWatch
from canary.judge.probes.guarded import GuardedFunction
from canary.judge.probes.health import TextHealth
from canary.judge.users import UserWatch
from canary.probe_plan import ProbeGroup


class ProbeWatch:
    """The judges of all functions of one agent.

    `text` is the finder of the heartbeats, which test text messages. `joiner` groups failures into incidents.

    Pass each `ProbeFact` to `observe_probe`, and all other facts to `observe`. Call `observe` and `advance`
    after the heartbeats were judged, and with their findings. Their newest alarm then excuses the probes.

    `is_brief` is True in a spot check and a gate: they make no extra probes, and no result waits.
    """

    def __init__(
        self,
        config: Config,
        canaries: Sequence[Canary],
        groups: Sequence[ProbeGroup],
        is_brief: bool,
        joiner: FailureJoiner,
        text: FailureFinder,
        users: UserWatch,
    ) -> None:
        self._joiner, self._text = joiner, text
        probed_shards = {group.shard for group in groups}
        self._health = {shard: TextHealth(config, canaries, shard, text.timeline) for shard in probed_shards}
        self._note_alarms(self._health, suspected=(), at=-inf)  # those that an earlier run has left paging
        self._shard_of = {canary.name: canary.shard for canary in canaries if canary.shard in self._health}
        """The shard of each canary whose shard has probes."""
        self._accounts = ProbeAccounts(groups, self._health, users)
        self._judges: list[GuardedFunction] = []
        self._judges_by_function: dict[str, list[GuardedFunction]] = {}
        for group in groups:
            make = partial(FunctionWatch, config, group, groups, is_brief, joiner, self._health[group.shard])
            judge = GuardedFunction(group, joiner, make)
            self._judges.append(judge)
            self._judges_by_function.setdefault(group.function.name, []).append(judge)
        self._first_due_at = -inf if groups else inf
        """No judge in `_judges` is due before this time, except those in `_changed`."""
        self._changed: set[GuardedFunction] = set()
        """The judges whose `due_at` is outdated. It is computed only when needed, because the facts of a
        probe come together."""

    @property
    def unsettled(self) -> int:
        """The number of probes that await their result, and of incidents that await their first event."""
        return self._joiner.unsettled + sum([len(judge.unreported) for judge in self._judges])

    def end(self) -> None:
        """Make all judges due at the end of a run, so that they report the results that they hold back."""
        for judge in self._judges:
            judge.due_at = -inf
            self._first_due_at = -inf

    def observe_probe(self, wrapped: ProbeFact) -> list[RenewalDue]:
        """Pass a fact to its judge. Return requests for renewals if a probe has failed to connect."""
        of_function = self._judges_by_function.get(wrapped.function, ())
        judges = [judge for judge in of_function if judge.owns(wrapped)]
        self._pass_to(judges, wrapped)
        match wrapped.fact:
            case Refused(excused=False) | Unanswered(bug=False):
                groups = [judge.group for judge in judges]
                shards = {group.shard for group in groups if Trait.TESTS_CONNECTING in group.function.traits}
                return self._renewals_on(shards, wrapped.at)
        return []

    def observe(self, fact: Fact, findings: Iterable[Finding | Batch]) -> list[RenewalDue]:
        """Process a fact that is not about a probe. Return requests for renewals, as `observe_probe` does."""
        self._follow_text(findings)
        # The agent's short delays (`Delayed`) are not passed on. They can come ten times a second and correct
        # milliseconds, but only a probe's deadline counts.
        match fact:
            case Stalled():
                self._pass_to(self._judges, fact)
            case Attached() if shard := self._shard_of.get(fact.canary):
                self._pass_to([judge for judge in self._judges if judge.group.shard == shard], fact)
            case Tried() if shard := self._shard_of.get(fact.canary):
                self._health[shard].note_call(fact)
            case Visited() if shard := self._accounts.observe(fact):
                # The user of a probe can neither send nor receive, so perhaps it cannot connect.
                return self._renewals_on({shard}, fact.at)
        return []

    def advance(self, now: float, findings: Iterable[Finding | Batch]) -> Sequence[Finding]:
        """Report the failures, and return the results and the requests for extra probes that are due."""
        self._follow_text(findings)
        due_at = self.next_deadline()
        if due_at is None or now < due_at:
            return []
        self._accounts.advance(now)
        results = list[Finding]()
        for judge in self._judges:
            if judge.due_at <= now:
                results += judge.advance(now)
        self._first_due_at = min(judge.due_at for judge in self._judges)
        return results

    def next_deadline(self) -> float | None:
        while self._changed:
            self._first_due_at = min(self._first_due_at, self._changed.pop().update_due_at())
        return self._first_due_at if self._first_due_at < inf else None

    def _pass_to(self, judges: Sequence[GuardedFunction], fact: ProbeFact | Attached | Stalled) -> None:
        for judge in judges:
            judge.observe(fact)
        self._changed.update(judges)

    def _follow_text(self, findings: Iterable[Finding | Batch]) -> None:
        """Update `TextHealth` from the findings about the heartbeats."""
        if not self._health:
            return
        for finding in findings:
            if isinstance(finding, Alarm):
                suspected = [finding.kind] if finding.tier is Tier.SUSPECT else []
                self._note_alarms([finding.shard], suspected, finding.at)
            elif isinstance(finding, IncidentChanged) and finding.incident.function == TEXT:
                self._note_alarms(finding.incident.shards, (), finding.at)
            elif isinstance(finding, Outcome | Trial) and finding.labels.shard in self._health:
                self._health[finding.labels.shard].note_heartbeat(finding)

    def _note_alarms(self, shards: Iterable[str], suspected: Collection[Kind], at: float) -> None:
        for shard in self._health.keys() & shards:
            self._health[shard].note_alarms(self._text.paging.get(shard, ()), suspected, at)

    def _renewals_on(self, shards: Collection[str], at: float) -> list[RenewalDue]:
        # The canaries renew their sessions only every few minutes. If a user of the probes cannot connect,
        # they try at once. If they fail too, their alarm excuses the probes, and one fault pages only once.
        return [RenewalDue(canary, at) for canary, shard in self._shard_of.items() if shard in shards]

"""The judge of one agent: joins ledger, detector, incidents, availability, maintenance, remote senders and the check for a blind agent.

Three calls drive it:

    observe(fact)     take one fact, return the findings that follow from it
    advance(now)      take the time, return the findings that follow from it
    next_deadline()   return when to call `advance` next

`observe_all` and `advance_all` do the same, but return findings about several receivers as batches (see `canary.judge.batches`).
The agent uses these two, and calls `close_remote` at the end of a run. Only this module passes the findings of one part to the
next.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence

from canary.config import Config
from canary.events import (
    Acked,
    Alarm,
    Alive,
    Aspect,
    Attached,
    Canary,
    Change,
    Delayed,
    Detached,
    Fact,
    Finding,
    Incident,
    IncidentChanged,
    IncidentId,
    Kind,
    Looked,
    MaintenanceChanged,
    Outcome,
    Received,
    Route,
    SearchDue,
    Sent,
    SentElsewhere,
    Settled,
    Skipped,
    Stalled,
    Trial,
    Tried,
)
from canary.judge.availability import AvailabilityMeter, DeliveryPlan
from canary.judge.batches import Batch, Completed, Deliveries, Expected, Successes, flat
from canary.judge.detector import Detector
from canary.judge.detector.budget import WEIGHTS
from canary.judge.incident import Incidents
from canary.judge.incident.maintenance import AlertHold
from canary.judge.ledger import Ledger
from canary.judge.ledger.calls import CALL_RULES
from canary.judge.ledger.remote import Acceptance, RemoteFinding, RemoteSenders
from canary.judge.own_health.blind import Attempt, BlindDetector
from canary.judge.renewals import EarlyRenewals

JOINED = frozenset({Received, Sent, Acked, Alive})
"""The frequent facts, of which `Watch.observe_all` accepts several in one call. Only the ledger needs them."""


class Watch:
    """The judge of one agent.

    Args:
        wall_offset_s: Unix time minus monotonic time.
        new_id: returns the id for a new incident, given the Unix time at which it opens.
        carried: the incidents that an earlier run of this agent left open.
        remote_senders: the canaries of other agents from which there are routes.
    """

    _weights: Mapping[Kind, float] = WEIGHTS
    _kept: int | None = None
    """The number of finished heartbeats and of recent trials that are kept. None: the limits of the ledger and the history."""

    def __init__(
        self,
        config: Config,
        canaries: Iterable[Canary],
        routes: Sequence[Route],
        wall_offset_s: float,
        new_id: Callable[[float], IncidentId],
        carried: Sequence[Incident] = (),
        remote_senders: Sequence[Canary] = (),
    ) -> None:
        canaries = tuple(canaries)
        by_shard: dict[str, list[Route]] = {}
        self._shard_of = {canary.name: canary.shard for canary in (*canaries, *remote_senders)}
        for route in routes:
            by_shard.setdefault(self._shard_of[route.sender], []).append(route)
        self._shards = tuple(by_shard)
        self._ledger = Ledger(
            canaries,
            routes,
            config.heartbeat,
            config.detection.session_down_s,
            {shard.name: shard.driver.oracles for shard in config.shards},
            remote_senders,
            self._kept,
        )
        channels = {shard.name: shard.channels for shard in config.shards}
        self._remote = RemoteSenders(remote_senders, canaries, channels, config.heartbeat)
        self._incidents = Incidents(
            config.heartbeat,
            config.detection,
            wall_offset_s=wall_offset_s,
            carried=carried,
            new_id=new_id,
            region_of=_regions_of_remote_shards(canaries, remote_senders),
            canaries=canaries,
            kept=self._kept,
        )
        self._hold = AlertHold(carried, wall_offset_s)
        self._detector = Detector(
            config.heartbeat, config.detection, by_shard, self._incidents.paging, self._weights
        )
        self._renewals = EarlyRenewals(
            canaries,
            lambda shard: self._detector.is_suspected(shard, Kind.UNCONNECTABLE),
            CALL_RULES[Aspect.CONNECT].outlast * config.detection.session_down_s + config.heartbeat.period_s,
        )
        # One stall voids the heartbeats of a whole deadline, and may void the only trials of a period.
        spoilt_s = max(config.heartbeat.deadline_s, config.heartbeat.period_s)
        self._blind = BlindDetector(config.agent.void_alarm_s, spoilt_s)
        self._meter = AvailabilityMeter(DeliveryPlan.of(config, canaries, remote_senders))
        self._is_ending = False

    @property
    def unsettled(self) -> int:
        """The number of heartbeats that await their last verdict or the answer of a lookup."""
        return self._ledger.unsettled

    def evidence(self) -> dict[str, Mapping[Kind, float]]:
        """Return the evidence for each kind of failure in each shard.

        A healthy shard reaches a value of 3600 by chance only once in 3600 rounds. A shard raises an alarm when the sum of its
        values reaches the setting `suspect_budget`.
        """
        return {shard: self._detector.evidence(shard).by_kind for shard in self._shards}

    def close_remote(self) -> None:
        """Stop expecting heartbeats of other agents at the end of a run. Otherwise `unsettled` would never become 0."""
        self._remote.close()
        self._meter.stop_remote()
        self._is_ending = True

    def observe(self, fact: Fact) -> list[Finding]:
        return flat(self.observe_all((fact,)))

    def observe_all(self, facts: Sequence[Fact]) -> list[Finding | Batch]:
        """Process one event, or several of the types in `JOINED`, as `observe` does. Return the events that follow.

        Events that concern several receivers of one message are joined.
        """
        findings = list[Finding | Batch]()
        if self._remote.is_needed:
            for fact in facts:
                findings += self._take_remote(self._remote.observe(fact))
        findings += self._spread(self._ledger.observe_all(facts))
        fact = facts[-1]
        if type(fact) in JOINED:  # nearly all facts, which the other parts do not need
            return self._count(findings)
        self._meter.handlers(fact)
        if isinstance(fact, Looked):
            findings += self._spread([*self._incidents.observe(fact)])
        if isinstance(fact, Attached | Detached):
            self._incidents.observe_session(fact)
        if isinstance(fact, Stalled | Delayed):
            self._detector.delay(fact.at, fact.lasted_s)
        if isinstance(fact, Stalled):
            findings += self._blind.observe(fact)
        elif isinstance(fact, Attempt):
            findings += self._blind.observe_attempt(fact)
        elif isinstance(fact, Tried):
            self._renewals.observe(fact)
        elif isinstance(fact, MaintenanceChanged):
            self._hold.observe(fact)
        return self._count(findings)

    def advance(self, now: float) -> list[Finding]:
        return flat(self.advance_all(now))

    def advance_all(self, now: float) -> list[Finding | Batch]:
        """Do the same as `advance`. Events that concern several receivers of one message are joined."""
        findings = self._take_remote(self._remote.advance(now)) if self._remote.is_needed else []
        findings += self._spread(self._ledger.advance_all(now))
        for shard in self._remote.idle_shards(now) if self._remote.is_needed else ():
            self._detector.restart_measurement(shard)
        for canary in self._blind.disabled:
            self._detector.restart_measurement(self._shard_of[canary])
        if alarms := self._detector.advance(now):
            findings += self._spread([*alarms])
        if changes := self._incidents.advance(now) + self._incidents.recount(now):
            findings += self._spread([*changes])
        findings += self._renewals.advance(now)
        findings += self._blind.advance(now)
        findings += self._hold.advance(now)
        self._count(findings)
        is_over = self._is_ending and not self.unsettled
        for measured in self._meter.finish(now) if is_over else self._meter.advance(now):
            self._incidents.observe_availability(measured)
            findings.append(measured)
        return findings

    def next_deadline(self) -> float | None:
        deadlines = (
            self._ledger.next_deadline(),
            self._detector.next_deadline(),
            self._incidents.next_deadline(),
            self._blind.next_deadline(),
            self._hold.next_deadline(),
            self._remote.next_deadline(),
        )
        return min([deadline for deadline in deadlines if deadline is not None], default=None)

    def _count(self, findings: list[Finding | Batch]) -> list[Finding | Batch]:
        handlers = self._meter.handlers
        for finding in findings:
            if (handler := handlers.get(type(finding))) is not None:
                handler(finding)
        return findings

    def _take_remote(self, found: Iterable[RemoteFinding]) -> list[Finding | Batch]:
        # Answers and arrivals of remote heartbeats concern the ledger alone: other outputs have them from elsewhere.
        findings = list[Finding | Batch]()
        for one in found:
            match one:
                case SentElsewhere():
                    findings += [one, *self._spread(self._ledger.expect_remote(one))]
                case Acceptance():
                    self._ledger.date_acceptance(one.heartbeat, one.at)
                case Acked() | Received():
                    findings += self._spread(self._ledger.observe_all((one,)))
                case SearchDue() | Skipped():
                    findings.append(one)
        return findings

    def _spread(self, findings: list[Finding | Batch]) -> list[Finding | Batch]:
        # Passes each finding to the parts that need it. What follows from it is appended to the same list, so the loop reaches it too.
        for number, finding in enumerate(findings):
            if type(finding) is Completed:  # only for the outputs
                continue
            if isinstance(finding, Deliveries):
                findings += self._detector.deliver(finding)
                self._incidents.observe_all(finding)
            elif isinstance(finding, Successes):
                self._detector.count_successes(finding)
                self._incidents.observe_all(finding)
            elif isinstance(finding, Expected):
                self._detector.expect(finding)
                self._incidents.observe_all(finding)
            elif isinstance(finding, (Outcome, Trial)):
                if more := self._detector.observe(finding):
                    findings += more
                findings += self._incidents.observe(finding)
            elif isinstance(finding, (Settled, Alarm)):
                findings += self._incidents.observe(finding)
            elif isinstance(finding, IncidentChanged):
                findings[number] = self._hold.mark(finding)
                if finding.change is Change.RESOLVED:
                    # Another incident on the same shard may still be open.
                    shards, paging = finding.incident.shards, self._incidents.paging
                    findings += self._detector.end_alarms(shards, paging, finding.at)
        return findings


def _regions_of_remote_shards(canaries: Iterable[Canary], remote_senders: Iterable[Canary]) -> dict[str, str]:
    # Maps each shard whose senders run in other agents to the region of this agent's canaries there. A shard that has canaries of
    # several regions is left out.
    remote = {sender.shard for sender in remote_senders}
    regions: dict[str, set[str]] = {}
    for canary in canaries:
        if canary.shard in remote:
            regions.setdefault(canary.shard, set()).add(canary.region)
    return {shard: region for shard, (region, *others) in regions.items() if not others}

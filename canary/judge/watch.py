"""The judge of one agent: passes each fact through its parts, and returns what they find.

A *fact* is an observation of the fleet, such as a send or an arrival. A *finding* is a conclusion, such as a
verdict, an alarm or a changed incident. The main path is:

    facts --> Ledger --> WayInWatch --> UserWatch --> FailureFinder --> FailureJoiner --> findings

    Ledger              decides what became of each heartbeat. `RemoteSenders` adds those of other agents
    WayInWatch          holds back the failures at `public_url` that the nodes may explain
    UserWatch           holds back the failures that a single account may explain
    FailureFinder       raises alarms, and locates the failures
    FailureJoiner       joins the failures of all parts into incidents, and keeps the open ones

    ProbeWatch          judges the other functions
    ListedNodes         opens a ticket for a node that keeps crashing, with the help of `Crashes`
    PeopleTickets       opens a ticket if people are in the rooms of the heartbeats
    TooFewNodes         opens a ticket if the canaries reach fewer nodes than `min_nodes`
    BlindDetector       reports that a fault of the agent keeps it from testing
    AvailabilityMeter   counts the deliveries
    ShardFacts          adds to a failure what the diagnosis does not have, such as the topology
    TextRows            adds the results of the heartbeats to the incidents of functions and of accounts
    Roster              follows the *reserve*: canaries that serve only while a shard has further nodes

Pass each fact to `observe`, and call `advance` at `next_deadline`. Both return the findings that follow.
`observe_all` and `advance_all` do the same, but return findings about several receivers as batches (see
`canary.judge.batches`). The agent uses these two, and calls `close_remote` at the end of a run. Only this
module and `canary.judge.finder` pass the findings of one part to the next.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import partial

from msgspec.structs import replace

from canary.config import Config, Detection
from canary.events import (
    Acked,
    Alive,
    Aspect,
    Attached,
    Blind,
    Canary,
    CanaryName,
    Detached,
    Fact,
    FailureRecord,
    Finding,
    HeartbeatId,
    Incident,
    IncidentId,
    Kind,
    MaintenanceChanged,
    NodesListed,
    NodesReached,
    PathMeasured,
    PeopleFound,
    ProbeFact,
    Received,
    Route,
    SearchDue,
    Sent,
    SentElsewhere,
    Skipped,
    Stalled,
    Tier,
    Tried,
    Unanswered,
    Visited,
    Withdrawn,
)
from canary.events.fleet_memory import FleetMemory, Trail
from canary.functions import TEXT
from canary.judge.availability import AvailabilityMeter, DeliveryPlan
from canary.judge.batches import Batch, flat
from canary.judge.bugs import OnBug, raise_bug
from canary.judge.crashes import Crashes
from canary.judge.detector.baseline import Baseline
from canary.judge.finder import FailureFinder, earliest
from canary.judge.incident.diagnosis import Diagnosis
from canary.judge.incident.joiner import FailureJoiner
from canary.judge.incident.maintenance import CurrentMaintenance
from canary.judge.incident_ids import NewId
from canary.judge.ledger import UNKNOWN_ERROR_S, Ledger
from canary.judge.ledger.calls import CALL_RULES
from canary.judge.ledger.remote import RemoteAcceptance, RemoteFinding, RemoteSenders
from canary.judge.listed import ListedNodes
from canary.judge.own_health.blind import Attempt, BlindDetector
from canary.judge.people import PeopleTickets
from canary.judge.place.network import Paths
from canary.judge.probes import ProbeWatch
from canary.judge.probes.budget import detection_of_text
from canary.judge.roster import Roster
from canary.judge.shard_facts import ShardFacts
from canary.judge.share.heartbeats import Measuring
from canary.judge.text_rows import TextRows
from canary.judge.too_few_nodes import TooFewNodes
from canary.judge.users import UserWatch
from canary.judge.way_in import WayInWatch, to_nodes
from canary.plan import Plan
from canary.probe_plan import ProbeGroup

FREQUENT_FACTS = frozenset({Received, Sent, Acked, Alive})
"""Nearly all facts have these types. `Watch.observe_all` accepts several of them in one call."""


class Watch:
    """The judge of one agent.

    Args:
        canaries: those of this agent, with the reserve. `routes` has none of the reserve.
        wall_offset_s: Unix time minus monotonic time.
        new_id: returns the id for a new incident, given the Unix time at which it opens.
        carried: the incidents that an earlier run of this agent left open. Those of functions that `probes`
            lacks are ignored.
        remote_senders: the canaries of other agents from which there are routes.
        on_bug: gets each exception of the code that joins, separates and locates incidents, and of each
            function's judge. If it returns, the alarms still page, without a diagnosis. By default the
            exception is raised.
        spare_users: for each shard with the key `users`, the accounts that are tested besides the canaries'.
        is_brief: True in a spot check and a gate, which make no extra probes.
        memory: what earlier runs have stored. The judge updates its `retests`.
    """

    def __init__(
        self,
        config: Config,
        canaries: Iterable[Canary],
        routes: Sequence[Route],
        wall_offset_s: float,
        new_id: NewId,
        carried: Sequence[Incident] = (),
        remote_senders: Sequence[Canary] = (),
        on_bug: OnBug = raise_bug,
        *,
        spare_users: Mapping[str, Sequence[CanaryName]] = {},
        probes: Sequence[ProbeGroup] = (),
        is_brief: bool = False,
        memory: FleetMemory | None = None,
    ) -> None:
        canaries = tuple(canaries)
        planned = tuple(canary for canary in canaries if not canary.is_reserve)
        self._roster = Roster(canaries, remote_senders)
        self._is_brief = is_brief
        self.has_reserve = len(planned) < len(canaries)
        slowest = config.heartbeat.slowest(canary.shard for canary in canaries)
        period_s = slowest.period_s
        # With probes, the heartbeats get only a part of the budget of false alarms.
        detection = detection_of_text(config.detection, period_s) if probes else config.detection
        self._shard_of = {canary.name: canary.shard for canary in (*canaries, *remote_senders)}
        routes_by_shard = _routes_by_shard(routes, self._shard_of)
        self._shards = tuple(routes_by_shard)
        self._shards_with_own_sender = {canary.shard for canary in canaries if canary.sends}

        copying = {shard.name for shard in config.shards if shard.driver.sends_copies}
        self._ledger = _ledger_of(config, canaries, routes, remote_senders, copying)
        channels = {shard.name: shard.channels for shard in config.shards}
        self._remote = RemoteSenders(remote_senders, canaries, channels, config.heartbeat, copying)
        paths = Paths(canaries, wall_offset_s)
        self._joiner = joiner = FailureJoiner(carried, probes, wall_offset_s, new_id, on_bug, memory, paths)
        self._users = UserWatch(config, planned, spare_users, joiner)
        self._listed = ListedNodes(joiner)
        self._too_few = TooFewNodes(joiner)
        self._people = PeopleTickets(joiner)
        self._shard_facts = ShardFacts(config, canaries, self._shard_of, self._listed)

        self._finder = self._make_finder(config, detection, canaries, remote_senders, routes_by_shard)
        self._detector = self._finder.detector
        self._way_in = WayInWatch(config, self._finder.timeline, is_brief)
        self._text_rows = TextRows(self._finder.diagnosis.guard, joiner.failures)
        self._crashes = Crashes(self._finder.timeline)
        self._probes = ProbeWatch(config, planned, probes, is_brief, joiner, self._finder, self._users)
        self._ledger.calls.resume(joiner.memory.refusals, wall_offset_s)

        # A stall of the agent spoils the heartbeats of a whole deadline, and maybe the only ones of a period.
        spoilt_s = max(slowest.deadline_s, period_s)
        own_shard_of = {canary.name: canary.shard for canary in canaries}
        self._blind = BlindDetector(config.agent.void_alarm_s, spoilt_s, slowest.deadline_s, own_shard_of)
        # With `peers`, a dead agent has an alert of its own.
        self._idle_reasons = {} if is_brief or config.agent.peers else _idle_reasons(remote_senders)
        self._maintenance = CurrentMaintenance()
        self._meter = AvailabilityMeter(DeliveryPlan.of(config, planned, remote_senders))
        self._urls = {str(canary.name): canary.url for canary in (*planned, *remote_senders)}
        self._resumed: list[Finding | Batch] = []
        """The findings of `resume`, which the next `advance` returns."""

    def _make_finder(
        self,
        config: Config,
        detection: Detection,
        canaries: Sequence[Canary],
        remote_senders: Sequence[Canary],
        routes_by_shard: Mapping[str, Sequence[Route]],
    ) -> FailureFinder:
        readable_shards = {shard.name for shard in config.shards if shard.driver.oracles}
        make_diagnosis = partial(
            Diagnosis,
            region_of=_regions_of_remote_shards(config, canaries, remote_senders),
            min_nodes={shard.name: shard.min_nodes for shard in config.shards},
            measuring=Measuring(self._slow_from_s, readable_shards),
        )
        return FailureFinder(
            config.heartbeat,
            detection,
            canaries,
            routes_by_shard,
            joiner=self._joiner,
            report=self._report_failure,
            carried=list(filter(_is_of_heartbeats, self._joiner.failures)),
            make_diagnosis=make_diagnosis,
            separates_shards=_has_destination_for_subset(config, self._shards),
            own_down_s=config.own_session_down_s,
        )

    @property
    def unsettled(self) -> int:
        """The number of heartbeats that await their last verdict or a lookup, plus `ProbeWatch.unsettled`."""
        return self._ledger.unsettled + self._probes.unsettled

    @property
    def trails(self) -> Mapping[IncidentId, Sequence[Trail]]:
        """The sessions to keep or replace for each open failure. The judge updates this mapping in place."""
        return self._joiner.memory.trails

    @property
    def shards_with_people(self) -> Iterable[str]:
        """The shards that have an open ticket about people in their rooms."""
        return self._people.tickets.keys()

    def is_connect_in_doubt(self, shard: str) -> bool:
        """Return True if failed attempts to connect wait for a decision, are suspected, or have paged."""
        return self._ledger.calls.is_undecided(shard) or self._detector.is_suspected(
            shard, Kind.UNCONNECTABLE
        )

    def evidence(self) -> dict[str, Mapping[Kind, float]]:
        """Return the evidence for each kind of failure in each shard.

        A healthy shard reaches a value of 3600 by chance only once in 3600 rounds. A shard raises an alarm
        when the sum of its values reaches the setting `suspect_budget`.
        """
        return {shard: self._detector.evidence(shard).by_kind for shard in self._shards}

    def baseline(self) -> Baseline:
        """Return what has been learned as normal, for `resume` in a later run."""
        return Baseline(self._detector.baselines(), self._urls)

    def resume(self, baseline: Baseline, now: float) -> None:
        """Continue with what an earlier run has learned, except for a canary that has another address now.

        A shard that pages for slow deliveries keeps all its routes. Without their normal latency, no arrival
        there would count as slow.
        """
        unmoved = {name for name, url in baseline.urls.items() if self._urls.get(name) == url}
        shards = {}
        for name, shard in baseline.shards.items():
            if Kind.LATE in self._finder.paging.get(name, ()):
                shards[name] = shard
                continue
            kept = [known for known in shard.routes if {known.route.sender, known.route.receiver} <= unmoved]
            shards[name] = replace(shard, routes=kept)
        self._resumed += self._detector.resume(shards, now)

    def resume_blind(self, alarm: Blind, now: float) -> None:
        """Continue the alarm of an earlier run, until tests show that this one can judge."""
        self._resumed += self._blind.resume(alarm, now)

    def close_remote(self) -> None:
        """Stop expecting heartbeats of other agents at the end of a run, so that `unsettled` can be 0."""
        self._remote.close()
        self._meter.stop_remote()
        self._probes.end()
        self._joiner.is_ending = True
        self._blind.is_stopping = True

    def observe(self, fact: Fact) -> list[Finding]:
        return flat(self.observe_all((fact,)))

    def has_heartbeat(self, heartbeat: HeartbeatId) -> bool:
        return heartbeat in self._ledger

    def with_deploy(self, session: Attached) -> Attached:
        """Return a session that was observed, with the deploy of its build."""
        deploy = self._finder.timeline.builds.deploy_of(session)
        return replace(session, deploy=deploy) if deploy else session

    def observe_all(self, facts: Sequence[Fact]) -> list[Finding | Batch]:
        """Process one fact, or several of the types in `FREQUENT_FACTS`."""
        if type(facts[-1]) not in FREQUENT_FACTS:
            return self._observe_rare(facts[-1])
        findings: list[Finding | Batch] = []
        if self._remote.is_needed:
            for fact in facts:
                findings += self._take_remote(self._remote.observe(fact))
        findings += self._pass_to_finder(self._ledger.observe_all(facts))
        if self._blind.is_attentive:
            findings += self._blind.observe_frequent(facts)
        return self._pass_to_meter(findings)

    def _observe_rare(self, fact: Fact) -> list[Finding | Batch]:
        if type(fact) is ProbeFact:
            return [*self._probes.observe_probe(fact)]
        if type(fact) is Tried:
            fact = self._as_failed_if_slow(fact)
            if fact.is_for_alert:  # it only measures the share that an open alert states
                self._finder.observe(fact)
                return []
            if self._would_prolong_page(fact):
                return []
        findings = self._take_remote(self._remote.observe(fact)) if self._remote.is_needed else []
        findings += self._pass_to_finder(self._ledger.observe_all((fact,)))
        findings += self._pass_to_other_parts(fact)
        self._pass_to_meter(findings)
        return [*findings, *self._probes.observe(fact, findings)]

    def _pass_to_other_parts(self, fact: Fact) -> Sequence[Finding]:
        """Pass a rare fact, which the ledger has got already, to the parts that need it."""
        if isinstance(fact, Attached | Withdrawn):
            self._update_routes(fact)
        self._meter.handlers(fact)
        self._way_in.observe(fact)
        self._finder.observe(fact)
        self._users.observe(fact)
        if isinstance(fact, Detached | Stalled):
            self._crashes.observe(fact)
        if isinstance(fact, Stalled):
            return self._blind.observe(fact)
        if isinstance(fact, Attempt):
            return self._blind.observe_attempt(fact)
        if isinstance(fact, NodesReached):
            self._too_few.observe(fact)
            self._shard_facts.observe(fact)
        elif isinstance(fact, Visited):
            self._shard_facts.note_visit(fact)
        elif isinstance(fact, NodesListed):
            self._listed.observe(fact)
            self._joiner.paths.observe_listed(fact)
        elif isinstance(fact, PeopleFound):
            self._people.observe(fact)
        elif isinstance(fact, PathMeasured):
            self._detector.observe_path(fact)
            self._joiner.paths.observe(to_nodes(fact))
        elif isinstance(fact, MaintenanceChanged):
            self._joiner.observe(fact)
            self._maintenance.observe(fact)
        return ()

    def _update_routes(self, fact: Attached | Withdrawn) -> None:
        """Change the routes of a shard if a reserve canary has joined or left."""
        if shard := self._roster.observe(fact):
            routes = self._roster.routes(shard)
            self._ledger.set_routes(routes)
            self._detector.set_routes(shard, routes, self._roster.planned_like)

    def advance(self, now: float) -> list[Finding]:
        return flat(self.advance_all(now))

    def advance_all(self, now: float) -> list[Finding | Batch]:
        # 1. Decide the heartbeats that are due, and pass on the failures that need not be held any longer.
        findings = self._take_remote(self._remote.advance(now)) if self._remote.is_needed else []
        findings += self._resumed
        self._resumed = []
        findings += self._pass_to_finder(self._ledger.advance_all(now))
        findings += self._follow_idle_shards(now) if self._remote.is_needed else ()
        self._excuse_missing_results()
        findings += self._finder.follow(self._users.sift(self._way_in.release(now)))
        self._finder.revise(self._way_in.take_back(now))
        findings += self._finder.follow(self._users.release(now))
        findings += self._users.advance(now)
        while self._joiner.replaced:  # failures of heartbeats that failing accounts now explain
            findings += self._finder.drop(self._joiner.replaced.pop(), now)

        # 2. The finder and the watchers of nodes report their failures to `FailureJoiner`.
        alarms = self._finder.advance(now)
        for loop in self._crashes.advance(now):
            self._listed.note_crash_loop(loop)
        self._listed.advance(now)
        self._too_few.advance(now)

        # 3. `FailureJoiner` makes incidents of them. Each comes after its alarm, and before its shard is OK
        # again.
        findings += [alarm for alarm in alarms if alarm.tier is not Tier.OK]
        findings += map(self._text_rows.added_to, self._joiner.advance(now))
        findings += [alarm for alarm in alarms if alarm.tier is Tier.OK]
        findings += self._blind.advance(now)

        # 4. Count the availability.
        self._pass_to_meter(findings)
        if self._joiner.is_ending and not self.unsettled:
            findings += self._meter.finish(now)
        else:
            findings += self._meter.advance(now)

        # 5. Judge the functions. Failing heartbeats may explain their failures, so they need the findings.
        findings += self._probes.advance(now, findings)
        findings += map(self._text_rows.added_to, self._joiner.advance(now))
        return findings

    def _follow_idle_shards(self, now: float) -> list[Blind]:
        """Count the time in which no agent sends on a shard as blindness, and not as `unmeasured`."""
        idle = [shard for shard in self._remote.idle_shards(now) if shard not in self._shards_with_own_sender]
        for shard in idle:
            self._detector.restart_measurement(shard)
        if not self._idle_reasons or self._joiner.is_ending:
            return []
        explained = {one for one in idle if self._finder.paging.get(one) or self._maintenance.covers(one)}
        return self._blind.observe_idle({one: self._idle_reasons[one] for one in idle}, explained, now)

    def _excuse_missing_results(self) -> None:
        """Prevent the alarm `unmeasured` where this agent is at fault, or sends nothing on purpose."""
        for shard in self._people.held_shards:
            self._detector.restart_measurement(shard)
        for canary in self._blind.disabled:
            if canary in self._shard_of:
                self._detector.restart_measurement(self._shard_of[canary])

    def next_deadline(self) -> float | None:
        return earliest(
            self._ledger.next_deadline(),
            self._finder.next_deadline(),
            self._joiner.next_deadline(),
            self._blind.next_deadline(),
            self._remote.next_deadline(),
            self._probes.next_deadline(),
        )

    def _report_failure(self, failure: FailureRecord, news: str) -> None:
        self._joiner.report(self._shard_facts.added_to(failure, self._finder.timeline), news)

    def _pass_to_finder(self, findings: list[Finding | Batch]) -> list[Finding | Batch]:
        """Pass findings of the ledger to the finder, except those that are held back."""
        return self._finder.follow(self._users.sift(self._way_in.sift(findings)))

    def _slow_from_s(self, shard: str, route: Route) -> float:
        # `_make_finder` needs this function before the detector exists.
        return self._detector.slow_from_s(shard, route)

    def _as_failed_if_slow(self, call: Tried) -> Tried:
        """Return a slow read with an error, and any other call unchanged."""
        shard = self._shard_of.get(call.canary)
        if call.aspect is not Aspect.READ or call.error or self._is_brief or shard not in self._shards:
            return call
        took_s = call.at - call.began_at
        if not self._detector.is_slow_read(shard, took_s, call.at):
            return call
        return replace(call, error=f"the answer was slow: it took {took_s:.1f} s", is_slow=True)

    def _would_prolong_page(self, call: Tried) -> bool:
        """Return True if the call was not made, and such calls have paged on its shard.

        The chat had asked canary to wait. That does not show that it still refuses the call.
        """
        shard = self._shard_of.get(call.canary, "")
        return call.is_unsent and CALL_RULES[call.aspect].kind in self._finder.paging.get(shard, ())

    def _pass_to_meter(self, findings: list[Finding | Batch]) -> list[Finding | Batch]:
        """Count the findings for the availability, and return the same list."""
        handlers = self._meter.handlers
        for finding in findings:
            if (handler := handlers.get(type(finding))) is not None:
                handler(finding)
        return findings

    def _take_remote(self, remote_findings: Iterable[RemoteFinding]) -> list[Finding | Batch]:
        """Pass what is known about the heartbeats of other agents to the ledger, and return the findings.

        Their answers and arrivals are not returned, because the outputs get those from elsewhere.
        """
        findings: list[Finding | Batch] = []
        for finding in remote_findings:
            match finding:
                case SentElsewhere(heartbeat):
                    # The other agent's clock may be unknown, so the heartbeat may have been sent up to
                    # `UNKNOWN_ERROR_S` earlier. Empty `routes` mean that the present ones apply.
                    routes = self._roster.former_routes(heartbeat.shard, heartbeat.due_at - UNKNOWN_ERROR_S)
                    findings += [finding, *self._pass_to_finder(self._ledger.expect_remote(finding, routes))]
                case RemoteAcceptance():
                    self._ledger.date_acceptance(finding.heartbeat, finding.at)
                case Acked() | Unanswered() | Received():
                    findings += self._pass_to_finder(self._ledger.observe_all((finding,)))
                case SearchDue() | Skipped():
                    findings.append(finding)
        return findings


def watch_of(
    plan: Plan,
    wall_offset_s: float,
    new_id: NewId,
    carried: Sequence[Incident] = (),
    on_bug: OnBug = raise_bug,
    memory: FleetMemory | None = None,
) -> Watch:
    """Return the judge of a plan. The other arguments are those of `Watch`."""
    return Watch(
        plan.config,
        (*plan.canaries, *plan.reserve),
        plan.routes,
        wall_offset_s,
        new_id,
        carried,
        plan.remote_senders,
        on_bug,
        spare_users=plan.spare_users,
        probes=plan.probes,
        is_brief=plan.probe_rounds is not None,
        memory=memory,
    )


def _ledger_of(
    config: Config,
    canaries: Sequence[Canary],
    routes: Sequence[Route],
    remote_senders: Sequence[Canary],
    copying: Collection[str],
) -> Ledger:
    return Ledger(
        canaries,
        routes,
        config.heartbeat,
        config.detection.session_down_s,
        {shard.name: shard.driver.oracles for shard in config.shards},
        remote_senders,
        federated={shard.name for shard in config.shards if shard.driver.topology.is_federated},
        own_down_s=config.own_session_down_s,
        copying=copying,
    )


def _has_destination_for_subset(config: Config, shards: Sequence[str]) -> bool:
    """Return True if a destination gets some of these shards, and not the others."""
    for destination in config.alerts.destinations:
        wanted = [destination.gets_shard(shard) for shard in shards]
        if any(wanted) and not all(wanted):
            return True
    return False


def _is_of_heartbeats(failure: FailureRecord) -> bool:
    """Return False for the failure of a probed function or of single accounts, and for a node's ticket."""
    return failure.function == TEXT and not (failure.users or failure.node_ticket)


def _idle_reasons(remote_senders: Iterable[Canary]) -> dict[str, str]:
    """Return for each shard why it cannot be judged if none of its remote senders sends."""
    regions: dict[str, set[str]] = {}
    for sender in remote_senders:
        regions.setdefault(sender.shard, set()).add(sender.region)
    return {
        shard: f"the agent in {' or '.join(sorted(names))} seems to send no test messages on {shard}"
        for shard, names in regions.items()
    }


def _routes_by_shard(routes: Iterable[Route], shard_of: Mapping[CanaryName, str]) -> dict[str, list[Route]]:
    by_shard: dict[str, list[Route]] = {}
    for route in routes:
        by_shard.setdefault(shard_of[route.sender], []).append(route)
    return by_shard


def _regions_of_remote_shards(
    config: Config, canaries: Iterable[Canary], remote_senders: Iterable[Canary]
) -> dict[str, str]:
    """Return the region from which this agent connects to each remote shard.

    A shard is remote if another agent sends from the shard's own region. It is left out if this agent
    connects to it from several regions.
    """
    remote = {sender.shard for sender in remote_senders if sender.region == config.shard(sender.shard).region}
    regions: dict[str, set[str]] = {}
    for canary in canaries:
        if canary.shard in remote:
            regions.setdefault(canary.shard, set()).add(canary.region)
    return {shard: names.pop() for shard, names in regions.items() if len(names) == 1}

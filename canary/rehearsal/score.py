"""Scores a rehearsal: compares what the fleet reported with what the cluster did by its own log.

This module is pure: events and the cluster's log go in, a Score comes out.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

import msgspec

from canary.events import (
    FAILED,
    Alarm,
    Change,
    Closed,
    Event,
    HeartbeatId,
    IncidentChanged,
    Kind,
    Scope,
    Settled,
    StallCause,
    Stalled,
    Tier,
    Verdict,
)
from canary.rehearsal.scenario import Scenario
from canary.rehearsal.truth import ClusterNodeEvent, DeliveryOutcome, GroundTruth, OwedDelivery, shard_of

ALL_THE_SAME = "everywhere"
"""The text for failed messages that have nothing in common."""

WITHHELD_VERDICTS = FAILED - {Verdict.LATE}
"""The correct verdicts for a withheld delivery.

Which one of them is expected depends on the fault, and `kind` tests it.
"""


class RegionScore(msgspec.Struct, frozen=True):
    """What the agent reported about one region in a rehearsal, and how soon.

    Each region of the cluster has one shard. A value is None if there was nothing to report.
    """

    first_withheld_at: float | None
    """Seconds from the start of the rehearsal to the first delivery that the cluster withheld in this
    region.
    """
    suspect_after_s: float | None
    """Seconds from the first withheld delivery to the first alarm, which is SUSPECT or PAGE."""
    page_after_s: float | None
    """Seconds from the first withheld delivery to the first PAGE."""
    onset_error_s: float | None
    """The begin of the failure as the first PAGE estimated it, minus the time of the first withheld delivery,
    in seconds. Below zero, the estimate was too early.
    """
    kind: str | None
    """The reported kind of failure, such as `undelivered`. If canary reported several incidents, `kind`,
    `stored`, `replayed` and `resolved_after_s` describe the one that changed last.
    """
    stored: bool | None
    """Whether the message store had every missing message that canary looked up there."""
    replayed: bool | None
    """Whether the replay of missed events had every missing message that canary looked up there."""
    scope_stage_1: list[str]
    """Where canary located the failure while one node of the region ran the deployed build: the possible
    explanations, best first, such as `sender.build=local-fanout, same_node=no`. `everywhere` means that the
    failed messages have nothing in common. The list is empty if canary had reported no incident by then.
    """
    scope_stage_2: list[str]
    """The same while two nodes ran the deployed build."""
    scope_stage_3: list[str]
    """The same while three nodes ran the deployed build."""
    reach_full_exposure: float | None
    """The share of deliveries that arrived in time while every node of the region ran the deployed build,
    from 0 to 1.
    """
    resolved_after_s: float | None
    """Seconds from the moment at which the last node with the deployed build left service to the end of the
    incident.
    """


class Score(msgspec.Struct, frozen=True):
    """The result of a rehearsal: what the agent reported, and whether it was right."""

    scenario: str
    """The name of the scenario, such as `2020-12-09`."""
    seed: int
    """The value of `--seed`, from which the send times follow."""
    ok: bool
    """Whether everything was reported as expected. If not, `failures` lists the differences."""
    regions: dict[str, RegionScore]
    """The result for each region of the cluster, by name."""
    pages: int
    """Number of incidents that canary opened. Each of them is one page."""
    false_pages: int
    """Number of incidents that canary opened too early: in at least one of their regions, the cluster had not
    yet withheld any delivery. 0 is right.
    """
    heartbeats: int
    """Number of heartbeats that canary judged."""
    routes: int
    """Number of routes: ordered pairs of a sender and a receiver."""
    routes_covered: int
    """Number of routes with at least one verdict other than `void`.

    On the others, canary measured nothing.
    """
    withheld: int
    """Number of deliveries that the cluster withheld, by its own log: the receiver was connected for the
    whole time in which the message should have come, but no node sent the message to it.
    """
    missed: int
    """Number of withheld deliveries that canary did not report as missing. 0 is right."""
    invented: int
    """Number of deliveries that canary reported as failed although the cluster sent the message in time.

    0 is right.
    """
    exposed: list[str]
    """The nodes that ran the deployed build at any time, in the order of the deploy."""
    exposed_s: float | None
    """Seconds from the first of these nodes being ready to the last one leaving service.

    None if no build was deployed.
    """
    promoted_s: list[float]
    """For each of these nodes except the last, the seconds from the node being ready to the next node leaving
    service for its update. This is the time that the gate and the pause between two nodes took.
    """
    interrupted: int
    """Number of deliveries that are not scored, because the receiver connected or disconnected at that time,
    or because the cluster sent the message only shortly before the deadline or later.
    """
    verdicts: dict[str, int]
    """Number of deliveries by canary's verdict, such as `delivered` or `undelivered`."""
    failures: list[str]
    """What was not as expected, one sentence each."""
    inconclusive: str = ""
    """Why the failures say nothing about canary: this machine was too busy.

    Empty if it was not, or if nothing failed.
    """
    agents: dict[str, dict[str, RegionScore]] = {}
    """With `--agents per-region`: for each agent, by its region, the same as `regions` from what this agent
    alone reported. Otherwise empty.
    """


@dataclass(frozen=True, slots=True)
class RolloutStage:
    """The time during which `number` nodes of a shard ran the new build.

    `began` and `ended` are Unix times.
    """

    number: int
    began: float
    ended: float


def make_score(
    scenario: Scenario,
    seed: int,
    events: Sequence[Event],
    truth: GroundTruth,
    shards: Sequence[str],
    routes: int,
    began_wall: float,
    wall_offset_s: float,
) -> Score:
    """Compare the agent's events with what the cluster really did in a rehearsal.

    `routes` is the number of routes, and `wall_offset_s` Unix time minus monotonic time. `seed` is only
    copied to the score.
    """
    record = _Record(events, wall_offset_s)
    shard_scores = {shard: _region_score(shard, record, truth, scenario, began_wall) for shard in shards}
    missed, invented = _disagreements(record, truth)
    withheld = {shard: _first_withheld(truth, shard) for shard in shards}
    exposed, exposed_s, promoted_s = _exposure(truth, _deployed_build(scenario))
    score = Score(
        scenario=scenario.name,
        seed=seed,
        ok=True,
        regions=shard_scores,
        pages=len(record.opened),
        false_pages=_false_pages(record, withheld),
        heartbeats=len(record.closed),
        routes=routes,
        routes_covered=len(
            {route for (_, route), settled in record.settled.items() if settled.verdict is not Verdict.VOID}
        ),
        withheld=sum(delivery.deed is DeliveryOutcome.WITHHELD for delivery in truth.deliveries),
        missed=missed,
        invented=invented,
        exposed=exposed,
        exposed_s=exposed_s,
        promoted_s=promoted_s,
        interrupted=sum(delivery.deed is DeliveryOutcome.INTERRUPTED for delivery in truth.deliveries),
        verdicts=_count_verdicts(record),
        failures=[],
    )
    failures = _failures(scenario, score)
    busy = busy_text(event for event in events if isinstance(event, Stalled)) if failures else ""
    return msgspec.structs.replace(score, ok=not failures, failures=failures, inconclusive=busy)


def busy_text(stalls: Iterable[Stalled]) -> str:
    """Return a sentence that says for how long a busy machine stalled the agent, or an empty string."""
    # The cluster runs on the same machine, so its nodes were slow too.
    busy = [stall for stall in stalls if stall.cause is StallCause.BUSY]
    if not busy:
        return ""
    longest = max(busy, key=lambda stall: stall.lasted_s)
    return (
        f"this machine was too busy: canary could not work for {sum(stall.lasted_s for stall in busy):.1f} s "
        f"({longest.reason})"
    )


class _Record:
    """The agent's events in a rehearsal, grouped by type."""

    def __init__(self, events: Sequence[Event], wall_offset_s: float) -> None:
        self.wall_offset_s = wall_offset_s
        self.alarms = [event for event in events if isinstance(event, Alarm)]
        self.changes = [event for event in events if isinstance(event, IncidentChanged)]
        self.opened = [change for change in self.changes if change.change is Change.OPENED]
        self.closed: dict[HeartbeatId, Closed] = {}
        """Heartbeats with all their verdicts.

        A later verdict replaces an earlier one, here and in `settled`.
        """
        self.settled: dict[tuple[HeartbeatId, object], Settled] = {}
        """Verdicts by heartbeat and route."""
        for event in events:
            if isinstance(event, Closed):
                self.closed[event.heartbeat.id] = event
                self.settled.update(
                    {(event.heartbeat.id, settled.route): settled for settled in event.settled}
                )

    def wall(self, at: float) -> float:
        return at + self.wall_offset_s


def _first_withheld(truth: GroundTruth, shard: str) -> float | None:
    return min(truth.withheld_walls({shard}), default=None)


def _region_score(
    shard: str, record: _Record, truth: GroundTruth, scenario: Scenario, began_wall: float
) -> RegionScore:
    withheld_wall = _first_withheld(truth, shard)
    stages = _stages(truth.nodes, shard, scenario)
    incident = next(
        (change.incident for change in reversed(record.changes) if shard in change.incident.shards), None
    )
    page = _first_alarm(record, shard, withheld_wall, (Tier.PAGE,))
    suspect = _first_alarm(record, shard, withheld_wall, (Tier.SUSPECT, Tier.PAGE))

    def after(at: float | None) -> float | None:
        return None if at is None or withheld_wall is None else round(record.wall(at) - withheld_wall, 3)

    scopes = [_scope_at(record, shard, stages.get(number)) for number in (1, 2, 3)]
    last_faulty_wall = _last_faulty(truth.nodes, shard, scenario)
    resolved_after_s = None
    if incident is not None and incident.resolved_wall is not None and last_faulty_wall is not None:
        resolved_after_s = round(incident.resolved_wall - last_faulty_wall, 3)
    return RegionScore(
        first_withheld_at=None if withheld_wall is None else round(withheld_wall - began_wall, 3),
        suspect_after_s=after(suspect.at if suspect else None),
        page_after_s=after(page.at if page else None),
        onset_error_s=after(page.onset_at if page else None),
        kind=incident.kind.value if incident else None,
        stored=_clean(incident.stored.missed, incident.stored.total) if incident else None,
        replayed=_clean(incident.replayed.missed, incident.replayed.total) if incident else None,
        scope_stage_1=scopes[0],
        scope_stage_2=scopes[1],
        scope_stage_3=scopes[2],
        reach_full_exposure=_reach(record, shard, stages.get(scenario.cluster.nodes)),
        resolved_after_s=resolved_after_s,
    )


def _first_alarm(
    record: _Record, shard: str, since_wall: float | None, tiers: tuple[Tier, ...]
) -> Alarm | None:
    # An alarm from before the fault cannot have detected it.
    if since_wall is None:
        return None
    here = [alarm for alarm in record.alarms if alarm.shard == shard and alarm.tier in tiers]
    return next((alarm for alarm in here if record.wall(alarm.at) >= since_wall), None)


def _clean(missed: int, total: int) -> bool | None:
    # None if there was no lookup.
    return missed == 0 if total else None


def _deployed_build(scenario: Scenario) -> str:
    return next((step.build for step in scenario.steps if step.do == "deploy"), "")


def _stages(nodes: Sequence[ClusterNodeEvent], shard: str, scenario: Scenario) -> dict[int, RolloutStage]:
    # In stage `n` of the rollout, `n` servers run the new build.
    # A stage begins when one more node is ready with the new build, and ends when the next one goes out of
    # service.
    build = _deployed_build(scenario)
    here = [event for event in nodes if shard_of(event.node) == shard]
    ready = [event for event in here if event.what == "ready" and event.build == build]
    stages = {}
    for number, event in enumerate(ready, 1):
        later = [other.wall for other in here if other.what == "drain" and other.wall > event.wall]
        stages[number] = RolloutStage(number, event.wall, min(later, default=here[-1].wall))
    return stages


def _exposure(truth: GroundTruth, build: str) -> tuple[list[str], float | None, list[float]]:
    # The fields `exposed`, `exposed_s` and `promoted_s` of the Score.
    ready = [event for event in truth.nodes if event.what == "ready" and event.build == build]
    if not ready:
        return [], None, []
    last = {event.node: event for event in truth.nodes if event.build == build}
    left = [event.wall for event in last.values() if event.what in ("drain", "stop")]
    if len(left) < len(last):  # a node still runs the build, so the exposure lasts until the end of the log
        left.append(max(delivery.accepted_wall for delivery in truth.deliveries))
    drained = [event.wall for event in truth.nodes if event.what == "drain" and event.build != build]
    waits = [min((wall for wall in drained if wall > event.wall), default=None) for event in ready]
    promoted_s = [
        round(wall - event.wall, 3) for event, wall in zip(ready, waits, strict=True) if wall is not None
    ]
    return [event.node for event in ready], round(max(left) - ready[0].wall, 3), promoted_s


def _last_faulty(nodes: Sequence[ClusterNodeEvent], shard: str, scenario: Scenario) -> float | None:
    """Return the Unix time at which the shard's last node with the faulty build went out of service.

    It is None if none did.
    `nodes` has the starts and stops of all nodes.
    """
    build = _deployed_build(scenario)
    walls = [
        event.wall
        for event in nodes
        if shard_of(event.node) == shard and event.build == build and event.what in ("drain", "stop")
    ]
    return max(walls, default=None)


def _scope_at(record: _Record, shard: str, stage: RolloutStage | None) -> list[str]:
    # At the end of a rollout stage, best first.
    scope: Scope | None = None
    for change in record.changes:
        if stage is not None and record.wall(change.at) <= stage.ended and shard in change.incident.shards:
            scope = change.incident.scope
    return [] if scope is None else explanations(scope)


def explanations(scope: Scope) -> list[str]:
    """Return the explanations in `scope` as texts such as `["sender.build=bad, size=large"]`.

    The conditions of one text apply together. The texts of one rule are alternatives that fit the losses
    equally well, best first. `everywhere` means that the failures have nothing in common.
    """
    return [
        ", ".join(f"{key}={value}" for key, value in conjunction) or ALL_THE_SAME
        for rule in scope.rules
        for conjunction in rule.conjunctions
    ]


def _reach(record: _Record, shard: str, stage: RolloutStage | None) -> float | None:
    # Only heartbeats with a verdict for every receiver count. An arrival gets its verdict at once, a loss
    # only at the deadline, so a heartbeat that the next deploy interrupts would have only its arrivals
    # counted.
    if stage is None:
        return None
    verdicts = [
        settled.verdict
        for closed in record.closed.values()
        if closed.heartbeat.shard == shard and stage.began <= closed.heartbeat.due_wall < stage.ended
        if all(_is_judged(settled) for settled in closed.settled)
        for settled in closed.settled
    ]
    return round(sum(v is Verdict.DELIVERED for v in verdicts) / len(verdicts), 4) if verdicts else None


def _is_judged(settled: Settled) -> bool:
    return settled.verdict is Verdict.DELIVERED or settled.verdict in FAILED


def _disagreements(record: _Record, truth: GroundTruth) -> tuple[int, int]:
    # `missed` are withheld deliveries that the monitor did not report, `invented` are reported failures that
    # did not happen.
    verdicts = {
        (name, settled.route.receiver): settled.verdict for (name, _), settled in record.settled.items()
    }

    def verdict(delivery: OwedDelivery) -> Verdict | None:
        return verdicts.get((delivery.message, delivery.receiver))

    missed = sum(
        delivery.deed is DeliveryOutcome.WITHHELD and verdict(delivery) not in WITHHELD_VERDICTS
        for delivery in truth.deliveries
    )
    invented = sum(
        delivery.deed is DeliveryOutcome.HANDED and verdict(delivery) in FAILED
        for delivery in truth.deliveries
    )
    return missed, invented


def _false_pages(record: _Record, withheld: dict[str, float | None]) -> int:
    # Incidents that opened on a shard before it had withheld any message. `withheld` has the Unix time of the
    # first withheld delivery for each shard.
    return sum(
        any(
            (first := withheld.get(shard)) is None or first > record.wall(change.at)
            for shard in change.incident.shards
        )
        for change in record.opened
    )


def _count_verdicts(record: _Record) -> dict[str, int]:
    counts: dict[str, int] = {}
    for settled in record.settled.values():
        counts[settled.verdict.value] = counts.get(settled.verdict.value, 0) + 1
    return dict(sorted(counts.items()))


# --- comparison with the expectations -----------------------------------------------------------------------


def _failures(scenario: Scenario, score: Score) -> list[str]:
    failures = []
    if score.false_pages:
        failures.append(f"{score.false_pages} false pages")
    if score.missed or score.invented:
        failures.append(
            f"compared with the cluster's log: {score.missed} withheld deliveries missed, "
            f"{score.invented} failures reported that did not happen"
        )
    if score.routes_covered < score.routes:
        failures.append(f"only {score.routes_covered} of {score.routes} routes were measured")
    if scenario.expect.pages is not None and score.pages != scenario.expect.pages:
        failures.append(f"{score.pages} incidents paged; expected {scenario.expect.pages}")
    failures += _exposure_failures(scenario, score)
    lost = score.verdicts.get(Verdict.LOST.value, 0)
    if lost and scenario.expect.kind != Kind.LOST.value:
        failures.append(f"{lost} deliveries reported as lost; this scenario loses none")
    for shard, region in score.regions.items():
        failures += [f"{shard}: {text}" for text in _region_failures(scenario, region)]
    return failures


def _exposure_failures(scenario: Scenario, score: Score) -> list[str]:
    expect = scenario.expect
    checks = [
        _differs("number of nodes exposed", expect.exposed_nodes, len(score.exposed)),
        _exceeds("exposure", expect.exposed_at_most_s, score.exposed_s),
        *(_exceeds("promotion", expect.promoted_within_s, took_s) for took_s in score.promoted_s),
    ]
    return [text for failed, text in checks if failed]


def _region_failures(scenario: Scenario, region: RegionScore) -> list[str]:
    expect = scenario.expect
    checks = [
        _differs("kind", expect.kind, region.kind),
        _differs("stored", expect.stored, region.stored),
        _differs("replayed", expect.replayed, region.replayed),
        _exceeds("SUSPECT", expect.suspect_within_s, region.suspect_after_s),
        _exceeds("PAGE", expect.page_within_s, region.page_after_s),
        _exceeds("onset error", expect.onset_within_s, region.onset_error_s),
    ]
    stages = (region.scope_stage_1, region.scope_stage_2, region.scope_stage_3)
    for number, (test, scope) in enumerate(zip(expect.scopes, stages, strict=True), 1):
        differs = test is not None and not test.fits(scope)
        checks.append((differs, f"scope at stage {number} is {scope}; expected {test}"))
    if expect.reach is not None:
        reach = region.reach_full_exposure
        off = reach is None or abs(reach - expect.reach.at) > expect.reach.give
        checks.append(
            (off, f"reach at full exposure is {reach}; expected {expect.reach.at} +- {expect.reach.give}")
        )
    return [text for failed, text in checks if failed]


def _differs(what: str, expected: object, actual: object) -> tuple[bool, str]:
    """Return whether a value differs from the expected one, and a sentence that says so.

    If `expected` is None, any value is accepted. `what` is the name of the value in the sentence.
    """
    return expected is not None and expected != actual, f"{what} is {actual}; expected {expected}"


def _exceeds(what: str, within_s: float | None, value_s: float | None) -> tuple[bool, str]:
    # A missing duration exceeds every limit. The text is an error message.
    if within_s is None or (value_s is not None and abs(value_s) <= within_s):
        return False, ""
    value = "none" if value_s is None else f"{value_s:.2f} s"
    return True, f"{what}: {value}; the limit is {within_s:g} s"

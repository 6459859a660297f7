"""Creates the parts of a fleet from its plan. It starts no task: `run.py` does that."""

from collections.abc import Mapping, Sequence
from functools import partial
from math import inf
from random import Random
from typing import cast

from canary.config import Heartbeats
from canary.drivers.network import ways_to
from canary.drivers.probes import ProbeDriver
from canary.events import Canary, ProbeFact, Visited
from canary.extra_budget import ExtraBudget
from canary.fleet.arguments import Fleet
from canary.fleet.attempts import Attempts
from canary.fleet.bugs import BugReporter
from canary.fleet.client import Client
from canary.fleet.clocks import MachineClock
from canary.fleet.control import ControlTargets
from canary.fleet.coverage import CoverageCheck
from canary.fleet.fact_queue import FactQueue
from canary.fleet.in_flight import InFlight, RemoteInFlight
from canary.fleet.nodes import Following
from canary.fleet.notices import FailureNotices
from canary.fleet.people import PeopleCheck
from canary.fleet.placement.admission import ReserveAdmission
from canary.fleet.placement.needs import Needs
from canary.fleet.placement.placements import Placements
from canary.fleet.probes import Probing
from canary.fleet.probes.chat import ProbedChat
from canary.fleet.probes.probe import Reporter
from canary.fleet.probes.shard import ProbeRun
from canary.fleet.remote import RemoteReader, SendHistory
from canary.fleet.reserve import Reserve, ReserveClient, members_beside_reserve
from canary.fleet.sender import ReportFact
from canary.judge.trace_choice import TraceChoice
from canary.plan import Plan


class SharedParts:
    """The parts that exist once in a fleet, and that most others use."""

    def __init__(self, fleet: Fleet) -> None:
        plan = fleet.plan
        self.facts = FactQueue(fleet.before_send)
        # One dial function for each way to the shards: direct, or through a proxy. The control targets test
        # this machine's own network, and count as reachable on any of them.
        ways = ways_to([plan.config.shard(shard) for shard in fleet.drivers], fleet.network)
        targets = plan.config.agent.control
        self.control = ControlTargets(targets, ways[0], self.facts.put, ways[1:], fleet.memory.controls)
        self.bugs = BugReporter(fleet.say)
        self.clock = _machine_clock(fleet)

        # What this agent exchanges with other agents.
        own_senders = {canary.name for canary in plan.canaries if canary.sends}
        self.readers = {
            canary.shard: RemoteReader(canary.shard, self.clock, own_senders)
            for canary in plan.remote_senders
        }
        """For each shard on which other agents send."""
        self.notices: FailureNotices | None = None
        if plan.remote_senders or plan.remote_receivers:
            self.notices = FailureNotices(plan, fleet.pass_on, fleet.failed)


def _machine_clock(fleet: Fleet) -> MachineClock:
    regions = {canary.name: canary.region for canary in fleet.plan.remote_senders}
    alarm_after_s = fleet.plan.config.agent.void_alarm_s
    return MachineClock(
        fleet.network, fleet.wall_offset_s, alarm_after_s, regions, fleet.clock_corrected, fleet.wrong_clock
    )


def clients_of(fleet: Fleet, shared: SharedParts, following: Following) -> list[Client]:
    """Return a client for each planned canary, and after them one for each canary of the reserve.

    The reserve serves only while a shard has more nodes than planned canaries. `following` moves the canaries
    of a shard whose nodes are listed by DNS or Kubernetes.
    """
    plan = fleet.plan
    config = plan.config
    in_flight = {
        shard: _in_flight(config.heartbeat.of(shard), shard in shared.readers) for shard in fleet.drivers
    }
    shards_with_remote_receivers = {canary.shard for canary in plan.remote_receivers}
    places = {shard.name: (shard.node_place, shard.build_place) for shard in config.shards}
    attempts = Attempts(fleet.epoch, config.traces.successes, shared.facts.put_probe, places)
    # All clients share these bound methods, because each `facts.put` creates a new object.
    put = shared.facts.put
    put_receipt = shared.facts.put_receipt
    admit = shared.control.admit

    clients = []
    for canary in (*plan.canaries, *plan.reserve):
        client_class = ReserveClient if canary.is_reserve else Client
        # The reserve does not draw from `fleet.random`, so its size changes no other random choice.
        random = Random(f"{fleet.epoch} {canary.name}") if canary.is_reserve else fleet.random
        history = None
        if canary.sends and canary.shard in shards_with_remote_receivers:
            history = SendHistory(shared.clock, shared.notices)
        client = client_class(
            canary,
            fleet.drivers[canary.shard],
            following.reporter(canary, put),
            admit,
            random,
            _renew_s(fleet, canary),
            in_flight[canary.shard],
            shared.bugs,
            put_receipt,
            history,
            shared.readers.get(canary.shard),
            first_renewal_s=plan.first_renewal_s,
            attempts=attempts,
        )
        clients.append(client)
    return clients


def _in_flight(timing: Heartbeats, has_remote_senders: bool) -> InFlight:
    if has_remote_senders:
        return RemoteInFlight(timing.deadline_s, timing.pause_allowance_s)
    return InFlight(timing.deadline_s, timing.pause_allowance_s)


def _renew_s(fleet: Fleet, canary: Canary) -> float:
    """Return after which time a canary regularly replaces its session, or inf if it does not."""
    if fleet.keeps_sessions and canary.member:
        return inf  # so that the sessions in the channels reach the same age in every short scheduled run
    if canary.is_reserve and canary.is_balanced:
        return inf  # `placement` renews its session
    config = fleet.plan.config
    return config.shard(canary.shard).driver.renew_s or config.heartbeat.of(canary.shard).renew_s


def placements_of(
    fleet: Fleet,
    clients: Sequence[Client],
    following: Following,
    needs: Needs,
    budgets: Mapping[str, ExtraBudget],
    put: ReportFact,
) -> tuple[Placements, CoverageCheck]:
    """Create the parts that decide which nodes the canaries are on, and the part that reports it."""
    plan = fleet.plan
    reserves = {
        shard: Reserve(plan, members, fleet.memory, needs.is_in_doubt, fleet.say, by_build=fleet.is_gate)
        for shard, members in members_beside_reserve(clients).items()
    }
    following.reserves = reserves
    admissions = {
        shard: ReserveAdmission(reserve, needs, fleet.say)
        for shard, reserve in reserves.items()
        if not plan.config.shard(shard).address_per_node
    }
    placements = Placements(
        plan,
        clients,
        needs,
        reserves,
        admissions,
        budgets,
        fleet.watch.is_connect_in_doubt,
        is_check=fleet.is_spot_check,
        keeps_sessions=fleet.keeps_sessions,
    )
    return placements, CoverageCheck(plan, placements, following, reserves, put)


def people_checks_of(fleet: Fleet, shared: SharedParts, clients: Sequence[Client]) -> dict[str, PeopleCheck]:
    by_shard: dict[str, list[Client]] = {}
    for client in clients:
        by_shard.setdefault(client.canary.shard, []).append(client)
    return {shard: PeopleCheck(fleet, own, shared.facts.put, shared.bugs) for shard, own in by_shard.items()}


def probes_of(
    fleet: Fleet,
    shared: SharedParts,
    clients: Sequence[Client],
    budgets: Mapping[str, ExtraBudget],
    placements: Placements,
    coverage: CoverageCheck,
    people: Mapping[str, PeopleCheck],
) -> Probing:
    def report(shard: str, fact: ProbeFact | Visited) -> None:
        if isinstance(fact, ProbeFact):
            coverage.note_probe(shard, fact)
        shared.facts.put_probe(fact)

    def is_up(shard: str) -> bool:
        has_session = any(client.attached for client in clients if client.canary.shard == shard)
        return has_session and not people[shard].held_for

    run = ProbeRun(
        fleet.epoch,
        fleet.plan.probe_rounds,
        fleet.random,
        fleet.say,
        is_up,
        budgets,
        placements.needs_new_session,
        fleet.gap_s,
        fleet.memory.questions,
    )
    reporters = {
        shard: Reporter(
            ProbedChat(cast(ProbeDriver, driver), shared.control.admit, shared.bugs),
            partial(report, shard),
            fleet.wall_offset_s,
        )
        for shard, driver in fleet.drivers.items()
    }
    return Probing(fleet.plan, reporters, run, fleet.network, shared.bugs)


def trace_choice_of(plan: Plan) -> TraceChoice | None:
    if plan.config.traces.endpoint is None:
        return None
    own_region_first = sorted(plan.canaries, key=lambda canary: not plan.is_at_home(canary))
    return TraceChoice(own_region_first, plan.config.traces.successes)

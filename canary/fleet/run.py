"""Connects the parts of one agent's fleet, and starts and ends their tasks.

Begin at `_run`, which has the order of a run. `arguments.py` has what the caller passes, `parts.py` creates
the parts from that, and `shard_tasks.py` starts the tasks of each shard.

Most parts get the events that they need through their `handlers`, which are outputs of the judge's task.
They report facts through `put`.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import partial
from math import inf
from random import Random

import trio

from canary.drivers import Driver
from canary.events import Canary, CanaryName, Resumed
from canary.fleet.arguments import Fleet
from canary.fleet.client import Client, wait_first_attempts
from canary.fleet.clocks import Clocks
from canary.fleet.control import ControlTargets
from canary.fleet.coverage import CoverageCheck
from canary.fleet.dispatch import Output
from canary.fleet.extra.row_tests import RowTests
from canary.fleet.extra.traffic import ExtraTraffic
from canary.fleet.judging import JudgeTask
from canary.fleet.nodes import Following
from canary.fleet.parts import (
    SharedParts,
    clients_of,
    people_checks_of,
    placements_of,
    probes_of,
    trace_choice_of,
)
from canary.fleet.paths import keep_measuring_paths
from canary.fleet.people import DECISION_S
from canary.fleet.placement.needs import Needs
from canary.fleet.schedule import Timetable
from canary.fleet.sender import ReportFact, keep_sending
from canary.fleet.shard_tasks import start_shard
from canary.fleet.users import start_visits
from canary.memory import rare_garbage_collection
from canary.plan import Plan
from canary.supervision import keep_running

ATTACH_PATIENCE_S = 5.0
"""The first heartbeats are sent when every canary has a session, or after this time in any case."""

PAGE_PATIENCE_S = 30.0
"""The first heartbeats wait this much longer for a web page that is still loading, and for a driver that
`starts_slowly`."""


async def run_fleet(fleet: Fleet) -> dict[CanaryName, str]:
    """Run the canaries until `fleet.stop` is set or all heartbeats are sent, and wait until each is settled.

    The events go to `fleet.outputs`. Returns the canaries without a session at the end, each with the reason.

    Raises Unauthorized if a shard rejects the canaries at the start, and WrongProtocol if a server speaks
    another protocol than configured, both inside an exception group. A `patient` fleet keeps trying instead.
    A run without a fixed number of heartbeats (`beats`) raises neither if the shard accepts some of the
    canaries. A fleet that is not `patient` also raises a UserError if it cannot use a shard's
    `kubernetes_service`.
    """
    fleet = replace(fleet, plan=replace(fleet.plan, reserve=_usable_reserve(fleet)))
    takes_turns = not fleet.is_spot_check  # the canaries of a spot check stay on their nodes
    following = Following(
        fleet.plan,
        fleet.drivers,
        fleet.network,
        fleet.random,
        fleet.say,
        takes_turns,
        fleet.memory,
        fleet.rollout,
    )
    if not fleet.patient:
        await following.check_settings()
    # With `address_per_node`, these drivers connect each canary to the address of its own node.
    routed = replace(fleet, drivers=following.drivers, outputs=[*fleet.outputs, *following.outputs])
    with rare_garbage_collection():
        async with trio.open_nursery() as nursery:
            troubles = await _run(routed, following, nursery)
            nursery.cancel_scope.cancel()
    return troubles


async def _run(fleet: Fleet, following: Following, nursery: trio.Nursery) -> dict[CanaryName, str]:
    plan = fleet.plan
    shared = SharedParts(fleet)
    put = shared.facts.put
    outputs: list[Output] = list(fleet.outputs)
    if shared.notices is not None:
        outputs.append(shared.notices.handlers)

    # The clients, and what decides about their sessions and their extra traffic.
    clients = clients_of(fleet, shared, following)
    planned = clients[: len(plan.canaries)]  # the others are the reserve: canaries for further nodes
    extra = ExtraTraffic(plan, clients)
    needs = Needs(plan, fleet.watch.trails)
    placements, coverage = placements_of(fleet, clients, following, needs, extra.budgets, put)
    following.start(nursery, clients, put)
    if fleet.sends_alerts:
        outputs.append(RowTests(plan.config, clients, extra.budgets, put, shared.bugs, nursery).handlers)
    outputs.append(start_visits(nursery, plan, planned, put, shared.bugs, fleet.say, fleet.memory))

    # The tasks of each shard, the probes, and the judge's task.
    auditors = {shard: start_shard(fleet, shared, shard, clients, extra, nursery) for shard in fleet.drivers}
    people = people_checks_of(fleet, shared, clients)
    probes = probes_of(fleet, shared, clients, extra.budgets, placements, coverage, people)
    nursery.start_soon(probes.listen)
    outputs += [probes.handlers, extra.handlers, needs.handlers, placements.handlers, *coverage.outputs]
    judging = JudgeTask(
        fleet.watch,
        outputs,
        shared.facts,
        auditors,
        clients,
        Clocks(fleet.network),
        shared.clock,
        plan.config.detection.tolerated_latency_s,
        fleet.essential_outputs,
        trace_choice_of(plan),
    )

    # The run itself.
    await _start_judging(fleet, judging, shared.control, following.path_reporter(put), nursery)
    await coverage.announce()
    for check in people.values():
        nursery.start_soon(check.run)
    await _wait_for_sessions(fleet, planned, following)
    with trio.move_on_after(DECISION_S):
        for check in people.values():
            await check.wait_decided()
    await placements.start(nursery, Random(fleet.epoch))
    coverage.start(nursery)
    async with probes.running(nursery, fleet.stop):
        await _send_heartbeats(fleet, planned, coverage)
        troubles = {client.canary.name: client.trouble for client in clients if client.trouble}
    await judging.wait_settled()
    coverage.finish(fleet.pass_on)
    return troubles


async def _start_judging(
    fleet: Fleet, judging: JudgeTask, control: ControlTargets, put: ReportFact, nursery: trio.Nursery
) -> None:
    for source in fleet.sources:
        await nursery.start(source, put)
    nursery.start_soon(judging.run)
    nursery.start_soon(keep_running, "control targets", control.prove, fleet.say)
    nursery.start_soon(keep_running, "control targets", control.keep_asking, judging.check)
    nursery.start_soon(keep_running, "network paths", keep_measuring_paths, fleet.network, fleet.drivers, put)
    for heartbeat in fleet.resumed:
        await put(Resumed(heartbeat, trio.current_time()))


def _usable_reserve(fleet: Fleet) -> tuple[Canary, ...]:
    """Return the canaries of the reserve that the judge and their driver support.

    A program that calls `run_fleet` may pass a judge or a driver of its own, without support for a
    reserve.
    """
    if not fleet.plan.reserve or not fleet.watch.has_reserve:
        return ()
    shards = {shard for shard, driver in fleet.drivers.items() if hasattr(driver, "add_users")}
    return tuple(canary for canary in fleet.plan.reserve if canary.shard in shards)


async def _wait_for_sessions(fleet: Fleet, clients: Sequence[Client], following: Following) -> None:
    await _wait_attached(clients, fleet.plan)
    if fleet.is_spot_check:
        await _wait_tried(clients, following)
    await following.spread()


async def _wait_attached(clients: Sequence[Client], plan: Plan) -> None:
    with trio.move_on_after(ATTACH_PATIENCE_S):
        for client in clients:
            await client.wait_attached()
    slow = [client for client in clients if _starts_slowly(client, plan)]
    await wait_first_attempts(slow, PAGE_PATIENCE_S)


def _starts_slowly(client: Client, plan: Plan) -> bool:
    opens_pages = plan.config.shard(client.canary.shard).driver.opens_pages
    return opens_pages or getattr(client.driver, "starts_slowly", False)


async def _wait_tried(clients: Sequence[Client], following: Following) -> None:
    """Wait until each first attempt to open a session has ended. Else a spot check would miss a slow node."""
    await following.wait_tried()
    await wait_first_attempts(clients, 2 * ATTACH_PATIENCE_S)


async def _send_heartbeats(fleet: Fleet, clients: Iterable[Client], coverage: CoverageCheck) -> None:
    plan = fleet.plan
    start_at = trio.current_time()
    timetables = {
        shard.name: Timetable(
            epoch=fleet.epoch,
            start_at=start_at,
            wall_offset_s=fleet.wall_offset_s,
            period_s=plan.config.heartbeat.of(shard.name).period_s,
            channels=shard.channels,
            beats=fleet.beats,
            goes_on=partial(coverage.needs_heartbeats, shard.name),
            speedup=_speedup(plan, shard.name, fleet.drivers.get(shard.name)),
        )
        for shard in plan.config.shards
    }
    senders = [
        (client.sender, timetables[client.canary.shard], plan.phase_s[client.canary.name])
        for client in clients
        if client.canary.sends
    ]
    if not senders:
        await fleet.stop.wait()  # this agent only receives what others send
    await keep_sending(senders, fleet.stop)


def _speedup(plan: Plan, shard: str, driver: Driver | None) -> int:
    """Return how many heartbeats a sender may send in one period, with the extra ones."""
    # A driver may have measured that the shard takes less than its documented limits.
    driver_max = getattr(driver, "speedup_max", inf)
    return int(min(plan.speedups.get(shard, 1), driver_max))

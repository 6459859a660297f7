"""Plays a scenario: starts cluster and agent, runs the timed steps, and scores what the agent reported."""

import shlex
import sys
from collections.abc import AsyncIterable, Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from random import Random

import trio

from canary.agent import Agent, View, run_agent
from canary.config import Config
from canary.events import Event
from canary.plan import Plan, make_plan
from canary.rehearsal.agents import journal_of, play_with_agents, score_agents
from canary.rehearsal.cluster_process import ClusterError, ClusterEvent, RunningCluster, cluster_running
from canary.rehearsal.narration import event_text, step_text, wait_text
from canary.rehearsal.on_call import on_call
from canary.rehearsal.scenario import LINK_FAULTS, Scenario, ScenarioStep
from canary.rehearsal.score import Score, make_score
from canary.rehearsal.truth import GroundTruth, read_truth

GATE_DECISIONS = (0, 1, 3)
"""The exit codes with which a gate promotes a build, rolls it back, or holds it. Its deploy has the same."""


class GateError(ClusterError):
    """The gate of a step ended without a decision, as with a wrong option or configuration."""

    exit_code = 2


@dataclass(frozen=True, slots=True)
class Rehearsal:
    """The settings of a rehearsal: the steps, the configuration, and the outputs."""

    scenario: Scenario
    config: Config
    seed: int
    work: Path
    """An empty directory for the journal, the cluster's state and its delivery logs."""
    say: Callable[[str], None]
    views: Callable[[Plan, float], Sequence[View]]
    """Called with the plan and the clock offset once the cluster runs.

    Returns the views that read the agent's events.
    """
    cluster_options: tuple[str, ...] = ()
    """Further options for `python -m cluster up`."""
    listen: str = ""
    """The address on which the agent serves its live page. Empty: it serves none."""
    show_step: Callable[[str], None] | None = None
    """Called with a sentence about each thing that the rehearsal does. None: `say` gets them."""
    per_region: bool = False
    """Run an agent process for each region in place of a single agent.

    `views` and `listen` are then not used.
    """
    shows_waits: bool = True
    show_alert: Callable[[str, str], None] | None = None
    """Called with the first word and the text of each alert of a single agent. None: it sends none."""
    say_export: Callable[[str], None] | None = None
    """Gets the lines about the export of traces in place of `say`."""


async def rehearse(rehearsal: Rehearsal, wall_offset_s: float) -> Score:
    """Replay an incident on a local cluster, and compare what the agent reports with what happened.

    `wall_offset_s` is Unix time minus monotonic time. Raises ClusterError if the cluster does not start or a
    step fails.
    """
    scenario = rehearsal.scenario
    shape = scenario.cluster
    rehearsal.say(
        f"starting a cluster of {len(shape.regions)} regions x {shape.nodes} nodes on build {shape.build}"
    )
    async with (
        cluster_running(shape, rehearsal.work, rehearsal.cluster_options) as cluster,
        AsyncExitStack() as stack,
    ):
        config = cluster.fit(rehearsal.config)
        if rehearsal.show_alert and not rehearsal.per_region:
            config = await stack.enter_async_context(on_call(config, rehearsal.show_alert, rehearsal.say))
        random = Random(rehearsal.seed)
        plan = make_plan(config, random)
        began_wall = trio.current_time() + wall_offset_s
        if rehearsal.per_region:
            return await _rehearse_regions(rehearsal, cluster, plan, began_wall)
        events: list[Event] = []
        agent = Agent(
            plan=plan,
            random=random,
            wall_offset_s=wall_offset_s,
            say=rehearsal.say,
            journal=rehearsal.work / "journal.sqlite",
            listen=rehearsal.listen,
            views=[*rehearsal.views(plan, wall_offset_s), _recorder(events)],
            say_export=rehearsal.say_export,
        )
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_play, rehearsal, cluster, agent.stop)
            await run_agent(agent)
        truth = _only_fleet(read_truth(cluster.log, plan.config.heartbeat.deadline_s), plan)
    shards = [shard.name for shard in plan.config.shards]
    return make_score(
        scenario, rehearsal.seed, events, truth, shards, len(plan.routes), began_wall, wall_offset_s
    )


async def _rehearse_regions(
    rehearsal: Rehearsal, cluster: RunningCluster, plan: Plan, began_wall: float
) -> Score:
    scenario, config = rehearsal.scenario, rehearsal.work / "regions.toml"
    journals = {region.name: journal_of(rehearsal.work, region.name) for region in plan.config.regions}
    config.write_text(cluster.config_text(plan.config))
    lasts_s = sum(step.wait_s + step.pause_s * scenario.cluster.nodes for step in scenario.steps)
    play = partial(_play, rehearsal, cluster, trio.Event())
    await play_with_agents(config, journals, rehearsal.seed, lasts_s, rehearsal.say, play)
    truth = _only_fleet(read_truth(cluster.log, plan.config.heartbeat.deadline_s), plan)
    return score_agents(scenario, rehearsal.seed, journals, truth, plan, began_wall)


async def _play(rehearsal: Rehearsal, cluster: RunningCluster, stop: trio.Event) -> None:
    def show(text: str) -> None:
        if text:
            (rehearsal.show_step or rehearsal.say)(text)

    def tell_event(build: str, event: ClusterEvent) -> None:
        show(event_text(event, build))

    for step in rehearsal.scenario.steps:
        if rehearsal.shows_waits:
            show(wait_text(step))
        await trio.sleep(step.wait_s)
        show(step_text(step))
        if step.do == "end":
            break
        gate = () if step.gate is None else ("--gate", _gate_command(rehearsal, cluster, step))
        codes = GATE_DECISIONS if gate else (0,)
        observe = partial(tell_event, step.build)
        for event in await cluster.order(*order_of(step), *gate, codes=codes, observe=observe):
            if event.event == "gated" and event.code not in GATE_DECISIONS:
                raise GateError(f"`canary gate {step.gate}` could not run: {event.said}")
    stop.set()


def order_of(step: ScenarioStep) -> tuple[str, ...]:
    """Return the cluster command that carries out a step, such as `("fault", "kill", "us-east-1")`."""
    match step.do:
        case "deploy":
            return ("deploy", "--build", step.build, *_node(step), "--pause", f"{step.pause_s:g}s")
        case "rollback":
            return ("rollback", "--pause", f"{step.pause_s:g}s")
        case "fault" if step.kind in LINK_FAULTS:
            here, _, there = step.target.partition("->")
            both = ("--both-ways",) if step.both_ways else ()
            return ("fault", "wan", "--from", here, "--to", there, f"--{step.kind}", *both)
        case "fault":
            return ("fault", step.kind, step.target)
        case "heal":
            return ("fault", "heal", *((step.target,) if step.target else ()))
    raise AssertionError(f"no command for step `{step.do}`")


def _node(step: ScenarioStep) -> tuple[str, ...]:
    return ("--node", step.node) if step.node else ()


def _gate_command(rehearsal: Rehearsal, cluster: RunningCluster, step: ScenarioStep) -> str:
    # Also writes the configuration file for this command.
    assert step.gate is not None
    config = (rehearsal.work / "gate.toml").absolute()
    config.write_text(cluster.config_text(cluster.fit(rehearsal.config)))
    words = [sys.executable, "-m", "canary", "gate", "--config", str(config), "--candidate", step.build]
    return f"{shlex.join(words)} {step.gate}"


def _only_fleet(truth: GroundTruth, plan: Plan) -> GroundTruth:
    # Deliveries to the clients of `canary gate` are left out.
    fleet = {canary.name for canary in plan.canaries}
    return replace(
        truth, deliveries=tuple(delivery for delivery in truth.deliveries if delivery.receiver in fleet)
    )


def _recorder(events: list[Event]) -> View:
    """Return an async function that reads events from a channel and appends them to the list `events`."""

    async def record(channel: AsyncIterable[Event]) -> None:
        async for event in channel:
            events.append(event)

    return record

"""Plays a scenario with an agent process for each region, as in production, and scores their joint report.

Each agent judges the deliveries to its own region. The score counts the deliveries of all agents, and also
tests what each of them reported alone.
"""

import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager
from dataclasses import dataclass, field, replace
from math import inf
from pathlib import Path

import msgspec
import trio

from canary.errors import UserError
from canary.events import Change, Event, IncidentChanged, IncidentId
from canary.journal import follow
from canary.journal.group import JournalGroup, JournalRecords
from canary.plan import Plan
from canary.rehearsal.scenario import Scenario
from canary.rehearsal.score import Score, make_score
from canary.rehearsal.truth import GroundTruth

JUDGES_WITHIN_S = 60.0
"""Maximum time for all agents to start and to judge a first heartbeat.

On two idle cores it takes three seconds.
"""

ENDS_WITHIN_S = 60.0
"""Time for an agent to end after SIGTERM, before it is killed.

It waits for the verdicts on its last heartbeats.
"""

SECOND_SIGNAL_AFTER_S = 0.5

FORGOTTEN_AFTER_S = 600.0
"""An agent ends by itself so long after the scenario, because no signal stops it if the rehearsal is
killed.
"""


class AgentFailed(UserError):
    """An agent did not start or ended too early. The message contains the last line that it printed."""


@dataclass(slots=True)
class RegionalAgent:
    """A `canary run` process with the canaries of one region."""

    region: str
    journal: Path
    process: trio.Process
    last_line: str = ""
    output_ended: trio.Event = field(default_factory=trio.Event)

    async def check(self) -> None:
        """Raise AgentFailed if this agent has ended."""
        if (code := self.process.poll()) is not None:
            await self.output_ended.wait()
            raise AgentFailed(f"the agent of {self.region} ended with exit code {code}: {self.last_line}")


def journal_of(work: Path, region: str) -> Path:
    """Return the path of the journal of a region's agent in the directory `work`."""
    return work / f"{region}.sqlite"


async def play_with_agents(
    config: Path,
    journals: Mapping[str, Path],
    seed: int,
    lasts_s: float,
    say: Callable[[str], None],
    play: Callable[[], Awaitable[None]],
) -> None:
    """Run an agent process for each region while `play` runs, which takes `lasts_s` seconds.

    `play` is called as soon as every agent has stored the result of a heartbeat. Raises AgentFailed if an
    agent does not start or ends too early.

    Args:
        config: the configuration file of the agents.
        journals: the journal that each region's agent writes.
        seed: makes the send times repeatable.
        say: is called with each line that an agent prints, after the name of its region.
    """
    for_s = lasts_s + FORGOTTEN_AFTER_S
    async with trio.open_nursery() as nursery, _agents(config, journals, seed, for_s) as agents:
        for agent in agents:
            nursery.start_soon(_show, agent, say)
        await _wait_judging(agents)
        await play()
        for agent in agents:
            await agent.check()


@asynccontextmanager
async def _agents(
    config: Path, journals: Mapping[str, Path], seed: int, for_s: float
) -> AsyncIterator[list[RegionalAgent]]:
    agents: list[RegionalAgent] = []
    has_played = False
    try:
        for region, journal in journals.items():
            words = [
                "--region",
                region,
                "--config",
                str(config),
                "--journal",
                str(journal),
                "--seed",
                str(seed),
            ]
            process = await trio.lowlevel.open_process(
                [sys.executable, "-m", "canary", "run", *words, "--for", f"{for_s:.0f}s"],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                start_new_session=True,  # Ctrl-C reaches only the rehearsal, which then stops the agents
            )
            agents.append(RegionalAgent(region, journal, process))
        yield agents
        has_played = True
    finally:
        # The shield gives the agents this time even if the present task is being cancelled.
        with trio.CancelScope(shield=True):
            await _stop([agent.process for agent in agents], waits=has_played)


async def _stop(processes: Sequence[trio.Process], waits: bool) -> None:
    # With `waits`, the agents may wait for the verdicts on their last heartbeats. Without it, a second signal
    # ends them at once.
    for process in processes:
        process.terminate()
    if not waits:
        await trio.sleep(SECOND_SIGNAL_AFTER_S)  # two signals at once would count as one
        for process in processes:
            process.terminate()
    with trio.move_on_after(ENDS_WITHIN_S):
        for process in processes:
            await process.wait()
    for process in processes:
        if process.poll() is None:
            process.kill()
            await process.wait()


async def _show(agent: RegionalAgent, say: Callable[[str], None]) -> None:
    assert agent.process.stdout is not None
    rest = b""
    async for part in agent.process.stdout:
        *lines, rest = (rest + part).split(b"\n")
        for line in lines:
            agent.last_line = line.decode(errors="replace")
            say(f"{agent.region}: {agent.last_line}")
    agent.output_ended.set()


async def _wait_judging(agents: Sequence[RegionalAgent]) -> None:
    with trio.move_on_after(JUDGES_WITHIN_S):
        while not all(_has_judged(agent.journal) for agent in agents):
            for agent in agents:
                await agent.check()
            await trio.sleep(0.1)
        return
    raise AgentFailed(f"not all agents have judged a heartbeat within {JUDGES_WITHIN_S:g} s")


def _has_judged(journal: Path) -> bool:
    with follow(journal, must_exist=False) as follower:
        return follower.last_heartbeat() > 0


# --- the score ----------------------------------------------------------------------------------------------


def score_agents(
    scenario: Scenario,
    seed: int,
    journals: Mapping[str, Path],
    truth: GroundTruth,
    plan: Plan,
    began_wall: float,
) -> Score:
    """Compare the journals of all regions' agents with what the cluster really did in a rehearsal.

    The score is that of all agents together. Its failures include those of each agent alone. `seed` is only
    copied to it.
    """
    shards = [shard.name for shard in plan.config.shards]

    def score(records: JournalRecords, receivers: set[str]) -> Score:
        routes = sum(route.receiver in receivers for route in plan.routes)
        owed = tuple(delivery for delivery in truth.deliveries if delivery.receiver in receivers)
        events = list(_events(records))
        # A journal has Unix times, so nothing must be added to them.
        return make_score(
            scenario, seed, events, replace(truth, deliveries=owed), shards, routes, began_wall, 0.0
        )

    with ExitStack() as stack:
        opened = {path: stack.enter_context(follow(path)) for path in journals.values()}
        together = score(JournalGroup(opened), {canary.name for canary in plan.canaries})
        alone = {
            region: score(opened[path], {canary.name for canary in plan.canaries if canary.region == region})
            for region, path in journals.items()
        }
    failures = [
        *together.failures,
        *(f"agent of {region}, {text}" for region, own in alone.items() for text in own.failures),
    ]
    busy = (own.inconclusive for own in (together, *alone.values()) if own.inconclusive)
    return msgspec.structs.replace(
        together,
        ok=not failures,
        failures=failures,
        inconclusive=next(busy, ""),
        agents={region: own.regions for region, own in alone.items()},
    )


def _events(records: JournalRecords) -> Iterator[Event]:
    # An incident that several agents have opened counts as one page.
    opened: set[IncidentId] = set()
    for row in records.transitions_before(inf):
        event = row.event
        if isinstance(event, IncidentChanged) and event.change is Change.OPENED:
            if event.incident.id in opened:
                event = msgspec.structs.replace(event, change=Change.UPDATED)
            opened.add(event.incident.id)
        yield event
    yield from records.heartbeats_between(0.0, inf)

"""Runs one whole agent through a script in virtual time, and collects what it publishes."""

import json
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

import httpx
import trio

from canary.agent import Agent, run_agent, wall_offset_s
from canary.config import parse
from canary.outputs.web.http_server import PageRequest
from canary.plan import make_plan
from canary.supervision import supervising
from tests.simulation.clock import VirtualClock
from tests.simulation.incidents.chat import CAPABILITIES, Chat
from tests.simulation.incidents.courses import LONGEST_PAUSE_S, OPERATORS
from tests.simulation.incidents.published import Json, Message, Stored, read_journal
from tests.simulation.incidents.script import Fault, Operator, Script
from tests.simulation.play import UNHURRIED, run_seeded, unit_of_time
from tests.simulation.whole.machine import PROCESS, Machine, Process, simulated_system

CONFIGURATION = """
heartbeat = { period = "2s", renew = "60s" }
detection.resolve_hold = "20s"
alerts.hook = { kind = "webhook", url = "https://hook.example", secret_env = "KEY" }
[shards.chat]
driver = "simulated"
url = "https://chat.example"
address_per_node = false
node_from = "header:x-node"
"""
LONGER = UNHURRIED | {"EVALUATE_S": 2.0}
"""An open incident is evaluated once in a round, as with the default period. That takes most of the time."""
POLL_S = 1.0
AFTERMATH_S, RESOLVED_WITHIN_S = 20.0, 400.0
"""The least and the most time for which the agent runs after the last repair."""
STALL_S, AWAY_S = (5.0, 25.0), (2.0, 15.0)
"""The shortest and the longest stall of the agent, and time between its two runs."""


@dataclass
class Played:
    script: Script
    faults: list[Fault] = field(default_factory=list)
    messages: list[Message] = field(default_factory=list)
    stored: list[Stored] = field(default_factory=list)
    said: list[str] = field(default_factory=list)
    bugs: list[str] = field(default_factory=list)
    deliveries: list[tuple[float, bool]] = field(default_factory=list)
    """As in `Chat`."""
    disturbed_at: list[float] = field(default_factory=list)
    """When the agent began to stall or to restart."""

    @property
    def is_alert_open(self) -> bool:
        last = {message.subject: message for message in self.messages}
        return any(message.stage != "RESOLVED" for message in last.values())


class _Machine(Machine):
    def __post_init__(self) -> None:
        """This chat sends no `Date`."""

    async def status(self) -> Json:
        return json.loads((await self.site(PageRequest("/api/status", "", "application/json"))).body)


def play(script: Script, seed: int, operator: type[Operator] | None = None) -> Played:
    played, clock = Played(script), VirtualClock()
    operator = operator or OPERATORS.get(script.course, Operator)
    memory = "/dev/shm" if Path("/dev/shm").is_dir() else None
    with TemporaryDirectory(prefix="canary-incident-", dir=memory) as folder:
        journal = Path(folder) / "canary.sqlite"
        with simulated_system(clock.current_time, POLL_S), unit_of_time(1.0, LONGER):
            run_seeded(seed, clock, _play, played, operator, Random(seed), clock, journal)
        played.stored = read_journal(journal)
    return played


async def _play(
    played: Played, operator_type: type[Operator], random: Random, clock: VirtualClock, journal: Path
) -> None:
    chat = Chat(played.script.nodes, Random(random.random()), clock)
    configuration = CONFIGURATION
    if played.script.course == "flapping":  # a pause that is longer than the hold is an end
        configuration = configuration.replace('hold = "20s"', f'hold = "{LONGEST_PAUSE_S + 15:g}s"')

    async def start_agent() -> None:
        await agent.enter_async_context(running_agent(played, chat, random, journal, configuration))

    async def disturb_agent() -> None:
        played.disturbed_at.append(trio.current_time())
        if played.script.agent == "stalls":
            clock.jump(random.uniform(*STALL_S))
        elif played.script.agent == "restarts":
            await agent.aclose()
            await trio.sleep(random.uniform(*AWAY_S))
            await start_agent()

    operator = operator_type(played.script, chat, Random(random.random()), disturb_agent)
    async with AsyncExitStack() as agent:
        await start_agent()
        await operator.play()
        with trio.move_on_after(RESOLVED_WITHIN_S):
            await trio.sleep(AFTERMATH_S)
            while played.is_alert_open:  # noqa: ASYNC110 - the time is virtual
                await trio.sleep(POLL_S)
    played.faults, played.deliveries = operator.faults, chat.deliveries


@asynccontextmanager
async def running_agent(
    played: Played, chat: Chat, random: Random, journal: Path, configuration: str
) -> AsyncIterator[None]:
    """Run an agent during the block, and add what it publishes to `played`."""

    async def receive(request: httpx.Request) -> httpx.Response:
        status = await machine.status() if machine.site else {}
        played.messages.append(Message(trio.current_time(), json.loads(request.content), status))
        return httpx.Response(202, stream=httpx.ByteStream(b"{}"))

    stop = trio.Event()
    machine = _Machine("m0", chat, random, journal.parent, receive, drivers=chat)
    PROCESS.set(Process(machine))
    config = parse(configuration, {"KEY": "a" * 44}, str, {CAPABILITIES.name: CAPABILITIES})
    agent = Agent(
        make_plan(config, random),
        random,
        wall_offset_s(),
        played.said.append,
        journal=journal,
        listen=":9464",
        stop=stop,
        network=machine,
    )
    async with trio.open_nursery() as nursery:
        with supervising(played.bugs.append, Random(0)):
            nursery.start_soon(run_agent, agent)
        yield
        stop.set()

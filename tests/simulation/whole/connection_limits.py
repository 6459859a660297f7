"""Agents that start one after the other, and share a tight connection limit.

The chat is healthy, and has one piece of routine work. So no alert may be sent. The shard has the key
`canaries`, unless a run is played `without_key`.
"""

from dataclasses import dataclass, replace
from random import Random

import trio

from tests.simulation.whole import operations
from tests.simulation.whole.deployment import ChatShape
from tests.simulation.whole.play import Options, Run
from tests.simulation.whole.scripts import options

MEMBERS, OUTSIDERS = 3, 3
"""The planned clients. Only the first agent has outsiders."""

ANSWERS = {
    "503 to all calls": ("address_max", {}),
    "503 to sessions": ("address_max", {"calls_need_connection": False}),
    "429 to all calls": ("address_max", {"answers_429": True}),
    "429 to sessions": ("address_max", {"answers_429": True, "calls_need_connection": False}),
    "eviction": ("account_max", {}),
}
"""How a full limit reacts: the field of `Limiter` that holds it, and the values of the others."""

POLICIES = ("round robin", "least connections", "random")
WORK = ("none", "agent reloaded", "agent restarted", "rolling restart", "scale-up")


@dataclass(frozen=True)
class Limited:
    options: Options
    answer: str
    connections: int
    starts_apart_s: float
    work: str
    watched_s: float
    """The time after the work. Failures that are rare take minutes to add up to an alert."""
    sender_starts_last: bool = False

    def without_key(self) -> Limited:
        keys = tuple(key for key in self.options.chat.keys if not key.startswith("canaries"))
        chat = replace(self.options.chat, keys=keys)
        # A limit that the agents have filled stays full, so its alert would never end.
        return replace(self, options=replace(self.options, chat=chat, recovery_max_s=0.0))

    async def play(self, run: Run) -> None:
        field, others = ANSWERS[self.answer]
        vars(run.site.stage.world.limiters["s0"]).update(others, **{field: self.connections})
        for host in reversed(run.hosts) if self.sender_starts_last else run.hosts:
            run.site.nursery.start_soon(host.run)
            await trio.sleep(self.starts_apart_s)
        await self._work(run, run.site.stage.random)
        await trio.sleep(self.watched_s)

    async def _work(self, run: Run, random: Random) -> None:
        host = random.choice(run.hosts)
        match self.work:
            case "agent reloaded":
                host.reload()
            case "agent restarted":
                host.stop()
                await host.wait_ended()
                await trio.sleep(random.uniform(1, 10))
                run.site.nursery.start_soon(host.run)
            case "rolling restart":
                await operations.restart_in_turn(run, random.choice([1.0, 5.0]), random.choice([1.0, 10.0]))
            case "scale-up":
                for _ in range(random.randint(1, 4)):
                    operations.add_node(run)


def draw_limited(seed: int) -> Limited:
    random = Random(f"connection limit {seed}")
    agents, nodes = random.choice([1, 2, 2, 2, 2, 3]), random.choice([3, 4, 5, 5, 8])
    return Limited(
        options=_options(seed, agents, nodes, random.choice(POLICIES)),
        answer=random.choice([*ANSWERS, "503 to all calls", "503 to all calls", "429 to all calls"]),
        connections=_fewest_connections(agents) + random.randint(0, nodes - MEMBERS + 1),
        starts_apart_s=round(random.uniform(5, 90), 1),
        work=random.choice(WORK),
        watched_s=random.choice([45.0, 240.0]),
    )


def draw_crowded(seed: int) -> Limited:
    """Return the hardest kind: several agents, and far more nodes than they have clients."""
    random = Random(f"crowded {seed}")
    agents, nodes = random.choice([2, 3, 3]), random.choice([6, 8, 8])
    return Limited(
        options=_options(seed, agents, nodes, random.choice(POLICIES)),
        answer=random.choices(["503 to all calls", "429 to all calls"], weights=[2, 1])[0],
        connections=_fewest_connections(agents) + random.randint(0, 4),
        starts_apart_s=round(random.uniform(5, random.choice([16, 45, 90])), 1),
        work="none",
        watched_s=30.0,
        sender_starts_last=random.random() < 0.4,
    )


def _options(seed: int, agents: int, nodes: int, policy: str) -> Options:
    chat = ChatShape("balancer", policy=policy, others=20, keys=("min_nodes = 3", f"canaries = {MEMBERS}"))
    chosen = options(seed=seed, agents=agents, nodes=nodes, chat=chat, speedup=1, is_scheduled=True)
    return replace(chosen, period_s=2.0, renew_s=180.0)


def _fewest_connections(agents: int) -> int:
    """The manual asks for one more connection for each agent, and one for a send."""
    return agents * MEMBERS + OUTSIDERS + agents + 1


def limited_failures(run: Run) -> list[str]:
    messages = (one for one in run.site.internet.alerts if one.destination == "hook")
    alerts = [f"an alert at {one.at:.0f} s: {one.text}" for one in messages]
    return [*alerts, *(f"an agent ended {crash}" for host in run.hosts for crash in host.crashes)]

"""A healthy chat behind a load balancer is scaled up and deployed with new names, perhaps at a limit.

The seed chooses the balancer's policy, the limit, the number of agents and a reload. No page may come, and
each drained node must be left in time. Without a limit, the oldest node is then cut off, which must page.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from random import Random

import trio

from tests.simulation.tolerances import LEAVE_S
from tests.simulation.whole import operations, promises
from tests.simulation.whole.deployment import ChatShape
from tests.simulation.whole.play import Options, Run
from tests.simulation.whole.scheduled import pages_of
from tests.simulation.whole.scripts import options

POLICIES = ("round robin", "least connections", "by user", "random")
LIMITS = ("address_max", "", "account_max")
"""Fields of `Limiter`. Twelve seeds in a row combine each with each policy."""

NODES = 3
CUT_OFF_S = 60.0


@dataclass
class Deploy:
    options: Options
    limit: str
    spare: int
    """The connections that the limit permits beyond those of the planned canaries."""
    added: int
    replaced: int
    """So many nodes are drained, each for a new one."""
    reloads: bool

    async def play(self, run: Run) -> None:
        world, random = run.site.stage.world, run.site.stage.random
        oldest, *others = world.in_service("s0")
        if self.limit:
            planned = sum(len(host.lives[0].plan.canaries) for host in run.hosts)
            setattr(world.limiters["s0"], self.limit, planned + self.spare)
        for _ in range(self.added):
            operations.add_node(run)
        await trio.sleep(random.uniform(30, 120))
        if self.reloads:
            random.choice(run.hosts).reload()
            await trio.sleep(30)
        for node in others[: self.replaced]:
            await operations.replace_node(run, node)
        if not self.limit:
            await operations.cut_off(run, oldest.name, CUT_OFF_S)

    def failures(self, run: Run) -> Iterator[str]:
        within_s = LEAVE_S[NODES + self.added + 1]
        for drain in (one for one in run.disruptions if one.kind == "drained"):
            from_at, drain_s = drain.from_at, drain.until_at - drain.from_at
            if self.options.chat.policy == "least connections":
                # The stated time does not run while the emptiest nodes get all new connections.
                from_at = run.site.stage.world.balancers["s0"].reached_at(NODES, from_at)
            if drain.until_at > from_at + within_s or drain_s > operations.DRAIN_MAX_S - 1:
                yield f"a drained node was left after {drain_s:.0f} s; the limit is {within_s:.0f} s"
        pages_at = [page.at for page in pages_of(run)]
        if self.limit:
            yield from (f"a healthy chat has paged at {at:.0f} s" for at in pages_at)
            yield from (*promises.stayed_up(run), *promises.had_no_bug(run), *promises.sent_once(run))
            return  # the other checks allow no refusal without a fault
        cut_at = run.disruptions[-1].from_at
        if len(pages_at) != 1 or not cut_at < pages_at[0] < cut_at + CUT_OFF_S:
            yield f"pages came at {pages_at} s, for a node that was cut off at {cut_at:.0f} s"
        yield from promises.failures(run)


def draw_deploy(seed: int) -> Deploy:
    random = Random(f"deploy {seed}")
    policy, others = POLICIES[seed % len(POLICIES)], random.choice([0, 20, 200])
    agents, limit = random.choice([1, 1, 2]), LIMITS[seed % len(LIMITS)]
    keys = [f"min_nodes = {NODES}"]
    if limit:  # as the manual asks
        keys.append(f"canaries = {NODES}")
    chat = ChatShape("balancer", policy=policy, others=others, keys=tuple(keys))
    times = {"period_s": random.choice([2.0, 5.0, 5.0]), "renew_s": 180.0, "poll_s": 8.0, "evaluate_s": 4.0}
    return Deploy(
        options(seed=seed, agents=agents, nodes=NODES, chat=chat, speedup=1, **times),
        limit=limit,
        spare=agents * random.randint(3, 4),
        added=random.randint(1, 3),
        replaced=random.randint(1, 2),
        reloads=random.random() < 0.5,
    )

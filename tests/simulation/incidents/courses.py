"""The *hard* kinds of incident: the fault changes its course, or canary cannot test for a time."""

from random import Random

import trio

from tests.simulation.incidents.chat import Node
from tests.simulation.incidents.script import (
    CALM_S,
    SAMPLED,
    STAGE_S,
    WAYS,
    Fault,
    Operator,
    Phase,
    Script,
    Stage,
    draw,
)

KINDS = ("flapping", "phases", "partial", "429", "age", "stall", "restart")

SHORTEST_S, LONGEST_PAUSE_S = 8.0, 45.0
"""The limits of each pause of a flapping fault, and of each return."""
NEXT_PHASES = {
    ("receive", "lost"): [("connect", "refused"), ("connect", "timed out"), ("receive", "slow")],
    ("receive", "slow"): [("receive", "lost"), ("send", "refused")],
    ("send", "refused"): [("receive", "lost"), ("receive", "slow")],
}
AGES_S = (15.0, 30.0, 45.0)
"""All are below `renew`, so that each test client reaches them."""


def draw_kind(kind: str, seed: int) -> Script:
    """Return a script of one of the `KINDS`, of any of them (`hard`), or a `plain` one."""
    if kind == "plain":
        return draw(seed)
    if kind == "hard":
        kind = KINDS[seed % len(KINDS)]
    choose = Random(f"{kind} {seed}").choice
    # Sends and deliveries weigh double, because a short return of a fault often meets no other test.
    activity = choose([*WAYS, "send", "receive"])
    nodes, names, repair = choose([3, 3, 3, 12]), choose(["fixed", "new"]), choose(["in place", "restart"])
    script = Script(activity, choose(WAYS[activity]), choose(["one", "all"]), "alone", nodes, names, repair)
    partly_repaired = script._replace(place="most", course="partly repaired")
    match kind:
        case "flapping":
            return script._replace(course="flapping", repair="in place")
        case "phases":
            return Script(*choose(list(NEXT_PHASES)), "one", "two phases", nodes, names, repair)
        case "partial":
            return partly_repaired
        case "429":
            course = choose(["rate limit", "rate limit and sends"])
            return Script("connect", "limited", "all", course, nodes, names, "in place")
        case "age":
            return Script("session", "cut", "all", "age limit", nodes, names, "in place")
    return choose([script, partly_repaired])._replace(agent=f"{kind}s")


class _Course(Operator):
    """Causes the fault, lets `_go_on` change it, and repairs what is left."""

    async def play(self) -> None:
        script = self._script
        await trio.sleep(CALM_S[script.nodes] + self._random.uniform(0, 10))
        number = {"one": 1, "most": 2 * script.nodes // 3, "all": script.nodes}[script.place]
        nodes = self._random.sample(self._chat.nodes, number)
        fault = Fault(script.activity, script.how, is_by_chance=script.activity in SAMPLED)
        self.faults.append(fault)
        await self._go_on(fault, nodes)
        await self._repair(fault, script.repair)

    async def _go_on(self, fault: Fault, nodes: list[Node]) -> None:
        raise NotImplementedError

    async def _last(self, activity: str) -> None:
        await trio.sleep(2 * STAGE_S if activity in SAMPLED else STAGE_S)


class Flapping(_Course):
    async def _go_on(self, fault: Fault, nodes: list[Node]) -> None:
        await self._spread(fault, nodes)
        await self._last(fault.activity)
        for _ in range(self._random.randint(2, 5)):
            for node in nodes:
                node.defects.clear()
            fault.stages.append(Stage(trio.current_time(), frozenset(), 0.0, is_everywhere=False))
            await trio.sleep(self._random.uniform(SHORTEST_S, LONGEST_PAUSE_S))
            await self._spread(fault, nodes)
            await trio.sleep(self._random.uniform(SHORTEST_S, LONGEST_PAUSE_S))


class TwoPhases(_Course):
    """One node fails in one way, and then in another. If it then admits no client, it also closes all."""

    async def _go_on(self, fault: Fault, nodes: list[Node]) -> None:
        await self._spread(fault, nodes)
        await self._last(fault.activity)
        activity, how = self._random.choice(NEXT_PHASES[fault.activity, fault.how])
        fault.later_phases.append(Phase(trio.current_time(), activity, how))
        nodes[0].defects = {activity: (how, 1.0)}
        if activity == "connect":
            fault.is_by_chance = True
            for session in self._chat.sessions_on(*nodes):
                session.cut()
        await self._last(activity)


class PartlyRepaired(_Course):
    """All faulty nodes but one are repaired long before the last. The agent is disturbed just then."""

    async def _go_on(self, fault: Fault, nodes: list[Node]) -> None:
        await self._spread(fault, nodes)
        await self._last(fault.activity)
        for node in nodes[1:]:
            node.defects.clear()
        self._note_truth()
        if self._script.agent:
            await trio.sleep(self._random.uniform(0, 5))
            await self._disturb_agent()
        await trio.sleep(2 * STAGE_S)


class RateLimit(_Course):
    """Each new connection gets HTTP 429, and open ones stay. For a minute, all sends may fail too."""

    async def _go_on(self, fault: Fault, nodes: list[Node]) -> None:
        self._chat.retry_after_s = self._random.choice([0.0, 0.0, 10.0, 60.0])
        await self._spread(fault, nodes)
        await trio.sleep(self._random.uniform(STAGE_S, 2 * STAGE_S))
        if self._script.course == "rate limit and sends":
            fault.later_phases.append(Phase(trio.current_time(), "send", "refused"))
            for node in nodes:
                node.defects["send"] = "refused", 1.0
            await trio.sleep(STAGE_S)
            fault.later_phases.append(Phase(trio.current_time(), fault.activity, fault.how))
            for node in nodes:
                del node.defects["send"]
        await trio.sleep(2 * STAGE_S)


class AgeLimit(_Course):
    """The load balancer cuts each connection at an age. The fault lasts from the first cut to the last."""

    async def _go_on(self, fault: Fault, nodes: list[Node]) -> None:
        fault.age_s = self._random.choice(AGES_S)
        set_at = trio.current_time()
        while not fault.stages or trio.current_time() < fault.from_at + 5 * STAGE_S:
            await self._cut_next(set_at, fault.age_s)
            if not fault.stages:
                await self._spread(fault, nodes)

    async def _cut_next(self, set_at: float, age_s: float) -> None:
        """Connections that are older than the limit are not cut, as after a reload of a proxy."""
        while True:
            await trio.sleep(0.25)
            sessions = self._chat.sessions_on(*self._chat.nodes)
            if due := [one for one in sessions if set_at <= one.opened_at <= trio.current_time() - age_s]:
                for session in due:
                    session.cut()
                return


OPERATORS: dict[str, type[Operator]] = {
    "flapping": Flapping,
    "two phases": TwoPhases,
    "partly repaired": PartlyRepaired,
    "rate limit": RateLimit,
    "rate limit and sends": RateLimit,
    "age limit": AgeLimit,
}
"""By `Script.course`."""

"""Draws an incident from its dimensions, causes it in the chat, and notes what is true for users.

Users are spread evenly over the nodes that they can have reached. So the truth follows from the script, and
from no test of canary.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from math import inf
from random import Random
from typing import NamedTuple

import trio

from tests.simulation.incidents.chat import BAD_BUILD, GOOD_BUILD, Chat, Node

WAYS = {
    "connect": ("refused", "timed out"),
    "login": ("refused", "timed out"),
    "send": ("refused", "timed out", "lost", "slow"),
    "receive": ("lost", "late", "slow"),
    "history": ("refused", "timed out", "slow"),
}
"""How each activity can fail."""

CALM_S = {3: 40.0, 10: 80.0, 12: 90.0}
"""By the number of nodes: the time before the fault, in which canary finds them."""
STAGE_S = 60.0
"""How long a fault lasts before it grows, is joined by another, or is repaired."""
SAMPLED = ("connect", "login", "history")
"""Canary tests these seldom, and on a node that chance selects. Their first stage lasts twice as long."""
OF_SESSIONS = ("send", "receive")
"""These use the node of the user's session. The load balancer draws the node of the others."""
RESTART_S = 3.0
FIRST_SHARE = 0.3
"""What fails on each node before a fault of all nodes grows."""


class Script(NamedTuple):
    activity: str
    how: str
    place: str
    """`one` node, a `new` one with another build, or `all`."""
    course: str
    """`alone`, `growing`, or `beside` a second fault on another node. `courses.py` has further ones."""
    nodes: int
    names: str
    """`fixed`, or `new` at each start of a node."""
    repair: str
    """`in place`, `restart` or `removal`."""
    agent: str = ""
    """What the agent does in the middle of the fault: it `stalls` or `restarts`."""

    def __str__(self) -> str:
        where = f"on {self.place} of {self.nodes}"
        text = f"{self.activity} {self.how} {where}, {self.course}, {self.names} names, {self.repair}"
        return f"{text}, the agent {self.agent}" if self.agent else text


def draw(seed: int) -> Script:
    """Return a *plain* script. A seed keeps its script for good, so that versions can be compared."""
    choose = Random(f"incident {seed}").choice
    activity, place = choose(list(WAYS)), choose(["one", "new", "all"])
    # A second fault needs a healthy node, and so does a removal.
    course = choose(["alone", "growing"] + ["beside"] * (place != "all"))
    repair = choose(["in place", "restart"] + ["removal"] * (place != "all" and course != "growing"))
    how = choose(WAYS[activity])
    return Script(activity, how, place, course, choose([3, 3, 12]), choose(["fixed", "new"]), repair)


class Stage(NamedTuple):
    from_at: float
    nodes: frozenset[str]
    share: float
    """Of all users' attempts at the activity. It is 0 in a pause of the fault."""
    is_everywhere: bool


class Phase(NamedTuple):
    """From this time on, a fault shows in this way."""

    from_at: float
    activity: str
    how: str


@dataclass(eq=False)
class Fault:
    """The truth about one fault."""

    activity: str
    how: str
    is_deployed: bool = False
    is_by_chance: bool = False
    """True if chance decides which tests meet it."""
    stages: list[Stage] = field(default_factory=list)
    later_phases: list[Phase] = field(default_factory=list)
    age_s: float = 0.0
    """The age at which it cuts connections, if it does."""
    repair_at: float = inf
    until_at: float = inf
    """The end of the repair."""

    @property
    def from_at(self) -> float:
        return self.stages[0].from_at

    @property
    def phases(self) -> list[Phase]:
        return [Phase(self.from_at, self.activity, self.how), *self.later_phases]

    @property
    def lasting_stages(self) -> list[Stage]:
        """Those before the repair, without the pauses and the steps of a rolling restart."""
        ends_at = [stage.from_at for stage in self.stages[1:]] + [self.until_at]
        return [
            stage
            for stage, end_at in zip(self.stages, ends_at, strict=True)
            if stage.share and min(end_at, self.repair_at) - stage.from_at > 2 * RESTART_S
        ]

    def between(self, from_at: float, until_at: float) -> list[Stage]:
        """Return the stages of this time. The last one counts as lasting."""
        begun = [stage for stage in self.stages if stage.from_at <= until_at]
        earlier = [stage for stage in begun if stage.from_at <= from_at]
        return earlier[-1:] + begun[len(earlier) :]


class Operator:
    """Plays a script. `faults` then has the truth. `disturb_agent` does what `Script.agent` says."""

    def __init__(
        self, script: Script, chat: Chat, random: Random, disturb_agent: Callable[[], Awaitable[None]]
    ) -> None:
        self.faults: list[Fault] = []
        self._script, self._chat, self._random = script, chat, random
        self._disturb_agent = disturb_agent

    async def play(self) -> None:
        script = self._script
        await trio.sleep(CALM_S[script.nodes] + self._random.uniform(0, 10))
        nodes = self._random.sample(self._chat.nodes, script.nodes)
        share = FIRST_SHARE if (script.place, script.course) == ("all", "growing") else 1.0
        is_sampled = script.activity in SAMPLED
        fault = Fault(script.activity, script.how, script.place == "new", is_sampled or share < 1)
        self.faults.append(fault)
        await self._spread(fault, nodes if script.place == "all" else nodes[:1], share)
        await trio.sleep(2 * STAGE_S if is_sampled else STAGE_S)
        if script.agent:
            await self._disturb_agent()
            await trio.sleep(2 * STAGE_S)
        if script.course == "growing":
            await self._spread(fault, nodes[1 : 2 * script.nodes // 3] if fault.is_deployed else nodes)
            await trio.sleep(STAGE_S)
        elif script.course == "beside":
            self.faults.append(_second_fault(fault))
            await self._spread(self.faults[1], nodes[1:2])
            await trio.sleep(STAGE_S)
        await self._repair(fault, script.repair)
        for second in self.faults[1:]:
            await trio.sleep(STAGE_S / 2)
            await self._repair(second, "in place")

    async def _spread(self, fault: Fault, nodes: list[Node], share: float = 1.0) -> None:
        for node in nodes:
            broken = await self._restart(node, BAD_BUILD) if fault.is_deployed else node
            broken.defects[fault.activity] = fault.how, share
            self._note_truth()

    async def _repair(self, fault: Fault, repair: str) -> None:
        fault.repair_at = trio.current_time()
        for node in self._nodes_with(fault):
            fault.until_at = trio.current_time()
            if repair == "restart":
                await self._restart(node, GOOD_BUILD)
            elif repair == "removal":
                self._chat.remove(node)
            else:
                del node.defects[_present_activity(fault)]
            self._note_truth()

    async def _restart(self, node: Node, build: str) -> Node:
        self._chat.remove(node)
        self._note_truth()
        await trio.sleep(RESTART_S)
        started = Node(node.name if self._script.names == "fixed" else self._chat.new_name(), build)
        self._chat.nodes.append(started)
        return started

    def _nodes_with(self, fault: Fault) -> list[Node]:
        return [node for node in self._chat.nodes if _present_activity(fault) in node.defects]

    def _note_truth(self) -> None:
        now, total = trio.current_time(), len(self._chat.nodes)
        for fault in self.faults:
            fault.stages = [stage for stage in fault.stages if stage.from_at < now]
            if nodes := self._nodes_with(fault):
                activity = _present_activity(fault)
                empty = sum(map(_has_admitted_no_user, self._chat.nodes)) if activity in OF_SESSIONS else 0
                share = sum(node.defects[activity][1] for node in nodes) / (total - empty)
                names = frozenset(node.name for node in nodes)
                fault.stages.append(Stage(now, names, share, len(nodes) == total))


def _has_admitted_no_user(node: Node) -> bool:
    """A node with the bad build has had its defect since its start."""
    return node.build == BAD_BUILD and not node.defects.keys().isdisjoint(["connect", "login"])


def _present_activity(fault: Fault) -> str:
    return fault.later_phases[-1].activity if fault.later_phases else fault.activity


def _second_fault(first: Fault) -> Fault:
    """Return a fault whose headline cannot be mistaken for that of `first`."""
    if first.activity == "receive":
        return Fault("send", "refused")
    return Fault("receive", "slow" if first.how == "lost" else "lost")

"""Times the page for faults that only new connections meet, behind a random load balancer.

`python -m tests.simulation.incidents.connecting` prints the median of 20 trials of each.
"""

import sys
from collections.abc import Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from math import inf
from pathlib import Path
from random import Random
from statistics import median
from tempfile import TemporaryDirectory

import trio

from canary.drivers import Unreachable
from canary.drivers.codes import CERTIFICATE, http_code
from canary.drivers.logins.limits import Limit, TooManyLogins
from tests.simulation.clock import VirtualClock
from tests.simulation.incidents import chat as simulated
from tests.simulation.incidents.play import CONFIGURATION, POLL_S, Played, running_agent
from tests.simulation.incidents.published import Message
from tests.simulation.play import UNHURRIED, run_seeded, unit_of_time
from tests.simulation.whole.machine import simulated_system

_LINES = [line for line in CONFIGURATION.splitlines() if not line.startswith(("heartbeat", "detection"))]
DEFAULTS = "\n".join([*_LINES, "users = 24", "channels = 24", ""])
"""The times and keys of the file that `canary init` writes for Centrifugo, without its functions."""
NODES, TRIALS = 4, 20
CALM_S, WITHIN_S = 70.0, 300.0


class Chat(simulated.Chat):
    """Its load balancer has weights, and may fail a connection before any node has answered."""

    def __init__(self, random: Random, clock: VirtualClock) -> None:
        super().__init__(NODES, random, clock)
        self.weights: dict[simulated.Node, float] = {}
        self.expired: set[simulated.Node] = set()
        self.status = self.retry_after_s = 0
        self.connected_at: list[float] = []
        """The attempts of the test clients, without the visits of spare users."""
        self._limit = Limit("session")

    @asynccontextmanager
    async def attach(self, canary):
        with self._limit.respected(canary.url, canary.name):
            if "-user-" not in canary.name:
                self.connected_at.append(trio.current_time())
            await self.clock.sleep(self._hop_s())
            if self.status == 429:
                raise TooManyLogins("HTTP 429", self.retry_after_s, code=http_code(429))
            if self.status:
                raise Unreachable(f"HTTP {self.status}", code=http_code(self.status))
        async with super().attach(canary) as session:
            yield session

    def choose_node(self) -> simulated.Node:
        (node,) = self._random.choices(self.nodes, [self.weights.get(node, 1.0) for node in self.nodes])
        return node

    async def _call(self, node, activity, unanswered):
        if activity == "connect" and node in self.expired:
            raise Unreachable("the certificate has expired", code=CERTIFICATE)
        return await super()._call(node, activity, unanswered)


def refuse(chat: Chat) -> None:
    chat.nodes[0].defects["connect"] = "refused", 1.0


def hang(chat: Chat) -> None:
    chat.nodes[0].defects["connect"] = "timed out", 1.0


def add_cut_off_pod(chat: Chat) -> None:
    pod = simulated.Node(chat.new_name(), defects={"send": ("lost", 1.0), "receive": ("lost", 1.0)})
    chat.nodes.append(pod)
    chat.weights[pod] = NODES / 9


FAULTS: dict[str, Callable[[Chat], None]] = {
    "one node refuses": refuse,
    "one node hangs": hang,
    "one certificate has expired": lambda chat: chat.expired.add(chat.nodes[0]),
    "all get HTTP 503": lambda chat: setattr(chat, "status", 503),
    "all get HTTP 429": lambda chat: setattr(chat, "status", 429),
    "a cut-off pod has 10 % of the weight": add_cut_off_pod,
}


@dataclass
class Trial:
    chat: Chat
    played: Played
    began_at: float = inf

    @property
    def page(self) -> Message | None:
        return next((message for message in self.played.messages if message.stage == "PAGE"), None)

    @property
    def delay_s(self) -> float:
        return self.page.at - self.began_at if self.page else inf


def run(script, seed: int) -> Trial:
    """Await `script(trial, start_agent)`. The second argument returns a block in which an agent runs."""
    clock, random = VirtualClock(), Random(seed)
    trial = Trial(Chat(Random(random.random()), clock), Played(None))
    with TemporaryDirectory(prefix="canary-connecting-") as folder:
        journal = Path(folder) / "canary.sqlite"

        def start_agent(keys: str = ""):
            return running_agent(trial.played, trial.chat, random, journal, DEFAULTS + keys)

        with simulated_system(clock.current_time, POLL_S), unit_of_time(1.0, UNHURRIED):
            run_seeded(seed, clock, script, trial, start_agent)
    return trial


def until_page(fault: Callable[[Chat], None], seed: int, keys: str = "") -> Trial:
    async def script(trial: Trial, start_agent) -> None:
        async with start_agent(keys):
            await trio.sleep(CALM_S + Random(seed).uniform(0, 10))
            trial.began_at = trio.current_time()
            fault(trial.chat)
            with trio.move_on_after(WITHIN_S):
                while trial.page is None:  # noqa: ASYNC110 - the time is virtual
                    await trio.sleep(POLL_S)

    return run(script, seed)


if __name__ == "__main__":
    for name in sys.argv[1:] or FAULTS:
        delays_s = sorted(until_page(FAULTS[name], seed).delay_s for seed in range(TRIALS))
        print(f"{name}: median {median(delays_s):.0f} s, from {delays_s[0]:.0f} to {delays_s[-1]:.0f} s")

"""Keeps asking the agents of `[agent] peers` for their state, in the process that renders the live page.

A page shows the latest answers and never waits for one. The agent's own process takes no part.
"""

import ssl
from collections.abc import Sequence
from dataclasses import replace
from time import monotonic

import trio

from canary.outputs.status.client import ANSWER_S, AgentAnswer, ask_agents
from canary.outputs.status.fleet_status import FleetAgent
from canary.supervision import keep_running

PAUSE_S = 2.0
"""Pause between an answer of a peer and the next request."""
STALE_S = PAUSE_S + 2 * ANSWER_S
"""An older answer is not shown as current. Only a process that was held up has one."""


class PeerSurvey:
    """The latest answers of the agents at `urls`.

    One thread calls `run`, and any thread may call `latest`.
    """

    def __init__(self, fleet: str, urls: Sequence[str], tls: ssl.SSLContext | None = None) -> None:
        self._fleet, self._tls = fleet, tls
        self._known = {url: (monotonic(), FleetAgent(url)) for url in urls}
        """URL -> when its last request ended, and what is known of the agent since then."""

    def latest(self) -> list[FleetAgent]:
        """Return each peer with its latest answer.

        A peer whose answer is older than STALE_S has a problem.
        """
        oldest_at = monotonic() - STALE_S
        agents = []
        for answered_at, agent in self._known.values():
            if answered_at < oldest_at and not agent.problem:
                agents.append(replace(agent, problem=f"no answer within {STALE_S:.0f} s"))
            else:
                agents.append(agent)
        return agents

    async def run(self) -> None:
        """Ask each peer in a loop of its own, so that a slow one delays no other, until cancelled."""
        async with trio.open_nursery() as nursery:
            for url in self._known:
                nursery.start_soon(keep_running, "peers of the live page", self._keep_asking, url)

    async def _keep_asking(self, url: str) -> None:
        while True:
            (answer,) = await ask_agents([url], self._tls)
            _, before = self._known[url]
            self._known[url] = monotonic(), _after_answer(before, answer, self._fleet)
            await trio.sleep(PAUSE_S)


def _after_answer(before: FleetAgent, answer: AgentAnswer, fleet: str) -> FleetAgent:
    """Return what is known of an agent after a request.

    An agent of another fleet counts as one that does not answer.
    """
    if answer.status is None:
        return FleetAgent(before.url, before.status, answer.problem)
    if answer.status.fleet != fleet:
        return FleetAgent(before.url, before.status, f"this is an agent of the fleet {answer.status.fleet}")
    return FleetAgent(before.url, answer.status)

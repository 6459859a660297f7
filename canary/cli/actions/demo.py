"""`canary demo`: a real agent watches the chat in memory through a faulty deploy and its rollback."""

import sys
import time
from functools import partial
from pathlib import Path
from random import Random
from secrets import token_hex
from tempfile import TemporaryDirectory
from urllib.parse import urlencode

import click
import trio

from canary.agent import Agent, run_agent, wall_offset_s
from canary.cli.console import can_redraw, run_main, say
from canary.cli.signals import run_until_signal
from canary.cli.timeline import Steps
from canary.cli.view import view_of
from canary.config import parse
from canary.drivers.plugins import Drivers
from canary.events import Change, EventHandlers, Incident, IncidentChanged
from canary.journal import follow
from canary.judge.spotcheck import Health
from canary.outputs.console.background import background_output
from canary.outputs.report.postmortem import render_postmortem
from canary.outputs.report.reading import incident_report
from canary.plan import make_plan
from canary.testing.memory import GOOD, LOCAL_FANOUT, MemoryNetwork

CONFIG = """
fleet = "demo"
[detection]
resolve_hold = "10s"
[regions.here]
watches = ["simulated-chat"]
[shards.simulated-chat]
region = "here"
api_key = "demo"
secret_env = "SECRET"
[shards.simulated-chat.nodes]
node-1 = "http://127.0.0.1"
node-2 = "http://127.0.0.2"
node-3 = "http://127.0.0.3"
"""
"""The addresses only name the nodes in memory. No socket connects to them."""

NODE = "node-2"

HEALTHY_S, BROKEN_S = 12.0, 20.0
"""The time to look at the healthy chat, and at the incident."""

DOWNTIME_S = 0.5

PATIENCE_S = 120.0
"""The longest time from the deploy to the end of the incident."""

LAST_LOOK_S = 5.0
"""A demo that does not wait for its user ends so long after the incident, so that an open page shows that."""

END_TEXT = "The demo has ended. Next: type canary init, which writes a configuration for your own chat."


def demo(listen: str, stay: bool) -> None:
    """Run `canary demo`. The arguments are its options."""
    say("The chat is simulated, inside this process. The test clients, detection and screens are real.")
    story = _Story(stay or sys.stdout.isatty())
    with TemporaryDirectory(prefix="canary-demo-") as folder:
        journal = Path(folder, "canary.sqlite")
        with background_output():
            run_main(partial(_watch_until_left, story, listen, journal))
        if story.incident and not story.stays:  # its link would lead nowhere now
            with follow(journal) as follower:
                click.echo(f"\n{render_postmortem(incident_report(follower, story.incident))}")
    say(story.result)
    if story.incident is None:
        sys.exit(Health.INCONCLUSIVE.value)
    if not story.stays:
        say("`canary demo --stay` keeps the live page and the incident's report open until Ctrl-C.")
    say("Next: `canary init` writes a configuration for your own chat.")


class _PresentNetwork(MemoryNetwork):
    """The chat in memory, with the clock of this machine."""

    def wall(self) -> float:
        return time.time()


class _Story:
    """Breaks and repairs the chat. The agent gets no hint of either."""

    def __init__(self, stays: bool) -> None:
        self.steps = Steps(can_redraw())
        self.page = ""
        self.result = "The demo was inconclusive, probably because this machine is too busy. Run it again."
        self.incident: Incident | None = None
        """None until it is resolved."""
        self.stays = stays
        self._serving, self._opened, self._resolved = trio.Event(), trio.Event(), trio.Event()

    def note_page(self, url: str) -> None:
        self.page = url
        say(f"Open the live page: {url}")
        self._serving.set()

    def observe(self, changed: IncidentChanged) -> None:
        if changed.change is Change.OPENED:
            self._opened.set()
        elif changed.change is Change.RESOLVED:
            self.incident = changed.incident
            self._resolved.set()

    async def play(self, network: MemoryNetwork, stop: trio.Event) -> None:
        show = partial(self.steps.show, "demo")
        await self._serving.wait()
        show(f"The simulated chat is healthy. {NODE} gets a faulty build in {HEALTHY_S:g} s.")
        await trio.sleep(HEALTHY_S)
        show(f"Deploying {LOCAL_FANOUT.name} to {NODE}. Its messages will not reach the other nodes.")
        await network.restart(NODE, DOWNTIME_S, LOCAL_FANOUT)
        broken_at = trio.current_time()
        with trio.move_on_after(PATIENCE_S):
            await self._opened.wait()
            paged_s = trio.current_time() - broken_at
            await trio.sleep(BROKEN_S)
            show(f"Rolling {NODE} back to {GOOD.name}.")
            await network.restart(NODE, DOWNTIME_S, GOOD)
            await self._resolved.wait()
            self.result = f"Canary paged {paged_s:.0f} s after the faulty deploy, and saw the chat recover."
        if not self.stays:
            await trio.sleep(LAST_LOOK_S)
            stop.set()
            return
        show(self.result)
        if self.incident:
            show(f"Report: {self.page}incident?{urlencode({'id': self.incident.id})}")
        show("Ctrl-C ends the demo.")


async def _watch_until_left(story: _Story, listen: str, journal: Path) -> None:
    try:
        await run_until_signal(partial(_watch, story, listen, journal))
    except KeyboardInterrupt:
        if story.incident is None:  # afterwards it is the usual way to leave
            raise


async def _watch(story: _Story, listen: str, journal: Path) -> None:
    plan = make_plan(parse(CONFIG, {"SECRET": token_hex()}, str, Drivers()), Random())
    offset_s = wall_offset_s()
    async with trio.open_nursery() as nursery:
        network = _PresentNetwork(plan.config.shards, 1, nursery)
        agent = Agent(
            plan,
            Random(),
            offset_s,
            say,
            journal,
            traces=False,
            listen=listen,
            views=[view_of(plan, offset_s, False, journal, story.steps.on_screen, page=lambda: story.page)],
            outputs=[EventHandlers({IncidentChanged: story.observe})],
            network=network,
            on_serving=story.note_page,
            end_text=END_TEXT,
        )
        nursery.start_soon(story.play, network, agent.stop)
        await run_agent(agent)
        nursery.cancel_scope.cancel()

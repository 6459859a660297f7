"""Agents that write to one Slack channel or to PagerDuty, and read each other's status, in virtual time and
without journals.
"""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from math import inf
from random import Random

import msgspec
import trio
from msgspec.structs import replace

from canary.config import Destination, Secret
from canary.events import (
    Change,
    Incident,
    IncidentChanged,
    IncidentId,
    MaintenanceWindow,
    Rate,
    Recovering,
    Rule,
    Scope,
)
from canary.events.acknowledgements import Acknowledgement
from canary.outputs.alerts.attempt import AttemptResult, HttpRequest, HttpSender
from canary.outputs.alerts.fleet.absence import AbsenceWatch, absence_notification
from canary.outputs.alerts.fleet.answers import PeerAnswers
from canary.outputs.alerts.fleet.link import FleetLink
from canary.outputs.alerts.memory import AlertMemory
from canary.outputs.alerts.notifications import Notification, NotificationOrigin, notification_of
from canary.outputs.alerts.receiver import Surroundings
from canary.outputs.alerts.receivers.pagerduty import PagerDuty
from canary.outputs.alerts.receivers.slack import Slack
from canary.outputs.alerts.recipient import Recipient
from canary.outputs.status.agent_status import AgentStatus, ShardStatus
from canary.outputs.status.client import AgentAnswer
from tests.outputs.records import WALL_OFFSET_S, incident

CHANNEL = "https://slack.example/hook"


@dataclass
class World:
    nursery: trio.Nursery
    names: tuple[str, ...]
    random: Random
    agents: dict[str, Agent] = field(default_factory=dict)
    posts: list[tuple[str, float, str]] = field(default_factory=list)
    """URL, time and text."""
    events: list[tuple[str, str]] = field(default_factory=list)
    """Action and key, at PagerDuty."""
    is_partitioned: bool = False

    def changes(self) -> list[str]:
        """Return the events that have changed an alert, each with the number of that alert."""
        states, changes = {}, []
        for action, key in self.events:
            if states.get(key) != action and (states.get(key), action) != ("acknowledge", "trigger"):
                states[key] = action
                changes.append(f"{action} {list(states).index(key) + 1}")
        return changes

    def texts(self, url: str = CHANNEL) -> list[str]:
        return [text for to, _, text in self.posts if to == url]

    def words(self, url: str = CHANNEL) -> list[str]:
        """Return the first word of each message."""
        return [text.split("*")[1] for text in self.texts(url)]

    async def cross(self) -> None:
        await trio.sleep(self.random.uniform(0.0, 0.2))

    async def ask(self, urls: list[str], _: object) -> list[AgentAnswer]:
        await self.cross()
        if self.is_partitioned:
            await trio.sleep_forever()
        if (agent := self.agents.get(urls[0])) is None:
            return [AgentAnswer(urls[0], problem="Connection refused")]
        status = msgspec.json.decode(msgspec.json.encode(agent.status()), type=AgentStatus)
        await self.cross()
        return [AgentAnswer(urls[0], status)]

    def start(self, name: str, **settings) -> Agent:
        agent = self.agents[name] = Agent(self, name, **settings)
        self.nursery.start_soon(agent.run)
        return agent


@asynccontextmanager
async def fleet(*names: str, seed: int = 1) -> AsyncIterator[World]:
    async with trio.open_nursery() as nursery:
        yield World(nursery, names, Random(seed))
        nursery.cancel_scope.cancel()


async def paged(world, **settings):
    """Return all agents, when they have seen one fault at the same time."""
    agents = [world.start(name, **settings) for name in world.names]
    await trio.sleep(1)
    for agent in agents:
        agent.sees()
    await trio.sleep(6)
    return agents


def on_node(node: str) -> Scope:
    return Scope((Rule(((("sender.node", node),),), Rate(9, 9), (node,)),), Rate(0, 20))


class Agent(HttpSender):
    """The alerts of one agent. `before` is the agent whose stored state it continues."""

    def __init__(
        self, world, name, url=CHANNEL, repeat_s=inf, ahead_s=0.0, before=None, routing_key="", after_s=0.0
    ) -> None:
        self.world, self.name = world, name
        self.open: dict[str, Incident] = before.open if before else {}
        self.memory = before.memory if before else AlertMemory()
        self.windows: tuple[MaintenanceWindow, ...] = ()
        self.acknowledgements: tuple[Acknowledgement, ...] = ()
        self.failure: str = ""
        """`hangs` or `retry` if it cannot reach the channel."""
        self.is_last_release = False
        answers = PeerAnswers("demo", world.names, world.ask, wall_offset_s=WALL_OFFSET_S + ahead_s)
        answers.own_id, self.wall = name, answers.wall
        self.link = FleetLink(answers, self.open.values())
        self._origin = NotificationOrigin("demo", name, regions=(name,))
        self._started_wall = self.wall()
        self._running = trio.CancelScope()
        self._position = 0
        address = Secret(url)
        receiver_type, kind = (PagerDuty, "pagerduty") if routing_key else (Slack, "slack")
        destination = Destination(
            "chat", kind, (address,), Secret(routing_key), repeat_s=repeat_s, after_s=after_s
        )
        receiver = receiver_type(
            destination, Surroundings(self, world.random, print, self.memory, has_collector=bool)
        )
        carried = [self._notice(one) for one in self.open.values()]
        self._recipient = Recipient(receiver, address, self.link, "chat", "chat", 0, carried)

    async def run(self) -> None:
        with self._running:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.link.keep_asking)
                nursery.start_soon(self._recipient.keep_sending, trio.Event(), bool)
                watch = AbsenceWatch(self.link, self.memory.absences)
                while True:
                    for absence in watch.changes():
                        notice = absence_notification(absence, self._origin)
                        self.memory.absences[notice.subject] = absence
                        self._queue(notice)
                    await trio.sleep(5)

    def kill(self) -> None:
        self._running.cancel()
        del self.world.agents[self.name]

    async def send(self, request: HttpRequest) -> AttemptResult:
        await self.world.cross()
        if self.failure:
            await trio.sleep(15 if self.failure == "hangs" else 0)
            return AttemptResult("retry", self.failure)
        if "text" in (body := json.loads(request.body)):
            self.world.posts.append((request.url, trio.current_time(), body["text"]))
        else:
            self.world.events.append((body["event_action"], body["dedup_key"]))
        await self.world.cross()
        return AttemptResult()

    def status(self) -> AgentStatus:
        status = AgentStatus(
            "demo", "host", "", (self.name,), self._started_wall, self.wall(), "", "", 0, 0, None
        )
        shards = (ShardStatus("us-east", "us-east", "ok", ""),)
        status = replace(status, shards=shards, incidents=tuple(self.open.values()), maintenance=self.windows)
        if self.is_last_release:
            return status
        return replace(replace(status, **vars(self.link.published())), acknowledgements=self.acknowledgements)

    def sees(self, failed: int = 2, name: str = "i", **fields) -> Incident:
        """Report that `failed` tenths of the deliveries fail now."""
        now, rate = self.wall(), Rate(5 * failed, 50)
        new = replace(incident(), id=IncidentId(f"{name}-{self.name}"), onset_wall=now - 4, opened_wall=now)
        course = {"current": rate, "worst": rate, "deliveries": rate, "recovering": None}
        return self._report(replace(self.open.get(new.id, new), **course, last_failure_wall=now, **fields))

    async def keeps_seeing(self, for_s: float, **fields) -> None:
        """Call `sees` every few seconds, as often as the judge counts a new incident again."""
        with trio.move_on_after(for_s):
            while True:
                self.sees(**fields)
                await trio.sleep(5)

    def sees_recovery(self, name: str = "i") -> None:
        known = self.open[f"{name}-{self.name}"]
        self._report(replace(known, recovering=Recovering(known.last_failure_wall, self.wall() + 120)))

    def sees_the_end(self, name: str = "i", **fields) -> None:
        known = self.open[f"{name}-{self.name}"]
        self._report(replace(known, recovering=None, resolved_wall=self.wall(), **fields))

    def _report(self, changed: Incident) -> Incident:
        self.open[changed.id] = changed
        if changed.resolved_wall is not None:
            del self.open[changed.id]
        self.link.handlers()(IncidentChanged(changed, Change.UPDATED, "", 0.0))
        self._queue(self._notice(changed))
        return changed

    def _notice(self, changed: Incident) -> Notification:
        return notification_of(IncidentChanged(changed, Change.UPDATED, "", self.wall()), self._origin)

    def _queue(self, notice: Notification) -> None:
        self._position += 1
        self._recipient.add(notice, self._position)

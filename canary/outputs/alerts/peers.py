"""Lets the agents of `[agent] peers` keep one alert for one fault at a service whose alerts do not expire.

Each agent lists in `/api/status` the key that it uses for each of its incidents. An agent that opens an incident takes
the key of a peer's incident with the same cause. Without such a peer it computes the key from fleet, shard and day, so
agents that cannot reach each other mostly agree too.

The alert is ended when no agent has an open incident with its key. The agents that wait for this are ordered by their
ids. The first one sends the end and lists for whom, so that the others send none. Each of the others takes over in its
turn, and a peer that does not answer is not waited for long. So no agent that dies leaves the alert open.
"""

import ssl
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass, field
from hashlib import blake2b
from itertools import count
from secrets import token_hex
from typing import Literal

import trio
from msgspec.structs import replace

from canary.events import Incident
from canary.functions import TEXT
from canary.judge.incident.merging import are_one_incident
from canary.outputs.status.agent_status import AlertStatus
from canary.outputs.status.client import AgentAnswer, ask_agents

OPENING_S, ENDING_S = 1.0, 3.0
"""How long the answers of peers are waited for before an alert is opened, and before it is ended."""

SILENT_S = 20.0
"""How long the end waits while a peer does not answer. It may be restarting, and still see the failure."""

TURN_S = 30.0
"""How long the end waits for each agent that comes earlier in the order."""

ENDED_S = 900.0
"""How long an agent lists an alert that it has ended."""

Ask = Callable[[list[str], ssl.SSLContext | None], Awaitable[list[AgentAnswer]]]


@dataclass(frozen=True, slots=True)
class Ending:
    """What an agent that has seen the end of an incident does with its alert."""

    step: Literal["held", "wait", "send", "done"]
    """`held`: an agent still sees the failure. `wait`: it is not yet this agent's turn. `done`: a peer sent the end."""
    waiting: tuple[str, ...] = ()
    """The ids of the peers' alerts that the end ends too."""
    silent: tuple[AgentAnswer, ...] = ()


@dataclass(slots=True)
class _Survey:
    alerts: list[tuple[AlertStatus, Incident | None]] = field(default_factory=list)
    """The alerts of the peers, each with its incident if that is open."""
    silent: list[AgentAnswer] = field(default_factory=list)


class Peers:
    """The other agents of a fleet, and the alerts that this agent may have in common with them.

    `urls` may include this agent. An alert is identified by the name of its destination and the id of its incident.
    """

    def __init__(
        self,
        fleet: str = "",
        urls: Sequence[str] = (),
        ask: Ask = ask_agents,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        self.urls = urls
        self._tls = tls
        self._fleet = fleet
        self._ask = ask
        self._id = token_hex(8)
        self._own: dict[tuple[str, str], AlertStatus] = {}
        self._quiet_since: dict[tuple[str, str], float] = {}
        """Since when no agent was found to see the failure."""
        self._ended: list[tuple[float, AlertStatus]] = []

    def published(self) -> tuple[AlertStatus, ...]:
        """Return the alerts for this agent's status."""
        return (*self._own.values(), *(alert for _, alert in self._ended))

    def hold(self, destination: str, incident: str, key: str, is_final: bool = True) -> None:
        """Record that this agent uses `key` for an incident."""
        alert = AlertStatus(f"{self._id}/{incident}", destination, incident, key, time.time(), is_final)
        self._own[destination, incident] = alert

    async def choose_key(self, destination: str, incident: Incident) -> str:
        """Return the key of the alert for an incident of this agent, and hold it."""
        taken = {alert.key for alert in self._others(destination, incident.id)}
        # Listed before the peers are asked, so that of two agents that open together at least one finds the other.
        first = next(key for key in self._keys(incident) if key not in taken)
        self.hold(destination, incident.id, first, is_final=False)
        alike = []
        for alert, theirs in (await self._survey(destination, OPENING_S)).alerts:
            if theirs is None or alert.key in taken:
                continue
            if are_one_incident(incident, theirs):
                alike.append(alert)
            elif (theirs.kind, theirs.function) != (incident.kind, incident.function):
                taken.add(alert.key)
        own = self._own[destination, incident.id]
        own = replace(own, key=next(key for key in self._keys(incident) if key not in taken))
        key = min([own, *alike], key=lambda alert: (not alert.is_final, alert.since_wall, alert.id)).key
        self._own[destination, incident.id] = replace(own, key=key, is_final=True)
        return key

    async def ending(self, destination: str, incident: str) -> Ending:
        """Ask the peers, and return what to do with the alert of an incident that has ended for this agent.

        Call it again every few seconds after `held` and `wait`, and call `release` at the end.
        """
        name = destination, incident
        own = self._own[name] = replace(self._own[name], is_open=False)
        survey = await self._survey(destination, ENDING_S)
        same = [(alert, theirs) for alert, theirs in survey.alerts if alert.key == own.key]
        if any(own.id in (alert.ended_for or ()) for alert, _ in same):
            return Ending("done")
        is_held_here = any(alert.key == own.key for alert in self._others(*name))
        if is_held_here or any(theirs for _, theirs in same):
            self._quiet_since.pop(name, None)
            return Ending("held")
        waiting = tuple(alert.id for alert, _ in same if alert.ended_for is None)
        wait_s = (SILENT_S if survey.silent else 0.0) + TURN_S * sum(other < own.id for other in waiting)
        now = trio.current_time()
        is_due = now >= self._quiet_since.setdefault(name, now) + wait_s
        return Ending("send" if is_due else "wait", waiting, tuple(survey.silent))

    def release(self, destination: str, incident: str, ended_for: tuple[str, ...]) -> None:
        """Record that the alert has ended. `ended_for` is `Ending.waiting`."""
        own, now = self._own.pop((destination, incident)), trio.current_time()
        self._quiet_since.pop((destination, incident), None)
        self._ended = [(at, alert) for at, alert in self._ended if now < at + ENDED_S]
        if ended_for:
            self._ended.append((now, replace(own, ended_for=ended_for)))

    def _others(self, destination: str, incident: str) -> list[AlertStatus]:
        # The alerts of this agent's other open incidents.
        alerts = (alert for alert in self._own.values() if alert.destination == destination)
        return [alert for alert in alerts if alert.is_open and alert.incident != incident]

    def _keys(self, incident: Incident) -> Iterator[str]:
        # With the day, an alert that no agent was left to end does not swallow the pages of later days.
        place = f"{self._fleet}/{min(incident.shards, default='')}/{incident.opened_wall // 86400:.0f}"
        place += "" if incident.function == TEXT else f"/{incident.function}"
        yield alert_key(place)
        yield from (alert_key(f"{place}/{incident.kind.value}/{number}") for number in count())

    async def _survey(self, destination: str, within_s: float) -> _Survey:
        late = f"no answer within {within_s:.0f} s"
        answers = {url: AgentAnswer(url, problem=late) for url in self.urls}

        async def ask(url: str) -> None:
            (answers[url],) = await self._ask([url], self._tls)

        with trio.move_on_after(within_s):
            async with trio.open_nursery() as nursery:
                for url in answers:
                    nursery.start_soon(ask, url)
        survey = _Survey()
        for answer in answers.values():
            if answer.status is None:
                survey.silent.append(answer)
            elif answer.status.fleet == self._fleet:
                incidents: dict[str, Incident] = {one.id: one for one in answer.status.incidents}
                survey.alerts += [
                    (alert, incidents.get(alert.incident) if alert.is_open else None)
                    for alert in answer.status.alerts
                    if alert.destination == destination and not alert.id.startswith(self._id)
                ]
        return survey


def alert_key(name: str) -> str:
    """Return a short key for an alert with this name, which may be of any length."""
    return f"canary-{blake2b(name.encode(), digest_size=16).hexdigest()}"
